//! Decides which shards one worker of a group takes and gives up.
//!
//! Each second the worker attends at shard 0, which answers with the number of workers and this
//! one's rank. From these follows its *quota* of shards. Above it, the worker stops reading a
//! shard, and releases it once the application has committed what it got.
//!
//! Quotas only balance. Every worker also *checks* the shards that it does not hold, and takes one
//! whose holder is silent, or that stays free. A worker holds only what it can renew and read.
//!
//! The logs decide every take and commit (`engine/src/shard/groups.rs`), so a wrong decision here
//! costs balance and never a record. `holding.rs` sends the requests.

use super::saved::{Saved, SavedShard};
use crate::reading::all::ReadingAll;
use millrace_wire::body::ClaimOk;
use millrace_wire::cursors::Entry;
use millrace_wire::faults::{self, Fault};
use millrace_wire::limits::{ATTEND_MS, WORKER_ASKING_MS, WORKER_LEASE_MS};
use millrace_wire::types::{Offset, ShardId, Time};
use std::collections::VecDeque;

const ROUND_US: u64 = ATTEND_MS * 1000;
const LEASE_US: u64 = WORKER_LEASE_MS * 1000;
/// A worker trusts a renewal for less than the log does, because a deposed leader may have
/// answered.
const OWN_LEASE_US: u64 = LEASE_US - 2 * ROUND_US;
/// Workers below their quota get this long to take a free shard.
const FREE_US: u64 = 2_000_000;
/// A shard whose holder stays and is heard is checked every fourth round.
const CALM_CHECK_US: u64 = 3_200_000;
// The leader must remember that this worker has asked until its next take.
const _: () = assert!(CALM_CHECK_US + FREE_US + 2 * ROUND_US < WORKER_ASKING_MS * 1000);
const CHECKS_EACH_ROUND: usize = 32;
/// A worker does not ask so soon for a shard that it could not read.
const AVOID_US: u64 = 60_000_000;
/// The longest pause of handovers, and how long a shard counts as coming back.
const PAUSE_MOST_US: u64 = 32 * LEASE_US;

/// What `holding.rs` is to do for a shard. The number is the holder's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Report its end with `attended`.
    Attend(u64),
    /// Report its end with `listed` or `unanswered`.
    List,
    /// Report its end with `taken`, `refused` or `unanswered`.
    Take,
    /// Report its end with `released`.
    Release(u64),
    Leave,
    /// Tell the application that the shard's reads go unanswered.
    Unreadable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Foreign,
    Listing,
    /// The last list showed no holder.
    Free,
    /// A take of a shard that another worker holds will most likely be refused.
    Taking {
        is_expected: bool,
    },
    /// `renewed` is when the last answered renewal was sent.
    Held {
        renewed: Time,
    },
    /// It is not read until a renewal is answered.
    Doubted,
    /// It is released once all that was given is committed, or at `until`. That time is set when
    /// the application reads again.
    Draining {
        since: Time,
        until: Option<Time>,
    },
    Releasing,
}

/// What the last list said of a shard.
#[derive(Clone, Copy, Debug, Default)]
struct Listed {
    /// The application's call during which it was sent.
    call: u64,
    offset: Offset,
    end: Offset,
    is_same_holder: bool,
}

#[derive(Clone, Copy, Debug)]
struct Shard {
    kept: SavedShard,
    state: State,
    is_attending: bool,
    listed: Listed,
    /// The call during which the last check began.
    checked_in: u64,
    /// Another holder was heard at this time or later, by a request of this call.
    heard: (u64, Time),
}

impl Shard {
    fn new(kept: SavedShard) -> Shard {
        Shard {
            kept,
            state: kept.given.map_or(State::Foreign, |_| State::Doubted),
            is_attending: false,
            listed: Listed::default(),
            checked_in: 0,
            heard: (0, Time(0)),
        }
    }

    fn is_read(&self) -> bool {
        matches!(self.state, State::Held { .. } | State::Doubted)
    }

    fn is_own(&self) -> bool {
        self.is_read() || matches!(self.state, State::Draining { .. })
    }

    fn may_check(&self, now: Time) -> bool {
        matches!(self.state, State::Foreign | State::Free) && now >= self.kept.avoid_until
    }

