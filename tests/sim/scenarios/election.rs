//! Directed runs of electing sets: leaders that die, wake, are cut off, or hand over.
//!
//! Each run sets up one situation and checks what the swarm cannot: how fast a new leader takes
//! over, that a leader without a majority acknowledges nothing, and that no ineligible node leads.
//! All runs check that an epoch has at most one leader and that no acknowledged batch is lost or
//! duplicated. Read `mod.rs` first.

use super::{FIRST, LEADER, SECOND, Traced, small_blocks, world};
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::disk::DiskFault;
use crate::runs::report::Report;
use crate::set::client::{Client, ClientRequest, Waiting};
use crate::set::node::node_id;
use crate::set::options::Options;
use crate::set::world::World;
use millrace::shard::Event;
use millrace::shard::status::{LogStatus, Role};
use millrace::types::{Level, ReadLevel};
use millrace::wire::code::Code;

/// An electing set with the default timeout and no automatic return to the preferred leader.
pub fn electing(seed: u64, members: usize) -> Options {
    let mut options = small_blocks();
    options.members = members;
    options.electing = true;
    options.election_seed = seed;
    options.link.election_timeout_us = 1_000_000;
    options.link.handover_us = 3_600_000_000;
    options.client_every_us = 6_000;
    options
}

impl World {
    fn role(&mut self, node: usize) -> Result<Option<Role>, Verdict> {
        if self.nodes[node].awake() {
            Ok(Some(self.observe(node)?.role))
        } else {
            Ok(None)
        }
    }

    /// Waits up to `within_us` for a leader other than `former`, and returns it.
    pub fn wait_for_other(&mut self, former: usize, within_us: u64) -> Result<usize, Verdict> {
        let until_us = self.now_us + within_us;
        while self.now_us < until_us {
            for node in (0..self.nodes.len()).filter(|node| *node != former) {
                if self.role(node)? == Some(Role::Leader) {
                    return Ok(node);
                }
            }
            self.run_for(1_000)?;
        }
        ensure(false, Name::Stuck, || {
            format!("nobody but node {former} leads after {within_us} us")
        })?;
        unreachable!("just refused")
    }

    /// The end: the leadership goes back to the placed leader, and the set comes to rest.
    pub fn give_back_and_rest(mut self) -> Result<Report, Verdict> {
        self.heal()?;
        self.wait_for("the placed leader to be caught up", |world| {
            let leader = world.leader();
            let to = node_id(LEADER);
            world.deliver(leader, Event::Promote { to })?;
            Ok(world.role(LEADER)? == Some(Role::Leader))
        })?;
        self.come_to_rest()?;
        Ok(self.finish())
    }

    /// Adds a client that sends the former leader committed reads around its old high watermark.
    /// Returns the client. The checkers verify that each answer has only records that are committed
    /// and that the node knew to be committed.
    fn wants_committed(&mut self, old: &LogStatus) -> usize {
        let reader = self.clients.len();
        let rng = self.rng.fork();
        let client = Client::new(reader as u32, rng, &self.options);
        self.clients.push(client);
        self.connect(reader, LEADER);
        let (committed, held) = (old.committed_offset.0, old.durable_offset.0);
        let places = [0, committed - 1, committed, committed + 1, held, held + 1];
        for offset in places {
            let (level, last_epoch, wait_ms) = (ReadLevel::Committed, 0, 200);
            let request = ClientRequest::Read {
                offset,
                max_bytes: 1 << 16,
                wait_ms,
                level,
                last_epoch,
            };
            let waiting = Waiting::Read {
                offset,
                level,
                last_epoch,
            };
            self.request(reader, request, waiting, wait_ms);
        }
        reader
    }

    fn quorum_acks(&self) -> u64 {
        self.checker.acked_count(Level::Quorum)
    }
}

