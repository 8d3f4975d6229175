//! A reader's session: it reads one shard forward, from an offset or a time.
//!
//! It reads at a given node or at the leader, and prefetches one answer. Each request carries the
//! epoch and offset of the last batch read. A node that no longer has that batch answers
//! `Truncated`, and the reader stops until the application seeks. `last_batch.rs` adds a check for
//! logs that use an epoch again.
//!
//! The reader reports the end of the log only if a request sent after the application's call found
//! no records; an earlier prefetch does not count. So the reader sees every record that was
//! acknowledged before the call. In a secondary cluster of a star, it sees every record that its
//! node had mirrored by then. That holds only if the node is current. A *confirmed* reader makes
//! sure of it: it reads where appends go, and a majority confirms each answer.

mod last_batch;
pub(super) mod records;

#[cfg(test)]
mod tests;

use super::codec::{self, CodecError};
use super::event::{Action, Event, Failure, Session};
use super::hub::pauses::pause_us;
use super::hub::routes::Refusal;
use super::hub::scouts::Moves;
use super::hub::{Answer, Hub, News};
use bytes::Bytes;
use last_batch::{Held, LastBatch};
use millrace_wire::batch::{self, BatchPrefix};
use millrace_wire::body::{Body, CONFIRMED, Find, MetadataOk, Read, ReadOk};
use millrace_wire::code::{CUT_OFF, Code, Retry};
use millrace_wire::limits::{MAX_BLOCK_BYTES, SLOW_ATTEMPTS};
use millrace_wire::record;
use millrace_wire::types::{
    ConnectionId, Epoch, NodeId, Offset, OriginId, ReadLevel, ShardId, Tick, Time,
};
use records::{RecordBatch, tied};
use std::borrow::Cow;
use std::collections::VecDeque;

/// Where a reader begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// At the first record that the log keeps, whatever its offset.
    First,
    /// At this record.
    Offset(Offset),
    /// Start at the first record whose time is at least this value, in microseconds since the Unix
    /// epoch. That record is in the first batch whose largest time reaches the value. Later records
    /// may have earlier times.
    Time(u64),
}

/// Which node a reader asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    /// The shard's current leader, or any node in a secondary cluster, which has no leaders. Only
    /// this choice lets a reader move to another cluster of the star when its cluster is down, or
    /// gets no more records.
    Leader,
    /// This node, whether it leads or follows.
    Node(NodeId),
    /// The first node that answered at one of the session's seed addresses.
    Seed,
    /// As `Seed`, but the leader if that node does not hold the shard.
    SeedOrLeader,
}

/// Settings of a reader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReaderOptions {
    /// The shard to read. A reader reads exactly one.
    pub shard: ShardId,
    /// The origin to read. None: the log that this cluster's clients append to.
    pub origin: Option<OriginId>,
    /// Where to begin.
    pub start: Start,
    /// Which records may be returned; none: the cluster's default.
    pub level: Option<ReadLevel>,
    /// Which node to ask.
    pub at: At,
    /// Wait for new records at the end of the log, instead of returning `Next::End`.
    pub follow: bool,
    /// Maximum bytes per response. A single larger batch is still returned.
    pub max_bytes: u32,
    /// With `follow`, how long one request waits at the end of the log (long poll), milliseconds.
    pub wait_ms: u32,
    /// How long to wait for a successful response, microseconds. The long-poll wait at the end of
    /// the log is added, so an idle log causes no timeout. It restarts while a response arrives.
    pub timeout_us: u64,
}

impl ReaderOptions {
    /// The defaults: read the shard at its leader, from the log start to the end.
    pub fn new(shard: ShardId) -> ReaderOptions {
        ReaderOptions {
            shard,
            origin: None,
            start: Start::First,
            level: None,
            at: At::Leader,
            follow: false,
            max_bytes: MAX_BLOCK_BYTES as u32,
            wait_ms: 1000,
            timeout_us: 30_000_000,
        }
    }
}

/// What a reader has for the application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// The next records, in the order of the log.
    Batch(RecordBatch),
    /// No more records. The node confirmed this after the application asked for a batch.
    End,
    /// The read failed. A retry may help, but `Truncated` and `OutOfRange` persist until `seek`.
    Failed(Failure),
}

