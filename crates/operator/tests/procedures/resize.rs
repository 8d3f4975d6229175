//! `millrace resize`.

use crate::scene::{Scene, address, addresses, member, roster};
use crate::table::{Command, Row, does, ends_when_killed, refuses};
use millrace_node::plans::cluster::parse;
use millrace_operator::{Failure, Order, Outcome, Reply, World, resize};
use serde_json::json;
use std::time::Duration;

/// Nodes that carry each order out at once.
pub fn obey(scene: &mut Scene, at: u32, order: &Order) -> Outcome {
    match order {
        Order::ChangeList(change) => {
            let mut members = scene.nodes[&at]["members"].as_array().unwrap().clone();
            for (id, ..) in change.nodes.iter().filter(|(.., disk)| disk.is_some()) {
                members.retain(|it| it["node"] != id.0);
                members.push(member(10 + id.0, id.0));
            }
            members.retain(|it| change.remove.iter().all(|id| it["node"] != id.0));
            scene
                .set(1, "members", members)
                .set(1, "resize.waiting_disk", ())
                .set(1, "resize.copies", change.copies)
                .set(1, "resize.version", change.base.unwrap().0 + 1)
                .set(1, "resize.changed_by", at % 10);
        }
        Order::Move(targets, _) => {
            for (shard, to) in targets {
                let ids = Vec::from_iter(to.nodes.iter().map(|it| it.0));
                scene
                    .set(1, &format!("shards.{shard}.roster"), roster(&ids, &ids))
                    .set(1, &format!("shards.{shard}.roster.preferred"), to.leader.0)
                    .set(1, &format!("shards.{shard}.damage.bytes"), 0);
            }
        }
        Order::Promote(shard, to) => {
            let role = format!("shards.{shard}.role");
            scene
                .set(1, &role, "follower")
                .set(10 + to.0, &role, "leader");
        }
        Order::Scrub => _ = scene.set(at, "shards.*.counters.scrubs", 1),
        _ => {}
    }
    Ok(Reply::Done)
}

/// Applies a file with these keys and nodes.
fn apply(keys: &str, nodes: &[u32]) -> impl Command {
    let node = |id: &u32| format!("{{ id = {id}, address = '{}' }},", address(10 + id));
    let nodes = String::from_iter(nodes.iter().map(node));
    file(format!("{keys}\nnodes = [{nodes}]"))
}

fn file(text: String) -> impl Command {
    let (wanted, wait) = (parse(text.as_bytes()).unwrap(), Duration::from_secs(2));
    move |world: &mut dyn World| resize::run(world, &addresses(&[11]), &wanted, true, wait)
}

fn refuse_list(order: &Order, failure: fn(String) -> Failure) -> Outcome {
    match order {
        Order::ChangeList(_) => Err(failure("no".to_owned())),
        _ => Ok(Reply::Done),
    }
}

fn refuse_greeting(_: &mut Scene, _: u32, order: &Order) -> Outcome {
    match order {
        Order::Greet(..) => Err(Failure::new("WrongSecret".to_owned())),
        _ => Ok(Reply::Done),
    }
}

/// Another command changes the list first.
fn overtake(scene: &mut Scene, _: u32, _: &Order) -> Outcome {
    scene.set(1, "resize.version", 5);
    Ok(Reply::Done)
}

#[test]
fn a_cluster_that_is_not_ready_is_refused() {
    let rows: &[Row] = &[
        ("n11:1: no status", |it| it.kill(11)),
        ("belongs to a cluster", |it| it.blank(11, 1)),
        ("n12:1", |it| it.set(12, "resize.cluster_number", "d")),
        ("node 2: it is a mesh", |it| {
            it.set(12, "resize.refuses", "it is a mesh")
        }),
        ("node 2: it takes no orders", |it| {
            it.set(12, "admin.control", false)
        }),
        ("has made 4 shards", |it| {
            it.set(12, "settings.stream_shards", 4)
        }),
        ("shard 1 has no leader", |it| {
            it.set(11, "shards.1.role", "follower")
        }),
        ("damaged or closed on node 2", |it| {
            it.set(12, "shards.0.failed", "EIO")
        }),
        ("keep that of node 2", |it| it.kill(12)),
        ("does not answer at n12:1", |it| {
            it.kill(12).set(1, "members.1.address", "n19:1")
        }),
    ];
    refuses(&Scene::of(3), apply("", &[1, 2]), rows);
}

#[test]
fn a_new_node_that_does_not_fit_is_refused() {
    let rows: &[Row] = &[
        ("new node 4 does not answer", |it| it.kill(14)),
        ("never used again", |it| {
            it.set(1, "resize.removed", vec![4])
        }),
        ("is node 5 of cluster 1", |it| it.set(14, "node", 5)),
        ("lacks the capability", |it| {
            it.set(14, "capabilities", json!([]))
        }),
        ("cluster.join = true", |it| {
            it.set(14, "resize.waiting_disk", ())
        }),
        ("in having a secret", |it| {
            it.set(14, "resize.has_secret", false)
        }),
        ("cluster.shards = 2", |it| {
            it.set(14, "settings.star_fingerprint", 1)
        }),
        ("other rules", |it| {
            it.set(14, "security.rules_digest", "ab")
        }),
        ("a = 2 instead of 1", |it| {
            it.set(1, "resize.shared_settings.a", "1")
                .set(14, "resize.shared_settings.a", "2")
        }),
        ("node 4 needs .. make room", |it| {
            it.set(14, "resources.disk_free_bytes", 0)
                .set(14, "counters.segments_ready", 0)
                .set(14, "shards.*.damage.bytes", 0)
        }),
        ("new node 4: WrongSecret", |it| it.on_order(refuse_greeting)),
    ];
    refuses(Scene::of(3).blank(14, 4), apply("", &[1, 2, 3, 4]), rows);
}

