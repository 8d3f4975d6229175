//! A compacted stream with the real cleaner and readers, amid faults.
//!
//! A writer overwrites and deletes a few keys. Rival cleaners run without pause, are killed, and go
//! on after their leader is gone. Readers begin at offset 0, pause, and must end with exactly the
//! table that the committed log has at their position. A seed draws one of four plots: a set, a
//! restore, a switch of sites, or a forced promotion.
//!
//! `guests.rs` has the clients, and `history.rs` the checker.

mod guests;
mod history;
mod lookup;

use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::disk_options::DiskOptions;
use crate::parts::rng::Rng;
use crate::runs::report::Report;
use crate::runs::{number, runs_exactly, scaled};
use crate::scenarios::Traced;
use crate::set::options::{Fault, Options};
use crate::set::tenants::key;
use crate::set::world::World;
use crate::star::operator::Operator;
use crate::star::restore::Backup;
use guests::{Cleaner, Ended, Reader, Writer};
use history::History;
use millrace::client::Failure;
use millrace::client::snapshots::Outcome;
use millrace::shard::{LogStatus, Role};
use millrace::wire::code::Code;
use millrace::wire::snapshot;
use millrace::wire::streams::{Label, TagChange};
use std::collections::BTreeMap;

const SECOND: u64 = 1_000_000;
/// The stream's only log.
const SHARD: usize = 1;
const STEP_US: u64 = 10_000;

struct Run {
    it: Operator,
    history: History,
    writer: Writer,
    cleaners: Vec<Cleaner>,
    readers: Vec<Reader>,
    /// It follows the stream with a cursor.
    worker: Reader,
    most_cleaners: usize,
    cleanings: u64,
    tables: u64,
    /// What each node last had of the log: its process, its start and its end.
    seen: BTreeMap<usize, (u64, u64, u64)>,
    /// Some copy has lacked keys for a while, after it began anew or had a full disk.
    had_gap: bool,
}

fn options(seed: u64, rng: &mut Rng) -> Options {
    let mut options = Options::quiet(3);
    (options.shards, options.clients) = (2, 2);
    (options.has_pool, options.leaves_pool_free) = (true, true);
    (options.client_every_us, options.value_bytes) = (500_000, 16);
    options.large_append = crate::parts::rng::Chance::NEVER;
    options.max_batch_bytes = *rng.pick(&[2_048, 8_192]);
    options.disk = DiskOptions::sound(64 << 10);
    (options.electing, options.election_seed) = (true, rng.next_u64());
    options.link.heartbeat_us = 100_000;
    options.scrub_interval_us = 5 * SECOND;
    options.packs_from_us = rng.flip().then_some(0);
    options.faults = Vec::from_iter(Fault::ALL.into_iter().filter(|_| rng.below(3) == 0));
    // These repeat only the requests of the world's own clients.
    let is_of_clients = |it: &Fault| matches!(it, Fault::LateRequest | Fault::RepeatedRequest);
    options.faults.retain(|it| !is_of_clients(it));
    options.faults.extend([Fault::Kill, Fault::PauseLink]);
    options
        .faults
        .extend((seed % 8 < 2).then_some(Fault::FullDisk));
    options.fault_every_us = SECOND;
    options
}

fn horizon(log: &LogStatus) -> u64 {
    let cursor = log
        .cursors
        .iter()
        .find(|it| it.name == snapshot::cursor_name());
    cursor.map_or(log.first_offset(), |it| it.offset).0
}

impl Run {
    fn new(seed: u64, sites: &[usize], trace: Traced) -> Result<Run, Verdict> {
        let mut rng = Rng::new(seed);
        let options = options(seed, &mut rng);
        let mut it = Operator::new(World::of_sites(sites, 10_000, options, rng, trace));
        it.world.start()?;
        it.wait("a leader", |it| it.leader(SHARD).is_some())?;
        let label = Label {
            id: 1,
            name: key(1).name.into(),
            shard: 0,
            shards: 1,
            retention: Default::default(),
            is_compacted: true,
        };
        it.world.order_tag(1, TagChange::Label(label))?;
        it.pass(SECOND / 2)?;
        let delete_retention_us = *it.world.rng.pick(&[SECOND, 60 * SECOND]);
        Ok(Run {
            history: History::new(delete_retention_us),
            writer: Writer::new(&mut it.world),
            worker: Reader::new(&mut it.world, true),
            it,
            cleaners: Vec::new(),
            readers: Vec::new(),
            most_cleaners: 0,
            cleanings: 0,
            tables: 0,
            seen: BTreeMap::new(),
            had_gap: false,
        })
    }

