//! Directed runs in which the leadership changes again and again, under load.
//!
//! One change shows that failover works. Leftover state in links, credit and producer tables shows
//! only after many. Each change is randomly a hand-over, a crash or a partition. Read
//! `election.rs` first.

use super::election::electing;
use super::{Traced, world};
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::runs::report::Report;
use crate::runs::scaled;
use crate::set::node::node_id;
use crate::set::world::World;
use millrace::shard::Event;

/// Time in which another node must lead, microseconds.
const LEADS_WITHIN_US: u64 = 3_000_000;
/// Time in which appends must be acknowledged again, microseconds.
const ACKED_WITHIN_US: u64 = 2_000_000;
/// Appends that must be acknowledged at `quorum` after each change.
const ACKED_AGAIN: u64 = 5;

/// Changes of the leader in one run.
pub fn count() -> u64 {
    scaled(100, 1000)
}

impl World {
    /// Forces a leader change by a hand-over, a crash or a partition.
    fn change_leader(&mut self) -> Checked {
        let former = self.leader();
        let how = self.rng.below(10);
        match how {
            0 | 1 => self.crash_node(former, how == 0),
            2 => self.cut_off(former, true),
            _ => return self.hand_over_from(former),
        }
        self.wait_for_other(former, LEADS_WITHIN_US)?;
        match how {
            2 => self.cut_off(former, false),
            _ => self.start_node(former)?,
        }
        Ok(())
    }

    fn hand_over_from(&mut self, former: usize) -> Checked {
        let others = self.nodes.len() - 1;
        let until_us = self.now_us + LEADS_WITHIN_US;
        while self.now_us < until_us {
            // Retry, because a hand-over to a lagging follower is refused.
            let to = node_id((former + 1 + self.rng.index(others)) % self.nodes.len());
            self.deliver(former, Event::Promote { to })?;
            for _ in 0..20 {
                self.run_for(1_000)?;
                if self.leader() != former {
                    return Ok(());
                }
            }
        }
        ensure(false, Name::Stuck, || {
            format!("node {former} leads on after {LEADS_WITHIN_US} us of hand-overs")
        })
    }

    fn acked_again(&mut self, round: u64) -> Checked {
        let wanted = self.report.acked[2] + ACKED_AGAIN;
        let until_us = self.now_us + ACKED_WITHIN_US;
        while self.report.acked[2] < wanted {
            ensure(self.now_us < until_us, Name::Stuck, || {
                let acked = self.report.acked[2] + ACKED_AGAIN - wanted;
                format!("change {round}: {acked} appends acknowledged in {ACKED_WITHIN_US} us")
            })?;
            self.run_for(2_000)?;
        }
        Ok(())
    }
}

/// After each of a thousand changes appends are acknowledged again; at the end every lag is 0, and
/// both ends of every link count a full credit window.
pub fn thousand_changes(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut options = electing(seed, 3);
    options.link.election_timeout_us = 200_000;
    options.link.retry_backoff_us = 5_000;
    options.retention.trim_bytes = Some(2 * options.disk.segment_bytes);
    let mut world = world(seed, options, trace)?;
    world.wait_for_leader()?;
    for round in 0..count() {
        world.change_leader()?;
        world.acked_again(round)?;
    }
    world.give_back_and_rest()
}

/// Producers keep sending and retrying while leaders crash, pause and hand over with batches in
/// flight. Each batch is in the log once.
pub fn retries_over_fail_overs(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut options = electing(seed, 3);
    options.link.election_timeout_us = 200_000;
    options.producers = 3;
    options.disk.latency_us = (200, 5_000);
    let mut world = world(seed, options, trace)?;
    world.wait_for_leader()?;
    for round in 0..10 {
        let moment = world.rng.between(20_000, 150_000);
        world.run_for(moment)?;
        let former = world.leader();
        if round % 3 == 2 {
            // The old leader resumes with batches that the new leader may already have appended.
            world.pause_for(former, 1_000_000);
            world.wait_for_other(former, LEADS_WITHIN_US)?;
            world.run_for(1_000_000)?;
        } else {
            world.change_leader()?;
        }
        world.acked_again(round)?;
    }
    world.give_back_and_rest()
}