    /// A commit of an earlier tenure so never passes in a later one.
    fn end_tenure(&mut self) {
        self.kept.tenures = self.kept.tenures.wrapping_add(1);
        self.kept.check_at = Time(0);
        self.kept.silence_ms = 0;
        self.state = State::Foreign;
    }
}

/// What the worker knows of its application.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Calls {
    /// Read calls that wait now.
    pub waiting: usize,
    pub last_read: Time,
    pub last_call: Time,
    /// Since when the application has asked without a result.
    pub asks_since: Option<Time>,
    /// How many calls it has cancelled since then.
    pub cancelled: u64,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Worker {
    id: u64,
    shards: Vec<Shard>,
    /// 0 until shard 0 has answered.
    quota: usize,
    round_at: Time,
    next_check: usize,
    /// It gives nothing up for balance until then, and the length of that pause.
    pause: (Time, u64),
    is_leaving: bool,
    /// Shard 0 may count this worker.
    has_attended: bool,
    only_renews: bool,
    steps: VecDeque<(ShardId, Step)>,
}

impl Worker {
    /// A saved worker renews its shards before it reads them. Another clock has set its timers.
    pub fn new(now: Time, saved: &Saved, only_renews: bool) -> Worker {
        let shard = |kept: &SavedShard| {
            Shard::new(SavedShard {
                check_at: kept.check_at.min(now.plus_us(CALM_CHECK_US)),
                free_since: kept.free_since.map(|at| at.min(now)),
                avoid_until: kept.avoid_until.min(now.plus_us(AVOID_US)),
                ..*kept
            })
        };
        Worker {
            id: saved.worker,
            shards: saved.shards.iter().map(shard).collect(),
            quota: 0,
            round_at: now,
            next_check: (saved.worker ^ now.0) as usize % saved.shards.len(),
            pause: (
                saved.pause.0.min(now.plus_us(PAUSE_MOST_US)),
                saved.pause.1.min(PAUSE_MOST_US),
            ),
            is_leaving: false,
            has_attended: true,
            only_renews,
            steps: VecDeque::new(),
        }
    }

    /// The next request finds out what became of a take in flight.
    pub fn save(&self, now: Time, reading: &ReadingAll) -> Saved {
        let shard = |(shard, mut one): (u16, Shard)| {
            match one.state {
                State::Releasing => one.end_tenure(),
                // A shard without a leader must not hold up every request.
                State::Listing if now >= one.kept.check_at => {
                    one.kept.check_at = now.plus_us(CALM_CHECK_US)
                }
                // The request has merely ended during this check.
                State::Listing => one.kept.check_at = now,
                _ => {}
            }
            let held = reading.delivery.get(ShardId(shard));
            SavedShard {
                given: held.and_then(|it| it.given()),
                silence_ms: (self.silence_us(now, ShardId(shard), reading) / 1000) as u32,
                committed: held.map_or(Offset(0), |it| it.committed()),
                ..one.kept
            }
        };
        Saved {
            answered: now,
            keeps_up: reading.has_given_all(),
            pause: self.pause,
            shards: (0..).zip(self.shards.iter().copied()).map(shard).collect(),
            ..Saved::new(self.id, 0)
        }
    }

    /// The stream has gained its next shard.
    pub fn add_shard(&mut self) {
        self.shards.push(Shard::new(SavedShard::default()));
    }

    pub fn poll_step(&mut self) -> Option<(ShardId, Step)> {
        self.steps.pop_front()
    }

    /// When to decide again.
    pub fn wake_at(&self, now: Time) -> Time {
        let ends = self.shards.iter().filter_map(|it| match it.state {
            State::Held { renewed } => Some(renewed.plus_us(OWN_LEASE_US)),
            _ => None,
        });
        ends.filter(|at| *at > now).fold(self.round_at, Time::min)
    }

    pub fn holder(&self, shard: ShardId) -> u64 {
        self.id.wrapping_add(self.at(shard).kept.tenures).max(1)
    }

    /// Whether the shard's cursor is known to have existed.
    pub fn has_seen(&self, shard: ShardId) -> bool {
        self.at(shard).kept.has_seen
    }