    fn pass(&mut self, time_us: u64) -> Checked {
        let until_us = self.it.world.now_us + time_us;
        while self.it.world.now_us < until_us {
            let world = &mut self.it.world;
            let next_us = until_us.min(world.now_us + STEP_US);
            while world.guest_replies.is_empty() && world.step(next_us)? {}
            for (to, body, payload) in std::mem::take(&mut world.guest_replies) {
                let lines = self.cleaners.iter_mut().map(|it| &mut it.line);
                let lines = lines.chain(self.readers.iter_mut().map(|it| &mut it.line));
                for line in lines.chain([&mut self.writer.line, &mut self.worker.line]) {
                    line.hear(world.now_us, to, &body, &payload);
                }
            }
            self.writer.step(world, &mut self.history);
            self.check_copies()?;
            self.step_cleaners();
            self.step_readers()?;
        }
        Ok(())
    }

    fn step_cleaners(&mut self) {
        let world = &mut self.it.world;
        self.cleaners.retain_mut(|it| {
            let ended = it.step(world);
            let outcome = ended.as_ref().and_then(|it| it.as_ref().ok());
            self.cleanings +=
                u64::from(outcome.is_some_and(|it| matches!(it, Outcome::Done { .. })));
            let goes_on = ended.is_none() && world.rng.below(3_000) > 0;
            if !goes_on {
                world.note(format_args!("a cleaner ends: {ended:?}"));
                it.line.reset(world);
            }
            goes_on
        });
        if self.cleaners.len() < self.most_cleaners && world.rng.below(40) == 0 {
            let node = world.rng.index(world.machines().len()) * world.options.shards + SHARD;
            let leads = world.nodes[node]
                .live()
                .filter(|it| it.role == Role::Leader);
            if let Some(log) = leads.filter(|it| it.stream().is_some()).cloned() {
                let retention_us = self.history.delete_retention_us;
                self.cleaners.push(Cleaner::new(world, &log, retention_us));
            }
        }
    }

    fn step_readers(&mut self) -> Checked {
        let world = &mut self.it.world;
        if self.worker.step(world).is_some() {
            self.worker.line.reset(world);
            self.worker = Reader::new(world, true);
        }
        for place in (0..self.readers.len()).rev() {
            let Some(ended) = self.readers[place].step(world) else {
                continue;
            };
            let mut reader = self.readers.remove(place);
            reader.line.reset(world);
            let is_explained = match &ended {
                Ended::At(end) => {
                    self.history.check(world, &reader, *end)?;
                    self.tables += 1;
                    true
                }
                Ended::Failed(Failure::Refused { code, .. }) => {
                    self.had_gap && *code == Some(Code::SnapshotMissing)
                }
                Ended::Failed(Failure::NotTaken { .. }) => true,
                Ended::Failed(Failure::Truncated { .. } | Failure::OutOfRange { .. }) => {
                    world.checker.branches(SHARD).count() > 1
                }
                Ended::Failed(_) => false,
            };
            world.note(format_args!("a reader ends: {ended:?}"));
            ensure(is_explained, Name::ReadWrong, || {
                format!("a reader gets {ended:?}")
            })?;
        }
        if self.readers.len() < 3 && world.rng.below(40) == 0 {
            self.readers.push(Reader::new(world, false));
        }
        Ok(())
    }

    /// No copy trims past its own snapshot, unless it must begin anew or its disk is full.
    fn check_copies(&mut self) -> Checked {
        let world = &self.it.world;
        for node in world.nodes.iter().filter(|it| it.shard == SHARD) {
            let Some(log) = node.live().filter(|it| it.role != Role::Recovering) else {
                continue;
            };
            let now = (node.run, log.log_start.0, log.log_end.0);
            let before = self.seen.insert(node.index, now);
            if log.log_start_offset.0 <= horizon(log) {
                continue;
            }
            let has_trimmed = |(run, start, end)| run == now.0 && (start + 1..end).contains(&now.1);
            let is_forced = node.lacked_space_us.is_some() || node.harm.is_harmed();
            ensure(
                is_forced || !before.is_some_and(has_trimmed),
                Name::TrimmedEarly,
                || {
                    format!(
                        "node {} starts at {}, past its snapshot",
                        node.index, log.log_start_offset
                    )
                },
            )?;
            self.had_gap = true;
        }
        Ok(())
    }

    /// A user's marked cursor trims nothing, and then the cleaners begin.
    fn begin(&mut self) -> Checked {
        self.pass(2 * SECOND)?;
        self.writer.mark_end(&self.it.world, true);
        self.pass(SECOND / 2)?;
        self.writer.mark_end(&self.it.world, false);
        self.most_cleaners = 2;
        self.pass(2 * SECOND)
    }

