//! Directed runs with corruption in a log tail that only one node has.
//!
//! An isolated leader keeps accepting appends at level `leader` until its lease expires. Then all
//! nodes crash, and the unreplicated tail is corrupted. The node may lead again once it is certain
//! that no other node has those blocks. Until then it must not drop an intact block. Read
//! `mod.rs` first.

use super::election::electing;
use super::{FIRST, LEADER, SECOND, Traced, lose_leaders_last_writes, small_blocks, world};
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::runs::report::Report;
use crate::set::node::node_id;
use crate::set::world::World;
use millrace::shard::Event;
use millrace::shard::status::Role;

/// Blocks that the leader alone holds: the first one, and the first one of its newest segment.
struct Alone {
    from: u64,
    newest: u64,
}

/// Runs the set until its leader alone holds blocks in several segments, then ends all processes.
fn leader_goes_on_alone(world: &mut World) -> Result<Alone, Verdict> {
    world.wait_for_leader()?;
    world.run_for(300_000)?;
    world.cut_off(LEADER, true);
    world.run_for(100_000)?;
    let held = |world: &World, node: usize| world.nodes[node].image.end();
    let from = held(world, FIRST).max(held(world, SECOND));
    let base_of = |world: &World, block: u64| {
        let place = world.nodes[LEADER].image.place_of(block);
        place.map(|(base, _)| base)
    };
    world.run_for(700_000)?;
    world.clients_active = false;
    let last = held(world, LEADER) - 1;
    let newest = base_of(world, last).expect("it is held");
    ensure(newest > from + 8, Name::Stuck, || {
        format!("{from} to {last} are all that the leader holds alone")
    })?;
    for node in 0..3 {
        world.crash_node(node, false);
    }
    world.cut_off(LEADER, false);
    world.checker.leader_lost_history();
    Ok(Alone { from, newest })
}

/// Starts the former leader, which wins, and lets it find what is damaged.
fn start_leader(world: &mut World) -> Checked {
    world.start_node(LEADER)?;
    world.start_node(FIRST)?;
    world.wait_for("the damage to be found", |world| {
        let known = !world.observe(LEADER)?.damage.ranges.is_empty();
        Ok(known && matches!(world.observe(LEADER)?.role, Role::Opening | Role::Leader))
    })?;
    world.run_for(3_000_000)
}

/// While an elected leader truncates its corrupt tail, a newer leader sends it blocks for the same
/// positions. It refuses them until the truncation is done.
pub fn a_run_comes_while_a_damaged_end_is_cut(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut world = world(seed, electing(seed, 3), trace)?;
    let alone = leader_goes_on_alone(&mut world)?;
    world.flip_in_block(LEADER, alone.newest - 2);
    start_leader(&mut world)?;
    let cut = world.observe(LEADER)?.counters.blocks_cut;
    ensure(cut == 0, Name::AckedLost, || {
        format!("{cut} blocks went though the second follower may hold them")
    })?;
    world.start_node(SECOND)?;
    while world.observe(LEADER)?.counters.blocks_cut == 0 {
        world.run_for(100)?;
        ensure(world.now_us < 60_000_000, Name::Stuck, || {
            "a damaged end that nobody else can hold is kept".to_owned()
        })?;
    }
    let role = world.observe(LEADER)?.role;
    ensure(role == Role::Opening, Name::Stuck, || {
        format!("a cut of a {role:?}, not of one that opens an epoch")
    })?;
    world.slow_disk(LEADER, 4_000_000);
    world.cut_off(LEADER, true);
    world.wait_for_other(LEADER, 20_000_000)?;
    world.clients_active = true;
    world.run_for(200_000)?;
    world.cut_off(LEADER, false);
    world.run_for(3_000_000)?;
    let end = world.nodes[LEADER].image.end();
    ensure(end > alone.newest, Name::Stuck, || {
        format!("the cut was over before anything came: block {end} is the next one")
    })?;
    world.sound_disk(LEADER);
    world.give_back_and_rest()
}

/// A committed block is corrupt in the segment where the followers' logs end. The suspect range
/// also covers intact blocks, and none of them may be truncated.
pub fn sound_blocks_behind_damage_stay(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut world = world(seed, electing(seed, 3), trace)?;
    let alone = leader_goes_on_alone(&mut world)?;
    let end = world.nodes[LEADER].image.end();
    world.flip_in_block(LEADER, alone.from - 1);
    for node in [SECOND, FIRST, LEADER] {
        world.start_node(node)?;
    }
    world.wait_for_leader()?;
    let held = world.nodes[LEADER].image.end();
    let cut = world.observe(LEADER)?.counters.blocks_cut;
    ensure((cut, held >= end) == (0, true), Name::AckedLost, || {
        format!("{cut} sound blocks were given up: {held} are left of {end}")
    })?;
    world.give_back_and_rest()
}

