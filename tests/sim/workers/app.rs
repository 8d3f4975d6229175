//! One application with the real reader. It uses and cancels every read call.

use super::account::{self, Account, HOLDERS};
use super::handler::{Handler, RETRY_US, Record};
use super::line::{Line, addresses};
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::rng::Rng;
use crate::set::world::World;
use millrace::client::consuming::{Consuming, Exchange, Outcome, Plan, Ready, Saved};
use millrace::client::{Event, Failure, Notice, RecordBatch, Scope, Session};
use millrace::types::{Offset, ShardId, Time};
use std::collections::{BTreeMap, BTreeSet};

/// The clients' clocks at the start of a run.
const CLOCK_US: u64 = 1 << 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Habit {
    /// It says `done` or commits after each call.
    Sound,
    /// Now and then its handler fails within a list, and it rewinds.
    Rewinds,
    /// It says `done` for each record, and pauses the shard of one that fails.
    Pauses,
    /// Its handlers run side by side, and each says `handled` or pauses its shard.
    SideBySide,
    NeverCommits,
    /// It makes no call after its first records.
    Hangs,
    /// Each call is a request to a gateway, whose answer may be lost.
    Http,
}

#[derive(Clone, Debug)]
enum Doing {
    Connecting,
    Starting,
    /// The gateway works on its request.
    Exchanging,
    /// With the committed ends and the time at its start.
    Calling(Vec<u64>, u64),
    /// With the branch in which the records were read.
    Handling(Vec<Record>, u32),
    /// It also waits for room for more handlers, and for all of them before it leaves.
    Sleeping,
    Committing(u64),
    Closing,
    Gone,
}

pub struct App {
    pub number: u64,
    pub habit: Habit,
    pub plan: Plan,
    pub line: Line,
    pub handler: Handler,
    /// The whole process stands still until then.
    pub paused_until_us: u64,
    /// It ends at this time: cleanly, or killed.
    pub ends: Option<(u64, bool)>,
    session: Consuming,
    doing: Doing,
    /// When it is through with what it does, or cancels its call.
    until_us: u64,
    /// The next offset of each shard, while no rewind or handover intervenes.
    next: BTreeMap<ShardId, u64>,
    /// When a call last ended without being cancelled.
    answered_us: u64,
    /// The committed ends at the first call since the last end.
    first_ends: Option<Vec<u64>>,
    /// How often it has heard the end.
    pub ends_heard: u64,
    /// A tenth of the gateway's answers do not arrive.
    pub loses_answers: bool,
    token: Vec<u8>,
    exchange: Option<Exchange>,
    /// A call has returned an error, so its loop ends.
    error: Option<(ShardId, Failure)>,
    rng: Rng,
}

impl App {
    pub fn new(world: &mut World, number: u64, habit: Habit, mut plan: Plan) -> App {
        let (mut rng, mut line, mut token) = (world.rng.fork(), Line::default(), Vec::new());
        line.latency_us = *rng.pick(&[100, 2_000, 20_000]);
        plan.is_sparing = habit == Habit::Http;
        if habit == Habit::Http {
            // A client of the gateway cannot choose it.
            plan.options.max_bytes = 1 << 20;
        }
        Saved::new(number * HOLDERS, world.options.shards).write(&mut token);
        App {
            session: Consuming::new(addresses(world), Scope::Default, plan.clone()),
            number,
            habit,
            plan,
            line,
            handler: Handler::new(*rng.pick(&[10, 2_000, 20_000])),
            paused_until_us: 0,
            ends: None,
            doing: Doing::Connecting,
            until_us: u64::MAX,
            next: BTreeMap::new(),
            answered_us: world.now_us,
            first_ends: None,
            ends_heard: 0,
            loses_answers: true,
            token,
            exchange: None,
            error: None,
            rng,
        }
    }

