//! A lane sends one producer's batches for one shard, in order and without duplicates.
//!
//! A batch's id is (producer, producer epoch, sequence). The log remembers a producer's last five
//! ids, so at most five consecutive batches are in flight. After a failure the lane waits until no
//! batch is in flight, then resends in order with the same ids. If a batch fails for good, later
//! batches need new ids. Those that may already be in the log are reported as unknown instead.
//!
//! To a log that has forgotten the producer, a batch with sequence 0 looks new. So its retry is
//! *marked*. Such a log refuses it, and says how far back it remembers. If the first attempt was
//! sent within that time, the batch goes again without the mark. Otherwise its outcome is unknown.
//! `producing.rs` decides when there is room to send.

use super::batching::Open;
use crate::codec::{Packer, pack_to_fit};
use crate::event::Failure;
use crate::hub::pauses::pause_us;
use crate::hub::routes::Refusal;
use bytes::Bytes;
use millrace_wire::batch;
use millrace_wire::code::{Code, Retry};
use millrace_wire::limits::SLOW_ATTEMPTS;
use millrace_wire::types::{ConnectionId, Epoch, Offset, ShardId, Time};
use std::collections::VecDeque;

/// A log remembers this many batches per producer, so at most this many may be in flight.
pub(crate) const UNANSWERED: usize = 5;
/// Added to a producer's id when its epochs are used up.
const NEXT_ID: u64 = 0x9E37_79B9_7F4A_7C15;

/// The outcome of one batch's records.
#[derive(Debug, PartialEq, Eq)]
pub struct Done<T> {
    /// The shard that they were for.
    pub shard: ShardId,
    /// The tokens that the driver passed in with the records, in order. A transaction has one.
    pub tokens: Vec<T>,
    /// The offset of the first record, or the failure. The other records follow consecutively.
    pub outcome: Result<Offset, Failure>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// To be sent, for the first time or again.
    Queued,
    Sent(ConnectionId, u64),
}

/// A sealed batch without an outcome.
#[derive(Debug)]
struct Batch<T> {
    bytes: Bytes,
    /// Orders the batches of the lane.
    serial: u64,
    records: u32,
    tokens: Vec<T>,
    /// The batch's size in bytes, as counted against the producer's limits.
    held: usize,
    deadline: Time,
    generation: u64,
    stage: Stage,
    /// How often the batch was sent.
    attempts: u32,
    /// Whether an attempt had an unknown outcome, so that the batch may be in the log.
    may_be_in: bool,
    /// When the first such attempt was sent.
    first_sent_at: Time,
    /// The next attempt needs no mark if it goes over this connection.
    cleared_by: Option<ConnectionId>,
    /// Whether the last attempt was marked.
    is_marked: bool,
    /// Error code and details of the last refusal.
    refusal: (Option<Code>, [u64; 2]),
    condition: Option<Condition>,
}

/// The offset that a batch must get, and the epoch of the record before it, or 0.
pub(crate) type Condition = (Offset, Epoch);

/// See the module.
#[derive(Debug)]
pub(crate) struct Lane<T> {
    shard: ShardId,
    pub(crate) open: Option<Open<T>>,
    /// The size of the last batch before compression. The next one is likely to be similar.
    pub(crate) last_bytes: usize,
    /// The oldest first. Only the first `UNANSWERED` can be in flight.
    batches: VecDeque<Batch<T>>,
    /// The sum of their `held`.
    sealed_bytes: usize,
    producer_id: u64,
    /// After the last epoch, the lane takes a new producer id and restarts at epoch 0.
    epoch: u16,
    next_sequence: u32,
    next_serial: u64,
    /// Sending is paused until every batch in flight has its response.
    holding: bool,
    /// Queued batches need renumbering in a new epoch: an earlier batch will never reach the log.
    renewing: bool,
    retry_at: Time,
    tries: u32,
    /// No batch times out before this time, because bytes ahead of it were moving.
    postponed_to: Time,
}

impl<T> Lane<T> {
    pub(crate) fn new(shard: ShardId, producer_id: u64) -> Lane<T> {
        Lane {
            shard,
            open: None,
            last_bytes: 0,
            batches: VecDeque::new(),
            sealed_bytes: 0,
            producer_id,
            epoch: 0,
            next_sequence: 0,
            next_serial: 0,
            holding: false,
            renewing: false,
            retry_at: Time(0),
            tries: 0,
            postponed_to: Time(0),
        }
    }

