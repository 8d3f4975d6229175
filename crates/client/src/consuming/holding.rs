//! Holds a reader's cursors: opens, commits and releases them, and adds their shards to the read.
//!
//! A reader with a cursor opens each of its shards once. For a worker, `group.rs` says what to take
//! and release. A shard joins the read only with its cursor's offset, and leaves it with its queue.

use super::commits::{Commits, Outcome};
use super::group::{Calls, Step, Worker};
use super::lease::Lease;
use super::plan::Plan;
use super::saved::Saved;
use crate::event::{Failure, Session};
use crate::hub::pauses::BACKOFF_MOST_US;
use crate::reading::all::ReadingAll;
use crate::reading::begin::{Mark, Place};
use crate::reading::locating::Locating;
use crate::requests::{Replied, Requests, cursor_request};
use millrace_wire::body::{Body, Claim, Cursor, CursorOk};
use millrace_wire::code::Code;
use millrace_wire::cursors::{ClaimKind, Entry, Name, Operation, Position};
use millrace_wire::faults::{self, Fault};
use millrace_wire::types::{Epoch, Offset, ShardId, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

#[derive(Clone, Copy, Debug)]
pub(super) struct Commit {
    holder: u64,
    mark: Mark,
    ticket: Option<u64>,
}

/// What a request is for.
#[derive(Debug)]
pub(super) enum Ask {
    List,
    /// Finds where a new cursor begins.
    Locate(Locating),
    /// With the offset that was found for a new cursor.
    Open {
        sent: Time,
        located: Option<Offset>,
    },
    Attend {
        sent: Time,
        holder: u64,
    },
    Commit(Commit),
    /// Asks whether an earlier copy of a refused commit has taken effect.
    Verify(Commit),
    Release,
    Leave,
}

/// Cursors go to the primary of a star while reads may stay at a secondary, so they have their own
/// connections.
pub(super) type CursorRequests = Requests<(ShardId, Ask)>;

/// What each step works with.
pub(super) struct Context<'a> {
    pub now: Time,
    pub plan: &'a Plan,
    pub calls: &'a Calls,
    pub reading: &'a mut ReadingAll,
    pub requests: &'a mut CursorRequests,
}

impl Context<'_> {
    fn send(&mut self, shard: ShardId, body: impl Into<Body>, ask: Ask) {
        let pushed = self
            .requests
            .push(self.now, shard, body.into(), (shard, ask));
        pushed.expect("the shards were checked at the start");
    }

    fn level(&self) -> u8 {
        self.requests
            .cluster()
            .map_or(0, |it| it.default_read_level)
    }
}

/// What the application has not heard yet.
#[derive(Debug, Default)]
pub(super) struct Troubles {
    /// The last failure of each shard, until a request succeeds there.
    pub shards: BTreeMap<ShardId, Failure>,
    /// The log has refused what was done.
    pub commit: Option<(ShardId, Failure)>,
    /// Shards that the worker has lost with uncommitted records.
    pub lost: BTreeSet<ShardId>,
    /// The group's cursor was deleted on this shard, which ends the worker.
    pub deleted: Option<ShardId>,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Holding {
    pub troubles: Troubles,
    pub commits: Commits,
    name: Name,
    id: u64,
    worker: Option<Worker>,
    /// When a reader without a group tries to open each missing shard.
    unopened: BTreeMap<ShardId, Time>,
    /// The records that were given and not committed when each shard was last given up.
    former: BTreeMap<ShardId, Range<Offset>>,
    /// The end of all records that were ever given of each shard that was given up.
    ever_given: BTreeMap<ShardId, Offset>,
    pub lease: Lease,
    /// How long a saved worker was away, until a loss has raised its lease.
    away_us: Option<u64>,
    /// The application's last call before the worker left for idleness.
    idle_after: Option<Time>,
    /// How often in a row `max_idle` has ended the work on the same record.
    idle_repeats: u32,
    /// A log has answered a claim, so this worker has its rights.
    is_admitted: bool,
    has_taken: bool,
    has_given_up: bool,
    /// Another request may have sent the same commits.
    is_restored: bool,
    is_closing: bool,
    wake_at: Option<Time>,
}

impl Holding {
    pub fn new(now: Time, name: Name, id: u64, shards: &[ShardId], is_group: bool) -> Holding {
        let own = if is_group { &[] } else { shards };
        Holding {
            troubles: Troubles::default(),
            commits: Commits::default(),
            name,
            id,
            worker: is_group.then(|| Worker::new(now, &Saved::new(id, shards.len()), false)),
            unopened: own.iter().map(|it| (*it, now)).collect(),
            former: BTreeMap::new(),
            ever_given: BTreeMap::new(),
            lease: Lease::default(),
            away_us: None,
            idle_after: None,
            idle_repeats: 0,
            is_admitted: false,
            has_taken: false,
            has_given_up: false,
            is_restored: false,
            is_closing: false,
            wake_at: Some(now),
        }
    }

