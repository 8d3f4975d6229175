//! Finds the shards that are not as the list of streams says, for `stream list` and `status`.
//!
//! The tags come from the nodes' status, so a shard needs no leader to be compared. A secondary
//! cluster is not compared: each of its logs lags on its own.

use crate::stage::{self, SHORT_PAUSE};
use crate::{Failure, Next, Step, Survey, World};
use millrace_client::streams::{Difference, InForce, differences};
use millrace_node::status::cluster::Cluster;
use millrace_node::status::problems::Problem;
use millrace_node::status_json::{Log, Role, Status};
use millrace_wire::catalog::Table;
use millrace_wire::membership::facts::TrimLimits;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A difference must last this long: a command may be under way, and a status is a moment old.
const SETTLE: Duration = Duration::from_secs(2);

/// The copy of each log that has committed most.
#[derive(Default)]
pub struct Copies(BTreeMap<u16, Log>);

/// Collects [`Copies`], with one answer from each node.
struct Collection {
    copies: Copies,
    open: Vec<String>,
    asked: BTreeSet<String>,
    last_error: String,
}

impl Collection {
    fn next(&mut self, survey: &Survey, patience: Duration) -> Next<()> {
        while !self.copies.are_of_leaders() && !self.open.is_empty() {
            let arrived = survey.arrived(&self.open)?;
            if arrived.is_empty() && survey.elapsed < patience {
                return Ok(Step::wait(SHORT_PAUSE));
            } else if arrived.is_empty() {
                break;
            }
            for (address, answer) in arrived {
                self.open.retain(|it| *it != address);
                match answer {
                    Ok(status) => {
                        self.copies.add(&status);
                        let members = status.members.into_iter().map(|it| it.address);
                        self.open
                            .extend(members.filter(|it| self.asked.insert(it.clone())));
                    }
                    Err(error) => self.last_error = error.why,
                }
            }
        }
        if self.copies.0.is_empty() {
            return Err(Failure::temporary(self.last_error.clone()).into());
        }
        Ok(Step::Done(()))
    }
}

impl Copies {
    /// Asks these nodes and their members, until every log's leader has answered.
    pub fn ask(
        world: &mut dyn World,
        seeds: &[String],
        patience: Duration,
    ) -> Result<Copies, Failure> {
        let mut collection = Collection {
            copies: Copies::default(),
            open: seeds.to_vec(),
            asked: seeds.iter().cloned().collect(),
            last_error: "no node told its status in time".to_owned(),
        };
        stage::run(world, |survey| collection.next(survey, patience))?;
        Ok(collection.copies)
    }

    /// The copies in a cluster; none if its list of streams cannot be read, or was never used.
    pub fn to_compare(cluster: &Cluster) -> Option<Copies> {
        let mut copies = Copies::default();
        cluster.answering().for_each(|(_, it)| copies.add(it));
        let is_readable =
            |it: &&Log| it.is_catalog() && it.role == Role::Leader && !it.lacks_table();
        let catalog = copies.0.values().find(is_readable)?;
        let is_used = catalog.committed_offset > 0 || copies.tags().values().any(Option::is_some);
        is_used.then_some(copies)
    }

    /// The differences from `table` that last, each with the names of its shards. `again` supplies
    /// a newer table and newer copies.
    pub fn compare(
        &self,
        world: &mut dyn World,
        table: &Table,
        again: impl Fn() -> Result<(Table, Copies), String>,
    ) -> Result<Vec<(String, Difference)>, Failure> {
        let mut lasting = differences(table, &self.tags());
        stage::run(world, |survey| {
            if !lasting.is_empty() {
                let (table, copies) = again()?;
                let now = differences(&table, &copies.tags());
                lasting.retain(|it| now.contains(it));
            }
            if lasting.is_empty() || survey.elapsed >= SETTLE {
                return Ok(Step::Done(()));
            }
            Ok(Step::wait(SHORT_PAUSE))
        })?;
        lasting.sort_by_key(|it| it.listed.map(|(name, _)| name));
        let groups =
            lasting.chunk_by(|one, next| (one.listed, one.kept) == (next.listed, next.kept));
        let named = |alike: &[Difference]| {
            let names = Vec::from_iter(alike.iter().map(|it| self.name(table, it.log)));
            (some_of(&names), alike[0])
        };
        Ok(groups.map(named).collect())
    }

