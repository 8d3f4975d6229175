//! Plots in which the applications are the trouble: their handlers fail, are slow, or run side by
//! side, or their shards lose records.
//!
//! Each of the manual's loops must make progress on every sound shard, or end with an error. A
//! supervisor then restarts it.

use super::app::Habit;
use super::{Group, SECOND, Tune, account, as_drawn, may_trim, trim};
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::runs::report::Report;
use crate::scenarios::Traced;
use crate::star::operator::Operator;
use millrace::client::consuming::Plan;
use millrace::types::{Offset, ShardId};

/// The loops that survive a failing handler.
const RETRYING: [Habit; 3] = [Habit::SideBySide, Habit::Rewinds, Habit::Pauses];

pub fn run(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let plot = seed % 6;
    let sites: &[usize] = if plot == 3 { &[3, 3] } else { &[3] };
    let tune: Tune = match plot {
        // This plot lasts longest, and each shard lengthens it.
        1 => |it, _| (it.shards, it.clients) = (2, 2),
        2 => trim,
        4 => may_trim,
        _ => as_drawn,
    };
    let mut it = Group::new(seed, sites, tune, trace)?;
    it.sound = &[Habit::SideBySide, Habit::Pauses, Habit::Http];
    match plot {
        0 => it.fail_for_ever()?,
        1 => it.slow_down()?,
        2 => it.fall_behind_retention()?,
        3 => it = it.lose_the_primary()?,
        4 => it.suffer_all_faults()?,
        _ => it.join_and_leave()?,
    }
    it.account.always_fail.clear();
    it.account.take_long_us.clear();
    it.come_to_rest()?;
    Ok(it.world.finish())
}

/// A short window, or one that no run fills.
pub fn draw_window(plan: &mut Plan, number: u64) {
    plan.window_records = [2, 40, plan.window_records][number as usize % 3];
}

impl Group {
    fn cursors(&self) -> Vec<u64> {
        Vec::from_iter(self.world.shards().map(|it| self.account.cursor(it)))
    }

    /// The record that this shard gets next.
    fn next_record(&self, shard: usize) -> (ShardId, Offset) {
        let end = account::ends(&self.world)[shard];
        (ShardId(shard as u16), Offset(end))
    }

    /// The cursors of these shards must reach the present ends. A supervisor restarts an
    /// application that has ended, as its error advises.
    fn catch_up(&mut self, shards: &[usize], within_us: u64) -> Checked {
        let (ends, until_us) = (account::ends(&self.world), self.world.now_us + within_us);
        let count = self.apps.len();
        while let Some(shard) = shards.iter().find(|it| self.cursors()[**it] < ends[**it]) {
            ensure(self.world.now_us < until_us, Name::Stuck, || {
                format!(
                    "shard {shard} waits: the group is at {:?} of {ends:?}",
                    self.cursors()
                )
            })?;
            self.pass(SECOND)?;
            (self.apps.len()..count).for_each(|_| self.add_sound());
        }
        Ok(())
    }

    /// Some records fail once, one or two always, and one may take minutes.
    fn fail_for_ever(&mut self) -> Checked {
        let habit = *self.world.rng.pick(&RETRYING);
        for _ in 0..self.world.rng.between(1, 2) {
            let handler = &mut self.add(habit, |_| {}).handler;
            handler.fails_once_percent = 4 * u32::from(habit == Habit::SideBySide);
        }
        self.pass(5 * SECOND)?;
        let mut sound = Vec::from_iter(self.world.shards());
        for _ in 0..self.world.rng.between(1, 2).min(sound.len() as u64 - 1) {
            let shard = sound.swap_remove(self.world.rng.index(sound.len()));
            let record = self.next_record(shard);
            if habit == Habit::SideBySide && self.world.rng.flip() {
                self.account.take_long_us.insert(record, 70 * SECOND);
            } else {
                self.account.always_fail.insert(record);
            }
        }
        for _ in 0..4 {
            for app in &mut self.apps {
                app.handler.work_us = *self.world.rng.pick(&[10, 2_000, 20_000]);
            }
            self.pass(10 * SECOND)?;
            self.catch_up(&sound, 20 * SECOND)?;
        }
        self.world.report.count("failing_handler", 1);
        Ok(())
    }

    /// Quick workers begin to take longer than a lease, or than `max_idle`: for each record, or
    /// between all calls. With a lease that is long enough, they repeat nothing.
    fn slow_down(&mut self) -> Checked {
        let rng = &mut self.world.rng;
        let (kind, slow_s) = (rng.below(4), *rng.pick(&[12, 12, 12, 12, 18, 18, 25, 70]));
        self.account.is_clean = kind == 0;
        for _ in 0..rng.between(2, 3) {
            let habit = if kind == 3 { Habit::Sound } else { Habit::Http };
            self.add(habit, |it| {
                it.max_records = Some(1);
                it.lease_s = (kind == 0).then_some(slow_s as u32 + 5);
            });
            self.pass_up_to(3 * SECOND)?;
        }
        // The clients leave a backlog.
        self.apps
            .iter_mut()
            .for_each(|it| it.handler.work_us = SECOND);
        self.pass(6 * SECOND)?;
        self.world.clients_active = false;
        for app in &mut self.apps {
            let sleeps = u64::from(kind == 2);
            app.handler.work_us = (1 - sleeps) * slow_s * SECOND;
            app.handler.sleep_us = sleeps * slow_s * SECOND;
            // The workers must not come back in step.
            app.handler.sleep_us += self.world.rng.below(slow_s * SECOND / 4).min(3 * SECOND);
        }
        // A lease must grow, and a worker serves its shards in turns.
        let turns = 12 + 6 * self.world.options.shards as u64;
        let (before, until_us) = (
            self.cursors(),
            self.world.now_us + turns * (slow_s + 5) * SECOND,
        );
        let ends = account::ends(&self.world);
        let waits =
            |it: &Group, shard: usize| it.cursors()[shard] < ends[shard].min(before[shard] + 2);
        while let Some(shard) = self.world.shards().find(|shard| waits(self, *shard)) {
            ensure(self.world.now_us < until_us, Name::Stuck, || {
                format!(
                    "slow workers commit too little of shard {shard}: {:?}",
                    self.cursors()
                )
            })?;
            self.pass(5 * SECOND)?;
        }
        self.world.report.count("slow_handler", 1);
        Ok(())
    }

