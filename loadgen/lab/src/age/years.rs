//! The changes of many years, side by side: leaders, producers, streams, tokens and nodes.
//!
//! The shard's leader changes are the clock. No other activity runs ahead of them, so each also
//! meets old logs. The first failure ends all activities.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use loadgen::Failure;
use loadgen::net::exchange;
use loadgen::output::grouped;
use millrace_node::status_json::Log;

use super::machines::{DEFAULT_SHARDS, Machines, Replacement};
use super::operator::Operator;
use super::orders::{Ledger, ORDERS};
use crate::experiment::Check;
use crate::{require, rest, say, star};

/// Threads that run short-lived producers, and threads that add and remove tenants.
const PRODUCER_THREADS: u32 = 8;
const TENANT_THREADS: u32 = 3;
/// The quiet producer sends so few records that the shards forget it between two of them.
const QUIET_RECORDS: u32 = 8;
/// Between two records of the steady producer, and between two looks at the clock.
const PAUSE: Duration = Duration::from_millis(20);
/// A leader gives up a handover after a second, but `promote` would wait for ten.
const HANDOVER: Duration = Duration::from_secs(2);
const PANICKED: &str = "a panic ends the process";
const REPLACEMENTS: [Replacement; 3] =
    [Replacement::Running, Replacement::SameId, Replacement::Dead];

/// How often each change happens.
#[derive(Clone, Copy, Debug)]
pub struct Counts {
    /// Of one shard, and as many of the catalog.
    pub leader_changes: u32,
    /// In the load under which memory is measured.
    pub small_blocks: u32,
    producers: u32,
    tenants: u32,
    replacements: u32,
}

impl Counts {
    /// A percentage of the full counts, but a running and a dead node are always replaced.
    pub fn scaled(percent: u32) -> Counts {
        let scaled = |full: u32| full * percent / 100;
        Counts {
            leader_changes: scaled(3_000),
            small_blocks: scaled(20_000),
            producers: scaled(20_000),
            tenants: scaled(1_000),
            replacements: scaled(40).max(2),
        }
    }
}

/// One kind of change, whose rounds several threads may share.
#[derive(Default)]
struct Activity {
    name: &'static str,
    rounds: u32,
    begun: AtomicU32,
    done: AtomicU32,
    /// When the latest round ended.
    ended_s: AtomicU32,
}

impl Activity {
    fn new(name: &'static str, rounds: u32) -> Activity {
        Activity {
            name,
            rounds,
            ..Activity::default()
        }
    }

    fn is_done(&self) -> bool {
        self.done.load(Relaxed) == self.rounds
    }

    fn check(&self) -> Check {
        let [done, rounds] = [self.done.load(Relaxed), self.rounds].map(|it| grouped(it.into()));
        let (name, seconds) = (self.name, self.ended_s.load(Relaxed));
        (
            self.is_done(),
            format!("{name}: {done} of {rounds} in {seconds} s"),
        )
    }
}

/// What the activities share.
pub struct Years<'a> {
    operator: &'a Operator,
    ledger: &'a Ledger,
    began: Instant,
    shard: Activity,
    catalog: Activity,
    producers: Activity,
    tenants: Activity,
    replacements: Activity,
    /// The ids of the nodes that may be promoted.
    candidates: Mutex<Vec<u32>>,
    has_failed: AtomicBool,
}

