//! Cleans one log once: appends a snapshot of its live records, and lets the log trim the rest.
//!
//! | step, each at `quorum` | what a crash after it leaves |
//! |---|---|
//! | append the chunks | garbage, which the next trim removes |
//! | append the manifest | a whole snapshot that nobody uses |
//! | set the cursor to the horizon | nothing to do |
//!
//! Each manifest is complete by itself and lies above its horizon, so no cleaner trims what a rival
//! still needs. All steps must succeed in one epoch, so that they concern one history.
//!
//! A delete stays until it has been out of the log for its retention. Until the trim, a new reader
//! still gets the old value from the log, and then needs the delete from the snapshot.
//!
//! The functions are async only to wait for answers, so the simulator runs them as they are.

use super::chunk::Draft;
use super::keys::Keys;
use super::{Lookup, Reply, batches};
use crate::reading::decoding::unpack;
use crate::{Failure, RecordBatch, cursor_request};
use bytes::Bytes;
use millrace_wire::batch;
use millrace_wire::body::{Append, Body, Cursor, Read};
use millrace_wire::code::Code;
use millrace_wire::cursors::{Marking, Operation};
use millrace_wire::faults::{Fault, active};
use millrace_wire::form;
use millrace_wire::limits::{BATCH_HEADER, CHUNK_BYTES, MANIFEST_EPOCHS};
use millrace_wire::snapshot::{self, EpochStart, Manifest, PIECE_OVERHEAD};
use millrace_wire::streams::StreamStart;
use millrace_wire::types::{Epoch, Level, Offset, ReadLevel, ShardId};

/// How long a leader may wait for a majority to take a piece.
const APPEND_MS: u32 = 10_000;

/// What the leader of a log knows when a run begins.
#[derive(Clone, Debug)]
pub struct Order {
    /// The log's shard in its stream.
    pub shard: ShardId,
    /// How the stream counts.
    pub start: StreamStart,
    /// The leader's epoch, as the log stores it.
    pub epoch: Epoch,
    /// The log start, as the stream counts.
    pub log_start: Offset,
    /// Microseconds since the Unix epoch, taken after that log start.
    pub now_us: u64,
    /// The size of the log.
    pub log_bytes: u64,
    /// The size of a segment.
    pub segment_bytes: u64,
    /// The most that a batch may have.
    pub batch_bytes: usize,
    /// The most that the snapshot may take of the disk.
    pub room_bytes: u64,
    /// Younger records stay in the log.
    pub lag_us: u64,
    /// How long a delete stays in the snapshots.
    pub delete_retention_us: u64,
    /// The bytes of records in a chunk.
    pub chunk_bytes: usize,
    /// The keys of one pass.
    pub most_keys: usize,
    /// Two random numbers: the id of the snapshot, and the secret of its hashes.
    pub seeds: [u64; 2],
}

/// How a run has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cleaned {
    /// What it has done.
    pub outcome: Outcome,
    /// The size of the log's snapshot now.
    pub snapshot_bytes: u64,
}

/// What a run has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Nothing: the log is below [`due_bytes`].
    NotDue,
    /// It has only read, because a snapshot would free less than a third.
    TooLittle,
    /// It has only read, because the disk lacks room for so many bytes.
    NoRoom(u64),
    /// It has written a snapshot.
    Done {
        /// The records below the horizon, before the run.
        records: u64,
        /// Those that the snapshot has.
        kept: u64,
    },
}

/// The size at which a log with such a snapshot is cleaned. Cleaning then writes about one byte for
/// each appended byte.
pub fn due_bytes(snapshot_bytes: u64, segment_bytes: u64) -> u64 {
    snapshot_bytes
        .saturating_add(segment_bytes)
        .saturating_mul(2)
}

