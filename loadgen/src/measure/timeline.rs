//! Rate and latency over the measured time, in slices of equal length.
//!
//! A batch counts in the slice of its ack, so a stall shows as empty slices and then a peak of the
//! latency. This module reads no clock: times are nanoseconds since the start of the run. Read
//! `report.rs` next.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::measure::stats::Latency;
use crate::measure::stats::histogram;

/// Slices of a long run.
const SLICES_MOST: u128 = 50;
/// A shorter slice has too few batches for a percentile.
const SLICE_LEAST: Duration = Duration::from_millis(100);

/// One slice of the measured time.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Slice {
    /// The length of the slice.
    pub seconds: f64,
    /// Records acknowledged in it.
    pub acked: u64,
    /// The latency of the acked batches; none without an ack.
    pub latency_us: Option<Latency>,
    /// The p99 of this slice and all earlier ones together; none without an ack.
    #[serde(default)]
    pub p99_so_far_us: Option<u64>,
}

/// The slices so far, and the open one.
#[derive(Debug)]
pub struct Timeline {
    from_ns: u64,
    slice_ns: u64,
    count: usize,
    slices: Vec<Slice>,
    acked: u64,
    latency_us: Histogram<u64>,
    /// The latencies of all closed slices.
    so_far_us: Histogram<u64>,
}

impl Timeline {
    /// For `seconds` of measuring after `warmup`.
    pub fn new(warmup: Duration, seconds: Duration) -> Timeline {
        let count = (seconds.as_nanos() / SLICE_LEAST.as_nanos()).clamp(1, SLICES_MOST);
        Timeline {
            from_ns: warmup.as_nanos() as u64,
            slice_ns: (seconds.as_nanos() / count).max(1) as u64,
            count: count as usize,
            slices: Vec::new(),
            acked: 0,
            latency_us: histogram(),
            so_far_us: histogram(),
        }
    }

    /// A batch that was due at `due_ns` is acknowledged.
    pub fn acked(&mut self, records: u32, due_ns: u64, now_ns: u64) {
        if now_ns >= self.from_ns {
            self.close_until(now_ns);
            self.acked += u64::from(records);
            let latency_us = now_ns.saturating_sub(due_ns) / 1000;
            self.latency_us.saturating_record(latency_us);
        }
    }

    /// The whole slices of a load that stopped sending at `over_ns`.
    pub fn finish(mut self, over_ns: u64) -> Vec<Slice> {
        self.close_until(over_ns);
        self.slices
    }

    fn close_until(&mut self, now_ns: u64) {
        let whole = now_ns.saturating_sub(self.from_ns) / self.slice_ns;
        while self.slices.len() < self.count.min(whole as usize) {
            self.so_far_us += &self.latency_us;
            let so_far_us = &self.so_far_us;
            self.slices.push(Slice {
                seconds: self.slice_ns as f64 / 1e9,
                acked: self.acked,
                latency_us: (self.acked > 0).then(|| Latency::from(&self.latency_us)),
                p99_so_far_us: (!so_far_us.is_empty()).then(|| so_far_us.value_at_quantile(0.99)),
            });
            self.acked = 0;
            self.latency_us.reset();
        }
    }
}

#[cfg(test)]
#[path = "timeline_tests.rs"]
mod tests;
