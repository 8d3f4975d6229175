//! Checks a producer's Kafka batch, and makes one of our batches from it.
//!
//! Producer, epoch and sequence pass unchanged, so the log detects retries. A split batch would
//! break that. So a batch is compressed if it came so, or would not fit otherwise.

use super::{AFTER_CRC, AFTER_LENGTH, HEADER, MAGIC, NO_TIME, codecs, crc};
use crate::errors::{Error, Refusal};
use crate::fields::Reader;
use crate::limits::{KEPT_UNPACKED_BYTES, UNPACKED_BYTES};
use millrace_client::codec::{Codec, Packer};
use millrace_wire::form::{self, Form};
use millrace_wire::limits::BATCH_HEADER;
use millrace_wire::record::{self, BatchBuilder, FIELD_MAX, Record};
use millrace_wire::types::ShardId;

const CODEC_BITS: i16 = 7;

const IS_TRANSACTIONAL: i16 = 1 << 4;
const IS_CONTROL: i16 = 1 << 5;
/// The first version of Produce that may carry zstd.
const ZSTD_VERSION: i16 = 7;

/// What the cluster takes.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// Whether it is finalized for compact records.
    pub is_compact: bool,
    /// Its largest batch.
    pub batch_bytes: usize,
    /// What the topic asks for.
    pub rules: Rules,
    /// The node's clock.
    pub now_ms: u64,
}

impl Target {
    /// A topic without settings, which takes any batch.
    pub const PLAIN: Target = Target {
        is_compact: false,
        batch_bytes: UNPACKED_BYTES,
        rules: Rules {
            needs_keys: false,
            has_append_time: false,
            batch_bytes: None,
            earlier_ms: None,
            later_ms: None,
        },
        now_ms: 0,
    };
}

/// What a topic's settings ask of its batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// It is compacted.
    pub needs_keys: bool,
    /// The node's clock replaces the records' times.
    pub has_append_time: bool,
    /// The largest batch, as Kafka's clients send it.
    pub batch_bytes: Option<u64>,
    /// How far a record's time may lie before the node's clock.
    pub earlier_ms: Option<u64>,
    /// How far it may lie after that clock.
    pub later_ms: Option<u64>,
}

/// The producer, its epoch and the first sequence of a Kafka batch, if it names them.
pub fn sender_of(batch: &[u8]) -> Option<(u64, u16, u32)> {
    let (.., header) = read_header(&mut Reader(batch))?;
    let id = u64::try_from(header.producer).ok()?;
    Some((id, header.epoch as u16, header.sequence as u32))
}

/// The buffers of one thread.
pub struct Translator {
    unpacked: Vec<u8>,
    packer: Packer,
}

impl Default for Translator {
    fn default() -> Translator {
        Translator {
            unpacked: Vec::new(),
            packer: Packer::new(Codec::Zstd),
        }
    }
}

struct Header {
    base_offset: i64,
    attributes: i16,
    last_step: i32,
    base_time: i64,
    producer: i64,
    epoch: i16,
    sequence: i32,
    count: i32,
}

type Label<'a> = (&'a [u8], &'a [u8]);

impl Translator {
    /// Our batch for the records of one partition, in a Produce request of this `version`.
    pub fn translate(
        &mut self,
        batch: &[u8],
        version: i16,
        target: Target,
    ) -> Result<Vec<u8>, Refusal> {
        let ours = self.convert(batch, version, target);
        if self.unpacked.len() > KEPT_UNPACKED_BYTES {
            self.unpacked.clear();
            self.unpacked.shrink_to(KEPT_UNPACKED_BYTES);
        }
        ours
    }

    fn convert(&mut self, batch: &[u8], version: i16, target: Target) -> Result<Vec<u8>, Refusal> {
        let header = checked_header(batch)?;
        if let Some(most) = target
            .rules
            .batch_bytes
            .filter(|it| batch.len() as u64 > *it)
        {
            let why = format!(
                "the topic has max.message.bytes={most}; fix: lower batch.size, or raise it"
            );
            return Err(Refusal::new(Error::MessageTooLarge, why));
        }
        let (codec, mut body) = (header.attributes & CODEC_BITS, &batch[HEADER..]);
        if codec == codecs::ZSTD && version < ZSTD_VERSION {
            return Err(Error::UnsupportedCompressionType.into());
        }
        if codec != 0 {
            codecs::unpack(codec, body, &mut self.unpacked)?;
            body = &self.unpacked;
        }
        let mut ours = build(&header, body, target)?.finish();
        if codec != 0 || ours.len() > target.batch_bytes {
            ours = self.packer.pack(ours, ShardId(0));
            ours.shrink_to_fit();
        }
        if ours.len() > target.batch_bytes {
            return Err(too_large(target.batch_bytes));
        }
        Ok(ours)
    }
}

fn checked_header(batch: &[u8]) -> Result<Header, Refusal> {
    if batch.get(16).is_some_and(|magic| *magic < MAGIC) {
        return Err(invalid("the records have a format from before Kafka 0.11"));
    }
    let mut from = Reader(batch);
    let (len, magic, sum, header) = read_header(&mut from).ok_or(invalid("there is no batch"))?;
    if i64::from(len) != (batch.len() - AFTER_LENGTH) as i64 {
        return Err(invalid("a partition must have exactly one whole batch"));
    }
    if batch.len() > UNPACKED_BYTES {
        return Err(too_large(UNPACKED_BYTES));
    }
    if magic != MAGIC || sum != crc(&batch[AFTER_CRC..]) {
        let why = "the batch's CRC does not match; fix: check the client's memory and network";
        return Err(Refusal::new(Error::CorruptMessage, why));
    }
    if header.attributes & IS_CONTROL != 0 {
        return Err(invalid("clients may not write control batches"));
    }
    if header.attributes & IS_TRANSACTIONAL != 0 {
        return Err(Refusal::of_transactions());
    }

    if header.base_offset != 0 || header.count <= 0 || header.last_step != header.count - 1 {
        return Err(invalid(
            "the batch's offsets do not count its records from 0",
        ));
    }
    if header.producer >= 0 && (header.sequence < 0 || header.epoch < 0) {
        return Err(invalid(
            "the batch has a producer, but no sequence or epoch",
        ));
    }
    Ok(header)
}