/// A log's end offsets, as a node last reported them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ends {
    /// Offset after the last record that may be read at the reader's level.
    pub readable: Offset,
    /// Offset after the last record that the node holds.
    pub held: Offset,
}

#[derive(Clone, Copy, Debug)]
struct Question {
    number: u64,
    /// Whether the request was sent after the application asked for a batch.
    for_want: bool,
    /// Whether the request looks up the offset of a time instead of reading records.
    is_find: bool,
    /// Whether the request fetches the last batch again, to compare it.
    is_check: bool,
    connection: ConnectionId,
}

/// See the module.
#[derive(Debug)]
pub struct Reading {
    hub: Hub,
    options: ReaderOptions,
    is_confirmed: bool,
    node: Option<NodeId>,
    /// The node last said that it gets no new records, although the log may grow elsewhere.
    is_cut_off: bool,
    /// The next offset to request; none while the offset of a start time is being looked up.
    position: Option<Offset>,
    /// Epoch of the batch that ends at the position; 0 if none was read.
    last_epoch: Epoch,
    last_batch: Option<LastBatch>,
    /// Records are skipped until one has at least this time.
    not_before: Option<u64>,
    /// The reader started with `Start::First` and has read nothing yet. If its position has been
    /// trimmed, it skips to the log start instead of failing.
    at_first: bool,
    /// The reader resumed at a cursor, and has not sought since.
    is_at_cursor: bool,
    question: Option<Question>,
    ready: VecDeque<RecordBatch>,
    /// Bytes of their bodies. The next answer is fetched ahead unless they exceed `max_bytes`.
    ready_bytes: usize,
    /// The deadline for a successful response. Set only while the application waits.
    wanted: Option<Time>,
    /// What the application gets if there is no batch.
    outcome: Option<Next>,
    /// The end offsets from the last "no more records" response, if the node included them.
    ends: Option<Ends>,
    /// A failure that every read returns until the application calls `seek`.
    stuck: Option<Failure>,
    /// The last answer had records, so the next one is fetched ahead.
    flowing: bool,
    /// See [`Reading::spare`].
    is_sparing: bool,
    tries: u32,
    /// Requests lost with their connection since the last outcome or successful response.
    losses: u32,
    retry_at: Time,
    refusal: (Option<Code>, [u64; 2]),
    wake_at: Option<Time>,
}

impl Reading {
    /// Creates a session that finds the cluster through any of `seeds`, each `host:port`. Panics if
    /// `seeds` is empty.
    pub fn new(seeds: Vec<String>, options: ReaderOptions) -> Reading {
        let moves = match options.at {
            At::Leader => Moves::WhenGone,
            At::Node(_) | At::Seed | At::SeedOrLeader => Moves::Never,
        };
        Reading::with_moves(seeds, options, moves)
    }

    /// As [`Reading::new`], for a reader whose answers a majority confirms. It ignores the level
    /// and the node of `options`.
    pub fn confirmed(seeds: Vec<String>, mut options: ReaderOptions) -> Reading {
        options.at = At::Leader;
        Reading {
            is_confirmed: true,
            ..Reading::with_moves(seeds, options, Moves::ToPrimary)
        }
    }

    fn with_moves(seeds: Vec<String>, options: ReaderOptions, moves: Moves) -> Reading {
        assert!(!seeds.is_empty(), "no node to ask");
        let mut reading = Reading {
            hub: Hub::new(seeds, moves),
            options,
            is_confirmed: false,
            node: None,
            is_cut_off: false,
            position: None,
            last_epoch: Epoch(0),
            last_batch: None,
            not_before: None,
            at_first: false,
            is_at_cursor: false,
            question: None,
            ready: VecDeque::new(),
            ready_bytes: 0,
            wanted: None,
            outcome: None,
            ends: None,
            stuck: None,
            flowing: false,
            is_sparing: false,
            tries: 0,
            losses: 0,
            retry_at: Time(0),
            refusal: (None, [0; 2]),
            wake_at: None,
        };
        reading.seek(reading.options.start);
        reading
    }

