//! Records inside a batch's body. Only clients decode them; replication treats the body as opaque.
//!
//! ```text
//! offset size field
//!      0    4 len           bytes of the record behind this field
//!      4    8 timestamp     microseconds since the Unix epoch
//!     12    2 key_len
//!     14    2 label_count
//!     16    4 value_len
//!     20      key, then per label: name_len u16, value_len u16, name, value; then the value
//! ```
//!
//! That is the *fixed* encoding. In a *compact* batch, the shorter head of `compact.rs` replaces
//! the first 20 bytes. [`read_body`] reads both, without allocation.
//!
//! Records follow one another without gaps. The encoder refuses a value that does not fit its
//! field, and never shortens it. The encoder also counts the records it encodes, so tests can check
//! that a node encodes none.

use super::batch::{self, ClientHalf};
use super::bytes::{put, u16_at, u32_at, u64_at};
use super::compact::Head;
use crate::limits::{BATCH_HEADER, BLOCK_HEADER, WRITE_WINDOW};
use core::cell::Cell;
use core::sync::atomic::{AtomicU64, Ordering};

/// Bytes of a record before its key: exactly in the fixed encoding, at most in the compact one.
pub const HEADER: usize = 20;

/// Maximum bytes of a key, label name or label value, and maximum labels per record.
pub const FIELD_MAX: usize = u16::MAX as usize;

/// Maximum size of a batch, header included, so that it fits into a block. A cluster's
/// `max_batch_bytes` is lower.
pub const BATCH_MAX: usize = WRITE_WINDOW as usize - BLOCK_HEADER;

static ENCODED: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static IS_COUNTED: Cell<bool> = const { Cell::new(true) };
}

/// Records in all batches that this process has finished.
pub fn records_encoded() -> u64 {
    ENCODED.load(Ordering::Relaxed)
}

/// Leaves this thread out of [`records_encoded`], because it is a client within a node's process.
#[doc(hidden)]
pub fn stop_counting_this_thread() {
    IS_COUNTED.set(false);
}

/// One record, borrowed from its batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// Record time, microseconds since the Unix epoch.
    pub timestamp: u64,
    /// The record's key; empty in a log without keys.
    pub key: &'a [u8],
    /// Encoded labels: read them with [`Record::labels`].
    labels: Labels<'a>,
    /// The payload: arbitrary bytes.
    pub value: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Labels<'a> {
    count: u16,
    bytes: &'a [u8],
}

/// The input is not a valid record, or a record is too large for a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordError;

