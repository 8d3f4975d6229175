//! The one reader: a set of shards, with its cursors and its group. It is pure.
//!
//! A read call is `begin_call`, then `poll` after every event, then one of the `give` methods if
//! records are ready, and always `end_call`. Records leave the reader only through `give`, so a
//! cancelled call loses none.
//!
//! `reading/all.rs` fetches, and `reading/delivery.rs` knows what was given. `holding.rs` opens and
//! commits the cursors, and `group.rs` divides the shards. `driver/handle.rs` adds the waiting.
//! `exchange.rs` runs the reader for one request of a gateway's worker.

mod commits;
mod exchange;
mod group;
mod holding;
mod lease;
mod notice;
mod pace;
mod plan;
mod saved;

pub use crate::reading::all::Ready;
pub use crate::reading::begin::Mark;
pub use commits::Outcome;
pub use exchange::{Exchange, Reply};
pub use notice::Notice;
pub use plan::Plan;
pub use saved::Saved;

use crate::event::{Action, Event, Failure, Session};
use crate::hub::scope::Scope;
use crate::reading::all::{Mode, ReadingAll};
use crate::reading::begin::{Begin, Bookmark, Place};
use crate::reading::delivery::Delivery;
use crate::reading::records::{RecordBatch, Records};
use crate::reading::{Ends, Start};
use group::{Calls, Worker};
use holding::{Ask, Context, CursorRequests, Holding};
use millrace_wire::body::MetadataOk;
use millrace_wire::catalog::Entry;
use millrace_wire::code::Code;
use millrace_wire::record::Record;
use millrace_wire::types::{ConnectionId, Offset, ShardId, Time};
use pace::Pace;
use std::ops::Range;

/// Marks the connections of the cursors' requests.
const OF_CURSORS: u64 = 1 << 63;
/// How long a start waits for further shards, and a close for its releases.
const GRACE_US: u64 = 2_000_000;
/// After so many cancelled calls in a row whose ends came too late, the next calls count as one,
/// unless reads are confirmed. Otherwise an application that waits for less than a round trip would
/// never hear of the end.
const POLLS_AFTER: u64 = 20;
/// A shard whose record was rewound again waits for the others: this long for each such shard,
/// because the application may sleep after each failure, but only briefly after an outage.
const FAILED_AGAIN_US: u64 = 3_000_000;
const FAILED_AGAIN_MOST_US: u64 = 10_000_000;

/// A call does not fit what the reader has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Misuse {
    /// It needs a cursor.
    NoCursor,
    /// The reader has not returned this record.
    NotGiven,
    /// The reader does not hold this shard.
    NotHeld,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// It has no shards.
    Resting,
    /// So many shards know where they begin. The others are awaited until this time.
    Starting(usize, Time),
    Running,
    /// It gives up at this time.
    Closing(Time),
    Closed,
}

/// See the module.
#[derive(Debug)]
pub struct Consuming {
    seeds: Vec<String>,
    plan: Plan,
    stage: Stage,
    reading: ReadingAll,
    requests: Option<CursorRequests>,
    holding: Option<Holding>,
    /// All shards that it may read.
    shards: Vec<ShardId>,
    calls: Calls,
    pace: Pace,
    notices: Vec<Notice>,
    /// The bookmark from before `close` released the shards.
    last_bookmark: Option<Bookmark>,
    /// The time of the last step.
    now: Time,
}

// Start and end.
impl Consuming {
    /// Finds the cluster through any of `seeds`. Call `start` once it is known.
    pub fn new(seeds: Vec<String>, scope: Scope, plan: Plan) -> Consuming {
        Consuming {
            reading: ReadingAll::new(seeds.clone(), plan.options.clone(), plan.is_confirmed)
                .within(scope),
            seeds,
            plan,
            stage: Stage::Resting,
            requests: None,
            holding: None,
            shards: Vec::new(),
            calls: Calls::default(),
            pace: Pace::default(),
            notices: Vec::new(),
            last_bookmark: None,
            now: Time(0),
        }
    }

