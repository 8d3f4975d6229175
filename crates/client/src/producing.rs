//! A producer's session: it batches records and reports their outcomes.
//!
//! The producer owns one lane (an ordered queue of batches) per shard and their shared limits:
//! batches and bytes in flight, and bytes held. A batch is sealed when it is full, or when it has
//! lingered and can be sent at once. An event visits only the lanes that it concerns, so the cost
//! of a record does not grow with the shards. `lane.rs` has ordering and retries, `gates.rs` makes
//! small batches leave together, and `hub.rs` has the connections.

pub(super) mod batching;
pub(super) mod bulk;
mod gates;
mod keyed;
pub(super) mod lane;
mod load;
pub(super) mod records;
mod stamps;
mod unpacking;

#[cfg(test)]
mod slow_line_tests;
#[cfg(test)]
mod tests;

use super::codec::{Codec, Packer};
use super::event::{Action, Event, Failure, Session};
use super::hub::scope::Scope;
use super::hub::scouts::Moves;
use super::hub::{Answer, Hub, News};
use batching::{Limits, Most, Open, What};
use bulk::Bulk;
use gates::Gates;
use lane::{Condition, Done, Lane};
use load::Load;
use millrace_wire::body::{Append, AppendIf, Body, MetadataOk, RETRY};
use millrace_wire::catalog::Entry;
use millrace_wire::code::Code;
use millrace_wire::limits::{
    BATCH_HEADER, CONNECTION_APPEND_BYTES, HELD_BATCH_BYTES, HELD_TOKEN_BYTES, MAX_BATCH_BYTES,
    MAX_BLOCK_RECORDS,
};
use millrace_wire::types::schedule::{Timers, Turns};
use millrace_wire::types::{ConnectionId, Epoch, Level, Offset, ShardId, Time};
use records::{NewRecord, RecordRef};
use stamps::Stamps;
use std::collections::{BTreeMap, VecDeque};

/// While other lanes get acks, lanes without a connection look for one this often.
const STALLED_US: u64 = 1_000;

/// Settings of a producer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerOptions {
    /// Identifies the producer for deduplication. Must be random, nonzero and unique per producer.
    pub producer_id: u64,
    /// The ack level; none: the cluster's default.
    pub level: Option<Level>,
    /// How batches are compressed.
    pub codec: Codec,
    /// How long a batch that is not full waits for more records, microseconds.
    pub linger_us: u64,
    /// Timeout of a batch from its first record, microseconds. After it, the batch has failed or
    /// its outcome is unknown. Each ack of its shard and each report of progress restarts it.
    pub timeout_us: u64,
    /// Maximum records per batch. The cluster's limit also applies, and is the default.
    pub max_batch_records: u32,
    /// Maximum bytes per batch before compression, header included. The cluster's limit also
    /// applies, and is the default.
    pub max_batch_bytes: usize,
    /// Maximum batches in flight over all shards. One shard never has more than 5.
    pub max_in_flight_batches: usize,
    /// Maximum bytes in flight. If nothing is in flight, a batch is sent whatever its size.
    pub max_in_flight_bytes: usize,
    /// Maximum memory for records without an outcome. At this limit `has_room` returns false.
    pub max_held_bytes: usize,
    /// After the first record that failed or whose outcome is unknown, nothing more is sent.
    pub stop_at_failure: bool,
}

impl ProducerOptions {
    /// The defaults: linger 1 ms, 32 batches and 16 MiB in flight, codec none.
    pub fn new(producer_id: u64) -> ProducerOptions {
        ProducerOptions {
            producer_id,
            level: None,
            codec: Codec::None,
            linger_us: 1000,
            timeout_us: 30_000_000,
            max_batch_records: u32::MAX,
            max_batch_bytes: usize::MAX,
            max_in_flight_batches: 32,
            max_in_flight_bytes: CONNECTION_APPEND_BYTES,
            max_held_bytes: 2 * CONNECTION_APPEND_BYTES,
            stop_at_failure: false,
        }
    }