impl<'a> Record<'a> {
    /// A record with a value and nothing else.
    pub fn new(timestamp: u64, value: &'a [u8]) -> Record<'a> {
        Record {
            timestamp,
            key: &[],
            labels: Labels {
                count: 0,
                bytes: &[],
            },
            value,
        }
    }

    /// The same record under a key.
    pub fn with_key(self, key: &'a [u8]) -> Record<'a> {
        Record { key, ..self }
    }

    /// Its size in the fixed encoding, bytes. In a compact batch it takes at most as many.
    #[inline]
    pub fn encoded_len(&self) -> usize {
        HEADER + self.key.len() + self.labels.bytes.len() + self.value.len()
    }

    /// Whether it deletes its key from a compacted stream.
    #[inline]
    pub fn is_delete(&self) -> bool {
        self.value.is_empty() && super::form::is_delete(self.key, self.labels().last(), self.value)
    }

    /// The name and value of each label, in the order in which they were written.
    pub fn labels(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let mut rest = self.labels.bytes;
        (0..self.labels.count).map_while(move |_| {
            let (head, tail) = take_label(rest)?;
            rest = tail;
            Some(head)
        })
    }
}

type Label<'a> = (&'a [u8], &'a [u8]);

fn take_label(bytes: &[u8]) -> Option<(Label<'_>, &[u8])> {
    if bytes.len() < 4 {
        return None;
    }
    let name_len = usize::from(u16_at(bytes, 0));
    let value_len = usize::from(u16_at(bytes, 2));
    let (name, rest) = bytes[4..].split_at_checked(name_len)?;
    let (value, rest) = rest.split_at_checked(value_len)?;
    Some(((name, value), rest))
}

/// Splits `count` labels off the front of `bytes`.
#[inline(always)]
fn take_labels(bytes: &[u8], count: u16) -> Option<(Labels<'_>, &[u8])> {
    let mut rest = bytes;
    for _ in 0..count {
        rest = take_label(rest)?.1;
    }
    let bytes = &bytes[..bytes.len() - rest.len()];
    Some((Labels { count, bytes }, rest))
}

/// Reads the record at the start of `bytes`, in the fixed encoding; returns it and what follows.
#[inline(always)]
pub fn read(bytes: &[u8]) -> Result<(Record<'_>, &[u8]), RecordError> {
    if bytes.len() < HEADER {
        return Err(RecordError);
    }
    let len = u32_at(bytes, 0) as usize;
    let (body, rest) = bytes[4..].split_at_checked(len).ok_or(RecordError)?;
    if body.len() < HEADER - 4 {
        return Err(RecordError);
    }
    let key_len = usize::from(u16_at(body, 8));
    let count = u16_at(body, 10);
    let value_len = u32_at(body, 12) as usize;
    let (key, tail) = body[HEADER - 4..]
        .split_at_checked(key_len)
        .ok_or(RecordError)?;
    let (labels, value) = take_labels(tail, count).ok_or(RecordError)?;
    if value.len() != value_len {
        return Err(RecordError);
    }
    Ok((
        Record {
            timestamp: u64_at(body, 0),
            key,
            labels,
            value,
        },
        rest,
    ))
}

/// Like [`read`], for a compact record that follows a record of time `previous_us`.
#[inline(always)]
fn read_compact(mut bytes: &[u8], previous_us: u64) -> Option<(Record<'_>, &[u8])> {
    let head = Head::take(&mut bytes)?;
    let (key, rest) = bytes.split_at_checked(head.key_len.into())?;
    let (labels, rest) = take_labels(rest, head.label_count)?;
    let (value, rest) = rest.split_at_checked(head.value_len as usize)?;
    let record = Record {
        timestamp: previous_us.wrapping_add(head.step_us),
        key,
        labels,
        value,
    };
    Some((record, rest))
}

/// Like [`read_body`], for a body that is known to have the fixed encoding.
pub fn read_all(body: &[u8]) -> impl Iterator<Item = Result<Record<'_>, RecordError>> {
    read_body(&ClientHalf::default(), body)
}

/// The records of an uncompressed body, in the encoding that its batch's header names.
pub fn read_body<'a>(half: &ClientHalf, body: &'a [u8]) -> Records<'a> {
    Records {
        rest: body,
        is_compact: half.flags & batch::FLAG_COMPACT != 0,
        previous_us: half.base_timestamp,
    }
}

/// The records of a body, in order. Ends after the first that does not parse.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    rest: &'a [u8],
    is_compact: bool,
    previous_us: u64,
}

impl<'a> Records<'a> {
    /// The bytes that are not read yet.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Record<'a>, RecordError>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        let bytes = core::mem::take(&mut self.rest);
        if bytes.is_empty() {
            return None;
        }
        let found = if self.is_compact {
            read_compact(bytes, self.previous_us).ok_or(RecordError)
        } else {
            read(bytes)
        };
        Some(found.map(|(record, rest)| {
            (self.rest, self.previous_us) = (rest, record.timestamp);
            record
        }))
    }
}

/// Whether the labels, and their number, are within [`FIELD_MAX`].
pub fn labels_fit<L: AsRef<[u8]>>(labels: &[(L, L)]) -> bool {
    let is_short = |field: &L| field.as_ref().len() <= FIELD_MAX;
    labels.len() <= FIELD_MAX && labels.iter().all(|it| is_short(&it.0) && is_short(&it.1))
}

