//! Directed runs of a star. Each ends with all checks of `Operator::finish`.
//!
//! `scripts/mutants` runs these against the star's deliberate faults.

mod forks;
mod gaps;
mod left_behind;
mod pool;
mod replacements;
mod resizes;

use super::operator::Operator;
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::rng::Rng;
use crate::runs::{runs, scaled};
use crate::scenarios::Traced;
use crate::set::node::Node;
use crate::set::options::Options;
use crate::set::world::World;
use millrace::limits::{MIRROR_SEGMENTS, STAR_START_MS};
use millrace::link::LinkStatus;
use millrace::star::MirrorState;
use millrace::star::change::{Order, OrderError};
use millrace::wire::topology::Version;

const SHARDS: usize = 2;
const SECOND: u64 = 1_000_000;
const HOUR: u64 = 3_600 * SECOND;
const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

/// The nodes on these machines.
fn logs_of(machines: std::ops::Range<usize>) -> std::ops::Range<usize> {
    machines.start * SHARDS..machines.end * SHARDS
}

/// Small blocks and segments, without faults.
fn quiet(rng: &mut Rng) -> Options {
    let mut options = Options::quiet(3);
    options.election_seed = rng.next_u64();
    (options.shards, options.clients, options.producers) = (SHARDS, 3 * SHARDS, 2 * SHARDS);
    options.max_block_bytes = 8 << 10;
    options.max_batch_bytes = (8 << 10) - 128;
    options.disk.segment_bytes = 64 << 10;
    options.link.heartbeat_us = 60_000;
    options.link.retry_backoff_us = 200_000;
    options.client_every_us = 20_000;
    options.scrub_interval_us = HOUR;
    options
}

/// Sites whose clients run, and whose nodes are not started yet.
fn apart(sizes: &[usize], distance_us: u64, options: Options, rng: Rng, trace: Traced) -> Operator {
    let mut world = World::of_sites(sizes, distance_us, options, rng, trace);
    world.start_clients();
    Operator::new(world)
}

/// Quiet sites that are 10 ms apart.
pub fn sites(sizes: &[usize], seed: u64, trace: Traced) -> Operator {
    let mut rng = Rng::new(seed);
    apart(sizes, 10_000, quiet(&mut rng), rng, trace)
}

/// Starts the operator's sites, and makes them a star around A.
fn found(mut it: Operator) -> Result<Operator, Verdict> {
    let sites = it.world.attended();
    for site in &sites {
        it.world.start_machines(it.world.machines_of(*site))?;
    }
    it.apply(&sites)?;
    it.wait("the mirrors", |it| {
        sites.iter().all(|site| it.is_complete(*site))
    })?;
    it.await_acks(A)?;
    Ok(it)
}

fn takes_no_appends(it: &mut Operator, site: usize, time_us: u64) -> Checked {
    let acks = |it: &Operator| it.world.acks_by[it.world.nodes_of(site)].to_vec();
    let before = acks(it);
    it.pass(time_us)?;
    ensure(acks(it) == before, Name::WrongRole, || {
        format!("site {site} acknowledged appends")
    })
}

fn within(it: &mut Operator, most_us: u64, step: impl FnOnce(&mut Operator) -> Checked) -> Checked {
    let since_us = it.world.now_us;
    step(it)?;
    let took_us = it.world.now_us - since_us;
    ensure(took_us <= most_us, Name::Stuck, || {
        format!("a step took {took_us} us")
    })
}

fn is_diverged(log: &Node) -> bool {
    matches!(log.state(), Some(MirrorState::Diverged(_)))
}

/// Waits until these logs have blocks that the primary has yet to write.
fn await_progress(it: &mut Operator, logs: &[usize]) -> Checked {
    it.wait("leaders", Operator::is_writable)?;
    let ends = [0, 1].map(|shard| it.leader(shard).map(|it| it.log_end));
    it.wait("new blocks", |it| {
        logs.iter()
            .all(|log| it.world.nodes[*log].live().map(|it| it.high_watermark) > ends[log % SHARDS])
    })
}

