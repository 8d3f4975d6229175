//! Directed runs with a wall clock that is wrong for one start. `set/clock.rs` checks every trim.

use super::{FIRST, LEADER, small_blocks, world};
use crate::checks::verdict::{Checked, Name, ensure};
use crate::runs::runs_exactly;
use crate::set::clock::WRONG_US;
use crate::set::world::World;

const AGE_US: u64 = 2_000_000;

fn restart(world: &mut World, node: usize, error_us: i64) -> Checked {
    world.crash_node(node, false);
    world.nodes[node].wall_clock.error_us = error_us;
    world.start_node(node)?;
    world.wait_for_leader()?;
    world.run_for(300_000)
}

#[test]
fn one_start_with_a_wrong_clock_trims_nothing_early_and_stops_no_trim() {
    let script = |seed: u64, trace| {
        let mut options = small_blocks();
        options.retention.age_us = Some(AGE_US);
        options.client_every_us = 15_000;
        let mut world = world(seed, options, trace)?;
        world.wait_for_leader()?;
        world.run_for(1_200_000)?;
        let node = [LEADER, FIRST][seed as usize / 2 % 2];
        restart(&mut world, node, [WRONG_US, -WRONG_US][seed as usize % 2])?;
        restart(&mut world, node, 0)?;
        let end = world.observe(LEADER)?.log_end;
        world.run_for(AGE_US + 1_000_000)?;
        let start = world.observe(LEADER)?.log_start;
        ensure(start >= end, Name::Stuck, || {
            format!("blocks {start} to {end} outlive their age")
        })?;
        world.come_to_rest()?;
        Ok(world.finish())
    };
    runs_exactly(script, "wrong_clock", crate::runs::scaled(2, 8));
}