/// The encoded size of labels, bytes.
pub fn labels_len<L: AsRef<[u8]>>(labels: &[(L, L)]) -> usize {
    let len = |(name, value): &(L, L)| 4 + name.as_ref().len() + value.as_ref().len();
    labels.iter().map(len).sum()
}

/// Makes one batch out of records: the only place where records are ever encoded.
#[derive(Clone, Debug)]
pub struct BatchBuilder {
    bytes: Vec<u8>,
    half: ClientHalf,
    /// Time of the last record.
    previous_us: u64,
}

impl Default for BatchBuilder {
    fn default() -> BatchBuilder {
        BatchBuilder::new()
    }
}

impl BatchBuilder {
    /// An empty batch.
    pub fn new() -> BatchBuilder {
        BatchBuilder::with_capacity(BATCH_HEADER)
    }

    /// An empty batch that holds `bytes` bytes, header included, without reallocating.
    pub fn with_capacity(bytes: usize) -> BatchBuilder {
        let mut bytes = Vec::with_capacity(bytes.max(BATCH_HEADER));
        bytes.resize(BATCH_HEADER, 0);
        BatchBuilder {
            bytes,
            half: ClientHalf::default(),
            previous_us: 0,
        }
    }

    /// Sets the producer's id and epoch, and the sequence number of the batch's first record.
    pub fn producer(&mut self, id: u64, epoch: u16, base_sequence: u32) -> &mut BatchBuilder {
        self.half.producer_id = id;
        self.half.producer_epoch = epoch;
        self.half.base_sequence = base_sequence;
        self
    }

    /// Makes this a batch of label updates. Each record identifies an earlier record by key and
    /// time, and carries the labels to change.
    pub fn update(&mut self) -> &mut BatchBuilder {
        self.half.flags |= batch::FLAG_UPDATE;
        self
    }

    /// Makes this a compact batch. Older readers cannot read one, so use it only for a cluster that
    /// has finalized `Capability::CompactRecords`. Panics if the batch already has records.
    pub fn compact(&mut self) -> &mut BatchBuilder {
        assert!(self.is_empty(), "a batch has one encoding");
        self.half.flags |= batch::FLAG_COMPACT;
        self
    }

    /// Adds a record. Panics on one that [`BatchBuilder::try_push`] refuses.
    pub fn push(&mut self, record: &Record<'_>) {
        self.push_labelled(record, &[]);
    }

    /// Adds a record, using `labels` instead of the record's own labels. Panics if
    /// [`BatchBuilder::try_push`] would refuse the record.
    pub fn push_labelled(&mut self, record: &Record<'_>, labels: &[(&[u8], &[u8])]) {
        let pushed = self.try_push(record, labels);
        assert_eq!(pushed, Ok(()), "above FIELD_MAX or BATCH_MAX");
    }

    /// Adds a record, using `labels` instead of the record's own labels. Fails and adds nothing if
    /// the key, the labels or the label count exceed [`FIELD_MAX`], or if the batch would exceed
    /// [`BATCH_MAX`].
    pub fn try_push(
        &mut self,
        record: &Record<'_>,
        labels: &[(&[u8], &[u8])],
    ) -> Result<(), RecordError> {
        self.try_push_with(record, labels)
    }

    /// Like [`BatchBuilder::try_push`], for labels of any type.
    #[inline]
    pub fn try_push_with<L: AsRef<[u8]>>(
        &mut self,
        record: &Record<'_>,
        labels: &[(L, L)],
    ) -> Result<(), RecordError> {
        if !labels_fit(labels) {
            return Err(RecordError);
        }
        self.put_head_and_key(record, labels.len() as u16, labels_len(labels))?;
        for (name, value) in labels {
            let (name, value) = (name.as_ref(), value.as_ref());
            self.bytes.extend((name.len() as u16).to_le_bytes());
            self.bytes.extend((value.len() as u16).to_le_bytes());
            self.bytes.extend_from_slice(name);
            self.bytes.extend_from_slice(value);
        }
        self.bytes.extend_from_slice(record.value);
        Ok(())
    }