    /// Goes on as a saved worker. All that it was given counts as done.
    pub fn restore(&mut self, cx: &mut Context, saved: &Saved, only_renews: bool) {
        let worker = Worker::new(cx.now, saved, only_renews);
        for (shard, kept) in (0..).map(ShardId).zip(&saved.shards) {
            let Some(given) = kept.given else { continue };
            cx.reading
                .insert(shard, Place::Reached(given), worker.holder(shard));
            cx.reading.stop(shard);
            let held = cx
                .reading
                .delivery
                .get_mut(shard)
                .expect("it was just added");
            held.note_committed(kept.committed);
            held.give_to(given);
            held.note_done(given);
            if let Some((given_at, _)) = saved.pace.list
                && saved.keeps_up
            {
                // Let records gather.
                self.commits.pause_from(given_at.min(cx.now), shard);
            }
        }
        self.away_us = (saved.answered.0 > 0).then(|| cx.now.since_us(saved.answered));
        self.lease = saved.lease;
        self.lease.came_back(cx.now, self.away_us.unwrap_or(0));
        if saved.shards.iter().all(|it| it.given.is_none()) {
            // It would lose every shard that it takes now, before it has read any.
            self.note_lateness(cx);
        }
        (self.id, self.worker, self.is_restored) = (saved.worker, Some(worker), true);
    }

    /// The stream has gained its next shard.
    pub fn add(&mut self, now: Time, shard: ShardId) {
        match &mut self.worker {
            Some(worker) => worker.add_shard(),
            None => _ = self.unopened.insert(shard, now),
        }
        self.wake();
    }

    pub fn worker(&self) -> Option<&Worker> {
        self.worker.as_ref()
    }

    pub fn wake_at(&self) -> Option<Time> {
        self.wake_at
    }

    /// The application has done something that may call for a request.
    pub fn wake(&mut self) {
        self.wake_at = Some(Time(0));
    }

    pub fn is_admitted(&self) -> bool {
        self.is_admitted
    }

    pub fn has_changed(&self) -> bool {
        self.has_taken || self.has_given_up
    }

    pub fn has_taken(&self) -> bool {
        self.has_taken
    }

    pub fn former(&self, shard: ShardId) -> Range<Offset> {
        self.former.get(&shard).cloned().unwrap_or_default()
    }

    pub fn ever_given_end(&self, shard: ShardId) -> Offset {
        self.ever_given.get(&shard).copied().unwrap_or_default()
    }

    /// See [`Worker::abandon`].
    pub fn abandon(&mut self, cx: &mut Context, shard: ShardId, avoids: bool) {
        if let Some(worker) = &mut self.worker {
            worker.abandon(cx.now, shard, avoids);
        }
        self.take_steps(cx);
        // The client hears the failure instead.
        self.troubles.lost.remove(&shard);
    }

    /// Commits what is done at once, and then releases all shards.
    pub fn close(&mut self) {
        self.is_closing = true;
        self.unopened.clear();
        self.wake();
    }

    /// Whether the shards of other workers allow the call to end.
    pub fn accounts_for_others(&mut self, cx: &mut Context) -> bool {
        let worker = self.worker.as_mut();
        let is_all =
            worker.is_none_or(|it| it.accounts_for_all(cx.now, cx.calls, cx.reading.call()));
        self.take_steps(cx);
        is_all
    }

    /// Sends commits at once. Returns the ticket of their outcome.
    pub fn commit(&mut self, cx: &mut Context, marks: &[(ShardId, Mark)], so_far: Outcome) -> u64 {
        let ticket = self.commits.open_ticket(marks.len(), so_far);
        for (shard, mark) in marks {
            self.send_commit(cx, *shard, *mark, Some(ticket));
        }
        ticket
    }