    /// Sets the epoch of the record before the start offset, which the node then checks.
    pub fn after(mut self, epoch: Epoch) -> Reading {
        if matches!(self.options.start, Start::Offset(_)) {
            self.last_epoch = epoch;
        }
        self
    }

    /// Continues at a cursor. Its offset is in the leader's log, so a node that lacks it is behind.
    pub fn resume(&mut self, offset: Offset, epoch: Epoch) {
        self.seek(Start::Offset(offset));
        (self.last_epoch, self.is_at_cursor) = (epoch, true);
    }

    /// From now on, waits for new records at the end of the log.
    pub fn follow(&mut self) {
        self.options.follow = true;
    }

    /// From now on, holds one answer at most: it fetches nothing ahead, and unpacks about one
    /// block's worth of an answer. The answer's payload lives as long as any of its batches.
    #[cfg(feature = "driver")]
    pub(super) fn spare(&mut self) {
        self.is_sparing = true;
    }

    /// Drops all batches, and asks for no more until the next `want`.
    #[cfg(feature = "driver")]
    pub(super) fn rest(&mut self) {
        self.seek(Start::First);
        (self.wanted, self.ready) = (None, VecDeque::new());
    }

    /// Begins another read on the same connections. Like a new session, it first asks who leads,
    /// because a former leader would answer too.
    #[cfg(feature = "driver")]
    pub(super) fn restart(&mut self, now: Time, options: ReaderOptions, last_epoch: Epoch) {
        self.hub.doubt_leader(now, options.shard);
        self.seek(options.start);
        (self.options, self.last_epoch, self.ends) = (options, last_epoch, None);
        (self.tries, self.losses, self.retry_at) = (0, 0, now);
        (self.refusal, self.is_cut_off) = ((None, [0; 2]), false);
    }

    /// Continues from another position, and drops prefetched batches.
    pub fn seek(&mut self, start: Start) {
        self.options.start = start;
        (self.position, self.not_before) = match start {
            Start::First => (Some(Offset(0)), None),
            Start::Offset(offset) => (Some(offset), None),
            Start::Time(time) => (None, Some(time)),
        };
        (self.at_first, self.is_at_cursor) = (start == Start::First, false);
        (self.last_epoch, self.last_batch) = (Epoch(0), None);
        self.question = None;
        self.ready.clear();
        self.ready_bytes = 0;
        self.outcome = None;
        self.stuck = None;
        self.flowing = false;
    }

    /// The offset after the last record fetched; none while a start time is being looked up.
    pub fn position(&self) -> Option<Offset> {
        self.position
    }

    /// Where the log ended when the reader last reached its end. None before that, or if the node
    /// does not report it.
    pub fn ends(&self) -> Option<Ends> {
        self.ends
    }

    /// Whether a following reader waits at a node that gets no new records.
    pub fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    /// The application wants the next batch.
    pub fn want(&mut self, now: Time) {
        let deadline = self.deadline(now);
        self.wanted.get_or_insert(deadline);
        if let Some(failure) = &self.stuck {
            self.outcome = Some(Next::Failed(failure.clone()));
        }
        self.pump(now);
    }

    /// The result of the read that `want` started, once there is one.
    pub fn take(&mut self, now: Time) -> Option<Next> {
        let next = match self.ready.pop_front() {
            Some(batch) => {
                self.ready_bytes -= batch.body.len();
                // Drop a pending `End`: the log may grow before the application's next call.
                self.outcome.take_if(|outcome| *outcome == Next::End);
                if self.is_sparing && self.ready.is_empty() {
                    self.ready = VecDeque::new();
                }
                Next::Batch(batch)
            }
            None => self.outcome.take()?,
        };
        (self.wanted, self.losses) = (None, 0);
        // A request in flight is older than the next call, so it cannot tell that call the end.
        if let Some(question) = &mut self.question {
            question.for_want = false;
        }
        self.pump(now);
        Some(next)
    }

    /// How long a request waits at the end of the log, milliseconds.
    fn wait_ms(&self) -> u32 {
        if self.options.follow {
            self.options.wait_ms
        } else {
            0
        }
    }

    /// The deadline for a successful response to a request sent now.
    fn deadline(&self, now: Time) -> Time {
        let wait_us = 1000 * u64::from(self.wait_ms());
        now.plus_us(self.options.timeout_us.saturating_add(wait_us))
    }