/// A leader dies under load. Within 3 s another one takes appends, and everything that was
/// acknowledged at `quorum` is there.
pub fn leader_killed(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let members = if seed.is_multiple_of(2) { 3 } else { 5 };
    let mut world = world(seed, electing(seed, members), trace)?;
    world.wait_for_leader()?;
    world.run_for(500_000)?;
    let end = world.checker.committed_end();
    world.crash_node(LEADER, seed % 4 < 2);
    let next = world.wait_for_other(LEADER, 3_000_000)?;
    let held = world.nodes[next].image.end();
    ensure(held >= end && end > 0, Name::AckedLost, || {
        format!("node {next} leads with blocks up to {held}, {end} were committed")
    })?;
    let before = world.quorum_acks();
    world.run_for(1_000_000)?;
    let acked = world.quorum_acks() - before;
    ensure(acked > 20, Name::Stuck, || {
        format!("{acked} appends acknowledged in 1 s by the next leader")
    })?;
    world.give_back_and_rest()
}

/// A write of the leader fails. Its log is closed, and another member leads well before an election
/// timeout is over; nothing acknowledged is lost, and the set of two goes on.
pub fn leader_disk_fails(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut options = electing(seed, 3);
    // The invitation is the last frame before a close.
    options.network.lingers = true;
    let mut world = world(seed, options, trace)?;
    world.wait_for_leader()?;
    world.run_for(500_000)?;
    world.nodes[LEADER].disk.inject(0, DiskFault::Error);
    world.wait_for("a closed log", |world| {
        Ok(world.observe(LEADER)?.role == Role::Failed)
    })?;
    let shortest_us = world.options.link.election_timeout_us;
    world.wait_for_other(LEADER, shortest_us / 2)?;
    let before = world.quorum_acks();
    world.run_for(500_000)?;
    let acked = world.quorum_acks() - before;
    ensure(acked > 10, Name::Stuck, || {
        format!("{acked} appends acknowledged in 0.5 s by the next leader")
    })?;
    world.give_back_and_rest()
}

/// A leader is paused for longer than an election takes. When it resumes, it no longer leads: it
/// acknowledges nothing and reports only committed records as committed. Every other seed leaves it
/// with unreplicated records.
pub fn old_leader_wakes(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut world = world(seed, electing(seed, 3), trace)?;
    world.wait_for_leader()?;
    world.run_for(300_000)?;
    let parted = seed % 2 == 1;
    world.cut_off(LEADER, parted);
    world.run_for(50_000)?;
    world.pause_for(LEADER, 4_000_000);
    let old = world.observe(LEADER)?;
    ensure(
        !parted || old.durable_offset > old.committed_offset,
        Name::Stuck,
        || format!("nothing but what is committed is held: {old:?}"),
    )?;
    // These reads arrive before any frame from the new leader.
    let early = world.wants_committed(&old);
    world.run_for(1_000)?;
    world.wait_for_other(LEADER, 3_000_000)?;
    world.cut_off(LEADER, false);
    let before = world.acks_by[LEADER];
    // It must not act as leader for queued or new requests.
    for client in 0..early {
        world.hang_up(client)?;
        world.connect(client, LEADER);
        for level in Level::ALL {
            world.append(client, level, true);
        }
    }
    let late = world.wants_committed(&old);
    let run = world.nodes[LEADER].run;
    world.run_for(100_000)?;
    world.unpause(LEADER, run)?;
    world.run_for(500_000)?;
    let role = world.observe(LEADER)?.role;
    let acked = world.acks_by[LEADER] - before;
    ensure(
        acked == 0 && role == Role::Follower,
        Name::TwoLeaders,
        || format!("the former leader woke as {role:?} and acknowledged {acked} appends"),
    )?;
    for reader in [late, early] {
        let at = &world.clients[reader];
        let (unanswered, read_to) = (at.waiting.len(), at.read_at.0);
        ensure(
            unanswered == 0 && read_to >= old.committed_offset.0,
            Name::Stuck,
            || format!("{unanswered} reads of a woken node are open, it gave all to {read_to}"),
        )?;
        world.hang_up(reader)?;
        world.clients.pop();
    }
    world.give_back_and_rest()
}

