//! A producer's session: it batches records and reports their outcomes.
//!
//! The producer owns one lane (an ordered queue of batches) per shard and their shared limits:
//! batches and bytes in flight, and bytes held. A batch is sealed when it is full, or when it has
//! lingered and can be sent at once. An event visits only the lanes that it concerns, so the cost
//! of a record does not grow with the shards. `lane.rs` has ordering and retries; `hub.rs` has the
//! connections.

pub(super) mod batching;
pub(super) mod lane;
mod stamps;

#[cfg(test)]
mod slow_line_tests;
#[cfg(test)]
mod tests;

use super::codec::{Codec, Packer};
use super::event::{Action, Event, Failure, Session};
use super::hub::scouts::Moves;
use super::hub::{Answer, Hub, News};
use batching::{Most, NewRecord, Open, What, shard_of_key};
use lane::{Done, Lane};
use millrace_wire::body::{Append, AppendIf, Body, MetadataOk};
use millrace_wire::code::Code;
use millrace_wire::limits::{
    CONNECTION_APPEND_BYTES, HELD_BATCH_BYTES, HELD_RECORD_BYTES, MAX_BATCH_BYTES,
    MAX_BLOCK_RECORDS,
};
use millrace_wire::types::schedule::{Timers, Turns};
use millrace_wire::types::{ConnectionId, Epoch, Level, Offset, ShardId, Time};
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
}

/// A producer's session. `T` is a token that the driver passes in with each record and gets back
/// with the record's outcome.
#[derive(Debug)]
pub struct Producing<T> {
    hub: Hub,
    options: ProducerOptions,
    packer: Packer,
    lanes: Vec<Lane<T>>,
    /// The shard of each append in flight, by correlation id.
    appends: BTreeMap<u64, ShardId>,
    /// Where the next batch of records without key and shard goes.
    turn: usize,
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
    /// Whether a batch lingers only while an earlier one of its shard has no outcome.
    is_eager: bool,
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
    /// Creates a session that finds the cluster through any of `seeds`, each `host:port`. Panics if
    /// `seeds` is empty or the producer id is 0.
    pub fn new(seeds: Vec<String>, options: ProducerOptions) -> Producing<T> {
        assert!(!seeds.is_empty(), "no node to ask");
        assert!(options.producer_id != 0, "0 names no producer");
        Producing {
            hub: Hub::new(seeds, Moves::ToPrimary),
            packer: Packer::new(options.codec),
            options,
            lanes: Vec::new(),
            appends: BTreeMap::new(),
            turn: 0,
            ready: Turns::default(),
            stalled: Turns::default(),
            stalled_until: Time(0),
            timers: Timers::default(),
            under_way: (0, 0),
            is_eager: false,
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

    /// Lets a batch linger only while an earlier batch of its shard has no outcome. Any other is
    /// sent at the next event, with the records that were pushed until then.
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
        let beside = self.held_tokens * HELD_RECORD_BYTES + self.held_batches * HELD_BATCH_BYTES;
        self.held == 0 || self.held + beside + bytes <= self.options.max_held_bytes
    }

    /// How many records have no outcome yet. A transaction counts as one.
    pub fn held_records(&self) -> usize {
        self.held_tokens
    }

    /// Records and batches that have no outcome yet, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.held
    }

    /// The batch size limit, and whether the producer or the cluster sets it.
    fn most_bytes(&self) -> Most {
        let known = self.hub.routes.cluster();
        let cluster = known.map_or(MAX_BATCH_BYTES, |known| known.max_batch_bytes as usize);
        let own = self.options.max_batch_bytes;
        Most {
            bytes: own.min(cluster),
            is_own: own < cluster,
        }
    }

    fn most_records(&self) -> u32 {
        let known = self.hub.routes.cluster();
        let cluster = known.map_or(MAX_BLOCK_RECORDS, |known| known.max_batch_records);
        self.options.max_batch_records.min(cluster).max(1)
    }

    /// Queues a record; its outcome is returned with `token`. Fails if the record fits no batch,
    /// its shard does not exist, or the producer has stopped. Call it only when the cluster is
    /// known and there is room.
    pub fn push(&mut self, now: Time, record: &NewRecord, token: T) -> Result<(), Failure> {
        self.take(now, record, What::Records, token)
    }

    /// Like `push`, but changes the labels of the earlier record with the key and time of `update`.
    pub fn push_update(&mut self, now: Time, update: &NewRecord, token: T) -> Result<(), Failure> {
        self.take(now, update, What::Updates, token)
    }

