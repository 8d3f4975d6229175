//! `millrace diverge show`.

use crate::scene::{Scene, addresses};
use crate::table::{Row, does, refuses};
use millrace_operator::{Failure, Order, Outcome, Reply, World, diverge};
use millrace_wire::types::{Epoch, Offset, Tick};
use serde_json::Value;

fn show(world: &mut dyn World) -> Result<(), Failure> {
    let agree = diverge::show(world, &addresses(&[11, 12, 13]))?;
    agree
        .then_some(())
        .ok_or(Failure::new("no proof".to_owned()))
}

/// Gives node 1 a link to node 2 for shard 0.
fn linked() -> Scene {
    let text = include_str!("../../../../tests/data/status/6f7f514-primary.json");
    let status: Value = serde_json::from_str(text).unwrap();
    let mut scene = Scene::of(3);
    scene
        .set(11, "links", vec![status["links"][0].clone()])
        .set(11, "links.0.peer", 2)
        .set(11, "links.0.shard", 0)
        .set(11, "links.0.status", "replicating");
    scene
}

/// Each record is a batch. From offset `FROM` on, each node has an epoch of its own.
fn batches<const FROM: u64>(_: &mut Scene, at: u32, order: &Order) -> Outcome {
    let Order::FindBatch(_, Offset(offset)) = *order else {
        panic!("`show` gives {order:?}");
    };
    let epoch = Epoch(if offset < FROM { 1 } else { at });
    Ok(Reply::Batch(Some((
        epoch,
        Tick(offset),
        Offset(offset + 1),
    ))))
}

#[test]
fn copies_agree_only_if_a_leader_has_compared_them() {
    let rows: &[Row] = &[
        ("no log differs .. done", |it| it),
        ("Note(n13:1: no status) .. done", |it| it.kill(13)),
        ("none of these nodes leads it .. no proof", |it| it.kill(11)),
        ("not compared with node 2 .. no proof", |it| {
            it.set(11, "links.0.status", "paused")
        }),
    ];
    does(&linked(), show, rows);
}

#[test]
fn the_first_record_that_differs_is_found() {
    let rows: &[Row] = &[
        ("stop node 2 .. --from 0 --keep 1", |it| {
            it.on_order(batches::<0>)
        }),
        ("--from 37 --keep 1", |it| it.on_order(batches::<37>)),
        // All 103 records agree, so only empty blocks differ.
        ("--from 103 --keep 1", |it| it.on_order(batches::<200>)),
        ("node 2: not asked .. name both", |it| it.kill(12)),
    ];
    refuses(linked().set(11, "links.0.diverged_at", 5), show, rows);
}