    /// Adds a record with its own labels. Fails like [`BatchBuilder::try_push`].
    #[inline(always)]
    pub fn try_copy(&mut self, record: &Record<'_>) -> Result<(), RecordError> {
        let Labels { count, bytes } = record.labels;
        self.put_head_and_key(record, count, bytes.len())?;
        if count > 0 {
            self.bytes.extend_from_slice(bytes);
        }
        self.bytes.extend_from_slice(record.value);
        Ok(())
    }

    /// Begins a record and counts it, unless it is too large.
    #[inline(always)]
    fn put_head_and_key(
        &mut self,
        record: &Record<'_>,
        label_count: u16,
        labels_len: usize,
    ) -> Result<(), RecordError> {
        let key_len = u16::try_from(record.key.len()).map_err(|_| RecordError)?;
        let len = HEADER + record.key.len() + labels_len + record.value.len();
        if self.bytes.len() + len > BATCH_MAX {
            return Err(RecordError);
        }
        let value_len = record.value.len() as u32;
        self.begin_at(record.timestamp);
        if self.is_compact() {
            let head = Head {
                value_len,
                step_us: record.timestamp.wrapping_sub(self.previous_us),
                key_len,
                label_count,
            };
            head.put(&mut self.bytes);
        } else {
            let mut header = [0; HEADER];
            put(&mut header, 0, &(len as u32 - 4).to_le_bytes());
            put(&mut header, 4, &record.timestamp.to_le_bytes());
            put(&mut header, 12, &key_len.to_le_bytes());
            put(&mut header, 14, &label_count.to_le_bytes());
            put(&mut header, 16, &value_len.to_le_bytes());
            self.bytes.extend_from_slice(&header);
        }
        self.previous_us = record.timestamp;
        self.half.max_timestamp = self.half.max_timestamp.max(record.timestamp);
        self.half.record_count += 1;
        if key_len > 0 {
            self.bytes.extend_from_slice(record.key);
            self.half.flags |= batch::FLAG_KEYED;
        }
        if label_count > 0 {
            self.half.flags |= batch::FLAG_LABELS;
        }
        Ok(())
    }

    /// A batch's base time is that of its first record.
    #[inline]
    fn begin_at(&mut self, timestamp: u64) {
        if self.is_empty() {
            (self.half.base_timestamp, self.previous_us) = (timestamp, timestamp);
        }
    }

    /// Adds all records of `other` with one copy. They take less than `other.len()` bytes. Panics
    /// if `other` is empty or has the other encoding, or if the batch exceeds [`BATCH_MAX`].
    pub fn append(&mut self, other: &BatchBuilder) {
        assert!(!other.is_empty() && self.is_compact() == other.is_compact());
        self.begin_at(other.half.base_timestamp);
        let mut body = &other.bytes[BATCH_HEADER..];
        if self.is_compact() {
            let mut head = Head::take(&mut body).expect("a builder wrote it");
            head.step_us = other.half.base_timestamp.wrapping_sub(self.previous_us);
            head.put(&mut self.bytes);
        }
        self.bytes.extend_from_slice(body);
        assert!(self.bytes.len() <= BATCH_MAX);
        self.previous_us = other.previous_us;
        self.half.max_timestamp = self.half.max_timestamp.max(other.half.max_timestamp);
        self.half.record_count += other.half.record_count;
        self.half.flags |= other.half.flags;
    }

    /// Gives all records this time. Panics unless all were added with the time 0.
    pub fn stamp(&mut self, timestamp: u64) {
        assert_eq!(self.half.max_timestamp, 0, "a record has a time already");
        self.shift(timestamp);
    }

