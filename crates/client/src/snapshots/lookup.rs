//! Finds a log's snapshot, and reads it from an offset on, with ordinary reads.
//!
//! `Compacted` hints at the manifest. The hint may be older than the last trim, so a manifest
//! counts only while its horizon is not below the log start. Otherwise the log is searched for one.
//! Without any, this copy of the log lacks keys, and the lookup fails.
//!
//! The position is always a record's own offset. So if the snapshot is trimmed meanwhile, the next
//! one goes on where this one stopped.

use super::{Reply, batches, chunk};
use crate::reading::begin::Mark;
use crate::{Failure, RecordBatch};
use bytes::Bytes;
use millrace_wire::body::{Body, CONFIRMED, Read, ReadOk};
use millrace_wire::code::Code;
use millrace_wire::faults::{Fault, active};
use millrace_wire::limits::MAX_BLOCK_BYTES;
use millrace_wire::snapshot::{Manifest, bytes_of_piece};
use millrace_wire::types::{Epoch, Offset, ReadLevel, ShardId};

#[derive(Clone, Debug)]
enum Stage {
    Hinted,
    Searching(Offset),
    /// The chunk, how many of its pieces have arrived, and their bytes.
    Reading(usize, usize, Vec<u8>),
}

/// What follows from an answer.
#[derive(Debug)]
pub enum Step {
    /// Send the next request.
    Ask,
    /// The next records.
    Found(Part),
    /// Drop the lookup, and repeat the request that got `Compacted`.
    Restart,
}

/// The wanted records of one chunk.
#[derive(Debug)]
pub struct Part {
    /// Ascending, with gaps. Only the last part may have none.
    pub batches: Vec<RecordBatch>,
    /// Where the log goes on after the snapshot.
    pub horizon: Mark,
    /// Whether the snapshot has no further records.
    pub is_last: bool,
    /// Where the log's committed records end.
    pub high_watermark: Offset,
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Lookup {
    shard: ShardId,
    from: Mark,
    /// Records are skipped until one has at least this time.
    not_before: Option<u64>,
    /// The horizon of an earlier snapshot that the reader has read from.
    pub(crate) relies_on: Option<Mark>,
    hint: Offset,
    stage: Stage,
    /// It counts only while chunks are read.
    manifest: Manifest,
}

impl Lookup {
    /// Begins after a refusal with the code `Compacted`, and these details.
    pub fn new(shard: ShardId, details: [u64; 2], from: Mark, not_before: Option<u64>) -> Lookup {
        Lookup {
            shard,
            from,
            not_before,
            relies_on: None,
            hint: Offset(details[1]),
            stage: Stage::Hinted,
            manifest: Manifest::default(),
        }
    }

    /// The manifest of the last part.
    pub(super) fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// The next request, for a reader at this level.
    pub fn request(&self, level: u8) -> Body {
        let (offset, max_bytes) = match self.stage {
            Stage::Hinted => (self.hint, 1),
            Stage::Searching(offset) => (offset, MAX_BLOCK_BYTES as u32),
            Stage::Reading(chunk, piece, _) => (self.manifest.chunks[chunk].places[piece], 1),
        };
        Body::from(Read {
            offset,
            max_bytes,
            wait_ms: 0,
            level: match level {
                CONFIRMED => CONFIRMED,
                _ => ReadLevel::Committed.number(),
            },
            last_epoch: Epoch(0),
        })
    }

    /// Takes in the outcome of the request.
    pub fn take_in(&mut self, reply: Reply) -> Result<Step, Failure> {
        match reply {
            Ok((Body::ReadOk(ok), payload)) => self.answered(&ok, &payload),
            Err(Failure::Refused { code, details })
                if let Some(step) = self.refused(code, details) =>
            {
                step
            }
            reply => Err(Failure::of(reply.map(|it| it.0))),
        }
    }

    /// Asks until the next part is there. None is [`Step::Restart`].
    pub async fn next<F: Future<Output = Reply>>(
        &mut self,
        ask: impl Fn(Body) -> F,
    ) -> Result<Option<Part>, Failure> {
        loop {
            let reply = ask(self.request(ReadLevel::Committed.number())).await;
            match self.take_in(reply)? {
                Step::Ask => {}
                Step::Found(part) => return Ok(Some(part)),
                Step::Restart => return Ok(None),
            }
        }
    }

    /// Takes a refusal in. None if it says nothing about the log.
    pub fn refused(
        &mut self,
        code: Option<Code>,
        details: [u64; 2],
    ) -> Option<Result<Step, Failure>> {
        let [start, hint] = details.map(Offset);
        self.stage = match (code?, &self.stage) {
            (Code::Compacted, _) if hint == self.hint => Stage::Searching(start),
            (Code::Compacted, _) => {
                self.hint = hint;
                Stage::Hinted
            }
            (Code::Timeout | Code::OutOfRange, Stage::Hinted) => Stage::Searching(Offset(0)),
            (Code::Timeout | Code::OutOfRange, Stage::Searching(_)) => return Some(Err(missing())),
            // This is another node, which has not got so far.
            (Code::Timeout | Code::OutOfRange, Stage::Reading(..)) => {
                return Some(Ok(Step::Restart));
            }
            _ => return None,
        };
        Some(Ok(Step::Ask))
    }

