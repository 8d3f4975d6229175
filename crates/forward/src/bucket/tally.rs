//! The counters of one ring, and their encoding in the index.
//!
//! `desk.rs` adds them up for each task.

use crate::rules::ring::Totals;
use crate::rules::verdict::Loss;
use std::collections::BTreeMap;

/// What became of the records of one entry for one task, ever since its ring exists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Records and updates that the filter let through.
    pub queued: u64,
    /// Records stored at the target.
    pub delivered: u64,
    /// Records whose labels were updated there.
    pub updated: u64,
    /// Records for which the target already had a different value at the same time.
    pub conflicts: u64,
    /// Records stored under `ENTRY/resent`.
    pub resent: u64,
    /// References queued a second time: after an overflow or damage, or by an operator.
    pub requeued: u64,
    /// Labels that had to be percent-encoded.
    pub encoded: u64,
    /// Bytes of values delivered.
    pub bytes: u64,
    /// By cause, in the order of [`Loss::ALL`].
    pub lost: [u64; Loss::ALL.len()],
}

impl Tally {
    /// Adds `count` records to those lost for this cause.
    pub fn lose(&mut self, cause: Loss, count: u64) {
        self.lost[place_of(cause)] += count;
    }

    /// Takes back losses that were counted too early.
    pub fn regain(&mut self, cause: Loss, count: u64) {
        let lost = &mut self.lost[place_of(cause)];
        *lost = lost.saturating_sub(count);
    }

    /// Records that will never reach the target. Other losses are queued again.
    pub fn lost_for_good(&self) -> u64 {
        self.lost[place_of(Loss::Trimmed)] + self.lost[place_of(Loss::Refused)] + self.conflicts
    }

    /// All counters except losses, by name.
    pub fn names(&self) -> BTreeMap<&'static str, u64> {
        BTreeMap::from([
            ("queued", self.queued),
            ("delivered", self.delivered),
            ("updated", self.updated),
            ("conflicts", self.conflicts),
            ("resent", self.resent),
            ("requeued", self.requeued),
            ("encoded_labels", self.encoded),
            ("bytes", self.bytes),
        ])
    }

    /// Adds the counts of another ring.
    pub fn add(&mut self, other: &Tally) {
        let sum = self.numbers().into_iter().zip(other.numbers());
        *self = Tally::from_numbers(sum.map(|(one, more)| one + more));
    }

    fn numbers(&self) -> Vec<u64> {
        let mut numbers = vec![
            self.queued,
            self.delivered,
            self.updated,
            self.conflicts,
            self.resent,
            self.requeued,
            self.encoded,
            self.bytes,
        ];
        numbers.extend(self.lost);
        numbers
    }

    /// Missing counters are 0, so a later version can add counters and still read old rows.
    fn from_numbers(mut numbers: impl Iterator<Item = u64>) -> Tally {
        let mut next = || numbers.next().unwrap_or(0);
        Tally {
            queued: next(),
            delivered: next(),
            updated: next(),
            conflicts: next(),
            resent: next(),
            requeued: next(),
            encoded: next(),
            bytes: next(),
            lost: std::array::from_fn(|_| next()),
        }
    }
}

fn place_of(cause: Loss) -> usize {
    let place = Loss::ALL.iter().position(|known| *known == cause);
    place.expect("every cause is in the list")
}

/// What the index keeps of a ring.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RingState {
    pub(super) totals: Totals,
    /// No pending reference names a record below this offset.
    pub(super) oldest: u64,
    pub(super) tally: Tally,
    /// Of the slots between the positions. Releases before 0.3 stored none.
    pub(super) checksum: Option<u64>,
}

impl RingState {
    pub(super) fn to_bytes(self) -> Vec<u8> {
        let first = [self.totals.written, self.totals.read, self.oldest];
        let numbers = first.into_iter().chain(self.tally.numbers());
        let numbers = numbers.chain(self.checksum);
        numbers.flat_map(u64::to_be_bytes).collect()
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> RingState {
        let numbers = bytes.as_chunks().0.iter().copied();
        let mut numbers = numbers.map(u64::from_be_bytes);
        let mut next = || numbers.next().unwrap_or(0);
        let totals = Totals {
            written: next(),
            read: next(),
        };
        RingState {
            totals,
            oldest: next(),
            tally: Tally::from_numbers(&mut numbers),
            checksum: numbers.next(),
        }
    }
}

#[cfg(test)]
#[path = "tally_tests.rs"]
mod tests;