    /// Takes in the answers, and sends what is due.
    pub fn advance(&mut self, cx: &mut Context) {
        loop {
            while let Some(replied) = cx.requests.poll_replied() {
                self.on_reply(cx, replied);
                self.wake();
            }
            if self.wake_at.is_none_or(|at| at > cx.now) {
                return;
            }
            self.decide(cx);
        }
    }

    fn decide(&mut self, cx: &mut Context) {
        let now = cx.now;
        for (shard, _) in Vec::from_iter(self.unopened.extract_if(.., |_, at| *at <= now)) {
            if matches!(cx.plan.place_of(shard), Place::Time(_) | Place::Last(1..)) {
                list(cx, shard, Ask::List);
            } else {
                self.open(cx, shard, false);
            }
        }
        let is_idle = self.worker.is_some() && self.is_idle(cx);
        if let Some(worker) = &mut self.worker {
            worker.set_leaving(is_idle || self.is_closing || self.troubles.deleted.is_some());
            worker.decide(now, cx.calls, cx.reading, |it| {
                self.commits.is_in_flight(it)
            });
        }
        self.take_steps(cx);
        let mut times = Vec::from_iter(self.worker().map(|it| it.wake_at(now)));
        let done = cx
            .reading
            .delivery
            .iter()
            .filter_map(|(shard, it)| Some((shard, it.done()?)));
        for (shard, mark) in Vec::from_iter(done) {
            let is_urgent = self.is_closing || self.worker().is_some_and(|it| !it.reads(shard));
            match self.commits.next_at(shard) {
                Some(at) if at <= now || is_urgent => self.send_commit(cx, shard, mark, None),
                later => times.extend(later),
            }
        }
        self.wake_at = times.iter().chain(self.unopened.values()).copied().min();
    }

    /// A handler that always takes longer than `max_idle` would never commit. So that time doubles
    /// whenever it has ended the work on the same record again.
    fn is_idle(&mut self, cx: &Context) -> bool {
        let last_call = cx.calls.last_call;
        if cx.calls.waiting > 0 || self.commits.has_tickets() {
            return false;
        }
        let most_us = cx.plan.max_idle_us.saturating_mul(1 << self.idle_repeats);
        if cx.now.since_us(last_call) >= most_us && self.idle_after != Some(last_call) {
            let is_repeat = cx.reading.delivery.iter().any(|(shard, held)| {
                let former = self.former(shard);
                held.uncommitted().is_some() && former.contains(&held.committed())
            });
            self.idle_repeats = if is_repeat {
                (self.idle_repeats + 1).min(16)
            } else {
                0
            };
            self.idle_after = Some(last_call);
        }
        self.idle_after == Some(last_call)
    }

    fn take_steps(&mut self, cx: &mut Context) {
        while let Some((shard, step)) = self.worker.as_mut().and_then(Worker::poll_step) {
            match step {
                Step::Attend(holder) => {
                    let claim = self.claim(cx, ClaimKind::Attend, self.request(holder));
                    cx.send(
                        shard,
                        claim,
                        Ask::Attend {
                            sent: cx.now,
                            holder,
                        },
                    );
                }
                Step::List => list(cx, shard, Ask::List),
                Step::Take => self.open(
                    cx,
                    shard,
                    self.worker().is_some_and(|it| it.has_seen(shard)),
                ),
                Step::Release(holder) => {
                    self.give_up(cx, shard);
                    cx.send(
                        shard,
                        self.claim(cx, ClaimKind::Release, self.request(holder)),
                        Ask::Release,
                    );
                }
                Step::Leave => cx.send(
                    shard,
                    self.claim(cx, ClaimKind::Leave, self.request(0)),
                    Ask::Leave,
                ),
                Step::Unreadable => {
                    let problem = cx.reading.problem().to_owned();
                    cx.reading.fail(
                        shard,
                        Failure::NotTaken {
                            code: None,
                            details: [0; 2],
                            problem,
                        },
                    );
                }
            }
        }
    }

    fn request(&self, holder: u64) -> Cursor {
        Cursor {
            holder,
            ..cursor_request(Operation::Open, Some(self.name))
        }
    }

