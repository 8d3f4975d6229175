//! `removed.toml`: when the cluster removed which records, for `--keep` and `--removed-within`.
//!
//! Each run notes where the cluster's logs begin. A removal counts from the first run that saw it,
//! which is never too early. A log's blocks and offsets count on through all its streams, so a
//! delete is just another new start. If the file is lost, all removals count from the next run.

use millrace_wire::checkpoint::LogStart;
use millrace_wire::types::LogId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;

/// A place in a log. The cluster has removed all before it.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Start {
    /// The first block that is left.
    pub block: u64,
    /// Its first offset.
    pub offset: u64,
}

impl From<LogStart> for Start {
    fn from(start: LogStart) -> Start {
        Start {
            block: start.block.0,
            offset: start.offset.0,
        }
    }
}

/// Where the nodes said that a log begins, during one run.
#[derive(Clone, Copy, Debug)]
pub struct Starts {
    /// At the leader.
    pub leader: Start,
    /// The lowest of any node. A secondary may keep more than its primary.
    pub lowest: Start,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
struct Seen {
    at_s: u64,
    #[serde(flatten)]
    start: Start,
}

/// The starts of each log, ascending. All times are Unix times.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Removals(BTreeMap<String, Vec<Seen>>);

impl Removals {
    /// Notes a log's starts. Returns the place before which the backup may drop the log, if it
    /// keeps removed records for `keep_s` seconds.
    pub fn note(&mut self, log: LogId, starts: Starts, now_s: u64, keep_s: Option<u64>) -> Start {
        let start = starts.leader;
        let seen = self.0.entry(log.to_string()).or_default();
        // A restore, or a leader that has trimmed less, brings records back.
        seen.retain(|it| it.start <= start);
        if seen.last().map(|it| it.start).unwrap_or_default() < start {
            seen.push(Seen { at_s: now_s, start });
        }
        let Some(until_s) = keep_s.and_then(|it| now_s.checked_sub(it)) else {
            return Start::default();
        };
        let expired = seen.iter().take_while(|it| it.at_s <= until_s).count();
        seen.drain(..expired.saturating_sub(1));
        let place = self.start_at(log, until_s).min(starts.lowest);
        assert!(place <= start, "a backup keeps all that the cluster has");
        place
    }

    /// The offsets that were first seen removed after this time.
    pub fn offsets_after(&self, log: LogId, at_s: u64) -> Range<u64> {
        self.start_at(log, at_s).offset..self.newest(log).offset
    }

    pub(super) fn newest(&self, log: LogId) -> Start {
        self.start_at(log, u64::MAX)
    }

    /// A run whose clock was behind does not make the removals before it older.
    fn start_at(&self, log: LogId, at_s: u64) -> Start {
        let seen = self.0.get(&log.to_string()).into_iter().flatten();
        let last = seen.take_while(|it| it.at_s <= at_s).last();
        last.map(|it| it.start).unwrap_or_default()
    }
}
