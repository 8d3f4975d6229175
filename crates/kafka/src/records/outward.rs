//! Reads our batches from the answer of a core, and writes them in Kafka's format.
//!
//! They leave uncompressed, because some clients unpack only gzip. They name no producer.
//! Offsets without a record are simply left out, as in Kafka's own compacted topics.

use super::{HAS_APPEND_TIME, HEADER, MAGIC, NO_TIME, seal};
use crate::fields::{field_len, put_field, put_signed, signed_len};
use millrace_client::{RecordBatch, codec};
use millrace_wire::batch::{self, ClientHalf};
use millrace_wire::form::{self, Form};
use millrace_wire::record::{self, Record};
use millrace_wire::streams::StreamStart;
use millrace_wire::types::Epoch;
use std::borrow::Cow;

/// The header that marks an update of an earlier record's labels.
const UPDATE: &[u8] = b"millrace-update";

/// The attributes of a batch that ends a transaction.
const ENDS_TRANSACTION: i16 = 1 << 4 | 1 << 5;

/// A batch that fails its CRC, or whose records this version cannot read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damaged;

/// One of our batches, unpacked.
#[derive(Debug)]
pub struct Native<'a> {
    /// The offset of its first record, as the stream's clients count.
    pub offset: u64,
    /// The epoch as the log stores it.
    pub epoch: Epoch,
    /// What its producer has written.
    pub half: ClientHalf,
    body: Cow<'a, [u8]>,
}

/// The batches with records in the answer to a read. It ends after the first damaged one.
pub fn batches(
    mut payload: &[u8],
    start: StreamStart,
) -> impl Iterator<Item = Result<Native<'_>, Damaged>> {
    std::iter::from_fn(move || {
        while !payload.is_empty() {
            let bytes = std::mem::take(&mut payload);
            let checked = batch::check(bytes).ok();
            let Some(prefix) = checked.filter(|it| it.version == batch::VERSION) else {
                return Some(Err(Damaged));
            };
            let (batch, rest) = bytes.split_at(prefix.total_len());
            payload = rest;
            if prefix.record_count > 0 {
                return Some(Native::unsent(batch).map(|it| Native {
                    offset: start.shown_offset(prefix.base_offset).0,
                    epoch: prefix.origin_epoch,
                    ..it
                }));
            }
        }
        None
    })
}

/// A record as Kafka's clients get it.
struct Shown<'a> {
    time: i64,
    has_append_time: bool,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
}

type Header<'a> = (Cow<'a, [u8]>, Option<&'a [u8]>);
type Headers<'a> = Vec<Header<'a>>;

