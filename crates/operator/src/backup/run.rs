//! One run of `millrace backup`: asks every node in turn, and judges the result.
//!
//! It asks the given nodes first, then the other members, and in a secondary cluster then the
//! primary's nodes, which have the leaders. The run is complete, and exits with 0, only if a leader
//! has confirmed the end of every log. During an election it asks all nodes again.

use super::copying::{OneLog, Outcome};
use super::source::{Connect, Source, Stopped, Visit};
use super::{DAMAGE_FIX, damaged, print};
use crate::stage::PAUSE;
use crate::text::bytes;
use crate::{Ended, Failure, World};
use millrace_node::offline::backup::{Backup, Size};
use millrace_wire::body::MetadataOk;
use millrace_wire::limits::STAR_START_MS;
use millrace_wire::topology::Topology;
use millrace_wire::types::{LogId, NodeId, Offset, OriginId, ReadLevel, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

/// How long to wait for leaders after all nodes were asked. An election takes less.
/// A primary that has just started also confirms nothing until it has asked the other clusters.
const LEADER_PATIENCE: Duration = Duration::from_millis(STAR_START_MS + 1000);

/// The command's arguments and surroundings.
#[derive(Debug)]
pub struct Request<'a> {
    /// The nodes to ask first.
    pub seeds: &'a [String],
    /// `--to`.
    pub directory: &'a Path,
    /// `--bytes-per-s`.
    pub bytes_per_s: Option<u64>,
    /// `--keep`.
    pub keep: Option<Duration>,
    /// When the command began, as RFC 3339.
    pub began: String,
    /// The seconds since 1970.
    pub now_s: fn() -> u64,
    /// How to reach a node.
    pub connect: Connect,
}

struct Run<'a> {
    world: &'a mut dyn World,
    request: &'a Request<'a>,
    backup: Option<Backup>,
    /// The status of the first node that answered, if the caller may see it.
    status: Option<millrace_node::status_json::Status>,
    /// The nodes, in the order in which they are asked.
    addresses: Vec<String>,
    logs: BTreeMap<LogId, OneLog>,
    /// Logs whose files were lost since the last complete run, with their first offsets then.
    lost: BTreeMap<LogId, Offset>,
    /// The cluster that was asked, if it was removed from its star.
    removed: Option<OriginId>,
    /// Each warning is printed once, however often the nodes are asked.
    warned: BTreeSet<String>,
    /// Logs that cannot be extended. They hold up no other log.
    damaged: BTreeSet<LogId>,
}

/// Extends the backup. Returns whether it has all that was committed when the command began.
pub fn copy(world: &mut dyn World, request: &Request<'_>) -> Result<bool, Failure> {
    let run = Run {
        world,
        request,
        backup: None,
        status: None,
        addresses: request.seeds.to_vec(),
        logs: BTreeMap::new(),
        lost: BTreeMap::new(),
        removed: None,
        warned: BTreeSet::new(),
        damaged: BTreeSet::new(),
    };
    run.copy()
}

