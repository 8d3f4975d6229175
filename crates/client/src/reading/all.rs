//! Fetches a set of shards over shared connections, in bounded memory.
//!
//! Each shard takes *turns*: it fetches one answer, hands it to `delivery.rs`, and waits behind the
//! other shards. A shard with a backlog gets a turn when its answer has room, counted unpacked. A
//! shard at its end waits at its node without room, because most such requests bring nothing.
//! Without room, an empty queue still accepts a small equal part; the rest is fetched again.
//!
//! An answer costs the same for any number of shards. `shard.rs` fetches each of them.

use super::begin::Place;
use super::decoding::Room;
use super::delivery::Delivery;
use super::hubs::Hubs;
use super::records::RecordBatch;
use super::shard::{FixedEnd, Outcome, Question, ShardReader};
use super::{At, Ends, ReaderOptions, Start};
use crate::event::{Action, Event, Failure, Session};
use crate::hub::pauses::BACKOFF_MOST_US;
use crate::hub::scope::Scope;
use crate::hub::scouts::Moves;
use crate::hub::{Answer, Hub, News};
use millrace_wire::body::MetadataOk;
use millrace_wire::catalog::Entry;
use millrace_wire::faults::{self, Fault};
use millrace_wire::limits::READ_AHEAD_ANSWERS;
use millrace_wire::types::{ConnectionId, Epoch, Offset, ShardId, Time};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// After this long without room, shards with an empty queue fetch their equal part.
const STARVED_US: u64 = 200_000;

/// How often the application hears that a shard still waits for the same unhandled record.
const STUCK_US: u64 = 30_000_000;

/// A request waits this long for each shard of the stream, so an idle reader sends at most 200 a
/// second.
const WAIT_MS_PER_SHARD: u32 = 5;

/// What [`ReadingAll`] has for the application.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Taken {
    /// The next records of some shard, and the token with which that shard was added.
    Batch(RecordBatch, u64),
    /// Every shard has confirmed its end after the application asked for a batch.
    End,
    /// Reading this shard failed. The others go on, and it is tried again after a pause.
    Failed(ShardId, Failure),
}

/// How a read call can end.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ready {
    /// Records wait to be given.
    Records,
    /// As [`Taken::End`].
    End,
    /// As [`Taken::Failed`].
    Failed(ShardId, Failure),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// It waits for a turn, in `due`.
    Due,
    /// It has a turn, which began during the call with this number.
    Asking(u64),
    /// It was at its end in such a turn.
    Ended(u64),
    /// It gets a turn when a call finds no records.
    Resting,
    /// It has failed, and pauses.
    Failed,
    /// It is held, but not read.
    Stopped,
    /// The application has paused it.
    Paused,
    /// It is a whole window ahead of its first unhandled record.
    AtWindow,
}

#[derive(Debug)]
struct Slot {
    reader: ShardReader,
    phase: Phase,
    wake_at: Option<Time>,
    paused_until: Option<Time>,
    /// The record for which it last waited at its window, and when to report that.
    awaited: Option<(Offset, Time)>,
    /// Its next batch is larger than an equal part.
    needs_room: bool,
    /// The value of `asks_from`, and how many of its ends have come too late since.
    wasted_ends: (u64, u64),
}

