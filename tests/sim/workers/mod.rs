//! Applications with the real reader, against the shards of a set.
//!
//! A seed draws one of three plots: workers that join and leave cleanly, sound workers beside
//! failing ones, or all kinds amid faults and retention. Then only sound workers stay. They must
//! handle every record, share the shards evenly, and move none again.
//!
//! `handlers.rs` and `ends.rs` have more plots. `app.rs` is one application, `handler.rs` its work,
//! `line.rs` its network, and `account.rs` the checker.

mod account;
mod app;
mod ends;
mod handler;
pub mod handlers;
pub mod line;

use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::disk_options::DiskOptions;
use crate::parts::rng::Rng;
use crate::runs::report::Report;
use crate::scenarios::Traced;
use crate::set::options::{Fault, Options};
use crate::set::world::World;
use crate::star::operator::Operator;
use account::Account;
use app::{App, Habit};
use millrace::client::Begin;
use millrace::client::consuming::Plan;
use millrace::types::ShardId;
use millrace::wire::cursors;

const SECOND: u64 = 1_000_000;
const SOUND: [Habit; 4] = [Habit::Sound, Habit::Sound, Habit::Rewinds, Habit::Http];

pub fn run(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut it = Group::new(
        seed,
        &[3],
        if seed % 3 == 2 { may_trim } else { as_drawn },
        trace,
    )?;
    match seed % 3 {
        0 => it.join_and_leave()?,
        1 => it.fail_beside_sound_workers()?,
        _ => it.suffer_all_faults()?,
    }
    it.come_to_rest()?;
    Ok(it.world.finish())
}

type Tune = fn(&mut Options, &mut Rng);

fn as_drawn(_: &mut Options, _: &mut Rng) {}

fn trim(options: &mut Options, _: &mut Rng) {
    options.disk = DiskOptions::sound(64 << 10);
    options.retention.trim_bytes = Some(128 << 10);
}

fn may_trim(options: &mut Options, rng: &mut Rng) {
    if rng.flip() {
        trim(options, rng);
    }
}

struct Group {
    world: World,
    apps: Vec<App>,
    account: Account,
    added: u64,
    /// The habits of the workers that do nothing wrong.
    sound: &'static [Habit],
}

impl Group {
    fn new(seed: u64, sites: &[usize], tune: Tune, trace: Traced) -> Result<Group, Verdict> {
        let (mut rng, mut options) = (Rng::new(seed), Options::quiet(3));
        options.shards = rng.between(2, 5) as usize;
        options.clients = options.shards;
        options.client_every_us = 600_000;
        options.max_batch_bytes = 2_048;
        options.electing = true;
        options.election_seed = rng.next_u64();
        options.link.heartbeat_us = 250_000;
        options.link.election_timeout_us = SECOND;
        options.link.rpc_timeout_us = 2 * SECOND;
        options.scrub_bytes_per_s = 0;
        options.faults = vec![
            Fault::Kill,
            Fault::Pause,
            Fault::Cut,
            Fault::Promote,
            Fault::PowerLossOfAll,
        ];
        options.fault_every_us = 6 * SECOND;
        tune(&mut options, &mut rng);
        let mut world = World::of_sites(sites, 10_000, options, rng, trace);
        let mut account = Account::default();
        account
            .shards
            .resize_with(world.options.shards, Default::default);
        world.start()?;
        if world.is_star() {
            let mut operator = Operator::new(world);
            operator.apply(&[0, 1])?;
            operator.wait("the mirrors", |it| it.is_complete(1))?;
            world = operator.world;
        }
        world.run_for(8 * SECOND)?;
        Ok(Group {
            world,
            apps: Vec::new(),
            account,
            added: 0,
            sound: &SOUND,
        })
    }

    fn add(&mut self, habit: Habit, tune: impl FnOnce(&mut Plan)) -> &mut App {
        let (mut plan, rng) = (Plan::new(None), &mut self.world.rng);
        (plan.cursor, plan.is_group) = (cursors::Name::new("billing"), true);
        plan.options.follow = true;
        plan.options.max_bytes = *rng.pick(&[1, 2_048, 1 << 20]);
        plan.skip_missed = true;
        plan.max_idle_us = 15 * SECOND;
        if self.account.shards.iter().all(|it| it.cursor.is_some()) {
            plan.begin = rng
                .pick(&[Begin::First, Begin::End, Begin::Time(self.world.now_us)])
                .clone();
        }
        handlers::draw_window(&mut plan, self.world.now_us + self.added);
        tune(&mut plan);
        self.added += 1;
        // The order of the ids decides the ranks.
        let number = rng.between(1, 9) * 1_000 + self.added;
        self.world.note(format_args!(
            "application {number} starts: {habit:?}, follows: {}",
            plan.options.follow
        ));
        self.apps
            .push(App::new(&mut self.world, number, habit, plan));
        self.apps.last_mut().expect("it was just added")
    }