#[test]
fn a_placement_that_is_unsafe_is_refused() {
    let node = |(id, rack)| format!("{{ id = {id}, address = 'n1{id}:1', rack = '{rack}' }},");
    let nodes = String::from_iter((1..).zip("aaabc".chars()).map(node));
    let rows: &[Row] = &[("rack a would have 3 of the 5", |it| it)];
    refuses(&Scene::of(5), file(format!("nodes = [{nodes}]")), rows);
    let rows: &[Row] = &[("node 3 (n13:1) is to get copies", |it| {
        it.kill(13)
            .set(1, "shards.*.roster", roster(&[1, 2], &[1, 2]))
    })];
    refuses(&Scene::of(3), apply("", &[1, 2, 3]), rows);
    let primary = include_str!("../../../../tests/data/status/6f7f514-primary.json");
    let bucket = serde_json::from_str::<serde_json::Value>(primary).unwrap()["bucket"].take();
    let rows: &[Row] = &[("node 2 has a bucket", |it| it)];
    refuses(
        Scene::of(3).set(12, "bucket", bucket),
        apply("copies = 1", &[1, 2, 3]),
        rows,
    );
    let rows: &[Row] = &[("would drop a live copy", |it| it.kill(12))];
    refuses(&Scene::of(3), apply("copies = 2", &[1, 2, 3]), rows);
}

#[test]
fn a_file_applies_only_to_the_cluster_that_it_was_printed_from() {
    let old = "version = { cluster = 'c', changes = 0, copies = 3, nodes = [1, 2, 3] }";
    let mut scene = Scene::of(5);
    scene.on_order(obey);
    let rows: &[Row] = &[
        ("stale .. node 4 was added, node 5 was added", |it| it),
        ("another cluster", |it| {
            it.set(1, "resize.cluster_number", "d")
        }),
    ];
    refuses(&scene, apply(old, &[1, 2, 3]), rows);
    let rows: &[Row] = &[("done: .. give it the line", |it| it)];
    does(&scene, apply(old, &[1, 2, 3, 4, 5]), rows);
    let rows: &[Row] = &[("remove nodes 4, 5 .. done:", |it| it)];
    does(&scene, apply("", &[1, 2, 3]), rows);
}

#[test]
fn a_node_is_removed_only_after_the_scrub_and_the_moves() {
    let rows: &[Row] = &[
        (
            "12 <- Scrub .. remove: [] .. Move .. remove: [NodeId(3)] .. done:",
            |it| it.on_order(obey),
        ),
        ("no progress for 2 s: shard 0: scrubbing node 1", |it| it),
    ];
    does(&Scene::of(3), apply("", &[1, 2]), rows);
    ends_when_killed(Scene::of(3).on_order(obey), apply("", &[1, 2]));
}

#[test]
fn only_a_temporary_refusal_is_retried() {
    let rows: &[Row] = &[
        ("Final after 0 s: node 1: no", |it| {
            it.on_order(|_, _, order| refuse_list(order, Failure::new))
        }),
        ("no progress for 2 s: node 1: no", |it| {
            it.on_order(|_, _, order| refuse_list(order, Failure::temporary))
        }),
        ("after 0 s: the cluster has changed", |it| {
            it.on_order(overtake)
        }),
    ];
    does(&Scene::of(3), apply("", &[1, 2, 3]), rows);
}

/// Moves that never end.
fn begin_moves(scene: &mut Scene, at: u32, order: &Order) -> Outcome {
    let Order::Move(targets, _) = order else {
        return obey(scene, at, order);
    };
    for (shard, to) in targets {
        assert!(shard.0 < 192, "shard {shard} must wait for the others");
        let mut copying = roster(&[1, 2, 3], &[1, 2]);
        copying["preferred"] = to.leader.0.into();
        scene.set(1, &format!("shards.{shard}.roster"), copying);
    }
    Ok(Reply::Done)
}

#[test]
fn many_shards_move_in_batches() {
    let mut scene = Scene::of(3);
    for status in scene.nodes.values_mut() {
        let numbered = |shard: u16| {
            let mut log = status["shards"][0].clone();
            log["shard"] = shard.into();
            log
        };
        status["shards"] = (0..200).map(numbered).collect();
        status["settings"]["shards"] = 200.into();
    }
    let rows: &[Row] = &[
        ("Move .. Move .. done:", |it| it.on_order(obey)),
        ("Move .. no progress", |it| it.on_order(begin_moves)),
    ];
    does(&scene, apply("", &[1, 2]), rows);
}