impl Run<'_> {
    fn copy(mut self) -> Result<bool, Failure> {
        let mut until = None;
        loop {
            self.ask_all()?;
            if self.logs.values().any(differs) {
                let text = "the cluster's logs do not continue this backup; fix: see above";
                return Err(Failure::new(text.to_owned()));
            }
            self.confirm_removed()?;
            let mut skipped = false;
            for one in self.logs.values_mut() {
                skipped |= one.skip_gap()?;
            }
            if skipped {
                continue;
            }
            let until = *until.get_or_insert_with(|| self.world.now() + LEADER_PATIENCE);
            if !self.logs.values().any(waits_for_leader) || self.world.now() > until {
                return self.end();
            }
            self.world.pause(PAUSE)?;
        }
    }

    fn warn(&mut self, text: String) -> Result<(), Ended> {
        if !self.warned.contains(&text) {
            note!(self.world, "{text}")?;
            self.warned.insert(text);
        }
        Ok(())
    }

    fn ask_all(&mut self) -> Result<(), Failure> {
        let mut asked: BTreeSet<(OriginId, NodeId)> = BTreeSet::new();
        let mut next = 0;
        while let Some(address) = self.addresses.get(next).cloned() {
            next += 1;
            let (shards, mut client) = match (self.request.connect)(&address) {
                Ok(connected) => connected,
                Err(error) => {
                    self.warn(error.to_string())?;
                    continue;
                }
            };
            let cluster = client.cluster().clone();
            if !asked.insert((cluster.cluster, cluster.node)) {
                continue;
            }
            self.open(&cluster, shards, &address)?;
            let others = cluster.nodes.iter();
            let others = others.filter(|it| !asked.contains(&(cluster.cluster, it.node)));
            self.learn(others.map(|it| &it.address));
            match client.topology() {
                Ok(Some(topology)) => self.follow(&topology, cluster.cluster),
                Ok(None) => {}
                Err(error) => self.warn(format!("{address}: {error}"))?,
            }
            self.ask(&mut *client, &address)?;
        }
        Ok(())
    }

    fn learn<'n>(&mut self, addresses: impl Iterator<Item = &'n String>) {
        for address in addresses {
            if !self.addresses.contains(address) {
                self.addresses.push(address.clone());
            }
        }
    }

    /// Adds the primary's nodes for a secondary. A removed cluster has no primary any more.
    fn follow(&mut self, topology: &Topology, cluster: OriginId) {
        if is_removed(topology, cluster) {
            self.removed = Some(cluster);
        } else if topology.primary != cluster {
            let primary = topology.cluster(topology.primary).into_iter();
            self.learn(primary.flat_map(|it| &it.nodes).map(|it| &it.address));
        }
    }

    /// The log of a removed cluster ends with the block that removed it.
    fn confirm_removed(&mut self) -> Result<(), Failure> {
        let (Some(cluster), Some(backup)) = (self.removed, &self.backup) else {
            return Ok(());
        };
        for (log, one) in &mut self.logs {
            one.save()?;
            if let Some(topology) = backup.topology(*log)?
                && is_removed(&topology, cluster)
            {
                one.confirm();
            }
        }
        Ok(())
    }

    /// Opens the backup with the first node that answers; the others must be of the same cluster.
    fn open(&mut self, cluster: &MetadataOk, shards: u16, address: &str) -> Result<(), Failure> {
        // Identify a set's backup by the origin of its logs. All clusters of a star share that
        // origin, so any of them can extend the backup.
        let is_set = cluster.default_read_level == ReadLevel::Committed.number();
        let id = if is_set {
            cluster.origin
        } else {
            cluster.cluster
        };
        // If the backup is already open, only check that the cluster matches.
        let backup = match self.backup.take() {
            Some(backup) => backup.of(id, shards)?,
            None => {
                let mut backup = Backup::create(self.request.directory, id, shards)?;
                let status = self
                    .world
                    .statuses(&[address.to_owned()])?
                    .remove(0)
                    .map_err(|it| it.why);
                self.status = status.clone().ok();
                if !backup.is_packed() {
                    match status {
                        Ok(status) if status.packs() => backup.start_packing()?,
                        Ok(_) => {}
                        Err(why) => self.warn(format!(
                            "the backup keeps its padding, for lack of the node's status: {why}"
                        ))?,
                    }
                }
                backup
            }
        };
        // A node may have a larger pool than those before it.
        for shard in (0..cluster.leaders.len() as u16).map(ShardId) {
            for origin in cluster.origins.iter().copied() {
                self.open_log(&backup, LogId { origin, shard })?;
            }
        }
        self.backup = Some(backup);
        Ok(())
    }

    fn open_log(&mut self, backup: &Backup, log: LogId) -> Result<(), Failure> {
        if self.logs.contains_key(&log) || self.damaged.contains(&log) {
            return Ok(());
        }
        let copy = match backup.copy(log)? {
            Ok(copy) => copy,
            Err(damage) => {
                let (owner, why) = (backup.last_owner(log)?, damaged(&damage));
                self.warn(format!("{owner} is not copied: {why}; fix: {DAMAGE_FIX}"))?;
                self.damaged.insert(log);
                return Ok(());
            }
        };
        if let Some(why) = backup.shortfall(copy.held())
            && let Some(start) = backup.recorded_start(log)?
        {
            self.warn(format!(
                "{}: {why}; it is copied again",
                backup.last_owner(log)?
            ))?;
            self.lost.insert(log, start);
        }
        self.logs
            .insert(log, OneLog::new(copy, log.shard.0 > backup.shards()));
        Ok(())
    }

    /// Copies from a node the blocks that the backup lacks. All logs are compared first: once one
    /// differs, no log may get a block, or the backup would mix two histories.
    fn ask(&mut self, source: &mut dyn Source, address: &str) -> Result<(), Failure> {
        let busy_logs = self.busy_logs();
        let mut visit = Visit::new(self.world, source, self.request.bytes_per_s, busy_logs);
        let mut results = Vec::from_iter(self.logs.values_mut().map(|one| one.compare(&mut visit)));
        if !self.logs.values().any(differs) {
            for (one, result) in self.logs.values_mut().zip(&mut results) {
                if let Ok(has_all) = *result
                    && let Err(why) = one.take(&mut visit, has_all)
                {
                    *result = Err(why);
                }
            }
        }
        let logs: Vec<LogId> = self.logs.keys().copied().collect();
        for (log, result) in logs.into_iter().zip(results) {
            match result {
                Ok(_) | Err(Stopped::NotHeld) => {}
                Err(Stopped::Ended(ended)) => return Err(ended.into()),
                Err(Stopped::Node(text)) => self.warn(format!("{address}: log {log}: {text}"))?,
                Err(Stopped::Backup(text)) => {
                    let text = format!("{}: {text}", self.request.directory.display());
                    return Err(Failure::new(text));
                }
            }
        }
        Ok(())
    }

    /// How many logs may take appends. The free logs of the pool take none.
    fn busy_logs(&self) -> usize {
        let logs = self.status.iter().flat_map(|it| &it.shards);
        let free = logs.filter(|it| it.is_light() && it.tag.is_some());
        self.logs.len().saturating_sub(free.count()).max(1)
    }

    fn end(mut self) -> Result<bool, Failure> {
        let (world, request) = (self.world, self.request);
        let Some(mut backup) = self.backup else {
            let text = "no node answered: nothing was copied; fix: see above, and name a node \
                        that runs";
            return Err(Failure::new(text.to_owned()));
        };
        let mut reaches_ends = self.damaged.is_empty();
        let mut is_whole = reaches_ends;
        for (log, one) in &mut self.logs {
            let new = one.save()?;
            let (held, outcome) = (one.held(), one.outcome());
            print(world, &backup, held, &format!("{new} blocks new"))?;
            let owner = backup.owner(held)?;
            if let Some(text) = explain(outcome) {
                note!(world, "{owner}: {text}")?;
            }
            let mut reaches_end = matches!(outcome, Outcome::Complete | Outcome::NewGap);
            if let Some(why) = backup.missing_keys(held)?.filter(|_| reaches_end) {
                note!(
                    world,
                    "{owner}: {why}; fix: see `millrace status`, and run the command again"
                )?;
                (reaches_end, is_whole) = (false, false);
            }
            reaches_ends &= reaches_end;
            if reaches_end && owner.needs_no_history() {
                continue;
            }
            is_whole &= outcome == Outcome::Complete;
            if let Some(start) = self.lost.get(log).filter(|it| **it < held.start.offset) {
                note!(
                    world,
                    "{owner}: {} were lost from the backup, and the cluster has trimmed \
                     them; fix: keep any older copy of this backup",
                    owner.offsets(start.0, held.start.offset.0)
                )?;
                is_whole = false;
            }
        }
        let before = request.keep.map(|_| backup.size()).transpose()?;
        let confirmed = self.logs.values_mut().filter_map(OneLog::confirmed);
        backup.expire(
            confirmed,
            (request.now_s)(),
            request.keep.map(|it| it.as_secs()),
        )?;
        if reaches_ends {
            let logs: Vec<_> = self.logs.values().map(|one| one.held().clone()).collect();
            backup.note_nodes(&self.addresses)?;
            self.status
                .iter()
                .try_for_each(|it| backup.note_settings(it))?;
            backup.complete(request.began.clone(), &logs)?;
        }
        print_size(world, backup.size()?, before)?;
        Ok(is_whole)
    }
}