    fn claim(&self, cx: &Context, kind: ClaimKind, mut request: Cursor) -> Claim {
        request.trim_after_s = self.lease.seconds(cx.plan.lease_s);
        Claim {
            kind,
            worker: self.id,
            request,
        }
    }

    fn holder(&self, shard: ShardId) -> u64 {
        self.worker().map_or(self.id, |it| it.holder(shard))
    }

    fn give_up(&mut self, cx: &mut Context, shard: ShardId) {
        let held = cx
            .reading
            .delivery
            .get(shard)
            .expect("only a held shard is given up");
        let end = held.uncommitted().map_or(held.committed(), |it| it.0);
        if end > held.committed() && !self.is_closing {
            self.troubles.lost.insert(shard);
        }
        self.former
            .insert(shard, held.committed()..end.max(self.former(shard).end));
        let ever_given_end = held.ever_given_end().max(self.ever_given_end(shard));
        self.ever_given.insert(shard, ever_given_end);
        let failure = cx.reading.failures().get(&shard).cloned();
        self.troubles.shards.extend(failure.map(|it| (shard, it)));
        cx.reading.remove(cx.now, shard);
        self.has_given_up = true;
    }

    fn note_lateness(&mut self, cx: &Context) {
        if let Some(away_us) = self.away_us.take() {
            self.lease.lost(cx.now, away_us, cx.plan.lease_s);
        }
    }

    fn lose(&mut self, cx: &mut Context, shard: ShardId) {
        self.note_lateness(cx);
        self.give_up(cx, shard);
        self.worker.iter_mut().for_each(|it| it.released(shard));
    }

    /// Takes a cursor over, or creates it unless it `exists`.
    fn open(&mut self, cx: &mut Context, shard: ShardId, exists: bool) {
        let (position, mark) = match cx.plan.place_of(shard) {
            // No cursor can be created there.
            _ if exists => (Position::Offset, (Offset(u64::MAX), Epoch(0))),
            Place::First => (Position::Start, Mark::default()),
            Place::Last(0) => (Position::End, Mark::default()),
            Place::Named(mark) | Place::Reached(mark) => (Position::Offset, mark),
            Place::Last(records) => return self.locate(cx, shard, Locating::ends(Some(records))),
            Place::Time(time_us) => return self.locate(cx, shard, Locating::time(time_us)),
        };
        self.send_open(cx, shard, position, mark, None);
    }

    fn locate(&mut self, cx: &mut Context, shard: ShardId, locating: Locating) {
        match locating.request(cx.level()) {
            Some(body) => cx.send(shard, body, Ask::Locate(locating)),
            None => self.send_open(
                cx,
                shard,
                Position::Offset,
                locating.mark,
                Some(locating.mark.0),
            ),
        }
    }

    fn send_open(
        &self,
        cx: &mut Context,
        shard: ShardId,
        position: Position,
        (offset, epoch): Mark,
        located: Option<Offset>,
    ) {
        let request = Cursor {
            position,
            offset,
            epoch,
            ..self.request(self.holder(shard))
        };
        let ask = Ask::Open {
            sent: cx.now,
            located,
        };
        match self.worker {
            Some(_) => cx.send(shard, self.claim(cx, ClaimKind::Take, request), ask),
            None => cx.send(shard, request, ask),
        }
    }

