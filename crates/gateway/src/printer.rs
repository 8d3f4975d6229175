//! Turns batches into the bytes of an answer, and knows how far it has come. No I/O.
//!
//! A record can take eight times its size as JSON, and a client may stop reading anywhere. So a
//! long record is handed out in parts, and the printer can drop all that it holds at any time. It
//! goes on at the same byte when it gets the batch again.

use super::HttpError;
use crate::lines::json::Shown;
use axum::body::Bytes;
use millrace_client::{Bookmark, RecordBatch};
use millrace_wire::record::Record;
use millrace_wire::types::{Epoch, Offset, ShardId, Tick};

/// Size of the pieces of a streamed body, and how far a record may exceed a size.
pub(super) const PIECE_BYTES: usize = 16 << 10;
/// How much of a long record's text is kept. The rest is printed again.
const KEPT_BYTES: usize = 1 << 20;

/// With more shards, an id would be much longer than most records, so only a piece's last event has
/// one.
const SHARDS_IN_EVERY_ID: usize = 16;

/// How records are printed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Style {
    /// An object for each record, instead of its value.
    pub(super) is_json: bool,
    /// Server-sent events, instead of lines.
    pub(super) is_events: bool,
    /// One event for each piece, with a list of objects.
    pub(super) is_lists: bool,
}

/// The offset after a record, and that record's epoch.
pub(super) type Position = (Offset, Epoch);

pub(super) struct Printer {
    pub(super) style: Style,
    /// Records that may still be printed.
    pub(super) left: u64,
    /// The read of one shard ends before this offset.
    pub(super) end: Option<Offset>,
    /// After the last whole record. At first it is where the read begins, if that is known.
    pub(super) place: Bookmark,
    /// None for all shards.
    shard: Option<ShardId>,
    /// The last event has no id yet.
    owes_id: bool,
    /// The records from that place on.
    batch: Option<RecordBatch>,
    long: Option<Long>,
}

/// The next record, if it goes out in parts.
struct Long {
    /// Identifies the record's batch, because a log may replace records that are not committed.
    batch: (Epoch, Tick),
    sent: usize,
    total: usize,
    /// The record's text from `sent` on, or the start of that text.
    kept: Bytes,
}

/// Prints a record as a JSON object.
pub(super) fn print_object(
    out: &mut Vec<u8>,
    batch: &RecordBatch,
    offset: Offset,
    record: &Record<'_>,
    names_shard: bool,
) {
    let mut object = Shown::new(record, offset.0, batch.is_update()).json();
    (object.epoch, object.shard) = (Some(batch.epoch.0), names_shard.then_some(batch.shard.0));
    object.write(out);
}

impl Style {
    pub(super) fn content_type(self) -> &'static str {
        match (self.is_events, self.is_json) {
            (true, _) => "text/event-stream",
            (false, true) => "application/x-ndjson",
            (false, false) => "text/plain",
        }
    }

    /// Prints a record without the start and the end of its line or event.
    fn print_data(
        self,
        out: &mut Vec<u8>,
        batch: &RecordBatch,
        offset: Offset,
        record: &Record<'_>,
        names_shard: bool,
    ) {
        if self.is_json {
            print_object(out, batch, offset, record, names_shard);
        } else if self.is_events {
            // An event's data has one kind of line end, and each line has its own field.
            let mut before = 0;
            for &byte in record.value {
                match (before, byte) {
                    (b'\r', b'\n') => {}
                    (_, b'\r' | b'\n') => out.extend_from_slice(b"\ndata: "),
                    _ => out.push(byte),
                }
                before = byte;
            }
        } else {
            out.extend_from_slice(record.value);
        }
    }

    /// What stands before and after the data of a line or an event.
    fn frame(self) -> (&'static [u8], &'static [u8]) {
        match (self.is_events, self.is_lists) {
            (_, true) => (b"data: [", b"]\n\n"),
            (true, _) => (b"data: ", b"\n\n"),
            _ => (b"", b"\n"),
        }
    }
}

impl Printer {
    pub(super) fn new(style: Style, left: u64, shard: Option<ShardId>, place: Bookmark) -> Printer {
        Printer {
            style,
            left,
            end: None,
            place,
            shard,
            owes_id: false,
            batch: None,
            long: None,
        }
    }

    /// Whether the read has reached its count or its end.
    pub(super) fn is_over(&self) -> bool {
        let next = self.shard.and_then(|it| self.place.shards.get(&it));
        self.left == 0 || next.is_some_and(|(offset, _)| self.is_beyond(*offset))
    }

    fn is_beyond(&self, offset: Offset) -> bool {
        self.end.is_some_and(|end| offset >= end)
    }

    pub(super) fn wants_batch(&self) -> bool {
        !self.is_over() && self.batch.is_none()
    }

    /// Whether a long record is begun.
    pub(super) fn is_within_record(&self) -> bool {
        self.long.is_some()
    }

    fn after(&self, batch: &RecordBatch, record: Offset) -> Bookmark {
        self.place
            .clone()
            .with(batch.shard, Offset(record.0 + 1), batch.epoch)
    }