/// The disks are never idle, and the third cluster is paused (redis 6062, mariadb-operator 1852).
#[test]
fn a_busy_primary_switches_there_and_back() {
    let script = |seed, trace| {
        let mut it = sites(&[3, 3, 1], seed, trace);
        it.world.tune(A).write_depth = 1;
        let mut it = found(it)?;
        for log in it.world.nodes_of(A) {
            it.world.nodes[log].disk.options_mut().latency_us = (5_000, 10_000);
        }
        it.world.options.client_every_us = 2_000;
        it.pass(100_000)?;
        it.world.pause_machines(it.world.machines_of(C), HOUR);
        for site in [B, A, B] {
            within(&mut it, 3 * SECOND, |it| it.switch(site))?;
        }
        it.world.resume_machines(it.world.machines_of(C))?;
        it.finish()
    };
    runs(script, "busy_switch", 2);
}

#[test]
fn a_stuck_shard_stops_no_other_mirror_but_holds_up_a_switch() {
    let script = |seed, trace| {
        let mut it = found(sites(&[3, 3], seed, trace))?;
        it.world.isolate(&it.world.set(B, 1), true);
        it.pass(SECOND)?;
        let others = it.world.set(B, 0);
        await_progress(&mut it, &others)?;
        for log in it.world.set(A, 1) {
            it.world.isolate(&[log], true);
        }
        it.order(A, &Order::Switch(it.world.sites[B].cluster))?;
        it.wait("the decision", |it| it.world.primary() == B)?;
        takes_no_appends(&mut it, B, 6 * SECOND)?;
        it.world.net.heal(it.world.now_us);
        it.await_acks(B)?;
        it.finish()
    };
    runs(script, "stuck_shard", 2);
}

/// The first change stays unfinished, because shard 1 cannot commit it.
/// The follower holds the block that ends the reign, and the leader has no ack for it.
#[test]
fn a_pair_ends_its_switch_after_a_lost_checkpoint() {
    let script = |seed, trace| {
        let mut it = found(sites(&[3, 2], seed, trace))?;
        it.switch(B)?;
        it.wait("the old primary", |it| it.is_ready(A))?;
        let (leader, set) = (it.world.leader_in(B, 1), it.world.set(B, 1));
        let follower = set[usize::from(set[0] == leader)];
        let now_us = it.world.now_us;
        it.world.net.set_blocked(now_us, follower, leader, true);
        it.begin_switch(A)?;
        it.pass(50_000)?;
        it.world.lose_checkpoint(follower);
        let now_us = it.world.now_us;
        it.world.net.set_blocked(now_us, follower, leader, false);
        it.await_acks(A)?;
        it.finish()
    };
    runs(script, "pair_switch", 2);
}

#[test]
fn a_second_change_is_refused_until_every_shard_has_the_first() {
    let script = |seed, trace| {
        let mut it = found(sites(&[1, 1, 1], seed, trace))?;
        it.pass(SECOND)?;
        it.world.nodes[1].hangs_until_us = it.world.now_us + SECOND;
        let removal = Order::Apply(it.plan(&[A, B]));
        assert_eq!(it.order(A, &removal)?, Some(Version(2)));
        let switch = Order::Switch(it.world.sites[B].cluster);
        for _ in 0..2 {
            let now = it.world.nodes[0].time(it.world.now_us);
            let answer = it.world.process(0).shard.order(now, &switch);
            assert_eq!(answer, Err(OrderError::Busy));
            it.pass(SECOND / 3)?;
            assert_eq!(it.world.version(), Version(2));
        }
        it.switch(B)?;
        it.finish()
    };
    runs(script, "second_change", 2);
}

/// Without an order, the secondary stays one (patroni 2814).
#[test]
fn a_lease_stops_a_primary_that_is_cut_off() {
    let script = |seed, trace| {
        let mut it = sites(&[3, 3], seed, trace);
        it.world.sites[A].lease_us = SECOND;
        let mut it = found(it)?;
        it.pass(SECOND)?;
        it.world.isolate_site(A, true);
        it.await_acks(A)?;
        it.pass(SECOND)?;
        takes_no_appends(&mut it, A, 2 * SECOND)?;
        takes_no_appends(&mut it, B, 2 * SECOND)?;
        it.world.isolate_site(A, false);
        within(&mut it, 2 * SECOND, |it| it.await_acks(A))?;
        it.finish()
    };
    runs(script, "lease", 2);
}

