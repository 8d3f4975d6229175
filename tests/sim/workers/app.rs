//! One application with the real reader. It uses and cancels every read call.

use super::account::{self, Account, HOLDERS};
use super::line::{Line, address};
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::rng::Rng;
use crate::set::world::World;
use millrace::client::consuming::{Consuming, Plan, Ready, Saved};
use millrace::client::{Event, Failure, Notice, RecordBatch, Scope, Session};
use millrace::types::{Offset, ShardId, Time};
use std::collections::BTreeMap;

/// The clients' clocks at the start of a run.
const CLOCK_US: u64 = 1 << 50;
/// The gateway waits this long for commits and checks.
const SETTLE_US: u64 = 500_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Habit {
    /// It says `done` or commits after each call.
    Sound,
    /// Now and then its handler fails within a list, and it rewinds.
    Rewinds,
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
    Settling,
    /// With the committed ends and the time at its start.
    Calling(Vec<u64>, u64),
    Handling(Vec<(ShardId, Offset)>),
    Committing(u64),
    Closing,
    Gone,
}

pub struct App {
    pub number: u64,
    pub habit: Habit,
    pub plan: Plan,
    pub line: Line,
    /// The handler's time for each record.
    pub work_us: u64,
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
    token: Vec<u8>,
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
            session: Consuming::new(
                world.machines().map(address).collect(),
                Scope::Default,
                plan.clone(),
            ),
            number,
            habit,
            plan,
            line,
            work_us: *rng.pick(&[10, 2_000, 20_000]),
            paused_until_us: 0,
            ends: None,
            doing: Doing::Connecting,
            until_us: u64::MAX,
            next: BTreeMap::new(),
            answered_us: world.now_us,
            token,
            rng,
        }
    }

    pub fn is_gone(&self) -> bool {
        matches!(self.doing, Doing::Gone)
    }

    pub fn wake_us(&self) -> u64 {
        let timer = self
            .session
            .poll_timeout()
            .map(|it| it.0.saturating_sub(CLOCK_US));
        let kill = self.ends.filter(|(_, is_clean)| !is_clean).map(|it| it.0);
        let times = [timer, kill, self.line.next_at()].into_iter().flatten();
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
            Doing::Settling if is_due || self.session.is_settled() => self.call(world, now),
            Doing::Calling(ends, since_us) => {
                let Some(records) = self.poll(world, account, now, &ends, since_us)? else {
                    return Ok(false);
                };
                let hangs = self.habit == Habit::Hangs && !records.is_empty();
                let work_us = if records.is_empty() {
                    self.rng.between(1_000, 300_000)
                } else {
                    self.work_us * records.len() as u64
                };
                (
                    Doing::Handling(records),
                    now_us + if hangs { 25_000_000 } else { work_us },
                )
            }
            Doing::Handling(records) if is_due => match self.report(account, now, &records) {
                Some(ticket) => (Doing::Committing(ticket), u64::MAX),
                None => self.next_call(world, now),
            },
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

    fn next_call(&mut self, world: &World, now: Time) -> (Doing, u64) {
        let leaves = self.ends.is_some_and(|(at, _)| at <= world.now_us);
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
            return (Doing::Settling, world.now_us + SETTLE_US);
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
        (
            Doing::Calling(account::ends(world), world.now_us),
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
        let (is_http, kind) = (self.habit == Habit::Http, since_us % 3);
        let ready = self.session.poll(now, is_http || kind == 0);
        for notice in self.session.take_notices() {
            ensure(!account.is_clean, Name::Stuck, || notice.to_string())?;
            world.note(format_args!("application {}: {notice}", self.number));
            if let Notice::Missed(shard, records) = notice {
                self.next.entry(shard).and_modify(|it| *it += records);
                account.missed(shard.0.into(), records * u64::from(self.plan.is_group));
                world.report.count("missed", 1);
            }
        }
        let mut records = Vec::new();
        let is_answered = ready.is_some();
        match ready {
            _ if is_http && self.session.has_changed() => {}
            None if world.now_us < self.until_us => return Ok(None),
            None => world.report.count("cancelled_call", 1),
            Some(Ready::Records) => records = self.take(now, if is_http { 0 } else { kind }),
            Some(Ready::End) => self.check_end(world, account, ends)?,
            Some(Ready::Failed(_, Failure::NotTaken { .. } | Failure::Unknown))
                if !account.is_clean => {}
            Some(other) => ensure(false, Name::ReadWrong, || {
                format!("application {}: {other:?}", self.number)
            })?,
        }
        self.check_given(account, &records)?;
        if is_answered {
            self.answered_us = world.now_us;
        }
        self.session.end_call(now);
        if is_http {
            let saved = self.session.save(now).expect("it is a worker");
            self.session.rest(now);
            if self.rng.below(10) == 0 {
                world.report.count("lost_answer", 1);
                return Ok(Some(Vec::new()));
            }
            self.token.clear();
            saved.write(&mut self.token);
        }
        Ok(Some(records))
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
            let is_in_order =
                expected.is_none_or(|it| it == offset) || self.plan.is_group && is_first;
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
    fn check_end(&self, world: &mut World, account: &Account, ends: &[u64]) -> Checked {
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

    /// Tells the reader what was handled. Returns the ticket of a commit.
    fn report(
        &mut self,
        account: &mut Account,
        now: Time,
        mut records: &[(ShardId, Offset)],
    ) -> Option<u64> {
        if !self.plan.is_group || self.habit == Habit::NeverCommits {
            return None;
        }
        let fails = self.habit == Habit::Rewinds && self.rng.below(4) == 0;
        if fails {
            records = &records[..self.rng.index(records.len() + 1)];
        }
        records
            .iter()
            .for_each(|(shard, offset)| account.handled(shard.0.into(), offset.0));
        if fails {
            records
                .iter()
                .for_each(|it| self.session.done(now, Some(*it)).unwrap().unwrap());
            self.session.rewind(now);
        } else if self.habit != Habit::Http && self.rng.below(4) == 0 {
            return self.session.commit(now, None).ok();
        } else if self.habit != Habit::Http {
            self.session.done(now, None).unwrap().unwrap();
        }
        None
    }
}