    /// Seals, numbers and queues the open batch. Returns the bytes saved by compression.
    pub(crate) fn seal(
        &mut self,
        packer: &mut Packer,
        most_bytes: usize,
        timeout_us: u64,
    ) -> usize {
        let Some(mut open) = self.open.take() else {
            return 0;
        };
        let records = open.builder.record_count();
        let raw = open.builder.len();
        // If the sequence number would overflow, the batch is numbered in the next epoch.
        if self.next_sequence.checked_add(records).is_none() {
            self.renewing = true;
            self.next_sequence = 0;
        }
        open.builder
            .producer(self.producer_id, self.epoch, self.next_sequence);
        self.next_sequence += records;
        self.last_bytes = raw;
        let mut bytes = packer.pack(pack_to_fit(open.builder.finish(), most_bytes), self.shard);
        // Only the length counts against the producer's memory.
        if bytes.capacity() > 2 * bytes.len() {
            bytes.shrink_to_fit();
        }
        let bytes = Bytes::from(bytes);
        let held = bytes.len();
        self.sealed_bytes += held;
        let serial = self.next_serial;
        self.next_serial += 1;
        self.batches.push_back(Batch {
            bytes,
            serial,
            records,
            tokens: open.tokens,
            held,
            deadline: open.since.plus_us(timeout_us),
            generation: open.generation,
            stage: Stage::Queued,
            attempts: 0,
            may_be_in: false,
            first_sent_at: Time(0),
            cleared_by: None,
            is_marked: false,
            refusal: (None, [0; 2]),
            condition: None,
        });
        raw - held
    }

    /// Gives the batch that was just sealed its condition.
    pub(crate) fn set_condition(&mut self, condition: Option<Condition>) {
        if let Some(last) = self.batches.back_mut() {
            last.condition = condition;
        }
    }

    /// The batches that may be in flight.
    fn window(&self) -> impl Iterator<Item = &Batch<T>> {
        self.batches.iter().take(UNANSWERED)
    }

    /// Whether no sealed batch waits for its outcome.
    pub(crate) fn is_idle(&self) -> bool {
        self.batches.is_empty()
    }

    /// Batches sent and unanswered, and their bytes.
    pub(crate) fn under_way(&self) -> (usize, usize) {
        let sent = self.window().filter(|batch| batch.stage != Stage::Queued);
        sent.fold((0, 0), |(count, bytes), batch| {
            (count + 1, bytes + batch.held)
        })
    }

    /// Whether a sealed batch waits to be sent.
    pub(crate) fn has_queued(&self) -> bool {
        self.batches
            .iter()
            .any(|batch| batch.stage == Stage::Queued)
    }

    /// The oldest flush generation among this lane's batches.
    pub(crate) fn oldest_generation(&self) -> Option<u64> {
        let sealed = self.batches.front().map(|batch| batch.generation);
        sealed.or(self.open.as_ref().map(|open| open.generation))
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        Some(self.batches.front()?.deadline.max(self.postponed_to))
    }

    /// Whether a batch is in flight on this connection, in one of its first attempts.
    pub(crate) fn moves_on(&self, connection: ConnectionId) -> bool {
        let is_there =
            |batch: &Batch<T>| matches!(batch.stage, Stage::Sent(on, _) if on == connection);
        let oldest = self.batches.front();
        oldest.is_some_and(|it| it.attempts <= SLOW_ATTEMPTS) && self.window().any(is_there)
    }

    /// Keeps all batches from timing out before `until`.
    pub(crate) fn postpone(&mut self, until: Time) {
        self.postponed_to = until;
    }

    /// When the backoff ends. `None` if the lane has nothing to send or must wait for responses.
    pub(crate) fn retry_at(&self) -> Option<Time> {
        let something = self.has_queued() || self.open.is_some();
        (something && !self.waits()).then_some(self.retry_at)
    }

    /// Whether the lane may send now: it is not paused, backing off or at its in-flight limit.
    pub(crate) fn may_send(&self, now: Time) -> bool {
        !self.waits() && now >= self.retry_at && self.under_way().0 < UNANSWERED
    }

    fn waits(&self) -> bool {
        (self.holding || self.renewing) && self.under_way().0 > 0
    }

