//! The operator of a simulated star: gives orders, waits for their effect, and ends the run.
//!
//! It makes the command line's checks before an order. It replaces a log only after checking that
//! the log has really diverged or has a gap.

use super::chaos::Chaos;
use super::world::{Log, SHARDS, World, logs_of};
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::runs::report::Report;
use crate::set::node::LOG;
use millrace::shard::{Event, LogStatus, Role};
use millrace::star::MirrorState;
use millrace::star::change::{Order, Plan, Planned};
use millrace::wire::topology::{Topology, Version};

/// Time between two looks at the star.
const LOOK_US: u64 = 20_000;
/// No new fault begins once the operator has waited this long.
const CALM_AFTER_US: u64 = 4_000_000;
/// A longer wait is the verdict `stuck`.
const STUCK_US: u64 = 30_000_000;

pub struct Operator {
    pub world: World,
    pub chaos: Chaos,
    /// The operator looks after the sites below this one.
    pub sites: usize,
    /// Whether it replaces diverged logs and logs with a gap while it waits.
    pub repairs: bool,
}

// What the operator sees.
impl Operator {
    pub fn new(world: World) -> Operator {
        Operator {
            sites: world.sites.len(),
            world,
            chaos: Chaos::default(),
            repairs: false,
        }
    }

    pub fn logs(&self, site: usize) -> &[Log] {
        &self.world.logs[logs_of(self.world.nodes_of(site))]
    }

    fn topology(&self) -> Option<&Topology> {
        let logs = (0..self.sites).flat_map(|site| self.logs(site));
        let known = logs.filter_map(|log| log.status.as_ref()?.star.topology.as_ref());
        known.max_by_key(|it| it.version)
    }

    pub fn version(&self) -> Version {
        self.topology().map(|it| it.version).unwrap_or_default()
    }

    /// The site of the primary.
    pub fn primary(&self) -> usize {
        self.topology()
            .map_or(0, |it| (it.primary.0 - LOG.origin.0) as usize)
    }

    /// The sites in the star.
    pub fn members(&self) -> Vec<usize> {
        let entry = |site: usize| self.topology()?.cluster(self.world.sites[site].cluster);
        (0..self.sites)
            .filter(|site| entry(*site).is_some_and(|it| !it.removed))
            .collect()
    }

    /// The leader that has committed the newest topology.
    pub fn leader(&self, shard: usize) -> Option<&LogStatus> {
        let set = self.world.set(self.primary(), shard).into_iter();
        let live = set.filter_map(|log| self.world.logs[log].live());
        let leads = |it: &&LogStatus| it.role == Role::Leader && it.star.held == self.version();
        live.filter(leads).max_by_key(|it| it.epoch)
    }

    pub fn is_writable(&self) -> bool {
        (0..SHARDS).all(|shard| {
            self.leader(shard)
                .is_some_and(|it| it.star.refuses.is_empty())
        })
    }

    /// Whether a majority of each shard in a secondary replicates and can vote.
    pub fn is_ready(&self, site: usize) -> bool {
        let version = self.version();
        let is_ready = |log: &&Log| {
            log.state() == Some(MirrorState::Replicating)
                && log
                    .live()
                    .is_some_and(|it| it.star.can_vote && it.star.held == version)
        };
        let is_enough = |set: Vec<usize>| {
            let logs = set.iter().map(|log| &self.world.logs[*log]);
            2 * logs.filter(is_ready).count() > set.len()
        };
        let mut logs = logs_of(self.world.nodes_of(site));
        logs.all(|log| self.world.voters(log).into_iter().all(is_enough))
    }

    /// Whether every log of a site holds the newest topology and can vote.
    pub fn is_complete(&self, site: usize) -> bool {
        let version = self.version();
        self.logs(site).iter().all(|log| {
            let star = log.status.as_ref().map(|it| &it.star);
            star.is_some_and(|it| (it.can_vote || log.is_idle()) && it.held == version)
        })
    }

    /// Whether the newest topology has the current addresses of all its sites.
    pub fn lists_all_addresses(&self) -> bool {
        self.members().into_iter().all(|site| {
            let cluster = self.world.sites[site].cluster;
            let listed = self.topology().and_then(|it| it.cluster(cluster));
            listed.is_some_and(|it| it.nodes == self.world.entries(site))
        })
    }

    fn describe(&self) -> String {
        let line = |(log, it): (usize, &Log)| match it.live() {
            None => format!("\n  l{log} is down"),
            Some(at) => format!(
                "\n  l{log} site {} {:?} epoch {} knows {} holds {} votes {} \
                 blocks {:?} {:?} {:?} {} {:?}",
                it.site,
                at.role,
                at.epoch,
                it.version(),
                at.star.held,
                at.star.can_vote,
                [at.log_start.0, at.high_watermark.0, at.log_end.0],
                at.star
                    .mirror
                    .as_ref()
                    .map(|it| (it.state, it.source.map(|it| it.to_string()))),
                at.damage.ranges,
                at.star.refuses,
                at.roster.as_ref().map(|it| (it.stamp, it.to_string())),
            ),
        };
        self.world.logs.iter().enumerate().map(line).collect()
    }
}

