//! `millrace star add|switch|promote`. `add` goes through the checks of `apply`.

use crate::scene::{Scene, address, addresses, roster};
use crate::table::{Row, does, ends_when_killed, refuses};
use millrace_engine::star::change::{self, Plan, Planned};
use millrace_operator::{Failure, Order, Outcome, Reply, World, star};
use millrace_wire::topology::{Node, Topology};
use millrace_wire::types::{BlockNo, Epoch, NodeId, OriginId};
use serde_json::json;

/// Cluster 2 mirrors cluster 1.
fn plan() -> Plan {
    let cluster = |id| {
        let node = |it| Node {
            id: NodeId(it),
            address: address(10 * id + it),
        };
        Planned {
            id: OriginId(id),
            shards: 2,
            from_now: false,
            nodes: (1..=3).map(node).collect(),
        }
    };
    Plan {
        clusters: vec![cluster(1), cluster(2)],
        edges: vec![(OriginId(1), OriginId(2))],
    }
}

fn first_topology() -> Topology {
    change::next(None, OriginId(1), &change::Order::Apply(plan())).unwrap()
}

/// Puts a topology in force on every node.
fn install(scene: &mut Scene, topology: &Topology) {
    let topology = topology.placed(None, BlockNo(1), Epoch(1));
    let encoded = String::from_iter(topology.encode().iter().map(|it| format!("{it:02x}")));
    let (version, primary) = (topology.version.to_string(), topology.primary.0);
    let clusters = [1, 2].map(|id| {
        let nodes = [1, 2, 3].map(|it| json!({ "id": it, "address": address(10 * id + it) }));
        json!({ "id": id, "removed": false, "from": "start", "nodes": nodes })
    });
    let star = json!({ "version": version, "primary": primary, "clusters": clusters,
        "encoded": encoded });
    let log = json!({ "held": version, "can_vote": true, "refuses": "",
        "mirror": { "state": "replicating", "cause": "", "since_ms": 0, "hears_leader": false } });
    for cluster in [1, 2] {
        scene
            .set(cluster, "star", star.clone())
            .set(cluster, "shards.*.star", log.clone())
            .set(cluster, "shards.*.role", "mirror");
    }
    scene
        .set(primary, "shards.*.star.mirror", ())
        .set(primary, "shards.*.role", "follower")
        .set(10 * primary + 1, "shards.*.role", "leader");
}

fn obey(scene: &mut Scene, at: u32, order: &Order) -> Outcome {
    if let Order::Star(order) = order {
        let now = scene.nodes[&at]["star"].is_object().then(first_topology);
        install(
            scene,
            &change::next(now.as_ref(), OriginId(at / 10), order)?,
        );
    }
    Ok(Reply::Done)
}

fn two_sites() -> Scene {
    let mut scene = Scene::of(3);
    scene
        .site(2, 3)
        .set(2, "shards.*.role", "mirror")
        .on_order(obey);
    scene
}

pub fn star() -> Scene {
    let mut scene = two_sites();
    install(&mut scene, &first_topology());
    scene
}

fn add(world: &mut dyn World) -> Result<(), Failure> {
    star::add(world, &addresses(&[11]), &address(21), false, true)
}

/// Moves node 3 of the secondary to the machine 29.
fn readdress(world: &mut dyn World) -> Result<(), Failure> {
    let mut plan = plan();
    plan.clusters[1].nodes[2].address = address(29);
    star::apply(world, plan, true)
}

fn switch(world: &mut dyn World) -> Result<(), Failure> {
    star::switch(world, &addresses(&[11]), OriginId(2), true)
}

fn promote(world: &mut dyn World) -> Result<(), Failure> {
    star::promote(world, &addresses(&[21]), true)
}

#[test]
fn a_site_that_cannot_mirror_is_refused() {
    let rows: &[Row] = &[
        ("which is in use", |it| it.set(2, "cluster", 1)),
        ("unless most of its nodes answer", |it| it.kill(22).kill(23)),
        ("node 7 of cluster 2 answers at n22:1", |it| {
            it.set(22, "node", 7)
        }),
        ("a mesh", |it| it.set(2, "kind", "mesh")),
        ("differ in shard count", |it| {
            it.set(2, "settings.shards", 1)
        }),
        ("star.origin = 1", |it| it.set(2, "settings.origin", 2)),
        ("does not fit", |it| {
            it.set(2, "settings.star_fingerprint", 1)
        }),
        ("still recovering", |it| {
            it.set(22, "shards.0.role", "recovering")
        }),
        ("is not a mirror", |it| {
            it.set(21, "shards.0.role", "leader")
        }),
        ("needs 20 connections", |it| {
            it.set(22, "resources.open_files_limit", 79)
        }),
        ("cannot found a star", |it| {
            it.set(1, "shards.*.role", "mirror")
        }),
    ];
    refuses(&two_sites(), add, rows);
    let rows: &[Row] = &[("has lost its disks", |it| it.set(1, "star", ()))];
    refuses(&star(), add, rows);
    let rows: &[Row] = &[
        ("an address that does not answer", |it| it),
        ("has the nodes {3}", |it| it.blank(29, 3)),
    ];
    refuses(&star(), readdress, rows);
}