/// Cleans the log, if that is due. `ask` sends a request with a payload to its leader.
pub async fn clean<F: Future<Output = Reply>>(
    order: &Order,
    ask: impl Fn(Body, Bytes) -> F,
) -> Result<Cleaned, Failure> {
    let mut run = Run {
        order,
        ask,
        base: None,
        horizon: None,
    };
    run.find_base().await?;
    let old = run.base.as_ref().map(|it| it.manifest.clone());
    let old = old.unwrap_or_default();
    let cleaned = |outcome, snapshot_bytes| {
        Ok(Cleaned {
            outcome,
            snapshot_bytes,
        })
    };
    if order.log_bytes < due_bytes(old.bytes, order.segment_bytes) {
        return cleaned(Outcome::NotDue, old.bytes);
    }
    let (keys, seen) = run.find_live(&old).await?;
    // Below the last manifest, snapshots would pile up in the log.
    let last_manifest = run.base.as_ref().map_or(Offset(0), |it| it.hint);
    if run.horizon <= Some(last_manifest) || 3 * keys.live_bytes > 2 * seen.bytes(&old) {
        return cleaned(Outcome::TooLittle, old.bytes);
    }
    if keys.live_bytes > order.room_bytes {
        return cleaned(Outcome::NoRoom(keys.live_bytes), old.bytes);
    }
    let mut manifest = run.next_manifest(old, &seen);
    run.write_chunks(&keys, &mut manifest).await?;
    run.finish(&manifest).await?;
    let (records, kept) = (seen.records.into(), keys.live_records);
    cleaned(Outcome::Done { records, kept }, manifest.bytes)
}

/// The snapshot that the log has.
struct Base {
    hint: Offset,
    manifest: Manifest,
}

struct Run<'a, A> {
    order: &'a Order,
    ask: A,
    base: Option<Base>,
    /// The first pass decides it.
    horizon: Option<Offset>,
}

/// One walk through the base and then the log, up to the horizon.
#[derive(Default)]
struct Pass {
    lookup: Option<Lookup>,
    /// Where it goes on in the log.
    next: Offset,
    records: u32,
    record_bytes: u64,
    hidden_bytes: u64,
    epochs: Vec<EpochStart>,
    /// The base has a delete below its `deletes_end`.
    has_old_delete: bool,
}

impl Pass {
    /// What a trim at the horizon would remove, before compression.
    fn bytes(&self, base: &Manifest) -> u64 {
        self.record_bytes + self.hidden_bytes.saturating_sub(base.bytes)
    }
}