    /// The connection to the node to read at. Starts searching or connecting if there is none.
    fn connection(&mut self, now: Time) -> Option<ConnectionId> {
        let shard = self.options.shard;
        if self.is_cut_off && self.options.at == At::SeedOrLeader {
            // Stay with the seed until the leader answers: this client may be cut off too.
            let is_other = self.hub.routes.leader(shard) != self.node;
            if is_other && self.hub.leader(now, shard).is_some() {
                self.options.at = At::Leader;
            }
        }
        if self.options.at == At::SeedOrLeader
            && let Some(seed) = self.node
            && self.hub.routes.base_of(seed).is_none()
        {
            // The cluster has removed the seed.
            self.options.at = At::Leader;
        }
        match self.options.at {
            At::Leader => self.hub.leader(now, shard),
            At::Node(node) => self.hub.connection(now, node, shard),
            At::Seed | At::SeedOrLeader => self.hub.connection(now, self.node?, shard),
        }
    }

    fn ask(&mut self, now: Time) {
        let shard = self.options.shard;
        let Some(connection) = self.connection(now) else {
            return;
        };
        let is_find = self.position.is_none() && self.not_before.is_some();
        let is_check = self
            .last_batch
            .is_some_and(|it| it.held_at(connection).is_none());
        let body: Body = match (self.position, self.not_before) {
            (Some(end), _) if is_check => Read {
                offset: Offset(end.0 - 1),
                max_bytes: 1,
                wait_ms: 0,
                level: self.level(),
                last_epoch: Epoch(0),
            }
            .into(),
            (None, Some(timestamp)) => Find { timestamp }.into(),
            (offset, _) => Read {
                offset: offset.unwrap_or_default(),
                max_bytes: self.options.max_bytes,
                wait_ms: self.wait_ms(),
                level: self.level(),
                last_epoch: self.last_epoch,
            }
            .into(),
        };
        let mut log = self.hub.routes.log(shard);
        log.origin = self.options.origin.unwrap_or(log.origin);
        let number = self.hub.ask(now, connection, log, body, Bytes::new());
        self.question = Some(Question {
            number,
            for_want: self.wanted.is_some(),
            is_find,
            is_check,
            connection,
        });
    }

    fn level(&self) -> u8 {
        if self.is_confirmed {
            return CONFIRMED;
        }
        let known = self.hub.routes.cluster();
        let default = known.map_or(0, |known| known.default_read_level);
        self.options.level.map_or(default, ReadLevel::number)
    }

    fn answer(&mut self, now: Time, number: u64, answer: Answer) {
        let Some(asked) = self.question.filter(|asked| asked.number == number) else {
            return;
        };
        self.question = None;
        if asked.is_check {
            return self.checked(asked.connection, &answer);
        }
        let is_end = matches!(&answer, Answer::Refused(it) if it.code == Some(Code::Timeout));
        let has_records = matches!(answer, Answer::Ok(..));
        self.is_cut_off = is_end && matches!(&answer, Answer::Refused(it) if it.details == CUT_OFF);
        if self.is_cut_off && matches!(self.options.at, At::Leader | At::SeedOrLeader) {
            // Followers serve reads too, so a former leader never sends its readers on.
            self.hub.refresh(now);
        }
        match self.last_batch.as_mut().map(LastBatch::take) {
            // The node has not noticed, so it cannot tell where the logs part.
            Some(Held::Other(Offset(last_common))) if has_records || is_end => {
                return self.stick(Failure::Truncated { last_common });
            }
            // The node has caught up since the check, which is now repeated.
            Some(Held::Unknown) if has_records => return,
            _ => {}
        }
        match answer {
            Answer::Ok(Body::FindOk(ok), _) if asked.is_find => {
                self.position = Some(ok.offset);
                self.answered(now);
            }
            Answer::Ok(Body::ReadOk(ok), payload) if !asked.is_find => {
                if payload.is_empty() {
                    return self.ended(now, asked);
                }
                self.answered(now);
                if let Err(failure) = self.take_in(&ok, &payload, asked.connection) {
                    self.fail(failure);
                }
            }
            Answer::Ok(..) => {
                let offset = self.position.unwrap_or_default().0;
                let what = "the node sent an answer of the wrong type";
                self.fail(Failure::Damaged { offset, what });
            }
            Answer::Refused(refusal) if refusal.code == Some(Code::Timeout) => {
                let [readable, held] = refusal.details.map(Offset);
                // A node that reports the log's ends always sends `held >= readable`. Ignore any
                // other detail numbers.
                let said = held.0 > 0 && readable <= held;
                if !self.is_cut_off {
                    self.ends = said.then_some(Ends { readable, held });
                }
                self.ended(now, asked);
            }
            Answer::Refused(refusal) => self.refused(now, &refusal),
        }
    }

