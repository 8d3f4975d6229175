//! Paces a node's background work on its disk, so that appends hardly notice it.
//!
//! The logs' writes earn *credit*, and a job spends it on one small request at a time. So each job
//! keeps up with any load, but never runs far ahead of it.
//!
//! Zeroing (`spares.rs`) earns by small writes only, because large ones gain nothing from it.
//! Packing (`packed.rs`) and freeing (`freeing.rs`) earn by all writes, and by time. No job needs
//! credit while the disk is idle, and those two need none while a log's packing is urgent.
//!
//! The cleaner of compacted streams spends the same credit as those two, unless it is overdue.
//!
//! The scrub reads through its core, at the rate of `wal/scrub/budget.rs`.

use crate::counter::SplitCounter;
use millrace_wire::limits::{
    BACKGROUND_BYTES_PER_S, BACKGROUND_PERCENT, ZERO_FOR_WRITES_BELOW, ZERO_SHARE, ZERO_SLICE,
};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The most credit that a job can save. Old credit would cause a burst.
pub(super) const BURST: u64 = 1 << 20;
/// The disk counts as idle after this long without a log write.
const QUIET: Duration = Duration::from_millis(100);
/// How often zeroing looks for a gap between the logs' writes, if it has credit and if not.
const GAP_POLL: Duration = Duration::from_millis(2);
const ZERO_POLL: Duration = Duration::from_millis(10);
/// How often the other jobs look for credit. One [`BURST`] in this time is 260 MB/s.
const WORK_POLL: Duration = Duration::from_millis(4);

/// The pace of one node.
#[derive(Debug)]
pub(crate) struct Pace {
    begun_writes: SplitCounter,
    ended_writes: SplitCounter,
    bytes: SplitCounter,
    small_bytes: SplitCounter,
    urgent_logs: AtomicUsize,
    credit: Mutex<Credit>,
}

/// What the logs have written so far.
#[derive(Clone, Copy, Debug, Default)]
struct Activity {
    writes: u64,
    bytes: u64,
    small_bytes: u64,
    is_writing: bool,
}

#[derive(Debug)]
struct Credit {
    seen: Activity,
    seen_at: Instant,
    /// When a write was last seen.
    written_at: Instant,
    for_zeros: u64,
    for_work: u64,
}

impl Pace {
    pub(super) fn new(now: Instant) -> Pace {
        Pace {
            begun_writes: SplitCounter::default(),
            ended_writes: SplitCounter::default(),
            bytes: SplitCounter::default(),
            small_bytes: SplitCounter::default(),
            urgent_logs: AtomicUsize::new(0),
            credit: Mutex::new(Credit {
                seen: Activity::default(),
                seen_at: now,
                written_at: now,
                for_zeros: 0,
                for_work: 0,
            }),
        }
    }

    /// A log begins a write of `len` bytes. Call `write_ends` when it completes.
    pub(crate) fn write_begins(&self, len: usize) {
        self.begun_writes.add(1);
        self.bytes.add(len as u64);
        if len < ZERO_FOR_WRITES_BELOW {
            self.small_bytes.add(len as u64);
        }
    }

    pub(crate) fn write_ends(&self) {
        self.ended_writes.add(1);
    }

    /// A log's packing has become urgent, or is urgent no longer.
    pub(crate) fn note_urgency(&self, is_urgent: bool) {
        if is_urgent {
            self.urgent_logs.fetch_add(1, Relaxed);
        } else {
            self.urgent_logs.fetch_sub(1, Relaxed);
        }
    }

    pub(super) fn is_urgent(&self) -> bool {
        self.urgent_logs.load(Relaxed) > 0
    }

    /// Waits until zeroing disturbs the logs least. Returns how many bytes may be zeroed.
    pub(super) fn wait_for_zeros(&self) -> usize {
        loop {
            match self.take_zeros(Instant::now()) {
                Ok(bytes) => return bytes,
                Err(pause) => sleep(pause),
            }
        }
    }

    /// Waits until packing, freeing or cleaning may make a request that costs so many bytes.
    pub(crate) fn wait_for_work(&self, cost: usize) {
        while !self.take_work(cost as u64, Instant::now()) {
            sleep(WORK_POLL);
        }
    }

    /// Leaves the disk to the logs for so long, unless they do not use it.
    pub(super) fn rest(&self, time: Duration) {
        let is_idle = self.credit(Instant::now()).is_disk_idle();
        if !is_idle {
            sleep(time);
        }
    }

    /// The bytes that may be zeroed now, or else when to ask again.
    fn take_zeros(&self, now: Instant) -> Result<usize, Duration> {
        let (mut credit, slice) = (self.credit(now), ZERO_SLICE as u64);
        // Busy cores may never leave a gap, so only half of the credit waits for one.
        let kept = if credit.seen.is_writing { BURST / 2 } else { 0 };
        if credit.is_disk_idle() {
            Ok(BURST as usize)
        } else if credit.for_zeros >= kept + slice {
            credit.for_zeros -= slice;
            Ok(ZERO_SLICE)
        } else if credit.for_zeros >= slice {
            Err(GAP_POLL)
        } else {
            Err(ZERO_POLL)
        }
    }

    fn take_work(&self, cost: u64, now: Instant) -> bool {
        assert!(cost <= BURST, "credit can reach the cost of any request");
        let mut credit = self.credit(now);
        let may_work = self.is_urgent() || credit.is_disk_idle() || credit.for_work >= cost;
        if may_work {
            credit.for_work = credit.for_work.saturating_sub(cost);
        }
        may_work
    }

    /// The credit, with all that was earned until `now`.
    fn credit(&self, now: Instant) -> MutexGuard<'_, Credit> {
        // The counters are read under the lock, so that no thread sees them fall.
        let mut credit = self.credit.lock().expect("a panic aborts the process");
        let ended = self.ended_writes.load(Relaxed);
        let writes = self.begun_writes.load(Relaxed);
        let activity = Activity {
            writes,
            bytes: self.bytes.load(Relaxed),
            small_bytes: self.small_bytes.load(Relaxed),
            is_writing: writes > ended,
        };
        credit.earn(activity, now);
        credit
    }
}

impl Credit {
    fn earn(&mut self, logs: Activity, now: Instant) {
        let now = now.max(self.seen_at);
        if logs.writes != self.seen.writes {
            self.written_at = now;
        }
        let zeros = ZERO_SHARE * (logs.small_bytes - self.seen.small_bytes);
        let by_writes = (logs.bytes - self.seen.bytes).min(BURST) * BACKGROUND_PERCENT / 100;
        let by_time = (now - self.seen_at).as_secs_f64() * BACKGROUND_BYTES_PER_S as f64;
        self.for_zeros = (self.for_zeros + zeros).min(BURST);
        self.for_work = (self.for_work + by_writes.max(by_time as u64)).min(BURST);
        (self.seen, self.seen_at) = (logs, now);
    }

    fn is_disk_idle(&self) -> bool {
        !self.seen.is_writing && self.seen_at - self.written_at >= QUIET
    }
}

#[cfg(test)]
#[path = "pace_tests.rs"]
mod tests;
