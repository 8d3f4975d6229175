//! Limits how fast a receiver catches up, to leave bandwidth for live traffic.
//!
//! *Catch-up* starts when a receiver lacks more than 64 committed blocks, and ends when it lacks at
//! most 8. Meanwhile the receiver grants byte credit every 2 ms. It grants at the configured rate
//! or at 5/4 of the sender's write rate, whichever is higher, so the lag always shrinks. The write
//! rate comes from byte counts in the sender's heartbeats; without them it counts as 0.

use super::credit::Receiver;
use millrace_wire::body::Sealed;
use millrace_wire::types::{Epoch, Time};

/// Catch-up starts when more committed blocks than this are missing.
const BEHIND_BLOCKS: u64 = 64;
/// Catch-up ends when at most this many are missing.
const CLOSE_BLOCKS: u64 = 8;
/// Time between two raises of the limit.
const STEP_US: u64 = 2_000;
/// Reports closer together than this count as one: they were queued behind a stall.
const TOGETHER_US: u64 = 5_000;
/// Unused credit accumulates for at most this long.
const AHEAD_US: u64 = 100_000;
/// Number of reports over which the sender's write rate is averaged.
const REPORTS: u64 = 8;

/// The pace of one receiver. Methods that return `true` ask the caller to send a grant.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pace {
    bytes_per_s: u64,
    /// The last step; none unless catching up.
    stepped_at: Option<Time>,
    last: Option<Sample>,
    /// The report against which `last` was measured.
    base: Option<Sample>,
}

/// One report of the sender, and its average write rate after that report.
#[derive(Clone, Copy, Debug)]
struct Sample {
    epoch: Epoch,
    at: Time,
    bytes: u64,
    live_bytes_per_s: u64,
}

impl Pace {
    /// A pace with this configured rate; 0 means unlimited.
    pub fn new(bytes_per_s: u64) -> Pace {
        Pace {
            bytes_per_s,
            ..Pace::default()
        }
    }

    /// The configured rate.
    pub fn bytes_per_s(&self) -> u64 {
        self.bytes_per_s
    }

    /// Changes the configured rate.
    pub fn set(&mut self, bytes_per_s: u64, credit: &mut Receiver) -> bool {
        self.bytes_per_s = bytes_per_s;
        bytes_per_s == 0 && self.stop(credit)
    }

    /// When the next step is due; none unless catching up.
    pub fn due(&self) -> Option<Time> {
        self.stepped_at.map(|at| at.plus_us(STEP_US))
    }

    /// Starts or ends the catch-up, given the number of committed blocks that are missing.
    pub fn update(&mut self, now: Time, missing: u64, credit: &mut Receiver) -> bool {
        if missing > BEHIND_BLOCKS {
            self.start(now, credit);
        }
        missing <= CLOSE_BLOCKS && self.stop(credit)
    }

    /// Starts a catch-up, unless one is under way or the rate is unlimited.
    pub fn start(&mut self, now: Time, credit: &mut Receiver) {
        if self.bytes_per_s > 0 && self.stepped_at.is_none() {
            self.stepped_at = Some(now);
            credit.cap();
        }
    }

    /// Ends the catch-up.
    pub fn stop(&mut self, credit: &mut Receiver) -> bool {
        credit.uncap();
        self.stepped_at.take().is_some()
    }

    /// Raises the limit if a step is due.
    pub fn on_time(&mut self, now: Time, credit: &mut Receiver) -> bool {
        let elapsed_us = self.stepped_at.map_or(0, |at| now.since_us(at));
        if elapsed_us < STEP_US {
            return false;
        }
        self.stepped_at = Some(now);
        credit.raise_cap(self.step(elapsed_us), self.step(AHEAD_US))
    }

    /// The sender reported how many bytes it has sealed.
    pub fn hear(&mut self, now: Time, report: &Sealed) {
        if self
            .last
            .is_some_and(|last| now.since_us(last.at) >= TOGETHER_US)
        {
            self.base = self.last;
        }
        self.base
            .take_if(|base| base.epoch != report.epoch || base.bytes > report.bytes);
        let live_bytes_per_s = self.base.map_or(self.live_bytes_per_s(), |base| {
            let live = scale(report.bytes - base.bytes, 1_000_000, now.since_us(base.at));
            base.live_bytes_per_s - base.live_bytes_per_s / REPORTS + live / REPORTS
        });
        self.last = Some(Sample {
            epoch: report.epoch,
            at: now,
            bytes: report.bytes,
            live_bytes_per_s,
        });
    }

    fn live_bytes_per_s(&self) -> u64 {
        self.last.map_or(0, |last| last.live_bytes_per_s)
    }

    fn step(&self, time_us: u64) -> u64 {
        scale(self.rate(), time_us, 1_000_000)
    }

    fn rate(&self) -> u64 {
        let live = self.live_bytes_per_s();
        self.bytes_per_s.max(live.saturating_add(live / 4))
    }
}

fn scale(value: u64, factor: u64, divisor: u64) -> u64 {
    let scaled = u128::from(value) * u128::from(factor) / u128::from(divisor.max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

#[cfg(test)]
#[path = "pacing_tests.rs"]
mod tests;