    /// Readers get records that only the old primary has, and go on after later cleanings.
    fn lose_the_primary(&mut self) -> Checked {
        self.it.world.isolate_site(1, true);
        self.pass(SECOND)?;
        let mut late = Reader::new(&mut self.it.world, false);
        late.stays_at_end = true;
        self.readers.push(late);
        self.pass(3 * SECOND / 2)?;
        self.it.force(1)?;
        let old = self.it.world.machines_of(0);
        self.it.world.crash_machines(old, true);
        self.it.await_acks(1)?;
        self.reconnect();
        self.pass(6 * SECOND)?;
        self.readers
            .iter_mut()
            .for_each(|it| it.stays_at_end = false);
        Ok(())
    }

    /// All sessions go on at the present primary.
    fn reconnect(&mut self) {
        let lines = self.cleaners.iter_mut().map(|it| &mut it.line);
        let lines = lines.chain(self.readers.iter_mut().map(|it| &mut it.line));
        for line in lines.chain([&mut self.writer.line, &mut self.worker.line]) {
            line.reset(&mut self.it.world);
        }
    }

    fn pass_until(&mut self, what: &str, is_done: impl Fn(&Run) -> bool) -> Checked {
        let until_us = self.it.world.now_us + 120 * SECOND;
        while !is_done(self) {
            if self.it.world.now_us > until_us {
                return Err(self.it.give_up(what));
            }
            self.pass(SECOND / 10)?;
        }
        Ok(())
    }

    /// Without faults, the log is cleaned again, and all readers reach its end.
    fn come_to_rest(mut self) -> Result<Report, Verdict> {
        self.it.world.heal()?;
        self.it.repairs = true;
        self.it.wait("a leader", Operator::is_writable)?;
        self.pass(SECOND)?;
        let is_whole = |it: &LogStatus| it.log_start_offset.0 <= horizon(it);
        let has_forked = self.it.world.checker.branches(SHARD).count() > 1;
        if has_forked && self.had_gap && !self.it.leader(SHARD).is_none_or(is_whole) {
            // The copy that was promoted or backed up lacks keys, and its readers have failed.
            return Ok(self.it.world.finish());
        }
        let cleanings = self.cleanings;
        self.pass_until("a cleaning", |it| it.cleanings > cleanings)?;
        self.writer.is_active = false;
        self.most_cleaners = 0;
        self.pass_until("the cleaners", |it| it.cleaners.is_empty())?;
        let tables = self.tables;
        self.pass_until("the readers", |it| it.tables > tables + 3)?;
        self.pass_until("lag 0 and the trim", |run| {
            run.it.leader(SHARD).is_some_and(|log| {
                let is_at_end =
                    |it: &_| guests::is_workers(it) && it.offset == log.committed_offset;
                log.cursors.iter().any(is_at_end) && log.log_start_offset > log.first_offset()
            })
        })?;
        Ok(self.it.world.finish())
    }
}

fn run(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let plot = seed % 4;
    let mut run = Run::new(seed, if plot < 2 { &[3] } else { &[3, 3] }, trace)?;
    run.begin()?;
    if plot >= 2 {
        run.it.world.sites[1].from_now = run.it.world.rng.flip();
        run.it.apply(&[0, 1])?;
        run.it.wait("the mirrors", |it| it.is_complete(1))?;
    }
    run.it.world.begin_faults();
    run.pass(4 * SECOND)?;
    match plot {
        0 => run.pass(4 * SECOND)?,
        1 if let Some(backup) = Backup::take(&run.it.world, 0) => {
            run.pass(2 * SECOND)?;
            backup.restore_alone(&mut run.it)?;
        }
        1 => {}
        2 => run.it.switch(1)?,
        _ => run.lose_the_primary()?,
    }
    run.reconnect();
    run.pass(4 * SECOND)?;
    run.come_to_rest()
}

#[test]
fn a_follower_with_a_slow_disk_trims_only_once_its_manifest_can_be_read() {
    runs_exactly(|_, trace| run(660, trace), "slow_follower", 1);
}

#[test]
fn a_reader_with_a_fixed_end_goes_on_to_the_horizon() {
    runs_exactly(|_, trace| run(43, trace), "fixed_end", 1);
}

#[test]
fn a_reader_within_a_snapshot_notices_a_restore() {
    runs_exactly(|_, trace| run(177, trace), "restored", 1);
}

#[test]
fn swarm_of_tables() {
    runs_exactly(
        run,
        "swarm_of_tables",
        number("SEEDS").unwrap_or(scaled(8, 2_000)),
    );
}
