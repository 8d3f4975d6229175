//! Fetches one shard forward over a hub that it borrows: requests, retries and checks.
//!
//! It works in *turns*, which `all.rs` begins. A turn ends with one outcome, and keeps no records.
//! Each request carries the epoch and offset of the last batch. A node that no longer has that
//! batch answers `Truncated`. `last_batch.rs` adds a check for logs that use an epoch again.
//!
//! Below the start of a compacted log, `snapshots/lookup.rs` fetches the records instead.
//!
//! With default settings, an end counts only once `confirming.rs` has confirmed it. If the node
//! lacks records below the confirmed end, the turn waits for them until its deadline.

use super::begin::{Mark, Place};
use super::confirming::{Confirming, Progress};
use super::decoding::{Decoding, Room};
use super::delivery::Fetched;
use super::hubs::Hubs;
use super::last_batch::{Held, LastBatch};
use super::locating::{Locating, probe};
use super::{At, Ends, ReaderOptions};
use crate::event::Failure;
use crate::hub::pauses::{SEARCH_MOST_US, backoff_us, pause_us};
use crate::hub::routes::Refusal;
use crate::hub::{Answer, Hub};
use crate::snapshots::{Lookup, Part, Step};
use bytes::Bytes;
use millrace_wire::body::{Body, CONFIRMED, Find, Read, ReadOk};
use millrace_wire::code::{CUT_OFF, Code, Retry};
use millrace_wire::faults::{self, Fault};
use millrace_wire::limits::SLOW_ATTEMPTS;
use millrace_wire::streams::StreamStart;
use millrace_wire::types::{ConnectionId, Epoch, Offset, ReadLevel, Time};

/// How long a read up to the current end waits for the leader before it returns its first records.
/// An election fits, and so does a first connection to a distant primary.
const FIRST_CONFIRMATION_US: u64 = 2_000_000;

/// How often a node of a star may say that it lacks the last batch before the primary is asked.
const TRIES_BEFORE_DOUBT: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// The records from this mark on.
    Read(Mark),
    /// The same, with a wait at the end of the log.
    Wait(Mark),
    /// The batch of a time.
    Find,
    /// The last batch again, to compare it.
    Check,
    Locate,
    Confirm,
    Snapshot,
    /// Whether the log has the history that the snapshot was made of.
    Horizon,
}

/// A request in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Question {
    number: u64,
    purpose: Purpose,
    connection: ConnectionId,
}

/// How a turn has ended.
#[derive(Debug)]
pub(super) enum Outcome {
    Records(Fetched),
    /// The log's ends are known, and so is the place of a start that counts from them.
    Located(Option<Place>),
    /// The node has no more records, or the fixed end is reached.
    End,
    /// The answer's first batch did not fit, and will be fetched again.
    NoRoom,
    Failed(Failure),
}

/// Where the read stops although the log goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FixedEnd {
    Nowhere,
    /// Where the log ends when the node next answers.
    Wanted,
    At(Offset),
}

/// A snapshot lacks the records that later ones have replaced. If a restore or a forced promotion
/// removes those later ones, the reader has missed records, although all that it got are right.
#[derive(Clone, Copy, Debug)]
struct Skipped {
    /// Where the first snapshot was entered.
    from: Offset,
    /// The highest horizon.
    horizon: Mark,
    /// The node at this connection has the log up to there.
    held_at: ConnectionId,
}