    /// Begins the read. `id` is random, and not 0.
    pub fn start(&mut self, now: Time, id: u64) -> Result<(), Failure> {
        assert_eq!(
            self.stage,
            Stage::Resting,
            "a reader does one read at a time"
        );
        let count = self.checked_shards()?;
        let plan = &self.plan;
        self.reading.mode = Mode {
            is_single: !plan.is_all,
            is_sparing: plan.is_sparing,
            fixes_ends: plan.to_current_end && !plan.options.follow,
            fetch_bytes: None,
        };
        self.reading.delivery.window = plan.window_records;
        self.shards = vec![plan.options.shard];
        if plan.is_all {
            self.shards = (0..count as u16).map(ShardId).collect();
            self.shards.rotate_left(id as usize % count);
        }
        self.holding = plan
            .cursor
            .map(|name| Holding::new(now, name, id, &self.shards, plan.is_group));
        if self.holding.is_none() {
            self.shards
                .iter()
                .for_each(|it| self.reading.insert(*it, plan.place_of(*it), 0));
        }
        self.calls = Calls {
            last_call: now,
            ..Calls::default()
        };
        self.pace = Pace::default();
        if let Some(mut saved) = self.plan.saved.take() {
            self.plan.added_from = Some(ShardId(saved.shards() as u16));
            saved.shards.resize(count, Default::default());
            self.hold(now, |it, cx| it.restore(cx, &saved, cx.plan.only_renews));
            self.pace = saved.pace;
            self.pace.adapt(now);
            // What the list leaves over is fetched again by the next request.
            self.reading.mode.fetch_bytes = self.pace.bytes_for(self.max_records());
        }
        self.stage = Stage::Starting(0, now);
        self.advance(now);
        Ok(())
    }

    /// The cluster that has the cursors, and how many shards both it and the reads know.
    fn known(&self) -> Option<(&MetadataOk, usize)> {
        let cluster = self.reading.cluster()?;
        let primary = self
            .requests
            .as_ref()
            .map_or(Some(cluster), Session::cluster)?;
        Some((primary, cluster.leaders.len().min(primary.leaders.len())))
    }

    /// Reads the shards that the stream has gained too, from their start.
    fn take_added_shards(&mut self, now: Time) {
        let is_reading = matches!(self.stage, Stage::Starting(..) | Stage::Running);
        let known = self.known().filter(|_| is_reading && self.plan.is_all);
        for shard in self.shards.len()..known.map_or(0, |it| it.1) {
            let shard = ShardId(shard as u16);
            self.plan.added_from.get_or_insert(shard);
            self.shards.push(shard);
            match &mut self.holding {
                Some(holding) => holding.add(now, shard),
                None => self.reading.insert(shard, self.plan.place_of(shard), 0),
            }
        }
    }

    fn checked_shards(&self) -> Result<usize, Failure> {
        let (plan, ShardId(shard)) = (&self.plan, self.plan.last_named());
        let cluster = self.reading.cluster().expect("the cluster is known");
        let (primary, shards) = self.known().unwrap_or((cluster, cluster.leaders.len()));
        // A plain reader of one shard of `default` has always connected, and failed when it reads.
        let is_plain =
            !plan.is_all && plan.cursor.is_none() && *self.reading.scope() == Scope::Default;
        if usize::from(shard) >= shards
            && (!is_plain || matches!(plan.begin, Begin::End | Begin::Last(_)))
        {
            return Err(Failure::NoSuchShard { shard, shards });
        }
        if plan.cursor.is_some()
            && plan
                .options
                .origin
                .is_some_and(|it| !primary.origins.contains(&it))
        {
            return Err(Failure::refused(Code::UnknownLog));
        }
        if plan.saved.as_ref().is_some_and(|it| it.shards() > shards) {
            return Err(Failure::refused(Code::NoSuchStream));
        }
        Ok(shards)
    }

    /// The outcome of the start. It needs one sound shard, and waits a little for the others.
    pub fn poll_started(&mut self, now: Time) -> Option<Outcome> {
        let Stage::Starting(before, mut until) = self.stage else {
            return Some(Ok(()));
        };
        let placed = self.shards.iter().filter(|it| self.is_placed(**it)).count();
        let is_sound = placed > 0 || self.holding.as_ref().is_some_and(Holding::is_admitted);
        let of_cursors = self.holding.iter().flat_map(|it| &it.troubles.shards);
        let mut failures = of_cursors.chain(self.reading.failures());
        if let Some((shard, failure)) = failures.find(|(_, it)| !is_sound || !it.may_pass()) {
            return Some(Err((*shard, failure.clone())));
        }
        if placed > before || !is_sound {
            until = now.plus_us(GRACE_US);
        }
        let is_started = placed == self.shards.len() || now >= until;
        self.stage = if is_started {
            Stage::Running
        } else {
            Stage::Starting(placed, until)
        };
        is_started.then_some(Ok(()))
    }

