//! Checks and unpacks the batches of one answer, as far as the reader has room for them.

use super::records::{RecordBatch, tied};
use crate::codec::{self, CodecError};
use crate::event::Failure;
use bytes::Bytes;
use millrace_wire::batch::{self, BatchPrefix, ClientHalf};
use millrace_wire::body::ReadOk;
use millrace_wire::record;
use millrace_wire::streams::StreamStart;
use millrace_wire::types::{Epoch, Offset, ShardId, Tick};
use std::borrow::Cow;

/// How much of an answer the reader can keep.
#[derive(Clone, Copy, Debug)]
pub(super) struct Room {
    /// Unpacked bytes.
    pub bytes: usize,
    /// The first batch is kept even if it is larger.
    pub fits_any_batch: bool,
    /// The payload lives as long as any of its batches, because it holds a turn of the gateway.
    pub keeps_payload: bool,
}

/// What the reader wants of an answer.
pub(super) struct Decoding {
    pub shard: ShardId,
    pub stream: StreamStart,
    pub from: Offset,
    /// No batch from here on is wanted.
    pub until: Offset,
    /// Records are skipped until one has at least this time.
    pub not_before: Option<u64>,
    pub room: Room,
}

pub(super) struct Decoded {
    pub batches: Vec<RecordBatch>,
    pub end: Offset,
    /// Of the last batch that takes offsets.
    pub epoch: Epoch,
    pub tick: Tick,
    /// The bytes of the payload that were used.
    pub packed_bytes: usize,
}

impl Decoding {
    /// None if not even the first batch has room.
    pub fn run(&mut self, ok: &ReadOk, payload: &Bytes) -> Result<Option<Decoded>, Failure> {
        let (mut batches, mut rest, mut end) = (Vec::new(), payload.clone(), None);
        let (mut unpacked, mut last) = (0, None);
        while !rest.is_empty() && end.is_none_or(|end| end < self.until) {
            let offset = end.unwrap_or(self.from).0;
            let damaged = |what| Failure::Damaged { offset, what };
            let mut prefix = batch::check(&rest).map_err(|_| damaged("its CRC is wrong"))?;
            prefix.base_offset = self.stream.shown_offset(prefix.base_offset);
            prefix.origin_epoch = self.stream.shown_epoch(prefix.origin_epoch);
            // Batches without records take no offsets.
            let follows = match end {
                None => prefix.base_offset <= self.from,
                Some(end) => prefix.base_offset == end,
            };
            if !follows {
                return Err(damaged("it does not follow the one before it"));
            }
            let is_wanted = prefix.record_count > 0 && prefix.end_offset() > self.from;
            if is_wanted && prefix.version == batch::VERSION && !is_hidden(&prefix, &rest) {
                let half = batch::client_half(&rest);
                unpacked += half.raw_len.max(half.stored_len) as usize;
                if unpacked > self.room.bytes && last.is_some() {
                    break;
                }
                if unpacked > self.room.bytes && !self.room.fits_any_batch {
                    return Ok(None);
                }
            }
            let whole = rest.split_to(prefix.total_len());
            end = Some(prefix.end_offset());
            if is_wanted {
                last = Some((prefix.origin_epoch, prefix.tick));
                batches.extend(self.decode_batch(&prefix, &whole)?);
            }
        }
        let fits = |end: &Offset| *end == ok.next || *end < ok.next && !rest.is_empty();
        let Some((end, (epoch, tick))) = end.filter(fits).zip(last) else {
            let (offset, what) = (self.from.0, "the batches are not the ones asked for");
            return Err(Failure::Damaged { offset, what });
        };
        if !self.room.fits_any_batch && !self.room.keeps_payload {
            // A small part must not keep a large answer alive.
            batches
                .iter_mut()
                .for_each(|it| it.body = Bytes::copy_from_slice(&it.body));
        }
        Ok(Some(Decoded {
            batches,
            end,
            epoch: if rest.is_empty() {
                ok.last_epoch
            } else {
                epoch
            },
            tick,
            packed_bytes: payload.len() - rest.len(),
        }))
    }

    /// Decodes a batch, skipping records before the start offset or time. None if none remain.
    fn decode_batch(
        &mut self,
        prefix: &BatchPrefix,
        whole: &Bytes,
    ) -> Result<Option<RecordBatch>, Failure> {
        if is_hidden(prefix, whole) {
            return Ok(None);
        }
        let mut batch = unpack(self.shard, prefix, whole, self.room.keeps_payload)?;
        let first = (batch.records())
            .find(|(offset, it)| *offset >= self.from && Some(it.timestamp) >= self.not_before);
        let Some((first, _)) = first else {
            return Ok(None);
        };
        (batch.first, self.not_before) = (first, None);
        Ok(Some(batch))
    }
}

fn is_hidden(prefix: &BatchPrefix, whole: &[u8]) -> bool {
    prefix.version == batch::VERSION && batch::client_half(whole).is_hidden()
}

/// Unpacks a batch with records, and checks them. If it `keeps_whole`, that lives as long.
pub(crate) fn unpack(
    shard: ShardId,
    prefix: &BatchPrefix,
    whole: &Bytes,
    keeps_whole: bool,
) -> Result<RecordBatch, Failure> {
    let offset = prefix.base_offset.0;
    let damaged = |what| Failure::Damaged { offset, what };
    if prefix.version != batch::VERSION {
        return Err(damaged("its version is not known here"));
    }
    let half = batch::client_half(whole);
    let body = whole.slice(usize::from(prefix.header_len)..);
    let body = match codec::decompress(&half, &body) {
        Ok(Cow::Borrowed(_)) => body,
        Ok(Cow::Owned(raw)) if keeps_whole => tied(raw, whole.clone()),
        Ok(Cow::Owned(raw)) => raw.into(),
        Err(CodecError::Unknown(_)) => return Err(damaged("its codec is not known here")),
        Err(CodecError::TooLarge(_)) => {
            return Err(damaged("unpacked it would be longer than any batch"));
        }
        Err(CodecError::Damaged) => return Err(damaged("its body does not unpack")),
    };
    let count =
        count_records(&half, &body).ok_or_else(|| damaged("it holds a malformed record"))?;
    if count != u64::from(prefix.record_count) {
        return Err(damaged("its record count is wrong"));
    }
    Ok(RecordBatch {
        shard,
        epoch: prefix.origin_epoch,
        tick: prefix.tick,
        base_offset: prefix.base_offset,
        first: prefix.base_offset,
        end: prefix.end_offset(),
        half,
        body,
    })
}

/// None if one is malformed. It runs for every record, so it does nothing but count.
#[inline(never)]
fn count_records(half: &ClientHalf, body: &[u8]) -> Option<u64> {
    record::read_body(half, body).try_fold(0, |count, it| it.is_ok().then_some(count + 1))
}
