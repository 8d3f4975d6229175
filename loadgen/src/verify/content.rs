//! Compares one node's blocks with the ledger, batch by batch, record by record.
//!
//! An acknowledged batch must be there once, whole, in its producer's order, at the offset that the
//! ack named; an unknown one once or not at all; a refused one not at all. Batches of other runs
//! are counted and left alone. Memory is one byte for each batch of the ledger. A wrong batch is
//! not also reported as missing. Read `records.rs` for the inside of a batch, `compare.rs` for the
//! comparison of nodes.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;

use millrace_client::codec;
use millrace_wire::batch::{self, BatchError, BatchPrefix};
use millrace_wire::block::{self, BlockError, BlockHeader};
use millrace_wire::limits::{BATCH_HEADER, BLOCK_HEADER};
use millrace_wire::record;
use millrace_wire::types::{LogId, Offset};

use super::finding::{Findings, Kind, Location};
use super::records;
use super::walk::{Damage, Shape, Visitor};
use crate::records::ledger::{ANY_SHARD, Entry, Ledger, State};

/// The state of one batch of the ledger on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Seen {
    No,
    Proven,
    /// Found, and reported as wrong.
    Wrong,
}

/// What one node holds.
#[derive(Debug)]
pub struct Content<'a> {
    ledger: &'a Ledger,
    /// For each batch; in a ledger by record, for each record.
    seen: Vec<Seen>,
    /// In a ledger by record: where each entry begins in `seen`.
    starts: Vec<usize>,
    /// The defects found so far.
    pub findings: Findings,
    /// Acked records proven: there once, whole, in order, at their offset.
    pub checked: u64,
    /// Acknowledged records of logs that other nodes hold.
    pub elsewhere: u64,
    /// Records of unknown batches that are there.
    pub unknown_present: u64,
    /// Records of other runs, or without a run.
    pub foreign: u64,
    /// Acked records that lie in damaged bytes.
    pub unreadable: u64,
    /// Acked records that were trimmed.
    pub trimmed: u64,
    /// Batches with records.
    pub batches: u64,
    /// Records.
    pub records: u64,
    log: LogId,
    lost: BTreeMap<LogId, Vec<Range<u64>>>,
    /// Acked records between a log's start and its first block.
    gone: BTreeMap<LogId, u64>,
    /// By producer: the number that its next record has at least, in the log being walked.
    next: BTreeMap<u32, u64>,
}

/// A batch's position.
struct At<'b> {
    file: &'b Path,
    /// The block's position in its file.
    position: u64,
    header: &'b BlockHeader,
    /// The batch's start in the block.
    start: usize,
}

impl At<'_> {
    fn place(&self) -> Location {
        let position = self.position + self.start as u64;
        Location::file(self.file)
            .at(position)
            .block(self.header.block.0)
    }
}