    /// Whether records that are appended from now on cannot change where the shard begins.
    pub fn is_placed(&self, shard: ShardId) -> bool {
        if let Some(worker) = self.worker() {
            let is_relative = matches!(self.plan.place_of(shard), Place::Last(_));
            return self.holding.as_ref().is_some_and(Holding::is_admitted)
                && (!is_relative || worker.has_seen(shard));
        }
        self.reading
            .delivery
            .get(shard)
            .is_some_and(|it| !matches!(it.next(), Place::Last(_)))
    }

    /// Commits what is done, and releases the shards. Only if `is_patient` does a commit get the
    /// whole timeout.
    pub fn close(&mut self, now: Time, is_patient: bool) {
        if !matches!(self.stage, Stage::Closing(_) | Stage::Closed) {
            self.last_bookmark = Some(self.bookmark());
            // One commit may be in flight, and another wait behind it.
            let commits_us = self
                .plan
                .options
                .timeout_us
                .saturating_mul(2 * u64::from(is_patient));
            self.stage = Stage::Closing(now.plus_us(commits_us).plus_us(GRACE_US));
            self.held_shards()
                .into_iter()
                .for_each(|it| self.reading.stop(it));
            self.holding.iter_mut().for_each(Holding::close);
            self.advance(now);
        }
    }

    /// The outcome of `close`. `Ok` means that all that was done is committed.
    pub fn poll_closed(&self) -> Option<Outcome> {
        (self.stage == Stage::Closed).then(|| {
            let failed = self
                .holding
                .as_ref()
                .and_then(|it| it.troubles.commit.clone());
            let open = self
                .uncommitted_done()
                .map(|shard| (shard, Failure::Unknown));
            failed.or(open).map_or(Ok(()), Err)
        })
    }

    fn uncommitted_done(&self) -> Option<ShardId> {
        self.holding.as_ref()?;
        self.reading
            .delivery
            .iter()
            .find(|(_, it)| it.done().is_some())
            .map(|it| it.0)
    }

    /// Forgets the read without a commit or a release, but keeps the connections.
    pub fn rest(&mut self, now: Time) {
        self.reading.clear(now);
        self.requests.iter_mut().for_each(CursorRequests::clear);
        self.holding = None;
        self.last_bookmark = None;
        self.notices.clear();
        self.stage = Stage::Resting;
    }

    /// Prepares another `start` after `rest`. The plan must use the same nodes and logs.
    pub fn replan(&mut self, now: Time, plan: Plan) {
        assert_eq!(
            plan.cursor.is_some(),
            self.requests.is_some(),
            "cursors need their connections"
        );
        self.reading.restart(now, plan.options.clone());
        self.plan = plan;
    }

    /// All that a later session needs to go on as this worker.
    pub fn save(&self, now: Time) -> Option<Saved> {
        Some(Saved {
            pace: self.pace,
            lease: self.holding.as_ref()?.lease,
            ..self.worker()?.save(now, &self.reading)
        })
    }

    fn worker(&self) -> Option<&Worker> {
        self.holding.as_ref()?.worker()
    }

    fn asks(&self) -> impl Iterator<Item = &Ask> {
        self.requests
            .iter()
            .flat_map(|it| it.tokens())
            .map(|(_, ask)| ask)
    }

    fn hold<V>(
        &mut self,
        now: Time,
        act: impl FnOnce(&mut Holding, &mut Context) -> V,
    ) -> Option<V> {
        let mut cx = Context {
            now,
            plan: &self.plan,
            calls: &self.calls,
            reading: &mut self.reading,
            requests: self.requests.as_mut()?,
        };
        Some(act(self.holding.as_mut()?, &mut cx))
    }

