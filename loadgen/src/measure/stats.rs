//! What a run counts: records by outcome, latencies, acknowledgements by log.
//!
//! There are two sets of counters. `total` covers the whole run, including the warm-up, and matches
//! the ledger. `measured` and the latencies cover only batches due in the measured period. Latency
//! is sampled once per batch, in microseconds from its due time to its ack; a refused batch has
//! none. This module reads no clock: times are nanoseconds since the start of the run. Read
//! `report.rs` next.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::records::ledger::State;

/// Longest latency told apart, microseconds; longer ones count as this long.
const LONGEST_US: u64 = 600_000_000;

/// An empty histogram of microseconds.
pub fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LONGEST_US, 3).expect("fixed bounds")
}

/// Latency in microseconds, from when a batch was due to its ack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct Latency {
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p999: u64,
    pub p9999: u64,
    pub max: u64,
}

impl From<&Histogram<u64>> for Latency {
    fn from(histogram: &Histogram<u64>) -> Latency {
        Latency {
            p50: histogram.value_at_quantile(0.5),
            p90: histogram.value_at_quantile(0.9),
            p99: histogram.value_at_quantile(0.99),
            p999: histogram.value_at_quantile(0.999),
            p9999: histogram.value_at_quantile(0.9999),
            max: histogram.max(),
        }
    }
}

/// Records by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Sent.
    pub appended: u64,
    /// Acknowledged at their level.
    pub acked: u64,
    /// Refused: in no log.
    pub failed: u64,
    /// Without a sure outcome.
    pub unknown: u64,
}

impl Counts {
    /// Whether every record that was sent has an outcome.
    pub fn is_settled(&self) -> bool {
        self.appended == self.acked + self.failed + self.unknown
    }

    fn end(&mut self, state: State, records: u64) {
        match state {
            State::Acked(_) => self.acked += records,
            State::Failed(_) => self.failed += records,
            State::Unknown(_) => self.unknown += records,
        }
    }
}

/// All that a run counts.
#[derive(Debug)]
pub struct Stats {
    /// The whole run.
    pub total: Counts,
    /// Records that were due within the measured time.
    pub measured: Counts,
    /// Latencies of the measured batches, microseconds.
    pub latency_us: Histogram<u64>,
    /// How long after its due time each measured batch was sent, microseconds.
    pub late_us: Histogram<u64>,
    /// Latencies in the current second of progress, microseconds.
    pub second_us: Histogram<u64>,
    /// Time of the last ack of a measured batch.
    pub last_ack_ns: u64,
    /// Records that were due in the warm-up and acked after it, and the time of the last such ack.
    backlog: (u64, u64),
    /// Acked records of the whole run, by log, in the order of the plan.
    pub acked_by_log: Vec<u64>,
    /// The longest time between two acks of each log of which any was acknowledged.
    pub gap_ns_by_log: Vec<u64>,
    last_ack_by_log: Vec<Option<u64>>,
    /// When nothing more was sent.
    over_ns: u64,
    /// Records that were due and never sent.
    pub unsent: u64,
    /// Bytes of all batches before their codec, and as sent.
    pub batch_bytes: [u64; 2],
    from_ns: u64,
}

impl Stats {
    /// Nothing counted yet; what is due before `from_ns` is warm-up.
    pub fn new(from_ns: u64, logs: usize) -> Stats {
        Stats {
            total: Counts::default(),
            measured: Counts::default(),
            latency_us: histogram(),
            late_us: histogram(),
            second_us: histogram(),
            last_ack_ns: from_ns,
            backlog: (0, from_ns),
            acked_by_log: vec![0; logs],
            gap_ns_by_log: vec![0; logs],
            last_ack_by_log: vec![None; logs],
            over_ns: 0,
            unsent: 0,
            batch_bytes: [0; 2],
            from_ns,
        }
    }

    /// A batch of `raw` bytes is sent as `stored` bytes.
    pub fn packed(&mut self, raw: usize, stored: usize) {
        self.batch_bytes[0] += raw as u64;
        self.batch_bytes[1] += stored as u64;
    }

    /// A batch that was due at `due_ns` is on its way.
    pub fn sent(&mut self, records: u32, due_ns: u64) {
        self.total.appended += u64::from(records);
        if due_ns >= self.from_ns {
            self.measured.appended += u64::from(records);
        }
    }

    /// A batch that was due at `due_ns` was sent at `sent_ns`.
    pub fn note_lateness(&mut self, due_ns: u64, sent_ns: u64) {
        if due_ns >= self.from_ns {
            let late_us = sent_ns.saturating_sub(due_ns) / 1000;
            self.late_us.saturating_record(late_us);
        }
    }

    /// A batch has come to its end.
    pub fn ended(&mut self, state: State, log: usize, records: u32, due_ns: u64, now_ns: u64) {
        self.count(state, log, records, due_ns, now_ns);
        if let State::Acked(_) = state {
            self.sample(due_ns, now_ns);
        }
    }

    /// Counts the outcome of records without a latency. `log` matters only for an ack.
    pub fn count(&mut self, state: State, log: usize, records: u32, due_ns: u64, now_ns: u64) {
        let records = u64::from(records);
        self.total.end(state, records);
        if due_ns >= self.from_ns {
            self.measured.end(state, records);
        }
        if let State::Acked(_) = state {
            if due_ns < self.from_ns && now_ns >= self.from_ns {
                self.backlog = (self.backlog.0 + records, now_ns);
            }
            self.acked_by_log[log] += records;
            self.gap(log, now_ns);
            self.last_ack_by_log[log] = Some(now_ns);
        }
    }

    /// Takes the latency of a batch that is acknowledged.
    pub fn sample(&mut self, due_ns: u64, now_ns: u64) {
        let latency_us = now_ns.saturating_sub(due_ns) / 1000;
        self.second_us.saturating_record(latency_us);
        if due_ns >= self.from_ns {
            self.latency_us.saturating_record(latency_us);
            self.last_ack_ns = self.last_ack_ns.max(now_ns);
        }
    }

    /// Ends the run: sending stopped at `over_ns`, and every batch has an outcome. The time from
    /// each log's last ack to `now_ns` counts as a gap.
    pub fn close(&mut self, over_ns: u64, now_ns: u64) {
        self.over_ns = over_ns;
        (0..self.gap_ns_by_log.len()).for_each(|log| self.gap(log, now_ns));
    }

    /// All records that were acked after the warm-up, whenever they were due, and the seconds that
    /// took. This is the rate of a cluster that falls behind the timetable.
    pub fn acked_with_backlog(&self) -> (u64, f64) {
        let (records, last_ns) = self.backlog;
        let seconds = (last_ns - self.from_ns) as f64 / 1e9;
        let records = self.measured.acked + records;
        (records, seconds.max(self.measured_s()))
    }

    fn gap(&mut self, log: usize, now_ns: u64) {
        if let Some(last) = self.last_ack_by_log[log] {
            let gap = &mut self.gap_ns_by_log[log];
            *gap = (*gap).max(now_ns.saturating_sub(last));
        }
    }

    /// Seconds from the start until nothing more was sent.
    pub fn load_s(&self) -> f64 {
        self.over_ns as f64 / 1e9
    }

    /// Seconds from the start of the measured time to the last ack in it.
    pub fn measured_s(&self) -> f64 {
        (self.last_ack_ns - self.from_ns) as f64 / 1e9
    }
}

#[cfg(test)]
#[path = "stats_tests.rs"]
mod tests;