    fn limits(&self, hub: &Hub, shards: usize) -> Limits {
        let known = hub.routes.cluster();
        let bytes = known.map_or(MAX_BATCH_BYTES, |known| known.max_batch_bytes as usize);
        let records = known.map_or(MAX_BLOCK_RECORDS, |known| known.max_batch_records);
        Limits {
            most: Most {
                bytes: self.max_batch_bytes.min(bytes),
                is_own: self.max_batch_bytes < bytes,
            },
            most_records: self.max_batch_records.min(records).max(1),
            shards,
            is_compact: hub.is_compact(),
        }
    }
}

/// A producer's session. `T` is a token that the driver passes in with each record and gets back
/// with the record's outcome.
#[derive(Debug)]
pub struct Producing<T> {
    hub: Hub,
    options: ProducerOptions,
    limits: Limits,
    packer: Packer,
    lanes: Vec<Lane<T>>,
    /// How many lanes it has had before its stream grew.
    former_shards: Vec<usize>,
    /// The shard of each append in flight, by correlation id.
    appends: BTreeMap<u64, ShardId>,
    /// Where the next batch of records without key and shard goes.
    turn: usize,
    /// A shard has lost its turn, and when to ask again whether it is back.
    has_skipped: bool,
    recheck_at: Time,
    /// Lanes that may have a batch to send. They take turns, so none starves at the in-flight
    /// limit.
    ready: Turns,
    /// Lanes that wait for a connection, and the time from which even an ack lets them look again.
    stalled: Turns,
    stalled_until: Time,
    /// When each lane's batch has lingered, may be retried or times out.
    timers: Timers,
    /// Batches in flight over all lanes, and their bytes.
    under_way: (usize, usize),
    /// See [`Producing::eager`].
    is_eager: bool,
    load: Load,
    gates: Gates,
    /// Whether records have made a batch ready since the last `pump`.
    has_new_batch: bool,
    /// Whether a push may have caused an action, an outcome or a timer.
    is_stirred: bool,
    generation: u64,
    /// Why the producer has stopped sending, if it has.
    stopped: Option<Failure>,
    done: VecDeque<Done<T>>,
    /// When the hub may dial again.
    wake_at: Option<Time>,
    held: usize,
    /// Tokens and batches whose outcome the driver has not polled.
    held_tokens: usize,
    held_batches: usize,
    stamps: Stamps,
}

impl<T> Producing<T> {
    /// Works on these logs instead of the configured shards.
    pub fn within(mut self, scope: Scope) -> Self {
        self.hub.routes.scope = scope;
        self
    }

    /// Creates a session that finds the cluster through any of `seeds`, each `host:port`. Panics if
    /// `seeds` is empty or the producer id is 0.
    pub fn new(seeds: Vec<String>, options: ProducerOptions) -> Producing<T> {
        assert!(!seeds.is_empty(), "no node to ask");
        assert!(options.producer_id != 0, "0 names no producer");
        let hub = Hub::new(seeds, Moves::ToPrimary);
        Producing {
            limits: options.limits(&hub, 0),
            hub,
            packer: Packer::new(options.codec),
            gates: Gates::new(options.timeout_us),
            options,
            lanes: Vec::new(),
            former_shards: Vec::new(),
            appends: BTreeMap::new(),
            turn: 0,
            has_skipped: false,
            recheck_at: Time(0),
            ready: Turns::default(),
            stalled: Turns::default(),
            stalled_until: Time(0),
            timers: Timers::default(),
            under_way: (0, 0),
            is_eager: false,
            load: Load::default(),
            has_new_batch: false,
            is_stirred: false,
            generation: 0,
            stopped: None,
            done: VecDeque::new(),
            wake_at: None,
            held: 0,
            held_tokens: 0,
            held_batches: 0,
            stamps: Stamps::default(),
        }
    }

    /// Lets a batch linger only while an earlier batch of its shard has no outcome, or while the
    /// last round of batches to its leader has none. Any other is sent at the next event, with the
    /// records that were pushed until then.
    pub fn eager(mut self) -> Producing<T> {
        self.is_eager = true;
        self
    }