/// Checks that the blocks of shard 0 reach B only through this log.
fn is_gateway(it: &mut Operator, gateway: usize) -> Checked {
    it.pass(2 * SECOND)?;
    it.world
        .nodes
        .iter_mut()
        .for_each(|log| log.remote_bytes = 0);
    let mut set = it.world.set(B, 0);
    set.retain(|log| *log >= gateway);
    within(it, SECOND, |it| await_progress(it, &set))?;
    set.retain(|log| it.world.nodes[*log].remote_bytes > 0);
    ensure(set == [gateway], Name::WrongRole, || {
        format!("logs {set:?} use the long line")
    })
}

/// The gateway loses power, or its disk fills up or hangs (nats-server 8633).
#[test]
fn the_next_node_replaces_a_lost_gateway() {
    let script = |seed, trace| {
        let mut it = found(sites(&[3, 3], seed, trace))?;
        let (node, log) = (3..4, 3 * SHARDS);
        is_gateway(&mut it, log)?;
        match seed % 3 {
            0 => it.world.crash_machines(node.clone(), true),
            1 => it.world.nodes[log].disk.options_mut().full = true,
            _ => it.world.nodes[log].hangs_until_us = it.world.now_us + 3 * SECOND,
        }
        is_gateway(&mut it, log + SHARDS)?;
        let state = it.world.nodes[log].state();
        assert!(
            matches!(state, None | Some(MirrorState::Stalled)),
            "{state:?}"
        );
        it.world.nodes[log].disk.options_mut().full = false;
        it.world.start_machines(node)?;
        await_progress(&mut it, &[log])?;
        is_gateway(&mut it, log)?;
        it.finish()
    };
    runs(script, "lost_gateway", 3);
}

/// The last of the credit is too little for the next block, so each timer tries another load.
#[test]
fn a_feed_without_credit_keeps_its_status_and_its_age() {
    let script = |seed, trace| {
        let mut it = sites(&[1, 1], seed, trace);
        it.world.tune(A).link.rpc_timeout_us = 10 * SECOND;
        it.world.tune(B).link.initial_credit_bytes = 30 << 10;
        let mut it = found(it)?;
        it.world.pause_machines(it.world.machines_of(B), HOUR);
        it.pass(3 * SECOND)?;
        let feed = &it.leader(0).expect("A leads").star.feeds[0].1;
        let waits = feed.status == LinkStatus::WaitingForCredit && feed.since_us > SECOND;
        ensure(waits, Name::WrongRole, || format!("the feed is {feed:?}"))?;
        it.world.resume_machines(it.world.machines_of(B))?;
        it.finish()
    };
    runs(script, "feed_without_credit", 2);
}

fn stays_primary(mut it: Operator) -> Result<crate::runs::report::Report, Verdict> {
    it.pass(2 * SECOND)?;
    let version = it.world.version();
    ensure(version.branch() == 0, Name::WrongRole, || {
        format!("the star learned {version}")
    })?;
    it.await_acks(A)?;
    it.finish()
}

/// A copy of B runs at other addresses, is promoted there, and can reach the star.
#[test]
fn a_promoted_drill_copy_does_not_stop_the_primary() {
    let script = |seed, trace| {
        let mut it = sites(&[3, 3, 3], seed, trace);
        it.world.sites[C].is_attended = false;
        let mut it = found(it)?;
        let world = &mut it.world;
        world.sites[C].cluster = world.sites[B].cluster;
        for (from, to) in world.nodes_of(B).zip(world.nodes_of(C)) {
            world.nodes[to].disk = world.nodes[from].disk.crash(&mut world.rng);
        }
        world.start_machines(world.machines_of(C))?;
        it.force(C)?;
        it.world.isolate_site(C, false);
        it.await_acks(C)?;
        stays_primary(it)
    };
    runs(script, "drill_copy", 2);
}