    /// Handles the answer to a read of the last record.
    fn checked(&mut self, connection: ConnectionId, answer: &Answer) {
        let (Some(last), Some(end)) = (&mut self.last_batch, self.position) else {
            return;
        };
        let is_unreadable = |refusal: &Refusal| match refusal.code {
            Some(Code::OutOfRange) => end.0 <= refusal.details[0],
            code => code == Some(Code::BlocksDamaged),
        };
        let held = match answer {
            Answer::Ok(Body::ReadOk(ok), payload) => last.compare(ok, payload),
            Answer::Refused(refusal) if is_unreadable(refusal) => Held::Same,
            _ => Held::Unknown,
        };
        last.note(connection, held);
    }

    /// Resets the backoff and the deadline after a successful response.
    fn answered(&mut self, now: Time) {
        (self.tries, self.losses, self.refusal) = (0, 0, (None, [0; 2]));
        if self.wanted.is_some() {
            self.wanted = Some(self.deadline(now));
        }
    }

    /// Handles a response that says there are no more records.
    fn ended(&mut self, now: Time, asked: Question) {
        self.answered(now);
        self.flowing = false;
        if asked.for_want && !self.options.follow && self.wanted.is_some() {
            self.outcome = Some(Next::End);
        }
    }

    fn refused(&mut self, now: Time, refusal: &Refusal) {
        let [one, two] = refusal.details;
        self.refusal = (refusal.code, refusal.details);
        let offset = self.position.unwrap_or_default().0;
        let may_be_ahead = self.is_at_cursor || self.hub.is_in_star() && self.last_epoch.0 > 0;
        match (refusal.code, refusal.retry) {
            (Some(Code::UnknownLevel), _) if self.is_confirmed => {
                let (code, details) = (Some(Code::CannotConfirm), [0; 2]);
                self.fail(Failure::Refused { code, details });
            }
            (Some(Code::Truncated), _) => {
                let last_common = one;
                self.stick(Failure::Truncated { last_common });
            }
            // Skip to the log start that the node reported. This repeats if the log is trimmed
            // again before the next request.
            (Some(Code::OutOfRange), _) if self.at_first && offset < one => {
                self.position = Some(Offset(one));
            }
            // The node is behind the reader, which got its position from another node.
            // Retry: the node will catch up, or answer `Truncated` if a forced promotion dropped
            // those records. The refresh may also find a node that is further ahead.
            (Some(Code::OutOfRange), _) if may_be_ahead && !self.is_confirmed && offset > two => {
                self.hub.refresh(now);
                self.pause(now, refusal);
            }
            (Some(Code::OutOfRange), _) => {
                let (start, end) = (one, two);
                self.stick(Failure::OutOfRange { offset, start, end });
            }
            // The mirror gets no more records, and this reader may not leave it.
            (code @ Some(Code::NoSource), _) if self.options.at != At::Leader => {
                let details = refusal.details;
                self.fail(Failure::Refused { code, details });
            }
            (Some(Code::NotLeader), _) if self.options.at == At::SeedOrLeader => {
                self.options.at = At::Leader;
            }
            (_, Retry::Elsewhere) if self.tries == 0 => self.tries = 1,
            (code, Retry::Final) => self.fail(Failure::Refused {
                code,
                details: refusal.details,
            }),
            _ => self.pause(now, refusal),
        }
    }