/// See the module.
#[derive(Debug)]
pub(super) struct ShardReader {
    /// `follow` and `max_bytes` are those of the present turn.
    options: ReaderOptions,
    is_confirmed: bool,
    /// Translates the batches of a stream.
    stream: StreamStart,
    /// The last answer left no committed record to read.
    is_at_end: bool,
    /// The node last said that it gets no new records, although the log may grow elsewhere.
    is_cut_off: bool,
    /// The next offset to request; none while it is being looked up.
    position: Option<Offset>,
    /// Epoch of the batch that ends at the position; 0 if none was read.
    last_epoch: Epoch,
    last_batch: Option<LastBatch>,
    /// Records are skipped until one has at least this time.
    not_before: Option<u64>,
    /// The read begins so many records before an end that is not known yet.
    before_end: Option<u64>,
    /// The read begins at the oldest record, and has got none yet. If its position has been
    /// trimmed, it skips to the log start instead of failing.
    at_first: bool,
    /// The read began at a place that the log has reached.
    is_at_cursor: bool,
    fixed_end: FixedEnd,
    /// The fixed end is a confirmed one.
    is_fixed_end_confirmed: bool,
    locating: Option<Locating>,
    lookup: Option<Box<Lookup>>,
    /// What snapshots have left out since the last seek.
    skipped: Option<Skipped>,
    /// Where the log, without its snapshot, reaches `not_before`.
    time_found_at: Offset,
    confirming: Option<Confirming>,
    /// The leader has confirmed an end during the latest turn.
    has_confirmed: bool,
    /// The present turn has asked the primary about the last batch, which the node lacks.
    has_doubted: bool,
    /// The latest confirmed end. A node that ends below it is behind.
    confirmed_end: Offset,
    /// About so many packed bytes fit the room for an answer.
    packed_bytes: u32,
    question: Option<Question>,
    /// A waiting read that an earlier turn has left at the node. A turn from the same mark takes it
    /// over, or short reads of an idle log would pile up there.
    left_waiting: Option<Question>,
    /// When the turn fails without a successful response.
    deadline: Time,
    /// Since when an answer is overdue, over all turns.
    silent_since: Option<Time>,
    was_answered: bool,
    /// The end offsets from the last "no more records" response, if the node included them.
    ends: Option<Ends>,
    /// A failure that ends every turn until a seek.
    stuck: Option<Failure>,
    tries: u32,
    /// Requests lost with their connection since the last outcome or successful response.
    losses: u32,
    retry_at: Time,
    refusal: (Option<Code>, [u64; 2]),
}

impl ShardReader {
    /// Call `seek` next.
    pub fn new(
        mut options: ReaderOptions,
        is_confirmed: bool,
        left_waiting: Option<Question>,
    ) -> ShardReader {
        if is_confirmed {
            options.at = At::Leader;
        }
        ShardReader {
            options,
            is_confirmed,
            stream: StreamStart::default(),
            is_at_end: false,
            is_cut_off: false,
            position: None,
            last_epoch: Epoch(0),
            last_batch: None,
            not_before: None,
            before_end: None,
            at_first: false,
            is_at_cursor: false,
            fixed_end: FixedEnd::Nowhere,
            is_fixed_end_confirmed: false,
            locating: None,
            lookup: None,
            skipped: None,
            time_found_at: Offset(0),
            confirming: None,
            has_confirmed: false,
            has_doubted: false,
            confirmed_end: Offset(0),
            packed_bytes: u32::MAX,
            question: None,
            left_waiting,
            deadline: Time(0),
            silent_since: None,
            was_answered: false,
            ends: None,
            stuck: None,
            tries: 0,
            losses: 0,
            retry_at: Time(0),
            refusal: (None, [0; 2]),
        }
    }

    /// Call it between turns.
    pub fn seek(&mut self, place: Place) {
        (self.position, self.not_before, self.before_end) = match place {
            Place::First => (Some(Offset(0)), None, None),
            Place::Named((offset, _)) | Place::Reached((offset, _)) => (Some(offset), None, None),
            Place::Time(time_us) => (None, Some(time_us), None),
            Place::Last(records) => (None, None, Some(records)),
        };
        self.at_first = place == Place::First;
        self.is_at_cursor = matches!(place, Place::Reached(_));
        self.is_at_end = false;
        self.last_epoch = place.mark().unwrap_or_default().1;
        self.last_batch = None;
        (self.lookup, self.skipped, self.time_found_at) = (None, None, Offset(0));
        self.stuck = None;
    }

    /// Call it between turns, unless the end is lifted. A given offset must come from the leader.
    pub fn fix_end(&mut self, end: FixedEnd) {
        self.fixed_end = end;
        self.confirming = None;
        (self.is_fixed_end_confirmed, self.confirmed_end) = match end {
            FixedEnd::At(end) if self.confirms_ends() => (true, end),
            _ => (false, Offset(0)),
        };
    }

    fn confirms_ends(&self) -> bool {
        self.options.level.is_none() && !self.is_confirmed && !faults::active(Fault::UnconfirmedEnd)
    }

    /// Whether the end that the last turn found may be reported. A secondary may hold other records
    /// below a confirmed fixed end.
    pub fn is_end_proven(&self, hubs: &Hubs) -> bool {
        !self.confirms_ends()
            || self.has_confirmed
            || self.is_fixed_end_confirmed && !hubs.are_two()
    }

    /// Makes the present turn ask the leader where the log ends, before it reads on.
    pub fn confirm(&mut self) {
        self.confirming = Some(Confirming::new(self.last_mark(), None));
    }