/// B misses the removal of C, and hears from C first when it returns.
#[test]
#[ignore = "scripts/check runs it"]
fn a_promoted_removed_cluster_does_not_stop_the_primary() {
    let script = |seed, trace| {
        let mut it = found(sites(&[3, 1, 3], seed, trace))?;
        it.world.crash_machines(it.world.machines_of(B), false);
        it.apply(&[A, B])?;
        it.wait("the removal", |it| {
            it.logs(C)
                .iter()
                .all(|log| log.state() == Some(MirrorState::Removed))
        })?;
        takes_no_appends(&mut it, C, SECOND)?;
        it.world.sites[C].is_attended = false;
        it.force(C)?;
        it.await_acks(C)?;
        it.world.isolate_site(A, true);
        it.world.start_machines(it.world.machines_of(B))?;
        it.pass(SECOND)?;
        it.world.isolate_site(A, false);
        stays_primary(it)
    };
    runs(script, "removed_and_promoted", 2);
}

/// A restarted primary goes on alone after 5 s, and takes no append if it hears of a promotion
/// before that (repmgr 311). The promoted cluster is writable within 5 s (milvus 50871).
#[test]
#[ignore = "scripts/check runs it"]
fn a_restarted_primary_asks_before_its_first_append() {
    let script = |seed, trace| {
        let mut it = found(sites(&[3, 3], seed, trace))?;
        it.world.isolate_site(A, true);
        it.world.crash_machines(0..3, true);
        it.world.start_machines(0..3)?;
        takes_no_appends(&mut it, A, STAR_START_MS * 1000)?;
        within(&mut it, SECOND, |it| it.await_acks(A))?;
        it.world.crash_machines(0..3, true);
        it.force(B)?;
        within(&mut it, 5 * SECOND, |it| it.await_acks(B))?;
        it.world.start_machines(0..3)?;
        takes_no_appends(&mut it, A, 3 * SECOND)?;
        it.world.net.heal(it.world.now_us);
        takes_no_appends(&mut it, A, 3 * SECOND)?;
        it.finish()
    };
    runs(script, "restarted_primary", 2);
}

/// The only node that has the order loses power before it can pass the order on.
#[test]
fn a_forced_promotion_survives_a_power_loss() {
    let script = |seed, trace| {
        let mut it = found(sites(&[3, 3], seed, trace))?;
        it.world.crash_machines(0..5, false);
        it.force(B)?;
        it.world.crash_machines(5..6, true);
        it.world.start_machines(3..6)?;
        it.await_acks(B)?;
        it.finish()
    };
    runs(script, "saved_order", 2);
}

/// Two promotions from one base must not look like one history (pgsql-hackers on pg_rewind).
#[test]
fn one_of_two_promoted_secondaries_ends_as_diverged() {
    let script = |seed, trace| {
        let mut it = found(sites(&[1, 3, 3], seed, trace))?;
        it.world.crash_machines(0..1, true);
        it.world.isolate_site(B, true);
        for site in [B, C] {
            it.force(site)?;
            it.await_acks(site)?;
        }
        it.world.net.heal(it.world.now_us);
        it.wait("divergence", |it| it.logs(B).iter().all(is_diverged))?;
        it.finish()
    };
    runs(script, "two_promotions", 2);
}

/// A loses to C, and forgets its epoch when it rejoins. Its next range of epochs is the same.
#[test]
fn the_loser_of_two_promotions_does_not_reuse_its_epoch() {
    let script = |seed, trace| {
        let mut it = found(sites(&[3, 1, 1], seed, trace))?;
        it.switch(B)?;
        it.wait("the mirrors", |it| it.is_complete(A) && it.is_complete(C))?;
        it.world.isolate_site(B, true);
        it.world.isolate_site(A, true);
        it.force(A)?;
        it.await_acks(A)?;
        it.wait("leaders", Operator::is_writable)?;
        let epoch = |it: &Operator| it.leader(0).expect("it has acknowledged").epoch;
        let abandoned = epoch(&it);
        it.force(C)?;
        it.await_acks(C)?;
        it.world.net.heal(it.world.now_us);
        it.repairs = true;
        it.switch(A)?;
        it.wait("leaders", Operator::is_writable)?;
        ensure(epoch(&it) != abandoned, Name::BytesDiffer, || {
            format!("two branches share the epoch {abandoned}")
        })?;
        it.finish()
    };
    runs(script, "loser_leads_again", 2);
}