impl<'a> Native<'a> {
    /// A batch that no log has taken yet, so it has no offset and no epoch.
    pub fn unsent(batch: &'a [u8]) -> Result<Native<'a>, Damaged> {
        let half = batch::client_half(batch);
        let stored = &batch[batch.len() - half.stored_len as usize..];
        Ok(Native {
            offset: 0,
            epoch: Epoch(0),
            half,
            body: match half.is_hidden() {
                true => Cow::default(),
                false => codec::decompress(&half, stored).map_err(|_| Damaged)?,
            },
        })
    }

    /// The offset after its last record.
    pub fn end(&self) -> u64 {
        self.offset + u64::from(self.half.record_count)
    }

    /// Its records, each with its offset.
    pub fn records(&self) -> impl Iterator<Item = Result<(u64, Record<'_>), Damaged>> {
        let mut records = record::read_body(&self.half, &self.body);
        let end = if self.half.is_hidden() { 0 } else { self.end() };
        (self.offset..end).map(move |offset| match records.next() {
            Some(Ok(record)) => Ok((offset, record)),
            _ => Err(Damaged),
        })
    }

    /// Whether `other` is this batch again. Some clients give a retry new times.
    pub fn is_repeated_by(&self, other: &Native<'_>) -> bool {
        let same = |pair: (Result<(_, Record<'_>), _>, Result<(_, Record<'_>), _>)| match pair {
            (Ok((_, one)), Ok((_, other))) => {
                (one.key, one.value) == (other.key, other.value) && one.labels().eq(other.labels())
            }
            _ => false,
        };
        let numbers = |half: &ClientHalf| (half.base_sequence, half.record_count);
        numbers(&self.half) == numbers(&other.half) && self.records().zip(other.records()).all(same)
    }

    /// Appends a Kafka batch with the records from the offset `from` on, if there are any.
    pub fn write(&self, from: u64, out: &mut Vec<u8>) -> Result<(), Damaged> {
        let (first, start) = (from.max(self.offset), out.len());
        if first >= self.end() || self.half.is_hidden() {
            return Ok(());
        }
        out.reserve(HEADER + self.body.len() + 8 * self.half.record_count.min(1 << 20) as usize);
        let (mut batch, mut headers) = (Draft::begin(first, self.epoch, out), Vec::new());
        // The attribute gives all records one time, so they must have it.
        let mut append_time = None;
        for found in self.records() {
            let (offset, record) = found.inspect_err(|_| out.truncate(start))?;
            if (self.offset + 1..first).contains(&offset) {
                continue;
            }
            let shown = show(&record, &mut headers);
            let is_dated = offset == self.offset && shown.has_append_time;
            append_time = (is_dated || append_time == Some(shown.time)).then_some(shown.time);
            if offset >= first {
                let is_update = self.half.flags & batch::FLAG_UPDATE != 0;
                batch.add(offset, &shown, &mut headers, is_update, out);
            }
        }
        batch.finish(append_time.map_or(0, |_| HAS_APPEND_TIME), out);
        Ok(())
    }
}

/// Appends one Kafka batch with the first of a snapshot's `batches`, and as many more as belong to
/// its epoch and begin within `bytes`. Returns the others.
pub fn write_kept<'a>(
    batches: &'a [RecordBatch],
    start: StreamStart,
    bytes: usize,
    out: &mut Vec<u8>,
) -> &'a [RecordBatch] {
    let (first, epoch) = (batches[0].first().0, batches[0].epoch);
    let mut batch = Draft::begin(first, start.stored_epoch(epoch).unwrap_or_default(), out);
    let (mut rest, mut headers) = (batches, Vec::new());
    while let [next, others @ ..] = rest
        && next.epoch == epoch
        && i32::try_from(next.end().0 - first).is_ok()
        && (batch.count == 0 || out.len() - batch.start < bytes)
    {
        for (offset, record) in next.records() {
            let shown = show(&record, &mut headers);
            batch.add(offset.0, &shown, &mut headers, next.is_update(), out);
        }
        rest = others;
    }
    batch.finish(0, out);
    rest
}

/// Appends the commit of a transaction that nobody has begun. It leads clients over hidden offsets
/// towards `end`. Its record lies at `offset`, which may be -1.
pub fn write_marker(offset: i64, end: u64, epoch: Epoch, out: &mut Vec<u8>) {
    let commit = Shown {
        time: NO_TIME,
        has_append_time: false,
        // Each begins with its version. The key's 1 means a commit.
        key: Some(&[0, 0, 0, 1]),
        value: Some(&[0; 6]),
    };
    let (first, most) = (offset.cast_unsigned(), i32::MAX as u64);
    let mut batch = Draft::begin(first, epoch, out);
    batch.add(first, &commit, &mut Vec::new(), false, out);
    batch.last = first.wrapping_add((end - 1).wrapping_sub(first).min(most));
    batch.finish(ENDS_TRANSACTION, out);
}

/// A Kafka batch at the end of a buffer, whose header is still to be written.
struct Draft {
    start: usize,
    first: u64,
    last: u64,
    count: i32,
    /// 0 if it is not known.
    epoch: Epoch,
    base_time: Option<i64>,
    largest_time: i64,
}

impl Draft {
    fn begin(first: u64, epoch: Epoch, out: &mut Vec<u8>) -> Draft {
        let start = out.len();
        out.resize(start + HEADER, 0);
        Draft {
            start,
            first,
            last: first,
            count: 0,
            epoch,
            base_time: None,
            largest_time: NO_TIME,
        }
    }

