//! Fetch: committed records, from the leader only.
//!
//! A fetch makes attempts until it has enough bytes or its time is over. Each attempt checks rights
//! and leaders anew. Between attempts it holds no records, and waits for `cluster/tails.rs`.

use super::{Answer, Body, Close, Head, positions, topic_name};
use crate::caller::{Asked, Right};
use crate::cluster::shards::{Found, Met, Reading, Shard};
use crate::cluster::tails::Known;
use crate::errors::Error;
use crate::fetch_request::{self, FetchRequest, Partition};
use crate::limits::{
    FETCH_BYTES, FETCH_ITEM_BYTES, FETCH_WAIT, ITEM_BYTES, OWN_WORK_BYTES, READ_BYTES,
    READS_AT_ONCE, SHORT_ANSWER_BYTES, TAIL_BYTES,
};
use crate::memory::Memory;
use crate::records::{Damaged, write_kept, write_marker};
use bytes::Bytes;
use futures_lite::future::poll_once;
use kafka_protocol::messages::FetchResponse;
use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use millrace_client::snapshots::Part;
use millrace_http::room::shrink;
use millrace_wire::code::Code;
use millrace_wire::streams::StreamStart;
use millrace_wire::types::Epoch;
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio::time::{sleep, timeout};

/// A waiting fetch notices a lost right or leadership within this time.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// The size of the batches that are made of a snapshot. An answer ends between two of them.
const KEPT_BATCH_BYTES: usize = 16 << 10;

/// kafka-go reads with an older Fetch than this, and hands a marker to its program as a record.
const HIDES_MARKERS: i16 = 11;

/// One partition of the request.
struct Wanted<'a> {
    shard: Result<Shard, Error>,
    of: &'a Partition,
    /// A tail can hear of a record later than its producer does. A fetch that may wait gets the
    /// record when the bell rings. Any other must ask the core.
    may_wait: bool,
    hides_markers: bool,
}

/// Where one partition's part of the answer comes from.
enum Source {
    Refused(Error),
    /// The committed end, which the consumer has reached.
    End(u64),
    Tail(Vec<Arc<Found>>),
    /// Records below the start of a compacted log.
    Snapshot(Part),
    Core,
}

/// The answer that an attempt puts together.
#[derive(Default)]
struct Gathered {
    parts: Vec<PartitionData>,
    bytes: usize,
    /// An error, or records that did not fit: waiting would gain nothing.
    is_final: bool,
    /// A batch did not fit into the whole answer, so no more are read.
    is_full: bool,
    /// Whether the end of a shard is not followed yet, so that no bell would ring.
    is_unwatched: bool,
    room: Option<OwnedSemaphorePermit>,
}

/// What the memory of an attempt allows.
#[derive(Clone, Copy)]
struct Share {
    /// Only its first batch may make the answer longer.
    wanted_bytes: usize,
    /// A longer answer must reserve anew.
    held_bytes: usize,
    reads_at_once: usize,
}

/// Memory for the batches that are read, and for their translation. `needed` is the length of an
/// answer that an earlier attempt had no room for, or 0.
async fn reserve(memory: &Memory, needed: usize, parts: usize) -> (OwnedSemaphorePermit, Share) {
    let of_parts = parts * ITEM_BYTES;
    let share = |wanted_bytes, held_bytes, reads_at_once| Share {
        wanted_bytes,
        held_bytes,
        reads_at_once,
    };
    let whole = needed.max(2 * FETCH_BYTES);
    if let Some(room) = memory.long_answers.try_take((whole + of_parts) as u64) {
        return (room, share(FETCH_BYTES, whole, READS_AT_ONCE));
    }
    let (bytes, wanted) = (READ_BYTES + needed.max(READ_BYTES), SHORT_ANSWER_BYTES / 2);
    let held = if needed == 0 {
        SHORT_ANSWER_BYTES
    } else {
        bytes
    };
    (
        memory
            .for_answer(held)
            .take((bytes + of_parts) as u64)
            .await,
        share(wanted, held, 1),
    )
}