    pub fn reads(&self, shard: ShardId) -> bool {
        self.at(shard).is_read()
    }

    /// The shard's end by a list of this call.
    pub fn listed_end(&self, shard: ShardId, call: u64) -> Option<Offset> {
        let listed = self.at(shard).listed;
        (call > 0 && listed.call == call).then_some(listed.end)
    }

    /// How many more shards its quota allows.
    pub fn lacks(&self) -> usize {
        let counts = |it: &&Shard| it.is_read() || it.state == State::Taking { is_expected: true };
        self.quota
            .saturating_sub(self.shards.iter().filter(counts).count())
    }

    pub fn has_left(&self) -> bool {
        self.is_leaving && !self.has_attended && !self.shards.iter().any(Shard::is_own)
    }

    /// Gives up all shards and stops attending, or begins again.
    pub fn set_leaving(&mut self, is_leaving: bool) {
        if std::mem::replace(&mut self.is_leaving, is_leaving) != is_leaving {
            self.quota = 0;
            self.round_at = Time(0);
        }
    }

    /// For how long the shard's reads have gone unanswered, also in a saved worker's last requests.
    fn silence_us(&self, now: Time, shard: ShardId, reading: &ReadingAll) -> u64 {
        let one = self.at(shard);
        let goes_on = one.is_read() && !reading.was_answered(shard);
        let before_ms = if goes_on { one.kept.silence_ms } else { 0 };
        u64::from(before_ms) * 1000 + reading.silence_us(now, shard)
    }

    fn at(&self, shard: ShardId) -> &Shard {
        &self.shards[usize::from(shard.0)]
    }

    fn at_mut(&mut self, shard: ShardId) -> &mut Shard {
        &mut self.shards[usize::from(shard.0)]
    }

    /// All shards, from the next one to check on.
    fn in_turn(&self) -> impl Iterator<Item = ShardId> + use<> {
        let all = (self.next_check..self.shards.len()).chain(0..self.next_check);
        all.map(|it| ShardId(it as u16))
    }
}

// Answers.
impl Worker {
    pub fn attended(
        &mut self,
        now: Time,
        shard: ShardId,
        answer: Option<&ClaimOk>,
        reading: &mut ReadingAll,
    ) {
        self.at_mut(shard).is_attending = false;
        let Some(answer) = answer else {
            return;
        };
        if shard.0 > 0 || self.is_leaving || self.only_renews {
            return;
        }
        let left = self.shards.len().saturating_sub(answer.rank.into());
        self.quota = left.div_ceil(answer.workers.max(1).into());
        if self.lacks() > 0 {
            for shard in self.in_turn() {
                if self.at(shard).state == State::Foreign && self.at(shard).may_check(now) {
                    self.check(now, shard, reading.call());
                }
            }
        }
        if now >= self.pause.0 || faults::active(Fault::NoPause) {
            let own = Vec::from_iter(self.in_turn().filter(|it| self.reads(*it)));
            for &shard in own.iter().skip(self.quota) {
                let given = reading.delivery.get(shard).and_then(|it| it.given());
                self.at_mut(shard).kept.gave = Some((now, given.unwrap_or_default().0));
                self.drain(now, shard, reading);
            }
        }
    }

    /// The log has confirmed the present holder, by a request of this time.
    pub fn renewed(&mut self, sent: Time, shard: ShardId, reading: &mut ReadingAll) {
        if self.at(shard).state == State::Doubted {
            reading.go_on(shard);
        }
        if self.reads(shard) {
            self.at_mut(shard).state = State::Held { renewed: sent };
        }
    }