    fn send_commit(&mut self, cx: &mut Context, shard: ShardId, mark: Mark, ticket: Option<u64>) {
        let (holder, (offset, epoch)) = (self.holder(shard), mark);
        assert!(holds(cx, shard, holder), "only a held shard is committed");
        let request = Cursor {
            operation: Operation::Commit,
            offset,
            epoch,
            ..self.request(holder)
        };
        self.commits.sent(cx.now, shard);
        cx.send(
            shard,
            request,
            Ask::Commit(Commit {
                holder,
                mark,
                ticket,
            }),
        );
    }
}

// Answers.
impl Holding {
    fn on_reply(&mut self, cx: &mut Context, replied: Replied<(ShardId, Ask)>) {
        let (shard, ask) = replied.token;
        match (ask, replied.outcome) {
            (Ask::List, Ok(Body::CursorOk(ok))) => self.listed(cx, shard, &ok),
            (Ask::Locate(mut locating), outcome) => {
                match locating.take_in(cx.level(), outcome, &replied.payload) {
                    Ok(()) => self.locate(cx, shard, locating),
                    Err(failure) => self.unopened(cx, shard, failure),
                }
            }
            (Ask::Open { sent, located }, Ok(Body::CursorOk(ok)))
                if let Some(&cursor) = self.entry(&ok) =>
            {
                self.opened(cx, shard, &cursor, located);
                if let Some(worker) = &mut self.worker {
                    worker.taken(cx.now, sent, shard, cursor.offset, ok.high_watermark);
                }
            }
            (Ask::Open { sent, located }, Err(failure)) => {
                self.open_failed(cx, shard, sent, located, failure)
            }
            (Ask::List | Ask::Open { .. }, outcome) => {
                self.unopened(cx, shard, Failure::of(outcome))
            }
            (Ask::Attend { sent, holder }, outcome) => {
                self.attended(cx, shard, sent, holder, outcome)
            }
            (Ask::Commit(commit), Ok(Body::CursorOk(_))) => self.committed(cx, shard, commit, None),
            // `commit` also tells such a reader whether it held the cursor, which no list shows.
            (Ask::Commit(commit), Err(failure))
                if replied.was_repeated
                    && commit.ticket.is_some()
                    && self.worker.is_none()
                    && is_loss(&failure) =>
            {
                self.committed(cx, shard, commit, Some(Failure::Unknown));
            }
            (Ask::Commit(commit), Err(failure))
                if failure.code() == Some(Code::CursorTaken)
                    && (replied.was_repeated || self.is_restored) =>
            {
                list(cx, shard, Ask::Verify(commit));
            }
            (Ask::Commit(commit), outcome) => {
                self.committed(cx, shard, commit, Some(Failure::of(outcome)))
            }
            (Ask::Verify(commit), Ok(Body::CursorOk(ok))) => {
                let is_short = self.entry(&ok).is_none_or(|it| it.offset < commit.mark.0);
                self.committed(
                    cx,
                    shard,
                    commit,
                    is_short.then(|| Failure::refused(Code::CursorTaken)),
                );
            }
            (Ask::Verify(commit), _) => self.committed(cx, shard, commit, Some(Failure::Unknown)),
            (Ask::Release, _) => self.worker.iter_mut().for_each(|it| it.released(shard)),
            (Ask::Leave, _) => {}
        }
    }