pub async fn answer(asked: &Asked, head: Head, body: Body) -> Result<Answer, Close> {
    let Body { bytes, mut room } = body;
    let parse = || fetch_request::parse(&bytes, head.version).ok_or(Close::malformed());
    if room.is_some() {
        asked.worker().await_turn().await;
    }
    let mut request = parse()?;
    let needed = bytes.len() + request.items * FETCH_ITEM_BYTES;
    if let Some(room) = &mut room {
        shrink(room, needed);
    } else if needed > OWN_WORK_BYTES {
        drop(request);
        room = Some(asked.worker().memory.fetches.take(needed as u64).await);
        request = parse()?;
    }
    // No session is ever made, so a client has none to name.
    if request.is_incremental {
        let code = Error::FetchSessionIdNotFound.code();
        return head.answer(&FetchResponse::default().with_error_code(code));
    }
    drop_repeats(&mut request);
    let (mut finder, mut wanted) = (asked.shared().catalog.finder(), Vec::new());
    let may_wait = request.max_wait_ms > 0 && request.min_bytes > 0;
    for (name, partitions) in &request.topics {
        let found = asked
            .topic(&mut finder, name, Right::Read)
            .await
            .map_err(|it| it.error);
        for of in partitions {
            let shard = found.as_ref().map_err(|it| *it);
            let shard = shard.and_then(|it| Shard::new(asked.worker(), it, of.partition));
            wanted.push(Wanted {
                shard,
                of,
                may_wait,
                hides_markers: head.version >= HIDES_MARKERS,
            });
        }
    }
    let mut gathered = gather(asked, &request, &wanted, room.is_some()).await;
    let (mut parts, mut body) = (gathered.parts.into_iter(), FetchResponse::default());
    for (name, partitions) in &request.topics {
        let mut own = Vec::from_iter(parts.by_ref().take(partitions.len()));
        if request.isolation_level == 0 {
            own.iter_mut().for_each(|it| it.aborted_transactions = None);
        }
        let answer = FetchableTopicResponse::default().with_topic(topic_name(name));
        body.responses.push(answer.with_partitions(own));
    }
    let answer = head.answer(&body)?;
    gathered
        .room
        .iter_mut()
        .for_each(|it| shrink(it, answer.bytes.len()));
    Ok(Answer {
        room: gathered.room,
        ..answer
    })
}

/// As in Kafka, a partition is answered once. Each repeat would cost a read in every attempt.
fn drop_repeats(request: &mut FetchRequest<'_>) {
    if let [(_, partitions)] = &request.topics[..]
        && partitions.is_sorted_by(|one, next| one.partition < next.partition)
    {
        return;
    }
    let mut seen = BTreeSet::new();
    for (name, partitions) in &mut request.topics {
        partitions.retain(|it| seen.insert((it.partition, *name)));
    }
}