impl<'a> Content<'a> {
    /// Nothing seen yet.
    pub fn new(ledger: &'a Ledger) -> Content<'a> {
        let (mut starts, mut places) = (Vec::new(), ledger.entries.len());
        if ledger.by_record {
            places = 0;
            for entry in &ledger.entries {
                starts.push(places);
                places += entry.count as usize;
            }
        }
        Content {
            ledger,
            seen: vec![Seen::No; places],
            starts,
            findings: Findings::default(),
            checked: 0,
            elsewhere: 0,
            unknown_present: 0,
            foreign: 0,
            unreadable: 0,
            trimmed: 0,
            batches: 0,
            records: 0,
            log: LogId::default(),
            lost: BTreeMap::new(),
            gone: BTreeMap::new(),
            next: BTreeMap::new(),
        }
    }

    /// The walk of a log begins.
    pub fn begin(&mut self, log: LogId) {
        self.log = log;
        self.next.clear();
    }

    /// All logs were walked: what was acknowledged and not seen is missing, except in the logs that
    /// are checked `elsewhere`.
    pub fn finish(
        &mut self,
        data: &Path,
        shapes: &BTreeMap<LogId, Shape>,
        elsewhere: &BTreeSet<LogId>,
    ) {
        let ledger = self.ledger;
        for (index, entry) in ledger.entries.iter().enumerate() {
            let check = |content: &mut Self, place: usize, entry: &Entry| match (
                entry.state,
                content.seen[place],
            ) {
                (State::Acked(_), Seen::No) if elsewhere.contains(&entry.log) => {
                    content.elsewhere += u64::from(entry.count);
                }
                (State::Acked(offset), Seen::No) => content.not_seen(data, shapes, entry, offset),
                _ => {}
            };
            let Some(&start) = self.starts.get(index) else {
                check(self, index, entry);
                continue;
            };
            for number in 0..entry.count {
                check(self, start + number as usize, &entry.record(number));
            }
        }
        for (log, shape) in shapes {
            self.first_blocks_gone(&data.join(log.to_string()), *log, shape);
        }
    }

    /// A log that begins above its log start has lost its first blocks, from any run.
    fn first_blocks_gone(&mut self, folder: &Path, log: LogId, shape: &Shape) {
        let start = shape.log_start;
        if shape.blocks == 0 || shape.first_block <= start.block {
            return;
        }
        let count = self.gone.get(&log).copied().unwrap_or(0);
        let place = Location::file(folder)
            .block(shape.first_block.0)
            .offset(shape.first_offset.0);
        let text = format!(
            "the log begins here, and no retention removed the earlier blocks: its checkpoint \
             keeps it from block {} and offset {} on; {count} acknowledged records are missing",
            start.block, start.offset
        );
        self.findings.add(Kind::Missing, count, place, text);
    }

    fn not_seen(
        &mut self,
        data: &Path,
        shapes: &BTreeMap<LogId, Shape>,
        entry: &Entry,
        offset: Offset,
    ) {
        let count = u64::from(entry.count);
        let log = entry.log;
        let lost = self.lost.get(&log).into_iter().flatten();
        let batch = offset.0..offset.0 + count;
        if lost
            .into_iter()
            .any(|lost| lost.start < batch.end && batch.start < lost.end)
        {
            self.unreadable += count;
            return;
        }
        let place = Location::file(&data.join(log.to_string()))
            .offset(offset.0)
            .record(entry.producer, entry.first);
        let text = match shapes.get(&log) {
            Some(shape) if offset < shape.log_start.offset => {
                self.trimmed += count;
                return;
            }
            Some(shape) if offset < shape.first_offset => {
                *self.gone.entry(log).or_default() += count;
                return;
            }
            None => "acknowledged, and there is no such log".to_owned(),
            Some(shape) if offset >= shape.end_offset => {
                format!(
                    "{count} acknowledged records; the log ends at {}",
                    shape.end_offset
                )
            }
            Some(_) => format!("{count} acknowledged records are nowhere in the log"),
        };
        self.findings.add(Kind::Missing, count, place, text);
    }

    fn lose(&mut self, offsets: Range<u64>) {
        if !offsets.is_empty() {
            self.lost.entry(self.log).or_default().push(offsets);
        }
    }

    /// Walks the batches of a block of which something is not sound, names it, and takes the rest.
    fn diagnose(&mut self, file: &Path, position: u64, header: &BlockHeader, bytes: &[u8]) {
        let used = &bytes[..header.used_len as usize];
        let mut start = BLOCK_HEADER;
        let mut next = header.base_offset;
        let mut named = false;
        while start < used.len() {
            let at = At {
                file,
                position,
                header,
                start,
            };
            match (
                batch::check(&used[start..]),
                batch::read_prefix(&used[start..]),
            ) {
                (Ok(prefix), _) if prefix.log == header.log && prefix.base_offset == next => {
                    self.batch(&at, &prefix, &used[start..start + prefix.total_len()]);
                    start += prefix.total_len();
                    next = prefix.end_offset();
                }
                (Err(BatchError::ClientCrc), Ok(prefix)) => {
                    named = true;
                    self.damaged(&at, &prefix, &used[start..start + prefix.total_len()]);
                    start += prefix.total_len();
                    next = prefix.end_offset();
                }
                (result, _) => {
                    let what = match result {
                        Ok(_) => "another log or offset".to_owned(),
                        Err(error) => format!("{error:?}"),
                    };
                    let text = format!("the batch's header is damaged ({what})");
                    let place = at.place().offset(next.0);
                    self.findings.add(Kind::Corrupt, 1, place, text);
                    self.lose(next.0..header.end_offset.0);
                    return;
                }
            }
        }
        if !named {
            let place = Location::file(file).at(position).block(header.block.0);
            let text = "the batches are valid but contradict the block's header";
            self.findings.add(Kind::Corrupt, 1, place, text);
        }
    }

    /// A batch whose body does not fit its CRC: names the record, if one can be found.
    fn damaged(&mut self, at: &At<'_>, prefix: &BatchPrefix, bytes: &[u8]) {
        self.lose(prefix.base_offset.0..prefix.end_offset().0);
        let half = batch::client_half(bytes);
        let run = (half.producer_id >> 32) as u32;
        let producer = half.producer_id as u32;
        let body = &bytes[BATCH_HEADER..];
        let mut place = at.place().offset(prefix.base_offset.0);
        let mut text = "the batch does not match its client's CRC".to_owned();
        let packed = half.flags & batch::FLAG_ZSTD != 0;
        let bad = records::first_bad(self.ledger.payload, record::read_body(&half, body));
        if let Some(bad) = bad
            && !packed
        {
            let index = bad.index as u32;
            let offset = prefix.base_offset.0 + u64::from(index);
            let within = (BATCH_HEADER + bad.start) as u64;
            place = at.place().offset(offset);
            place.position = place.position.map(|position| position + within);
            if run == self.ledger.run {
                place = place.record(producer, half.base_sequence.wrapping_add(index));
            }
            text.push_str(", and this is the record that is damaged");
        }
        self.findings.add(Kind::Corrupt, 1, place, text);
    }

    fn mark_wrong(&mut self, index: usize, entry: &Entry) {
        if self.seen[index] == Seen::Proven && entry.is_acked() {
            self.checked -= u64::from(entry.count);
        }
        self.seen[index] = Seen::Wrong;
    }

    /// A sound batch.
    fn batch(&mut self, at: &At<'_>, prefix: &BatchPrefix, bytes: &[u8]) {
        if prefix.record_count == 0 {
            return;
        }
        let count = u64::from(prefix.record_count);
        self.batches += 1;
        self.records += count;
        let half = batch::client_half(bytes);
        let producer = half.producer_id as u32;
        let known = prefix.version == batch::VERSION;
        if known && self.ledger.by_record {
            return self.single_records(at, prefix, bytes);
        }
        // The catalog's batches have no producer.
        if !known || half.producer_id == 0 || (half.producer_id >> 32) as u32 != self.ledger.run {
            self.foreign += count;
            return;
        }
        let place = || {
            let place = at.place().offset(prefix.base_offset.0);
            place.record(producer, half.base_sequence)
        };
        let ledger = self.ledger;
        let Some((index, entry)) = self.unseen(producer, half.base_sequence, count, place) else {
            return;
        };
        let entry = &entry;
        let in_order = self.in_order(entry, place);
        let whole = match codec::decompress(&half, &bytes[BATCH_HEADER..]) {
            Ok(body) => {
                let body = record::read_body(&half, &body);
                records::check(ledger, entry, &mut self.findings, place(), body)
            }
            Err(error) => {
                let text = format!("cannot decompress the batch: {error}");
                self.findings.add(Kind::Corrupt, 1, place(), text);
                false
            }
        };
        let placed = self.placed(entry, prefix, place);
        self.enter(index, entry, count, in_order && whole && placed);
    }

    /// Judges each record of a batch as a batch of its own; see [`Ledger::by_record`].
    fn single_records(&mut self, at: &At<'_>, prefix: &BatchPrefix, bytes: &[u8]) {
        let half = batch::client_half(bytes);
        let Ok(body) = codec::decompress(&half, &bytes[BATCH_HEADER..]) else {
            let text = "cannot decompress the batch";
            return self.findings.add(Kind::Corrupt, 1, at.place(), text);
        };
        let ledger = self.ledger;
        for (record, offset) in record::read_body(&half, &body).zip(prefix.base_offset.0..) {
            let stamp = record
                .ok()
                .and_then(|it| ledger.payload.read(it.key, it.value).ok());
            let Some(stamp) = stamp.filter(|stamp| stamp.run == ledger.run) else {
                self.foreign += 1;
                continue;
            };
            let place = || {
                at.place()
                    .offset(offset)
                    .record(stamp.producer, stamp.sequence)
            };
            let Some((index, entry)) = self.unseen(stamp.producer, stamp.sequence, 1, place) else {
                continue;
            };
            let alone = BatchPrefix {
                base_offset: Offset(offset),
                record_count: 1,
                ..*prefix
            };
            let in_order = self.in_order(&entry, place);
            let placed = self.placed(&entry, &alone, place);
            self.enter(index, &entry, 1, in_order && placed);
        }
    }

    /// The index in `seen` and the entry of a batch; in a ledger by record, of one record.
    fn find(&self, producer: u32, first: u32) -> Option<(usize, Entry)> {
        let ledger = self.ledger;
        if !ledger.by_record {
            let index = ledger.find(producer, first)?;
            return Some((index, ledger.entries[index]));
        }
        let index = ledger.find_holder(producer, first)?;
        let entry = &ledger.entries[index];
        let number = first - entry.first;
        Some((self.starts[index] + number as usize, entry.record(number)))
    }

    /// Like `find`, but a batch that is unknown or repeated is a finding.
    fn unseen(
        &mut self,
        producer: u32,
        first: u32,
        count: u64,
        place: impl Fn() -> Location,
    ) -> Option<(usize, Entry)> {
        let Some((index, entry)) = self.find(producer, first) else {
            let text = format!("a batch of {count} records that this run never sent");
            self.findings.add(Kind::Unexpected, count, place(), text);
            return None;
        };
        if self.seen[index] != Seen::No {
            let text = format!("a batch of {count} records that is there already");
            self.findings.add(Kind::Duplicated, count, place(), text);
            self.mark_wrong(index, &entry);
            return None;
        }
        Some((index, entry))
    }

    /// Counts a batch of the ledger that was found with `count` records.
    fn enter(&mut self, index: usize, entry: &Entry, count: u64, right: bool) {
        self.seen[index] = if right { Seen::Proven } else { Seen::Wrong };
        match entry.state {
            State::Acked(_) if right => self.checked += u64::from(entry.count),
            State::Unknown(_) => self.unknown_present += count,
            _ => {}
        }
    }

    /// Whether the batch follows its producer's earlier batches.
    fn in_order(&mut self, entry: &Entry, place: impl Fn() -> Location) -> bool {
        let next = self.next.entry(entry.producer).or_default();
        let first = u64::from(entry.first);
        let in_order = first >= *next;
        if !in_order {
            let text = format!("the batch comes after record {} of its producer", *next - 1);
            let count = u64::from(entry.count);
            self.findings.add(Kind::Reordered, count, place(), text);
        }
        *next = (*next).max(first + u64::from(entry.count));
        in_order
    }

    /// Whether the batch's log and offset agree with its outcome in the ledger.
    fn placed(
        &mut self,
        entry: &Entry,
        prefix: &BatchPrefix,
        place: impl Fn() -> Location,
    ) -> bool {
        let count = u64::from(prefix.record_count);
        let (kind, text) = match entry.state {
            _ if prefix.log != entry.log && entry.log.shard != ANY_SHARD => {
                let text = format!("a batch that was sent to log {}", entry.log);
                (Kind::Displaced, text)
            }
            State::Acked(offset) if offset != prefix.base_offset => {
                let text = format!("a batch that was acknowledged at offset {offset}");
                (Kind::Displaced, text)
            }
            State::Failed(code) => {
                let code = millrace_wire::code::Code::from_number(code);
                let name = code.map_or("an error", |code| code.name());
                (
                    Kind::Unexpected,
                    format!("a batch that was refused with {name}"),
                )
            }
            State::Acked(_) | State::Unknown(_) => return true,
        };
        self.findings.add(kind, count, place(), text);
        false
    }
}

impl Visitor for Content<'_> {
    fn block(&mut self, file: &Path, position: u64, header: &BlockHeader, bytes: &[u8]) {
        match block::check_batches(bytes, header) {
            Ok(()) => {
                for (start, prefix) in block::batches(bytes, header) {
                    let at = At {
                        file,
                        position,
                        header,
                        start,
                    };
                    self.batch(&at, &prefix, &bytes[start..start + prefix.total_len()]);
                }
            }
            Err(_) => self.diagnose(file, position, header, bytes),
        }
        if block::check_padding(bytes, header) == Err(BlockError::Padding) {
            let place = Location::file(file).at(position).block(header.block.0);
            let text = "a byte of the padding is not zero";
            self.findings.add(Kind::Corrupt, 1, place, text);
        }
    }

    fn damage(&mut self, damage: Damage) {
        let place = Location::file(&damage.file).at(damage.position);
        let place = place.block(damage.block.0).offset(damage.lost.start);
        self.findings.add(Kind::Corrupt, 1, place, damage.text);
        self.lose(damage.lost);
    }
}
