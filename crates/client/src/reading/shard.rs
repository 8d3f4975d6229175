//! Reads one shard forward over a hub that it borrows: requests, retries, checks and decoding.
//!
//! `reading.rs` states what a reader promises, and documents the methods that it passes on.

use super::last_batch::{Held, LastBatch};
use super::records::{RecordBatch, tied};
use super::{At, Ends, Next, ReaderOptions, Start};
use crate::codec::{self, CodecError};
use crate::event::Failure;
use crate::hub::pauses::pause_us;
use crate::hub::routes::Refusal;
use crate::hub::{Answer, Hub};
use bytes::Bytes;
use millrace_wire::batch::{self, BatchPrefix};
use millrace_wire::body::{Body, CONFIRMED, Find, Read, ReadOk};
use millrace_wire::code::{CUT_OFF, Code, Retry};
use millrace_wire::limits::{MAX_BLOCK_BYTES, SLOW_ATTEMPTS};
use millrace_wire::record;
use millrace_wire::streams::StreamStart;
use millrace_wire::types::{ConnectionId, Epoch, NodeId, Offset, ReadLevel, Tick, Time};
use std::borrow::Cow;
use std::collections::VecDeque;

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
pub(super) struct ShardReader {
    options: ReaderOptions,
    is_confirmed: bool,
    /// Translates the batches of a stream.
    start: StreamStart,
    /// The last answer left no committed record to read.
    is_at_end: bool,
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
    /// See `Reading::spare`.
    is_sparing: bool,
    tries: u32,
    /// Requests lost with their connection since the last outcome or successful response.
    losses: u32,
    retry_at: Time,
    refusal: (Option<Code>, [u64; 2]),
    wake_at: Option<Time>,
}