    /// `cursor` is none if it does not exist. A fixed end stays for the whole call.
    pub fn listed(
        &mut self,
        now: Time,
        shard: ShardId,
        cursor: Option<&Entry>,
        end: Offset,
        fixes_end: bool,
    ) {
        let (own, holder) = (self.holder(shard), cursor.map_or(0, |it| it.holder));
        let is_leaving = self.is_leaving;
        let one = self.at_mut(shard);
        assert_eq!(one.state, State::Listing, "a shard has one check at a time");
        let keeps_end = fixes_end && one.listed.call == one.checked_in;
        one.listed = Listed {
            call: one.checked_in,
            offset: cursor.map_or(Offset(0), |it| it.offset),
            end: if keeps_end { one.listed.end } else { end },
            is_same_holder: holder == one.kept.last_holder,
        };
        one.kept.last_holder = holder;
        one.kept.has_seen |= cursor.is_some();
        one.kept.free_since = (holder == 0).then(|| one.kept.free_since.unwrap_or(now));
        match one.kept.free_since {
            _ if is_leaving => one.state = State::Foreign,
            Some(since) if now.since_us(since) < FREE_US => one.state = State::Free,
            // The holder is this worker if the answer to a take was lost.
            _ => self.take(shard, holder == 0 || holder == own),
        }
    }

    pub fn taken(&mut self, now: Time, sent: Time, shard: ShardId, cursor: Offset, end: Offset) {
        let is_wanted = self.shards.iter().filter(|it| it.is_read()).count() < self.quota;
        let one = self.at_mut(shard);
        assert!(
            matches!(one.state, State::Taking { .. }),
            "only a take brings a shard"
        );
        one.state = State::Held { renewed: sent };
        one.kept.has_seen = true;
        let was_free = one.kept.free_since.take().is_some();
        let Some((gave_at, gave)) = one.kept.gave.take() else {
            return;
        };
        // Otherwise this worker would keep feeding one that fails.
        let is_clean_exit = is_wanted && was_free && (cursor > gave || cursor >= end);
        let (until, length) = self.pause;
        if !is_clean_exit && now.since_us(gave_at) < PAUSE_MOST_US && now >= until {
            let doubled = if now.since_us(until) < PAUSE_MOST_US {
                2 * length
            } else {
                0
            };
            let length = doubled.clamp(LEASE_US, PAUSE_MOST_US);
            self.pause = (now.plus_us(length), length);
        }
    }

    /// A take was refused. The holder has been silent for `silence_us`.
    pub fn refused(&mut self, sent: Time, shard: ShardId, silence_us: u64) {
        let one = self.at_mut(shard);
        one.state = State::Foreign;
        one.heard = (one.checked_in, Time(sent.0.saturating_sub(silence_us)));
        if one.listed.is_same_holder && silence_us < 2 * ROUND_US {
            one.kept.check_at = sent.plus_us(CALM_CHECK_US);
        }
    }

    /// A list or a take has failed. The next take has the same holder, and so finds the work of one
    /// whose answer was lost.
    pub fn unanswered(&mut self, shard: ShardId) {
        self.at_mut(shard).state = State::Foreign;
    }

    /// The shard is released or lost. If a release has failed, the lease runs out.
    pub fn released(&mut self, shard: ShardId) {
        self.at_mut(shard).end_tenure();
    }
}

// Decisions.
impl Worker {
    /// `is_committing` says whether a shard has a commit in flight.
    pub fn decide(
        &mut self,
        now: Time,
        calls: &Calls,
        reading: &mut ReadingAll,
        is_committing: impl Fn(ShardId) -> bool,
    ) {
        let mut lacks = self.lacks();
        for shard in self.in_turn() {
            match self.at(shard).state {
                State::Free if lacks > 0 => {
                    lacks -= 1;
                    self.take(shard, true);
                }
                State::Held { .. } | State::Doubted if self.is_leaving => {
                    self.drain(now, shard, reading)
                }
                State::Held { renewed }
                    if now.since_us(renewed) >= OWN_LEASE_US
                        && !faults::active(Fault::NoLocalLease) =>
                {
                    self.at_mut(shard).state = State::Doubted;
                    reading.stop(shard);
                }
                State::Held { .. } if self.silence_us(now, shard, reading) >= LEASE_US => {
                    self.at_mut(shard).kept.avoid_until = now.plus_us(AVOID_US);
                    self.steps.push_back((shard, Step::Unreadable));
                    self.drain(now, shard, reading);
                }
                _ => {}
            }
            if !is_committing(shard) {
                self.release_if_drained(now, shard, calls, reading);
            }
        }
        if now >= self.round_at {
            self.round_at = now.plus_us(ROUND_US);
            self.begin_round(now, reading.call());
        }
        if self.is_leaving && self.has_attended && !self.shards.iter().any(Shard::is_own) {
            self.has_attended = false;
            self.steps.push_back((ShardId(0), Step::Leave));
        }
    }