    /// The next batch outcome. Outcomes are returned in the order in which they became known.
    pub fn poll_done(&mut self) -> Option<Done<T>> {
        let done = self.done.pop_front()?;
        self.held_tokens -= done.tokens.len();
        self.held_batches -= 1;
        Some(done)
    }

    /// Whether a record of `bytes` would find room now.
    pub fn has_room(&self, bytes: usize) -> bool {
        let beside = self.held_tokens * HELD_TOKEN_BYTES + self.held_batches * HELD_BATCH_BYTES;
        self.held == 0 || self.held + beside + bytes <= self.options.max_held_bytes
    }

    /// Records and batches that have no outcome yet, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.held
    }

    /// An empty [`Bulk`] for this producer. Call it only when the cluster is known.
    pub fn bulk(&self) -> Bulk {
        Bulk::new(self.limits, 0)
    }

    #[cfg(feature = "driver")]
    pub(crate) fn limits(&self) -> Limits {
        self.limits
    }

    /// Queues a record; its outcome is returned with `token`. Fails if the record fits no batch,
    /// its shard does not exist, or the producer has stopped. Call it only when the cluster is
    /// known and there is room.
    pub fn push(&mut self, now: Time, record: &NewRecord, token: T) -> Result<(), Failure> {
        self.take(now, &record.into(), What::Records, |all| all.push(token))
    }

    /// Like `push`, but changes the labels of the earlier record with the key and time of `update`.
    pub fn push_update(&mut self, now: Time, update: &NewRecord, token: T) -> Result<(), Failure> {
        self.take(now, &update.into(), What::Updates, |all| all.push(token))
    }

    /// Like `push`, but `join` gets the tokens of the record's batch, and may add to them.
    #[inline(always)]
    pub(crate) fn take<R>(
        &mut self,
        now: Time,
        record: &RecordRef<'_>,
        what: What,
        join: impl FnOnce(&mut Vec<T>) -> R,
    ) -> Result<R, Failure> {
        self.check_running()?;
        let bytes = record.check_alone(self.limits.most, self.limits.is_compact)?;
        let shard = self.limits.shard_of(record)?;
        let timestamp = record.timestamp_us;
        let timestamp = timestamp.unwrap_or_else(|| self.stamps.next(now, record.key));
        let place = self.make_room(now, shard, what, 1, bytes);
        let joined = self.fill(place, |open| {
            record.encode(timestamp, &mut open.builder);
            join(&mut open.tokens)
        });
        if self.has_new_batch {
            self.pump(now);
        }
        Ok(joined)
    }

    #[inline(always)]
    fn check_running(&self) -> Result<(), Failure> {
        match &self.stopped {
            Some(failure) => Err(failure.clone()),
            None => Ok(()),
        }
    }

    fn place_of(&self, shard: Option<ShardId>) -> usize {
        shard.map_or(self.turn, |shard| shard.0.into())
    }

    /// The lane for so many records with so many bytes. Its open batch has room for them.
    #[inline]
    fn make_room(
        &mut self,
        now: Time,
        shard: Option<ShardId>,
        what: What,
        records: u32,
        bytes: usize,
    ) -> usize {
        self.load.count(records);
        loop {
            // Sealing a batch passes the turn on.
            let place = self.place_of(shard);
            let Some(open) = &self.lanes[place].open else {
                // Growing a batch copies it. But all lanes together must not reserve too much.
                let share = self.options.max_held_bytes / self.lanes.len();
                let expected = share.min(self.lanes[place].last_bytes / 4 * 5);
                self.open(now, place, what, expected.max(BATCH_HEADER + bytes));
                return place;
            };
            if open.what == what
                && open.builder.is_compact() == self.limits.is_compact
                && self.limits.fits(&open.builder, records, bytes)
            {
                return place;
            }
            self.seal(place);
        }
    }

    /// Opens a batch that is expected to grow to `bytes`, and starts its linger time.
    #[inline(never)]
    fn open(&mut self, now: Time, place: usize, what: What, bytes: usize) {
        let builder = self.limits.builder(bytes);
        self.held += builder.len();
        self.held_batches += 1;
        self.lanes[place].open = Some(Open::new(now, self.generation, what, builder));
        if self.options.linger_us == 0 {
            self.ready.push(place);
            self.has_new_batch = true;
        } else if let Some(due) = self.lingers_until(place) {
            self.is_stirred = true;
            self.timers.set(place, due);
        }
    }

    /// Lets `add` add records and tokens to an open batch, and seals the batch if it is full.
    #[inline(always)]
    fn fill<R>(&mut self, place: usize, add: impl FnOnce(&mut Open<T>) -> R) -> R {
        let open = self.lanes[place].open.as_mut().expect("it was opened");
        let (bytes, tokens) = (open.builder.len(), open.tokens.len());
        let added = add(open);
        self.held += open.builder.len() - bytes;
        self.held_tokens += open.tokens.len() - tokens;
        if open.builder.record_count() >= self.limits.most_records {
            self.seal(place);
        }
        added
    }

    /// Whether the driver has anything to do after the pushes since the last call. Most only add a
    /// record to an open batch.
    pub fn take_stirred(&mut self) -> bool {
        std::mem::take(&mut self.is_stirred)
    }

    /// Lets default record times follow the wall clock. Call it before pushing records.
    pub fn follow_clock(&mut self, now: Time, wall_clock_us: impl FnOnce() -> u64) {
        self.stamps.follow(now, wall_clock_us);
    }

    /// Checks that the records can be one batch of `shard`. Returns their bytes, for `has_room`.
    pub fn check_transaction(
        &self,
        shard: ShardId,
        records: &[NewRecord],
    ) -> Result<usize, Failure> {
        let bytes = records.iter().map(NewRecord::encoded_len).sum();
        self.check_batch(shard, records.len(), bytes)?;
        for record in records {
            RecordRef::from(record).check(self.limits.most)?;
        }
        Ok(bytes)
    }

    /// Checks that so many records with so many bytes can be one batch of `shard`.
    pub(crate) fn check_batch(
        &self,
        shard: ShardId,
        records: usize,
        bytes: usize,
    ) -> Result<(), Failure> {
        let refused = |code, details| {
            Err(Failure::Refused {
                code: Some(code),
                details,
            })
        };
        self.limits.check_shard(shard)?;
        if records == 0 {
            return refused(Code::EmptyBatch, [0; 2]);
        }
        let known = self.hub.routes.cluster();
        let most_records = known.map_or(0, |known| u64::from(known.max_batch_records));
        let count = records as u64;
        if count > most_records {
            return refused(Code::TooLarge, [count, most_records]);
        }
        self.limits.most.check(bytes)
    }

    /// Queues the records as exactly one batch of `shard`, whichever shards they name. The batch
    /// has one outcome, which is returned with `token`. On failure nothing is queued.
    pub fn push_transaction(
        &mut self,
        now: Time,
        shard: ShardId,
        records: &[NewRecord],
        token: T,
    ) -> Result<(), Failure> {
        self.push_transaction_if(now, shard, records, None, token)
    }

    /// Like `push_transaction`. With a condition, the batch is appended only at that offset, and
    /// only after a record of that epoch unless the epoch is 0.
    pub fn push_transaction_if(
        &mut self,
        now: Time,
        shard: ShardId,
        records: &[NewRecord],
        condition: Option<(Offset, Epoch)>,
        token: T,
    ) -> Result<(), Failure> {
        self.check_running()?;
        self.check_transaction(shard, records)?;
        let records = records.iter().map(|it| RecordRef::from(it).shard(shard.0));
        let mut bulk = Bulk::of(self.limits, records)?;
        self.push_batch(now, shard, &mut bulk, condition, |all| all.push(token))
    }

    /// Like `push_transaction_if`, for the records of a bulk. `join` gets the batch's tokens.
    pub(crate) fn push_batch<R>(
        &mut self,
        now: Time,
        shard: ShardId,
        bulk: &mut Bulk,
        condition: Option<Condition>,
        join: impl FnOnce(&mut Vec<T>) -> R,
    ) -> Result<R, Failure> {
        self.check_running()?;
        self.check_batch(shard, bulk.len(), bulk.encoded_len())?;
        let place = usize::from(shard.0);
        // Earlier records go first, in a batch of their own.
        self.seal(place);
        let builder = self.limits.builder(0);
        let mut open = Open::new(now, self.generation, What::Records, builder);
        for (_, mut record) in bulk.keyed.records() {
            record.timestamp = self.stamps.next(now, record.key);
            open.builder.try_copy(&record).expect("it was checked");
        }
        bulk.drain(self.limits, |chunk| {
            if chunk.common_mark(&self.limits).is_some() {
                return chunk.move_to(&mut open.builder, self.stamps.next(now, &[]));
            }
            chunk.for_each(|mark, mut record| {
                mark.stamp(&mut record, &mut self.stamps, now);
                open.builder.try_copy(&record).expect("it was checked");
            });
        });
        let joined = join(&mut open.tokens);
        self.held += open.builder.len();
        self.held_tokens += open.tokens.len();
        self.held_batches += 1;
        self.lanes[place].open = Some(open);
        self.seal(place);
        self.lanes[place].set_condition(condition);
        self.pump(now);
        Ok(joined)
    }

    /// Whether the first failure stops the producer.
    pub fn stops_at_failure(&self) -> bool {
        self.options.stop_at_failure
    }

    fn seal(&mut self, place: usize) {
        let lane = &mut self.lanes[place];
        self.held -= lane.seal(
            &mut self.packer,
            self.limits.most.bytes,
            self.options.timeout_us,
        );
        // It must time out even if it never gets its turn.
        if let Some(deadline) = lane.deadline() {
            self.timers.set(place, deadline);
        }
        self.ready.push(place);
        self.has_new_batch = true;
        if place == self.turn {
            self.pass_turn_to(place + 1);
        }
    }

    /// Records without a key go to this lane next, or to the first later one that seems to work.
    fn pass_turn_to(&mut self, first: usize) {
        let mut places = (first..first + self.lanes.len()).map(|it| it % self.lanes.len());
        let live = places.find(|it| !self.hub.seems_down(ShardId(*it as u16)));
        self.turn = live.unwrap_or(first % self.lanes.len());
        self.has_skipped |= self.turn != first % self.lanes.len();
    }

    /// Sends all open batches without lingering. Returns the number to pass to `is_flushed`.
    pub fn flush(&mut self, now: Time) -> u64 {
        for place in 0..self.lanes.len() {
            if self.lanes[place].open.is_some() {
                self.seal(place);
            }
        }
        self.generation += 1;
        self.pump(now);
        self.generation
    }

    /// Whether every record pushed before the given flush has its outcome.
    pub fn is_flushed(&self, flush: u64) -> bool {
        let mut oldest = self.lanes.iter().filter_map(Lane::oldest_generation);
        oldest.all(|oldest| oldest >= flush)
    }

    /// Times out every record that has no outcome. Later records are sent as usual.
    pub fn time_out(&mut self) {
        let problem = match self.hub.problem() {
            "" => "the program did not wait for the producer".to_owned(),
            problem => problem.to_owned(),
        };
        for place in 0..self.lanes.len() {
            if self.lanes[place].open.is_some() {
                self.seal(place);
            }
            self.change(place, |lane| lane.expire(Time(u64::MAX), &problem));
        }
        self.stop_if_failed();
    }

    /// Changes a lane, keeps the sums over all lanes, and collects the outcomes.
    fn change<D>(&mut self, place: usize, change: impl FnOnce(&mut Lane<T>) -> D)
    where
        D: IntoIterator<Item = Done<T>>,
    {
        let lane = &mut self.lanes[place];
        let (held, (batches, bytes)) = (lane.held(), lane.under_way());
        self.done.extend(change(lane));
        let (all, after) = (self.under_way, lane.under_way());
        self.under_way = (all.0 - batches + after.0, all.1 - bytes + after.1);
        self.held = self.held - held + lane.held();
    }

    fn stop(&mut self, failure: Failure) {
        for place in 0..self.lanes.len() {
            self.change(place, |lane| lane.give_up(&failure));
        }
        self.stopped = Some(failure);
    }

    fn lose(&mut self, now: Time, correlations: Vec<u64>) {
        for number in correlations {
            self.gates.answered(now, number);
            if let Some(ShardId(shard)) = self.appends.remove(&number) {
                self.change(shard.into(), |lane| {
                    lane.lost(number);
                    None
                });
                self.ready.push(shard.into());
            }
        }
    }

    fn answer(&mut self, now: Time, number: u64, answer: Answer) {
        let Some(ShardId(shard)) = self.appends.remove(&number) else {
            return;
        };
        self.gates.answered(now, number);
        let timeout_us = self.options.timeout_us;
        self.change(shard.into(), |lane| match answer {
            Answer::Ok(Body::AppendOk(ok), _) => {
                // The queue behind this batch moves.
                lane.postpone(now.plus_us(timeout_us));
                lane.acked(number, ok.base_offset)
            }
            // The response does not match the request, so the outcome is unknown.
            Answer::Ok(..) => {
                lane.lost(number);
                None
            }
            Answer::Refused(refusal) => lane.refused(now, number, &refusal),
        });
        self.ready.push(shard.into());
    }

    /// The node reports that appends on this connection move. That restarts the timeout of their
    /// lanes, and of the lanes that only wait for them to make room.
    fn postpone(&mut self, now: Time, connection: ConnectionId) {
        if !self.lanes.iter().any(|lane| lane.moves_on(connection)) {
            return;
        }
        let (batches, bytes) = self.under_way;
        let is_full = batches >= self.options.max_in_flight_batches
            || bytes + self.limits.most.bytes >= self.options.max_in_flight_bytes;
        for lane in &mut self.lanes {
            if lane.moves_on(connection) || is_full && lane.under_way().0 == 0 {
                lane.postpone(now.plus_us(self.options.timeout_us));
            }
        }
    }

    /// Fails the batches that have timed out, then seals and sends the batches that are due.
    fn pump(&mut self, now: Time) {
        self.is_stirred = true;
        let mut due = Vec::new();
        while let Some(place) = self.timers.pop(now) {
            due.push(place);
        }
        for place in due {
            if self.lanes[place].deadline().is_some_and(|at| at <= now) {
                let problem = self.hub.problem().to_owned();
                self.change(place, |lane| lane.expire(now, &problem));
            }
            self.ready.push(place);
            self.set_timer(now, place);
        }
        self.stop_if_failed();
        self.open_gates(now);
        self.send_all(now);
        self.has_new_batch = false;
        self.wake_at = self.hub.retry_at(now);
    }

    fn open_gates(&mut self, now: Time) {
        if self.is_eager {
            let busy_shards = || self.lanes.iter().filter(|it| it.held() > 0).count();
            self.load.measure(now, self.held, busy_shards);
            self.gates
                .open(now, self.load.is_stream(), |place| self.ready.push(place));
        }
    }

    /// With `stop_at_failure`, the first failure fails all unsent batches. Batches in flight are no
    /// longer retried.
    fn stop_if_failed(&mut self) {
        let stops = self.options.stop_at_failure;
        match self.hub.other_cluster().or(self.stopped.as_ref()).cloned() {
            Some(failure) => self.stop(failure),
            None if stops && self.done.iter().any(|done| done.outcome.is_err()) => {
                self.stop(Failure::Stopped);
            }
            None => {}
        }
    }

    fn send_all(&mut self, now: Time) {
        let most = self.options.max_in_flight_batches.max(1);
        while self.under_way.0 < most
            && self.stopped.is_none()
            && let Some(place) = self.ready.first()
        {
            let sending = self.send_one(now, place);
            self.set_timer(now, place);
            if sending == Sending::LacksRoom {
                return;
            }
            self.ready.pop();
            match sending {
                Sending::Again => self.ready.push(place),
                Sending::LacksConnection => self.stalled.push(place),
                Sending::Done | Sending::LacksRoom => {}
            }
        }
    }

    /// When the open batch of a lane may be sealed.
    fn lingers_until(&self, place: usize) -> Option<Time> {
        let lane = &self.lanes[place];
        let lingers = !(self.is_eager && lane.is_idle());
        let linger_us = self.options.linger_us * u64::from(lingers);
        Some(lane.open.as_ref()?.since.plus_us(linger_us))
    }

    /// Sends the next batch of a lane, if it may go.
    fn send_one(&mut self, now: Time, place: usize) -> Sending {
        let lane = &self.lanes[place];
        if !lane.may_send(now) {
            return Sending::Done;
        }
        let was_idle = lane.is_idle();
        let has_lingered =
            !lane.has_queued() && self.lingers_until(place).is_some_and(|at| at <= now);
        if has_lingered {
            if self.is_eager && self.waits_at_gate(now, place) {
                return Sending::Done;
            }
            self.seal(place);
        }
        let (mut next, before) = (None, self.done.len());
        self.change(place, |lane| {
            let mut ended = Vec::new();
            next = lane.next(now, &mut ended);
            ended
        });
        if self.done.len() > before {
            // Renumbering has failed some batches. Try again, unless that stops the producer.
            self.stop_if_failed();
            return Sending::Again;
        }
        let Some((len, over)) = next else {
            return Sending::Done;
        };
        // Stay strictly below the limit. By default it equals the limit at which a node stops
        // reading from the connection.
        let (batches, bytes) = self.under_way;
        if batches > 0 && bytes + len >= self.options.max_in_flight_bytes {
            return Sending::LacksRoom;
        }
        let shard = ShardId(place as u16);
        // On another connection, the batch could overtake earlier batches.
        let is_same = |connection: &ConnectionId| over.is_none_or(|over| over == *connection);
        let Some(connection) = self.hub.leader(now, shard).filter(is_same) else {
            return Sending::LacksConnection;
        };
        let (payload, left_us, condition) = self.lanes[place].payload(now);
        let mark = RETRY * u8::from(self.lanes[place].needs_mark(connection));
        let level = self.level() | mark;
        let timeout_ms = u32::try_from(left_us / 1000).unwrap_or(u32::MAX).max(1);
        let body = match condition {
            None => Body::from(Append { level, timeout_ms }),
            Some((offset, epoch)) => Body::from(AppendIf {
                level,
                timeout_ms,
                offset,
                epoch,
            }),
        };
        let log = self.hub.routes.log(shard);
        let number = self.hub.ask(now, connection, log, body, payload);
        self.lanes[place].sent(now, connection, number);
        self.under_way = (batches + 1, bytes + len);
        self.appends.insert(number, shard);
        if has_lingered && self.is_eager {
            self.gates.sent(now, connection, number, was_idle);
        }
        Sending::Again
    }

    fn waits_at_gate(&mut self, now: Time, place: usize) -> bool {
        let opened = self.lanes[place]
            .open
            .as_ref()
            .expect("it has lingered")
            .since;
        let connection = self.hub.leader(now, ShardId(place as u16));
        connection.is_some_and(|it| self.gates.hold(it, place, opened))
    }

    fn level(&self) -> u8 {
        let known = self.hub.routes.cluster();
        let default = known.map_or(0, |known| known.default_level);
        self.options.level.map_or(default, Level::number)
    }

    fn set_timer(&mut self, now: Time, place: usize) {
        let lane = &self.lanes[place];
        // The open batch cannot be sent before the sealed ones, however long it has lingered.
        let lingers = if lane.has_queued() {
            None
        } else {
            self.lingers_until(place)
        };
        // Set no timer for a retry or linger time that has passed. Such a batch is waiting for a
        // response or a connection, and either event wakes the session.
        let ahead = [lane.retry_at(), lingers].into_iter().flatten();
        match ahead.filter(|at| *at > now).chain(lane.deadline()).min() {
            Some(at) => _ = self.timers.set(place, at),
            None if lane.open.is_none() => self.timers.clear(place),
            None => {}
        }
    }

    /// Lets the lanes without a connection look for one again. An ack changes no connection, so it
    /// does that only now and then.
    fn retry_stalled(&mut self, now: Time, is_ack: bool) {
        if !is_ack || now >= self.stalled_until || self.wake_at.is_some_and(|at| at <= now) {
            self.stalled_until = now.plus_us(STALLED_US);
            while let Some(place) = self.stalled.pop() {
                self.ready.push(place);
            }
        }
    }
}