fn read_header(from: &mut Reader<'_>) -> Option<(i32, u8, i32, Header)> {
    let (base_offset, len, _leader_epoch) = (from.i64()?, from.i32()?, from.i32()?);
    let (magic, sum, attributes) = (from.byte()?, from.i32()?, from.i16()?);
    let (last_step, base_time, _largest_time) = (from.i32()?, from.i64()?, from.i64()?);
    let header = Header {
        base_offset,
        attributes,
        last_step,
        base_time,
        producer: from.i64()?,
        epoch: from.i16()?,
        sequence: from.i32()?,
        count: from.i32()?,
    };
    Some((len, magic, sum, header))
}

fn build(header: &Header, body: &[u8], target: Target) -> Result<BatchBuilder, Refusal> {
    let Target {
        is_compact,
        rules,
        now_ms,
        ..
    } = target;
    let earliest = rules.earlier_ms.map_or(0, |it| now_ms.saturating_sub(it));
    let allowed = earliest
        ..=rules
            .later_ms
            .map_or(u64::MAX, |it| now_ms.saturating_add(it));
    let heads = (header.count as usize).min(body.len()) * record::HEADER * usize::from(!is_compact);
    let room = (BATCH_HEADER + body.len() + heads).min(UNPACKED_BYTES);
    let mut builder = BatchBuilder::with_capacity(room);
    if is_compact {
        builder.compact();
    }
    if header.producer >= 0 {
        let (id, epoch) = (header.producer as u64, header.epoch as u16);
        builder.producer(id, epoch, header.sequence as u32);
    }
    let (mut from, mut labels) = (Reader(body), Vec::new());
    for index in 0..header.count {
        let mut form = Form::default();
        let read = read_record(&mut from, index, &mut labels, &mut form);
        let (step, key, value) = read.ok_or_else(|| invalid("a record is malformed"))?;
        if rules.needs_keys && key.is_empty() && !form.has_empty_key {
            return Err(invalid(
                "a compacted topic takes no record without a key; fix: give it one",
            ));
        }
        let time = header.base_time.checked_add(step).ok_or_else(bad_time)?;
        let time_ms = match time {
            _ if rules.has_append_time => Some(now_ms),
            NO_TIME => Some(0),
            _ => u64::try_from(time).ok().filter(|it| allowed.contains(it)),
        };
        form.has_append_time = rules.has_append_time && index == 0;
        form.has_no_time = !rules.has_append_time && time == NO_TIME;
        let time_us = time_ms.and_then(|it| it.checked_mul(1000));
        let record = Record::new(time_us.ok_or_else(bad_time)?, value).with_key(key);
        if form.is_plain() && labels.last().is_none_or(|it| it.0 != form::NAME) {
            push(&mut builder, &record, &labels)?;
        } else {
            let words = form.words();
            let with_form = [&labels[..], &[(form::NAME, words.as_bytes())]].concat();
            push(&mut builder, &record, &with_form)?;
        }
    }
    if !from.0.is_empty() {
        return Err(invalid("the batch has more records than it counts"));
    }
    Ok(builder)
}

/// Returns the time step, the key and the value, and fills `labels` and `form`.
#[inline(always)]
fn read_record<'a>(
    from: &mut Reader<'a>,
    index: i32,
    labels: &mut Vec<Label<'a>>,
    form: &mut Form,
) -> Option<(i64, &'a [u8], &'a [u8])> {
    let mut from = Reader(from.field()??);
    let (_attributes, step, offset) = (from.byte()?, from.signed()?, from.signed()?);
    let (key, value) = (from.field()?, from.field()?);
    form.has_empty_key = key.is_some_and(<[u8]>::is_empty);
    form.has_null_value = value.is_none();
    labels.clear();
    for at in 0..u16::try_from(from.signed()?).ok()? {
        let (name, value) = (from.field()??, from.field()?);
        form.null_headers
            .extend(value.is_none().then_some(usize::from(at)));
        labels.push((name, value.unwrap_or_default()));
    }
    let is_whole = offset == i64::from(index) && from.0.is_empty();
    is_whole.then_some((step, key.unwrap_or_default(), value.unwrap_or_default()))
}

#[inline(always)]
fn push(to: &mut BatchBuilder, record: &Record<'_>, labels: &[Label<'_>]) -> Result<(), Refusal> {
    to.try_push(record, labels).map_err(|_| {
        if record.key.len() <= FIELD_MAX && record::labels_fit(labels) {
            return too_large(UNPACKED_BYTES);
        }
        let why = "a key or a header has more than 65,535 bytes; fix: move them into the value";
        Refusal::new(Error::InvalidRecord, why)
    })
}

fn invalid(why: &'static str) -> Refusal {
    Refusal::new(Error::InvalidRecord, why)
}

fn bad_time() -> Refusal {
    let why = "a record's time is out of range; fix: send -1, or milliseconds since 1970 \
               that the topic's settings message.timestamp.* allow";
    Refusal::new(Error::InvalidTimestamp, why)
}

fn too_large(most: usize) -> Refusal {
    let why = format!(
        "the batch has more than {most} bytes; fix: lower batch.size, or raise \
         link.max_batch_bytes on all nodes"
    );
    Refusal::new(Error::MessageTooLarge, why)
}
