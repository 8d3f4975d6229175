//! Asks one shard of a topic, at this node or at its leader.
//!
//! Offsets are the stream's. A frame carries the epochs that the stream's native clients see, but
//! Kafka's clients get those that the log stores. So the calls here take and return stored epochs.
//!
//! The records that DeleteRecords has deleted look trimmed here, although the log may hold them.

use super::lines::{Purpose, Replied, Reply, Reserved};
use super::topics::Topic;
use crate::errors::{Error, Failed};
use crate::limits::READ_BYTES;
use crate::port::Worker;
use crate::records::{self, Damaged, Native};
use bytes::Bytes;
use millrace_client::snapshots::{Lookup, Part};
use millrace_client::{Failure, cursor_request};
use millrace_node::deleted;
use millrace_wire::body::{Body, CONFIRMED, Cursor, CursorIf, Read, ReadOk};
use millrace_wire::code::Code;
use millrace_wire::cursors::{Marking, Operation, Stamp};
use millrace_wire::streams::StreamStart;
use millrace_wire::types::{Epoch, LogId, Offset, ReadLevel, ShardId};
use std::ops::Range;
use std::sync::Arc;

/// How long a core may wait for a majority before it answers a request about cursors.
const CURSOR_MS: u32 = 10_000;

#[derive(Clone)]
pub struct Shard {
    pub worker: Arc<Worker>,
    pub topic: Arc<Topic>,
    pub log: u16,
    address: Arc<str>,
}

/// Committed batches.
#[derive(Debug)]
pub struct Found {
    /// The offset that was asked for. The first batch may begin before it.
    pub from: u64,
    pub ok: ReadOk,
    pub start: StreamStart,
    pub payload: Bytes,
}

impl Found {
    pub fn batches(&self) -> impl Iterator<Item = Result<Native<'_>, Damaged>> {
        records::batches(&self.payload, self.start)
    }
}

/// What a read has come upon.
#[derive(Debug)]
pub enum Met {
    Records(Found),
    /// The committed records end here, which is not after the offset that was asked for.
    End(u64),
}

/// A read that is under way.
pub struct Reading(u64, Reply);

impl Reading {
    /// Whether it only asks where the shard ends.
    pub fn is_probe(&self) -> bool {
        self.0 == u64::MAX
    }

    pub async fn wait(self) -> Result<Met, Failed> {
        let (ok, start, payload) = match self.1.wait().await {
            Ok((Body::ReadOk(ok), payload)) => (ok, StreamStart::default(), payload),
            Ok((Body::StreamReadOk(it), payload)) => (it.answer, it.start, payload),
            Err(failed) if failed.is(Code::Timeout) && failed.details[0] <= self.0 => {
                return Ok(Met::End(failed.details[0]));
            }
            other => return Err(other.err().unwrap_or_default()),
        };
        Ok(Met::Records(Found {
            from: self.0,
            ok,
            start,
            payload,
        }))
    }
}

pub fn list_cursors() -> Cursor {
    Cursor {
        timeout_ms: CURSOR_MS,
        ..cursor_request(Operation::List, None)
    }
}

impl Shard {
    /// The shard at this node.
    pub fn new(worker: &Arc<Worker>, topic: &Arc<Topic>, partition: i32) -> Result<Shard, Error> {
        let (log, cores) = (topic.place(partition)?.log, &worker.shared.cores);
        Ok(Shard {
            address: cores[usize::from(log) % cores.len()].clone(),
            worker: worker.clone(),
            topic: topic.clone(),
            log,
        })
    }

    /// The same shard at its leader.
    pub fn at_leader(self) -> Option<Shard> {
        let leaders = self.worker.shared.leaders();
        let (node, _) = leaders.seat(self.log)?.leader?;
        if Some(node) == leaders.own {
            return Some(self);
        }
        let address = leaders.addresses.get(&node)?.as_str().into();
        Some(Shard { address, ..self })
    }

    fn send(&self, purpose: Purpose, body: Body, payload: Bytes, reserved: Reserved) -> Reply {
        let origin = self.worker.shared.config.cluster.origin;
        let log = LogId {
            origin,
            shard: ShardId(self.log),
        };
        let lines = &self.worker.lines;
        let is_shared = self.worker.shared.leaders.borrow().shares_lines;
        let stream = (!self.topic.is_default()).then_some(self.topic.key);
        lines.with(&self.topic, &self.address, (purpose, is_shared), |it| {
            it.send((stream, log), body, payload, reserved)
        })
    }

    /// Queues an append at once.
    pub fn append(&self, body: impl Into<Body>, batch: Bytes, reserved: Reserved) -> Reply {
        self.send(Purpose::Appends, body.into(), batch, reserved)
    }

    pub async fn ask(&self, body: impl Into<Body>) -> Replied {
        self.send(Purpose::Reads, body.into(), Bytes::new(), None)
            .wait()
            .await
    }

    /// Queues a read of committed records at once. It brings at least one batch.
    pub fn read(&self, offset: u64, bytes: usize, wait_ms: u32) -> Reading {
        // The core refuses a read far past the end as it does one of trimmed records.
        let is_deleted = offset < self.deleted_end();
        let read = Read {
            offset: Offset(if is_deleted { u64::MAX } else { offset }),
            max_bytes: bytes.clamp(1, READ_BYTES) as u32,
            wait_ms,
            level: ReadLevel::Committed.number(),
            last_epoch: Epoch(0),
        };
        Reading(
            offset,
            self.send(Purpose::Reads, read.into(), Bytes::new(), None),
        )
    }