    /// Takes an answer in.
    pub fn answered(&mut self, ok: &ReadOk, payload: &Bytes) -> Result<Step, Failure> {
        let covers = |it: &Manifest| it.horizon >= ok.log_start;
        let next = match self.stage {
            Stage::Reading(..) if covers(&self.manifest) => return self.take_piece(ok, payload),
            // It may have values whose deletes are gone by now.
            Stage::Reading(..) => return Ok(Step::Restart),
            _ if ok.log_start <= self.from.0 => return Ok(Step::Restart),
            Stage::Hinted => ok.log_start,
            Stage::Searching(offset) if ok.next > offset => ok.next,
            Stage::Searching(_) => return Err(missing()),
        };
        for batch in batches(payload.clone(), self.from.0.0) {
            let batch = batch?;
            if let Some(manifest) = batch.hidden_body().and_then(Manifest::decode)
                && manifest.epoch == batch.prefix.origin_epoch
                && covers(&manifest)
            {
                self.manifest = manifest;
                let covered = self.relies_on.filter(|it| it.0 <= self.manifest.horizon);
                for mark in [self.from].into_iter().chain(covered) {
                    self.check_history(mark)?;
                }
                return Ok(self.go_on(ok, 0, Vec::new()));
            }
        }
        self.stage = Stage::Searching(next);
        Ok(Step::Ask)
    }

    /// The log can no longer check the record before a mark, so the manifest does.
    fn check_history(&self, (Offset(next), epoch): Mark) -> Result<(), Failure> {
        let last = next.saturating_sub(1);
        let known = self.manifest.epoch_of(Offset(last));
        let is_unknown = next == 0 || epoch.0 == 0 || known.0 == 0;
        if is_unknown || known == epoch || active(Fault::SnapshotHidesFork) {
            return Ok(());
        }
        let later = self.manifest.epochs.iter().find(|it| it.epoch > epoch);
        let last_common = later.map_or(last, |it| it.first.0.min(last));
        Err(Failure::Truncated { last_common })
    }

    fn take_piece(&mut self, ok: &ReadOk, payload: &Bytes) -> Result<Step, Failure> {
        let Stage::Reading(index, pieces, packed) = &mut self.stage else {
            unreachable!("a piece was asked for");
        };
        let (index, offset) = (*index, self.from.0.0);
        let batch = batches(payload.clone(), offset)
            .next()
            .ok_or_else(missing)??;
        let body = batch.hidden_body().unwrap_or_default();
        let bytes = bytes_of_piece(self.manifest.id, body).ok_or_else(missing)?;
        let entry = &self.manifest.chunks[index];
        *pieces += 1;
        let whole = if entry.places.len() == 1 {
            batch.whole.slice_ref(bytes)
        } else {
            packed.extend_from_slice(bytes);
            if *pieces < entry.places.len() && packed.len() <= chunk::MOST_BYTES {
                return Ok(Step::Ask);
            }
            std::mem::take(packed).into()
        };
        let what = "its chunk of the snapshot is malformed";
        let mut found = chunk::unpack(self.shard, &self.manifest, whole)
            .filter(|it| it.last().is_some_and(|last| last.end == entry.end))
            .ok_or(Failure::Damaged { offset, what })?;
        found.retain_mut(|it| self.keeps(it));
        Ok(self.go_on(ok, index + 1, found))
    }

    /// Cuts the unwanted records off a batch. False if none is left.
    fn keeps(&mut self, batch: &mut RecordBatch) -> bool {
        let (from, not_before) = (self.from.0, self.not_before);
        if batch.first < from || not_before.is_some() {
            let first = (batch.records())
                .find(|(offset, it)| *offset >= from && Some(it.timestamp) >= not_before);
            let Some((first, _)) = first else {
                return false;
            };
            batch.skip_to(first);
        }
        (self.from, self.not_before) = ((batch.end, batch.epoch), None);
        true
    }

    /// Chooses the next chunk with wanted records, from number `first` on.
    fn go_on(&mut self, ok: &ReadOk, first: usize, batches: Vec<RecordBatch>) -> Step {
        let Manifest {
            chunks, horizon, ..
        } = &self.manifest;
        let is_wanted = |at: &usize| {
            chunks[*at].end > self.from.0 && Some(chunks[*at].latest_us) >= self.not_before
        };
        let next = (first..chunks.len()).find(is_wanted);
        self.stage = next.map_or(Stage::Hinted, |it| Stage::Reading(it, 0, Vec::new()));
        if batches.is_empty() && next.is_some() {
            return Step::Ask;
        }
        Step::Found(Part {
            batches,
            horizon: (*horizon, self.manifest.epoch_of(Offset(horizon.0 - 1))),
            is_last: next.is_none(),
            high_watermark: ok.high_watermark,
        })
    }
}

fn missing() -> Failure {
    Failure::refused(Code::SnapshotMissing)
}