    fn entry<'a>(&self, ok: &'a CursorOk) -> Option<&'a Entry> {
        ok.entries.iter().find(|it| it.name == self.name)
    }

    /// An outage of the shard is over.
    fn answered(&mut self, shard: ShardId) {
        if self
            .troubles
            .shards
            .get(&shard)
            .is_some_and(Failure::may_pass)
        {
            self.troubles.shards.remove(&shard);
        }
    }

    fn listed(&mut self, cx: &mut Context, shard: ShardId, ok: &CursorOk) {
        self.answered(shard);
        let cursor = self.entry(ok);
        match &mut self.worker {
            None if self.is_closing => {}
            None => self.open(cx, shard, cursor.is_some()),
            Some(worker) if cursor.is_none() && worker.has_seen(shard) => {
                worker.unanswered(shard);
                self.troubles.deleted = Some(shard);
            }
            Some(worker) => worker.listed(
                cx.now,
                shard,
                cursor,
                ok.high_watermark,
                cx.reading.mode.fixes_ends,
            ),
        }
    }

    fn opened(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        cursor: &Entry,
        located: Option<Offset>,
    ) {
        let mark = (cursor.offset, cursor.epoch);
        let is_new = located == Some(cursor.offset) || faults::active(Fault::BeginOverrulesCursor);
        let place = match cx.plan.place_of(shard) {
            // No record may be that late yet.
            time @ Place::Time(_) if is_new => time,
            _ => Place::Reached(mark),
        };
        cx.reading.insert(shard, place, self.holder(shard));
        cx.reading
            .delivery
            .get_mut(shard)
            .expect("it was just added")
            .open_at(mark);
        let end = self
            .worker()
            .and_then(|it| it.listed_end(shard, cx.reading.call()));
        if end.is_some() && cx.reading.mode.fixes_ends {
            cx.reading.fix_end(shard, end);
        }
        self.troubles.shards.remove(&shard);
        self.is_admitted = true;
        self.has_taken = true;
    }

    fn open_failed(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        sent: Time,
        located: Option<Offset>,
        failure: Failure,
    ) {
        let is_outside = failure.code() == Some(Code::OutOfRange);
        match (&mut self.worker, &failure) {
            (
                Some(worker),
                Failure::Refused {
                    code: Some(Code::CursorTaken),
                    details,
                },
            ) => {
                worker.refused(sent, shard, details[0].saturating_sub(1));
                self.is_admitted = true;
            }
            // The next list shows that the cursor is deleted.
            (Some(worker), _) if is_outside && worker.has_seen(shard) => worker.unanswered(shard),
            // Retention has passed the place that was found.
            _ if is_outside && located.is_some() => self.open(cx, shard, false),
            _ => self.unopened(cx, shard, failure),
        }
    }

    fn unopened(&mut self, cx: &Context, shard: ShardId, failure: Failure) {
        match &mut self.worker {
            Some(worker) => {
                worker.unanswered(shard);
                if failure.may_pass() && cx.reading.follows() && worker.lacks() == 0 {
                    // The shard is another worker's trouble.
                    return;
                }
            }
            None => _ = self.unopened.insert(shard, cx.now.plus_us(BACKOFF_MOST_US)),
        }
        self.troubles.shards.insert(shard, failure);
    }

    fn attended(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        sent: Time,
        holder: u64,
        outcome: Result<Body, Failure>,
    ) {
        let Ok(Body::ClaimOk(ok)) = outcome else {
            self.troubles.shards.insert(shard, Failure::of(outcome));
            return self
                .worker
                .iter_mut()
                .for_each(|it| it.attended(cx.now, shard, None, cx.reading));
        };
        self.answered(shard);
        self.is_admitted = true;
        if !ok.holds && holds(cx, shard, holder) {
            // An earlier copy of this request may have committed, and then released the shard.
            if self.is_restored
                && !self.commits.is_in_flight(shard)
                && let Some(mark) = cx.reading.delivery.get(shard).and_then(|it| it.done())
            {
                self.send_commit(cx, shard, mark, None);
            }
            self.lose(cx, shard);
        }
        let worker = self.worker.as_mut().expect("only a worker attends");
        if holds(cx, shard, holder) {
            worker.renewed(sent, shard, cx.reading);
        }
        worker.attended(cx.now, shard, Some(&ok), cx.reading);
    }

    fn committed(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        commit: Commit,
        failure: Option<Failure>,
    ) {
        self.commits.ended(shard, commit.ticket, failure.as_ref());
        let held = cx
            .reading
            .delivery
            .get_mut(shard)
            .filter(|it| it.holder() == commit.holder);
        let Some(failure) = failure else {
            if let Some(held) = held {
                held.note_committed(commit.mark.0);
                if commit.ticket.is_some() {
                    held.pass(commit.mark);
                }
            } else if self.former(shard).end <= commit.mark.0 {
                self.troubles.lost.remove(&shard);
            }
            return self.answered(shard);
        };
        let is_lost = self.worker.is_some() && is_loss(&failure);
        let is_final =
            commit.ticket.is_none() && (self.is_closing || !is_lost && !failure.may_pass());
        match held {
            Some(_) if is_lost => self.lose(cx, shard),
            Some(held) if is_final => held.forget_done(),
            _ => {}
        }
        if is_final {
            self.troubles.commit.get_or_insert((shard, failure));
        } else if commit.ticket.is_some() && is_lost {
            // The call itself reports the loss.
            self.troubles.lost.remove(&shard);
        } else if commit.ticket.is_none() && !is_lost {
            self.troubles.shards.insert(shard, failure);
        }
    }
}

fn list(cx: &mut Context, shard: ShardId, ask: Ask) {
    cx.send(shard, cursor_request(Operation::List, None), ask);
}

fn is_loss(failure: &Failure) -> bool {
    matches!(failure.code(), Some(Code::CursorTaken | Code::NoSuchCursor))
}

fn holds(cx: &Context, shard: ShardId, holder: u64) -> bool {
    cx.reading
        .delivery
        .get(shard)
        .is_some_and(|it| it.holder() == holder)
}