/// A member wins an epoch, writes blocks that reach no other node, and crashes. The first block of
/// that epoch and the block before it are corrupted. When the member follows a new leader, it
/// cannot tell which of the two it had acknowledged. It truncates and marks its history as lost.
pub fn an_epoch_begins_within_damage(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut world = world(seed, electing(seed, 3), trace)?;
    world.wait_for_leader()?;
    world.run_for(300_000)?;
    let to = node_id(FIRST);
    world.deliver(LEADER, Event::Promote { to })?;
    let promised = |world: &World, node: usize| {
        let promise = world.nodes[node].promise();
        promise.is_some_and(|(_, leader)| leader == Some(to))
    };
    while !promised(&world, LEADER) && !promised(&world, SECOND) {
        world.run_for(20)?;
        ensure(world.now_us < 10_000_000, Name::Stuck, || {
            "nobody promises an epoch to the member that is to lead".to_owned()
        })?;
    }
    let (own_epoch, _) = world.nodes[FIRST].promise().expect("its own");
    for other in [LEADER, SECOND] {
        world.net.set_blocked(world.now_us, FIRST, other, true);
    }
    world.run_for(700_000)?;
    world.crash_node(FIRST, false);
    for other in [LEADER, SECOND] {
        world.net.set_blocked(world.now_us, FIRST, other, false);
    }
    let image = &world.nodes[FIRST].image;
    let own = image.below(image.end());
    let own = own.iter().find(|facts| facts.epoch == own_epoch);
    let begins = own.map_or(0, |facts| facts.block);
    let known = world.nodes[FIRST].known_end();
    let newest = image.place_of(image.end() - 1).map_or(0, |(base, _)| base);
    ensure(
        begins > 0 && known.min(newest) > begins,
        Name::Stuck,
        || format!("epoch {own_epoch} begins at {begins}, the newest segment at {newest}"),
    )?;
    for block in [begins - 1, begins] {
        world.flip_in_block(FIRST, block);
    }
    world.wait_for_other(FIRST, 20_000_000)?;
    world.run_for(500_000)?;
    world.start_node(FIRST)?;
    world.wait_for("the damage to be passed by", |world| {
        let role = world.observe(FIRST)?.role;
        Ok(role == Role::Follower && world.nodes[FIRST].remembers())
    })?;
    while world.nodes[FIRST].remembers() {
        world.run_for(100)?;
        ensure(world.now_us < 60_000_000, Name::AckedLost, || {
            "blocks that were acknowledged go, and the member votes as if they had not".to_owned()
        })?;
    }
    world.give_back_and_rest()
}

/// A former leader returns with an unreplicated suffix and a corrupt block before it. While its
/// truncation waits for the repair, it is isolated again until the others have trimmed that block.
/// It must then reset its log without a restart.
pub fn a_cut_waits_for_trimmed_blocks(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut options = electing(seed, 3);
    options.retention.trim_bytes = Some(4 * options.disk.segment_bytes);
    let mut world = world(seed, options, trace)?;
    world.wait_for_leader()?;
    world.run_for(300_000)?;
    world.cut_off(LEADER, true);
    let next = world.wait_for_other(LEADER, 20_000_000)?;
    // The new leader needs a moment to write the first block of its epoch.
    world.run_for(5_000)?;
    let (epoch, _) = world.nodes[next].promise().expect("its own");
    let image = &world.nodes[next].image;
    let mut held = image.below(image.end()).into_iter();
    let begins = held.find(|facts| facts.epoch == epoch);
    let begins = begins.expect("it leads").block;
    world.flip_in_block(LEADER, begins - 1);
    world.cut_off(LEADER, false);
    while world.observe(LEADER)?.damage.ranges.is_empty() {
        world.run_for(20)?;
        ensure(world.now_us < 60_000_000, Name::Stuck, || {
            format!("the former leader holds no other block at {begins}")
        })?;
    }
    world.cut_off(LEADER, true);
    world.wait_for("the others to trim", |world| {
        Ok(world.observe(next)?.log_start.0 > begins)
    })?;
    let old = world.observe(LEADER)?;
    ensure(!old.damage.ranges.is_empty(), Name::Stuck, || {
        format!("the cut at {begins} waits for no repair: {old:?}")
    })?;
    world.cut_off(LEADER, false);
    world.give_back_and_rest()
}

/// The leader is down, and the second follower has the longest log, but none of it in memory.
fn leave_second_ahead(world: &mut World) -> Checked {
    lose_leaders_last_writes(world, 0)?;
    world.run_for(100_000)?;
    world.crash_node(SECOND, false);
    world.cut_off(SECOND, false);
    world.start_node(SECOND)?;
    world.run_for(100_000)
}

/// A fixed leader returns without its last writes. One follower has them, but the first is damaged.
pub fn the_only_copy_of_a_tail_is_damaged(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut world = world(seed, small_blocks(), trace)?;
    leave_second_ahead(&mut world)?;
    world.flip_in_block(SECOND, world.nodes[LEADER].image.end());
    world.start_node(LEADER)?;
    world.wait_for_leader()?;
    world.come_to_rest()?;
    Ok(world.finish())
}

/// A fixed leader returns with a blank disk. The longest log has a damaged block, of which the
/// other follower has a sound copy.
pub fn the_longest_log_is_damaged(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut world = world(seed, small_blocks(), trace)?;
    leave_second_ahead(&mut world)?;
    world.blank_disk(LEADER);
    world.flip_in_block(SECOND, world.nodes[FIRST].image.end() - 2);
    world.start_node(LEADER)?;
    world.wait_for_leader()?;
    world.come_to_rest()?;
    Ok(world.finish())
}