impl Slot {
    fn wasted_since(&self, call: u64) -> u64 {
        let (since, count) = self.wasted_ends;
        if since == call { count } else { 0 }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mode {
    /// There is one shard. It fetches one answer ahead, and fails only during a call.
    pub is_single: bool,
    /// Nothing is fetched ahead, and an answer's payload lives as long as any of its batches.
    pub is_sparing: bool,
    /// The first call fixes each shard's end, and so does the first call after `End`.
    pub fixes_ends: bool,
    /// A request asks for no more than this, if that is less than `max_bytes`.
    pub fetch_bytes: Option<u32>,
}

/// See the module. It begins without shards.
#[derive(Debug)]
pub struct ReadingAll {
    pub(crate) delivery: Delivery,
    pub(crate) mode: Mode,
    hubs: Hubs,
    options: ReaderOptions,
    is_confirmed: bool,
    slots: BTreeMap<ShardId, Slot>,
    due: VecDeque<ShardId>,
    /// When the shards in `due` stop waiting for room.
    starved_at: Option<Time>,
    /// The shards for whose answers room is kept.
    with_room: BTreeSet<ShardId>,
    /// The shards that have a turn, and lack a connection or pause before a retry.
    unsent: BTreeSet<ShardId>,
    /// The shards in the phase `AtWindow`.
    at_window: BTreeSet<ShardId>,
    /// The shards that have long waited there for this record.
    pub(crate) stuck: BTreeMap<ShardId, Offset>,
    /// By correlation id.
    asked: BTreeMap<u64, ShardId>,
    /// The reads that removed shards have left at their nodes.
    left_waiting: BTreeMap<ShardId, Question>,
    timers: BTreeSet<(Time, ShardId)>,
    failures: BTreeMap<ShardId, Failure>,
    /// Counts the application's calls. All calls up to a fixed end count as one.
    call: u64,
    has_fixed_ends: bool,
    /// The first call since the application last had a result.
    asks_from: u64,
    /// The last call has not had its result.
    is_wanted: bool,
    /// Shards are still to be added, so there is no end yet.
    expects_more: bool,
}

impl ReadingAll {
    /// As [`super::Reading::new`] or `confirmed`. It ignores the shard and the start of `options`.
    pub fn new(seeds: Vec<String>, options: ReaderOptions, is_confirmed: bool) -> ReadingAll {
        assert!(!seeds.is_empty(), "no node to ask");
        let moves = match options.at {
            _ if is_confirmed => Moves::ToPrimary,
            At::Leader => Moves::WhenGone,
            At::Node(_) | At::Seed | At::SeedOrLeader => Moves::Never,
        };
        ReadingAll {
            delivery: Delivery::default(),
            mode: Mode::default(),
            hubs: Hubs::new(Hub::new(seeds, moves)),
            options,
            is_confirmed,
            slots: BTreeMap::new(),
            due: VecDeque::new(),
            starved_at: None,
            with_room: BTreeSet::new(),
            unsent: BTreeSet::new(),
            at_window: BTreeSet::new(),
            stuck: BTreeMap::new(),
            asked: BTreeMap::new(),
            left_waiting: BTreeMap::new(),
            timers: BTreeSet::new(),
            failures: BTreeMap::new(),
            call: 0,
            asks_from: 0,
            has_fixed_ends: false,
            is_wanted: false,
            expects_more: false,
        }
    }

    /// Works on these logs instead of the configured shards.
    pub fn within(mut self, scope: Scope) -> Self {
        self.hubs.home.routes.scope = scope;
        self
    }

    /// Reads one more shard, or reads it anew. `cursor` is the epoch of a cursor that stands at
    /// `start`. Call it only when the cluster is known.
    pub fn add(
        &mut self,
        now: Time,
        shard: ShardId,
        start: Start,
        cursor: Option<Epoch>,
        token: u64,
    ) {
        let place = match (start, cursor) {
            (Start::Offset(offset), Some(epoch)) => Place::Reached((offset, epoch)),
            _ => start.into(),
        };
        self.remove(now, shard);
        self.insert(shard, place, token);
        self.give_turns(now);
    }

    /// Stops reading a shard. Returns the end of the last batch that the application got of it.
    pub fn remove(&mut self, now: Time, shard: ShardId) -> Option<Offset> {
        self.slots.get(&shard)?;
        self.break_off(shard, Phase::Stopped);
        let waiting = self.slots.remove(&shard)?.reader.break_off();
        self.left_waiting.extend(waiting.map(|it| (shard, it)));
        let held = self.delivery.remove(shard)?;
        self.give_turns(now);
        Some(held.given()?.0)
    }

    /// Says whether shards are still to be added. Until then, no call gets `End`.
    pub fn expect_more(&mut self, expects_more: bool) {
        self.expects_more = expects_more;
    }

    /// Lets the application's next call fail.
    pub fn fail(&mut self, shard: ShardId, failure: Failure) {
        self.failures.insert(shard, failure);
    }

    /// From now on, waits for new records at the end of each log.
    pub fn follow(&mut self, now: Time) {
        self.wait_at_ends();
        self.give_turns(now);
    }

    /// Whether some shard waits at a node that gets no new records.
    pub fn is_cut_off(&self) -> bool {
        self.slots.values().any(|it| it.reader.is_cut_off())
    }

    /// The application begins a call.
    pub fn want(&mut self, now: Time) {
        let was_cancelled = std::mem::replace(&mut self.is_wanted, true);
        if !(self.has_fixed_ends || was_cancelled && faults::active(Fault::StaleEnd)) {
            self.call += 1;
        }
        if !was_cancelled {
            self.asks_from = self.call;
        }
        if self.mode.fixes_ends && !std::mem::replace(&mut self.has_fixed_ends, true) {
            for shard in self.shards_in_turn() {
                self.fix_end(shard, None);
            }
        }
        if self.mode.is_single
            && self.delivery.is_empty()
            && let Some((&shard, slot)) = self.slots.iter_mut().next()
        {
            match slot.phase {
                Phase::Asking(_) if !was_cancelled => slot.reader.extend_deadline(now),
                Phase::Failed if !was_cancelled => self.end_turn(shard, Phase::Due),
                _ => self.ask_again(self.call),
            }
        }
        self.give_turns(now);
    }

    /// The result of the call that `want` started, once there is one.
    pub fn take(&mut self, now: Time) -> Option<Taken> {
        Some(match self.poll(now)? {
            Ready::Records => {
                let batch = self.give(now, |it| it.give_batch(u64::MAX))?;
                let token = self.delivery.get(batch.shard)?.holder();
                Taken::Batch(batch, token)
            }
            Ready::End => Taken::End,
            Ready::Failed(shard, failure) => Taken::Failed(shard, failure),
        })
    }
}

/// For `consuming.rs`. A change without a time takes effect with the next `give_turns`.
impl ReadingAll {
    pub(crate) fn scope(&self) -> &Scope {
        &self.hubs.home.routes.scope
    }

    pub(crate) fn call(&self) -> u64 {
        self.call
    }

    pub(crate) fn follows(&self) -> bool {
        self.options.follow
    }

    pub(crate) fn position(&self, shard: ShardId) -> Option<Offset> {
        self.slots.get(&shard)?.reader.position()
    }

    pub(crate) fn ends(&self, shard: ShardId) -> Option<Ends> {
        self.slots.get(&shard)?.reader.ends()
    }

    pub(crate) fn horizon(&self, shard: ShardId) -> Option<Offset> {
        Some(self.slots.get(&shard)?.reader.horizon())
    }

    /// For how long the shard's reads have gone unanswered.
    pub(crate) fn silence_us(&self, now: Time, shard: ShardId) -> u64 {
        let since = self
            .slots
            .get(&shard)
            .and_then(|it| it.reader.silent_since());
        since.map_or(0, |at| now.since_us(at))
    }

    /// Whether a node has answered a read of the shard since it was added.
    pub(crate) fn was_answered(&self, shard: ShardId) -> bool {
        self.slots
            .get(&shard)
            .is_some_and(|it| it.reader.was_answered())
    }

    /// Whether a request for records that may exist already is in flight.
    pub(crate) fn is_fetching(&self) -> bool {
        !self.with_room.is_empty()
    }

    /// Whether the application has all records that existed at the last answers.
    pub(crate) fn has_given_all(&self) -> bool {
        self.delivery.is_empty() && self.slots.values().all(|it| it.reader.is_at_end())
    }

    /// Whether each shard has shown its end so often to calls that were cancelled by then.
    pub(crate) fn has_wasted_ends(&self, count: u64) -> bool {
        self.slots
            .values()
            .all(|it| it.wasted_since(self.asks_from) >= count)
    }

    pub(crate) fn failures(&self) -> &BTreeMap<ShardId, Failure> {
        &self.failures
    }

    pub(crate) fn insert(&mut self, shard: ShardId, place: Place, holder: u64) {
        let mut options = ReaderOptions {
            shard,
            ..self.options.clone()
        };
        if !self.mode.is_single {
            options.wait_ms = options
                .wait_ms
                .max(WAIT_MS_PER_SHARD * self.hubs.home.routes.shards() as u32);
        }
        let mut reader =
            ShardReader::new(options, self.is_confirmed, self.left_waiting.remove(&shard));
        reader.seek(place);
        if self.has_fixed_ends {
            reader.fix_end(FixedEnd::Wanted);
        }
        let slot = Slot {
            reader,
            phase: Phase::Stopped,
            wake_at: None,
            paused_until: None,
            awaited: None,
            needs_room: false,
            wasted_ends: (0, 0),
        };
        self.slots.insert(shard, slot);
        self.delivery.add(shard, place, holder);
        self.end_turn(shard, Phase::Due);
    }

    /// Reads the shard up to `end`, or else up to its present end.
    pub(crate) fn fix_end(&mut self, shard: ShardId, end: Option<Offset>) {
        self.slot(shard)
            .reader
            .fix_end(end.map_or(FixedEnd::Wanted, FixedEnd::At));
        self.begin_anew(shard);
    }

    pub(crate) fn wait_at_ends(&mut self) {
        self.options.follow = true;
        self.mode.fixes_ends = false;
        self.has_fixed_ends = false;
        self.slots
            .values_mut()
            .for_each(|it| it.reader.fix_end(FixedEnd::Nowhere));
        self.ask_again(u64::MAX);
    }

    /// Drops the shard's fetched records, and goes on elsewhere.
    pub(crate) fn seek(&mut self, shard: ShardId, place: Place) {
        self.delivery.seek(shard, place);
        self.slot(shard).reader.seek(place);
        self.begin_anew(shard);
    }

    /// Drops the shard's fetched records, and fetches none until `go_on`.
    pub(crate) fn stop(&mut self, shard: ShardId) {
        self.break_off(shard, Phase::Stopped);
        if !faults::active(Fault::QueueSurvivesRelease) {
            self.delivery.clear(shard);
        }
    }

    /// Reads the shard from the application's next record on.
    pub(crate) fn go_on(&mut self, shard: ShardId) {
        self.delivery.clear(shard);
        let next = self.delivery.get(shard).expect("it is held").next();
        self.slot(shard).reader.seek(next);
        self.resume(shard);
    }

    /// From its next seek on, the shard is not read until this time.
    pub(crate) fn pause(&mut self, shard: ShardId, until: Time) {
        self.slot(shard).paused_until = Some(until);
    }

    /// Forgets a cancelled call.
    pub(crate) fn want_nothing(&mut self) {
        self.is_wanted = false;
    }

    /// Removes all shards, but keeps the connections.
    pub(crate) fn clear(&mut self, now: Time) {
        (self.call, self.is_wanted, self.has_fixed_ends) = (0, false, false);
        self.stuck.clear();
        self.due.clear();
        for shard in self.shards_in_turn() {
            self.remove(now, shard);
        }
    }

    /// Prepares another read after `clear`. Like a new session, a reader of one shard first asks
    /// who leads, because a former leader would answer too.
    pub(crate) fn restart(&mut self, now: Time, options: ReaderOptions) {
        if self.mode.is_single {
            self.hubs.home.doubt_leader(now, options.shard);
        }
        self.options = options;
    }

    /// A failure follows the batches of its own shard, but busy shards must not hide it.
    pub(crate) fn next_failure(&self) -> Option<ShardId> {
        self.failures
            .keys()
            .copied()
            .find(|it| self.delivery.batches_of(*it) == 0)
    }

    /// How the call can end now. A failure or the end is returned once; records stay until `give`.
    pub(crate) fn poll(&mut self, now: Time) -> Option<Ready> {
        let ready = if let Some(shard) = self.next_failure() {
            Ready::Failed(shard, self.failures.remove(&shard)?)
        } else if !self.delivery.is_empty() {
            return Some(Ready::Records);
        } else if !self.expects_more && self.has_ended(now) {
            self.has_fixed_ends = false;
            Ready::End
        } else {
            return None;
        };
        self.is_wanted = false;
        Some(ready)
    }

    /// Ends the call with records.
    pub(crate) fn give<V>(&mut self, now: Time, take: impl FnOnce(&mut Delivery) -> V) -> V {
        let records = take(&mut self.delivery);
        self.is_wanted = false;
        self.give_turns(now);
        records
    }

    /// Whether all shards have confirmed their ends during this call. Asks those that did earlier.
    pub(crate) fn has_ended(&mut self, now: Time) -> bool {
        if self.options.follow || !self.is_wanted || self.is_fetching() || !self.delivery.is_empty()
        {
            return false;
        }
        self.ask_again(self.call);
        self.give_turns(now);
        let ended = Phase::Ended(self.call);
        if self.slots.values().any(|it| it.phase != ended) {
            return false;
        }
        // The leaders are asked last, so a missing one keeps no records from the application.
        let mut unproven = self.shards_in_turn();
        unproven.retain(|shard| !self.slots[shard].reader.is_end_proven(&self.hubs));
        for &shard in &unproven {
            let max_bytes = self.options.max_bytes;
            self.prepare_turn(now, shard, false, max_bytes);
            self.slot(shard).reader.confirm();
            self.advance(now, shard);
        }
        unproven.is_empty()
    }

    pub(crate) fn give_turns(&mut self, now: Time) {
        if !self.delivery.at_window.is_empty() || !self.at_window.is_empty() {
            self.keep_windows(now);
        }
        while let Some(&shard) = self.due.front() {
            if self.slot(shard).reader.must_locate() {
                self.due.pop_front();
                self.begin_turn(now, shard, false, 1);
                continue;
            }
            if !self.may_fetch() {
                return;
            }
            if !self.has_room() {
                if !self.mode.is_single && !self.delivery.is_empty() {
                    self.starved_at.get_or_insert(now.plus_us(STARVED_US));
                }
                return;
            }
            self.due.pop_front();
            self.starved_at = None;
            let waits =
                self.options.follow && (self.mode.is_single || self.slot(shard).reader.is_at_end());
            if !waits {
                self.with_room.insert(shard);
            }
            self.begin_turn(now, shard, waits, self.options.max_bytes);
        }
    }
}

impl ReadingAll {
    fn slot(&mut self, shard: ShardId) -> &mut Slot {
        self.slots
            .get_mut(&shard)
            .expect("a removed shard is in no queue")
    }

    /// All shards, beginning with the one that is due next.
    fn shards_in_turn(&self) -> Vec<ShardId> {
        let first = self.due.front().copied().unwrap_or_default();
        let all = self.slots.range(first..).chain(self.slots.range(..first));
        all.map(|(shard, _)| *shard).collect()
    }

    /// Queues the shards that rest, or ended before this call.
    fn ask_again(&mut self, call: u64) {
        for (shard, slot) in &mut self.slots {
            if slot.phase == Phase::Resting || matches!(slot.phase, Phase::Ended(at) if at < call) {
                slot.wasted_ends = (self.asks_from, slot.wasted_since(self.asks_from) + 1);
                slot.phase = Phase::Due;
                self.due.push_back(*shard);
            }
        }
    }

    fn may_fetch(&self) -> bool {
        self.call > 0 && (!self.mode.is_sparing || self.is_wanted && self.delivery.is_empty())
    }

    fn has_room(&self) -> bool {
        let (bytes, most) = (
            self.delivery.bytes(),
            self.options.max_bytes.max(1) as usize,
        );
        if self.mode.is_single {
            return bytes <= most + most / 8 || self.delivery.batches_of(self.options.shard) <= 1;
        }
        bytes / most + self.with_room.len() < READ_AHEAD_ANSWERS
    }

    /// One shard's part of half the budget.
    fn equal_part(&self) -> usize {
        self.options.max_bytes as usize * READ_AHEAD_ANSWERS / 2 / self.slots.len()
    }

    fn room_for(&self, shard: ShardId) -> Room {
        let fits_any_batch = self.with_room.contains(&shard) || self.has_room();
        let bytes = if fits_any_batch {
            self.equal_part().max(self.options.max_bytes as usize)
        } else if self.delivery.batches_of(shard) == 0 {
            self.equal_part()
        } else {
            0
        };
        Room {
            bytes,
            fits_any_batch,
            keeps_payload: self.mode.is_sparing,
        }
    }

    /// The application is slow, so no shard waits for the backlog of the others.
    fn feed_starved(&mut self, now: Time) {
        for shard in std::mem::take(&mut self.due) {
            if self.delivery.batches_of(shard) > 0 || self.slot(shard).needs_room {
                self.due.push_back(shard);
            } else {
                let bytes = self.equal_part().min(self.options.max_bytes as usize);
                self.begin_turn(now, shard, false, bytes.max(1) as u32);
            }
        }
    }

    fn begin_turn(&mut self, now: Time, shard: ShardId, waits: bool, max_bytes: u32) {
        self.prepare_turn(now, shard, waits, max_bytes);
        self.advance(now, shard);
    }

    fn prepare_turn(&mut self, now: Time, shard: ShardId, waits: bool, max_bytes: u32) {
        let max_bytes = max_bytes.min(self.mode.fetch_bytes.unwrap_or(u32::MAX));
        self.slot(shard).phase = Phase::Asking(self.call);
        self.slot(shard).reader.begin_turn(now, waits, max_bytes);
    }

    fn end_turn(&mut self, shard: ShardId, next: Phase) {
        self.slot(shard).phase = next;
        self.with_room.remove(&shard);
        self.unsent.remove(&shard);
        self.set_timer(shard, None);
        if next == Phase::Due && self.slot(shard).reader.must_locate() {
            self.due.push_front(shard);
        } else if next == Phase::Due {
            self.due.push_back(shard);
        }
    }

    fn break_off(&mut self, shard: ShardId, next: Phase) {
        self.slot(shard).reader.break_off();
        self.due.retain(|it| *it != shard);
        self.failures.remove(&shard);
        self.at_window.remove(&shard);
        self.end_turn(shard, next);
    }

    fn resume(&mut self, shard: ShardId) {
        let until = self.slot(shard).paused_until;
        self.break_off(shard, until.map_or(Phase::Due, |_| Phase::Paused));
        self.set_timer(shard, until);
    }

    /// Stops the shards that have used their window up, and reads those with half of it free.
    fn keep_windows(&mut self, now: Time) {
        for shard in std::mem::take(&mut self.delivery.at_window) {
            let is_read = |it: &Slot| !matches!(it.phase, Phase::Stopped | Phase::AtWindow);
            if self.slots.get(&shard).is_some_and(is_read) {
                self.wait_at_window(now, shard);
            }
        }
        let lead = |shard: &ShardId| self.delivery.get(*shard).map_or(0, |it| it.lead());
        let is_free = |shard: &ShardId| lead(shard) <= self.delivery.window / 2;
        for shard in Vec::from_iter(self.at_window.iter().copied().filter(is_free)) {
            self.go_on(shard);
        }
    }

    fn wait_at_window(&mut self, now: Time, shard: ShardId) {
        let record = self.delivery.get(shard).expect("it is held").first_open();
        // A record that fails again and again ends this phase with each pause.
        let before = self.slot(shard).awaited.filter(|it| it.0 == record);
        let report_at = before.map(|it| it.1);
        self.break_off(shard, Phase::AtWindow);
        self.at_window.insert(shard);
        if report_at.is_some_and(|at| at <= now) {
            self.stuck.insert(shard, record);
        }
        let next_at = report_at
            .filter(|at| *at > now)
            .unwrap_or(now.plus_us(STUCK_US));
        self.slot(shard).awaited = Some((record, next_at));
        self.set_timer(shard, Some(next_at));
    }

    fn begin_anew(&mut self, shard: ShardId) {
        if self.slot(shard).phase != Phase::Stopped {
            self.resume(shard);
        }
    }

    fn set_timer(&mut self, shard: ShardId, at: Option<Time>) {
        if let Some(old) = std::mem::replace(&mut self.slot(shard).wake_at, at) {
            self.timers.remove(&(old, shard));
        }
        self.timers.extend(at.map(|at| (at, shard)));
    }

    /// Lets a shard's turn go on, and notes what it waits for.
    fn advance(&mut self, now: Time, shard: ShardId) {
        let slot = self
            .slots
            .get_mut(&shard)
            .expect("only its own shards get turns");
        if !matches!(slot.phase, Phase::Asking(_)) {
            return;
        }
        if let Some(outcome) = slot.reader.pump(&mut self.hubs, now) {
            return self.settle(now, shard, outcome);
        }
        let (asked, wake_at) = (slot.reader.asked(), slot.reader.wake_at(&self.hubs, now));
        self.set_timer(shard, Some(wake_at));
        if let Some(number) = asked {
            self.asked.insert(number, shard);
            self.unsent.remove(&shard);
        } else {
            // Shards without a leader must not keep the others from their turns.
            self.with_room.remove(&shard);
            self.unsent.insert(shard);
        }
    }

    /// Takes in what a turn has brought, and decides on the next one.
    fn settle(&mut self, now: Time, shard: ShardId, outcome: Outcome) {
        let Slot {
            phase: Phase::Asking(call),
            ref reader,
            ..
        } = *self.slot(shard)
        else {
            unreachable!("only a turn has an outcome");
        };
        let (is_at_end, follows) = (reader.is_at_end(), self.options.follow);
        let is_awaited = !self.mode.is_single || self.is_wanted && self.delivery.is_empty();
        self.slot(shard).needs_room = matches!(outcome, Outcome::NoRoom);
        self.failures.remove(&shard);
        let next = match outcome {
            Outcome::Records(fetched) => {
                self.delivery.push(shard, fetched, is_at_end);
                // To fetch the end ahead would cost a confirmation that no call can use.
                if is_at_end && self.is_confirmed && !follows {
                    Phase::Resting
                } else {
                    Phase::Due
                }
            }
            Outcome::Located(Some(place)) => {
                self.delivery.seek(shard, place);
                Phase::Due
            }
            Outcome::End if !follows => Phase::Ended(call),
            Outcome::End if !is_awaited => Phase::Resting,
            // The next call finds the failure again, unless it has passed.
            Outcome::Failed(_) if !is_awaited && self.call > 0 => Phase::Resting,
            Outcome::End | Outcome::Located(None) | Outcome::NoRoom => Phase::Due,
            Outcome::Failed(failure) => {
                self.failures.insert(shard, failure);
                self.end_turn(shard, Phase::Failed);
                return self.set_timer(shard, Some(now.plus_us(BACKOFF_MOST_US)));
            }
        };
        if follows && is_at_end && !self.mode.is_single && self.may_fetch() {
            self.end_turn(shard, Phase::Resting);
            return self.begin_turn(now, shard, true, self.options.max_bytes);
        }
        self.end_turn(shard, next);
    }

    /// The shard that still waits for this request.
    fn asker(&mut self, number: u64) -> Option<ShardId> {
        let shard = self.asked.remove(&number)?;
        (self.slots.get(&shard)?.reader.asked() == Some(number)).then_some(shard)
    }

    fn answer(&mut self, now: Time, number: u64, answer: Answer) {
        let Some(shard) = self.asker(number) else {
            return;
        };
        let room = self.room_for(shard);
        let reader = &mut self.slots.get_mut(&shard).expect("it has asked").reader;
        match reader.answer(&mut self.hubs, now, answer, room) {
            Some(outcome) => self.settle(now, shard, outcome),
            None => self.advance(now, shard),
        }
    }

    fn lose(&mut self, now: Time, numbers: Vec<u64>) {
        for number in numbers {
            if let Some(shard) = self.asker(number) {
                self.slot(shard).reader.lose();
                self.advance(now, shard);
            }
        }
    }
}

impl Session for ReadingAll {
    fn handle(&mut self, now: Time, event: Event) {
        let news = self.hubs.handle(now, event);
        let may_have_routes = !matches!(news, News::Answer(..));
        match news {
            News::None => {}
            News::Answer(number, answer) => self.answer(now, number, answer),
            News::Lost(numbers) => self.lose(now, numbers),
        }
        let lost = self.hubs.tick(now);
        self.lose(now, lost);
        let expired = self.timers.iter().take_while(|(at, _)| *at <= now);
        let mut woken = Vec::from_iter(expired.map(|(_, shard)| *shard));
        if may_have_routes {
            woken.extend(&self.unsent);
        }
        for shard in woken {
            let slot = self.slot(shard);
            let is_due = slot.wake_at <= Some(now);
            match slot.phase {
                Phase::Failed if is_due => self.end_turn(shard, Phase::Due),
                Phase::Paused if is_due => {
                    slot.paused_until = None;
                    self.go_on(shard);
                }
                Phase::AtWindow if is_due => self.wait_at_window(now, shard),
                _ => self.advance(now, shard),
            }
        }
        if self.starved_at.take_if(|at| *at <= now).is_some() {
            self.feed_starved(now);
        }
        self.give_turns(now);
    }

    fn receiving(&mut self, now: Time, connection: ConnectionId) {
        let hub = self.hubs.of(connection);
        hub.receiving(now, connection);
        for slot in self.slots.values_mut() {
            slot.reader.receiving(hub, now, connection);
        }
    }

    fn poll_action(&mut self) -> Option<Action> {
        self.hubs.poll_action()
    }

    fn poll_timeout(&self) -> Option<Time> {
        let first = self.timers.first().map(|(at, _)| *at);
        [first, self.starved_at, self.hubs.deadline()]
            .into_iter()
            .flatten()
            .min()
    }

    fn cluster(&self) -> Option<&MetadataOk> {
        self.hubs.home.cluster()
    }

    fn fatal(&self) -> Option<&Failure> {
        self.hubs.home.fatal.as_ref()
    }

    fn problem(&self) -> &str {
        self.hubs.home.problem()
    }

    fn outgrown(&self) -> Option<&Entry> {
        self.hubs.home.outgrown()
    }

    fn grow(&mut self, now: Time, entry: Entry) {
        self.hubs.grow(now, entry);
        self.handle(now, Event::Tick);
    }
}