impl<F: Future<Output = Reply>, A: Fn(Body, Bytes) -> F> Run<'_, A> {
    async fn read(&self, offset: Offset, max_bytes: usize) -> Reply {
        let read = Read {
            offset,
            max_bytes: max_bytes as u32,
            wait_ms: 0,
            level: ReadLevel::Committed.number(),
            last_epoch: Epoch(0),
        };
        (self.ask)(read.into(), Bytes::new()).await
    }

    fn lookup(&self, hint: Offset, not_before: Option<u64>) -> Lookup {
        Lookup::new(
            self.order.shard,
            [0, hint.0],
            Default::default(),
            not_before,
        )
    }

    async fn find_base(&mut self) -> Result<(), Failure> {
        let hint = match self.read(Offset(0), 1).await {
            Err(Failure::Refused {
                code: Some(Code::Compacted),
                details: [_, hint],
            }) => Offset(hint),
            reply => return reply.map(drop),
        };
        // No chunk is that late, so only the manifest is read.
        let mut lookup = self.lookup(hint, Some(u64::MAX));
        let part = lookup.next(|it| (self.ask)(it, Bytes::new())).await?;
        part.ok_or_else(overtaken)?;
        let manifest = lookup.manifest().clone();
        self.base = Some(Base { hint, manifest });
        Ok(())
    }

    fn begin_pass(&self) -> Pass {
        let Some(Base { hint, manifest }) = &self.base else {
            return Pass::default();
        };
        Pass {
            lookup: (!active(Fault::CleansWithoutBase)).then(|| self.lookup(*hint, None)),
            next: manifest.horizon,
            epochs: manifest.epochs.clone(),
            ..Pass::default()
        }
    }

    /// The next records of a pass; none at the horizon. All passes get the same records.
    async fn next(&mut self, pass: &mut Pass) -> Result<Option<Vec<RecordBatch>>, Failure> {
        if let Some(lookup) = &mut pass.lookup {
            let part = lookup.next(|it| (self.ask)(it, Bytes::new())).await?;
            let base = self.base.as_ref().map(|it| it.manifest.id);
            let part = part.filter(|_| Some(lookup.manifest().id) == base);
            let part = part.ok_or_else(overtaken)?;
            pass.lookup.take_if(|_| part.is_last);
            return Ok(Some(part.batches));
        }
        if self.horizon.is_some_and(|it| it <= pass.next) {
            return Ok(None);
        }
        let (Body::ReadOk(ok), payload) = self.read(pass.next, CHUNK_BYTES).await? else {
            return Err(overtaken());
        };
        let (order, from) = (self.order, pass.next);
        let horizon = self.horizon.get_or_insert(ok.high_watermark);
        let (mut found, mut records) = (Vec::new(), pass.records);
        for batch in batches(payload, from.0) {
            let mut batch = batch?;
            let prefix = &mut batch.prefix;
            prefix.base_offset = order.start.shown_offset(prefix.base_offset);
            prefix.origin_epoch = order.start.shown_epoch(prefix.origin_epoch);
            let (first, epoch) = (prefix.base_offset, prefix.origin_epoch);
            if first != pass.next {
                return Err(overtaken());
            }
            let is_young = order.lag_us > order.now_us.saturating_sub(prefix.tick.0);
            let sum = records.checked_add(prefix.record_count);
            let Some(sum) = sum.filter(|_| first < *horizon && !is_young) else {
                *horizon = first;
                return Ok(Some(found));
            };
            pass.next = prefix.end_offset();
            if pass.epochs.last().is_none_or(|it| it.epoch != epoch) {
                pass.epochs.push(EpochStart { first, epoch });
            }
            if batch.hidden_body().is_some() {
                pass.hidden_bytes += batch.whole.len() as u64;
            } else {
                (records, pass.record_bytes) = (sum, pass.record_bytes + BATCH_HEADER as u64);
                found.push(unpack(order.shard, &batch.prefix, &batch.whole, false)?);
            }
            // A small answer may unpack to very much.
            if found.last().is_some_and(|it| it.body.len() > CHUNK_BYTES) {
                break;
            }
        }
        (pass.next > from)
            .then_some(Some(found))
            .ok_or_else(overtaken)
    }

    fn are_deletes_due(&self, base: &Manifest) -> bool {
        self.order.now_us.saturating_sub(base.deletes_since_us) >= self.order.delete_retention_us
    }

    /// Returns the live records, and the last pass.
    async fn find_live(&mut self, base: &Manifest) -> Result<(Keys, Pass), Failure> {
        let mut keys = Keys::new(self.order.seeds[1], self.order.most_keys);
        let are_due = self.are_deletes_due(base);
        loop {
            let mut pass = self.begin_pass();
            while let Some(found) = self.next(&mut pass).await? {
                for batch in &found {
                    for (offset, record) in batch.records() {
                        let (number, bytes) = (pass.records, record.encoded_len() as u32);
                        let is_old = offset < base.deletes_end || active(Fault::DropsDeleteEarly);
                        let is_old = is_old && record.is_delete();
                        pass.has_old_delete |= is_old;
                        pass.records += 1;
                        pass.record_bytes += u64::from(bytes);
                        if batch.is_update() || !form::has_key(&record) {
                            keys.keep(number, bytes);
                        } else {
                            keys.note(record.key, number, bytes * u32::from(!(is_old && are_due)));
                        }
                    }
                }
            }
            if !keys.end_pass() {
                return Ok((keys, pass));
            }
        }
    }

    /// The manifest without its chunks.
    fn next_manifest(&self, base: Manifest, seen: &Pass) -> Manifest {
        let order = self.order;
        let (deletes_end, deletes_since_us) = match seen.has_old_delete {
            true if !self.are_deletes_due(&base) => (base.deletes_end, base.deletes_since_us),
            _ => (order.log_start, order.now_us),
        };
        let most_epochs = MANIFEST_EPOCHS.min(order.batch_bytes / 64);
        Manifest {
            id: order.seeds[0],
            epoch: order.epoch,
            horizon: self.horizon.expect("a pass has ended"),
            deletes_end,
            deletes_since_us,
            epochs: seen.epochs[seen.epochs.len().saturating_sub(most_epochs)..].into(),
            ..Manifest::default()
        }
    }

    async fn write_chunks(&mut self, keys: &Keys, manifest: &mut Manifest) -> Result<(), Failure> {
        let (mut pass, mut draft) = (self.begin_pass(), Draft::new());
        while let Some(found) = self.next(&mut pass).await? {
            for batch in &found {
                for (offset, record) in batch.records() {
                    pass.records += 1;
                    if !keys.is_live(pass.records - 1) {
                        continue;
                    }
                    if !draft.has_room(&record, self.order.chunk_bytes) {
                        let full = std::mem::replace(&mut draft, Draft::new());
                        self.write_chunk(full, manifest).await?;
                    }
                    let pushed = draft.push(batch, offset, &record);
                    let (offset, what) = (offset.0, "a record is too large for a snapshot");
                    pushed.map_err(|_| Failure::Damaged { offset, what })?;
                }
            }
        }
        assert_eq!(pass.next, manifest.horizon, "all passes end at one offset");
        if draft.is_empty() {
            return Ok(());
        }
        self.write_chunk(draft, manifest).await
    }

    async fn write_chunk(&self, draft: Draft, manifest: &mut Manifest) -> Result<(), Failure> {
        let (mut entry, packed) = draft.finish();
        for bytes in packed.chunks(self.order.batch_bytes - PIECE_OVERHEAD) {
            let place = self.append(&snapshot::piece(manifest.id, bytes)).await?;
            entry.places.push(place);
            manifest.bytes += (PIECE_OVERHEAD + bytes.len()) as u64;
        }
        manifest.chunks.push(entry);
        Ok(())
    }

    fn shown_epoch(&self) -> Epoch {
        self.order.start.shown_epoch(self.order.epoch)
    }

    /// Appends a hidden batch. A retry may store it twice, which only adds garbage.
    async fn append(&self, body: &[u8]) -> Result<Offset, Failure> {
        let append = Append {
            level: Level::Quorum.number(),
            timeout_ms: APPEND_MS,
        };
        match (self.ask)(append.into(), batch::hidden(1, body).into()).await? {
            (Body::AppendOk(ok), _)
                if ok.epoch == self.shown_epoch() || active(Fault::CleansAcrossEpochs) =>
            {
                Ok(ok.base_offset)
            }
            _ => Err(overtaken()),
        }
    }

    async fn finish(&self, manifest: &Manifest) -> Result<(), Failure> {
        let body = manifest.encode(self.order.batch_bytes);
        let body = body.ok_or(Failure::refused(Code::TooLarge))?;
        let place = match active(Fault::TrimsBeforeManifest) {
            false => self.append(&body).await?,
            true => manifest.horizon,
        };
        let mark = Cursor {
            offset: manifest.horizon,
            epoch: self.shown_epoch(),
            holder: place.0,
            marking: Marking::Replace,
            trim_after_s: Some(0),
            ..cursor_request(Operation::Set, Some(snapshot::cursor_name()))
        };
        (self.ask)(mark.into(), Bytes::new()).await?;
        if active(Fault::TrimsBeforeManifest) {
            self.append(&body).await?;
        }
        Ok(())
    }
}

/// The log has another leader, or has been trimmed during the run.
fn overtaken() -> Failure {
    Failure::refused(Code::NotLeader)
}
