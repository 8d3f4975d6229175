//! Tests of the validator and of each kind of change.

use super::Refusal::*;
use super::*;
use millrace_wire::topology::Version;

const A: OriginId = OriginId(1);
const B: OriginId = OriginId(2);
const C: OriginId = OriginId(3);
const D: OriginId = OriginId(4);

fn plan(ids: &[OriginId], edges: &[(OriginId, OriginId)]) -> Plan {
    let cluster = |id: &OriginId| Planned {
        id: *id,
        shards: 3,
        from_now: false,
        nodes: vec![Node {
            id: NodeId(1),
            address: format!("site-{id}:7200"),
        }],
    };
    Plan {
        clusters: ids.iter().map(cluster).collect(),
        edges: edges.to_vec(),
    }
}

/// A star around the first cluster.
fn star(ids: &[OriginId]) -> Plan {
    let edges: Vec<_> = ids[1..].iter().map(|id| (ids[0], *id)).collect();
    plan(ids, &edges)
}

fn applied(current: Option<&Topology>, ids: &[OriginId]) -> Result<Topology, Refusal> {
    next(current, ids[0], &Order::Apply(star(ids)))
}

#[test]
fn every_shape_but_a_star_is_refused_with_its_reason() {
    let shapes: [(&str, &[_], _); 11] = [
        ("star", &[(B, A), (B, C), (B, D)], Ok(B)),
        ("chain", &[(A, B), (B, C), (C, D)], Err(Relay(B))),
        ("ring", &[(A, B), (B, C), (C, D), (D, A)], Err(NoCentre)),
        ("tree", &[(A, B), (A, C), (C, D)], Err(Relay(C))),
        (
            "mesh",
            &[(A, B), (B, A), (A, C), (C, A), (B, C), (C, B)],
            Err(NoCentre),
        ),
        ("no edges", &[], Err(NoCentre)),
        ("two centres", &[(A, B), (C, D)], Err(TwoCentres(A, C))),
        ("island", &[(A, B), (A, C)], Err(Unconnected(D))),
        ("doubled", &[(A, B), (A, B)], Err(DoubledEdge(A, B))),
        ("self", &[(A, A)], Err(SelfEdge(A))),
        (
            "unknown",
            &[(A, OriginId(9))],
            Err(UnknownCluster(OriginId(9))),
        ),
    ];
    for (what, edges, wanted) in shapes {
        assert_eq!(plan(&[A, B, C, D], edges).centre(), wanted, "{what}");
    }
    assert_eq!(star(&[A]).centre(), Ok(A));
    assert_eq!(Plan::default().centre(), Err(NoCentre));
}

#[test]
fn invalid_and_changed_clusters_are_refused() {
    let current = applied(None, &[A, B]).expect("a star");
    let refusal = |edit: &dyn Fn(&mut Planned)| {
        let mut plan = star(&[A, B]);
        edit(&mut plan.clusters[1]);
        next(Some(&current), A, &Order::Apply(plan)).expect_err("refused")
    };
    assert_eq!(refusal(&|_| {}), Unchanged);
    assert_eq!(refusal(&|it| it.id = A), BadId(A));
    assert_eq!(refusal(&|it| it.id.0 = 0), BadId(OriginId(0)));
    assert_eq!(refusal(&|it| it.nodes.clear()), BadNodes(B));
    assert_eq!(refusal(&|it| it.shards = 4), UnequalShards(B));
    assert_eq!(refusal(&|it| it.from_now = true), ChangedCluster(B));
    let moved = |address: &str| refusal(&|it| it.nodes[0].address = address.to_owned());
    assert_eq!(refusal(&|it| it.nodes[0].id.0 = 2), ChangedCluster(B));
    assert_eq!(moved(&"x".repeat(70_000)), TooLarge);
    for address in ["site-1:7200", "host", ":1", "a b:1", "host:0", "<b>:1"] {
        assert_eq!(moved(address), BadAddress(address.to_owned()));
    }
    let reversed = Order::Apply(star(&[B, A]));
    assert_eq!(next(Some(&current), A, &reversed), Err(OtherCentre(A)));
}

#[test]
fn a_plan_changes_the_addresses_of_primary_and_secondaries() {
    let (current, mut plan) = (applied(None, &[A, B]).expect("a star"), star(&[A, B]));
    let mut wanted = current.clone();
    for (planned, cluster) in plan.clusters.iter_mut().zip(&mut wanted.clusters) {
        planned.nodes[0].address = format!("new-{}:1", planned.id);
        cluster.nodes = planned.nodes.clone();
    }
    wanted.version = Version(2);
    assert_eq!(next(Some(&current), A, &Order::Apply(plan)), Ok(wanted));
}

#[test]
fn a_cluster_keeps_its_slot_for_life() {
    let all: Vec<_> = (1..=16).map(OriginId).collect();
    let full = applied(None, &all).expect("sixteen clusters");
    let alone = applied(Some(&full), &[A]).expect("a removal");
    assert_eq!(applied(Some(&alone), &[A, OriginId(17)]), Err(TooLarge));
    let back = applied(Some(&alone), &[A, D]).expect("an old id");
    assert_eq!(
        (back.cluster(D), back.version),
        (full.cluster(D), Version(3))
    );
}

#[test]
fn only_the_primary_switches_and_a_repeat_changes_nothing() {
    let first = applied(None, &[A, B]).expect("a star");
    assert_eq!(next(Some(&first), B, &Order::Switch(B)), Err(NotPrimary(A)));
    assert_eq!(
        next(Some(&first), A, &Order::Switch(C)),
        Err(UnknownCluster(C))
    );
    let second = next(Some(&first), A, &Order::Switch(B)).expect("a switch");
    assert_eq!((second.primary, second.reign), (B, Version(2)));
    assert_eq!(next(Some(&second), A, &Order::Switch(B)), Err(Unchanged));
}

#[test]
fn a_removed_cluster_is_promoted_alone() {
    assert_eq!(next(None, B, &Order::Force), Err(NoStar));
    let first = applied(None, &[A, B, C]).expect("a star");
    let second = applied(Some(&first), &[A, B]).expect("a removal");
    for (here, wanted) in [(B, &[A, B][..]), (C, &[C])] {
        let forced = next(Some(&second), here, &Order::Force).expect("a promotion");
        let listed = forced.clusters.iter().filter(|it| !it.removed);
        assert_eq!(listed.map(|it| it.id).collect::<Vec<_>>(), wanted);
        assert!(forced.primary == here && forced.reign.is_forced());
    }
}