    fn advance(&mut self, now: Time) {
        self.now = now;
        while let Some(shard) = self.reading.delivery.past_gap.pop_first() {
            if self.reading.delivery.get(shard).is_some() {
                self.pass_handled(shard);
            }
        }
        self.hold(now, Holding::advance);
        self.reading.give_turns(now);
        if let Stage::Closing(mut until) = self.stage {
            let is_committed = self.uncommitted_done().is_none();
            if is_committed {
                until = until.min(now.plus_us(GRACE_US));
            }
            let is_check = |it: &Ask| matches!(it, Ask::List | Ask::Attend { .. });
            let has_left = self
                .worker()
                .is_none_or(|it| it.has_left() && self.asks().all(is_check));
            self.stage = if is_committed && has_left || now >= until {
                Stage::Closed
            } else {
                Stage::Closing(until)
            };
        }
    }
}

// Read calls.
impl Consuming {
    /// Begins a read call. A call that `goes_on` uses the answers to the one before it.
    pub fn begin_call(&mut self, now: Time, goes_on: bool) {
        // A pause of the process may have ended a lease, or made the worker idle.
        self.advance(now);
        self.calls.waiting += 1;
        self.pace.adapt(now);
        self.calls.cancelled = self
            .calls
            .asks_since
            .map_or(0, |_| self.calls.cancelled + u64::from(!goes_on));
        let polls = self.calls.cancelled >= POLLS_AFTER
            && !self.plan.is_confirmed
            && self.reading.has_wasted_ends(POLLS_AFTER);
        if !goes_on && !polls || self.calls.asks_since.is_none() {
            self.reading.want(now);
        }
        self.calls.asks_since.get_or_insert(now);
    }

    /// Keeps a call asking after another one, of another thread, has taken the result.
    pub fn keep_asking(&mut self, now: Time) {
        if self.calls.asks_since.is_none() {
            self.calls.asks_since = Some(now);
            self.reading.want(now);
        }
    }

    /// A read call has returned, or was cancelled.
    pub fn end_call(&mut self, now: Time) {
        self.calls.waiting -= 1;
        self.note_read(now);
    }

    fn note_read(&mut self, now: Time) {
        self.calls.last_read = now;
        self.calls.last_call = now;
    }

    /// How the call can end now. For `receive`, passing trouble becomes a notice.
    pub fn poll(&mut self, now: Time, is_receive: bool) -> Option<Ready> {
        self.advance(now);
        while let Some((shard, record)) = self.reading.stuck.pop_first() {
            self.notices.push(Notice::Unhandled(shard, record));
        }
        if is_receive && let Err((shard, failure)) = self.take_troubles() {
            return Some(Ready::Failed(shard, failure));
        }
        loop {
            match self.next_ready(now)? {
                Ready::Failed(shard, Failure::OutOfRange { offset, start, .. })
                    if self.plan.skip_missed && offset < start =>
                {
                    self.skip(shard, Offset(offset)..Offset(start));
                    self.notices.push(Notice::Missed(shard, start - offset));
                }
                Ready::Failed(shard, failure)
                    if is_receive && self.reading.follows() && failure.may_pass() =>
                {
                    self.notices.push(Notice::Unavailable(shard, failure));
                }
                Ready::Records => return Some(Ready::Records),
                ready => {
                    self.calls.asks_since = None;
                    return Some(ready);
                }
            }
            self.reading.want(now);
        }
    }

    fn next_ready(&mut self, now: Time) -> Option<Ready> {
        // A worker without shards reads nothing that could fail.
        if let Some(failure) = self.fatal().filter(|_| self.reading.delivery.is_empty()) {
            return Some(Ready::Failed(self.plan.options.shard, failure.clone()));
        }
        let mut expects_more = false;
        if let Some(holding) = &mut self.holding {
            if let Some(shard) = holding.troubles.deleted {
                return Some(Ready::Failed(shard, Failure::refused(Code::NoSuchCursor)));
            }
            if let Some((shard, failure)) = holding.troubles.shards.pop_first() {
                return Some(Ready::Failed(shard, failure));
            }
            let is_group = holding.worker().is_some();
            let may_end = self.reading.has_ended(now)
                && (is_group || self.reading.delivery.iter().count() == self.shards.len())
                && self.hold(now, Holding::accounts_for_others)?;
            expects_more = !may_end;
        }
        self.reading.expect_more(expects_more);
        self.reading.poll(now)
    }