    /// Lets a new application connect to this site of a star instead.
    pub fn connect_to(&mut self, world: &World, site: usize) {
        let seeds = world.entries(site).into_iter().map(|it| it.address);
        self.session = Consuming::new(seeds.collect(), Scope::Default, self.plan.clone());
        self.line.sees_star = true;
    }

    /// Whether it has got every record below these ends of the shards that it reads.
    pub fn has_read(&self, ends: &[u64]) -> bool {
        let next = |shard: &ShardId| self.next.get(shard).copied().unwrap_or(0);
        let shards = self.session.shards();
        shards.iter().all(|it| next(it) >= ends[usize::from(it.0)])
    }

    pub fn is_gone(&self) -> bool {
        matches!(self.doing, Doing::Gone)
    }

    /// When its running handlers and its sleep end.
    pub fn busy_until_us(&self) -> u64 {
        let own = matches!(self.doing, Doing::Handling(..)).then_some(self.until_us);
        own.max(self.handler.last_end_us()).unwrap_or(0)
    }

    pub fn wake_us(&self) -> u64 {
        let timer = self
            .session
            .poll_timeout()
            .map(|it| it.0.saturating_sub(CLOCK_US));
        let kill = self.ends.filter(|(_, is_clean)| !is_clean).map(|it| it.0);
        let times = [timer, kill, self.line.next_at(), self.handler.next_end_us()]
            .into_iter()
            .flatten();
        times
            .fold(self.until_us, u64::min)
            .max(self.paused_until_us)
    }

    /// After a pause, the application may run before its reader's tasks do.
    pub fn step(&mut self, world: &mut World, account: &mut Account) -> Checked {
        let now = Time(CLOCK_US + world.now_us);
        while self.act(world, account, now)? {}
        while let Some(event) = self.line.pop(world) {
            self.session.handle(now, event);
        }
        if self.session.poll_timeout().is_some_and(|at| at <= now) {
            self.session.handle(now, Event::Tick);
        }
        while self.act(world, account, now)? {}
        while let Some(action) = self.session.poll_action() {
            self.line.carry_out(world, action);
        }
        if let Some((shard, failure)) = self.error.take() {
            let text = format!(
                "application {} fails in shard {shard}: {failure:?}",
                self.number
            );
            world.note(format_args!("{text}"));
            let is_explained =
                account.explains(world, shard.0.into(), &failure, self.plan.skip_missed);
            ensure(is_explained, Name::ReadWrong, || text)?;
            world.report.count("ended_with_error", 1);
            // Only a library hands its shards back.
            self.ends = Some((world.now_us, self.habit != Habit::Http));
        }
        if self.is_gone() {
            world.note(format_args!("application {} has ended", self.number));
            self.line.reset(world);
        }
        let most = 16
            * world
                .options
                .max_batch_bytes
                .max(self.plan.options.max_bytes as usize);
        ensure(
            self.session.queued_bytes() <= most,
            Name::MemoryUnbounded,
            || {
                format!(
                    "application {} has fetched {} bytes",
                    self.number,
                    self.session.queued_bytes()
                )
            },
        )
    }