    fn last_mark(&self) -> Option<Mark> {
        let end = self.position.filter(|_| self.last_epoch.0 > 0)?;
        Some((end, self.last_epoch))
    }

    /// As `confirm`, but the turn reads on if the leader does not answer soon.
    fn try_to_confirm(&mut self, now: Time, last_batch: Option<Mark>) {
        let patience_us = FIRST_CONFIRMATION_US.min(self.options.timeout_us);
        self.confirming = Some(Confirming::new(last_batch, Some(now.plus_us(patience_us))));
    }

    /// Whether the next turn only asks where the log ends.
    pub fn must_locate(&self) -> bool {
        self.before_end.is_some() || self.fixed_end == FixedEnd::Wanted
    }

    pub fn position(&self) -> Option<Offset> {
        self.position
    }

    pub fn ends(&self) -> Option<Ends> {
        self.ends
    }

    pub fn horizon(&self) -> Offset {
        self.skipped.map_or(Offset(0), |it| it.horizon.0)
    }

    pub fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    pub fn is_at_end(&self) -> bool {
        self.is_at_end
    }

    pub fn silent_since(&self) -> Option<Time> {
        self.silent_since
    }

    pub fn was_answered(&self) -> bool {
        self.was_answered
    }

    /// Whether the turn waits at the end of the log.
    pub fn waits(&self) -> bool {
        self.options.follow
    }

    /// The correlation id of the request in flight.
    pub fn asked(&self) -> Option<u64> {
        self.question.map(|it| it.number)
    }

    pub fn begin_turn(&mut self, now: Time, waits: bool, max_bytes: u32) {
        self.options.follow = waits;
        self.options.max_bytes = max_bytes.min(self.packed_bytes);
        self.locating = self.must_locate().then(|| Locating::ends(self.before_end));
        (self.has_confirmed, self.has_doubted) = (false, false);
        self.confirming = None;
        if self.fixed_end == FixedEnd::Wanted && self.confirms_ends() {
            self.try_to_confirm(now, None);
        }
        self.losses = 0;
        self.extend_deadline(now);
        self.silent_since = self.silent_since.or(Some(self.answer_due(now)));
    }

    /// Ends a turn early. Returns the read that still waits at the node, if there is one.
    pub fn break_off(&mut self) -> Option<Question> {
        let waiting = self
            .question
            .take()
            .filter(|it| matches!(it.purpose, Purpose::Wait(_)));
        self.left_waiting = waiting.or(self.left_waiting);
        self.silent_since = None;
        self.left_waiting
    }

    /// Sends the turn's next request if one is due. Ends a turn that needs none, or is late.
    pub fn pump(&mut self, hubs: &mut Hubs, now: Time) -> Option<Outcome> {
        let lasting = hubs.home.other_cluster().or(self.stuck.as_ref()).cloned();
        if let Some(failure) = lasting.or_else(|| hubs.home.take_token_refusal()) {
            self.question = None;
            return self.fail(failure);
        }
        if self.postponed_at().is_some_and(|at| at <= now) {
            self.postpone_confirmation(now);
        }
        // Without a batch, the node has not checked the position yet.
        let is_through = self.last_batch.is_some() && self.position >= Some(self.until());
        if is_through && self.confirming.is_none() {
            self.silent_since = None;
            return Some(Outcome::End);
        }
        if self.deadline <= now {
            self.question = None;
            return Some(Outcome::Failed(self.time_out(hubs, now)));
        }
        if hubs.home.routes.cluster().is_some() && self.question.is_none() && now >= self.retry_at {
            self.ask(hubs, now);
        }
        None
    }

    fn time_out(&mut self, hubs: &mut Hubs, now: Time) -> Failure {
        let (mut code, details) = self.refusal;
        let mut problem = hubs.home.problem().to_owned();
        if self.confirming.take().is_some() {
            problem = match (code, hubs.of_appends(now).problem()) {
                (Some(code), _) if code != Code::NotPrimary => code.text().to_owned(),
                (_, "") => "no leader is known".to_owned(),
                (_, problem) => problem.to_owned(),
            };
            code = Some(Code::EndUnconfirmed);
        } else if code == Some(Code::EndUnconfirmed) {
            let [here, confirmed] = details;
            problem = format!("the node being read ends at {here}, but the leader at {confirmed}");
        }
        // A forced promotion may shorten the log, so the next attempt asks again.
        (self.is_fixed_end_confirmed, self.confirmed_end) = (false, Offset(0));
        if code == Some(Code::EndUnconfirmed) {
            self.refusal = (None, [0; 2]);
        }
        Failure::NotTaken {
            code,
            details,
            problem,
        }
    }

