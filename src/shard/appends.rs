//! Appends, from the client's request to its answer.
//!
//! A batch is checked once, waits for room in the WAL's open block, and is then pending until its
//! block reaches the requested ack level. A retry of a batch that is already in the log is not
//! written again: it waits for the block of the first copy, at the retry's own level. `pump` in
//! `shard.rs` seals the block and replicates it.

use super::{Context, Event, Refusal, Request, Role, View};
use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use crate::limits::PENDING_APPENDS;
use crate::replica::Pending;
use crate::types::{BlockNo, Buckets, BufferId, ConnectionId, Epoch, Level, NodeId, Offset, Time};
use crate::wal::{AppendRefusal, Sequence};
use crate::wire::batch::{self, BatchError, ClientHalf};
use crate::wire::body::{AppendOk, Progress};
use crate::wire::code::Code;
use std::collections::VecDeque;

/// The unanswered appends of one log.
#[derive(Debug, Default)]
pub(super) struct Appends {
    /// Batches that wait for room in the open block, oldest first.
    waiting: VecDeque<Append>,
    /// Batches in the log that wait for their ack level.
    pending: Pending<Accepted>,
    latency: Buckets,
    stopped: bool,
}

/// A checked batch that is not in the log yet.
#[derive(Clone, Copy, Debug)]
struct Append {
    request: Request,
    level: Level,
    arrived: Time,
    deadline: Time,
    buffer: BufferId,
    start: usize,
    len: usize,
    half: ClientHalf,
    client_crc: u32,
}

/// A batch in the log, with the answer that its client will get.
#[derive(Debug)]
struct Accepted {
    request: Request,
    arrived: Time,
    answer: AppendOk,
}

impl Appends {
    /// Handles an [`Event::Append`].
    pub fn on_append(
        &mut self,
        cx: &mut Context,
        now: Time,
        event: &Event,
        buffers: &mut dyn Buffers,
    ) {
        let Event::Append {
            request,
            level,
            timeout_ms,
            buffer,
            start,
            len,
        } = *event
        else {
            unreachable!("only appends are dispatched here");
        };
        let bytes = &buffers.bytes(buffer)[start..start + len];
        let half = match self.check(cx, bytes) {
            Ok(half) => half,
            Err((code, detail)) => {
                cx.counters.crc_failures += u64::from(code == Code::BadCrc);
                cx.refuse(request, code, detail);
                return cx.release(buffer);
            }
        };
        let append = Append {
            request,
            level,
            arrived: now,
            deadline: now.plus_us(u64::from(timeout_ms) * 1000),
            buffer,
            start,
            len,
            half,
            client_crc: batch::client_crc(bytes),
        };
        if !self.waiting.is_empty() || !self.try_append(cx, now, append, buffers) {
            self.waiting.push_back(append);
        }
    }

    /// Checks a batch before it is accepted, cheapest check first.
    fn check(&self, cx: &Context, bytes: &[u8]) -> Result<ClientHalf, Refusal> {
        if let Some(refusal) = self.refusal(cx) {
            return Err(refusal);
        }
        if self.pending.len() + self.waiting.len() >= PENDING_APPENDS {
            return Err((Code::Overloaded, [PENDING_APPENDS as u64, 0]));
        }
        let max = cx.config.wal.max_batch_bytes;
        if bytes.len() > max {
            return Err((Code::TooLarge, [bytes.len() as u64, max as u64]));
        }
        let half = batch::check_from_client(bytes).map_err(|error| match error {
            BatchError::ClientCrc | BatchError::HeaderCrc => (Code::BadCrc, [0; 2]),
            BatchError::RecordCount => (Code::EmptyBatch, [0; 2]),
            _ => (Code::BadBatch, [0; 2]),
        })?;
        let max_records = cx.config.wal.max_block_records;
        if half.record_count > max_records {
            let detail = [u64::from(half.record_count), u64::from(max_records)];
            return Err((Code::TooLarge, detail));
        }
        Ok(half)
    }

    /// The reason why this node accepts no appends now, if there is one.
    fn refusal(&self, cx: &Context) -> Option<Refusal> {
        let redirect = |leader: NodeId| (Code::NotLeader, [u64::from(leader.0), 0]);
        if self.stopped {
            let next = cx.replica.leader().filter(|node| *node != cx.config.node);
            return Some(next.map_or((Code::Stopping, [0; 2]), redirect));
        }
        let not_ready = (Code::NotReady, [0; 2]);
        let of_star = cx.star.refuses_appends(&View(&cx.log));
        match cx.role() {
            Role::Failed => Some((Code::LogFailed, [0; 2])),
            Role::Mirror => of_star.or(Some(not_ready)),
            Role::Leader if of_star.is_some() => of_star,
            Role::Follower => Some(cx.replica.leader().map_or(not_ready, redirect)),
            Role::Recovering | Role::Opening => Some(not_ready),
            Role::Leader if cx.log.is_full() => Some((Code::NoSpace, [0; 2])),
            Role::Leader => Some((Code::RetentionFull, cx.log.retention_refuses()?)),
        }
    }