    /// Makes the time of each record later by `us`.
    pub fn shift(&mut self, us: u64) {
        self.previous_us = self.previous_us.wrapping_add(us);
        self.half.base_timestamp += us;
        self.half.max_timestamp += us;
        // Compact records hold only steps from the base time.
        if self.is_compact() {
            return;
        }
        let mut rest = &mut self.bytes[BATCH_HEADER..];
        while let Some(header) = rest.first_chunk_mut::<HEADER>() {
            let timestamp = u64_at(header, 4) + us;
            put(header, 4, &timestamp.to_le_bytes());
            let len = 4 + u32_at(header, 0) as usize;
            rest = &mut rest[len..];
        }
    }

    /// Removes all records. The encoding and the memory stay.
    pub fn clear(&mut self) {
        self.bytes.truncate(BATCH_HEADER);
        self.half = ClientHalf {
            flags: self.half.flags & batch::FLAG_COMPACT,
            ..ClientHalf::default()
        };
    }

    /// Reads the records that were added.
    pub fn records(&self) -> Records<'_> {
        read_body(&self.half, &self.bytes[BATCH_HEADER..])
    }

    /// Whether the batch has the compact encoding.
    #[inline]
    pub fn is_compact(&self) -> bool {
        self.half.flags & batch::FLAG_COMPACT != 0
    }

    /// Bytes that the batch can hold without reallocating, header included.
    pub fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// Records so far.
    pub fn record_count(&self) -> u32 {
        self.half.record_count
    }

    /// Bytes of the batch so far, header included.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether no record was added.
    pub fn is_empty(&self) -> bool {
        self.half.record_count == 0
    }

    /// The finished batch: the client's half of the header, its CRC and the body.
    pub fn finish(mut self) -> Vec<u8> {
        let stored = self.bytes.len() - BATCH_HEADER;
        self.half.stored_len = stored as u32;
        self.half.raw_len = stored as u32;
        batch::write_client_half(&mut self.bytes, &self.half);
        if IS_COUNTED.get() {
            ENCODED.fetch_add(self.half.record_count.into(), Ordering::Relaxed);
        }
        self.bytes
    }
}

#[cfg(test)]
pub(super) mod tests {
    //! Tests of the record encoding: golden bytes, round trips, malformed input, and size limits.

    use super::*;
    use crate::golden;
    use proptest::prelude::*;

    const GOLDEN: &str = include_str!("../../../tests/data/wire/records.txt");

    type Labels = [(&'static [u8], &'static [u8])];
    const GOLDEN_LABELS: &Labels = &[(b"unit", b"K"), (b"", &[0xff, 0])];

    fn golden_bytes() -> Vec<u8> {
        golden::unhex(&golden::lines(GOLDEN).flatten().collect::<Vec<_>>())
    }

    fn golden_records() -> [Record<'static>; 2] {
        [
            Record::new(0x0102_0304_0506_0708, &[0, 0x7f, 0x80, 0xff]).with_key(b"key"),
            Record::new(0x1112_1314_1516_1718, &[]),
        ]
    }

    /// A record as plain values: timestamp, key, labels, value.
    pub(crate) type Plain = (u64, Vec<u8>, Vec<(Vec<u8>, Vec<u8>)>, Vec<u8>);

    pub(crate) fn plain(record: &Record<'_>) -> Plain {
        let labels = record
            .labels()
            .map(|(name, value)| (name.to_vec(), value.to_vec()));
        let (key, value) = (record.key.to_vec(), record.value.to_vec());
        (record.timestamp, key, labels.collect(), value)
    }

    fn read_plain(body: &[u8]) -> Option<Vec<Plain>> {
        read_all(body).map(|one| Some(plain(&one.ok()?))).collect()
    }

    pub(crate) fn push_all(builder: &mut BatchBuilder, records: &[Plain]) {
        for (timestamp, key, labels, value) in records {
            let labels: Vec<_> = labels.iter().map(|(n, v)| (&n[..], &v[..])).collect();
            builder.push_labelled(&Record::new(*timestamp, value).with_key(key), &labels);
        }
    }