    /// It asks so seldom that each sound shard has records for each request.
    fn add_busy_http(&mut self, skips: bool) {
        let tune = |it: &mut Plan| (it.skip_missed, it.max_records) = (skips, Some(1_000));
        self.add(Habit::Http, tune).handler.sleep_us = 2 * SECOND;
    }

    /// Retention overtakes one shard, while the others have records for every request.
    fn fall_behind_retention(&mut self) -> Checked {
        self.add(Habit::Pauses, |it| it.skip_missed = false);
        self.pass(3 * SECOND)?;
        let record = self.next_record(0);
        self.account.always_fail.insert(record);
        let until_us = self.world.now_us + 300 * SECOND;
        while !self.apps.is_empty() {
            ensure(self.world.now_us < until_us, Name::Stuck, || {
                "the worker never hears that retention has overtaken it".to_owned()
            })?;
            self.pass(SECOND)?;
        }
        self.account.always_fail.clear();
        self.add_busy_http(false);
        self.catch_up(&Vec::from_iter(self.world.shards()), 60 * SECOND)
    }

    /// A secondary is promoted that lacks records of one shard, which the group has read.
    fn lose_the_primary(mut self) -> Result<Group, Verdict> {
        self.add_busy_http(true);
        (0..self.world.rng.below(2)).for_each(|_| self.add_sound());
        self.pass(15 * SECOND)?;
        let shard = self.world.rng.index(self.world.options.shards);
        self.world.isolate(&self.world.set(1, shard), true);
        self.pass_up_to(8 * SECOND)?;
        self.world.crash_machines(self.world.machines_of(0), true);
        self.world.sites[0].is_attended = false;
        self.pass(10 * SECOND)?;
        self.world.isolate(&self.world.set(1, shard), false);
        let mut operator = Operator::new(self.world);
        self.account.fork(&operator.world, 1);
        operator.force(1)?;
        operator.wait("leaders", Operator::is_writable)?;
        self.world = operator.world;
        self.world.checker.go_on_with(self.world.version().branch());
        for app in &mut self.apps {
            app.line.reset(&mut self.world);
        }
        self.account.read_blocks(&self.world)?;
        for _ in 0..2 {
            self.catch_up(&Vec::from_iter(self.world.shards()), 60 * SECOND)?;
        }
        Ok(self)
    }
}

#[test]
fn http_workers_that_always_ask_rarely_make_progress() {
    let script = |seed, trace| {
        let mut it = Group::new(seed, &[3], as_drawn, trace)?;
        it.pass(8 * SECOND)?;
        it.world.clients_active = false;
        let every_us = *it.world.rng.pick(&[11, 15, 23, 23, 31, 45, 70]) * SECOND;
        let (workers, began_us) = (it.world.rng.between(2, 3), it.world.now_us);
        for _ in 0..workers {
            let app = it.add(Habit::Http, |_| {});
            (app.handler.work_us, app.handler.sleep_us) = (10, every_us);
            app.loses_answers = false;
            match it.world.rng.flip() {
                true => it.pass(every_us / workers)?,
                false => it.pass_up_to(every_us)?,
            }
        }
        // A worker takes the shards, takes them back with a longer lease, reads, and commits.
        for (rounds, least) in [(4, 1), (12, 6)] {
            it.pass(began_us + rounds * every_us + 5 * SECOND - it.world.now_us)?;
            let committed: u64 = it.cursors().iter().sum();
            ensure(committed >= least, Name::Stuck, || {
                format!("{workers} workers, every {every_us} us: {:?}", it.cursors())
            })?;
        }
        Ok(it.world.finish())
    };
    crate::runs::runs_exactly(script, "rare_workers", 24);
}

#[test]
fn a_shard_behind_a_record_that_keeps_failing_does_not_wait_in_silence() {
    let script = |seed, trace| {
        let mut it = Group::new(seed, &[3], as_drawn, trace)?;
        it.add(Habit::SideBySide, |it| it.window_records = 10);
        it.pass(3 * SECOND)?;
        it.account.always_fail.insert(it.next_record(0));
        it.pass(45 * SECOND)?;
        ensure(it.account.called_stuck == [0].into(), Name::Stuck, || {
            format!("notices name the shards {:?}", it.account.called_stuck)
        })?;
        Ok(it.world.finish())
    };
    crate::runs::runs_exactly(script, "stuck_in_silence", 2);
}