impl<'a> Years<'a> {
    /// Begins with the nodes 1 to 3.
    pub fn new(operator: &'a Operator, ledger: &'a Ledger, counts: Counts) -> Years<'a> {
        Years {
            operator,
            ledger,
            began: Instant::now(),
            shard: Activity::new("leader changes of orders/0", counts.leader_changes),
            catalog: Activity::new("leader changes of the catalog", counts.leader_changes),
            producers: Activity::new("producers with an ack", counts.producers),
            tenants: Activity::new("streams and tokens made, used and removed", counts.tenants),
            replacements: Activity::new(
                "nodes replaced, and others restarted",
                counts.replacements,
            ),
            candidates: Mutex::new(vec![1, 2, 3]),
            has_failed: AtomicBool::new(false),
        }
    }

    /// Runs all activities. Adds the counts that they reached to `checks`, also after a failure.
    pub fn pass(&self, machines: &mut Machines, checks: &mut Vec<Check>) -> Result<(), Failure> {
        let orders = self
            .operator
            .streams()?
            .into_iter()
            .find(|it| it.name == ORDERS);
        let shard = orders.and_then(|it| it.logs[0]);
        let shard = shard.ok_or_else(|| Failure::failed("orders/0 has no log"))?;
        let young = [self.log(shard)?, self.log(DEFAULT_SHARDS)?];
        let result = self.run_activities(machines, shard);
        checks.extend(self.activities().map(Activity::check));
        result?;
        for (name, young) in ["orders/0", "the catalog"].into_iter().zip(young) {
            // Unlike the node's epoch, that of the last block proves that a leader has written.
            let [from, to] = [young.last_epoch, self.log(young.shard)?.last_epoch];
            let text = format!("the epoch of {name} rose from {from} to {to}");
            checks.push((to >= from + self.shard.rounds, text));
        }
        Ok(())
    }

    fn run_activities(&self, machines: &mut Machines, shard: u16) -> Result<(), Failure> {
        let (operator, ledger) = (self.operator, self.ledger);
        let steady = |_| self.pause() && !self.activities().iter().all(|it| it.is_done());
        let quiet = |sent| sent < QUIET_RECORDS && self.wait_for(sent, QUIET_RECORDS - 1);
        let tenant = |round: u32| operator.remove_tenant(&operator.add_tenant(round + 1)?);
        let producer = |_| {
            operator.insist("append", || {
                let acked = ledger.produce(operator, |sent| sent == 0)?;
                require(acked == 1, || {
                    "a producer's only record got no ack".to_owned()
                })
            })
        };
        thread::scope(|scope| {
            let mut threads = vec![
                scope.spawn(|| self.repeat(&self.shard, |_| self.promote(shard))),
                scope.spawn(|| self.repeat(&self.catalog, |_| self.promote(DEFAULT_SHARDS))),
                scope.spawn(|| ledger.produce(operator, steady).map(drop)),
                scope.spawn(|| ledger.produce(operator, quiet).map(drop)),
            ];
            for _ in 0..PRODUCER_THREADS {
                threads.push(scope.spawn(|| self.repeat(&self.producers, producer)));
            }
            for _ in 0..TENANT_THREADS {
                threads.push(scope.spawn(|| self.repeat(&self.tenants, tenant)));
            }
            self.replace_nodes(machines)?;
            threads
                .into_iter()
                .try_for_each(|it| it.join().expect(PANICKED))
        })
    }

    fn activities(&self) -> [&Activity; 5] {
        [
            &self.shard,
            &self.catalog,
            &self.producers,
            &self.tenants,
            &self.replacements,
        ]
    }

    /// Runs rounds of an activity until none is left.
    fn repeat(
        &self,
        activity: &Activity,
        mut run: impl FnMut(u32) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        loop {
            let round = activity.begun.fetch_add(1, Relaxed);
            if round >= activity.rounds || !self.wait_for(round, activity.rounds) {
                return Ok(());
            }
            if let Err(error) = run(round) {
                // Later failures are usually consequences of the first.
                let is_first = !self.has_failed.swap(true, Relaxed);
                return if is_first { Err(error) } else { Ok(()) };
            }
            let done = activity.done.fetch_add(1, Relaxed) + 1;
            activity
                .ended_s
                .store(self.began.elapsed().as_secs() as u32, Relaxed);
            if done.is_multiple_of(activity.rounds.div_ceil(4)) {
                say(&activity.check().1);
            }
        }
    }

    /// Waits until `part` of `whole` of the leader changes are done. False after a failure.
    fn wait_for(&self, part: u32, whole: u32) -> bool {
        while self.shard.done.load(Relaxed) < self.shard.rounds * part / whole {
            if !self.pause() {
                return false;
            }
        }
        !self.has_failed.load(Relaxed)
    }

    /// Sleeps briefly. False after a failure or a signal.
    fn pause(&self) -> bool {
        rest(PAUSE).is_ok() && !self.has_failed.load(Relaxed)
    }

    /// Hands a log to the next candidate.
    fn promote(&self, log: u16) -> Result<(), Failure> {
        let began = Instant::now();
        self.operator.insist("promote", || {
            // A retry may take longer, in case the machine is just slow.
            let limit = HANDOVER + began.elapsed() / 2;
            let candidates = self.candidates.lock().expect(PANICKED).clone();
            let leader = self.log(log)?.leader;
            let place = candidates.iter().position(|it| Some(*it) == leader);
            let next = candidates[place.map_or(0, |it| (it + 1) % candidates.len())];
            let (log, next) = (log.to_string(), next.to_string());
            star::output(self.operator.start("promote", &[&log, &next], limit)?).map(drop)
        })
    }

    /// In each round, restarts the newest machine with other settings, and replaces the one before.
    fn replace_nodes(&self, machines: &mut Machines) -> Result<(), Failure> {
        let (mut older, mut newer) = (2, 3);
        let offer = |ids: &[u32]| *self.candidates.lock().expect(PANICKED) = ids.to_vec();
        self.repeat(&self.replacements, |round| {
            offer(&[1, machines.id(older)?]);
            machines.stop(newer, libc::SIGTERM)?;
            machines.start_with_new_settings(newer)?;
            offer(&[1, machines.id(newer)?]);
            let how = REPLACEMENTS[round as usize % REPLACEMENTS.len()];
            (older, newer) = (newer, machines.replace(self.operator, older, how)?);
            offer(&[1, machines.id(older)?, machines.id(newer)?]);
            Ok(())
        })
    }

    /// A log as node 1 sees it.
    fn log(&self, number: u16) -> Result<Log, Failure> {
        let status = exchange::status(self.operator.address()).map_err(Failure::failed)?;
        let log = status.shard(number).cloned();
        log.ok_or_else(|| Failure::Failed(format!("node 1 has no log {number}")))
    }
}
