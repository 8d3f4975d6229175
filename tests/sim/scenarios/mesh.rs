//! Runs of a mesh: every node leads a log of its own origin and follows all others'.
//!
//! No event of one log reaches the shard of another. So a mesh of N nodes is simulated as N worlds,
//! one per origin. Each world gets the usual checks. It must end with every record of its origin
//! on every node, once and in order. Read `world.rs` first.

use super::Traced;
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::rng::Rng;
use crate::runs::report::Report;
use crate::set::options::Options;
use crate::set::world::{Task, World};
use millrace::types::Level;

/// One world for each origin, one after the other; the sum of their reports.
fn each_origin(
    options: &Options,
    rng: &mut Rng,
    trace: &Traced,
    run: impl Fn(&mut World) -> Checked,
) -> Result<Report, Verdict> {
    let mut sum = Report::default();
    for origin in 0..options.members {
        let mut options = options.clone();
        options.leader = origin;
        trace
            .borrow_mut()
            .note(0, format_args!("log of n{origin}: {options:?}"));
        let mut world = World::new(options, rng.fork(), trace.clone());
        world.start()?;
        run(&mut world)?;
        world.come_to_rest()?;
        sum.add(&world.finish());
    }
    Ok(sum)
}

/// All nodes are isolated. Each still acknowledges appends at `leader` and `local`, even after a
/// power loss, but none at `quorum`. After the partition heals, all copies converge.
pub fn partition(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut rng = Rng::new(seed);
    let mut options = Options::quiet(2 + (seed % 2) as usize);
    options.mesh = true;
    options.electing = false;
    options.client_every_us = 3_000;
    each_origin(&options, &mut rng, &trace, |world| {
        world.wait_for_leader()?;
        world.run_for(200_000)?;
        let leader = world.options.leader;
        for node in 0..world.nodes.len() {
            world.cut_off(node, true);
        }
        acks_alone(world)?;
        world.crash_node(leader, true);
        world.after(50_000, Task::Restart { node: leader });
        world.run_for(100_000)?;
        world.wait_for_leader()?;
        acks_alone(world)?;
        for node in 0..world.nodes.len() {
            world.cut_off(node, false);
        }
        world.run_for(200_000)
    })
}

fn acks_alone(world: &mut World) -> Checked {
    // Acks from before the partition may still be in flight.
    world.run_for(50_000)?;
    let before = Level::ALL.map(|level| world.checker.acked_count(level));
    world.run_for(1_500_000)?;
    let after = Level::ALL.map(|level| world.checker.acked_count(level));
    let [local, leader, quorum] = [0, 1, 2].map(|level| after[level] - before[level]);
    ensure(local > 0 && leader > 10, Name::Stuck, || {
        format!("alone: {local} appends at local, {leader} at leader")
    })?;
    ensure(quorum == 0, Name::AckedBeforeDurable, || {
        format!("alone: {quorum} appends at quorum")
    })
}

/// The leader loses its disk after its followers reached different positions. It must copy back
/// every block that any follower has before it leads again.
pub fn lost_disk(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut rng = Rng::new(seed);
    let mut options = Options::quiet(2 + (seed % 2) as usize);
    options.mesh = true;
    options.electing = false;
    each_origin(&options, &mut rng, &trace, |world| {
        world.wait_for_leader()?;
        world.run_for(300_000)?;
        let (leader, last) = (world.options.leader, world.nodes.len() - 1);
        let away = if last == leader { 0 } else { last };
        if world.nodes.len() > 2 {
            world.cut_off(away, true);
            world.run_for(300_000)?;
        }
        let committed = world.checker.committed_end();
        world.crash_node(leader, true);
        world.blank_disk(leader);
        world.checker.leader_lost_history();
        world.start_node(leader)?;
        world.run_for(1_500_000)?;
        if world.nodes.len() > 2 {
            let role = world.observe(leader)?.role;
            ensure(
                role == millrace::shard::status::Role::Opening,
                Name::AckedLost,
                || format!("{role:?} while a node that may hold more is away"),
            )?;
            world.cut_off(away, false);
        }
        world.wait_for_leader()?;
        let end = world.nodes[leader].image.end();
        ensure(end >= committed, Name::AckedLost, || {
            format!("it leads with {end} of {committed} committed blocks")
        })
    })
}