/// While its partner is down, an emptied node of B copies more from A than the partner holds.
#[test]
fn a_node_that_copied_the_old_primary_rejoins_without_a_leader() {
    let script = |seed, trace| {
        let mut it = found(sites(&[1, 2], seed, trace))?;
        it.world.isolate_site(A, true);
        it.force(B)?;
        it.await_acks(B)?;
        it.pass(SECOND)?;
        it.world.crash_machines(1..3, false);
        it.world.replace(2, false);
        it.world.net.heal(it.world.now_us);
        it.world.start_machines(2..3)?;
        it.wait("a longer copy of A", |it| {
            logs_of(1..2).zip(logs_of(2..3)).all(|(partner, log)| {
                let copied = it.world.nodes[log].live().map(|it| it.high_watermark.0);
                copied > Some(it.world.nodes[partner].image.end())
            })
        })?;
        it.world.start_machines(1..2)?;
        it.await_acks(B)?;
        it.finish()
    };
    runs(script, "rejoin_without_leader", 2);
}

/// Two of A's nodes cannot reach each other from before they rejoin until A is the primary.
#[test]
fn nodes_of_a_secondary_vote_after_they_rejoin() {
    let script = |seed, trace| {
        let mut it = found(sites(&[3, 3], seed, trace))?;
        it.world.isolate_site(A, true);
        it.pass(SECOND)?;
        it.force(B)?;
        it.await_acks(B)?;
        it.world.net.heal(it.world.now_us);
        it.wait("divergence", |it| it.logs(A).iter().all(is_diverged))?;
        for (one, other) in logs_of(1..2).zip(logs_of(2..3)) {
            let now_us = it.world.now_us;
            it.world.net.set_blocked(now_us, one, other, true);
            it.world.net.set_blocked(now_us, other, one, true);
        }
        it.repairs = true;
        it.wait("the rejoin", |it| !it.logs(A).iter().any(is_diverged))?;
        it.pass(2 * SECOND)?;
        it.begin_switch(A)?;
        it.pass(2 * SECOND)?;
        it.world.net.heal(it.world.now_us);
        it.await_acks(A)?;
        it.finish()
    };
    runs(script, "vote_after_rejoin", 2);
}

/// A and C learn of B's promotion while B cannot feed them. A is ahead of C, with a stale tail.
#[test]
fn an_old_primary_keeps_its_tail_and_feeds_it_to_nobody() {
    let script = |seed, trace| {
        let mut it = found(sites(&[3, 3, 1], seed, trace))?;
        it.world.crash_machines(6..7, true);
        it.pass(SECOND / 2)?;
        it.world.isolate_site(A, true);
        it.pass(SECOND)?;
        it.world.crash_machines(0..5, true);
        it.world.net.heal(it.world.now_us);
        it.force(B)?;
        it.world.net.heal(it.world.now_us);
        it.world.start_machines(6..7)?;
        it.pass(SECOND)?;
        it.world.start_machines(0..3)?;
        it.pass(2 * SECOND)?;
        it.world.start_machines(3..5)?;
        it.wait("divergence", |it| it.logs(A).iter().all(is_diverged))?;
        it.wait("the third cluster", |it| it.is_ready(C))?;
        it.finish()
    };
    runs(script, "stale_tail", 2);
}

/// Node 5 has more of A's blocks than its set. It joins first, and is down during the election.
fn leave_behind(it: &mut Operator) -> Checked {
    it.world.crash_machines(3..5, false);
    await_progress(it, &Vec::from_iter(logs_of(5..6)))?;
    it.world.crash_machines(0..3, false);
    it.pass(SECOND / 2)?;
    it.world.isolate(&Vec::from_iter(logs_of(5..6)), true);
    it.world.start_machines(3..5)?;
    it.pass(SECOND)?;
    for log in logs_of(3..5) {
        it.world.nodes[log].hangs_until_us = it.world.now_us + 3 * SECOND;
    }
    it.order(B, &Order::Force)?;
    it.pass(SECOND / 2)?;
    it.world.net.heal(it.world.now_us);
    it.wait("a member", |it| {
        logs_of(5..6).all(|log| it.world.nodes[log].state().is_none())
    })?;
    it.pass(SECOND / 2)?;
    it.world.crash_machines(5..6, false);
    it.await_acks(B)?;
    it.world.start_machines(5..6)?;
    it.wait("divergence", |it| {
        it.world.nodes[logs_of(5..6)].iter().all(is_diverged)
    })
}