/// A one-way partition cuts off the leader, in either direction. It steps down at about the time
/// the others elect a new leader, and then acknowledges nothing.
pub fn one_way(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut world = world(seed, electing(seed, 3), trace)?;
    world.wait_for_leader()?;
    world.run_for(300_000)?;
    for other in [FIRST, SECOND] {
        let (from, to) = match seed % 2 {
            0 => (LEADER, other),
            _ => (other, LEADER),
        };
        world.net.set_blocked(world.now_us, from, to, true);
    }
    world.run_for(2_200_000)?;
    steps_down(&mut world)?;
    if seed.is_multiple_of(2) {
        world.wait_for_other(LEADER, 1_500_000)?;
    }
    world.give_back_and_rest()
}

/// A leader that is cut off from everybody acknowledges nothing at `quorum`, and steps down.
pub fn minority_leader(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let members = if seed.is_multiple_of(2) { 3 } else { 5 };
    let mut world = world(seed, electing(seed, members), trace)?;
    world.wait_for_leader()?;
    world.run_for(300_000)?;
    for other in 1..=members / 2 + members % 2 {
        world.block_both(LEADER, other.min(members - 1), true);
        if members == 5 {
            world.block_both(4, other.min(3), true);
        }
    }
    world.run_for(2_200_000)?;
    steps_down(&mut world)?;
    world.wait_for_other(LEADER, 3_000_000)?;
    world.give_back_and_rest()
}

/// Checks that the placed leader has stepped down and acknowledges nothing.
fn steps_down(world: &mut World) -> Checked {
    let role = world.observe(LEADER)?.role;
    let before = world.acks_by[LEADER];
    for client in 0..world.clients.len() {
        world.hang_up(client)?;
        world.connect(client, LEADER);
        for level in Level::ALL {
            world.append(client, level, true);
        }
    }
    world.run_for(200_000)?;
    let acked = world.acks_by[LEADER] - before;
    ensure(role != Role::Leader && acked == 0, Name::TwoLeaders, || {
        format!("a leader without a majority is {role:?} and acknowledged {acked} appends")
    })
}

/// All followers lose the leader at the same instant, so the vote splits. A leader is still
/// elected, and never two in one epoch.
pub fn split_vote(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut world = world(seed, electing(seed, 5), trace)?;
    world.wait_for_leader()?;
    world.run_for(300_000)?;
    for round in 0..6 {
        let leader = world.leader();
        world.crash_node(leader, round & 1 == 0);
        let others: Vec<usize> = (0..5).filter(|node| *node != leader).collect();
        for node in others.clone() {
            world.pause_for(node, 2_500_000);
        }
        world.run_for(2_400_000)?;
        // Two candidates cannot see each other's vote requests.
        world.block_both(others[0], others[1], true);
        for node in others.clone() {
            let run = world.nodes[node].run;
            world.unpause(node, run)?;
        }
        world.wait_for_other(leader, 6_000_000)?;
        world.run_for(50_000)?;
        world.block_both(others[0], others[1], false);
        world.start_node(leader)?;
        world.run_for(300_000)?;
    }
    world.give_back_and_rest()
}

/// A member that lacks acknowledged records loses, however early it starts an election.
pub fn candidate_behind(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut world = world(seed, electing(seed, 3), trace)?;
    world.wait_for_leader()?;
    world.run_for(200_000)?;
    world.cut_off(SECOND, true);
    world.run_for(2_500_000)?;
    // The lagging follower has been asking for votes all along. The other had a leader until now.
    world.crash_node(LEADER, true);
    world.block_both(SECOND, FIRST, false);
    let next = world.wait_for_other(LEADER, 3_000_000)?;
    ensure(next == FIRST, Name::AckedLost, || {
        format!("node {next} leads and lacks what was acknowledged while it was cut off")
    })?;
    world.give_back_and_rest()
}