// Orders.
impl Operator {
    /// Lets time pass, with faults and repairs.
    pub fn pass(&mut self, time_us: u64) -> Checked {
        for _ in 0..time_us.div_ceil(LOOK_US) {
            let version = self.version();
            self.chaos.advance(&mut self.world, version)?;
            self.world.run_for(LOOK_US)?;
            if self.repairs {
                (0..self.world.logs.len()).try_for_each(|log| self.repair(log))?;
            }
        }
        Ok(())
    }

    /// Repeats `attempt` until it returns true.
    pub fn retry(
        &mut self,
        what: &str,
        mut attempt: impl FnMut(&mut Operator) -> Result<bool, Verdict>,
    ) -> Checked {
        let (since_us, faults) = (self.world.now_us, self.chaos.faults.clone());
        self.world.note(format_args!("operator waits for {what}"));
        while !attempt(self)? {
            let waited_us = self.world.now_us - since_us;
            ensure(waited_us < STUCK_US, Name::Stuck, || {
                format!("waiting for {what} since {since_us}:{}", self.describe())
            })?;
            if waited_us >= CALM_AFTER_US {
                self.chaos.faults.clear();
            }
            self.pass(LOOK_US)?;
        }
        self.chaos.faults = faults;
        Ok(())
    }

    pub fn wait(&mut self, what: &str, is_done: impl Fn(&Operator) -> bool) -> Checked {
        self.retry(what, |it| Ok(is_done(it)))
    }

    /// Waits for a new ack of a site in every shard.
    pub fn await_acks(&mut self, site: usize) -> Checked {
        let before = self.world.sites[site].acks;
        self.wait("acks", |it| {
            (0..SHARDS).all(|shard| it.world.sites[site].acks[shard] > before[shard])
        })
    }

    /// Offers an order to the nodes of a site. Returns its version if one takes it.
    pub fn order(&mut self, site: usize, order: &Order) -> Result<Option<Version>, Verdict> {
        let (mut set, world) = (self.world.set(site, 0), &mut self.world);
        let first = world.rng.index(set.len());
        set.rotate_left(first);
        set.retain(|log| world.logs[*log].host.awake());
        for log in set {
            let time = world.logs[log].host.time(world.now_us);
            let result = world.process(log).shard.order(time, order);
            world.pump(log)?;
            if let Ok(version) = result {
                world.note(format_args!("l{log} takes the order for {version}"));
                return Ok(Some(version));
            }
        }
        Ok(None)
    }

    /// A star of these sites around the current primary.
    pub fn plan(&self, sites: &[usize]) -> Plan {
        let planned = |site: &usize| {
            let (nodes, site) = (self.world.entries(*site), &self.world.sites[*site]);
            Planned {
                id: site.cluster,
                shards: SHARDS as u16,
                from_now: site.from_now,
                nodes,
            }
        };
        let clusters: Vec<Planned> = sites.iter().map(planned).collect();
        let centre = self.world.sites[self.primary()].cluster;
        let edges = clusters.iter().map(|it| (centre, it.id));
        let edges = edges.filter(|it| it.1 != centre).collect();
        Plan { clusters, edges }
    }

    /// Makes the star consist of these sites.
    pub fn apply(&mut self, sites: &[usize]) -> Checked {
        self.retry("the plan", |it| {
            it.order(it.primary(), &Order::Apply(it.plan(sites)))?;
            Ok(it.members() == sites && (0..SHARDS).all(|shard| it.leader(shard).is_some()))
        })
    }

    /// Returns as soon as shard 0 has committed the switch.
    pub fn begin_switch(&mut self, to: usize) -> Checked {
        let order = Order::Switch(self.world.sites[to].cluster);
        self.retry("the decision to switch", |it| {
            if it.is_ready(to) {
                it.order(it.primary(), &order)?;
            }
            Ok(it.primary() == to)
        })
    }

    pub fn switch(&mut self, to: usize) -> Checked {
        self.begin_switch(to)?;
        self.await_acks(to)
    }

    /// Promotes a site by force, and returns when a node has saved the order. The site stays cut
    /// off until then, because it refuses while the primary answers.
    pub fn force(&mut self, site: usize) -> Checked {
        let mut taken = None;
        self.retry("the forced promotion", |it| {
            let knows = |version| it.logs(site).iter().any(|log| log.version() >= version);
            if !taken.is_some_and(knows) {
                taken = it.order(site, &Order::Force)?;
            }
            if taken.is_none() && it.primary() == site && it.leader(0).is_some() {
                // A planned switch to this site has finished first.
                return Ok(true);
            } else if taken.is_none() {
                it.world.isolate_site(site, true);
            }
            Ok(taken.is_some_and(|version| it.logs(site).iter().any(|log| log.saved >= version)))
        })
    }