#[test]
fn a_member_that_its_promoted_set_left_behind_is_diverged() {
    let script = |seed, trace| {
        let mut it = found(sites(&[3, 3], seed, trace))?;
        leave_behind(&mut it)?;
        it.finish()
    };
    runs(script, "left_behind", 2);
}

/// After a loss of power, a bare majority waits for a voter that may hold its last writes.
#[test]
fn no_election_waits_for_a_member_that_was_left_behind() {
    let script = |seed, trace| {
        let mut it = sites(&[3, 3], seed, trace);
        it.world.tune(B).link.crash_wait_us = HOUR;
        let mut it = found(it)?;
        leave_behind(&mut it)?;
        it.world.crash_machines(3..5, true);
        it.pass(SECOND)?;
        it.world.start_machines(3..5)?;
        it.await_acks(B)?;
        let is_left = it.world.nodes[logs_of(5..6)].iter().all(is_diverged);
        ensure(is_left, Name::Stuck, || "it took a rejoin".to_owned())?;
        it.finish()
    };
    runs(script, "left_behind_election", 2);
}

/// Promotes B while A is cut off, and lets `writer` go on for a while.
fn fork(it: &mut Operator, writer: usize) -> Checked {
    it.world.isolate_site(A, true);
    it.force(B)?;
    it.wait("leaders", Operator::is_writable)?;
    it.world
        .crash_machines(it.world.machines_of(1 - writer), false);
    it.pass(3 * SECOND)?;
    it.world.start_machines(it.world.machines())
}

/// The old or the new primary has trimmed the fork. A's tail must not pass for a copy or a gap.
#[test]
fn a_fork_in_trimmed_blocks_is_diverged() {
    let script = |seed, trace| {
        let (mut it, writer) = (sites(&[1, 1], seed, trace), seed as usize % 2);
        it.world.tune(writer).retention.trim_bytes = Some(256 << 10);
        let mut it = found(it)?;
        it.world.isolate_site(A, true);
        it.pass(4 * SECOND)?;
        fork(&mut it, writer)?;
        it.world.clients_active = false;
        it.world.net.heal(it.world.now_us);
        it.wait("divergence", |it| it.logs(A).iter().all(is_diverged))?;
        it.world.clients_active = true;
        it.finish()
    };
    runs(script, "trimmed_fork", 2);
}

/// Tests the ledger: the old primary's tail disappears without an operator.
#[test]
fn a_discarded_tail_turns_the_ledger_red() {
    let script = |seed, trace| {
        let mut it = found(sites(&[1, 1], seed, trace))?;
        fork(&mut it, A)?;
        it.world.crash_machines(0..1, false);
        it.world.nodes[0].image = Default::default();
        it.world.wipe(0);
        it.world.nodes[0].joins = true;
        it.finish()
    };
    let verdict = crate::runs::run(script, 0, 0)
        .0
        .expect_err("records are lost");
    assert_eq!(verdict.name, Name::AckedLost);
}

/// Later blocks say that a torn block was committed. On a mirror, that does not prove damage.
#[test]
fn a_single_mirror_survives_power_losses_while_it_catches_up() {
    let script = |seed, trace| {
        let mut it = found(sites(&[1, 1], seed, trace))?;
        it.world.crash_machines(1..2, true);
        it.pass(2 * SECOND)?;
        for _ in 0..20 {
            it.world.start_machines(1..2)?;
            for _ in 0..10_000 {
                if it.logs(B)[0].disk.in_flight().len() < 2 {
                    it.world.run_for(50)?;
                }
            }
            it.world.crash_machines(1..2, true);
        }
        it.finish()
    };
    runs(script, "torn_mirror", 2);
}