/// What came of an attempt to send a lane's next batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sending {
    /// The lane may have more.
    Again,
    /// It has nothing to send until an answer comes or its timer fires.
    Done,
    /// Too many bytes are in flight.
    LacksRoom,
    LacksConnection,
}

impl<T> Session for Producing<T> {
    fn handle(&mut self, now: Time, event: Event) {
        if let Event::Frame {
            connection,
            body: Body::Progress(_),
            ..
        } = event
        {
            self.postpone(now, connection);
        }
        let news = match event {
            Event::Connected(connection) => {
                self.hub.connected(now, connection);
                News::None
            }
            Event::Lost(connection, why) => News::Lost(self.hub.lost(now, connection, &why)),
            Event::Frame {
                connection,
                correlation,
                body,
                payload,
            } => self.hub.frame(now, connection, correlation, body, payload),
            Event::Tick => News::None,
        };
        self.retry_stalled(now, matches!(news, News::Answer(_, Answer::Ok(..))));
        match news {
            News::None => {}
            News::Answer(number, answer) => self.answer(now, number, answer),
            News::Lost(numbers) => self.lose(now, numbers),
        }
        let late = self.hub.tick(now);
        self.lose(now, late);
        let id = self.options.producer_id;
        if self.lanes.is_empty() {
            // Otherwise all short-lived producers would write to shard 0.
            self.turn = (id >> 32) as usize % self.hub.routes.shards().max(1);
        }
        if (1..self.hub.routes.shards()).contains(&self.lanes.len()) {
            self.former_shards.push(self.lanes.len());
        }
        for shard in self.lanes.len()..self.hub.routes.shards() {
            self.lanes.push(Lane::new(ShardId(shard as u16), id));
            self.stamps.set_shards(self.lanes.len());
        }
        if self
            .lanes
            .get(self.turn)
            .is_some_and(|it| it.open.is_none())
        {
            self.pass_turn_to(self.turn);
        }
        if now >= self.recheck_at && std::mem::take(&mut self.has_skipped) {
            self.recheck_at = now.plus_us(crate::hub::pauses::BACKOFF_MOST_US);
            self.hub.refresh(now);
        }
        self.limits = self.options.limits(&self.hub, self.lanes.len());
        self.pump(now);
    }

    fn poll_action(&mut self) -> Option<Action> {
        self.hub.poll_action()
    }

    fn poll_timeout(&self) -> Option<Time> {
        let times = [
            self.wake_at,
            self.timers.earliest(),
            self.hub.deadline(),
            self.load.due_at(),
            self.gates.due_at(self.load.is_stream()),
        ];
        times.into_iter().flatten().min()
    }

    fn cluster(&self) -> Option<&MetadataOk> {
        self.hub.cluster()
    }

    fn fatal(&self) -> Option<&Failure> {
        self.hub.fatal.as_ref()
    }

    fn problem(&self) -> &str {
        self.hub.problem()
    }

    fn outgrown(&self) -> Option<&Entry> {
        self.hub.outgrown()
    }

    fn grow(&mut self, now: Time, entry: Entry) {
        self.hub.grow(now, entry);
        self.handle(now, Event::Tick);
    }
}
