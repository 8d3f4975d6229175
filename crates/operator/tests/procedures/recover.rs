//! `millrace recover`. The simulator tests what the orders do to the logs.

use crate::scene::{Scene, addresses, roster};
use crate::table::{Command, Row, does, ends_when_killed, refuses};
use millrace_operator::{Order, Outcome, Reply, World, recover};
use serde_json::json;
use std::time::Duration;

fn recover(new: &[u32], yes: bool) -> impl Command {
    let request = recover::Request {
        seeds: addresses(&[11]),
        new: addresses(new),
        yes,
        wait: Duration::from_secs(2),
        random: 0xd,
        ..Default::default()
    };
    move |world: &mut dyn World| recover::run(world, &request)
}

/// A cluster without leaders, in which these nodes have lost their logs.
fn emptied(size: u32, nodes: &[u32]) -> Scene {
    let mut scene = Scene::of(size);
    scene.set(11, "shards.*.role", "follower");
    for at in nodes {
        scene
            .set(*at, "shards.*.log_end", 0)
            .set(*at, "shards.*.whole_history", false);
    }
    scene
}

/// Node 1 leads both shards, and node 2 has caught up.
fn elect(scene: &mut Scene) -> &mut Scene {
    let primary = include_str!("../../../../tests/data/status/6f7f514-primary.json");
    let link = serde_json::from_str::<serde_json::Value>(primary).unwrap()["links"][0].take();
    scene
        .set(11, "shards.*.role", "leader")
        .set(11, "links", json!([link, link]))
        .set(11, "links.1.shard", 1)
}

fn obey(scene: &mut Scene, at: u32, order: &Order) -> Outcome {
    match order {
        Order::Renumber(..) => scene.set(at, "resize.cluster_number", "d"),
        Order::Adopt(..) => elect(scene),
        _ => scene,
    };
    Ok(Reply::Done)
}

#[test]
fn a_recovery_that_could_lose_more_than_it_must_is_refused() {
    let rows: &[Row] = &[
        ("after 0 s .. a mesh", |it| it.set(1, "kind", "mesh")),
        ("never all met", |it| it.set(1, "resize.cluster_number", ())),
        ("node 2 runs, but cannot be asked", |it| it.hide(12)),
        ("node 1 has only just started", |it| {
            it.set(11, "uptime_s", 1)
        }),
        ("earlier recovery", |it| it.set(11, "resize.shut_out", true)),
        ("after 10 s .. still reading", |it| {
            it.set(12, "shards.0.role", "recovering")
        }),
        ("too few nodes answer .. HOST:PORT HOST:PORT --yes", |it| {
            it.kill(12).kill(13)
        }),
    ];
    refuses(&emptied(3, &[12, 13]), recover(&[], true), rows);
    let rows: &[Row] = &[("no shard has lost its majority", |it| it.kill(13))];
    refuses(&Scene::of(3), recover(&[], true), rows);
    let rows: &[Row] = &[
        ("after 0 s .. has the id 2, like", |it| it.blank(19, 2)),
        ("after 0 s .. has the new id 4", |it| it.blank(19, 4)),
    ];
    refuses(&emptied(3, &[12, 13]), recover(&[19], true), rows);
    let rows: &[Row] = &[("--despite-secondaries", |it| it.kill(12).kill(13))];
    refuses(&crate::star::star(), recover(&[], true), rows);
}

#[test]
fn the_preview_names_the_best_copy() {
    let rows: &[Row] = &[
        ("[0, node 1, 103] .. pass --yes", |it| it),
        ("[0, node 2, 103]", |it| it.set(12, "shards.0.log_end", 7)),
        ("[0, node 1, 103]", |it| {
            it.set(12, "shards.0.log_end", 7)
                .set(11, "shards.0.last_epoch", 2)
        }),
    ];
    does(&emptied(5, &[13, 14, 15]), recover(&[], false), rows);
    let rows: &[Row] = &[("offset], [1, node 4, 100]]", |it| {
        it.set(1, "shards.1.roster", roster(&[4, 5, 6], &[4, 5, 6]))
            .set(14, "shards.1.log_end", 7)
    })];
    does(&emptied(6, &[15, 16]), recover(&[], false), rows);
}

#[test]
fn all_nodes_take_the_new_number_before_any_adopts() {
    let rows: &[Row] = &[
        ("13 <- Renumber .. 12 <- Adopt .. recovered", |it| {
            it.on_order(obey)
        }),
        ("node 3 is shut out .. recovered", |it| {
            it.kill(13).on_order(obey)
        }),
        ("no progress for 2 s: node 1 takes", |it| it),
    ];
    does(&emptied(3, &[12, 13]), recover(&[], true), rows);
    let rows: &[Row] = &[("no copy is left of 2 shards", |it| it.on_order(obey))];
    does(&emptied(3, &[11, 12, 13]), recover(&[], true), rows);
    ends_when_killed(emptied(3, &[12, 13]).on_order(obey), recover(&[], true));
}
