//! Finds the shards that are not as the list of streams says, for `stream list` and `status`.
//!
//! The tags come from the nodes' status, so a shard needs no leader to be compared. A secondary
//! cluster is not compared: each of its logs lags on its own.

use super::limits_text;
use crate::cli::credentials::credentials;
use crate::cli::nodes;
use millrace::blocking::Streams;
use millrace::client::streams::{Difference, InForce, differences};
use millrace::status::cluster::Cluster;
use millrace::status::problems::Problem;
use millrace::status_json::{Log, Role, Status};
use millrace::wire::catalog::Table;
use millrace::wire::node_facts::TrimLimits;
use millrace::{StreamInfo, StreamsConfig};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// A difference must last this long: a command may be under way, and a status is a moment old.
const SETTLE: Duration = Duration::from_secs(2);
/// Cores publish their status at this rate.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long `status` waits for each answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// The copy of each log that has committed most.
#[derive(Default)]
pub(super) struct Copies(BTreeMap<u16, Log>);

impl Copies {
    /// Asks these nodes and their members, until every log's leader has answered.
    pub(super) fn ask(addresses: &[String], patience: Duration) -> Result<Copies, String> {
        let (sender, answers) = mpsc::channel();
        let (began, mut copies) = (Instant::now(), Copies::default());
        let (mut wanted, mut asked) = (addresses.to_vec(), BTreeSet::new());
        let mut why = "no node told its status in time".to_owned();
        for answered in 1.. {
            for address in wanted.drain(..).filter(|it| asked.insert(it.clone())) {
                let sender = sender.clone();
                thread::spawn(move || drop(sender.send(nodes::status(&address))));
            }
            if answered > asked.len() || copies.are_of_leaders() {
                break;
            }
            match answers.recv_timeout(patience.saturating_sub(began.elapsed())) {
                Ok(Ok(status)) => {
                    wanted.extend(status.members.iter().map(|it| it.address.clone()));
                    copies.add(&status);
                }
                Ok(Err(error)) => why = error,
                Err(_) => break,
            }
        }
        if copies.0.is_empty() {
            Err(why)
        } else {
            Ok(copies)
        }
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

    /// What one copy of a stream takes on a disk; none if a shard has no copy that answers.
    pub(super) fn size(&self, stream: &StreamInfo) -> Option<u64> {
        stream
            .logs
            .iter()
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
            Some(format!("{}/{shard}", entry.key.name))
        });
        listed.unwrap_or_else(|| {
            let copy = &self.0[&log];
            let shard = copy.stream.as_ref().map_or(log, |it| it.shard);
            format!("{}/{shard}", copy.stream_name())
        })
    }
}

/// The problems for `stream list`.
pub(super) fn of_nodes(
    streams: &Streams,
    copies: Result<Copies, String>,
    addresses: &[String],
    patience: Duration,
) -> Vec<Problem> {
    if streams.pool_size() == 0 {
        return Vec::new();
    }
    let ask = || Copies::ask(addresses, patience);
    copies
        .and_then(|copies| compare(streams, copies, ask))
        .unwrap_or_else(not_compared)
}

/// The problems for `status`. It reports a catalog without a leader or a table by itself.
pub(in crate::cli) fn of_cluster(cluster: &Cluster) -> Vec<Problem> {
    let (mut copies, mut addresses) = (Copies::default(), Vec::new());
    for (member, status) in cluster.answering() {
        copies.add(status);
        addresses.push(member.address.clone());
    }
    let is_readable = |it: &&Log| it.is_catalog() && it.role == Role::Leader && !it.lacks_table();
    let Some(catalog) = copies.0.values().find(is_readable) else {
        return Vec::new();
    };
    if catalog.committed_offset == 0 && copies.tags().values().all(Option::is_none) {
        return Vec::new();
    }
    let config = StreamsConfig::new().credentials(credentials()).only_lists();
    Streams::connect(
        &addresses,
        &config.timeout(PATIENCE).connect_timeout(PATIENCE),
    )
    .map_err(|error| error.to_string())
    .and_then(|streams| compare(&streams, copies, || Copies::ask(&addresses, PATIENCE)))
    .unwrap_or_else(not_compared)
}

fn not_compared(why: String) -> Vec<Problem> {
    vec![Problem::StreamsNotCompared { why }]
}

fn compare(
    streams: &Streams,
    copies: Copies,
    ask: impl Fn() -> Result<Copies, String>,
) -> Result<Vec<Problem>, String> {
    let read = || streams.table().map_err(|error| error.to_string());
    let table = read()?;
    let mut lasting = differences(&table, &copies.tags());
    let began = Instant::now();
    while !lasting.is_empty() && began.elapsed() < SETTLE {
        thread::sleep(POLL_INTERVAL);
        let now = differences(&read()?, &ask()?.tags());
        lasting.retain(|it| now.contains(it));
    }
    lasting.sort_by_key(|it| it.listed.map(|(name, _)| name));
    let mut found = Vec::new();
    for alike in lasting.chunk_by(|one, next| (one.listed, one.kept) == (next.listed, next.kept)) {
        let names = Vec::from_iter(alike.iter().map(|it| copies.name(&table, it.log)));
        found.push(problem(names.join(", "), &alike[0]));
    }
    let is_unseen = |it: &Log| matches!(it.role, Role::Recovering | Role::Idle | Role::Failed);
    let unseen = table
        .logs()
        .filter(|log| copies.0.get(log).is_some_and(is_unseen));
    let names = Vec::from_iter(unseen.map(|log| copies.name(&table, log))).join(", ");
    if !names.is_empty() && copies.0.values().all(|it| it.role != Role::Mirror) {
        found.extend(not_compared(format!("no copy of {names} answers")));
    }
    Ok(found)
}

fn problem(shards: String, difference: &Difference) -> Problem {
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
