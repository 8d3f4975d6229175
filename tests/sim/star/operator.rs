//! The operator of a simulated world: gives orders, waits for their effect, and ends the run.
//!
//! It makes the command line's checks before an order. It touches a log only after checking that
//! the log has really diverged, is a former primary's with a gap, or has damage that nobody can
//! repair.

use crate::checks::excuses;
use crate::checks::ledger::Key;
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::runs::report::Report;
use crate::set::node::Node;
use crate::set::world::World;
use millrace::shard::{LogStatus, Role, rejoined};
use millrace::star::MirrorState;
use millrace::star::change::{Order, Plan, Planned};
use millrace::trouble::MirrorCause;
use millrace::wire::topology::Version;

/// Time between two looks at the star.
const LOOK_US: u64 = 20_000;
/// No new fault begins once the operator has waited this long.
const CALM_AFTER_US: u64 = 4_000_000;
/// A longer wait is the verdict `stuck`.
const STUCK_US: u64 = 30_000_000;

pub struct Operator {
    pub world: World,
    /// Whether it replaces diverged logs and logs with a gap while it waits.
    pub repairs: bool,
}

/// The end of a log's blocks. Its image still has a damaged end that recovery has dropped.
fn kept_end(at: &Node) -> u64 {
    match at.live() {
        Some(status) if at.harm.is_harmed() => at.image.end().min(status.log_end.0),
        _ => at.image.end(),
    }
}

// What the operator sees.
impl Operator {
    pub fn new(world: World) -> Operator {
        Operator {
            world,
            repairs: false,
        }
    }

    pub fn logs(&self, site: usize) -> &[Node] {
        &self.world.nodes[self.world.nodes_of(site)]
    }

    /// The sites in the star.
    pub fn members(&self) -> Vec<usize> {
        let entry = |site: usize| {
            self.world
                .topology()?
                .cluster(self.world.sites[site].cluster)
        };
        self.world
            .attended()
            .into_iter()
            .filter(|site| entry(*site).is_some_and(|it| !it.removed))
            .collect()
    }

    /// The leader that has committed the newest topology.
    pub fn leader(&self, shard: usize) -> Option<&LogStatus> {
        let set = self.world.set(self.world.primary(), shard).into_iter();
        let live = set.filter_map(|log| self.world.nodes[log].live());
        let leads =
            |it: &&LogStatus| it.role == Role::Leader && it.star.held == self.world.version();
        live.filter(leads).max_by_key(|it| it.epoch)
    }

    pub fn is_writable(&self) -> bool {
        self.world.shards().all(|shard| {
            self.leader(shard)
                .is_some_and(|it| it.star.refuses.is_empty())
        })
    }

    /// Whether a majority of each shard in a secondary replicates and can vote.
    pub fn is_ready(&self, site: usize) -> bool {
        let version = self.world.version();
        let is_ready = |log: &&Node| {
            log.state() == Some(MirrorState::Replicating)
                && log
                    .live()
                    .is_some_and(|it| it.star.can_vote && it.star.held == version)
        };
        let is_enough = |set: Vec<usize>| {
            let logs = set.iter().map(|log| &self.world.nodes[*log]);
            2 * logs.filter(is_ready).count() > set.len()
        };
        let mut logs = self
            .world
            .nodes_of(site)
            .filter(|it| !self.world.nodes[*it].is_absent);
        logs.all(|log| self.world.voters(log).into_iter().all(is_enough))
    }

    /// Whether every log of a site holds the newest topology and can vote.
    pub fn is_complete(&self, site: usize) -> bool {
        let version = self.world.version();
        self.logs(site)
            .iter()
            .filter(|it| !it.is_absent)
            .all(|log| {
                let star = log.status.as_ref().map(|it| &it.star);
                star.is_some_and(|it| (it.can_vote || log.is_idle()) && it.held == version)
            })
    }

    /// Whether the newest topology has the current addresses of all its sites.
    pub fn lists_all_addresses(&self) -> bool {
        self.members().into_iter().all(|site| {
            let cluster = self.world.sites[site].cluster;
            let listed = self.world.topology().and_then(|it| it.cluster(cluster));
            listed.is_some_and(|it| it.nodes == self.world.entries(site))
        })
    }