    fn postponed_at(&self) -> Option<Time> {
        self.confirming.as_ref()?.postponed_at
    }

    /// Goes on with the end of the node being read. The leader is asked again at that end.
    fn postpone_confirmation(&mut self, now: Time) {
        (self.confirming, self.question) = (None, None);
        (self.tries, self.retry_at, self.refusal) = (0, now, (None, [0; 2]));
        self.extend_deadline(now);
    }

    /// When to pump again.
    pub fn wake_at(&self, hubs: &Hubs, now: Time) -> Time {
        let retry = Some(self.retry_at).filter(|at| *at > now);
        [retry, hubs.retry_at(now), self.postponed_at()]
            .into_iter()
            .flatten()
            .fold(self.deadline, Time::min)
    }

    /// The request in flight will get no answer.
    pub fn lose(&mut self) {
        self.question = None;
        self.losses = self.losses.saturating_add(1);
    }

    /// A part of a frame has arrived.
    pub fn receiving(&mut self, hub: &Hub, now: Time, connection: ConnectionId) {
        let is_asked_there = |asked: Question| hub.awaits(asked.number, connection);
        if self.question.is_some_and(is_asked_there) && self.losses < SLOW_ATTEMPTS {
            self.extend_deadline(now);
            self.silent_since = Some(self.answer_due(now));
        }
    }

    pub fn extend_deadline(&mut self, now: Time) {
        self.deadline = self.answer_due(now).plus_us(self.options.timeout_us);
    }

    fn answer_due(&self, now: Time) -> Time {
        now.plus_us(1000 * u64::from(self.wait_ms()))
    }

    /// How long a request waits at the end of the log, milliseconds.
    fn wait_ms(&self) -> u32 {
        if self.waits() {
            self.options.wait_ms
        } else {
            0
        }
    }

    fn until(&self) -> Offset {
        match self.fixed_end {
            FixedEnd::At(end) => end,
            FixedEnd::Nowhere | FixedEnd::Wanted => Offset(u64::MAX),
        }
    }

    /// The connection to the node to read at. Starts searching or connecting if there is none.
    fn connection(&mut self, hub: &mut Hub, now: Time) -> Option<ConnectionId> {
        let shard = self.options.shard;
        if self.is_cut_off && self.options.at == At::SeedOrLeader {
            // Stay with the seed until the leader answers: this client may be cut off too.
            let is_other = hub.routes.leader(shard) != hub.first_node;
            if is_other && hub.leader(now, shard).is_some() {
                self.options.at = At::Leader;
            }
        }
        if self.options.at == At::SeedOrLeader
            && let Some(seed) = hub.first_node
            && hub.routes.base_of(seed).is_none()
        {
            // The cluster has removed the seed.
            self.options.at = At::Leader;
        }
        match self.options.at {
            At::Leader => hub.leader(now, shard),
            At::Node(node) => hub.connection(now, node, shard),
            At::Seed | At::SeedOrLeader => hub.connection(now, hub.first_node?, shard),
        }
    }

    fn ask(&mut self, hubs: &mut Hubs, now: Time) {
        let (purpose, connection, body) = if let Some(confirming) = &mut self.confirming {
            let Some((connection, body)) = confirming.request(hubs, now, &self.options) else {
                return;
            };
            (Purpose::Confirm, connection, body)
        } else {
            let Some(connection) = self.connection(&mut hubs.home, now) else {
                return;
            };
            let (purpose, body) = self.request(self.level(&hubs.home), connection);
            (purpose, connection, body)
        };
        let mut log = hubs.home.routes.log(self.options.shard);
        log.origin = self.options.origin.unwrap_or(log.origin);
        let hub = hubs.of(connection);
        self.question = self
            .left_waiting
            .take_if(|it| it.purpose == purpose && hub.awaits(it.number, connection));
        if self.question.is_some() {
            return;
        }
        if self.options.at == At::Leader && !faults::active(Fault::UnconfirmedEnd) {
            hub.keep_leaders_fresh(now, connection);
        }
        let number = hub.ask(now, connection, log, body, Bytes::new());
        self.question = Some(Question {
            number,
            purpose,
            connection,
        });
    }