    #[inline(always)]
    fn add(
        &mut self,
        offset: u64,
        shown: &Shown<'_>,
        headers: &mut Headers<'_>,
        is_update: bool,
        out: &mut Vec<u8>,
    ) {
        if is_update {
            headers.push((UPDATE.into(), Some(&[])));
        }
        let step = shown.time - *self.base_time.get_or_insert(shown.time);
        self.largest_time = self.largest_time.max(shown.time);
        (self.last, self.count) = (offset, self.count + 1);
        put_record(out, step, (offset - self.first) as i64, shown, headers);
    }

    fn finish(self, attributes: i16, out: &mut [u8]) {
        let batch = &mut out[self.start..];
        let mut put = |at: usize, field: &[u8]| batch[at..at + field.len()].copy_from_slice(field);
        let epoch = i32::try_from(self.epoch.0).ok().filter(|it| *it > 0);
        put(0, &self.first.to_be_bytes());
        put(12, &epoch.unwrap_or(-1).to_be_bytes());
        put(16, &[MAGIC]);
        put(21, &attributes.to_be_bytes());
        put(
            23,
            &(self.last.wrapping_sub(self.first) as i32).to_be_bytes(),
        );
        put(27, &self.base_time.unwrap_or(NO_TIME).to_be_bytes());
        put(35, &self.largest_time.to_be_bytes());
        // Producer, epoch and sequence are -1.
        put(43, &[0xff; 14]);
        if attributes == ENDS_TRANSACTION {
            // Producer 0 in epoch 0. No batch with records names a producer.
            put(43, &[0; 10]);
        }
        put(57, &self.count.to_be_bytes());
        seal(batch);
    }
}

#[inline(always)]
fn show<'a>(record: &Record<'a>, headers: &mut Headers<'a>) -> Shown<'a> {
    let mut shown = Shown {
        time: (record.timestamp / 1000) as i64,
        has_append_time: false,
        key: Some(record.key).filter(|it| !it.is_empty()),
        value: Some(record.value),
    };
    headers.clear();
    for (name, value) in record.labels() {
        // A name that is not UTF-8 would stop some consumers for good.
        let name = match String::from_utf8_lossy(name) {
            Cow::Borrowed(_) => Cow::Borrowed(name),
            Cow::Owned(replaced) => Cow::Owned(replaced.into_bytes()),
        };
        headers.push((name, Some(value)));
    }
    if let Some(((name, Some(words)), others)) = headers.split_last_mut()
        && **name == *form::NAME
        && let Some(form) = Form::parse(words).filter(|it| fits(it, record, others))
    {
        form.null_headers.iter().for_each(|at| others[*at].1 = None);
        headers.pop();
        shown.has_append_time = form.has_append_time;
        shown.key = shown.key.or(form.has_empty_key.then_some(&[]));
        shown.value = shown.value.filter(|_| !form.has_null_value);
        shown.time = if form.has_no_time {
            NO_TIME
        } else {
            shown.time
        };
    }
    shown
}

/// Whether the form hides nothing. A native producer may have written any label.
fn fits(form: &Form, record: &Record<'_>, headers: &[Header<'_>]) -> bool {
    let is_empty = |at: &usize| headers.get(*at).is_some_and(|it| it.1 == Some(&[]));
    (!form.has_empty_key || record.key.is_empty())
        && (!form.has_null_value || record.value.is_empty())
        && (!form.has_no_time || record.timestamp == 0)
        && form.null_headers.iter().all(is_empty)
}

#[inline(always)]
fn put_record(out: &mut Vec<u8>, time: i64, offset: i64, shown: &Shown<'_>, headers: &Headers<'_>) {
    let of_headers = headers.iter();
    let of_headers = of_headers.map(|(name, value)| field_len(Some(name)) + field_len(*value));
    let numbers = signed_len(time) + signed_len(offset) + signed_len(headers.len() as i64);
    let fields = field_len(shown.key) + field_len(shown.value) + of_headers.sum::<usize>();
    put_signed(out, (1 + numbers + fields) as i64);
    out.push(0);
    put_signed(out, time);
    put_signed(out, offset);
    put_field(out, shown.key);
    put_field(out, shown.value);
    put_signed(out, headers.len() as i64);
    for (name, value) in headers {
        put_field(out, Some(name));
        put_field(out, *value);
    }
}