    /// Releases a shard that has failed, whatever was given of it.
    pub fn abandon(&mut self, now: Time, shard: ShardId, avoids: bool) {
        let holder = self.holder(shard);
        let one = self.at_mut(shard);
        // While the lease is in doubt, the failure is that of a renewal.
        if !one.is_own() || avoids && one.state == State::Doubted {
            return;
        }
        if avoids {
            one.kept.avoid_until = now.plus_us(AVOID_US);
        }
        one.state = State::Releasing;
        self.steps.push_back((shard, Step::Release(holder)));
    }

    /// Whether no other shard keeps the call from its end. Checks those that still do.
    pub fn accounts_for_all(&mut self, now: Time, calls: &Calls, call: u64) -> bool {
        if faults::active(Fault::EndByQuota) {
            return self.quota > 0 && self.lacks() == 0;
        }
        let (late, mut is_all) = (calls.asks_since.unwrap_or(now).plus_us(LEASE_US), true);
        for shard in self.in_turn() {
            let one = self.at(shard);
            let is_committed =
                one.kept.has_seen && one.listed.call == call && one.listed.offset >= one.listed.end;
            if !one.is_own() && !is_committed && one.heard < (call, late) {
                is_all = false;
                if one.checked_in < call && one.may_check(now) {
                    self.check(now, shard, call);
                }
                self.at_mut(shard).kept.check_at = Time(0);
            }
        }
        is_all
    }

    fn begin_round(&mut self, now: Time, call: u64) {
        let may_check = !self.is_leaving && !self.only_renews && !faults::active(Fault::NoCheck);
        let mut checks = if may_check { CHECKS_EACH_ROUND } else { 0 };
        for shard in self.in_turn() {
            let one = *self.at(shard);
            if (one.is_own() || shard.0 == 0 && !self.is_leaving) && !one.is_attending {
                self.at_mut(shard).is_attending = true;
                self.has_attended = true;
                // Without a holder, the answer cannot be taken for the loss of a later take.
                let holder = if one.is_own() { self.holder(shard) } else { 0 };
                self.steps.push_back((shard, Step::Attend(holder)));
            }
            if checks > 0 && one.may_check(now) && now >= one.kept.check_at {
                checks -= 1;
                self.next_check = (usize::from(shard.0) + 1) % self.shards.len();
                self.check(now, shard, call);
            }
        }
    }

    fn check(&mut self, now: Time, shard: ShardId, call: u64) {
        let one = self.at_mut(shard);
        one.state = State::Listing;
        one.checked_in = call;
        one.kept.check_at = now.plus_us(ROUND_US / 2);
        self.steps.push_back((shard, Step::List));
    }

    fn take(&mut self, shard: ShardId, is_expected: bool) {
        self.at_mut(shard).state = State::Taking { is_expected };
        self.steps.push_back((shard, Step::Take));
    }

    fn drain(&mut self, now: Time, shard: ShardId, reading: &mut ReadingAll) {
        self.at_mut(shard).state = State::Draining {
            since: now,
            until: None,
        };
        reading.stop(shard);
    }

    fn release_if_drained(
        &mut self,
        now: Time,
        shard: ShardId,
        calls: &Calls,
        reading: &ReadingAll,
    ) {
        let State::Draining { since, mut until } = self.at(shard).state else {
            return;
        };
        if calls.waiting > 0 || calls.last_read > since {
            until.get_or_insert(now.plus_us(LEASE_US));
        }
        let held = reading
            .delivery
            .get(shard)
            .expect("a shard is held until its release");
        let is_late = self.is_leaving || until.is_some_and(|at| at <= now);
        if held.done().is_none() && (is_late || held.uncommitted().is_none()) {
            self.at_mut(shard).state = State::Releasing;
            self.steps.push_back((shard, Step::Release(held.holder())));
        } else {
            self.at_mut(shard).state = State::Draining { since, until };
        }
    }
}