    fn request(&self, level: u8, connection: ConnectionId) -> (Purpose, Body) {
        if let Some(body) = self.locating.as_ref().and_then(|it| it.request(level)) {
            return (Purpose::Locate, body);
        }
        if let Some(skipped) = self.skipped.filter(|it| it.held_at != connection)
            && self.position < Some(skipped.horizon.0)
            && !faults::active(Fault::SnapshotOutlivesFork)
        {
            let (offset, last_epoch) = skipped.horizon;
            let read = Read {
                offset,
                max_bytes: 1,
                wait_ms: 0,
                level,
                last_epoch,
            };
            return (Purpose::Horizon, read.into());
        }
        if let Some(lookup) = &self.lookup {
            return (Purpose::Snapshot, lookup.request(level));
        }
        let Some(offset) = self.position else {
            let timestamp = self
                .not_before
                .expect("any other start has an offset by now");
            return (Purpose::Find, Find { timestamp }.into());
        };
        if self
            .last_batch
            .is_some_and(|it| it.held_at(connection).is_none())
        {
            return (Purpose::Check, probe(Offset(offset.0 - 1), level));
        }
        let read = Read {
            offset,
            max_bytes: self.options.max_bytes,
            wait_ms: self.wait_ms(),
            level,
            last_epoch: self.last_epoch,
        };
        let purpose = if self.waits() {
            Purpose::Wait
        } else {
            Purpose::Read
        };
        (purpose((offset, self.last_epoch)), read.into())
    }

    fn level(&self, hub: &Hub) -> u8 {
        if self.is_confirmed {
            return CONFIRMED;
        }
        let known = hub.routes.cluster();
        let default = known.map_or(0, |known| known.default_read_level);
        self.options.level.map_or(default, ReadLevel::number)
    }

    /// Takes in the answer to the request in flight. None if the turn goes on.
    pub fn answer(
        &mut self,
        hubs: &mut Hubs,
        now: Time,
        answer: Answer,
        room: Room,
    ) -> Option<Outcome> {
        let asked = self.question.take()?;
        let answer = match answer {
            Answer::Ok(Body::StreamReadOk(ok), payload) => {
                self.stream = ok.start;
                Answer::Ok(ok.answer.into(), payload)
            }
            answer => answer,
        };
        if asked.purpose == Purpose::Confirm {
            return self.take_confirmation(hubs, now, asked.connection, &answer);
        }
        let hub = &mut hubs.home;
        if asked.purpose == Purpose::Check {
            self.checked(asked.connection, &answer);
            return None;
        }
        if asked.purpose == Purpose::Locate {
            return self.locate(hub, now, &answer);
        }
        if asked.purpose == Purpose::Snapshot {
            return self.look_up(hub, now, &answer, asked.connection, room);
        }
        if asked.purpose == Purpose::Horizon {
            return self.horizon_checked(hub, now, &answer, asked.connection);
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
            Some(Held::Unknown) if has_records => return None,
            _ => {}
        }
        match answer {
            Answer::Ok(Body::FindOk(ok), _) if asked.purpose == Purpose::Find => {
                self.position = Some(ok.offset);
                self.extend_deadline(now);
                None
            }
            Answer::Ok(Body::ReadOk(ok), payload) if asked.purpose != Purpose::Find => {
                self.answered();
                Some(self.take_in(&ok, &payload, asked.connection, room))
            }
            Answer::Ok(..) => self.wrong_answer(),
            Answer::Refused(refusal) if is_end => {
                let [readable, held] = refusal.details.map(Offset);
                if !self.is_cut_off {
                    self.note_ends(Ends { readable, held });
                }
                if !self.waits() && self.position < Some(self.confirmed_end) {
                    self.wait_for_node(now, readable);
                    return None;
                }
                self.answered();
                self.is_at_end = true;
                Some(Outcome::End)
            }
            Answer::Refused(refusal) => self.refused(hub, now, &refusal),
        }
    }

    fn begin_lookup(&mut self, details: [u64; 2]) {
        if self.position.is_none() {
            self.time_found_at = Offset(details[0]);
        }
        let from = (*self.position.get_or_insert_default(), self.last_epoch);
        let mut lookup = Lookup::new(self.options.shard, details, from, self.not_before);
        lookup.relies_on = self.skipped.map(|it| it.horizon);
        (self.lookup, self.is_at_end) = (Some(lookup.into()), false);
    }