    /// Returns whether it has gone on to something else.
    fn act(
        &mut self,
        world: &mut World,
        account: &mut Account,
        now: Time,
    ) -> Result<bool, Verdict> {
        let (now_us, is_due) = (world.now_us, world.now_us >= self.until_us);
        self.end_handlers(account, now);
        (self.doing, self.until_us) = match self.doing.clone() {
            Doing::Gone => return Ok(false),
            _ if self
                .ends
                .is_some_and(|(at, is_clean)| at <= now_us && !is_clean) =>
            {
                (Doing::Gone, u64::MAX)
            }
            Doing::Connecting if self.session.cluster().is_some() && self.habit == Habit::Http => {
                self.next_call(world, now)
            }
            Doing::Connecting if self.session.cluster().is_some() => {
                self.session.start(now, self.number * HOLDERS).unwrap();
                (Doing::Starting, u64::MAX)
            }
            Doing::Starting if self.session.poll_started(now).is_some() => {
                self.next_call(world, now)
            }
            Doing::Exchanging => match self.answer(world, account, now)? {
                Some(records) => self.handle(account, now_us, records),
                None => return Ok(false),
            },
            Doing::Calling(ends, since_us) => {
                match self.poll(world, account, now, &ends, since_us)? {
                    Some(records) => self.handle(account, now_us, records),
                    None => return Ok(false),
                }
            }
            Doing::Handling(records, branch) if is_due => {
                self.report(account, now, &records, branch)
            }
            Doing::Sleeping if is_due || self.until_us == u64::MAX => {
                let is_idle = self.handler.next_end_us().is_none();
                if !self.handler.has_room() || self.leaves(world) && !is_idle {
                    self.until_us = u64::MAX;
                    return Ok(false);
                }
                self.next_call(world, now)
            }
            Doing::Committing(ticket) if let Some(outcome) = self.session.poll_commit(ticket) => {
                ensure(outcome.is_ok() || !account.is_clean, Name::Stuck, || {
                    format!("a commit: {outcome:?}")
                })?;
                self.session.end_commit(now, ticket);
                self.next_call(world, now)
            }
            Doing::Closing if self.session.poll_closed().is_some() => (Doing::Gone, u64::MAX),
            _ => return Ok(false),
        };
        Ok(true)
    }

    fn leaves(&self, world: &World) -> bool {
        self.error.is_some() || self.ends.is_some_and(|(at, _)| at <= world.now_us)
    }

    fn next_call(&mut self, world: &World, now: Time) -> (Doing, u64) {
        let leaves = self.leaves(world);
        if self.habit == Habit::Http {
            let mut plan = self.plan.clone();
            (plan.saved, plan.only_renews) = (Saved::read(&self.token), leaves);
            self.session.replan(now, plan);
            self.session.start(now, self.rng.next_u64()).unwrap();
        }
        if leaves {
            self.session.close(now, true);
            return (Doing::Closing, u64::MAX);
        }
        if self.habit == Habit::Http {
            let wait_us = *self.rng.pick(&[0, 2_000_000, 2_000_000]);
            self.exchange = Some(Exchange::new(now, wait_us));
            return (Doing::Exchanging, u64::MAX);
        }
        self.call(world, now)
    }

    fn call(&mut self, world: &World, now: Time) -> (Doing, u64) {
        self.session.begin_call(now, false);
        let longest_us = if self.plan.options.follow {
            2_000_000
        } else {
            30_000_000
        };
        let patience_us = *self
            .rng
            .pick(&[self.line.latency_us, longest_us, longest_us]);
        let mut ends = account::ends(world);
        if self.plan.to_current_end {
            ends = self.first_ends.get_or_insert(ends).clone();
        }
        (
            Doing::Calling(ends, world.now_us),
            world.now_us + patience_us,
        )
    }

    /// The records of the call, once it has ended.
    fn poll(
        &mut self,
        world: &mut World,
        account: &mut Account,
        now: Time,
        ends: &[u64],
        since_us: u64,
    ) -> Result<Option<Vec<(ShardId, Offset)>>, Verdict> {
        // The recipes for failing handlers call `receive`.
        let kind = since_us % 3 * u64::from(account.always_fail.is_empty());
        let ready = self.session.poll(now, kind == 0);
        let notices = self.session.take_notices();
        self.hear(world, account, notices)?;
        let mut records = Vec::new();
        let is_answered = ready.is_some();
        match ready {
            None if world.now_us < self.until_us => return Ok(None),
            None => world.report.count("cancelled_call", 1),
            Some(Ready::Records) => records = self.take(now, kind),
            Some(Ready::End) => self.check_end(world, account, ends)?,
            Some(Ready::Failed(_, Failure::NotTaken { .. } | Failure::Unknown))
                if !account.is_clean => {}
            Some(Ready::Failed(shard, failure)) => self.error = Some((shard, failure)),
            Some(other) => unreachable!("{other:?}"),
        }
        self.check_given(account, &records)?;
        if is_answered {
            self.answered_us = world.now_us;
        }
        self.session.end_call(now);
        Ok(Some(records))
    }

