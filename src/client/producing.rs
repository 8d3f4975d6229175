//! A producer's session: it batches records and reports their outcomes.
//!
//! The producer owns one lane (an ordered queue of batches) per shard and their shared limits:
//! batches and bytes in flight, and bytes held. A batch is sealed when it is full, or when it has
//! lingered and can be sent at once. `lane.rs` has ordering and retries; `hub.rs` has the
//! connections.

use super::batching::{Most, NewRecord, Open, What, shard_of_key};
use super::codec::{Codec, Packer};
use super::event::{Action, Event, Failure, Session};
use super::hub::{Answer, Hub, News};
use super::lane::{Done, Lane};
use super::scouts::Moves;
use super::stamps::Stamps;
use crate::limits::{CONNECTION_APPEND_BYTES, MAX_BATCH_BYTES, MAX_BLOCK_RECORDS};
use crate::types::{ConnectionId, Level, ShardId, Time};
use crate::wire::body::{Append, Body, MetadataOk};
use crate::wire::code::Code;
use std::collections::{BTreeMap, VecDeque};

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
    /// Maximum bytes of records without an outcome. At this limit `has_room` returns false.
    pub max_held_bytes: usize,
    /// After the first record that failed or whose outcome is unknown, nothing more is sent.
    pub stop_at_failure: bool,
}

impl ProducerOptions {
    /// The defaults: linger 1 ms, 8 batches and 16 MiB in flight, codec none.
    pub fn new(producer_id: u64) -> ProducerOptions {
        ProducerOptions {
            producer_id,
            level: None,
            codec: Codec::None,
            linger_us: 1000,
            timeout_us: 30_000_000,
            max_batch_records: u32::MAX,
            max_batch_bytes: usize::MAX,
            max_in_flight_batches: 8,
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
    /// The lane that sends first. It rotates, so that no lane starves at the in-flight limit.
    first: usize,
    generation: u64,
    /// Why the producer has stopped sending, if it has.
    stopped: Option<Failure>,
    done: VecDeque<Done<T>>,
    wake_at: Option<Time>,
    held: usize,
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
            first: 0,
            generation: 0,
            stopped: None,
            done: VecDeque::new(),
            wake_at: None,
            held: 0,
            stamps: Stamps::default(),
        }
    }

    /// The next batch outcome. Outcomes are returned in the order in which they became known.
    pub fn poll_done(&mut self) -> Option<Done<T>> {
        self.done.pop_front()
    }

    /// Whether a record of `bytes` would find room now.
    pub fn has_room(&self, bytes: usize) -> bool {
        self.held == 0 || self.held + bytes <= self.options.max_held_bytes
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
        let fits = |open: &Open<T>| open.fits(record, what, (records, most));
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
        let open = lane
            .open
            .get_or_insert_with(|| Open::new(now, self.generation, what, is_compact));
        open.push(timestamp, record);
        open.tokens.push(token);
        let full = open.builder.record_count() >= records;
        self.held += open.builder.len() - before;
        let lingers_until = open.since.plus_us(self.options.linger_us);
        if full {
            self.seal(place);
            sealed = true;
        }
        if sealed || lingers_until <= now {
            self.pump(now);
        } else {
            self.wake_at = Some(
                self.wake_at
                    .map_or(lingers_until, |at| at.min(lingers_until)),
            );
        }
        Ok(())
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
        self.lanes[place].open = Some(open);
        self.seal(place);
        self.pump(now);
        Ok(())
    }

    fn seal(&mut self, place: usize) {
        let lane = &mut self.lanes[place];
        self.held -= lane.seal(&mut self.packer, self.options.timeout_us);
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
        let oldest = self.lanes.iter().filter_map(Lane::oldest_generation).min();
        oldest.is_none_or(|oldest| oldest >= flush)
    }

    fn stop(&mut self, failure: Failure) {
        for lane in &mut self.lanes {
            self.done.extend(lane.give_up(&failure));
        }
        self.stopped = Some(failure);
        self.count_held();
    }

    fn count_held(&mut self) {
        self.held = self.lanes.iter().map(Lane::held).sum();
    }

    fn lose(&mut self, correlations: Vec<u64>) {
        for number in correlations {
            if let Some(shard) = self.appends.remove(&number) {
                self.lanes[usize::from(shard.0)].lost(number);
            }
        }
    }