    /// If the node has trimmed the horizon, its own snapshot tells.
    fn horizon_checked(
        &mut self,
        hub: &mut Hub,
        now: Time,
        answer: &Answer,
        connection: ConnectionId,
    ) -> Option<Outcome> {
        if let Answer::Refused(refusal) = answer
            && !matches!(refusal.code, Some(Code::Timeout | Code::Compacted))
        {
            return self.refused(hub, now, refusal);
        }
        (self.skipped.as_mut()?.held_at, self.lookup) = (connection, None);
        None
    }

    fn look_up(
        &mut self,
        hub: &mut Hub,
        now: Time,
        answer: &Answer,
        connection: ConnectionId,
        room: Room,
    ) -> Option<Outcome> {
        let lookup = self.lookup.as_mut()?;
        let step = match answer {
            Answer::Ok(Body::ReadOk(ok), payload) => lookup.answered(ok, payload),
            Answer::Ok(..) => return self.wrong_answer(),
            Answer::Refused(it) => match lookup.refused(it.code, it.details) {
                Some(step) => step,
                None => return self.refused(hub, now, it),
            },
        };
        self.lookup
            .take_if(|_| matches!(step, Ok(Step::Restart) | Err(_)));
        match step {
            Ok(Step::Ask) if matches!(answer, Answer::Ok(..)) => {
                self.answered();
                self.extend_deadline(now);
                None
            }
            Ok(Step::Ask | Step::Restart) => None,
            Ok(Step::Found(part)) => Some(self.take_part(part, connection, room)),
            Err(failure @ Failure::Truncated { .. }) => self.stick(failure),
            Err(failure) => self.fail(failure),
        }
    }

    fn take_part(&mut self, part: Part, held_at: ConnectionId, room: Room) -> Outcome {
        self.answered();
        let bytes: usize = part.batches.iter().map(|it| it.held_bytes()).sum();
        let fits = room.fits_any_batch || bytes <= room.bytes;
        self.lookup.take_if(|_| part.is_last || !fits);
        if !fits {
            return Outcome::NoRoom;
        }
        let (from, (horizon, _)) = (self.position.unwrap_or_default(), part.horizon);
        // The snapshot lacks the values that records up to its horizon have replaced.
        if let FixedEnd::At(end) = &mut self.fixed_end
            && !faults::active(Fault::EndBelowHorizon)
        {
            *end = horizon.max(*end);
        }
        self.skipped = Some(Skipped {
            from: self.skipped.map_or(from, |it| it.from),
            horizon: (self.skipped).map_or(part.horizon, |it| it.horizon.max(part.horizon)),
            held_at,
        });
        let last = part.batches.last().map(|it| (it.end, it.epoch));
        self.not_before.take_if(|_| last.is_some());
        let end = match last {
            Some(last) if !part.is_last => last,
            _ if self.not_before.is_some() && self.time_found_at > horizon => {
                (self.time_found_at, Epoch(0))
            }
            _ => part.horizon,
        };
        (self.position, self.last_epoch) = (Some(end.0), end.1);
        (self.at_first, self.last_batch) = (false, None);
        Outcome::Records(Fetched {
            from,
            batches: part.batches,
            end: self.not_before.is_none().then_some(end),
        })
    }

    fn take_confirmation(
        &mut self,
        hubs: &mut Hubs,
        now: Time,
        connection: ConnectionId,
        answer: &Answer,
    ) -> Option<Outcome> {
        let confirming = self.confirming.as_mut()?;
        match confirming.answer(hubs, now, connection, answer) {
            Progress::AskNext => {}
            Progress::Confirmed(end) => return self.confirmed(now, end),
            Progress::Refused(refusal) => {
                self.refusal = (refusal.code, refusal.details);
                if refusal.retry == Retry::Elsewhere && self.tries == 0 {
                    self.tries = 1;
                } else {
                    self.pause(now, &refusal);
                }
            }
            Progress::Failed(failure @ Failure::Truncated { .. }) => return self.stick(failure),
            Progress::Failed(_) if confirming.postponed_at.is_some() => {
                self.postpone_confirmation(now);
            }
            Progress::Failed(failure) => return self.fail(failure),
        }
        None
    }