    /// Goes on at the log's start. The next commit passes the missed records.
    fn skip(&mut self, shard: ShardId, missed: Range<Offset>) {
        if let Some(held) = self.reading.delivery.get_mut(shard) {
            held.miss(missed);
            self.reading.go_on(shard);
            self.pass_handled(shard);
        }
    }

    /// Turns lost shards into notices. Fails if the log has refused what was done.
    fn take_troubles(&mut self) -> Outcome {
        let Some(Holding { troubles, .. }) = &mut self.holding else {
            return Ok(());
        };
        let lost = std::mem::take(&mut troubles.lost);
        if let Some(shard) = troubles.deleted {
            return Err((shard, Failure::refused(Code::NoSuchCursor)));
        }
        self.notices.extend(lost.into_iter().map(Notice::Lost));
        troubles.commit.take().map_or(Ok(()), Err)
    }

    /// Takes the notices since the last time.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }

    /// Whether there are notices to take.
    pub fn has_notices(&self) -> bool {
        !self.notices.is_empty()
    }

    /// None if no records are ready, or if a failure comes first.
    fn give<V>(&mut self, now: Time, take: impl FnOnce(&mut Delivery) -> Option<V>) -> Option<V> {
        self.advance(now);
        let has_trouble = self
            .holding
            .as_ref()
            .is_some_and(|it| !it.troubles.shards.is_empty());
        if self.reading.delivery.is_empty() || has_trouble || self.reading.next_failure().is_some()
        {
            return None;
        }
        self.note_read(now);
        self.calls.asks_since = None;
        self.reading.give(now, take)
    }

    /// Gives the rest of one batch, or its first records.
    pub fn give_batch(&mut self, now: Time, max_records: u64) -> Option<RecordBatch> {
        self.give(now, |it| it.give_batch(max_records))
    }