    fn pause(&mut self, now: Time, refusal: &Refusal) {
        self.retry_at = now.plus_us(pause_us(refusal, self.tries));
        self.tries = self.tries.saturating_add(1);
    }

    fn stick(&mut self, failure: Failure) {
        self.stuck = Some(failure.clone());
        self.fail(failure);
    }

    /// Reports a failure after the batches fetched before it. If the application is not waiting,
    /// the failure is dropped, and the next read detects it again.
    fn fail(&mut self, failure: Failure) {
        self.flowing = false;
        if self.wanted.is_some() {
            self.outcome = Some(Next::Failed(failure));
        }
    }

    /// Checks and decodes whole batches.
    fn take_in(
        &mut self,
        ok: &ReadOk,
        payload: &Bytes,
        connection: ConnectionId,
    ) -> Result<(), Failure> {
        let offset = self.position.unwrap_or_default();
        // Only a fully valid response changes the reader's position and `not_before`.
        let mut not_before = self.not_before;
        let (batches, end, tick) = self.decode(offset, payload, &mut not_before)?;
        // A reader that spares memory may decode only the first batches of an answer.
        let is_cut = self.is_sparing && end < ok.next;
        let cut_epoch = if is_cut {
            batches.last().map(|batch| batch.epoch)
        } else {
            None
        };
        if end <= offset || end != ok.next && cut_epoch.is_none() {
            let (offset, what) = (offset.0, "the batches are not the ones asked for");
            return Err(Failure::Damaged { offset, what });
        }
        self.ready_bytes += batches.iter().map(|it| it.body.len()).sum::<usize>();
        self.ready.extend(batches);
        self.not_before = not_before;
        self.position = Some(end);
        self.at_first = false;
        self.last_epoch = cut_epoch.unwrap_or(ok.last_epoch);
        self.last_batch = Some(LastBatch::new(tick, connection));
        // To fetch the end of the log ahead would cost a confirmation that no call can use.
        self.flowing = !self.is_confirmed || self.options.follow || end < ok.high_watermark;
        Ok(())
    }

    /// Returns the batches, their end, and the tick of the last batch with records.
    fn decode(
        &self,
        from: Offset,
        payload: &Bytes,
        not_before: &mut Option<u64>,
    ) -> Result<(Vec<RecordBatch>, Offset, Tick), Failure> {
        let mut batches = Vec::new();
        let (mut rest, mut end, mut tick) = (payload.clone(), None, Tick(0));
        let mut unpacked = 0;
        while !rest.is_empty() && (!self.is_sparing || unpacked < MAX_BLOCK_BYTES) {
            let offset = end.unwrap_or(from).0;
            let damaged = |what| Failure::Damaged { offset, what };
            let prefix = batch::check(&rest).map_err(|_| damaged("its CRC is wrong"))?;
            let whole = rest.split_to(prefix.total_len());
            // Batches without records take no offsets.
            let follows = match end {
                None => prefix.base_offset <= from,
                Some(end) => prefix.base_offset == end,
            };
            if !follows {
                return Err(damaged("it does not follow the one before it"));
            }
            end = Some(prefix.end_offset());
            if prefix.record_count > 0 && prefix.end_offset() > from {
                tick = prefix.tick;
                let batch = self.decode_batch(from, not_before, &prefix, &whole)?;
                unpacked += batch.as_ref().map_or(0, |batch| batch.body.len());
                batches.extend(batch);
            }
        }
        Ok((batches, end.unwrap_or(from), tick))
    }