impl ShardReader {
    pub fn new(mut options: ReaderOptions, is_confirmed: bool) -> ShardReader {
        if is_confirmed {
            options.at = At::Leader;
        }
        let mut reading = ShardReader {
            options,
            is_confirmed,
            start: StreamStart::default(),
            is_at_end: false,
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

    pub fn after(&mut self, epoch: Epoch) {
        if matches!(self.options.start, Start::Offset(_)) {
            self.last_epoch = epoch;
        }
    }

    pub fn resume(&mut self, offset: Offset, epoch: Epoch) {
        self.seek(Start::Offset(offset));
        (self.last_epoch, self.is_at_cursor) = (epoch, true);
    }

    pub fn wait_at_end(&mut self, waits: bool) {
        self.options.follow = waits;
    }

    #[cfg(feature = "driver")]
    pub fn spare(&mut self) {
        self.is_sparing = true;
    }

    #[cfg(feature = "driver")]
    pub fn rest(&mut self) {
        self.seek(Start::First);
        (self.wanted, self.ready) = (None, VecDeque::new());
    }

    #[cfg(feature = "driver")]
    pub fn restart(&mut self, now: Time, options: ReaderOptions, last_epoch: Epoch) {
        self.seek(options.start);
        (self.options, self.last_epoch, self.ends) = (options, last_epoch, None);
        (self.tries, self.losses, self.retry_at) = (0, 0, now);
        (self.refusal, self.is_cut_off) = ((None, [0; 2]), false);
    }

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

    pub fn position(&self) -> Option<Offset> {
        self.position
    }

    pub fn ends(&self) -> Option<Ends> {
        self.ends
    }

    pub fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    pub fn want(&mut self, hub: &mut Hub, now: Time) {
        let deadline = self.deadline(now);
        self.wanted.get_or_insert(deadline);
        if let Some(failure) = &self.stuck {
            self.outcome = Some(Next::Failed(failure.clone()));
        }
        self.pump(hub, now);
    }

    pub fn take(&mut self) -> Option<Next> {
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
        Some(next)
    }

    pub fn wake_at(&self) -> Option<Time> {
        self.wake_at
    }

    pub fn is_at_end(&self) -> bool {
        self.is_at_end
    }

    /// The correlation id of the request in flight.
    pub fn asked(&self) -> Option<u64> {
        self.question.map(|it| it.number)
    }

    /// The request in flight has brought records for which there is no room. Ends the call.
    pub fn put_off(&mut self) {
        (self.question, self.wanted, self.is_at_end) = (None, None, false);
    }

    /// These requests will get no answer.
    pub fn lose(&mut self, lost: &[u64]) {
        if self
            .question
            .take_if(|it| lost.contains(&it.number))
            .is_some()
        {
            self.losses = self.losses.saturating_add(1);
        }
    }

    /// A part of a frame has arrived.
    pub fn receiving(&mut self, hub: &Hub, now: Time, connection: ConnectionId) {
        let is_asked_there = |asked: Question| hub.awaits(asked.number, connection);
        if self.question.is_some_and(is_asked_there) && self.losses < SLOW_ATTEMPTS {
            self.wanted = self.wanted.map(|_| self.deadline(now));
        }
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
    fn connection(&mut self, hub: &mut Hub, now: Time) -> Option<ConnectionId> {
        let shard = self.options.shard;
        if self.is_cut_off && self.options.at == At::SeedOrLeader {
            // Stay with the seed until the leader answers: this client may be cut off too.
            let is_other = hub.routes.leader(shard) != self.node;
            if is_other && hub.leader(now, shard).is_some() {
                self.options.at = At::Leader;
            }
        }
        if self.options.at == At::SeedOrLeader
            && let Some(seed) = self.node
            && hub.routes.base_of(seed).is_none()
        {
            // The cluster has removed the seed.
            self.options.at = At::Leader;
        }
        match self.options.at {
            At::Leader => hub.leader(now, shard),
            At::Node(node) => hub.connection(now, node, shard),
            At::Seed | At::SeedOrLeader => hub.connection(now, self.node?, shard),
        }
    }

    fn ask(&mut self, hub: &mut Hub, now: Time) {
        let shard = self.options.shard;
        let Some(connection) = self.connection(hub, now) else {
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
                level: self.level(hub),
                last_epoch: Epoch(0),
            }
            .into(),
            (None, Some(timestamp)) => Find { timestamp }.into(),
            (offset, _) => Read {
                offset: offset.unwrap_or_default(),
                max_bytes: self.options.max_bytes,
                wait_ms: self.wait_ms(),
                level: self.level(hub),
                last_epoch: self.last_epoch,
            }
            .into(),
        };
        let mut log = hub.routes.log(shard);
        log.origin = self.options.origin.unwrap_or(log.origin);
        let number = hub.ask(now, connection, log, body, Bytes::new());
        self.question = Some(Question {
            number,
            for_want: self.wanted.is_some(),
            is_find,
            is_check,
            connection,
        });
    }

    fn level(&self, hub: &Hub) -> u8 {
        if self.is_confirmed {
            return CONFIRMED;
        }
        let known = hub.routes.cluster();
        let default = known.map_or(0, |known| known.default_read_level);
        self.options.level.map_or(default, ReadLevel::number)
    }

    pub fn answer(&mut self, hub: &mut Hub, now: Time, number: u64, answer: Answer) {
        let Some(asked) = self.question.filter(|asked| asked.number == number) else {
            return;
        };
        self.question = None;
        let answer = match answer {
            Answer::Ok(Body::StreamReadOk(ok), payload) => {
                self.start = ok.start;
                Answer::Ok(ok.answer.into(), payload)
            }
            answer => answer,
        };
        if asked.is_check {
            return self.checked(asked.connection, &answer);
        }
        let is_end = matches!(&answer, Answer::Refused(it) if it.code == Some(Code::Timeout));
        let has_records = matches!(answer, Answer::Ok(..));
        self.is_cut_off = is_end && matches!(&answer, Answer::Refused(it) if it.details == CUT_OFF);
        if self.is_cut_off && matches!(self.options.at, At::Leader | At::SeedOrLeader) {
            // Followers serve reads too, so a former leader never sends its readers on.
            hub.refresh(now);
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
            Answer::Refused(refusal) => self.refused(hub, now, &refusal),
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
        (self.flowing, self.is_at_end) = (false, true);
        if asked.for_want && !self.options.follow && self.wanted.is_some() {
            self.outcome = Some(Next::End);
        }
    }

    fn refused(&mut self, hub: &mut Hub, now: Time, refusal: &Refusal) {
        let [one, two] = refusal.details;
        self.refusal = (refusal.code, refusal.details);
        let offset = self.position.unwrap_or_default().0;
        let may_be_ahead = self.is_at_cursor || hub.is_in_star() && self.last_epoch.0 > 0;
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
                hub.refresh(now);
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
        self.is_at_end = end >= ok.high_watermark;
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
            let mut prefix = batch::check(&rest).map_err(|_| damaged("its CRC is wrong"))?;
            prefix.base_offset = self.start.shown_offset(prefix.base_offset);
            prefix.origin_epoch = self.start.shown_epoch(prefix.origin_epoch);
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

    /// Sends the next request if one is due, and ends a call whose time is up.
    pub fn pump(&mut self, hub: &mut Hub, now: Time) {
        if hub.routes.cluster().is_some() {
            let known = hub.routes.cluster().map(|known| known.node);
            self.node = self.node.or(known);
            self.ask_if_due(hub, now);
        }
        // After a cancelled call, batches may wait here for longer than the timeout.
        let waits = self.outcome.is_none() && self.ready.is_empty();
        if waits && self.wanted.is_some_and(|deadline| deadline <= now) {
            let (code, details) = self.refusal;
            let problem = hub.problem().to_owned();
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
        let times = [retry, wanted, hub.retry_at(now)];
        self.wake_at = times.into_iter().flatten().min();
    }

    fn ask_if_due(&mut self, hub: &mut Hub, now: Time) {
        let is_short = self.ready.len() <= 1 || self.ready_bytes <= self.options.max_bytes as usize;
        let room = is_short && self.outcome.is_none() && self.stuck.is_none();
        let fetches_ahead = self.flowing && !self.is_sparing;
        let due = self.wanted.is_some() && self.ready.is_empty() || fetches_ahead;
        if room && due && self.question.is_none() && now >= self.retry_at {
            self.ask(hub, now);
        }
    }
}
