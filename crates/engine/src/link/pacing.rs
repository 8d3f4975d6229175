//! Limits how fast a receiver catches up, to leave bandwidth for live traffic.
//!
//! *Catch-up* starts when a receiver lacks more than 64 committed blocks, and ends when it lacks at
//! most 8. Meanwhile the receiver grants byte credit every 2 ms. It grants the sender's write rate,
//! and on top the configured rate or a quarter of the write rate, whichever is higher. The write
//! rate comes from byte counts in the sender's heartbeats; without them it counts as 0.
//!
//! Credit counts padding, which is neither sent nor kept. The configured rate does not.

use super::credit::Receiver;
use crate::faults::{Fault, active};
use millrace_wire::block::BlockHeader;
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
/// Number of blocks over which the share of padding is averaged.
const BLOCKS: u64 = 32;

/// The pace of one receiver. Methods that return `true` ask the caller to send a grant.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pace {
    bytes_per_s: u64,
    /// The last step; none unless catching up.
    stepped_at: Option<Time>,
    last: Option<Sample>,
    /// The report against which `last` was measured.
    base: Option<Sample>,
    /// Sizes of the last blocks of the catch-up, with padding and without.
    padded_bytes: u64,
    used_bytes: u64,
    /// When the most blocks were missing in this catch-up, and how many.
    worst: (Time, u64),
    missing: u64,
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
        self.missing = missing;
        if self.stepped_at.is_none() || missing > self.worst.1 {
            self.worst = (now, missing);
        }
        if missing > BEHIND_BLOCKS {
            self.start(now, credit);
        }
        missing <= CLOSE_BLOCKS && self.stop(credit)
    }

    /// These blocks have arrived.
    pub fn note_blocks(&mut self, headers: Option<&[BlockHeader]>) {
        for header in self.stepped_at.and(headers).unwrap_or_default() {
            self.padded_bytes =
                self.padded_bytes - self.padded_bytes / BLOCKS + header.padded_len() as u64;
            self.used_bytes =
                self.used_bytes - self.used_bytes / BLOCKS + u64::from(header.used_len);
        }
    }

    /// How long the catch-up will take at its speed so far; none until it has gained ground.
    pub fn left_us(&self, now: Time) -> Option<u64> {
        let (since, most) = self.stepped_at.and(Some(self.worst))?;
        let gained = most - self.missing;
        (gained > 0).then(|| scale(now.since_us(since), self.missing, gained))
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
        if active(Fault::PaceCountsPadding) {
            return self.bytes_per_s.max(live.saturating_add(live / 4));
        }
        let padded = scale(self.bytes_per_s, self.padded_bytes.max(1), self.used_bytes);
        live.saturating_add(padded.max(live / 4))
    }
}