    /// Prepares the next batch for sending. Returns its size and the connection that it must use,
    /// if it needs a particular one. None if nothing may be sent now.
    pub(crate) fn next(
        &mut self,
        now: Time,
        done: &mut Vec<Done<T>>,
    ) -> Option<(usize, Option<ConnectionId>)> {
        if !self.may_send(now) || !self.has_queued() {
            return None;
        }
        self.holding = false;
        if self.renewing {
            self.renew(done);
        }
        let over = self.window().find_map(|batch| match batch.stage {
            Stage::Sent(connection, _) => Some(connection),
            Stage::Queued => None,
        });
        let next = self
            .batches
            .iter()
            .find(|batch| batch.stage == Stage::Queued)?;
        // Count the window from the oldest batch without an outcome, including acked batches after
        // it. Otherwise those could push its id out of the log's memory before it is retried.
        let oldest = self.batches.front()?.serial;
        (next.serial - oldest < UNANSWERED as u64).then_some((next.held, over))
    }

    /// The bytes of the batch that `next` chose, its timeout in microseconds, and its condition.
    pub(crate) fn payload(&self, now: Time) -> (Bytes, u64, Option<Condition>) {
        let mut queued = self
            .batches
            .iter()
            .filter(|batch| batch.stage == Stage::Queued);
        let next = queued.next().expect("next said so");
        let deadline = next.deadline.max(self.postponed_to);
        (next.bytes.clone(), deadline.since_us(now), next.condition)
    }

    /// Whether the batch that `next` chose must be marked as a retry on this connection.
    pub(crate) fn needs_mark(&self, connection: ConnectionId) -> bool {
        let next = self.window().find(|batch| batch.stage == Stage::Queued);
        next.is_some_and(|batch| batch.needs_mark(connection))
    }

    /// Notes that the batch that `next` chose is in flight.
    pub(crate) fn sent(&mut self, now: Time, connection: ConnectionId, correlation: u64) {
        let mut queued = self
            .batches
            .iter_mut()
            .filter(|batch| batch.stage == Stage::Queued);
        let next = queued.next().expect("next said so");
        next.stage = Stage::Sent(connection, correlation);
        next.is_marked = next.needs_mark(connection);
        next.cleared_by = None;
        if !next.may_be_in {
            next.first_sent_at = now;
        }
        next.attempts = next.attempts.saturating_add(1);
    }

    /// Renumbers all queued batches in a new epoch. A batch that may be in the log under its old
    /// number is not resent, or the log could hold it twice.
    fn renew(&mut self, done: &mut Vec<Done<T>>) {
        self.renewing = false;
        match self.epoch.checked_add(1) {
            Some(epoch) => self.epoch = epoch,
            None => {
                let next = self.producer_id.wrapping_add(NEXT_ID);
                let of_api = millrace_wire::batch::is_of_bucket_api(self.producer_id);
                (self.producer_id, self.epoch) =
                    (millrace_wire::batch::producer_id(next, of_api), 0);
            }
        }
        self.next_sequence = 0;
        for mut batch in std::mem::take(&mut self.batches) {
            if batch.may_be_in {
                self.sealed_bytes -= batch.held;
                done.push(batch.end(self.shard, Err(Failure::Unknown)));
                continue;
            }
            batch.rename(self.producer_id, self.epoch, self.next_sequence);
            self.next_sequence = self.next_sequence.saturating_add(batch.records);
            self.batches.push_back(batch);
        }
    }

    fn place(&self, correlation: u64) -> Option<usize> {
        let mut batches = self.window();
        batches.position(|b| matches!(b.stage, Stage::Sent(_, number) if number == correlation))
    }

    fn end(&mut self, place: usize, outcome: Result<Offset, Failure>) -> Option<Done<T>> {
        let batch = self.batches.remove(place)?;
        self.sealed_bytes -= batch.held;
        Some(batch.end(self.shard, outcome))
    }

    /// Handles an ack: the batch is in the log and has reached its ack level.
    pub(crate) fn acked(&mut self, correlation: u64, offset: Offset) -> Option<Done<T>> {
        self.tries = 0;
        let place = self.place(correlation)?;
        self.end(place, Ok(offset))
    }