    fn builder_with(records: &[Plain]) -> BatchBuilder {
        let mut builder = BatchBuilder::new();
        push_all(&mut builder, records);
        builder
    }

    /// What a client puts in comes out, byte for byte, and the header counts it.
    #[test]
    fn golden_bytes_are_written_and_read() {
        let [first, second] = golden_records();
        let mut builder = BatchBuilder::new();
        builder.producer(7, 8, 9);
        builder.push_labelled(&first, GOLDEN_LABELS);
        builder.push(&second);
        assert_eq!(builder.record_count(), 2);
        assert_eq!(builder.len(), BATCH_HEADER + golden_bytes().len());
        let batch = builder.finish();
        assert_eq!(batch[BATCH_HEADER..], golden_bytes());
        let half = batch::check_from_client(&batch).expect("a batch");
        let expected = ClientHalf {
            record_count: 2,
            stored_len: 62,
            raw_len: 62,
            base_timestamp: first.timestamp,
            max_timestamp: second.timestamp,
            producer_id: 7,
            producer_epoch: 8,
            flags: batch::FLAG_KEYED | batch::FLAG_LABELS,
            base_sequence: 9,
        };
        assert_eq!(half, expected);

        let found: Vec<_> = read_all(&batch[BATCH_HEADER..])
            .collect::<Result<_, _>>()
            .expect("records");
        assert_eq!(found[0].key, first.key);
        assert_eq!(found[0].value, first.value);
        assert_eq!(found[0].labels().collect::<Vec<_>>(), GOLDEN_LABELS);
        assert_eq!(found[1], second);
        assert_eq!(found.len(), 2);
    }

    #[test]
    fn a_flipped_golden_bit_shows() {
        let value = read_plain(&golden_bytes()).expect("records");
        golden::assert_flips_show(&golden_bytes(), &value, read_plain);
    }

    #[test]
    fn cut_off_records_are_refused() {
        let golden = golden_bytes();
        for len in 0..golden.len() {
            let whole = [0, 42].contains(&len);
            assert_eq!(read_plain(&golden[..len]).is_some(), whole, "{len} bytes");
        }
        let mut ended = read_all(&golden[..50]);
        assert!(ended.by_ref().any(|one| one.is_err()));
        assert_eq!(ended.next(), None, "nothing follows what does not parse");
    }

    /// All zeros and all ones are never a valid record.
    #[test]
    fn blank_and_erased_bytes_are_no_record() {
        for len in 0..64 {
            assert_eq!(read(&vec![0; len]), Err(RecordError));
            assert_eq!(read(&vec![0xff; len]), Err(RecordError));
        }
    }

    #[test]
    fn lengths_that_contradict_each_other_are_refused() {
        for (what, at, with) in [
            ("len below the header", 0, 15),
            ("len past the bytes", 3, 1),
            ("key past the record", 12, 0xff),
            ("labels that are not there", 14, 3),
            ("labels not counted", 14, 1),
            ("value past the record", 18, 1),
            ("value into the labels", 16, 5),
            ("value too short", 16, 3),
            ("label past the record", 24, 0xff),
        ] {
            let bytes = golden::patched(&golden_bytes(), at..at + 1, &[with]);
            assert_eq!(read(&bytes).err(), Some(RecordError), "{what}");
        }
    }