    /// Whether a block is damaged in this secondary's log, and trimmed on all other disks.
    fn has_only_copy_damaged(&self, at: &Node) -> bool {
        let damage = at.live().and_then(|it| it.damage.ranges.first());
        let Some(block) = damage.map(|(first, ..)| first.0) else {
            return false;
        };
        let is_other = |it: &&Node| it.shard == at.shard && it.index != at.index;
        let others = || self.world.nodes.iter().filter(is_other).map(|it| &it.image);
        at.site != self.world.primary()
            && at.harm.is_harmed()
            && self
                .leader(at.shard)
                .is_some_and(|it| it.log_start.0 > block)
            && !others().any(|it| (it.start()..it.end()).contains(&block))
    }

    /// Whether the log's last block is in the primary's branch.
    fn is_clean(&self, log: usize) -> bool {
        let (last, branch) = (self.world.last_block(log), self.world.version().branch());
        last.is_some_and(|it| self.world.checker.is_in(branch, it))
    }

    /// Whether its own cluster wrote the log's last block, before the last forced promotion.
    fn is_former_primary(&self, at: &Node) -> bool {
        let last = kept_end(at)
            .checked_sub(1)
            .and_then(|it| at.image.chained(it));
        let last = last
            .map(|it| Key::of(at.shard, it))
            .or(self.world.last_block(at.index));
        let (primary, version) = match last.and_then(|it| self.world.checker.topology_at(it)) {
            Some(logged) => (logged.primary, logged.version),
            None => (self.world.sites[0].cluster, Version(0)),
        };
        primary == self.world.sites[at.site].cluster
            && version.branch() != self.world.version().branch()
    }