    /// The records of the gateway's answer, once it is due.
    fn answer(
        &mut self,
        world: &mut World,
        account: &mut Account,
        now: Time,
    ) -> Result<Option<Vec<Record>>, Verdict> {
        let mut exchange = self.exchange.take().expect("a request runs");
        if let Some(until) = exchange.poll(&mut self.session, now, true) {
            (self.exchange, self.until_us) = (Some(exchange), until.0 - CLOCK_US);
            return Ok(None);
        }
        let list = exchange
            .give(&mut self.session, now, 1 << 20)
            .unwrap_or_default();
        let records = Vec::from_iter(list.iter().map(|(shard, offset, _)| (shard, offset)));
        self.check_given(account, &records)?;
        let reply = exchange.finish(&mut self.session, now);
        self.session.rest(now);
        self.hear(world, account, reply.notices)?;
        if reply.is_refused {
            self.error = reply.failure;
        } else if self.rng.below(10) == 0 && self.loses_answers {
            world.report.count("lost_answer", 1);
            return Ok(Some(Vec::new()));
        } else {
            self.token.clear();
            reply.saved.expect("it has read").write(&mut self.token);
        }
        Ok(Some(records))
    }

    fn hear(&mut self, world: &mut World, account: &mut Account, notices: Vec<Notice>) -> Checked {
        for notice in notices {
            ensure(!account.is_clean, Name::Stuck, || notice.to_string())?;
            world.note(format_args!("application {}: {notice}", self.number));
            if let Notice::Unhandled(shard, _) = notice {
                account.called_stuck.insert(shard.0.into());
            }
            if let Notice::Missed(shard, records) = notice {
                self.next.entry(shard).and_modify(|it| *it += records);
                account.missed(shard.0.into(), records * u64::from(self.plan.is_group));
                world.report.count("missed", 1);
            }
        }
        Ok(())
    }

