//! Directed runs about broken connections: they end a dead leader's epoch at once, and never a live
//! leader's. Read `election.rs` first.

use super::election::electing;
use super::{FIRST, LEADER, SECOND, Traced, world};
use crate::checks::verdict::{Name, Verdict, ensure};
use crate::runs::report::Report;
use crate::set::world::World;
use millrace::shard::status::Role;
use millrace::wire::body::Channel;

/// A quarter of the election timeout.
const FAILOVER_US: u64 = 250_000;

/// The leader's process is killed again and again under load. Each time one election is enough, and
/// nobody waits for a timeout. In some rounds a follower lags, or learns of the death late.
pub fn killed_process(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let members = if seed.is_multiple_of(2) { 3 } else { 5 };
    let mut world = world(seed, electing(seed, members), trace)?;
    world.wait_for_leader()?;
    for round in 0..6 {
        world.clients_active = true;
        let leader = world.leader();
        let epoch = world.observe(leader)?.epoch;
        let late = (leader + 1 + round % 2) % members;
        let late_us = [0, 0, 5_000, 20_000, 45_000, 70_000][(round + seed as usize) % 6];
        world.net.distance_us[leader][late] = late_us;
        world.run_for(100_000)?;
        world.crash_node(leader, false);
        let next = world.wait_for_other(leader, FAILOVER_US)?;
        let opened = world.observe(next)?.epoch;
        ensure(opened.0 == epoch.0 + 1, Name::Stuck, || {
            format!("round {round}: epoch {opened} follows epoch {epoch}, so the vote was split")
        })?;
        world.net.distance_us[leader][late] = 0;
        world.start_node(leader)?;
        world.clients_active = false;
        world.run_for(700_000)?;
    }
    world.give_back_and_rest()
}

impl World {
    fn reset_from_leader(&mut self, node: usize, channel: Channel) {
        if let Some(connection) = self.net.dialed_id(LEADER, node, channel) {
            self.net.reset(self.now_us, connection);
        }
    }
}

/// Connections of a live leader break: one, both of one follower, or all. Last, one follower cannot
/// dial it either, and so takes it for dead. The leader keeps its epoch.
pub fn broken_connections(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    use Channel::{Control, Data};
    let mut options = electing(seed, 3);
    options.client_every_us = 50_000;
    let mut world = world(seed, options, trace)?;
    world.wait_for_leader()?;
    world.run_for(300_000)?;
    let epoch = world.observe(LEADER)?.epoch;
    let all = [FIRST, SECOND].map(|node| [(node, Data), (node, Control)]);
    let cases = [&all[0][..1], &all[1][1..], &all[0], all.as_flattened()];
    for broken in cases {
        for (node, channel) in broken {
            world.reset_from_leader(*node, *channel);
        }
        world.run_for(400_000)?;
    }
    world.net.options.dial_timeout_us = 1_000;
    for (node, channel) in all[0] {
        world.reset_from_leader(node, channel);
    }
    world.block_both(LEADER, FIRST, true);
    world.run_for(100_000)?;
    let believed = world.observe(FIRST)?.leader;
    ensure(believed.is_none(), Name::Stuck, || {
        format!("node {FIRST} cannot dial its leader, and still names {believed:?}")
    })?;
    world.net.options = world.options.network.clone();
    world.run_for(1_500_000)?;
    world.block_both(LEADER, FIRST, false);
    world.run_for(1_500_000)?;
    let status = world.observe(LEADER)?;
    ensure(
        status.epoch == epoch && status.role == Role::Leader,
        Name::Stuck,
        || format!("the leader of epoch {epoch} was deposed: {status:?}"),
    )?;
    world.give_back_and_rest()
}

#[test]
fn a_killed_leader_is_replaced_without_a_timeout() {
    crate::runs::runs(killed_process, "killed_process", 12);
}

#[test]
fn broken_connections_depose_no_live_leader() {
    crate::runs::runs(broken_connections, "broken_connections", 6);
}
