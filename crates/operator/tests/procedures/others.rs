//! `millrace finalize`, `promote`, `link`, `scrub`, and small decisions of other commands.

use crate::resize::obey;
use crate::scene::{Scene, addresses};
use crate::star::star;
use crate::table::{Row, does, ends_when_killed, refuses};
use millrace_engine::star::change::{self, OrderError};
use millrace_operator::star::refusal;
use millrace_operator::{Failure, Line, Order, Outcome, Reply, World};
use millrace_operator::{finalize, link, promote, scrub, streams};
use millrace_wire::capability::Capabilities;
use millrace_wire::types::OriginId;
use serde_json::json;

fn finalize(world: &mut dyn World) -> Result<(), Failure> {
    finalize::run(world, &addresses(&[11]), true)
}

fn promote(world: &mut dyn World) -> Result<(), Failure> {
    promote::run(world, &addresses(&[13, 12]), "default", 0, 2)
}

fn scrub(world: &mut dyn World) -> Result<(), Failure> {
    let is_sound = scrub::run(world, &addresses(&[11, 12]), true, false)?;
    is_sound
        .then_some(())
        .ok_or(Failure::new("unsound".to_owned()))
}

fn hand_over(scene: &mut Scene, _: u32, _: &Order) -> Outcome {
    scene.set(1, "shards.0.leader", 2);
    Ok(Reply::Done)
}

/// A star whose nodes have a capability that is newer than the release, and not finalized.
fn upgraded() -> Scene {
    let (mut scene, mut names) = (star(), Capabilities::HERE.names());
    names.push("warp".to_owned());
    for cluster in 1..=3 {
        scene.set(cluster, "capabilities", names.clone());
    }
    scene
}

#[test]
fn finalize_needs_every_node() {
    let rows: &[Row] = &[
        ("node 3 (n13:1) cannot be reached", |it| it.kill(13)),
        ("node 7 of cluster 1 answers", |it| it.set(13, "node", 7)),
        ("node 3 lacks warp", |it| {
            it.set(13, "capabilities", Capabilities::HERE.names())
        }),
        ("node 3 takes no orders", |it| {
            it.set(13, "admin.control", false)
        }),
        ("lacks warp; fix: upgrade all clusters", |it| {
            it.set(22, "capabilities", Capabilities::HERE.names())
        }),
    ];
    refuses(&upgraded(), finalize, rows);
    let rows: &[Row] = &[("11 <- Finalize .. 13 <- Finalize .. done", |it| it)];
    does(&upgraded(), finalize, rows);
    ends_when_killed(&upgraded(), finalize);
}

#[test]
fn promote_goes_to_the_leader_and_waits_for_the_next() {
    let rows: &[Row] = &[
        ("11 <- Promote .. node 2 leads", |it| it.on_order(hand_over)),
        ("node 2 leads", |it| {
            it.delay(13, 1_000_000).on_order(hand_over)
        }),
        ("after 10 s: node 2 did not take", |it| it),
        ("n13:1: no status; n12:1: no status", |it| {
            it.kill(12).kill(13)
        }),
    ];
    does(Scene::of(3).set(1, "shards.0.leader", 1), promote, rows);
}

#[test]
fn a_scrub_is_sound_only_if_every_log_was_read_and_is_whole() {
    let rows: &[Row] = &[
        ("11 <- Scrub .. done", |it| it),
        ("12 <- Scrub .. Note(n11:1: no status) .. unsound", |it| {
            it.kill(11)
        }),
        ("closed: EIO .. unsound", |it| {
            it.set(11, "shards.0.failed", "EIO")
        }),
        ("not scrubbed .. unsound", |it| {
            it.set(11, "shards.0.damage.scrubbed", false)
        }),
        ("DAMAGED .. after 30 s: unsound", |it| {
            it.set(
                11,
                "shards.0.damage.faulty",
                json!([{ "from": 1, "end": 2, "since_us": 0 }]),
            )
        }),
    ];
    does(Scene::of(3).on_order(obey), scrub, rows);
}

#[test]
fn a_pause_must_reach_every_named_node_that_runs() {
    let pause =
        |world: &mut dyn World| link::run(world, &addresses(&[11, 12, 13]), &Order::PauseLink(2));
    let rows: &[Row] = &[
        ("11 <- PauseLink(2)\n13 <- PauseLink(2)\ndone", |it| it),
        ("Note(n13:1: no status) .. done", |it| it.kill(13)),
        ("Final .. n13:1: no status", |it| it.refuse(13)),
        ("Final .. n11:1: no status; n13:1", |it| {
            it.kill(11).kill(13)
        }),
        ("every address leads to node 2", |it| it.set(1, "node", 2)),
    ];
    does(&Scene::of(3), pause, rows);
    ends_when_killed(&Scene::of(3), pause);
}

#[test]
fn a_new_stream_without_limits_is_warned_of_if_the_nodes_have_one() {
    let create = |world: &mut dyn World| {
        streams::warn_of_node_retention(world, &addresses(&[11, 12]), "orders")?;
        Ok(world.say(Line::Text("end".to_owned()))?)
    };
    let limited = json!({ "log.retention": "fifo" });
    let rows: &[Row] = &[
        ("so orders can fill the disk", |it| it),
        ("so orders can fill the disk", |it| it.kill(11)),
        ("Text(end)\ndone", |it| it.kill(11).kill(12)),
    ];
    does(
        Scene::of(3).set(1, "resize.shared_settings", limited),
        create,
        rows,
    );
}

#[test]
fn an_order_of_a_star_is_repeated_only_if_it_had_no_effect() {
    let (switch, force) = (change::Order::Switch(OriginId(2)), change::Order::Force);
    let rows = [
        (&switch, OrderError::NotLeader.to_string(), true),
        (&switch, OrderError::Behind(OriginId(2)).to_string(), true),
        (&switch, OrderError::NoEpochs.to_string(), false),
        (&force, OrderError::Busy.to_string(), true),
        (&force, OrderError::NotLeader.to_string(), false),
        (&force, "n11:1: no answer in 10 s".to_owned(), false),
    ];
    for (order, text, is_repeated) in rows {
        let failure = refusal(order, text);
        assert_eq!(failure.is_temporary(), is_repeated, "{order:?}: {failure}");
    }
}