    fn describe(&self) -> String {
        let line = |(log, it): (usize, &Node)| match it.live() {
            None => format!("\n  n{log} is down"),
            Some(at) => format!(
                "\n  n{log} site {} {:?} epoch {} knows {} holds {} votes {} \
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
        self.world.nodes.iter().enumerate().map(line).collect()
    }
}

// Orders.
impl Operator {
    /// Lets time pass, with faults and repairs.
    pub fn pass(&mut self, time_us: u64) -> Checked {
        for _ in 0..time_us.div_ceil(LOOK_US) {
            self.world.run_for(LOOK_US)?;
            if self.repairs {
                (0..self.world.nodes.len()).try_for_each(|log| self.repair(log))?;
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
        let (mut since_us, mut has_mended) = (self.world.now_us, false);
        self.world.note(format_args!("operator waits for {what}"));
        while !attempt(self)? {
            if self.world.now_us - since_us >= STUCK_US
                && !has_mended
                && self.world.mend_sole_blocks()?
            {
                (since_us, has_mended) = (self.world.now_us, true);
            }
            let waited_us = self.world.now_us - since_us;
            if waited_us >= STUCK_US {
                return Err(self.give_up(&format!("waiting for {what} since {since_us}")));
            }
            if waited_us >= CALM_AFTER_US {
                self.world.set_calm(true);
                self.repair_leaderless()?;
            }
            self.pass(LOOK_US)?;
        }
        self.world.set_calm(false);
        Ok(())
    }

    /// The verdict on a wait that has lasted too long.
    pub fn give_up(&self, why: &str) -> Verdict {
        Verdict {
            name: Name::Stuck,
            details: format!("{why}:{}", self.describe()),
        }
    }

    pub fn wait(&mut self, what: &str, is_done: impl Fn(&Operator) -> bool) -> Checked {
        self.retry(what, |it| Ok(is_done(it)))
    }

    /// Waits for a new ack of a site in every shard.
    pub fn await_acks(&mut self, site: usize) -> Checked {
        let before = self.world.sites[site].acks.clone();
        self.wait("acks", |it| {
            it.world
                .shards()
                .all(|shard| it.world.sites[site].acks[shard] > before[shard])
        })
    }

    /// Offers an order to the nodes of a site. Returns its version if one takes it.
    pub fn order(&mut self, site: usize, order: &Order) -> Result<Option<Version>, Verdict> {
        let (mut set, world) = (self.world.set(site, 0), &mut self.world);
        let first = world.rng.index(set.len());
        set.rotate_left(first);
        set.retain(|log| world.nodes[*log].awake());
        for log in set {
            let time = world.nodes[log].time(world.now_us);
            let result = world.process(log).shard.order(time, order);
            if let Ok(version) = result {
                world.checker.fork(version.branch());
            }
            world.pump(log)?;
            if let Ok(version) = result {
                world.note(format_args!("n{log} takes the order for {version}"));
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
                shards: self.world.options.shards as u16,
                from_now: site.from_now,
                nodes,
            }
        };
        let clusters: Vec<Planned> = sites.iter().map(planned).collect();
        let centre = self.world.sites[self.world.primary()].cluster;
        let edges = clusters.iter().map(|it| (centre, it.id));
        let edges = edges.filter(|it| it.1 != centre).collect();
        Plan { clusters, edges }
    }

    /// Makes the star consist of these sites.
    pub fn apply(&mut self, sites: &[usize]) -> Checked {
        self.retry("the plan", |it| {
            let members = it.members();
            let skips = |site: &usize| it.world.sites[*site].from_now && !members.contains(site);
            it.world.adds_from_now |= sites.iter().any(skips);
            it.order(it.world.primary(), &Order::Apply(it.plan(sites)))?;
            Ok(it.members() == sites && it.world.shards().all(|shard| it.leader(shard).is_some()))
        })?;
        self.world.adds_from_now = false;
        Ok(())
    }

    /// Returns as soon as shard 0 has committed the switch.
    pub fn begin_switch(&mut self, to: usize) -> Checked {
        let order = Order::Switch(self.world.sites[to].cluster);
        self.retry("the decision to switch", |it| {
            let branch = it.world.version().branch();
            let is_left = |log: &Node| match log.state() {
                Some(MirrorState::Diverged(_) | MirrorState::Gap(..)) => true,
                _ => log
                    .live()
                    .is_some_and(|it| it.role == Role::Mirror && it.star.held.branch() != branch),
            };
            if it.logs(to).iter().any(is_left) {
                it.world.nodes_of(to).try_for_each(|log| it.repair(log))?;
            } else if it.is_ready(to) {
                it.order(it.world.primary(), &order)?;
            }
            Ok(it.world.primary() == to)
        })?;
        self.world.report.count("switches", 1);
        Ok(())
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
            if taken.is_none() && it.world.primary() == site && it.leader(0).is_some() {
                // A planned switch to this site has finished first.
                return Ok(true);
            } else if taken.is_none() {
                it.world.isolate_site(site, true);
            }
            Ok(taken.is_some_and(|version| it.logs(site).iter().any(|log| log.saved >= version)))
        })?;
        self.world.report.count("promotions", 1);
        Ok(())
    }

    /// An operator who has long waited for a leader does what the primary's nodes ask for.
    fn repair_leaderless(&mut self) -> Checked {
        for log in self.world.nodes_of(self.world.primary()) {
            if self.leader(self.world.nodes[log].shard).is_none() {
                self.repair(log)?;
            }
        }
        Ok(())
    }

    /// The node that `star rejoin` compares a log with.
    fn source_for(&self, at: &Node) -> Option<&LogStatus> {
        self.leader(at.shard).or_else(|| {
            let set = self.world.set(self.world.primary(), at.shard).into_iter();
            let others = set.filter(|log| *log != at.index);
            let live = others.filter_map(|log| self.world.nodes[log].live());
            let holders =
                live.filter(|it| it.star.held == self.world.version() && it.role != Role::Idle);
            let best = holders.max_by_key(|it| it.high_watermark)?;
            let (known, cluster) = (at.checkpoint()?, self.world.sites[at.site].cluster);
            rejoined::needs_no_leader(&known, cluster, best.high_watermark).then_some(best)
        })
    }

    /// Follows the runbook for a log that cannot heal by itself.
    fn repair(&mut self, log: usize) -> Checked {
        let at = &self.world.nodes[log];
        if excuses::LAST_COPY_DAMAGED.covers(self.has_only_copy_damaged(at)) {
            return self.rebuild(log);
        }
        let Some(state @ (MirrorState::Diverged(_) | MirrorState::Gap(..))) = at.state() else {
            return Ok(());
        };
        let (version, shard) = (self.world.version(), at.shard);
        if at.version() != version {
            return Ok(());
        }
        let Some(source) = self.source_for(at) else {
            return Ok(());
        };
        let is_clean = self.is_clean(log);
        if matches!(state, MirrorState::Diverged(_)) {
            // The block that differs may still wait for room. It is judged once the disk has it.
            let is_unwritten = at.live().is_some_and(|it| it.log_end.0 > at.image.end());
            if at.disk.in_flight().len() > 0 || is_clean && is_unwritten {
                return Ok(());
            }
            ensure(
                excuses::DIVERGED.covers(!is_clean),
                Name::FalselyDiverged,
                || format!("log {log}:{}", self.describe()),
            )?;
        } else if !excuses::GAP
            .covers(self.is_former_primary(at) && (!is_clean || source.log_start.0 > kept_end(at)))
        {
            return Ok(());
        } else if at.site == self.world.primary() {
            // A node without a copy has nothing to regain.
            let set = self.world.set(at.site, shard).into_iter();
            let mut peers = set
                .map(|it| &self.world.nodes[it])
                .filter(|it| !it.is_idle());
            let has_gap = |it: &Node| matches!(it.state(), Some(MirrorState::Gap(..)));
            let is_emptied =
                |it: &Node| it.has_lost_blocks() && it.live().is_none_or(|it| !it.star.can_vote);
            if excuses::ONE_AT_A_TIME.forbids(peers.any(|it| is_emptied(it) && !has_gap(it))) {
                return Ok(());
            }
        }
        let mirror = at.live().and_then(|it| it.star.mirror.as_ref());
        let names_rejoin = mirror.is_some_and(|it| {
            matches!(
                it.cause,
                Some(MirrorCause::Gap(..) | MirrorCause::Diverged(_))
            )
        });
        ensure(names_rejoin, Name::Stuck, || {
            format!("log {log} does not point to `star rejoin`: {mirror:?}")
        })?;
        let (is_damaged, primary_start) = (at.harm.is_harmed(), source.log_start);
        let primary_end = (source.role != Role::Leader).then_some(source.high_watermark);
        self.world.report.count(state.name(), 1);
        if is_damaged {
            // The command refuses a damaged log.
            return self.rebuild(log);
        }
        self.world.crash_node(log, true);
        self.world.rejoin(log, primary_start, primary_end);
        self.world.nodes[log].joins = true;
        self.world.start_node(log)
    }

    fn rebuild(&mut self, log: usize) -> Checked {
        self.world.crash_node(log, false);
        self.world.wipe(log);
        self.world.forget_lost_rosters(log);
        self.world.nodes[log].joins = true;
        self.world.start_node(log)
    }
}

// The end of a run.
impl Operator {
    /// Ends all faults. Every cluster must reach the primary's bytes, with nothing lost or leaked.
    pub fn finish(mut self) -> Result<Report, Verdict> {
        let rested = self.come_to_rest();
        rested.map_err(|verdict| self.world.excuse_wait(verdict))?;
        Ok(self.world.finish())
    }

    fn come_to_rest(&mut self) -> Checked {
        if self.world.is_star() {
            self.reunite()?;
        }
        self.world.come_to_rest()
    }

    /// Brings all sites back into the star, and replaces the logs that cannot follow.
    fn reunite(&mut self) -> Checked {
        self.world.heal()?;
        (self.repairs, self.world.clients_active) = (true, true);
        self.wait("the new addresses", Operator::lists_all_addresses)?;
        self.apply(&self.world.attended())?;
        self.await_acks(self.world.primary())?;
        self.world.clients_active = false;
        self.wait("the clients", |it| it.world.are_clients_done())?;
        let nodes = self.world.attended_nodes();
        self.wait("lag 0", |it| nodes.iter().all(|node| it.is_level(*node)))?;
        self.world.checker.go_on_with(self.world.version().branch());
        Ok(())
    }

    fn is_level(&self, log: usize) -> bool {
        let at = &self.world.nodes[log];
        let Some((own, leader)) = at.live().zip(self.leader(at.shard)) else {
            return false;
        };
        let is_primary = at.site == self.world.primary();
        if is_primary && !self.world.is_settled(at.site, at.shard) {
            return false;
        }
        if at.is_idle() {
            // It must be able to send its clients on.
            let knows = if is_primary {
                own.open_epoch == Some(leader.epoch) && own.log_end.0 == 0
            } else {
                own.star.holder.is_some()
            };
            return knows && own.star.held == self.world.version();
        }
        let follows = own
            .star
            .mirror
            .as_ref()
            .map(|it| (it.state, it.lag_records));
        let wanted =
            (at.site != self.world.primary()).then_some((MirrorState::Replicating, Some(0)));
        follows == wanted
            && [own.high_watermark, own.log_end] == [leader.log_end; 2]
            && own.star.can_vote
    }
}