/// Leadership rotates under load: no append ends as failed or unknown.
pub fn hand_over(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut options = electing(seed, 3);
    options.producers = 0;
    let mut world = world(seed, options, trace)?;
    world.clients_active = false;
    world.wait_for_leader()?;
    world.run_for(100_000)?;
    let mut sent = 0;
    for round in 0..12 {
        let leader = world.leader();
        let to = node_id((leader + 1) % 3);
        let until_us = world.now_us + 400_000;
        let mut asked = 0;
        while world.now_us < until_us && world.leader() == leader {
            sent += append_everywhere(&mut world, leader)?;
            world.run_for(2_000)?;
            asked += 1;
            if asked % 10 == 5 {
                world.deliver(leader, Event::Promote { to })?;
            }
        }
        let next = world.leader();
        ensure(node_id(next) == to, Name::Stuck, || {
            format!("round {round}: node {to} was to lead, node {next} does")
        })?;
        world.run_for(50_000)?;
    }
    world.run_for(500_000)?;
    let bad = [Code::Unknown, Code::LogFailed, Code::Timeout];
    let failed: u64 = bad
        .iter()
        .filter_map(|code| world.refusals.get(&code.number()))
        .sum();
    let acked: u64 = world.acks_by.iter().sum();
    ensure(failed == 0 && acked > 100, Name::Stuck, || {
        format!(
            "{sent} appends: {acked} acknowledged, refusals {:?}",
            world.refusals
        )
    })?;
    world.give_back_and_rest()
}

/// Each idle client sends an append to the leader.
fn append_everywhere(world: &mut World, leader: usize) -> Result<u64, Verdict> {
    let mut sent = 0;
    for client in 0..world.clients.len() {
        let idle = world.clients[client].waiting.is_empty();
        let session = world.clients[client].session;
        if idle && session.is_some_and(|session| session.node != leader) {
            world.hang_up(client)?;
        }
        if idle && world.connect(client, leader) {
            world.append(client, Level::Quorum, true);
            sent += 1;
        }
    }
    Ok(sent)
}

/// A flapping member does not depose a leader that the others can still reach.
pub fn flapping(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut world = world(seed, electing(seed, 3), trace)?;
    world.wait_for_leader()?;
    world.run_for(300_000)?;
    let epoch = world.observe(LEADER)?.epoch;
    for round in 0..6 {
        let away = world.rng.between(200_000, 3_000_000);
        match (round + seed) % 3 {
            0 => world.cut_off(SECOND, true),
            1 => world.net.set_blocked(world.now_us, LEADER, SECOND, true),
            _ => world.pause_for(SECOND, away),
        }
        world.run_for(away)?;
        world.cut_off(SECOND, false);
        let back = world.rng.between(50_000, 1_000_000);
        world.run_for(back)?;
    }
    let status = world.observe(LEADER)?;
    ensure(
        status.epoch == epoch && status.role == Role::Leader,
        Name::Stuck,
        || format!("the leader of epoch {epoch} was deposed: {status:?}"),
    )?;
    world.give_back_and_rest()
}

/// The placed leader was away: once it is caught up it is given the leadership back.
pub fn given_back(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut options = electing(seed, 3);
    options.link.handover_us = 2_000_000;
    let mut world = world(seed, options, trace)?;
    world.wait_for_leader()?;
    world.run_for(200_000)?;
    world.crash_node(LEADER, true);
    world.wait_for_other(LEADER, 3_000_000)?;
    world.run_for(500_000)?;
    world.start_node(LEADER)?;
    world.run_for(1_500_000)?;
    let early = world.observe(LEADER)?.role;
    ensure(early == Role::Follower, Name::Stuck, || {
        format!("the placed leader is {early:?} before it was caught up for a while")
    })?;
    world.run_for(2_000_000)?;
    let role = world.observe(LEADER)?.role;
    ensure(role == Role::Leader, Name::Stuck, || {
        format!("the placed leader is {role:?} after it was caught up for a while")
    })?;
    world.come_to_rest()?;
    Ok(world.finish())
}