    /// Gives one record.
    pub fn give_record<V>(
        &mut self,
        now: Time,
        convert: impl Fn(&RecordBatch, Offset, Record<'_>) -> V,
    ) -> Option<V> {
        self.give(now, |it| {
            it.give_inner_record(&convert)
                .or_else(|| it.give_batch(1)?.pop(convert))
        })
    }

    /// Gives one record if that calls for no action. Only a worker needs the time for that.
    #[inline(always)]
    pub fn give_record_quickly<V>(
        &mut self,
        clock: impl FnOnce() -> Time,
        convert: impl FnOnce(&RecordBatch, Offset, Record<'_>) -> V,
    ) -> Option<V> {
        if self.calls.asks_since.is_some() {
            return None;
        }
        if self.plan.is_group {
            let now = clock();
            if self.holding.as_ref()?.wake_at()? <= now {
                return None;
            }
            self.note_read(now);
        }
        self.reading.delivery.give_inner_record(convert)
    }

    /// Gives what has arrived, as much as suits the application's pace.
    pub fn give_list(&mut self, now: Time, max_bytes: Option<usize>) -> Option<Records> {
        let max_records = self.max_records();
        let max_bytes = max_bytes.unwrap_or(self.plan.options.max_bytes as usize);
        let list = self.give(now, |it| Some(it.give_list(max_records, max_bytes)))?;
        let bytes = list.batches().iter().map(|it| it.body.len() as u64).sum();
        self.pace.give(now, list.len() as u64, bytes);
        Some(list)
    }

    fn max_records(&self) -> u64 {
        self.plan.max_records.unwrap_or(self.pace.limit())
    }
}

// What the application says of its records.
impl Consuming {
    /// All given records are handled, or those of one shard up to and including this one.
    pub fn done(
        &mut self,
        now: Time,
        through: Option<(ShardId, Offset)>,
    ) -> Result<Outcome, Misuse> {
        match through {
            None => self.reading.delivery.note_all_done(),
            Some((shard, record)) => {
                if let Some(mark) = self.mark_after(shard, record)? {
                    self.reading
                        .delivery
                        .get_mut(shard)
                        .expect("it has the mark")
                        .note_done(mark);
                    self.pass_handled(shard);
                }
            }
        }
        self.touch(now);
        Ok(self.take_troubles())
    }

    /// This one record is handled. It counts as done once all earlier ones of its shard are.
    pub fn handled(
        &mut self,
        now: Time,
        shard: ShardId,
        record: Offset,
    ) -> Result<Outcome, Misuse> {
        let held = self.reading.delivery.get_mut(shard);
        let formerly = self.holding.as_ref().map(|it| it.ever_given_end(shard));
        if Some(record) >= formerly.max(held.as_ref().map(|it| it.ever_given_end())) {
            return Err(Misuse::NotGiven);
        }
        if let Some(held) = held {
            held.note_handled(record);
            self.pass_handled(shard);
        }
        self.touch(now);
        Ok(self.take_troubles())
    }

    fn pass_handled(&mut self, shard: ShardId) {
        let held = self.reading.delivery.get_mut(shard).expect("it is held");
        if let Some(mark) = held.pass_handled() {
            self.reading.seek(shard, Place::Reached(mark));
        }
        self.reading.delivery.drop_handled(shard);
        self.holding.iter_mut().for_each(Holding::wake);
    }

    fn touch(&mut self, now: Time) {
        self.calls.last_call = now;
        self.holding.iter_mut().for_each(Holding::wake);
        self.advance(now);
    }

    /// None if the record was given before its shard was lost.
    fn mark_after(&self, shard: ShardId, record: Offset) -> Result<Option<Mark>, Misuse> {
        let mark = self
            .reading
            .delivery
            .get(shard)
            .and_then(|it| it.mark_after(record));
        let was_given = self
            .holding
            .as_ref()
            .is_some_and(|it| record < it.former(shard).end);
        if mark.is_none() && !was_given {
            return Err(Misuse::NotGiven);
        }
        Ok(mark)
    }

    /// Commits all given records, or those of one shard below a mark. Returns a ticket.
    pub fn commit(&mut self, now: Time, below: Option<(ShardId, Mark)>) -> Result<u64, Misuse> {
        let holding = self.holding.as_mut().ok_or(Misuse::NoCursor)?;
        let (delivery, mut marks, mut lost) = (&self.reading.delivery, Vec::new(), None);
        if let Some((shard, mark)) = below {
            let former = holding.former(shard);
            if delivery
                .get(shard)
                .and_then(|it| it.given())
                .is_some_and(|it| mark.0 <= it.0)
            {
                marks.push((shard, mark));
            } else if mark.0 > former.end {
                return Err(Misuse::NotGiven);
            } else if mark.0 > former.start {
                lost = holding.troubles.lost.take(&shard).or(Some(shard));
            }
        } else {
            lost = std::mem::take(&mut holding.troubles.lost).pop_first();
            for (shard, held) in delivery.iter() {
                // A reader of one shard so learns that its cursor was taken.
                let again = if self.plan.is_all { None } else { held.given() };
                marks.extend(held.uncommitted().or(again).map(|it| (shard, it)));
            }
        }
        let so_far = match (holding.troubles.deleted, lost) {
            (Some(shard), _) => Err((shard, Failure::refused(Code::NoSuchCursor))),
            (_, Some(shard)) => Err((shard, Failure::refused(Code::CursorTaken))),
            _ => Ok(()),
        };
        let ticket = self.hold(now, |it, cx| it.commit(cx, &marks, so_far));
        self.advance(now);
        ticket.ok_or(Misuse::NoCursor)
    }

    /// The outcome of a commit, once all its shards have answered.
    pub fn poll_commit(&self, ticket: u64) -> Option<Outcome> {
        self.holding.as_ref()?.commits.outcome(ticket)
    }

    /// A commit has returned, or was cancelled.
    pub fn end_commit(&mut self, now: Time, ticket: u64) {
        self.holding
            .iter_mut()
            .for_each(|it| it.commits.close_ticket(ticket));
        self.calls.last_call = now;
    }

    /// Takes back all records that are neither handled, done nor committed.
    pub fn rewind(&mut self, now: Time) {
        let delivery = &mut self.reading.delivery;
        let moved = delivery.iter().filter(|(_, it)| it.next() != it.back());
        let moved = Vec::from_iter(moved.map(|(shard, _)| shard));
        let others_wait = delivery.iter().any(|(shard, _)| {
            moved.len() > 1 || moved != [shard] && delivery.batches_of(shard) > 0
        });
        if let Some(shard) = delivery.blame(&moved).filter(|_| others_wait) {
            let blamed = delivery.iter().filter(|(_, it)| it.is_blamed()).count() as u64;
            let time_us = FAILED_AGAIN_MOST_US.min(blamed * FAILED_AGAIN_US);
            self.reading.pause(shard, now.plus_us(time_us));
        }
        moved.into_iter().for_each(|it| self.take_back(it));
        self.pace.list = None;
        self.touch(now);
    }

    /// As `rewind` for one shard, which then returns nothing for so long.
    pub fn pause(&mut self, now: Time, shard: ShardId, time_us: u64) -> Result<(), Misuse> {
        if !self.shards.contains(&shard) {
            return Err(Misuse::NotHeld);
        }
        // Another worker may have the shard by now.
        if self.reading.delivery.get(shard).is_some() {
            self.reading.pause(shard, now.plus_us(time_us));
            self.take_back(shard);
        }
        self.touch(now);
        Ok(())
    }

    fn take_back(&mut self, shard: ShardId) {
        let back = self.reading.delivery.get(shard).expect("it is held").back();
        self.move_to(shard, back);
    }

    /// Goes on elsewhere in a held shard. Its records that are not done no longer count as given.
    pub fn seek_shard(&mut self, now: Time, shard: ShardId, begin: &Begin) -> Result<(), Misuse> {
        self.reading.delivery.get(shard).ok_or(Misuse::NotHeld)?;
        self.move_to(shard, Place::of(begin, shard));
        self.forget_handled(shard);
        self.touch(now);
        Ok(())
    }

    fn forget_handled(&mut self, shard: ShardId) {
        if let Some(held) = self.reading.delivery.get_mut(shard) {
            held.forget_handled();
        }
    }

    fn move_to(&mut self, shard: ShardId, place: Place) {
        self.reading
            .delivery
            .get_mut(shard)
            .expect("it is held")
            .take_back();
        self.reading.seek(shard, place);
    }

    /// Goes on elsewhere in the only shard. A commit still covers the last given record.
    pub fn seek(&mut self, start: Start) {
        self.reading.seek(self.plan.options.shard, start.into());
        self.forget_handled(self.plan.options.shard);
    }

    /// The application has got this shard's records only below `mark`. Ends a cancelled call.
    pub fn give_back(&mut self, shard: ShardId, mark: Mark) {
        if let Some(held) = self.reading.delivery.get_mut(shard) {
            held.give_to(mark);
            self.reading.seek(shard, Place::Reached(mark));
        }
        self.reading.want_nothing();
        self.calls.asks_since = None;
    }

    /// From now on, waits for new records at the end of each log.
    pub fn follow(&mut self, now: Time) {
        self.reading.follow(now);
    }
}

// Questions.
impl Consuming {
    fn held_shards(&self) -> Vec<ShardId> {
        self.reading
            .delivery
            .iter()
            .map(|(shard, _)| shard)
            .collect()
    }

    /// The shards that it reads now, in ascending order.
    pub fn shards(&self) -> Vec<ShardId> {
        let mut shards = self.shards.clone();
        shards.retain(|shard| self.worker().is_none_or(|it| it.reads(*shard)));
        shards.sort_unstable();
        shards
    }

    /// The shard of a reader that does not read all.
    pub fn only_shard(&self) -> Option<ShardId> {
        (!self.plan.is_all).then_some(self.plan.options.shard)
    }

    /// After the shard's last given record, or else at its cursor.
    pub fn given(&self, shard: ShardId) -> Option<Mark> {
        self.reading.delivery.get(shard)?.given()
    }

    /// The offset after the last record fetched, or where the log had no more.
    pub fn fetched(&self, shard: ShardId) -> Option<Offset> {
        self.reading.position(shard)
    }

    /// The highest horizon of a snapshot that the reader has used since its last seek. A read that
    /// stops below it lacks keys.
    pub fn horizon(&self, shard: ShardId) -> Option<Offset> {
        self.reading.horizon(shard)
    }

    /// Where the shard ended when the reader last asked.
    pub fn ends(&self, shard: ShardId) -> Option<Ends> {
        self.reading.ends(shard)
    }

    /// Where the application goes on.
    pub fn bookmark(&self) -> Bookmark {
        let last = self.last_bookmark.clone();
        last.unwrap_or_else(|| self.reading.delivery.bookmark())
    }

    /// Whether some shard waits at a node that gets no new records.
    pub fn is_cut_off(&self) -> bool {
        self.reading.is_cut_off()
    }

    /// The unpacked size of the records that wait for the application.
    pub fn queued_bytes(&self) -> usize {
        self.reading.delivery.bytes()
    }

    /// Whether a request for records that may exist already is in flight.
    pub fn is_fetching(&self) -> bool {
        self.reading.is_fetching()
    }

    /// Whether no request about cursors is due or in flight.
    pub fn is_settled(&self) -> bool {
        self.asks().next().is_none() && self.uncommitted_done().is_none()
    }

    fn has_taken(&self) -> bool {
        self.holding.as_ref().is_some_and(Holding::has_taken)
    }

    /// Whether the worker has taken or given up a shard since the start.
    pub fn has_changed(&self) -> bool {
        self.holding.as_ref().is_some_and(Holding::has_changed)
    }
}

impl Session for Consuming {
    fn handle(&mut self, now: Time, mut event: Event) {
        match (&mut event, &mut self.requests) {
            (
                Event::Connected(connection)
                | Event::Lost(connection, _)
                | Event::Frame { connection, .. },
                Some(requests),
            ) if connection.0 >= OF_CURSORS => {
                connection.0 -= OF_CURSORS;
                requests.handle(now, event);
            }
            (Event::Tick, Some(requests)) => {
                requests.handle(now, Event::Tick);
                self.reading.handle(now, event);
            }
            _ => self.reading.handle(now, event),
        }
        if let (Some(_), None, Some(cluster)) =
            (self.plan.cursor, &self.requests, self.reading.cluster())
        {
            let options = &self.plan.options;
            let origin = options.origin.or(Some(cluster.origin));
            let requests = CursorRequests::new(self.seeds.clone(), origin, options.timeout_us);
            let requests = requests.within(self.reading.scope().clone());
            self.requests.insert(requests).handle(now, Event::Tick);
        }
        self.take_added_shards(now);
        self.advance(now);
    }

    fn receiving(&mut self, now: Time, connection: ConnectionId) {
        self.reading.receiving(now, connection);
    }

    fn poll_action(&mut self) -> Option<Action> {
        self.reading.poll_action().or_else(|| {
            let mut action = self.requests.as_mut()?.poll_action()?;
            let (Action::Connect { connection, .. }
            | Action::Send { connection, .. }
            | Action::Close(connection)) = &mut action;
            connection.0 += OF_CURSORS;
            Some(action)
        })
    }

    fn poll_timeout(&self) -> Option<Time> {
        let stage = match self.stage {
            Stage::Starting(_, until) | Stage::Closing(until) if until > self.now => Some(until),
            _ => None,
        };
        let requests = self.requests.as_ref().and_then(Session::poll_timeout);
        let holding = self.holding.as_ref().and_then(Holding::wake_at);
        [stage, requests, holding, self.reading.poll_timeout()]
            .into_iter()
            .flatten()
            .min()
    }

    fn cluster(&self) -> Option<&MetadataOk> {
        if self.plan.cursor.is_some() && self.stage == Stage::Resting {
            self.requests.as_ref()?.cluster()?;
        }
        self.reading.cluster()
    }

    fn fatal(&self) -> Option<&Failure> {
        self.reading
            .fatal()
            .or_else(|| self.requests.as_ref()?.fatal())
    }

    fn problem(&self) -> &str {
        self.requests
            .as_ref()
            .map_or(self.reading.problem(), Session::problem)
    }

    fn outgrown(&self) -> Option<&Entry> {
        let of_cursors = || self.requests.as_ref()?.outgrown();
        let outgrown = self.reading.outgrown().or_else(of_cursors);
        outgrown.filter(|_| self.plan.is_all)
    }

    fn grow(&mut self, now: Time, entry: Entry) {
        if let Some(requests) = &mut self.requests {
            requests.grow(now, entry.clone());
        }
        self.reading.grow(now, entry);
        self.advance(now);
    }
}