/// A fetch that `is_booked` ends its wait early if another fetch needs the memory.
async fn gather(
    asked: &Asked,
    request: &FetchRequest<'_>,
    wanted: &[Wanted<'_>],
    is_booked: bool,
) -> Gathered {
    let wait = Duration::from_millis(request.max_wait_ms.max(0) as u64).min(FETCH_WAIT);
    let (until, bell) = (Instant::now() + wait, Arc::new(Notify::new()));
    let most = (request.max_bytes.max(0) as usize).min(FETCH_BYTES);
    let (mut needed, mut has_waited) = (0, false);
    loop {
        if is_booked {
            asked.worker().await_turn().await;
        }
        let (gathered, held_bytes) = attempt(asked, wanted, &bell, most, needed).await;
        if gathered.bytes > held_bytes {
            // One batch is too long. Waiting with it could block every other fetch.
            needed = gathered.bytes;
            continue;
        }
        let left = until.saturating_duration_since(Instant::now());
        if gathered.is_final
            || has_waited && is_booked && asked.worker().memory.fetches.is_wanted()
            || gathered.bytes >= request.min_bytes.max(0) as usize
            || left.is_zero()
        {
            return gathered;
        }
        let has_no_bell = gathered.bytes > 0 || gathered.is_unwatched;
        drop(gathered);
        has_waited = true;
        if has_no_bell {
            sleep(left.min(CHECK_EVERY).min(wait / 8)).await;
        } else {
            let _ = timeout(left.min(CHECK_EVERY), bell.notified()).await;
        }
    }
}

/// Also returns how long an answer its memory holds.
async fn attempt(
    asked: &Asked,
    wanted: &[Wanted<'_>],
    bell: &Arc<Notify>,
    most: usize,
    needed: usize,
) -> (Gathered, usize) {
    let mut gathered = Gathered::default();
    let look = || wanted.iter().map(|it| source(asked, it, bell));
    let sources = Vec::from_iter(look());
    if !sources
        .iter()
        .any(|it| matches!(it, Source::Tail(_) | Source::Core))
    {
        let all = wanted.iter().zip(sources);
        all.for_each(|(wanted, source)| gathered.add(asked, wanted, source, most));
        return (gathered, 0);
    }
    let mut reserving = pin!(reserve(&asked.worker().memory, needed, wanted.len()));
    let ((room, share), sources) = match poll_once(&mut reserving).await {
        Some(reserved) => (reserved, sources),
        None => {
            // It holds no records while it waits.
            drop(sources);
            (reserving.await, Vec::from_iter(look()))
        }
    };
    gathered.room = Some(room);
    let most = most.min(share.wanted_bytes);
    let mut sources = wanted.iter().zip(sources).peekable();
    while sources.peek().is_some() {
        let (mut wave, mut reads) = (Vec::new(), 0);
        while reads < share.reads_at_once
            && let Some((wanted, source)) = sources.next()
        {
            let shard = wanted
                .shard
                .as_ref()
                .ok()
                .filter(|_| matches!(source, Source::Core));
            reads += usize::from(shard.is_some() && gathered.has_room(most));
            let reading = shard.map(|shard| match gathered.has_room(most) {
                true => shard.read(wanted.offset(), wanted.bytes().min(most), 0),
                // Its refusal says where the shard ends.
                false => shard.read(u64::MAX, 1, 0),
            });
            wave.push((wanted, source, reading));
        }
        for (wanted, source, reading) in wave {
            let source = match (reading, &wanted.shard) {
                (Some(reading), Ok(shard)) => {
                    gathered.await_read(shard, wanted, reading, bell).await
                }
                _ => source,
            };
            gathered.add(asked, wanted, source, most);
            if gathered.bytes > share.held_bytes {
                // The next attempt books it. This one must not await another read with it.
                return (gathered, share.held_bytes);
            }
        }
    }
    (gathered, share.held_bytes)
}

fn source(asked: &Asked, wanted: &Wanted<'_>, bell: &Arc<Notify>) -> Source {
    let checked = wanted.shard.as_ref().map_err(|it| *it).and_then(|shard| {
        let allowed = asked.allows(Right::Read, shard.topic.key.name, Some(wanted.of.partition));
        allowed.map_err(|it| it.error)?;
        positions::led_epoch(shard, wanted.of.current_leader_epoch).map(|_| shard)
    });
    let look = |shard: &Shard| match wanted.may_wait {
        true => shard.worker.tails.look(shard, wanted.offset(), bell),
        false => Known::Nothing,
    };
    match checked.map(look) {
        Err(error) => Source::Refused(error),
        Ok(Known::End) => Source::End(wanted.offset()),
        Ok(Known::Records(found)) => Source::Tail(found),
        Ok(Known::Nothing) => Source::Core,
    }
}

impl Wanted<'_> {
    /// A negative offset is beyond every end.
    fn offset(&self) -> u64 {
        self.of.fetch_offset.cast_unsigned()
    }

    fn bytes(&self) -> usize {
        self.of.max_bytes.max(0) as usize
    }
}

impl Gathered {
    fn has_room(&self, most: usize) -> bool {
        self.bytes == 0 || self.bytes < most && !self.is_full
    }

    async fn await_read(
        &mut self,
        shard: &Shard,
        wanted: &Wanted<'_>,
        reading: Reading,
        bell: &Arc<Notify>,
    ) -> Source {
        let (offset, tails, is_probe) = (wanted.offset(), &shard.worker.tails, reading.is_probe());
        match reading.wait().await {
            Ok(Met::Records(found)) => {
                if found.ok.next >= found.ok.high_watermark && found.payload.len() <= TAIL_BYTES {
                    tails.follow(shard, found.ok.next.0);
                }
                Source::Tail(vec![Arc::new(found)])
            }
            Ok(Met::End(end)) => {
                tails.follow(shard, end);
                self.is_unwatched |= !matches!(tails.look(shard, offset, bell), Known::End);
                Source::End(end)
            }
            Err(failed) if failed.is(Code::OutOfRange) && is_probe && offset != u64::MAX => {
                Source::End(failed.details[1])
            }
            // The error makes a consumer jump, and a deposed leader may merely lack the offset.
            Err(failed) if failed.is(Code::OutOfRange) => match shard.offsets().await {
                Ok(kept) if offset < kept.start || offset > kept.end => {
                    Source::Refused(Error::OffsetOutOfRange)
                }
                _ => Source::Refused(Error::NotLeaderOrFollower),
            },
            Err(failed) if failed.is(Code::Compacted) => {
                match shard.read_snapshot(failed, offset, None).await {
                    Ok(Some(part)) => Source::Snapshot(part),
                    Ok(None) => Source::Refused(Error::NotLeaderOrFollower),
                    Err(error) => Source::Refused(error),
                }
            }
            Err(failed) if failed.is(Code::Overloaded) => {
                self.is_unwatched = true;
                // No end is known, and -1 says so.
                Source::End(u64::MAX)
            }
            Err(failed) => Source::Refused(failed.of_read()),
        }
    }

    fn add(&mut self, asked: &Asked, wanted: &Wanted<'_>, source: Source, most: usize) {
        let mut part = PartitionData::default().with_partition_index(wanted.of.partition);
        let leaders = asked.shared().leaders();
        let seat = (wanted.shard.as_ref().ok()).and_then(|it| leaders.seat(it.log));
        let end = match source {
            Source::Refused(error) => Err(error),
            Source::End(end) => Ok(end),
            Source::Core => unreachable!("the core has answered"),
            Source::Tail(found) => {
                let end = found.last().map_or(0, |it| it.ok.high_watermark.0);
                let records = self.translate(&found, wanted, most, end);
                part.records = Some(records.clone().unwrap_or_default());
                records.map(|_| end).map_err(|_| Error::CorruptMessage)
            }
            Source::Snapshot(kept) => {
                let start = seat.map(|it| it.start).unwrap_or_default();
                part.records = Some(self.translate_kept(&kept, start, wanted, most));
                Ok(kept.high_watermark.0)
            }
        };
        self.is_final |= end.is_err();
        part.error_code = crate::errors::code_of(&end);
        part.high_watermark = end.map_or(-1, u64::cast_signed);
        part.last_stable_offset = part.high_watermark;
        if end.is_ok() {
            part.log_start_offset = seat.map_or(0, |it| it.first_offset as i64);
        }
        self.parts.push(part);
    }

    /// Counts the batch that `records` has from `before` on, or drops it. As in Kafka, only the
    /// first of an answer may exceed the client's limits: some clients drop a longer answer, and
    /// ask again for ever.
    fn admit(
        &mut self,
        records: &mut Vec<u8>,
        before: usize,
        wanted: &Wanted<'_>,
        most: usize,
    ) -> bool {
        let total = self.bytes + records.len() - before;
        if self.bytes > 0 && (total > most || records.len() > wanted.bytes()) {
            self.is_full = total > most;
            records.truncate(before);
            records.shrink_to_fit();
            return false;
        }
        self.bytes = total;
        true
    }

    /// Ends a partition's records with a marker, so that the consumer goes on at `end`.
    ///
    /// Every client skips the records before its own offset, and goes on after their batch. So a
    /// client that would show the marker gets it there, in an answer of its own.
    fn pass_to(
        &mut self,
        (end, epoch): (u64, Epoch),
        records: &mut Vec<u8>,
        wanted: &Wanted<'_>,
        most: usize,
    ) {
        let before = records.len();
        let after = match before {
            _ if wanted.hides_markers => end,
            0 => wanted.offset(),
            _ => return,
        };
        write_marker(after.cast_signed() - 1, end, epoch, records);
        self.admit(records, before, wanted, most);
    }

    fn translate_kept(
        &mut self,
        kept: &Part,
        start: StreamStart,
        wanted: &Wanted<'_>,
        most: usize,
    ) -> Bytes {
        let (mut records, mut rest) = (Vec::new(), &kept.batches[..]);
        self.is_final = true;
        while !rest.is_empty() {
            let before = records.len();
            rest = write_kept(rest, start, KEPT_BATCH_BYTES, &mut records);
            if !self.admit(&mut records, before, wanted, most) {
                return records.into();
            }
        }
        let (horizon, epoch) = kept.horizon;
        if kept.is_last && kept.batches.last().is_none_or(|it| it.end() < horizon) {
            let epoch = start.stored_epoch(epoch).unwrap_or_default();
            self.pass_to((horizon.0, epoch), &mut records, wanted, most);
        }
        records.into()
    }

    /// The whole batches that fit.
    fn translate(
        &mut self,
        found: &[Arc<Found>],
        wanted: &Wanted<'_>,
        most: usize,
        end: u64,
    ) -> Result<Bytes, Damaged> {
        let (mut records, mut next, mut hidden) = (Vec::new(), wanted.offset(), None);
        let mut batches = found.iter().flat_map(|it| it.batches());
        while self.has_room(most)
            && let Some(batch) = batches.next()
        {
            let before = records.len();
            let batch = match batch.and_then(|it| it.write(next, &mut records).map(|()| it)) {
                Ok(batch) => batch,
                // The consumer first gets what lies before the damage.
                Err(Damaged) if before > 0 => break,
                Err(Damaged) => return Err(Damaged),
            };
            if !self.admit(&mut records, before, wanted, most) {
                break;
            }
            let is_passed = batch.half.is_hidden() && batch.end() > next;
            next = next.max(batch.end());
            hidden = is_passed.then_some((next, batch.epoch));
        }
        if let Some(end) = hidden {
            self.pass_to(end, &mut records, wanted, most);
        }
        self.is_final |= next < end;
        Ok(records.into())
    }
}