    fn take(&mut self, now: Time, record: &NewRecord, what: What, token: T) -> Result<(), Failure> {
        if let Some(failure) = &self.stopped {
            return Err(failure.clone());
        }
        let most = self.most_bytes();
        record.check(most)?;
        let most = most.bytes;
        let shards = self.lanes.len();
        let place = match record.shard {
            Some(ShardId(shard)) if usize::from(shard) >= shards => {
                return Err(Failure::NoSuchShard { shard, shards });
            }
            Some(shard) => usize::from(shard.0),
            None if shards == 0 => return Err(Failure::NoSuchShard { shard: 0, shards }),
            None if record.key.is_empty() => self.turn,
            None => usize::from(shard_of_key(&record.key, shards).0),
        };
        let records = self.most_records();
        let fits = |open: &Open<T>| open.fits(record, what, records, most);
        let mut sealed = self.lanes[place]
            .open
            .as_ref()
            .is_some_and(|open| !fits(open));
        if sealed {
            self.seal(place);
        }
        let timestamp = self.stamps.timestamp(now, record);
        let is_compact = self.hub.is_compact();
        let lane = &mut self.lanes[place];
        let before = lane.open.as_ref().map_or(0, |open| open.builder.len());
        self.held_tokens += 1;
        self.held_batches += usize::from(lane.open.is_none());
        let open = lane
            .open
            .get_or_insert_with(|| Open::new(now, self.generation, what, is_compact));
        open.push(timestamp, record);
        open.tokens.push(token);
        let full = open.builder.record_count() >= records;
        self.held += open.builder.len() - before;
        if full {
            self.seal(place);
            sealed = true;
        }
        if sealed || self.options.linger_us == 0 {
            self.ready.push(place);
            self.pump(now);
        } else if before == 0
            && let Some(due) = self.lingers_until(place)
        {
            // The first record of a batch starts its linger time.
            self.is_stirred = true;
            self.timers.set(place, due);
        }
        Ok(())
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
        let refused = |code, details| {
            Err(Failure::Refused {
                code: Some(code),
                details,
            })
        };
        let (shard, shards) = (shard.0, self.lanes.len());
        if usize::from(shard) >= shards {
            return Err(Failure::NoSuchShard { shard, shards });
        }
        if records.is_empty() {
            return refused(Code::EmptyBatch, [0; 2]);
        }
        let known = self.hub.routes.cluster();
        let most_records = known.map_or(0, |known| u64::from(known.max_batch_records));
        let count = records.len() as u64;
        if count > most_records {
            return refused(Code::TooLarge, [count, most_records]);
        }
        let most = self.most_bytes();
        let bytes = records.iter().map(NewRecord::encoded_len).sum();
        most.check(bytes)?;
        records.iter().try_for_each(|record| record.check(most))?;
        Ok(bytes)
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
        if let Some(failure) = &self.stopped {
            return Err(failure.clone());
        }
        self.check_transaction(shard, records)?;
        let place = usize::from(shard.0);
        // Earlier records go first, in a batch of their own.
        self.seal(place);
        let mut open = Open::new(now, self.generation, What::Records, self.hub.is_compact());
        for record in records {
            open.push(self.stamps.timestamp(now, record), record);
        }
        open.tokens.push(token);
        self.held += open.builder.len();
        self.held_tokens += 1;
        self.held_batches += 1;
        self.lanes[place].open = Some(open);
        self.seal(place);
        self.lanes[place].set_condition(condition);
        self.pump(now);
        Ok(())
    }

    /// Whether the first failure stops the producer.
    pub fn stops_at_failure(&self) -> bool {
        self.options.stop_at_failure
    }

    fn seal(&mut self, place: usize) {
        let lane = &mut self.lanes[place];
        self.held -= lane.seal(&mut self.packer, self.options.timeout_us);
        // It must time out even if it never gets its turn.
        if let Some(deadline) = lane.deadline() {
            self.timers.set(place, deadline);
        }
        self.ready.push(place);
        if place == self.turn {
            self.turn = (place + 1) % self.lanes.len();
        }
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

    fn lose(&mut self, correlations: Vec<u64>) {
        for number in correlations {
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
            || bytes + self.most_bytes().bytes >= self.options.max_in_flight_bytes;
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
        self.send_all(now);
        self.wake_at = self.hub.retry_at(now);
    }

    /// With `stop_at_failure`, the first failure fails all unsent batches. Batches in flight are no
    /// longer retried.
    fn stop_if_failed(&mut self) {
        let stops = self.options.stop_at_failure;
        match self.stopped.clone() {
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
        if !lane.has_queued() && self.lingers_until(place).is_some_and(|at| at <= now) {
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
        let level = self.level();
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
        self.lanes[place].sent(connection, number);
        self.under_way = (batches + 1, bytes + len);
        self.appends.insert(number, shard);
        Sending::Again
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
            News::Lost(numbers) => self.lose(numbers),
        }
        let late = self.hub.tick(now);
        self.lose(late);
        let id = self.options.producer_id;
        for shard in self.lanes.len()..self.hub.routes.shards() {
            self.lanes.push(Lane::new(ShardId(shard as u16), id));
        }
        self.pump(now);
    }

    fn poll_action(&mut self) -> Option<Action> {
        self.hub.poll_action()
    }

    fn poll_timeout(&self) -> Option<Time> {
        let times = [self.wake_at, self.timers.earliest(), self.hub.deadline()];
        times.into_iter().flatten().min()
    }

    fn cluster(&self) -> Option<&MetadataOk> {
        self.hub.routes.cluster()
    }

    fn fatal(&self) -> Option<&Failure> {
        self.hub.fatal.as_ref()
    }

    fn problem(&self) -> &str {
        self.hub.problem()
    }
}