    /// Replaces a log that has diverged or has a gap, once the primary works.
    fn repair(&mut self, log: usize) -> Checked {
        let at = &self.world.logs[log];
        let Some(state @ (MirrorState::Diverged(_) | MirrorState::Gap(..))) = at.state() else {
            return Ok(());
        };
        let (version, shard) = (self.version(), log % SHARDS);
        let Some(leader) = self.leader(shard).filter(|_| at.version() == version) else {
            return Ok(());
        };
        let last = self.world.last_block(log);
        let is_clean = last.is_some_and(|it| self.world.ledger.is_in(version.branch(), it));
        if matches!(state, MirrorState::Diverged(_)) {
            if at.host.disk.in_flight().len() > 0 {
                return Ok(());
            }
            ensure(!is_clean, Name::FalselyDiverged, || {
                format!("log {log}:{}", self.describe())
            })?;
        } else if is_clean && leader.log_start.0 <= at.host.image.end() {
            return Ok(());
        }
        self.world.count(state.name());
        let node = log / SHARDS..log / SHARDS + 1;
        self.world.crash(node.clone(), false);
        self.world.wipe(log, version.branch());
        self.world.logs[log].joins = true;
        self.world.start(node)
    }
}

// The end of a run.
impl Operator {
    /// Ends all faults. Every cluster must reach the primary's bytes, with nothing lost or leaked.
    pub fn finish(mut self) -> Result<Report, Verdict> {
        self.world.report.under_faults = self.world.sites.iter().flat_map(|it| it.acks).sum();
        self.chaos.faults.clear();
        self.wait("the last fault", |it| it.chaos.is_over())?;
        self.world.net.heal(self.world.now_us);
        self.world.start(self.world.nodes())?;
        self.repairs = true;
        self.wait("the new addresses", Operator::lists_all_addresses)?;
        self.apply(&Vec::from_iter(0..self.sites))?;
        self.await_acks(self.primary())?;
        self.world.produces = false;
        self.pass(100_000)?;
        let logs = logs_of(0..self.world.nodes_of(self.sites - 1).end);
        for log in logs.clone() {
            if !self.world.logs[log].host.rot.is_empty() {
                self.world.deliver(log, Event::Scrub { read: true })?;
            }
        }
        self.wait("lag 0", |it| logs.clone().all(|log| it.is_level(log)))?;
        self.compare_files()?;
        for log in 0..self.world.logs.len() {
            if let Some(last) = self.world.last_block(log) {
                self.world.ledger.found(last, None);
            }
        }
        self.world.ledger.nothing_is_lost()?;
        self.stop()?;
        self.world.report.trace_hash = self.world.trace.borrow().hash();
        Ok(self.world.report)
    }

    fn is_level(&self, log: usize) -> bool {
        let at = &self.world.logs[log];
        let Some((own, leader)) = at.live().zip(self.leader(log % SHARDS)) else {
            return false;
        };
        let is_primary = at.site == self.primary();
        if is_primary && !self.world.is_settled(at.site, log % SHARDS) {
            return false;
        }
        if at.is_idle() {
            // It must be able to send its clients on.
            let knows = match is_primary {
                true => own.open_epoch == Some(leader.epoch) && own.log_end.0 == 0,
                false => own.star.holder.is_some(),
            };
            return knows && own.star.held == self.version();
        }
        let follows = own
            .star
            .mirror
            .as_ref()
            .map(|it| (it.state, it.lag_records));
        let wanted = (at.site != self.primary()).then_some((MirrorState::Replicating, Some(0)));
        follows == wanted
            && [own.high_watermark, own.log_end] == [leader.log_end; 2]
            && own.star.can_vote
            && at.host.rot.is_empty()
    }

    fn compare_files(&self) -> Checked {
        let mut digests = std::collections::BTreeMap::new();
        for log in logs_of(0..self.world.nodes_of(self.sites - 1).end) {
            if self.world.logs[log].is_idle() {
                continue;
            }
            let (host, last) = (&self.world.logs[log].host, self.world.last_block(log));
            let is_current =
                last.is_some_and(|it| self.world.ledger.is_in(self.version().branch(), it));
            ensure(is_current, Name::BytesDiffer, || {
                format!("log {log} ends with {last:?}")
            })?;
            for (name, digest) in host.image.files_below(host.image.end(), &host.disk) {
                let first = *digests
                    .entry((log % SHARDS, name.clone()))
                    .or_insert(digest);
                ensure(first == digest, Name::BytesDiffer, || {
                    format!("{name} of log {log}")
                })?;
            }
        }
        Ok(())
    }

    fn stop(&mut self) -> Checked {
        self.repairs = false;
        self.wait("the hung disks", |it| {
            let mut logs = it.world.logs.iter();
            logs.all(|log| log.hangs_until_us <= it.world.now_us)
        })?;
        for log in 0..self.world.logs.len() {
            self.world.deliver(log, Event::Stop)?;
        }
        let has_stopped = |log: &Log| log.host.process.as_ref().is_some_and(|it| it.stopped);
        self.wait("the stop", |it| it.world.logs.iter().all(has_stopped))?;
        self.pass(200_000)?;
        (0..self.world.logs.len()).try_for_each(|log| {
            let held = self.world.process(log).buffers.outstanding();
            ensure(held.is_empty(), Name::MemoryUnbounded, || {
                format!("log {log} keeps {held:?}")
            })
        })
    }
}
