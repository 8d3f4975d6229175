//! Names a log and its offsets as users know them: by stream and shard.
//!
//! A log of the pool holds one stream after another, and its own offsets count through all of them.

use millrace_wire::streams::{DEFAULT, LogKind, Tag};
use millrace_wire::types::{LogId, Offset};
use std::fmt;

/// Whose records a part of a log holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The log, which names the folder.
    pub log: LogId,
    /// None for a lone folder, which does not say how many shards `default` has.
    pub kind: Option<LogKind>,
    /// The tag in force.
    pub tag: Tag,
}

/// Records that the files should hold, but do not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loss {
    /// Whose they were.
    pub owner: Owner,
    /// The first offset, as the log counts.
    pub from: u64,
    /// One past the last offset. None if nothing says where the records ended.
    pub end: Option<u64>,
}

impl Owner {
    /// The stream and the shard in it. None for the catalog, a free log, or a lost tag.
    pub fn shard(&self) -> Option<(&str, u16)> {
        match (&self.tag.label, self.kind) {
            (Some(label), _) => Some((label.name.as_str(), label.shard)),
            (None, Some(LogKind::Default)) => Some((DEFAULT, self.log.shard.0)),
            (None, _) => None,
        }
    }

    /// Whether the log repeats all that still counts before it trims, so that a gap loses nothing.
    pub fn needs_no_history(&self) -> bool {
        self.tag.holds_kafka_groups() || self.tag.is_compacted()
    }

    /// A range of the log's offsets, as the stream's clients count.
    pub fn offsets(&self, from: u64, end: u64) -> String {
        if from < end && end <= self.tag.start.offset.0 {
            return format!("offsets {from} to {end} of deleted streams");
        }
        let [from, end] = [from, end].map(|it| self.tag.start.shown_offset(Offset(it)));
        format!("offsets {from} to {end}")
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some((stream, shard)) = self.shard() {
            write!(f, "shard {shard} of stream {stream}, ")?;
        } else if self.kind == Some(LogKind::Catalog) {
            f.write_str("list of streams, ")?;
        }
        write!(f, "log {}", self.log)
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let owner = &self.owner;
        match self.end {
            Some(end) => write!(
                f,
                "{owner}: {} (exclusive) are lost",
                owner.offsets(self.from, end)
            ),
            None => {
                let from = owner.tag.start.shown_offset(Offset(self.from));
                write!(f, "{owner}: any offsets from {from} on are lost")
            }
        }
    }
}