    fn add_sound(&mut self) {
        let habit = *self.world.rng.pick(self.sound);
        let fails = !self.account.is_clean && matches!(habit, Habit::SideBySide | Habit::Pauses);
        self.add(habit, |_| {}).handler.fails_once_percent = 4 * u32::from(fails);
    }

    /// A reader without a cursor, which reads to the end again and again.
    fn add_plain_reader(&mut self) {
        let shard = self.world.rng.flip().then_some(ShardId(0));
        let is_confirmed = self.world.options.shards == 2;
        self.add(Habit::Sound, |plan| {
            *plan = Plan::new(shard);
            (plan.is_confirmed, plan.skip_missed) = (is_confirmed, true);
        });
    }

    fn pass(&mut self, time_us: u64) -> Checked {
        let (world, mut spins) = (&mut self.world, 0);
        let until_us = world.now_us + time_us;
        while world.now_us < until_us {
            let (next_us, before_us) = (
                self.apps.iter().map(App::wake_us).fold(until_us, u64::min),
                world.now_us,
            );
            while world.guest_replies.is_empty() && world.step(next_us)? {}
            self.account.read_blocks(world)?;
            for (to, body, payload) in std::mem::take(&mut world.guest_replies) {
                self.apps
                    .iter_mut()
                    .for_each(|it| it.line.hear(world.now_us, to, &body, &payload));
            }
            for app in &mut self.apps {
                if app.wake_us() <= world.now_us {
                    self.account.lives(app.number, world.now_us);
                    app.step(world, &mut self.account)?;
                }
            }
            self.apps.retain(|it| !it.is_gone());
            spins = if world.now_us == before_us {
                spins + 1
            } else {
                0
            };
            ensure(spins < 1_000, Name::Stuck, || {
                "a reader asks to be woken again and again".to_owned()
            })?;
        }
        Ok(())
    }

    fn pass_up_to(&mut self, most_us: u64) -> Checked {
        let time_us = self.world.rng.between(1, most_us);
        self.pass(time_us)
    }

    fn join_and_leave(&mut self) -> Checked {
        self.account.is_clean = true;
        self.add_plain_reader();
        for _ in 0..10 {
            let which = self.world.rng.index(5);
            match self.apps.get_mut(1 + which) {
                Some(app) => app.ends = Some((0, true)),
                // One record may take it longer than a lease.
                None if which == 3 => {
                    self.add(Habit::Sound, |it| {
                        (it.max_records, it.max_idle_us) = (Some(1), u64::MAX)
                    })
                    .handler
                    .work_us = 3 * SECOND
                }
                None => self.add_sound(),
            }
            self.pass_up_to(6 * SECOND)?;
        }
        Ok(())
    }

    /// One worker restarts without end, or reaches only some nodes.
    fn fail_beside_sound_workers(&mut self) -> Checked {
        const STEP_US: u64 = 250_000;
        const STEPS: u64 = 600;
        (0..self.world.rng.between(1, 2)).for_each(|_| self.add_sound());
        self.pass(5 * SECOND)?;
        let (sound, rng) = (
            Vec::from_iter(self.apps.iter().map(|it| it.number)),
            &mut self.world.rng,
        );
        let (kind, life_us, machine) = (
            rng.below(4),
            *rng.pick(&[300_000, 1_500_000, 4 * SECOND]),
            rng.index(3),
        );
        let (mut stalls_us, mut unserved) = (vec![0; self.world.options.shards], 0);
        for _ in 0..STEPS {
            let now_us = self.world.now_us;
            if self.apps.len() == sound.len() && kind < 2 {
                self.add(Habit::NeverCommits, |_| {}).ends = Some((now_us + life_us, kind == 0));
            } else if self.apps.len() == sound.len() {
                let line = &mut self.add(Habit::Sound, |_| {}).line;
                (line.cut, line.cuts_reads) = (
                    vec![machine, (machine + 1) % 3],
                    (kind == 2).then_some(true),
                );
            }
            self.pass(STEP_US)?;
            for (shard, end) in account::ends(&self.world).into_iter().enumerate() {
                let holder = self.account.holder(shard);
                let is_reached = kind >= 2
                    && holder > 0
                    && self.world.machine_of(self.world.leader_in(0, shard)) == (machine + 2) % 3;
                let is_served =
                    sound.contains(&holder) || is_reached || self.account.cursor(shard) == end;
                stalls_us[shard] = if is_served {
                    0
                } else {
                    stalls_us[shard] + STEP_US
                };
                unserved += u64::from(!is_served);
                // The shard is free for a moment, and then has a live holder for that one's life.
                ensure(
                    stalls_us[shard] <= 23 * SECOND + life_us,
                    Name::Stuck,
                    || format!("no sound worker gets shard {shard}"),
                )?;
            }
        }
        let percent = 100 * unserved / STEPS / stalls_us.len() as u64;
        self.world.note(format_args!(
            "unserved: {percent} percent, kind {kind}, life {life_us}"
        ));
        ensure(percent <= 45, Name::Stuck, || {
            format!("the shards go unserved {percent} percent of the time")
        })
    }