    /// Copies the batch into the open block, or refuses it. Returns false if it has to wait.
    fn try_append(
        &mut self,
        cx: &mut Context,
        now: Time,
        mut append: Append,
        buffers: &mut dyn Buffers,
    ) -> bool {
        // A waiting star topology goes first. Otherwise appends to a busy disk could starve it.
        let topology = cx.star.topology_to_append(&cx.replica, &View(&cx.log));
        if topology.is_some() || cx.replica.hands_over() {
            return false;
        }
        let (request, buffer) = (append.request, append.buffer);
        let range = append.start..append.start + append.len;
        let epoch = cx.replica.epoch();
        match cx.log.sequence_of(&append.half, append.client_crc) {
            Sequence::Next => match cx
                .log
                .append(now, epoch, buffer, range, &append.half, buffers)
            {
                Ok(appended) => {
                    cx.counters.appends += 1;
                    self.await_level(&append, appended.base_offset, appended.block, epoch);
                }
                Err(AppendRefusal::Full) => return false,
                Err(_) => cx.refuse(request, Code::LogFailed, [0; 2]),
            },
            Sequence::Known(first) => {
                cx.counters.retries += 1;
                if faults::active(Fault::AnswerDuplicateAtOnce) {
                    append.level = Level::Local;
                }
                self.await_level(&append, first.base_offset, first.block, first.epoch);
            }
            Sequence::Gap { expected } => {
                cx.refuse(request, Code::SequenceGap, [expected.into(), 0])
            }
            Sequence::Reused { offset } => cx.refuse(request, Code::SequenceReused, [offset.0, 0]),
            Sequence::TooOld => cx.refuse(request, Code::Unknown, [0; 2]),
            Sequence::UnknownProducer => cx.refuse(request, Code::UnknownProducer, [0; 2]),
            Sequence::Fenced { epoch } => {
                cx.refuse(request, Code::ProducerFenced, [epoch.into(), 0])
            }
        }
        if cx.log.open_block().is_none_or(|(open, _)| open != buffer) {
            cx.release(buffer);
        }
        true
    }

    fn await_level(&mut self, append: &Append, base_offset: Offset, block: BlockNo, epoch: Epoch) {
        let accepted = Accepted {
            request: append.request,
            arrived: append.arrived,
            answer: AppendOk {
                base_offset,
                block,
                epoch,
            },
        };
        let connection = append.request.connection;
        self.pending
            .accept(accepted, connection, block, append.level, append.deadline);
    }

    /// Moves waiting batches into the log while there is room.
    pub fn retry(&mut self, cx: &mut Context, now: Time, buffers: &mut dyn Buffers) {
        while let Some(first) = self.waiting.front().copied() {
            if let Some((code, detail)) = self.refusal(cx) {
                cx.refuse(first.request, code, detail);
                cx.release(first.buffer);
            } else if !self.try_append(cx, now, first, buffers) {
                return;
            }
            self.waiting.pop_front();
        }
    }

    /// Blocks below `end` have reached the level `leader`.
    pub fn durable(&mut self, end: BlockNo) {
        self.pending.durable(end);
    }

    /// Blocks below `end` have reached the level `quorum`.
    pub fn committed(&mut self, end: BlockNo) {
        self.pending.committed(end);
    }

    /// The next block to commit is slowly reaching a majority. Keeps the appends that wait for a
    /// quorum from timing out, here and at their clients.
    pub fn commit_nears(&mut self, cx: &mut Context, now: Time) {
        let until = now.plus_us(cx.config.link.rpc_timeout_us);
        for connection in self.pending.postpone_quorum(until) {
            let correlation = 0;
            let request = Request {
                connection,
                correlation,
            };
            cx.reply(request, Progress {}.into(), None);
        }
    }

    /// Answers the appends that reached their level, timed out or were abandoned.
    pub fn answer(&mut self, cx: &mut Context, now: Time) {
        while let Some((append, result)) = self.pending.poll() {
            match result {
                Ok(()) => {
                    self.latency.record(now.since_us(append.arrived));
                    cx.reply(append.request, append.answer.into(), None);
                }
                Err(code) => cx.refuse(append.request, code, [0; 2]),
            }
        }
    }

    /// Ends all pending appends as `Unknown`: followers may hold their blocks and commit them.
    pub fn abandon(&mut self) {
        self.pending.end_all(Code::Unknown);
    }

    /// Refuses all waiting and future appends.
    pub fn stop(&mut self) {
        self.stopped = true;
    }

    /// Drops the appends of a closed connection.
    pub fn forget(&mut self, cx: &mut Context, connection: ConnectionId) {
        self.pending.drop_connection(connection);
        self.waiting.retain(|append| {
            let gone = append.request.connection == connection;
            if gone {
                cx.release(append.buffer);
            }
            !gone
        });
    }

    /// Ends the appends whose deadline has passed.
    pub fn on_time(&mut self, cx: &mut Context, now: Time) {
        self.pending.on_time(now);
        self.waiting.retain(|append| {
            let expired = append.deadline <= now;
            if expired {
                cx.refuse(append.request, Code::Overloaded, [0; 2]);
                cx.release(append.buffer);
            }
            !expired
        });
    }

    pub fn poll_timeout(&self) -> Option<Time> {
        let deadlines = self.waiting.iter().map(|append| append.deadline);
        deadlines.chain(self.pending.poll_timeout()).min()
    }

    pub fn latency(&self) -> Buckets {
        self.latency
    }
}