    #[test]
    fn what_does_not_fit_is_refused_whole() {
        let long = vec![0; FIELD_MAX + 1];
        let most = &long[..FIELD_MAX];
        let value = vec![0; BATCH_MAX - BATCH_HEADER - HEADER];
        let record = Record::new(1, b"v");
        let mut builder = BatchBuilder::new();
        assert_eq!(
            builder.try_push(&record.with_key(&long), &[]),
            Err(RecordError)
        );
        assert_eq!(builder.try_push(&record, &[(&long, b"")]), Err(RecordError));
        assert_eq!(builder.try_push(&record, &[(b"", &long)]), Err(RecordError));
        let labels: Vec<(&[u8], &[u8])> = vec![(b"", b""); FIELD_MAX + 1];
        assert_eq!(builder.try_push(&record, &labels), Err(RecordError));
        let larger = [&value[..], &[0]].concat();
        assert_eq!(
            builder.try_push(&Record::new(1, &larger), &[]),
            Err(RecordError)
        );
        assert!(builder.is_empty());
        assert_eq!(builder.len(), BATCH_HEADER);

        let full = BatchBuilder::new().try_push(&Record::new(1, &value), &[]);
        assert_eq!(full, Ok(()), "as large as a batch can be");
        assert_eq!(
            builder.try_push(&record.with_key(most), &[(most, most)]),
            Ok(())
        );
        assert_eq!(builder.try_push(&record, &labels[..FIELD_MAX]), Ok(()));
        let batch = builder.finish();
        let found: Vec<_> = read_all(&batch[BATCH_HEADER..])
            .map(|one| one.expect("a record"))
            .collect();
        assert_eq!(found[0].key, most);
        assert_eq!(found[0].labels().next(), Some((most, most)));
        assert_eq!(found[1].labels().count(), FIELD_MAX);
    }

    #[test]
    #[should_panic(expected = "above FIELD_MAX")]
    fn a_key_that_does_not_fit_is_never_cut_short() {
        BatchBuilder::new().push(&Record::new(1, b"").with_key(&vec![0; FIELD_MAX + 1]));
    }

    #[test]
    fn encoding_is_counted() {
        let before = records_encoded();
        builder_with(&[(1, vec![], vec![], vec![]), (2, vec![], vec![], vec![])]).finish();
        assert!(records_encoded() >= before + 2);
    }

    pub(crate) fn bytes_up_to(len: usize) -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(any::<u8>(), 0..len)
    }

    pub(crate) fn records() -> impl Strategy<Value = Vec<Plain>> {
        let labels = prop::collection::vec((bytes_up_to(9), bytes_up_to(9)), 0..4);
        let record = (any::<u64>(), bytes_up_to(20), labels, bytes_up_to(50));
        prop::collection::vec(record, 1..8)
    }

    proptest! {
        #[test]
        fn records_round_trip(records in records()) {
            let batch = builder_with(&records).finish();
            let half = batch::check_from_client(&batch).expect("a batch");
            prop_assert_eq!(half.record_count as usize, records.len());
            prop_assert_eq!(half.base_timestamp, records[0].0);
            prop_assert_eq!(Some(half.max_timestamp), records.iter().map(|record| record.0).max());
            let keyed = records.iter().any(|record| !record.1.is_empty());
            prop_assert_eq!(half.flags & batch::FLAG_KEYED != 0, keyed);
            let labelled = records.iter().any(|record| !record.2.is_empty());
            prop_assert_eq!(half.flags & batch::FLAG_LABELS != 0, labelled);
            prop_assert_eq!(read_plain(&batch[BATCH_HEADER..]), Some(records));
        }

        #[test]
        fn arbitrary_bytes_do_no_harm(bytes in bytes_up_to(200)) {
            let found = read_all(&bytes).filter(Result::is_ok).count();
            prop_assert!(found * HEADER <= bytes.len());
        }

        /// Any modified body that still parses round-trips to the same bytes.
        #[test]
        fn changed_bodies_do_no_harm(noise in bytes_up_to(8), at in 0..62_usize) {
            let mut bytes = golden_bytes();
            let end = (at + noise.len()).min(bytes.len());
            bytes[at..end].copy_from_slice(&noise[..end - at]);
            if let Some(found) = read_plain(&bytes) {
                prop_assert_eq!(&builder_with(&found).finish()[BATCH_HEADER..], &bytes[..]);
            }
        }
    }
}