#[test]
fn a_site_is_added_once() {
    let rows: &[Row] = &[
        ("cluster 2 is added .. is in force .. done", |it| it),
        ("was not checked .. is in force", |it| it.kill(23)),
        ("takes no orders .. is in force", |it| {
            it.set(22, "admin.control", false)
        }),
    ];
    does(&two_sites(), add, rows);
    let rows: &[Row] = &[("already as requested", |it| it)];
    does(&star(), add, rows);
    ends_when_killed(&two_sites(), add);
}

#[test]
fn a_switch_that_could_stall_is_refused() {
    let rows: &[Row] = &[
        ("not part of a star", |it| it.set(1, "star", ())),
        ("no leader", |it| it.set(11, "shards.1.role", "follower")),
        ("is moving", |it| {
            it.set(11, "shards.0.roster", roster(&[1, 2], &[1, 3]))
        }),
        ("most voters of shard 0", |it| it.kill(22).kill(23)),
        ("lacks 3 records", |it| {
            it.set(2, "shards.0.committed_offset", 100)
        }),
        ("cannot vote yet", |it| {
            it.set(2, "shards.0.star.can_vote", false)
        }),
        ("is not replicating", |it| {
            it.set(2, "shards.0.star.mirror.state", "stalled")
        }),
        ("its node 3 would hold no copy", |it| {
            it.set(23, "shards.1.star.mirror.state", "diverged")
        }),
        ("node 3 has not copied the last forced", |it| {
            it.set(23, "shards.1.star.held", "17.0")
        }),
        ("so cluster 1 refuses it", |it| {
            it.set(2, "settings.star_fingerprint", 1)
        }),
        ("has made 4 shards", |it| {
            it.set(2, "settings.stream_shards", 4)
                .delay(21, 3000)
                .delay(22, 3000)
                .delay(23, 3000)
        }),
        ("cannot take over .. tokens", |it| {
            it.set(2, "security.grants_digest", "ab")
        }),
    ];
    refuses(&star(), switch, rows);
}

#[test]
fn a_switch_is_repeated_only_while_it_may_succeed() {
    let rows: &[Row] = &[
        ("11 <- Star(Switch .. every shard takes appends", |it| it),
        ("every shard takes appends", |it| it.delay(13, 1_000_000)),
        ("after 0 s: no", |it| {
            it.on_order(|_, _, _| Err(Failure::new("no".to_owned())))
        }),
        ("Switch .. Switch .. s: busy", |it| {
            it.on_order(|_, _, _| Err(Failure::temporary("busy".to_owned())))
        }),
        ("Switch .. Switch .. may still be committed", |it| {
            it.on_order(|_, _, _| Ok(Reply::Done))
        }),
    ];
    does(&star(), switch, rows);
    ends_when_killed(&star(), switch);
}

#[test]
fn a_promotion_needs_a_silent_primary_and_enough_voters() {
    let rows: &[Row] = &[
        ("is still working", |it| it),
        ("no leader for shard 1, but still leads at n11:1", |it| {
            it.set(11, "shards.1.role", "follower")
        }),
        ("has lost its majority", |it| it.kill(12).kill(13)),
        ("has lost its disks", |it| it.set(1, "star", ())),
        ("only 1 of the nodes", |it| it.kill(11).kill(22).kill(23)),
        ("can vote in shard 0", |it| {
            it.kill(11)
                .kill(23)
                .set(22, "shards.0.star.can_vote", false)
        }),
        ("until all its nodes have added", |it| {
            it.kill(11).set(22, "settings.stream_shards", 1)
        }),
    ];
    refuses(&star(), promote, rows);
    let rows: &[Row] = &[
        ("21 <- Star(Force) .. every shard takes appends", |it| it),
        ("ahead of cluster 2 by 7 records", |it| {
            it.set(12, "shards.0.durable_offset", 110)
        }),
        ("22 <- Star(Force)", |it| {
            it.kill(23).set(21, "admin.control", false)
        }),
        ("takes no appends there yet", |it| {
            it.on_order(|_, _, _| Ok(Reply::Done))
        }),
    ];
    does(star().kill(11), promote, rows);
    ends_when_killed(star().kill(11), promote);
}