    /// The names of the listed shards of which no copy answers, if a primary has any.
    pub fn unseen(&self, table: &Table) -> Option<String> {
        let is_unseen = |it: &Log| matches!(it.role, Role::Recovering | Role::Idle | Role::Failed);
        let unseen = table
            .logs()
            .filter(|log| self.0.get(log).is_some_and(is_unseen));
        let names = some_of(&Vec::from_iter(unseen.map(|log| self.name(table, log))));
        (!names.is_empty() && self.0.values().all(|it| it.role != Role::Mirror)).then_some(names)
    }

    fn add(&mut self, status: &Status) {
        let rank = |it: &Log| (it.high_watermark, it.role == Role::Leader);
        for log in &status.shards {
            if self.0.get(&log.shard).is_none_or(|it| rank(it) < rank(log)) {
                self.0.insert(log.shard, log.clone());
            }
        }
    }

    /// A secondary has no leaders to wait for.
    fn are_of_leaders(&self) -> bool {
        let is_final = |it: &Log| matches!(it.role, Role::Leader | Role::Mirror);
        !self.0.is_empty() && self.0.values().all(is_final)
    }

    /// The space that one copy of these logs takes, with what is prepared ahead.
    pub fn disk_bytes(&self, logs: &[Option<u16>]) -> Option<u64> {
        let of_log = |log| self.0.get(log)?.size?.disk_bytes;
        logs.iter().flatten().map(of_log).sum()
    }

    /// The bytes of blocks in one copy of these logs; none if a shard has no copy that answers.
    pub fn size(&self, logs: &[Option<u16>]) -> Option<u64> {
        logs.iter()
            .flatten()
            .map(|log| self.0.get(log)?.stored_bytes())
            .sum()
    }

    fn tags(&self) -> InForce {
        let tag = |log: &Log| {
            let tag = log.tag.as_ref()?;
            let limits = TrimLimits {
                bytes: tag.retention_bytes,
                age_s: tag.retention_age_s,
            };
            Some((log.shard, tag.stream_id.map(|id| (id, limits))))
        };
        self.0
            .values()
            .filter(|it| it.role != Role::Mirror)
            .filter_map(tag)
            .collect()
    }

    /// A log as `STREAM/SHARD`: by the table, or else by its tag.
    fn name(&self, table: &Table, log: u16) -> String {
        let listed = table.entries.iter().find_map(|entry| {
            let shard = entry.logs.iter().position(|it| *it == Some(log))?;
            Some(format!("{}/{shard}", entry.name))
        });
        listed.unwrap_or_else(|| {
            let copy = &self.0[&log];
            let shard = copy.stream.as_ref().map_or(log, |it| it.shard);
            format!("{}/{shard}", copy.stream_name())
        })
    }
}

fn some_of(names: &[String]) -> String {
    const NAMED: usize = 12;
    match names.split_at_checked(NAMED) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

/// What a lasting difference means for these shards.
pub fn problem(
    shards: String,
    difference: &Difference,
    limits_text: fn(TrimLimits) -> String,
) -> Problem {
    let Some((_, listed)) = difference.listed else {
        return Problem::StreamUnlisted { shards };
    };
    let Some(kept) = difference.kept else {
        return Problem::StreamHalfDone { shards };
    };
    let keeps_more = kept.widest(listed) == kept;
    let (kept, listed) = (limits_text(kept), limits_text(listed));
    if keeps_more {
        Problem::StreamKeepsMore {
            shards,
            kept,
            listed,
        }
    } else {
        Problem::StreamTrimsEarly {
            shards,
            kept,
            listed,
        }
    }
}

/// For a new stream without limits: an operator who has set `log.retention` may expect it to apply.
pub fn warn_of_node_retention(
    world: &mut dyn World,
    seeds: &[String],
    name: &str,
) -> Result<(), Failure> {
    let status = stage::once(world, |survey| {
        for seed in seeds {
            if let Ok(status) = survey.status(seed)? {
                return Ok(Some(status));
            }
        }
        Ok(None)
    })?;
    let kind = status.and_then(|mut it| it.resize.shared_settings.remove("log.retention"));
    if kind.is_some_and(|it| it != "none") {
        note!(
            world,
            "warning: log.retention limits only the stream `default`, so {name} can fill the disk; \
             fix: run `millrace stream set {name} --retention-bytes SIZE --yes`"
        )?;
    }
    Ok(())
}