    /// Decodes a batch, skipping records before the start offset or time. `None` if none remain.
    fn decode_batch(
        &self,
        from: Offset,
        not_before: &mut Option<u64>,
        prefix: &BatchPrefix,
        whole: &Bytes,
    ) -> Result<Option<RecordBatch>, Failure> {
        let offset = prefix.base_offset.0;
        let damaged = |what| Failure::Damaged { offset, what };
        if prefix.version != batch::VERSION {
            return Err(damaged("its version is not known here"));
        }
        let half = batch::client_half(whole);
        let body = whole.slice(usize::from(prefix.header_len)..);
        let body = match codec::decompress(&half, &body) {
            Ok(Cow::Borrowed(_)) => body,
            Ok(Cow::Owned(raw)) if self.is_sparing => tied(raw, whole.clone()),
            Ok(Cow::Owned(raw)) => raw.into(),
            Err(CodecError::Unknown(_)) => return Err(damaged("its codec is not known here")),
            Err(CodecError::TooLarge(_)) => {
                return Err(damaged("unpacked it would be longer than any batch"));
            }
            Err(CodecError::Damaged) => return Err(damaged("its body does not unpack")),
        };
        let (mut count, mut first) = (0, None);
        for record in record::read_body(&half, &body) {
            let record = record.map_err(|_| damaged("it holds a malformed record"))?;
            let here = Offset(offset + count);
            let late = not_before.is_none_or(|time| record.timestamp >= time);
            if here >= from && late && first.is_none() {
                first = Some(here);
            }
            count += 1;
        }
        if count != u64::from(prefix.record_count) {
            return Err(damaged("its record count is wrong"));
        }
        let Some(first) = first else {
            return Ok(None);
        };
        *not_before = None;
        Ok(Some(RecordBatch {
            shard: self.options.shard,
            epoch: prefix.origin_epoch,
            tick: prefix.tick,
            base_offset: prefix.base_offset,
            first,
            end: prefix.end_offset(),
            half,
            body,
        }))
    }

    fn pump(&mut self, now: Time) {
        if self.hub.routes.cluster().is_some() {
            let known = self.hub.routes.cluster().map(|known| known.node);
            self.node = self.node.or(known);
            self.ask_if_due(now);
        }
        // After a cancelled call, batches may wait here for longer than the timeout.
        let waits = self.outcome.is_none() && self.ready.is_empty();
        if waits && self.wanted.is_some_and(|deadline| deadline <= now) {
            let (code, details) = self.refusal;
            let problem = self.hub.problem().to_owned();
            self.outcome = Some(Next::Failed(Failure::NotTaken {
                code,
                details,
                problem,
            }));
        }
        let retry = Some(self.retry_at).filter(|at| *at > now);
        // The deadline of a call matters only while the call has nothing to return.
        let still_waits = waits && self.outcome.is_none();
        let wanted = if still_waits { self.wanted } else { None };
        let times = [retry, wanted, self.hub.retry_at(now)];
        self.wake_at = times.into_iter().flatten().min();
    }

    fn ask_if_due(&mut self, now: Time) {
        let is_short = self.ready.len() <= 1 || self.ready_bytes <= self.options.max_bytes as usize;
        let room = is_short && self.outcome.is_none() && self.stuck.is_none();
        let fetches_ahead = self.flowing && !self.is_sparing;
        let due = self.wanted.is_some() && self.ready.is_empty() || fetches_ahead;
        if room && due && self.question.is_none() && now >= self.retry_at {
            self.ask(now);
        }
    }
}

impl Session for Reading {
    fn handle(&mut self, now: Time, event: Event) {
        let mut lost = Vec::new();
        match event {
            Event::Connected(connection) => self.hub.connected(now, connection),
            Event::Lost(connection, why) => lost = self.hub.lost(now, connection, &why),
            Event::Frame {
                connection,
                correlation,
                body,
                payload,
            } => match self.hub.frame(now, connection, correlation, body, payload) {
                News::None => {}
                News::Answer(number, answer) => self.answer(now, number, answer),
                News::Lost(numbers) => lost = numbers,
            },
            Event::Tick => {}
        }
        lost.extend(self.hub.tick(now));
        if self
            .question
            .is_some_and(|asked| lost.contains(&asked.number))
        {
            self.question = None;
            self.losses = self.losses.saturating_add(1);
        }
        self.pump(now);
    }

    fn receiving(&mut self, now: Time, connection: ConnectionId) {
        self.hub.receiving(now, connection);
        let is_asked_there = |asked: Question| self.hub.awaits(asked.number, connection);
        if self.question.is_some_and(is_asked_there) && self.losses < SLOW_ATTEMPTS {
            self.wanted = self.wanted.map(|_| self.deadline(now));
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
        self.hub.cluster()
    }

    fn fatal(&self) -> Option<&Failure> {
        self.hub.fatal.as_ref()
    }

    fn problem(&self) -> &str {
        self.hub.problem()
    }
}