    fn suffer_all_faults(&mut self) -> Checked {
        self.add_plain_reader();
        self.world.begin_faults();
        for _ in 0..25 {
            let (now_us, rng) = (self.world.now_us, &mut self.world.rng);
            let (which, draw, machine) = (rng.index(5), rng.below(7), rng.index(3));
            match (self.apps.get_mut(which), draw) {
                (Some(app), 0) => app.ends = Some((now_us, rng.flip())),
                (Some(app), 1 | 2) => app.paused_until_us = now_us + rng.below(20 * SECOND),
                (Some(app), 3) => {
                    (app.line.cut, app.line.cuts_reads) =
                        (vec![machine], rng.flip().then_some(false))
                }
                (Some(app), 4) => app.line.cut.clear(),
                (Some(app), 5) => app.handler.work_us = 500_000,
                (Some(app), _) => app.line.reset(&mut self.world),
                (None, 0) => _ = self.add(Habit::NeverCommits, |_| {}),
                (None, 1) => _ = self.add(Habit::Hangs, |_| {}),
                (None, 2 | 3) => _ = self.add(Habit::Sound, |it| it.options.follow = false),
                (None, _) => self.add_sound(),
            }
            self.pass_up_to(5 * SECOND)?;
        }
        Ok(())
    }

    fn come_to_rest(&mut self) -> Checked {
        self.world.heal()?;
        for app in &mut self.apps {
            let is_sound = !matches!(app.habit, Habit::NeverCommits | Habit::Hangs);
            if !is_sound || !app.plan.options.follow || !app.line.cut.is_empty() {
                app.ends = Some((0, self.account.is_clean));
            }
            (app.handler.work_us, app.handler.sleep_us) = (10, 0);
            app.handler.fails_once_percent = 0;
        }
        self.add_sound();
        // The longest pause of handovers is 320 s.
        let busy_us = self.apps.iter().map(App::busy_until_us);
        let since_us = busy_us.fold(self.world.now_us, u64::max);
        let until_us = since_us + 400 * SECOND;
        loop {
            self.pass(SECOND)?;
            let (account, now_us) = (&self.account, self.world.now_us);
            let held = |app: &App| {
                self.world
                    .shards()
                    .filter(|it| account.holder(*it) == app.number)
                    .count()
            };
            let counts = Vec::from_iter(self.apps.iter().map(held));
            let is_even = counts
                .iter()
                .all(|one| counts.iter().all(|other| one.abs_diff(*other) <= 1))
                && counts.iter().sum::<usize>() == account.shards.len();
            let cursors = Vec::from_iter(self.world.shards().map(|it| account.cursor(it)));
            let ends = account::ends(&self.world);
            if is_even && cursors == ends && now_us >= account.moved_us.max(since_us) + 12 * SECOND
            {
                return Ok(());
            }
            ensure(
                now_us < until_us && (cursors == ends || now_us < since_us + 90 * SECOND),
                Name::Stuck,
                || format!("the workers hold {counts:?} shards, at {cursors:?} of {ends:?}"),
            )?;
        }
    }
}

#[test]
fn a_worker_that_can_read_but_not_renew_stops_returning_records() {
    let script = |seed, trace| {
        let mut it = Group::new(seed, &[3], as_drawn, trace)?;
        it.add(Habit::NeverCommits, |_| {});
        it.pass(3 * SECOND)?;
        let line = &mut it.apps[0].line;
        (line.cut, line.cuts_reads) = (vec![0, 1, 2], Some(false));
        it.add_sound();
        it.pass(30 * SECOND)?;
        it.come_to_rest()?;
        Ok(it.world.finish())
    };
    crate::runs::runs_exactly(script, "unrenewed", 3);
}
