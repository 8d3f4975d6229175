//! Lets a request to open, set or delete a cursor take effect at most once.
//!
//! A client first gets a *stamp*, which names the present moment of the log, and puts it on every
//! copy of its request. The leader refuses a copy if the cursor was opened, set or deleted since.
//! So the first copy that arrives shuts the others out, however late they come. Commits need no
//! stamp: they only move forward, and only for their holder.
//!
//! Within its epoch a leader counts the requests, because it may not write them (`held.rs`). For a
//! stamp of an earlier epoch it also asks the log (`wal/write/cursors.rs`).

use super::Context;
use crate::faults::{self, Fault};
use millrace_wire::cursors::{Name, Stamp};
use std::collections::BTreeMap;

/// The opens, sets and deletions of one epoch, numbered from 1.
#[derive(Debug, Default)]
pub(super) struct Stamps {
    count: u64,
    /// The last one of each cursor that exists.
    last: BTreeMap<Name, u64>,
    /// The last one that left no cursor. It stands in for every other name.
    last_of_others: u64,
}

impl Stamps {
    /// Notes a request that was decided. `exists` says whether its cursor exists afterwards.
    pub fn note(&mut self, name: Name, exists: bool) {
        self.count += 1;
        if exists {
            self.last.insert(name, self.count);
        } else {
            self.last.remove(&name);
            self.last_of_others = self.count;
        }
    }
}

/// The stamp of this moment.
pub(super) fn current(cx: &Context) -> Stamp {
    Stamp {
        epoch: cx.replica.epoch(),
        // The count wraps. `is_stale` compares distances, so it is right for a stamp that is fewer
        // than 2^32 requests old.
        count: cx.stamps.count as u32,
        committed_end: cx.replica.high_watermark(),
    }
}

/// Whether the cursor may have been opened, set or deleted since the stamp was given out.
pub(super) fn is_stale(cx: &Context, name: Name, stamp: Stamp) -> bool {
    let (stamps, now) = (&cx.stamps, current(cx));
    let last = *stamps.last.get(&name).unwrap_or(&stamps.last_of_others);
    if stamp == Stamp::NONE || stamp.epoch > now.epoch {
        true
    } else if faults::active(Fault::IgnoreStamp) {
        false
    } else if stamp.epoch == now.epoch {
        stamps.count - last < u64::from(now.count.wrapping_sub(stamp.count))
    } else {
        last > 0 || cx.log.cursors().taken_end(name) > stamp.committed_end
    }
}
