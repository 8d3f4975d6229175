//! Checks that each record of a batch is present once, in order and intact.
//!
//! A correct batch takes one pass and no table. A wrong batch gets a second pass to classify its
//! records: a misplaced record is reordered, and an absent record is missing. A record from another
//! batch is also reordered, and hides one missing record. Read `content.rs` for the checks between
//! batches.

use std::collections::BTreeSet;

use millrace_wire::record::{Record, Records};
use millrace_wire::types::ShardId;

use super::finding::{Findings, Kind, Location};
use crate::records::keys;
use crate::records::ledger::{Entry, Ledger};
use crate::records::payload::{Payload, PayloadHeader};

/// A record that does not fit its own CRC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bad {
    /// Which one of the body.
    pub index: usize,
    /// Where its bytes begin in the body.
    pub start: usize,
}

/// The first record of a body that does not parse or whose payload does not fit its CRC.
pub fn first_bad(payload: Payload, mut records: Records<'_>) -> Option<Bad> {
    let (len, mut index) = (records.rest().len(), 0);
    loop {
        let start = len - records.rest().len();
        match records.next()? {
            Ok(record) if payload.read(record.key, record.value).is_ok() => index += 1,
            _ => return Some(Bad { index, start }),
        }
    }
}

/// Whether the body contains exactly the records of `entry`, in order. Adds each problem to
/// `findings`. `place` is the batch's position, with its first offset.
pub fn check(
    ledger: &Ledger,
    entry: &Entry,
    findings: &mut Findings,
    place: Location,
    body: Records<'_>,
) -> bool {
    if all_right(ledger, entry, body.clone()) {
        return true;
    }
    let mut sight = Sight {
        ledger,
        entry,
        findings,
        place,
        present: BTreeSet::new(),
        behind: 0,
        strangers: 0,
    };
    for (index, record) in body.enumerate() {
        sight.record(index as u64, record.ok());
    }
    sight.missing();
    false
}

fn all_right(ledger: &Ledger, entry: &Entry, body: Records<'_>) -> bool {
    let mut sequence = entry.first;
    for record in body {
        let expected = PayloadHeader {
            run: ledger.run,
            producer: entry.producer,
            sequence,
        };
        let right = record.is_ok_and(|record| {
            record.value.len() == ledger.record_bytes as usize
                && ledger.payload.read(record.key, record.value) == Ok(expected)
                && key_fits(ledger, entry.log.shard, record.key)
        });
        if !right {
            return false;
        }
        sequence = sequence.wrapping_add(1);
    }
    sequence.wrapping_sub(entry.first) == entry.count
}

/// Whether a record of the run may have this key on that shard.
fn key_fits(ledger: &Ledger, shard: ShardId, key: &[u8]) -> bool {
    if ledger.key_count == 0 {
        return key.is_empty();
    }
    keys::number(key).is_some_and(|number| number < ledger.key_count)
        && keys::shard_of(key, ledger.shards) == shard
}

/// The closer look.
struct Sight<'a> {
    ledger: &'a Ledger,
    entry: &'a Entry,
    findings: &'a mut Findings,
    place: Location,
    /// Numbers of the batch's own records that are in it.
    present: BTreeSet<u32>,
    /// One past the highest number so far.
    behind: u64,
    /// Records that do not belong here, or whose own is not readable: each fills a place.
    strangers: u64,
}

impl Sight<'_> {
    fn record(&mut self, index: u64, record: Option<Record<'_>>) {
        let offset = self.place.offset.unwrap_or(0) + index;
        let place = Location {
            offset: Some(offset),
            ..self.place.clone()
        };
        let Some(record) = record else {
            self.strangers += 1;
            self.findings.add(
                Kind::Corrupt,
                1,
                place,
                "bytes that do not parse as a record",
            );
            return;
        };
        let (payload, value) = (self.ledger.payload, record.value);
        let stamp = match payload.read(record.key, value) {
            Ok(stamp) => stamp,
            Err(error) => {
                self.strangers += 1;
                let sequence = payload.stamp(value).map_or(0, |stamp| stamp.sequence);
                let place = place.record(self.entry.producer, sequence);
                let text = format!("the payload is damaged ({error:?}) under sound CRCs");
                self.findings.add(Kind::Corrupt, 1, place, text);
                return;
            }
        };
        let place = place.record(stamp.producer, stamp.sequence);
        if value.len() != self.ledger.record_bytes as usize {
            let text = format!("a payload of {} bytes", value.len());
            self.findings.add(Kind::Corrupt, 1, place.clone(), text);
        }
        if !key_fits(self.ledger, self.entry.log.shard, record.key) {
            let key = String::from_utf8_lossy(record.key).into_owned();
            let text = format!("a record whose key {key:?} does not belong here");
            self.findings.add(Kind::Displaced, 1, place.clone(), text);
        }
        let own = stamp.run == self.ledger.run
            && stamp.producer == self.entry.producer
            && stamp.sequence >= self.entry.first
            && stamp.sequence - self.entry.first < self.entry.count;
        if !own {
            self.strangers += 1;
            let text = "a record of another batch";
            self.findings.add(Kind::Reordered, 1, place, text);
        } else if !self.present.insert(stamp.sequence) {
            let text = "a record that is in the batch already";
            self.findings.add(Kind::Duplicated, 1, place, text);
        } else if u64::from(stamp.sequence) < self.behind {
            let text = format!("the record comes after record {}", self.behind - 1);
            self.findings.add(Kind::Reordered, 1, place, text);
        }
        self.behind = self.behind.max(u64::from(stamp.sequence) + 1);
    }

    fn missing(self) {
        let absent = (0..self.entry.count)
            .map(|index| self.entry.first.wrapping_add(index))
            .filter(|sequence| !self.present.contains(sequence));
        for sequence in absent.skip(self.strangers as usize) {
            // Only what was acknowledged is promised, but a batch is there whole or not at all.
            let place = Location {
                offset: None,
                ..self.place.clone()
            };
            let place = place.record(self.entry.producer, sequence);
            let text = "the record is not in its batch";
            self.findings.add(Kind::Missing, 1, place, text);
        }
    }
}
