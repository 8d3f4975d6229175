//! What clients saw: every append with its outcome, every committed read, every log as read back.
//!
//! Facts only, gathered by `load.rs` and judged by `checker.rs`: nothing here knows a node, a
//! socket or a clock. Times are microseconds since the load began. Read `checker.rs` next.

use std::hash::{DefaultHasher, Hasher as _};
use std::ops::Range;

use loadgen::records::payload::Payload;
use millrace_wire::types::Level;

/// What a record says of itself, and a digest of all its bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Content {
    /// The producer's number; 0 if the value names none.
    pub producer: u32,
    /// The record's position among those of its producer.
    pub sequence: u32,
    /// The digest of the whole value.
    pub digest: u64,
}

impl Content {
    /// Reads a value. One that is no payload of this run has no producer, so nobody sent it.
    pub fn of(run: u32, value: &[u8]) -> Content {
        let mut hasher = DefaultHasher::new();
        hasher.write(value);
        let mut payloads = [Payload::Random, Payload::Json].into_iter();
        let stamp = payloads.find_map(|payload| payload.read(&[], value).ok());
        let stamp = stamp.filter(|stamp| stamp.run == run);
        Content {
            producer: stamp.map_or(0, |stamp| stamp.producer),
            sequence: stamp.map_or(0, |stamp| stamp.sequence),
            digest: hasher.finish(),
        }
    }
}

/// How an append ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Acknowledged at its level, at this offset.
    Acked(u64),
    /// It is in no log, says the client.
    Failed,
    /// It is in the log once or not at all, says the client.
    Unknown,
}

/// One append of one record.
#[derive(Clone, Copy, Debug)]
pub struct Append {
    /// The log that it was for.
    pub shard: u16,
    /// The record's position among those of its producer.
    pub sequence: u32,
    /// The digest of the record's value.
    pub digest: u64,
    /// What an acknowledgement of it promises.
    pub level: Level,
    /// When it was given to the client library.
    pub invoked_us: u64,
    /// When its end was seen.
    pub ended_us: u64,
    /// How it ended.
    pub end: End,
}

/// All appends of one producer, in the order in which they were made.
#[derive(Clone, Debug, Default)]
pub struct Producer {
    /// Producers count from 1.
    pub number: u32,
    /// What it appended.
    pub appends: Vec<Append>,
}

/// All that one reader was given as committed, in the order of its offsets.
#[derive(Clone, Debug, Default)]
pub struct Reads {
    /// The log.
    pub shard: u16,
    /// Where it read: `the leader`, or a node.
    pub place: String,
    /// Offset and record.
    pub records: Vec<(u64, Content)>,
    /// What it was told that must not be told of committed records.
    pub refusals: Vec<String>,
    /// The ends that it heard, if it has default settings.
    pub ends: Vec<HeardEnd>,
}

/// A read that reported the end of its log.
#[derive(Clone, Copy, Debug)]
pub struct HeardEnd {
    /// When the read began.
    pub began_us: u64,
    /// The reader's next offset.
    pub offset: u64,
}

/// All records of one log at one node, at the end.
#[derive(Clone, Debug, Default)]
pub struct Readback {
    /// The node.
    pub node: u16,
    /// The log.
    pub shard: u16,
    /// The level of the read: `committed` or `local`.
    pub level: &'static str,
    /// Offset and record, as they came.
    pub records: Vec<(u64, Content)>,
}

/// Records that a node reported as truncated. Their offsets may since have been reused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The log.
    pub shard: u16,
    /// Their offsets.
    pub offsets: Range<u64>,
}

impl Cut {
    /// Reads a line of a node's log; none if it tells of no cut.
    pub fn of(line: &str) -> Option<Cut> {
        let ids = ["id=\"BlocksCut\"", "id=\"CopyDeleted\""];
        let is_cut = ids.iter().any(|id| line.contains(id));
        let (_, shard) = is_cut.then(|| line.rsplit_once('-'))??;
        let (_, records) = line.split_once(", records ")?;
        let (records, _) = records.split_once(':')?;
        let (first, end) = match records.strip_prefix("up to ") {
            Some(end) => ("0", end),
            None => records.split_once(" to ")?,
        };
        Some(Cut {
            shard: shard.trim().parse().ok()?,
            offsets: first.parse().ok()?..end.parse().ok()?,
        })
    }
}

/// Everything.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The appends of each producer.
    pub producers: Vec<Producer>,
    /// The records that each reader got.
    pub reads: Vec<Reads>,
    /// The final content of each log at each node, at both levels.
    pub readbacks: Vec<Readback>,
    /// The truncations that any node logged.
    pub cuts: Vec<Cut>,
    /// For each damage to a disk: the times of the acks that only this disk may have held.
    pub damages_us: Vec<Range<u64>>,
    /// Whether retention is on, so that a log may begin above offset 0.
    pub trims: bool,
}

impl History {
    /// Every append.
    pub fn appends(&self) -> impl Iterator<Item = &Append> {
        self.producers.iter().flat_map(|producer| &producer.appends)
    }

    /// How many appends were made, acknowledged, refused, and have an unknown end.
    pub fn counts(&self) -> [u64; 4] {
        self.appends().fold([0; 4], |mut counts, append| {
            counts[0] += 1;
            counts[match append.end {
                End::Acked(_) => 1,
                End::Failed => 2,
                End::Unknown => 3,
            }] += 1;
            counts
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_is_read_from_a_line() {
        let line =
            |text: &str| format!("2026-01-01T00:00:00Z  WARN {text} id=\"BlocksCut\" log=7-2");
        let known = line("truncating blocks 3 to 9, records 20 to 41: they conflict with epoch 5");
        let cut = |offsets| Some(Cut { shard: 2, offsets });
        assert_eq!(Cut::of(&known), cut(20..41));
        let old = line("truncating blocks 3 to 9, records up to 41: they conflict with epoch 5");
        assert_eq!(Cut::of(&old), cut(0..41));
        assert_eq!(Cut::of(&line("resetting to block 3")), None);
        let deleted =
            line("deletes its copy, records 7 to 9: x").replace("BlocksCut", "CopyDeleted");
        assert_eq!(Cut::of(&deleted), cut(7..9));
        assert_eq!(
            Cut::of("truncating blocks 3 to 9, records 20 to 41: of 7-2"),
            None
        );
    }
}