    /// This attempt was refused.
    pub(crate) fn refused(
        &mut self,
        now: Time,
        correlation: u64,
        refusal: &Refusal,
    ) -> Option<Done<T>> {
        let place = self.place(correlation)?;
        let batch = &mut self.batches[place];
        batch.cleared_by = batch.clearance(now, refusal);
        batch.stage = Stage::Queued;
        batch.refusal = (refusal.code, refusal.details);
        // If several batches in flight fail together, only the first one increases the backoff.
        let is_first = !std::mem::replace(&mut self.holding, true);
        match (refusal.code, refusal.retry) {
            _ if batch.cleared_by.is_some() => None,
            // The sequence number is out of order, already used, or forgotten by the log. If an
            // earlier batch has no outcome, that batch is the cause and is sent first.
            (Some(Code::SequenceGap | Code::SequenceReused | Code::UnknownProducer), _) => {
                if place > 0 {
                    return None;
                }
                if self.batches[place].may_be_in {
                    return self.end(place, Err(Failure::Unknown));
                }
                self.renewing = true;
                None
            }
            // Retry at once on another node. Back off if that fails too.
            (_, Retry::Elsewhere) if is_first && self.tries == 0 => {
                self.tries = 1;
                None
            }
            (_, Retry::Later | Retry::Elsewhere) => {
                self.back_off(now, refusal, is_first);
                None
            }
            (_, Retry::UnknownOutcome) => {
                batch.may_be_in = true;
                self.back_off(now, refusal, is_first);
                None
            }
            (code, Retry::Final) => {
                self.renewing = true;
                let failure = Failure::Refused {
                    code,
                    details: refusal.details,
                };
                let unknown = batch.may_be_in;
                self.end(place, Err(if unknown { Failure::Unknown } else { failure }))
            }
        }
    }

    fn back_off(&mut self, now: Time, refusal: &Refusal, is_first: bool) {
        if is_first {
            self.retry_at = now.plus_us(pause_us(refusal, self.tries));
            self.tries = self.tries.saturating_add(1);
        }
    }

    /// This attempt will get no answer.
    pub(crate) fn lost(&mut self, correlation: u64) {
        if let Some(place) = self.place(correlation) {
            let batch = &mut self.batches[place];
            batch.stage = Stage::Queued;
            batch.may_be_in = true;
            self.holding = true;
        }
    }

    /// Fails the batches that have timed out.
    pub(crate) fn expire(&mut self, now: Time, problem: &str) -> Vec<Done<T>> {
        let mut done = Vec::new();
        while self.postponed_to <= now
            && let Some(first) = self.batches.front().filter(|batch| batch.deadline <= now)
        {
            let failure = if first.may_be_in || first.stage != Stage::Queued {
                Failure::Unknown
            } else {
                // The batch leaves a sequence gap, so later batches need renumbering.
                (self.holding, self.renewing) = (true, true);
                let (code, details) = first.refusal;
                Failure::NotTaken {
                    code,
                    details,
                    problem: problem.to_owned(),
                }
            };
            done.extend(self.end(0, Err(failure)));
        }
        done
    }

    /// Fails all batches that are not in flight.
    pub(crate) fn give_up(&mut self, failure: &Failure) -> Vec<Done<T>> {
        let mut done = Vec::new();
        for batch in std::mem::take(&mut self.batches) {
            if batch.stage == Stage::Queued {
                let unknown = batch.may_be_in;
                let failure = if unknown {
                    Failure::Unknown
                } else {
                    failure.clone()
                };
                self.sealed_bytes -= batch.held;
                done.push(batch.end(self.shard, Err(failure)));
            } else {
                self.batches.push_back(batch);
            }
        }
        if let Some(open) = self.open.take() {
            done.push(Done {
                shard: self.shard,
                tokens: open.tokens,
                outcome: Err(failure.clone()),
            });
        }
        done
    }

    /// Bytes that wait here, open batch included.
    pub(crate) fn held(&self) -> usize {
        let open = self.open.as_ref().map_or(0, |open| open.builder.len());
        open + self.sealed_bytes
    }
}

impl<T> Batch<T> {
    fn needs_mark(&self, connection: ConnectionId) -> bool {
        self.may_be_in
            && self.cleared_by != Some(connection)
            && batch::client_half(&self.bytes).base_sequence == 0
    }

    /// The connection of this refusal, if it lets the batch go again without its mark.
    fn clearance(&self, now: Time, refusal: &Refusal) -> Option<ConnectionId> {
        let is_cleared = refusal.code == Some(Code::UnknownProducer)
            && now.since_us(self.first_sent_at) < refusal.details[0];
        match self.stage {
            Stage::Sent(connection, _) if self.is_marked && is_cleared => Some(connection),
            _ => None,
        }
    }

    fn end(self, shard: ShardId, outcome: Result<Offset, Failure>) -> Done<T> {
        let tokens = self.tokens;
        Done {
            shard,
            tokens,
            outcome,
        }
    }

    fn rename(&mut self, producer_id: u64, epoch: u16, base_sequence: u32) {
        let mut bytes = self.bytes.to_vec();
        let mut half = batch::client_half(&bytes);
        half.producer_id = producer_id;
        half.producer_epoch = epoch;
        half.base_sequence = base_sequence;
        batch::write_client_half(&mut bytes, &half);
        self.bytes = bytes.into();
    }
}