fn scale(value: u64, factor: u64, divisor: u64) -> u64 {
    let scaled = u128::from(value) * u128::from(factor) / u128::from(divisor.max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    //! Tests of catch-up pacing: the credit cap, its steps, and the estimate of the write rate.

    use super::super::credit::Receiver;
    use super::{Pace, REPORTS, STEP_US, TOGETHER_US};
    use millrace_wire::body::CreditLimits;
    use millrace_wire::body::Sealed;
    use millrace_wire::types::{Epoch, Time};

    fn credit(records: u64, bytes: u64) -> CreditLimits {
        CreditLimits { records, bytes }
    }

    const WINDOW: u64 = 1 << 20;
    const STEP_BYTES: u64 = 4096;

    /// A capped byte limit rises only in steps, however much was processed. Once the cap is
    /// removed, the limit rises at once.
    #[test]
    fn a_capped_limit_rises_by_steps() {
        let mut receiver = Receiver::new(credit(1 << 20, WINDOW));
        receiver.connect();
        assert_eq!(receiver.limit().bytes, WINDOW);
        receiver.cap();
        let all = credit(10, WINDOW);
        assert!(receiver.arrive(all, 4));
        receiver.dispose(all);
        assert_eq!(receiver.limit().bytes, WINDOW, "disposing raises nothing");
        assert!(receiver.raise_cap(STEP_BYTES, WINDOW));
        assert_eq!(receiver.limit().bytes, WINDOW + STEP_BYTES);
        receiver.uncap();
        assert_eq!(receiver.limit().bytes, 2 * WINDOW);
    }

    /// Unused credit does not accumulate: the cap stays within `ahead` of the bytes received.
    #[test]
    fn a_cap_does_not_run_ahead() {
        let mut receiver = Receiver::new(credit(1 << 20, WINDOW));
        receiver.connect();
        let all = credit(10, WINDOW);
        assert!(receiver.arrive(all, 4));
        receiver.cap();
        receiver.dispose(all);
        for _ in 0..10 {
            receiver.raise_cap(STEP_BYTES, 2 * STEP_BYTES);
        }
        assert_eq!(receiver.limit().bytes, WINDOW + 2 * STEP_BYTES);
        assert!(
            !receiver.raise_cap(STEP_BYTES, 2 * STEP_BYTES),
            "nothing came"
        );
    }

    /// A cap never lowers a limit that was already granted. A new connection has no cap.
    #[test]
    fn a_cap_takes_nothing_back_and_ends_with_its_connection() {
        let mut receiver = Receiver::new(credit(1 << 20, WINDOW));
        receiver.connect();
        receiver.cap();
        assert!(!receiver.raise_cap(0, 0));
        assert_eq!(receiver.limit().bytes, WINDOW);
        let block = credit(1, STEP_BYTES);
        assert!(receiver.arrive(block, 1));
        receiver.dispose(block);
        receiver.connect();
        assert!(receiver.arrive(block, 1));
        receiver.dispose(block);
        assert_eq!(receiver.limit().bytes, WINDOW + STEP_BYTES);
    }

    const HEARTBEAT_US: u64 = 100_000;

    fn said(epoch: u64, bytes: u64) -> Sealed {
        Sealed {
            epoch: Epoch(epoch as u32),
            bytes,
        }
    }

    /// The configured rate comes on top of the write rate, unless a quarter of that is more.
    #[test]
    fn what_is_live_counts() {
        let bytes_per_s = 1_000_000;
        let mut pace = Pace::new(bytes_per_s);
        let set = bytes_per_s * STEP_US / 1_000_000;
        assert_eq!(pace.step(STEP_US), set);
        let (mut now, mut bytes) = (0, 7 << 40);
        let mut run = |pace: &mut Pace, per_heartbeat: u64| {
            for _ in 0..20 * REPORTS {
                now += HEARTBEAT_US;
                bytes += per_heartbeat;
                pace.hear(Time(now), &said(3, bytes));
            }
        };
        // The leader writes 800,000 bytes a second.
        run(&mut pace, 80_000);
        assert_eq!(pace.step(STEP_US), set + 1_600, "the first word is no rate");
        // 8,000,000 bytes a second.
        run(&mut pace, 800_000);
        let (live, step) = (8_000_000 * STEP_US / 1_000_000, pace.step(STEP_US));
        assert!(
            step > live + set && step <= live + live / 4,
            "{step} of {live} bytes a step"
        );
        run(&mut pace, 0);
        assert_eq!(pace.step(STEP_US), set, "nothing is live any more");
    }

    /// A report gives no rate if it is from another epoch, which restarts the byte count, or if the
    /// count has decreased. Reports that arrive together count as one.
    #[test]
    fn what_cannot_be_compared_is_no_rate() {
        let mut pace = Pace::new(1);
        pace.hear(Time(0), &said(3, 0));
        pace.hear(Time(HEARTBEAT_US), &said(4, u64::MAX));
        pace.hear(Time(2 * HEARTBEAT_US), &said(4, 5));
        assert_eq!(pace.rate(), 1);
        pace.hear(Time(2 * HEARTBEAT_US + 1), &said(4, 1_000_005));
        assert_eq!(pace.rate(), 1);
        pace.hear(Time(3 * HEARTBEAT_US), &said(4, 1_000_005));
        assert_eq!(pace.rate(), 1, "it came with the word before, not since");
        pace.hear(Time(4 * HEARTBEAT_US), &said(4, 2_000_005));
        let live = 10_000_000 / REPORTS;
        assert_eq!(pace.rate(), live + live / 4);
    }

    /// No bytes are missed if a core handles reports two at a time, because the second report's
    /// count includes the first.
    #[test]
    fn words_in_pairs_are_no_lower_rate() {
        let mut pace = Pace::new(1);
        let (mut now, mut bytes) = (0, 0);
        for _ in 0..20 * REPORTS {
            now += 2 * HEARTBEAT_US;
            for late_us in [0, 1_000] {
                bytes += 100_000;
                pace.hear(Time(now + late_us), &said(3, bytes));
            }
        }
        let live = 200_000 * 1_000_000 / (2 * HEARTBEAT_US);
        let rate = pace.rate();
        assert!(rate >= live && rate <= live * 3 / 2, "{rate} of {live}");
    }

    /// Absurd numbers from the leader cause no overflow on the follower.
    #[test]
    fn absurd_numbers_end_at_the_bounds() {
        let mut pace = Pace::new(u64::MAX);
        pace.hear(Time(0), &said(1, 0));
        pace.hear(Time(TOGETHER_US), &said(1, u64::MAX));
        assert_eq!(pace.step(1_000_000), u64::MAX);
        assert_eq!(pace.step(u64::MAX), u64::MAX);
        let mut pace = Pace::new(1);
        for word in 0..4 * REPORTS {
            let bytes = u64::MAX / (4 * REPORTS) * word;
            pace.hear(Time(word * TOGETHER_US), &said(1, bytes));
        }
        assert!(pace.step(1_000_000) > 1);
    }
}
