//! `millrace node add|remove|replace` and `millrace replace`.

use crate::resize::obey;
use crate::scene::{Scene, address, addresses, member, roster};
use crate::table::{Command, Row, does, ends_when_killed, refuses};
use millrace_operator::replace::{self, Machine};
use millrace_operator::{Failure, Order, Outcome, Reply, World, node};
use millrace_wire::types::NodeId;
use std::time::Duration;

fn change(leaving: &[u32], new: &[u32]) -> impl Command {
    let request = node::Request {
        seeds: addresses(&[11]),
        leaving: leaving.to_vec(),
        new: addresses(new),
        wait: Duration::from_secs(2),
        ..Default::default()
    };
    move |world: &mut dyn World| node::run(world, &request)
}

/// `millrace replace 5`, on a machine whose configuration names only node 1.
fn replace_fifth(world: &mut dyn World) -> Result<(), Failure> {
    let machine = Machine {
        cluster: 1,
        node: 5,
        address: address(19),
        disk: 0x19,
        list: Default::default(),
        seeds: addresses(&[11]),
        peers: &|_| (1..5).map(|id| (NodeId(id), address(10 + id))).collect(),
        has_node_ca: false,
        names_other_host: false,
    };
    replace::run(world, &machine, Duration::from_secs(12))
}

/// A member lists the machine 19 as node 3.
fn list(scene: &mut Scene, at: u32, order: &Order) -> Outcome {
    if matches!(order, Order::Replace(it) if !it.checks_only) {
        scene.set(at, "members.2", member(19, 3));
    }
    Ok(Reply::Done)
}

fn moving<'a>(scene: &'a mut Scene, shard: &str, to: &[u32]) -> &'a mut Scene {
    scene.set(1, &format!("shards.{shard}.roster"), roster(&[1, 2, 3], to))
}

#[test]
fn adding_and_removing_refuse_mistakes() {
    let rows: &[Row] = &[
        ("Temporary after 10 s: n14:1", |it| it),
        ("belongs to another cluster", |it| {
            it.blank(14, 4).set(14, "cluster", 2)
        }),
        ("has the id 2, like the node at n12:1", |it| it.blank(14, 2)),
        ("is down .. `millrace node replace 3 n14:1`", |it| {
            it.kill(13).blank(14, 3)
        }),
    ];
    refuses(&Scene::of(3), change(&[], &[14]), rows);
    let rows: &[Row] = &[("Input .. no node 9", |it| it)];
    refuses(&Scene::of(3), change(&[9], &[]), rows);
    let rows: &[Row] = &[("--copies 2", |it| it)];
    refuses(&Scene::of(3), change(&[3], &[]), rows);
    let rows: &[Row] = &[("no node would stay", |it| it)];
    refuses(&Scene::of(3), change(&[1, 2, 3], &[]), rows);
    let rows: &[Row] = &[("is the node that leaves", |it| it)];
    refuses(&Scene::of(3), change(&[3], &[13]), rows);
}

#[test]
fn copies_grow_to_three_as_nodes_arrive() {
    let rows: &[Row] = &[("add nodes 3, 4 .. copies: 3 .. done:", |it| {
        it.blank(13, 3).blank(14, 4)
    })];
    does(Scene::of(2).on_order(obey), change(&[], &[13, 14]), rows);
}

#[test]
fn a_machine_with_a_new_id_replaces_the_named_node() {
    let mut scene = Scene::of(3);
    scene.blank(14, 4).on_order(obey);
    let rows: &[Row] = &[
        ("add node 4; remove node 3 .. done:", |it| it),
        ("add node 4; remove node 3 .. done:", |it| it.kill(13)),
    ];
    does(&scene, change(&[3], &[14]), rows);
    let rows: &[Row] = &[
        ("node 3 runs .. `millrace node replace 2 n14:1`", |it| {
            it.kill(12)
        }),
        ("after 10 s .. must keep the id", |it| {
            it.set(11, "shards.0.role", "follower")
        }),
    ];
    refuses(&scene, change(&[3], &[14]), rows);
}

#[test]
fn a_member_replaces_a_node_only_if_the_moves_prove_an_interrupted_run() {
    const ALREADY: &str = "n14:1 is node 4 already .. `millrace node remove 3`";
    let mut scene = Scene::of(4);
    scene.set(1, "resize.copies", 3).on_order(obey);
    let rows: &[Row] = &[
        (ALREADY, |it| it),
        (ALREADY, |it| it.kill(13)),
        // The two nodes share no shard.
        (ALREADY, |it| moving(it, "*", &[1, 2, 3])),
        // `node add` is under way.
        (ALREADY, |it| {
            moving(moving(it, "0", &[1, 2, 3]), "1", &[1, 2, 4])
        }),
        // Node 4 has lost its disk.
        (ALREADY, |it| it.blank(14, 4)),
    ];
    refuses(&scene, change(&[3], &[14]), rows);
    let rows: &[Row] = &[("remove node 3 .. ChangeList", |it| {
        moving(it, "*", &[1, 2, 4])
    })];
    does(&scene, change(&[3], &[14]), rows);
}

#[test]
fn a_machine_that_cannot_keep_the_id_is_refused() {
    let rows: &[Row] = &[
        ("after 10 s .. node 3 runs", |it| it),
        ("1 other nodes answer, 2 are needed", |it| {
            it.kill(12).kill(13)
        }),
        ("after 0 s .. takes no orders", |it| {
            it.set(12, "admin.control", false)
        }),
        ("after 0 s .. another cluster", |it| {
            it.set(19, "cluster", 2)
        }),
        ("after 0 s .. calls itself a:1", |it| {
            it.set(19, "resize.address", "a:1")
        }),
        ("does not accept", |it| {
            it.set(19, "resize.cluster_number", "d")
        }),
        ("has a problem", |it| {
            it.set(19, "security.problems", vec!["expired"])
        }),
    ];
    refuses(Scene::of(3).blank(19, 3), change(&[3], &[19]), rows);
}

#[test]
fn a_machine_that_keeps_the_id_must_be_listed_and_catch_up() {
    let mut scene = Scene::of(3);
    scene.kill(13).blank(19, 3);
    let rows: &[Row] = &[
        ("keeps its list .. 0 nodes accept", |it| it),
        ("2 nodes accept .. (log 1-0: 0 of 6 blocks)", |it| {
            it.on_order(list)
        }),
        ("node 3 has all records .. done", |it| {
            it.on_order(list).set(19, "shards.*.high_watermark", 6)
        }),
    ];
    does(&scene, change(&[3], &[19]), rows);
    scene
        .on_order(list)
        .set(19, "shards.*.high_watermark", 6)
        .set(19, "shards.*.open", true);
    ends_when_killed(&scene, change(&[3], &[19]));
}

#[test]
fn replace_needs_a_majority_of_the_listed_nodes() {
    let rows: &[Row] = &[
        ("1 other nodes answer, 3 are needed", |it| {
            it.kill(12).kill(13).kill(14)
        }),
        ("after 10 s .. no other node answers", |it| it.kill(11)),
        ("after 0 s .. no other node answers", |it| it.refuse(11)),
    ];
    refuses(Scene::of(5).kill(15), replace_fifth, rows);
    let rows: &[Row] = &[
        ("4 nodes accept .. does not run yet .. done", |it| it),
        ("does not have all records after 12 s", |it| it.blank(19, 5)),
        ("was not updated .. after 10 s: 0 nodes accept", |it| {
            it.on_order(|_, _, _| Err(Failure::temporary("no".to_owned())))
        }),
    ];
    does(Scene::of(5).kill(15), replace_fifth, rows);
}