/// `before` is the size before `--keep` was applied, if the run had that flag.
fn print_size(world: &mut dyn World, size: Size, before: Option<Size>) -> Result<(), Failure> {
    let keep = match before {
        Some(before) => format!(
            "; --keep dropped {}",
            bytes(before.all.saturating_sub(size.all))
        ),
        None if size.removed > 0 => "; to bound that, pass --keep AGE".to_owned(),
        None => String::new(),
    };
    Ok(say!(
        world,
        "the backup takes {}, of which the cluster has removed {}{keep}",
        bytes(size.all),
        bytes(size.removed)
    )?)
}

fn is_removed(topology: &Topology, cluster: OriginId) -> bool {
    topology.cluster(cluster).is_some_and(|it| it.removed)
}

fn differs(one: &OneLog) -> bool {
    one.outcome() == Outcome::Differs
}

fn waits_for_leader(one: &OneLog) -> bool {
    matches!(one.outcome(), Outcome::Unconfirmed | Outcome::Ahead(_))
}

/// The line for an outcome that no earlier line explains.
fn explain(outcome: Outcome) -> Option<String> {
    Some(match outcome {
        Outcome::Complete | Outcome::NewGap | Outcome::Differs => return None,
        Outcome::Overtaken => "retention was faster than this run; fix: run the command again \
            without --bytes-per-s; if that is not enough, use a faster disk or line, or raise the \
            stream's limits"
            .to_owned(),
        Outcome::Short => {
            "no node returned the whole log; fix: see above, and run the command again".to_owned()
        }
        Outcome::Unconfirmed => "no leader confirmed the end of the log, so newer records may be \
            missing; fix: start the nodes that are down, and run the command again. A backup of a \
            secondary cluster also needs a connection to the primary, and the right to read there"
            .to_owned(),
        Outcome::Ahead(end) => format!(
            "the cluster has blocks up to {end} only, fewer than the backup; fix: if the cluster \
             was restored or lost records, keep this backup and begin a new one in an empty \
             directory; else run the command again"
        ),
    })
}
