//! Directed runs about resting logs: they send few heartbeats, and notice a failure no later.

use super::election::electing;
use super::{FIRST, LEADER, SECOND, Traced, world};
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::runs::report::Report;
use crate::set::world::World;
use millrace::shard::Event;
use millrace::shard::status::Role;
use millrace::wire::body::Channel;

/// A third of a rest, so that a log which misses a failure until its next heartbeat is late.
const ELECTION_TIMEOUT_US: u64 = 300_000;

/// A set of three whose log has taken appends and now rests.
fn resting(seed: u64, trace: Traced) -> Result<World, Verdict> {
    let mut options = electing(seed, 3);
    options.pulses = true;
    options.link.heartbeat_us = 50_000;
    options.link.election_timeout_us = ELECTION_TIMEOUT_US;
    options.link.rpc_timeout_us = 2_500_000;
    let mut world = world(seed, options, trace)?;
    world.wait_for_leader()?;
    world.run_for(300_000)?;
    world.clients_active = false;
    world.run_for(1_000_000 + seed % 10 * 250_000)?;
    Ok(world)
}

impl World {
    /// Runs for `us`. Every node must know the placed leader all the time.
    fn keeps_its_leader(&mut self, us: u64) -> Checked {
        let (until_us, before) = (self.now_us + us, self.observe(LEADER)?);
        while self.now_us < until_us {
            self.run_for(10_000)?;
            for node in [LEADER, FIRST, SECOND] {
                let now = self.observe(node)?;
                let is_same = (now.leader, now.open_epoch) == (before.leader, before.open_epoch);
                ensure(is_same, Name::Stuck, || {
                    format!("node {node} has lost its leader: {now:?}")
                })?;
            }
        }
        Ok(())
    }
}

/// An idle log sends one heartbeat in fifty, also after each kind of connection has broken.
pub fn idle_log(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut world = resting(seed, trace)?;
    for broken in [None, Some(Channel::Control), Some(Channel::Data)] {
        if let Some(connection) = broken.and_then(|it| world.net.dialed_id(LEADER, FIRST, it)) {
            world.net.reset(world.now_us, connection);
        }
        world.keeps_its_leader(1_000_000)?;
        let before = world.pings;
        world.keeps_its_leader(10_000_000)?;
        let pings = world.pings - before;
        ensure((2..=16).contains(&pings), Name::Stuck, || {
            format!("{pings} heartbeats in 200 periods, after the break of {broken:?}")
        })?;
    }
    world.come_to_rest()?;
    Ok(world.finish())
}

/// The leader of a resting log is cut off, or hangs. It is replaced within the usual time.
pub fn silent_leader(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut world = resting(seed, trace)?;
    match seed % 2 {
        0 => world.cut_off(LEADER, true),
        _ => world.pause_for(LEADER, 4 * ELECTION_TIMEOUT_US),
    }
    let until_us = world.now_us + 4 * ELECTION_TIMEOUT_US;
    world.wait_for_other(LEADER, 4 * ELECTION_TIMEOUT_US)?;
    world.run_until(until_us + 60_000)?;
    let role = world.observe(LEADER)?.role;
    ensure(role != Role::Leader, Name::Stuck, || {
        "the old leader has not stepped down".to_owned()
    })?;
    world.give_back_and_rest()
}

/// Each node in turn stalls for long enough to count as silent, but not for an election timeout.
pub fn short_stalls(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut world = resting(seed, trace)?;
    for node in [LEADER, FIRST, SECOND] {
        // The world polls a log after a pause. A core polls only a log that has seen the pulses.
        world.deliver(node, Event::Timer)?;
        world.pause_for(node, 190_000);
        world.keeps_its_leader(3_000_000)?;
    }
    world.come_to_rest()?;
    Ok(world.finish())
}

/// A free log rests on another node while its preferred leader gets no turn to take it back.
pub fn guest_without_turn(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut options = electing(seed, 3);
    (options.pulses, options.has_pool) = (true, true);
    (options.leaves_pool_free, options.clients) = (true, 0);
    options.link.handover_us = 1_000_000;
    options.link.heartbeat_us = 50_000;
    options.link.rpc_timeout_us = 2_500_000;
    let mut world = world(seed, options, trace)?;
    world.wait_for_leader()?;
    world.crash_node(LEADER, false);
    world.wait_for_other(LEADER, 20_000_000)?;
    world.run_for(1_000_000)?;
    let turns = Vec::from_iter(world.nodes.iter().map(|it| it.turns.occupy()));
    world.start_node(LEADER)?;
    world.run_for(20_000_000)?;
    let before = world.pings;
    world.run_for(10_000_000)?;
    let pings = world.pings - before;
    ensure(pings <= 16 && world.leader() != LEADER, Name::Stuck, || {
        format!("{pings} heartbeats in 200 periods")
    })?;
    drop(turns);
    world.wait_for("the hand-over", |world| Ok(world.leader() == LEADER))?;
    world.come_to_rest()?;
    Ok(world.finish())
}

/// Each heartbeat of a busy log waits for three election timeouts. A follower returns meanwhile.
pub fn crowded_core(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut options = electing(seed, 3);
    (options.pulses, options.heartbeats_apart_us) = (true, 3 * ELECTION_TIMEOUT_US);
    options.link.heartbeat_us = 50_000;
    options.link.election_timeout_us = ELECTION_TIMEOUT_US;
    options.link.rpc_timeout_us = 2_500_000;
    options.client_every_us = 400_000;
    let mut world = world(seed, options, trace)?;
    world.wait_for_leader()?;
    world.run_for(2_000_000)?;
    let before = world.pings;
    world.keeps_its_leader(5_000_000)?;
    let pings = world.pings - before;
    ensure(pings <= 40, Name::Stuck, || {
        format!("{pings} heartbeats in 100 periods")
    })?;
    world.crash_node(SECOND, false);
    world.run_for(1_000_000)?;
    world.start_node(SECOND)?;
    world.run_for(2_000_000)?;
    world.keeps_its_leader(3_000_000)?;
    world.cut_off(LEADER, true);
    world.wait_for_other(LEADER, 4 * ELECTION_TIMEOUT_US)?;
    world.give_back_and_rest()
}