    /// Ends the turn if the reader is at the leader's `end`. Otherwise the turn reads on.
    fn confirmed(&mut self, now: Time, end: Offset) -> Option<Outcome> {
        (self.confirming, self.has_confirmed) = (None, true);
        self.answered();
        self.extend_deadline(now);
        let was_wanted = self.fixed_end == FixedEnd::Wanted;
        match self.fixed_end {
            FixedEnd::At(_) if self.is_fixed_end_confirmed => {}
            FixedEnd::At(_) | FixedEnd::Wanted => self.fix_end(FixedEnd::At(end)),
            FixedEnd::Nowhere => self.confirmed_end = end,
        }
        if was_wanted {
            self.note_ends(Ends {
                readable: end,
                held: end,
            });
            return self.before_end.is_none().then_some(Outcome::Located(None));
        }
        if self.position != Some(self.confirmed_end) {
            return None;
        }
        self.is_at_end = true;
        Some(Outcome::End)
    }

    /// The node ends at `end`, below the confirmed end. Asks it again soon.
    fn wait_for_node(&mut self, now: Time, end: Offset) {
        self.refusal = (Some(Code::EndUnconfirmed), [end.0, self.confirmed_end.0]);
        self.retry_at = now.plus_us(backoff_us(self.tries).min(SEARCH_MOST_US / 4));
        self.tries = self.tries.saturating_add(1);
        self.was_answered = true;
    }

    /// A node that reports the log's ends always sends `held >= readable`. Ignores other numbers.
    fn note_ends(&mut self, ends: Ends) {
        self.ends = (ends.held.0 > 0 && ends.readable <= ends.held).then_some(ends);
    }

    fn locate(&mut self, hub: &mut Hub, now: Time, answer: &Answer) -> Option<Outcome> {
        let level = self.level(hub);
        let locating = self.locating.as_mut().expect("it has made the request");
        match answer {
            Answer::Ok(body, payload) if !locating.answered(body, payload) => {
                return self.wrong_answer();
            }
            Answer::Refused(it) if !locating.refused(level, it.code, it.details) => {
                return self.refused(hub, now, it);
            }
            _ => {}
        }
        let found = self.locating.take_if(|it| it.request(level).is_none())?;
        self.answered();
        if self.fixed_end == FixedEnd::Wanted {
            self.fixed_end = FixedEnd::At(found.ends.readable);
            self.note_ends(found.ends);
        }
        let place = self.before_end.map(|records| {
            if records > 0 && found.mark.0 == found.log_start {
                Place::First
            } else {
                Place::Reached(found.mark)
            }
        });
        if let Some(place) = place {
            self.seek(place);
        }
        Some(Outcome::Located(place))
    }

    /// Handles the answer to a read of the last record.
    fn checked(&mut self, connection: ConnectionId, answer: &Answer) {
        let (Some(last), Some(end)) = (&mut self.last_batch, self.position) else {
            return;
        };
        let is_unreadable = |refusal: &Refusal| match refusal.code {
            Some(Code::OutOfRange) => end.0 <= refusal.details[0],
            code => matches!(code, Some(Code::BlocksDamaged | Code::Compacted)),
        };
        let held = match answer {
            Answer::Ok(Body::ReadOk(ok), payload) => last.compare(ok, payload),
            Answer::Refused(refusal) if is_unreadable(refusal) => Held::Same,
            _ => Held::Unknown,
        };
        last.note(connection, held);
    }

    /// Resets the backoff after a successful response.
    fn answered(&mut self) {
        (self.tries, self.refusal) = (0, (None, [0; 2]));
        self.was_answered = true;
        self.silent_since = None;
    }