/// The primary has trimmed the damaged block, so the copy must come from the mirror's own cluster.
#[test]
fn a_damaged_mirror_is_repaired() {
    let script = |seed, trace| {
        let mut it = sites(&[1, 2], seed, trace);
        it.world.tune(A).retention.trim_bytes = Some(256 << 10);
        let mut it = found(it)?;
        it.pass(SECOND)?;
        for log in logs_of(2..3) {
            let block = it.world.rng.below(it.world.nodes[log].known_end());
            it.world.flip_in_block(log, block);
        }
        it.pass(2 * SECOND)?;
        it.finish()
    };
    runs(script, "damaged_mirror", 2);
}

/// Only one node of B has the last blocks. Their headers say that A committed them.
#[test]
fn a_promoted_cluster_does_not_wait_for_mirrored_blocks_that_it_lost() {
    let script = |seed, trace| {
        let mut it = found(sites(&[1, 3], seed, trace))?;
        it.world.crash_machines(1..4, false);
        it.pass(SECOND)?;
        it.world.start_machines(1..2)?;
        let (node, end) = (SHARDS, it.world.nodes[SHARDS].image.end());
        while it.world.nodes[node].image.end() < end + 8 {
            it.world.run_for(50)?;
        }
        it.world.crash_machines(0..1, false);
        it.force(B)?;
        it.world.crash_machines(1..2, false);
        let block = it.world.nodes[node].image.end() - 2;
        it.world.flip_in_block(node, block);
        it.world.start_machines(1..4)?;
        it.world.net.heal(it.world.now_us);
        it.await_acks(B)?;
        it.finish()
    };
    runs(script, "lost_mirrored_blocks", 2);
}

/// milvus 52727
#[test]
fn a_cluster_joins_from_the_start_over_older_changes() {
    let script = |seed, trace| {
        let mut it = sites(&[3, 2, 3], seed, trace);
        it.world.sites[C].is_attended = false;
        let mut it = found(it)?;
        for site in [B, A, B, A, B] {
            it.switch(site)?;
        }
        it.world.sites[C].is_attended = true;
        it.world.start_machines(it.world.machines_of(C))?;
        it.apply(&[A, B, C])?;
        let logs = Vec::from_iter(it.world.nodes_of(C));
        await_progress(&mut it, &logs)?;
        assert!(it.logs(C).iter().all(|log| log.image.start() == 0));
        it.finish()
    };
    runs(script, "older_changes", 2);
}

/// The primary trims a segment in less time than a new mirror needs to start on it.
#[test]
fn retention_waits_for_a_new_mirror_but_not_for_a_frozen_one() {
    let script = |seed, trace| {
        let mut rng = Rng::new(seed);
        let mut options = quiet(&mut rng);
        options.disk.segment_bytes = 32 << 10;
        let mut it = apart(&[1, 1], 20_000, options, rng, trace);
        it.world.tune(A).retention.trim_bytes = Some(16 * (32 << 10));
        it.world.start_machines(0..1)?;
        it.pass(3 * SECOND)?;
        let mut it = found(it)?;
        await_progress(&mut it, &Vec::from_iter(logs_of(1..2)))?;
        it.world.pause_machines(1..2, HOUR);
        for _ in 0..40 {
            it.pass(SECOND / 10)?;
            // A trim frees its file a moment after the roll.
            let kept = it.logs(A)[0].disk.segments().count();
            assert!(kept <= 17 + MIRROR_SEGMENTS, "{kept} segments");
        }
        it.world.resume_machines(1..2)?;
        it.finish()
    };
    runs(script, "retention_waits", 2);
}

/// Ten restarts in a quick run (pulsar 25097, pulsar 26002).
#[test]
fn mirrors_resume_after_each_of_a_hundred_restarts() {
    let script = |seed, trace| {
        let mut it = sites(&[1, 3], seed, trace);
        for site in [A, B] {
            it.world.tune(site).retention.trim_bytes = Some(1 << 20);
        }
        let mut it = found(it)?;
        let logs = Vec::from_iter(it.world.nodes_of(B));
        for round in 0..scaled(10, 100) as usize {
            let nodes = it.world.machines_of(round % 2);
            it.world.crash_machines(nodes.clone(), round % 3 == 0);
            it.world.start_machines(nodes)?;
            await_progress(&mut it, &logs)?;
        }
        it.finish()
    };
    runs(script, "hundred_restarts", 1);
}