    /// The snapshot's first records from an offset and a time on, after the refusal `compacted`.
    /// None if the request must be repeated.
    pub async fn read_snapshot(
        &self,
        compacted: Failed,
        from: u64,
        not_before: Option<u64>,
    ) -> Result<Option<Part>, Error> {
        let from = (Offset(from), Epoch(0));
        let mut lookup = Lookup::new(ShardId(0), compacted.details, from, not_before);
        let ask = |body| async move {
            match self.ask(body).await {
                Ok((Body::StreamReadOk(ok), payload)) => Ok((ok.answer.into(), payload)),
                Ok(reply) => Ok(reply),
                Err(Failed { code, details }) => Err(Failure::Refused { code, details }),
            }
        };
        lookup.next(ask).await.map_err(|failure| match failure {
            Failure::Refused { code, details } if code != Some(Code::SnapshotMissing) => {
                Failed { code, details }.of_read()
            }
            _ => Error::CorruptMessage,
        })
    }

    /// A confirmed read far past the end, whose refusal has the answer.
    async fn probe(&self, shown_epoch: Epoch) -> Failed {
        let read = Read {
            offset: Offset(u64::MAX),
            max_bytes: 1,
            wait_ms: 0,
            level: CONFIRMED,
            last_epoch: shown_epoch,
        };
        self.ask(read).await.err().unwrap_or_default()
    }

    /// The offsets of the committed records, as a majority confirms them.
    pub async fn offsets(&self) -> Result<Range<u64>, Failed> {
        let failed = self.probe(Epoch(0)).await;
        let [start, end] = failed.details;
        if !failed.is(Code::OutOfRange) {
            return Err(failed);
        }
        if self.deleted_end() <= start {
            return Ok(start..end);
        }
        self.undeleted().await
    }

    /// Where the deleted records end, as this node last saw it. A leadership and its cursors are
    /// published together, so a new leader knows of every answered deletion.
    pub fn deleted_end(&self) -> u64 {
        let leaders = self.worker.shared.leaders();
        match leaders.seat(self.log).and_then(|it| it.deleted) {
            Some((stream, end)) if stream == self.topic.key.id => end,
            _ => 0,
        }
    }

    /// The offsets that are neither trimmed nor deleted, by the committed cursors.
    async fn undeleted(&self) -> Result<Range<u64>, Failed> {
        let (Body::CursorOk(ok), _) = self.ask(list_cursors()).await? else {
            return Err(Failed::default());
        };
        let start = deleted::end_in(&ok.entries).map_or(ok.log_start, |it| it.max(ok.log_start));
        Ok(start.0..ok.high_watermark.max(start).0)
    }

    /// Deletes the records below a committed offset. Returns the shard's start, which may be later.
    pub async fn delete_before(&self, offset: u64) -> Result<u64, Failed> {
        // The first try only fetches a stamp. With it, the core refuses the change if a rival has
        // moved the cursor since it was listed, so the start never goes back.
        let mut stamp = Stamp::NONE;
        loop {
            let request = Cursor {
                operation: Operation::Set,
                name: Some(deleted::name()),
                offset: Offset(offset),
                marking: Marking::Replace,
                trim_after_s: Some(0),
                ..list_cursors()
            };
            stamp = match self.ask(CursorIf { stamp, request }).await {
                Ok(_) => return Ok(offset),
                Err(failed) if failed.is(Code::CursorChanged) => {
                    Stamp::from_details(failed.details)
                }
                Err(failed) => return Err(failed),
            };
            let start = self.undeleted().await?.start;
            if start >= offset {
                return Ok(start);
            }
        }
    }

    /// Where the records of `epoch` and of earlier ones end, and the epoch of the last of them, if
    /// that is known. None if the epoch is older than the stream.
    pub async fn end_of(
        &self,
        epoch: u32,
        start: StreamStart,
    ) -> Result<Option<(u64, u32)>, Failed> {
        let shown = start.shown_epoch(Epoch(epoch));
        if shown.0 == 0 {
            return Ok(None);
        }
        let failed = self.probe(shown).await;
        let [one, two] = failed.details;
        match failed.code {
            Some(Code::OutOfRange) => Ok(Some((two, epoch))),
            Some(Code::Truncated) => {
                let last = start.stored_epoch(Epoch(two as u32)).filter(|it| it.0 > 0);
                Ok(Some((one, last.map_or(epoch, |it| it.0))))
            }
            _ => Err(failed),
        }
    }

    /// Where the records end that were written before the branch after `epoch`'s began.
    pub async fn end_of_branch(&self, epoch: u32) -> Result<u64, Failed> {
        let offsets = self.offsets().await?;
        // Only an answer with records says how the stream counts.
        let met = match self.read(offsets.start, 1, 0).wait().await {
            Err(it) if it.is(Code::Compacted) => self.read(it.details[0], 1, 0).wait().await,
            met => met,
        };
        let Met::Records(found) = met? else {
            return Ok(offsets.end);
        };
        let end = self.end_of(epoch | 0xffff, found.start).await?;
        Ok(end.map_or(0, |(end, _)| end))
    }
}