    /// The `id` of an event, which is where its reader goes on.
    pub(super) fn id_line(&self) -> String {
        self.id_of(&self.place)
    }

    fn id_of(&self, place: &Bookmark) -> String {
        match self.shard.map(|it| place.shards[&it]) {
            _ if !self.style.is_events => String::new(),
            Some((offset, epoch)) => format!("id: {offset}:{epoch}\n"),
            None => format!("id: {place}\n"),
        }
    }

    /// Gives the last event of a piece its id, if it has none.
    pub(super) fn end_piece(&mut self, out: &mut Vec<u8>) {
        if std::mem::take(&mut self.owes_id) {
            assert_eq!(out.pop(), Some(b'\n'), "an empty line ends the event");
            out.extend(self.id_line().bytes().chain(*b"\n"));
        }
    }

    /// Takes the next batch.
    pub(super) fn give(&mut self, batch: RecordBatch) -> Result<(), HttpError> {
        let is_other = |long: &Long| long.batch != (batch.epoch, batch.tick);
        if self.long.as_ref().is_some_and(is_other) {
            return Err(HttpError::truncated(batch.first().0));
        }
        // A read from a time, or from the log's start, skips records.
        if let Some(shard) = self.shard
            && self
                .place
                .shards
                .get(&shard)
                .is_none_or(|(offset, _)| *offset != batch.first())
        {
            self.place.shards.insert(shard, (batch.first(), Epoch(0)));
        }
        self.batch = Some(batch);
        Ok(())
    }

    /// Frees its memory. The next batch must begin at `place`.
    pub(super) fn forget(&mut self) {
        self.batch = None;
        if let Some(long) = &mut self.long {
            long.kept = Bytes::new();
        }
    }

    /// Prints whole records of the batch until `out` has `most` bytes. Stops at a record that is
    /// far too long for that, and begins it if `out` is empty: [`Printer::part`] has its text.
    pub(super) fn print(&mut self, out: &mut Vec<u8>, most: usize) {
        let Some(batch) = self.batch.take() else {
            return;
        };
        let (mut end, mut data) = (batch.first(), Vec::new());
        for (offset, record) in batch.records() {
            if self.left == 0 || self.is_beyond(offset) || out.len() >= most {
                break;
            }
            // A label update has no value.
            if self.style.is_json || !batch.is_update() {
                data.clear();
                self.style
                    .print_data(&mut data, &batch, offset, &record, self.shard.is_none());
                if self.long.is_some() || out.len() + data.len() > most + PIECE_BYTES {
                    if out.is_empty() {
                        let (id, (start, end)) =
                            (self.id_of(&self.after(&batch, offset)), self.style.frame());
                        self.keep(&batch, &[id.as_bytes(), start, &data, end].concat());
                    }
                    break;
                }
                self.place
                    .shards
                    .insert(batch.shard, (Offset(offset.0 + 1), batch.epoch));
                self.add(out, &data);
                self.left -= 1;
            }
            end = Offset(offset.0 + 1);
        }
        self.advance(batch, end);
    }

    /// Adds the record before `place` to a piece.
    fn add(&mut self, out: &mut Vec<u8>, data: &[u8]) {
        let (mut start, end) = self.style.frame();
        if self.style.is_lists && self.owes_id {
            out.truncate(out.len() - end.len());
            start = b",";
        }
        self.owes_id = self.style.is_lists
            || self.style.is_events && self.place.shards.len() > SHARDS_IN_EVERY_ID;
        if self.style.is_events && !self.owes_id {
            out.extend(self.id_line().bytes());
        }
        for part in [start, data, end] {
            out.extend_from_slice(part);
        }
    }

    fn keep(&mut self, batch: &RecordBatch, text: &[u8]) {
        let sent = self.long.as_ref().map_or(0, |long| long.sent);
        self.long = Some(Long {
            batch: (batch.epoch, batch.tick),
            sent,
            total: text.len(),
            kept: Bytes::copy_from_slice(&text[sent..text.len().min(sent + KEPT_BYTES)]),
        });
    }

    /// The next part of a long record, if [`Printer::print`] has one ready.
    pub(super) fn part(&mut self) -> Option<Vec<u8>> {
        let long = self.long.as_mut().filter(|long| !long.kept.is_empty())?;
        // A copy, so that a client that stalls holds no more than this.
        let part = long
            .kept
            .split_to(PIECE_BYTES.min(long.kept.len()))
            .to_vec();
        long.sent += part.len();
        if long.sent == long.total {
            let batch = self.batch.take().expect("the text is kept with its batch");
            let end = Offset(batch.first().0 + 1);
            (self.long, self.left) = (None, self.left - 1);
            self.advance(batch, end);
        }
        Some(part)
    }

    fn advance(&mut self, mut batch: RecordBatch, end: Offset) {
        if end > batch.first() {
            self.place.shards.insert(batch.shard, (end, batch.epoch));
        }
        if end < batch.end() {
            batch.skip_to(end);
            self.batch = Some(batch);
        }
    }
}
