//! The placement of shards, for clusters that are too large to run.

use crate::parts::rng::Rng;
use crate::runs::scaled;
use millrace::placement::{Machine, place, spread_leaders};
use millrace::types::{NodeId, ShardId};
use millrace::wire::membership::roster::{Group, Roster};

fn machines(ids: impl Iterator<Item = u32>, racks: u32) -> Vec<Machine<'static>> {
    let rack = |id: u32| Some(["a", "b", "c", "d", "e"][id.checked_rem(racks)? as usize]);
    ids.map(|id| (NodeId(id), rack(id))).collect()
}

fn founded(nodes: u32, shards: u16) -> Vec<Group> {
    let ids = Vec::from_iter((1..=nodes).map(NodeId));
    let first = |shard| Roster::first(&ids, ShardId(shard)).unwrap().voters;
    (0..shards).map(first).collect()
}

/// The largest difference between two machines: in copies, and in leaders.
fn spread(groups: &[Group], machines: &[Machine]) -> [usize; 2] {
    let kinds: [fn(&Group, NodeId) -> bool; 2] = [Group::has, |it, node| it.leader == node];
    kinds.map(|has| {
        let count = |(node, _): &Machine| groups.iter().filter(|it| has(it, *node)).count();
        let counts = machines.iter().map(count);
        counts.clone().max().unwrap() - counts.min().unwrap()
    })
}

fn moves(before: &[Group], after: &[Group]) -> usize {
    let new = |(old, new): (&Group, &Group)| new.nodes.iter().filter(|it| !old.has(**it)).count();
    before.iter().zip(after).map(new).sum()
}

fn has_distinct_racks(group: &Group, racks: u32) -> bool {
    let named = group.nodes.iter().map(|it| it.0 % racks);
    std::collections::BTreeSet::from_iter(named).len() == group.nodes.len()
}

#[test]
fn three_nodes_become_six_with_half_of_the_copies_moved() {
    let (before, six) = (founded(3, 12), machines(1..=6, 3));
    let after = place(&before, &six, 3);
    assert_eq!((moves(&before, &after), spread(&after, &six)), (18, [0, 0]));
    assert!(after.iter().all(|it| has_distinct_racks(it, 3)));
}

#[test]
fn sixteen_nodes_in_four_racks_are_even_and_a_drain_moves_only_its_copies() {
    let (all, began) = (machines(1..=16, 4), std::time::Instant::now());
    let full = place(&founded(3, 1024), &all, 3);
    println!("3 -> 16 nodes: {:?}", began.elapsed());
    assert_eq!(spread(&full, &all), [0, 0]);
    assert!(full.iter().all(|it| has_distinct_racks(it, 4)));
    for gone in (1..=16).step_by(scaled(7, 1) as usize) {
        let rest = machines((1..=16).filter(|id| *id != gone), 4);
        let drained = place(&full, &rest, 3);
        assert_eq!(
            (moves(&full, &drained), spread(&drained, &rest)),
            (192, [1, 1])
        );
        assert!(drained.iter().all(|it| has_distinct_racks(it, 4)));
    }
}

#[test]
fn any_cluster_ends_even_and_a_second_run_changes_nothing() {
    for seed in 0..scaled(150, 3000) {
        let mut rng = Rng::new(seed);
        let mut now = founded(rng.between(1, 5) as u32, rng.between(1, 60) as u16);
        for _ in 0..3 {
            let racks = *rng.pick(&[0, 0, 3, 4]);
            let count = racks.max(1) * rng.between(1, if racks == 0 { 12 } else { 4 }) as u32;
            let first = rng.between(1, 4) as u32;
            let wanted = machines(first..first + count, racks);
            let copies = rng.between(1, count.min(if racks == 0 { 5 } else { racks }).into());
            now = place(&now, &wanted, copies as usize);
            let is_sound = |it: &Group| it.is_sound() && it.nodes.len() == copies as usize;
            assert!(now.iter().all(is_sound), "seed {seed}");
            assert!(
                racks == 0 || now.iter().all(|it| has_distinct_racks(it, racks)),
                "seed {seed}"
            );
            assert!(
                spread(&now, &wanted).iter().all(|it| *it <= 1),
                "seed {seed}"
            );
            assert!(place(&now, &wanted, copies as usize) == now, "seed {seed}");
        }
    }
}

/// Every node computes these by itself, so they must never change.
#[test]
fn first_rosters_are_as_they_always_were() {
    let racks = ["b", "a", "a", "c", "b", "a"];
    let nodes = (1..).map(NodeId).zip(racks);
    let listed = millrace::wire::membership::roster::ClusterNodes::new(nodes, 3);
    let first = |shard| listed.first_roster(ShardId(shard)).unwrap().voters;
    let named = (0..7).map(first).map(|it| format!("{}: {it}", it.leader));
    let golden = [
        "2: 1,2,4", "1: 1,3,4", "4: 3,4,5", "3: 3,5,6", "5: 2,5,6", "6: 1,2,6", "2: 1,2,4",
    ];
    assert_eq!(Vec::from_iter(named), golden);
}

#[test]
fn each_stream_gets_even_leaders() {
    for seed in 0..scaled(100, 2000) {
        let mut rng = Rng::new(seed);
        let nodes = machines(1..=2 + rng.below(4) as u32, 0);
        let mut groups = place(&founded(1, 1 + rng.below(40) as u16), &nodes, nodes.len());
        let mut streams = vec![Vec::new(); 1 + rng.index(6)];
        for shard in 0..groups.len() {
            let at = rng.index(streams.len());
            streams[at].push(shard);
        }
        spread_leaders(&mut groups, &streams, &nodes);
        for stream in &streams {
            let own = Vec::from_iter(stream.iter().map(|it| groups[*it].clone()));
            assert!(spread(&own, &nodes)[1] <= 1, "seed {seed}");
        }
        assert!(spread(&groups, &nodes)[1] <= 1, "seed {seed}");
    }
}