    fn answer(&mut self, now: Time, number: u64, answer: Answer) {
        let Some(shard) = self.appends.remove(&number) else {
            return;
        };
        let lane = &mut self.lanes[usize::from(shard.0)];
        let done = match answer {
            Answer::Ok(Body::AppendOk(ok), _) => {
                // The queue behind this batch moves.
                lane.postpone(now.plus_us(self.options.timeout_us));
                lane.acked(number, ok.base_offset)
            }
            // The response does not match the request, so the outcome is unknown.
            Answer::Ok(..) => {
                lane.lost(number);
                None
            }
            Answer::Refused(refusal) => lane.refused(now, number, &refusal),
        };
        self.done.extend(done);
    }

    /// The node reports that appends on this connection move. That restarts the timeout of their
    /// lanes, and of the lanes that only wait for them to make room.
    fn postpone(&mut self, now: Time, connection: ConnectionId) {
        if !self.lanes.iter().any(|lane| lane.moves_on(connection)) {
            return;
        }
        let (batches, bytes) = self.under_way();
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
        for lane in &mut self.lanes {
            self.done.extend(lane.expire(now, self.hub.problem()));
        }
        self.stop_if_failed();
        self.send_all(now);
        self.count_held();
        self.wake_at = self.next_wake(now);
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
        let count = self.lanes.len();
        for step in 0..count {
            let place = (self.first + step) % count;
            while self.send_one(now, place) {}
        }
        if count > 0 {
            self.first = (self.first + 1) % count;
        }
    }

    /// Sends the next batch of a lane, if it may go.
    fn send_one(&mut self, now: Time, place: usize) -> bool {
        let (batches, bytes) = self.under_way();
        if batches >= self.options.max_in_flight_batches.max(1) || self.stopped.is_some() {
            return false;
        }
        let lane = &mut self.lanes[place];
        let lingered = |open: &Open<T>| now >= open.since.plus_us(self.options.linger_us);
        if !lane.may_send(now) {
            return false;
        }
        if !lane.has_queued() && lane.open.as_ref().is_some_and(lingered) {
            self.seal(place);
        }
        let lane = &mut self.lanes[place];
        let mut ended = Vec::new();
        let next = lane.next(now, &mut ended);
        if !ended.is_empty() {
            // Renumbering has failed some batches. Try again, unless that stops the producer.
            self.done.extend(ended);
            self.stop_if_failed();
            return true;
        }
        let Some((len, over)) = next else {
            return false;
        };
        // Stay strictly below the limit. By default it equals the limit at which a node stops
        // reading from the connection.
        if batches > 0 && bytes + len >= self.options.max_in_flight_bytes {
            return false;
        }
        let shard = ShardId(place as u16);
        let Some(connection) = self.hub.leader(now, shard) else {
            return false;
        };
        // On another connection, the batch could overtake earlier batches.
        if over.is_some_and(|over| over != connection) {
            return false;
        }
        let (payload, left_us) = self.lanes[place].payload(now);
        let body = Append {
            level: self.level(),
            timeout_ms: u32::try_from(left_us / 1000).unwrap_or(u32::MAX).max(1),
        };
        let log = self.hub.routes.log(shard);
        let number = self.hub.ask(now, connection, log, body.into(), payload);
        self.lanes[place].sent(connection, number);
        self.appends.insert(number, shard);
        true
    }

    fn level(&self) -> u8 {
        let known = self.hub.routes.cluster();
        let default = known.map_or(0, |known| known.default_level);
        self.options.level.map_or(default, Level::number)
    }

    fn under_way(&self) -> (usize, usize) {
        let lanes = self.lanes.iter().map(Lane::under_way);
        lanes.fold((0, 0), |sum, lane| (sum.0 + lane.0, sum.1 + lane.1))
    }

    fn next_wake(&self, now: Time) -> Option<Time> {
        let lanes = self.lanes.iter();
        let ends = lanes.clone().filter_map(Lane::deadline);
        let retries = lanes.clone().filter_map(Lane::retry_at);
        let lingers = lanes.filter(|lane| !lane.has_queued());
        let lingers = lingers.filter_map(|lane| lane.open.as_ref());
        let lingers = lingers.map(|open| open.since.plus_us(self.options.linger_us));
        // Set no timer for a retry or linger time that has passed. Such a batch is waiting for a
        // response or a connection, and either event wakes the session.
        let ahead = retries.chain(lingers).filter(|at| *at > now);
        ends.chain(ahead).chain(self.hub.retry_at(now)).min()
    }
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
        self.wake_at.into_iter().chain(self.hub.deadline()).min()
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

#[cfg(test)]
#[path = "producing_tests.rs"]
mod tests;

#[cfg(test)]
#[path = "slow_line_tests.rs"]
mod slow_line_tests;