    fn refused(&mut self, hub: &mut Hub, now: Time, refusal: &Refusal) -> Option<Outcome> {
        let [one, two] = refusal.details;
        self.refusal = (refusal.code, refusal.details);
        let offset = self.position.unwrap_or_default().0;
        let may_be_ahead = self.is_at_cursor || hub.is_in_star() && self.last_epoch.0 > 0;
        match (refusal.code, refusal.retry) {
            (Some(Code::Truncated), _) => {
                let last_common = one;
                return self.stick(Failure::Truncated { last_common });
            }
            (Some(Code::Compacted), _) => self.begin_lookup(refusal.details),
            // Skip to the log start that the node reported. This repeats if the log is trimmed
            // again before the next request.
            (Some(Code::OutOfRange), _) if self.at_first && offset < one => {
                self.position = Some(Offset(one));
            }
            // A secondary cannot tell whether it lags, or the reader's batch has been left behind.
            (Some(Code::NotReady | Code::OutOfRange), _)
                if hub.is_in_star() && self.is_time_to_doubt() =>
            {
                self.has_doubted = true;
                self.try_to_confirm(now, self.last_mark());
            }
            // The node is behind the reader, which got its position from another node.
            // Retry: the node will catch up, or answer `Truncated` if a forced promotion dropped
            // those records. The refresh may also find a node that is further ahead.
            (Some(Code::OutOfRange), _) if may_be_ahead && !self.is_confirmed && offset > two => {
                hub.refresh(now);
                self.pause(now, refusal);
            }
            (Some(Code::OutOfRange), _) if offset > two && offset <= self.confirmed_end.0 => {
                self.wait_for_node(now, Offset(two));
            }
            // Only the leader knows that the offset does not exist yet.
            (Some(Code::OutOfRange), _)
                if offset > two && self.confirms_ends() && !self.has_confirmed =>
            {
                self.confirm();
            }
            (Some(Code::OutOfRange), _) => {
                let (start, end) = (one, two);
                return self.stick(Failure::OutOfRange { offset, start, end });
            }
            // The mirror gets no more records, and this reader may not leave it.
            (code @ Some(Code::NoSource), _) if self.options.at != At::Leader => {
                let details = refusal.details;
                return self.fail(Failure::Refused { code, details });
            }
            (Some(Code::NotLeader), _) if self.options.at == At::SeedOrLeader => {
                self.options.at = At::Leader;
            }
            (_, Retry::Elsewhere) if self.tries == 0 => self.tries = 1,
            (code, Retry::Final) => {
                return self.fail(Failure::Refused {
                    code,
                    details: refusal.details,
                });
            }
            _ => self.pause(now, refusal),
        }
        None
    }

    fn is_time_to_doubt(&self) -> bool {
        let has_asked = self.has_doubted || self.has_confirmed;
        self.tries >= TRIES_BEFORE_DOUBT
            && self.last_epoch.0 > 0
            && self.confirms_ends()
            && !has_asked
    }

    fn pause(&mut self, now: Time, refusal: &Refusal) {
        self.retry_at = now.plus_us(pause_us(refusal, self.tries));
        self.tries = self.tries.saturating_add(1);
    }

    fn stick(&mut self, mut failure: Failure) -> Option<Outcome> {
        if let Failure::Truncated { last_common } = &mut failure
            && let Some(skipped) = self.skipped.filter(|it| *last_common < it.horizon.0.0)
        {
            *last_common = skipped.from.0.min(*last_common);
        }
        self.stuck = Some(failure.clone());
        self.fail(failure)
    }

    fn fail(&mut self, failure: Failure) -> Option<Outcome> {
        self.silent_since = None;
        Some(Outcome::Failed(failure))
    }

    fn wrong_answer(&mut self) -> Option<Outcome> {
        let offset = self.position.unwrap_or_default().0;
        let what = "the node sent an answer of the wrong type";
        self.fail(Failure::Damaged { offset, what })
    }

    /// Only a valid answer changes the position and `not_before`.
    fn take_in(
        &mut self,
        ok: &ReadOk,
        payload: &Bytes,
        connection: ConnectionId,
        room: Room,
    ) -> Outcome {
        let mut decoding = Decoding {
            shard: self.options.shard,
            stream: self.stream,
            from: self.position.unwrap_or_default(),
            until: self.until(),
            not_before: self.not_before,
            room,
        };
        self.is_at_end = payload.is_empty();
        if payload.is_empty() || decoding.from >= decoding.until {
            return Outcome::End;
        }
        let decoded = match decoding.run(ok, payload) {
            Ok(Some(decoded)) => decoded,
            Ok(None) => return Outcome::NoRoom,
            Err(failure) => return Outcome::Failed(failure),
        };
        if decoded.packed_bytes == payload.len() {
            self.packed_bytes = self.packed_bytes.saturating_mul(2);
        } else if room.fits_any_batch {
            self.packed_bytes = decoded.packed_bytes as u32;
        }
        self.not_before = decoding.not_before;
        self.position = Some(decoded.end);
        if let Some(ends) = &mut self.ends {
            ends.readable = ends.readable.max(decoded.end);
            ends.held = ends.held.max(decoded.end);
        }
        self.at_first = false;
        self.is_at_end = decoded.end >= ok.high_watermark.max(ok.next);
        self.last_epoch = decoded.epoch;
        self.last_batch = Some(LastBatch::new(decoded.tick, connection));
        Outcome::Records(Fetched {
            from: decoding.from,
            batches: decoded.batches,
            end: (self.not_before.is_none()).then_some((decoded.end, decoded.epoch)),
        })
    }
}