    fn take(&mut self, now: Time, kind: u64) -> Vec<(ShardId, Offset)> {
        let place = |batch: &RecordBatch, offset, _: millrace::wire::record::Record<'_>| {
            (batch.shard, offset)
        };
        match kind {
            0 => self
                .session
                .give_list(now, None)
                .unwrap()
                .iter()
                .map(|(shard, offset, _)| (shard, offset))
                .collect(),
            1 => {
                let batch = self
                    .session
                    .give_batch(now, *self.rng.pick(&[2, u64::MAX]))
                    .unwrap();
                batch
                    .records()
                    .map(|(offset, _)| (batch.shard, offset))
                    .collect()
            }
            _ => [
                self.session.give_record(now, place),
                self.session.give_record_quickly(|| now, place),
            ]
            .into_iter()
            .flatten()
            .collect(),
        }
    }

    /// Order within a shard. A worker may go back to its cursor, or on from it.
    fn check_given(&mut self, account: &Account, records: &[(ShardId, Offset)]) -> Checked {
        let own = self.session.shards();
        for (index, &(shard, Offset(offset))) in records.iter().enumerate() {
            let expected = self.next.insert(shard, offset + 1);
            let is_first = !records[..index].iter().rev().any(|it| it.0 == shard);
            let skips_handled = |from| {
                self.habit == Habit::SideBySide
                    && from < offset
                    && account.are_handled(shard.0.into(), from..offset)
            };
            let is_in_order = expected.is_none_or(|it| it == offset || skips_handled(it))
                || self.plan.is_group && is_first;
            ensure(is_in_order && own.contains(&shard), Name::Reordered, || {
                format!(
                    "application {} reads {own:?}, and gets {shard}:{offset} for {expected:?}",
                    self.number
                )
            })?;
            if self.plan.is_group {
                account.given(self.number, shard.0.into(), offset)?;
            }
        }
        Ok(())
    }

    /// Each shard was read to its end, is committed there, or has a holder that lives.
    fn check_end(&mut self, world: &mut World, account: &Account, ends: &[u64]) -> Checked {
        (self.first_ends, self.ends_heard) = (None, self.ends_heard + 1);
        world.report.count("end_of_read", 1);
        for (shard, end) in ends
            .iter()
            .enumerate()
            .filter(|(it, _)| self.plan.is_all || *it == 0)
        {
            let next = self.next.get(&ShardId(shard as u16)).copied().unwrap_or(0);
            let is_read = next.max(account::log_start(world, shard)) >= *end;
            let has_other =
                account.had_other_holder(shard, self.number, self.answered_us + 10_000_000);
            ensure(
                is_read || self.plan.is_group && (account.cursor(shard) >= *end || has_other),
                Name::ReadWrong,
                || {
                    format!(
                        "application {} hears the end at {shard}:{next}, not {end}",
                        self.number
                    )
                },
            )?;
        }
        Ok(())
    }

    /// Begins the work on a call's records.
    fn handle(&mut self, account: &Account, now_us: u64, records: Vec<Record>) -> (Doing, u64) {
        let work_us = match self.habit {
            _ if records.is_empty() => self.rng.between(1_000, 300_000),
            Habit::Hangs => 25_000_000,
            Habit::SideBySide => {
                self.handler.start(&mut self.rng, account, now_us, &records);
                return (Doing::Sleeping, now_us);
            }
            _ => self.handler.work_us * records.len() as u64,
        };
        let until_us = now_us + work_us + self.handler.sleep_us;
        (Doing::Handling(records, account.branch), until_us)
    }

    fn note(&mut self, outcome: Outcome) {
        self.error = self.error.take().or(outcome.err());
    }

    /// Reports the handlers that have run side by side, and have ended.
    fn end_handlers(&mut self, account: &mut Account, now: Time) {
        while let Some((record, branch)) = self.handler.pop_ended(now.0 - CLOCK_US) {
            if self.handler.fails(&mut self.rng, account, record) {
                self.session.pause(now, record.0, RETRY_US / 10).unwrap();
            } else {
                account.handled(record, branch);
                let outcome = self.session.handled(now, record.0, record.1).unwrap();
                self.note(outcome);
            }
        }
    }

    /// Tells the reader what was handled.
    fn report(
        &mut self,
        account: &mut Account,
        now: Time,
        records: &[Record],
        branch: u32,
    ) -> (Doing, u64) {
        let goes_on = (Doing::Sleeping, now.0 - CLOCK_US);
        if !self.plan.is_group || matches!(self.habit, Habit::NeverCommits | Habit::SideBySide) {
            return goes_on;
        }
        let fails_at = (self.habit == Habit::Rewinds && self.rng.below(4) == 0)
            .then(|| self.rng.index(records.len() + 1));
        let says_each =
            fails_at.is_some() || self.habit == Habit::Pauses || !account.always_fail.is_empty();
        let mut paused = BTreeSet::new();
        for (index, record) in records.iter().copied().enumerate() {
            if paused.contains(&record.0) {
                continue;
            }
            let fails = self.handler.fails(&mut self.rng, account, record);
            if fails && self.habit == Habit::Pauses {
                self.session.pause(now, record.0, RETRY_US).unwrap();
                paused.insert(record.0);
            } else if fails || fails_at == Some(index) {
                self.session.rewind(now);
                return (Doing::Sleeping, goes_on.1 + RETRY_US * u64::from(fails));
            } else {
                account.handled(record, branch);
                if says_each {
                    let outcome = self.session.done(now, Some(record)).unwrap();
                    self.note(outcome);
                }
            }
        }
        if says_each || self.habit == Habit::Http {
            return goes_on;
        }
        if self.rng.below(4) == 0 {
            let ticket = self.session.commit(now, None).expect("it has a cursor");
            return (Doing::Committing(ticket), u64::MAX);
        }
        let outcome = self.session.done(now, None).unwrap();
        self.note(outcome);
        goes_on
    }
}
