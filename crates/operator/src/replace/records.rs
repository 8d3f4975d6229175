//! Waits until a replaced node has all records, and until its star lists its new address.

use crate::stage::{self, PAUSE, STARTING};
use crate::{Answer, Failure, Line, Next, Step, Stop, Survey, World};
use millrace_node::status::cluster::LogKey;
use millrace_node::status_json::{Log, Role, Status};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a star may take to list the new address. Its primary may have to elect a leader first.
const LISTED: Duration = Duration::from_secs(10);

/// How long to wait for a new node's records.
#[derive(Clone, Copy)]
pub(super) enum Patience {
    /// The node may also not be started yet.
    InAll(Duration),
    WithoutProgress(Duration),
}

/// Waits until the new node reaches the high watermarks that its peers had when the wait began.
pub(super) fn wait_for_records(
    world: &mut dyn World,
    node: u32,
    own: &str,
    peers: &[String],
    logs: &BTreeSet<LogKey>,
    patience: Patience,
) -> Result<(), Failure> {
    let mut catch_up = CatchUp {
        node,
        own,
        peers,
        logs,
        patience,
        wanted: BTreeMap::new(),
        lacks: None,
        blocks: 0,
        advanced_at: Duration::ZERO,
    };
    let Some(mut last) = stage::run(world, |survey| catch_up.next(survey))? else {
        say!(
            world,
            "node {node} does not run yet; start it: it gets all records by itself"
        )?;
        return Ok(());
    };
    if let Some(line) = stage::run(world, |survey| await_star(survey, own, &mut last))? {
        world.say(Line::Text(line))?;
    }
    Ok(say!(world, "node {node} has all records")?)
}

struct CatchUp<'a> {
    node: u32,
    own: &'a str,
    peers: &'a [String],
    logs: &'a BTreeSet<LogKey>,
    patience: Patience,
    /// The high watermarks that the node must reach.
    wanted: BTreeMap<LogKey, u64>,
    /// What it lacked at its last answer; none before its first.
    lacks: Option<String>,
    /// The most of the wanted blocks that it has had.
    blocks: u64,
    advanced_at: Duration,
}

impl CatchUp<'_> {
    /// Ends with the node's status, or with none if it was never started.
    fn next(&mut self, survey: &Survey) -> Next<Option<Status>> {
        let (Patience::InAll(limit) | Patience::WithoutProgress(limit)) = self.patience;
        let is_in_all = matches!(self.patience, Patience::InAll(_));
        if self.wanted.len() < self.logs.len() {
            self.wanted = committed_by_peers(survey.statuses(self.peers)?);
        }
        if let Ok(status) = survey.status(self.own)? {
            let held = |(id, end): (&LogKey, &u64)| Some(status.log(*id)?.log_end.min(*end));
            let copied: u64 = self.wanted.iter().filter_map(held).sum();
            if copied > self.blocks && !is_in_all {
                (self.advanced_at, self.blocks) = (survey.elapsed, copied);
            }
            self.lacks = self.logs.iter().find_map(|id| {
                let why = incomplete(status.log(*id), self.wanted.get(id))?;
                let name = status.log(*id).map_or("a new shard".to_owned(), Log::title);
                Some(format!("{name}: {why}"))
            });
            if self.lacks.is_none() {
                return Ok(Step::Done(Some(status)));
            }
        }
        if survey.elapsed - self.advanced_at >= limit {
            let (node, own) = (self.node, self.own);
            let why = self.lacks.as_deref().unwrap_or("it does not answer");
            return Err(Stop::from(format!(
                "node {node} does not have all records after {} s ({why}); fix: see `millrace \
                 status --node {own}`, then repeat the command",
                limit.as_secs()
            )));
        }
        if is_in_all && self.lacks.is_none() && survey.elapsed >= STARTING {
            return Ok(Step::Done(None));
        }
        Ok(Step::wait(PAUSE))
    }
}

/// The highest high watermark of each log among the other nodes that answer.
fn committed_by_peers(peers: Vec<Answer>) -> BTreeMap<(u32, u16), u64> {
    let mut ends: BTreeMap<(u32, u16), u64> = BTreeMap::new();
    for peer in peers.into_iter().flatten() {
        let logs = peer.shards.into_iter();
        for log in logs.filter(|it| !matches!(it.role, Role::Recovering | Role::Failed)) {
            let most = ends.entry(log.id()).or_default();
            *most = log.high_watermark.max(*most);
        }
    }
    ends
}

/// Why the new node's log cannot be shown to be complete. `end` is its peers' high watermark. A
/// high watermark may be stale, so a follower also needs its leader's confirmation.
fn incomplete(log: Option<&Log>, end: Option<&u64>) -> Option<String> {
    let Some((log, end)) = log.zip(end) else {
        return Some("the nodes have not reported its end".to_owned());
    };
    let cause = log.following.as_ref().map_or("", |it| &it.cause);
    match log.role {
        Role::Idle if log.roster.is_some() => None,
        _ if log.high_watermark < *end => Some(format!("{} of {end} blocks", log.high_watermark)),
        Role::Leader | Role::Mirror => None,
        Role::Follower => (!cause.is_empty()).then(|| cause.to_owned()),
        _ => Some(format!("its role is {}", log.role)),
    }
}

/// The address under which the star lists the node, and whether the star follows its changes. It
/// does so if it lists some node of this cluster under that node's own address.
fn listed(status: &Status) -> Option<(&str, bool)> {
    let mut clusters = status.star.iter().flat_map(|it| &it.clusters);
    let cluster = clusters.find(|it| it.id == status.cluster && !it.removed)?;
    let is_listed = |address: &String| cluster.nodes.iter().any(|it| it.address == *address);
    let own = cluster.nodes.iter().find(|it| it.id == status.node)?;
    let follows = status.members.iter().any(|it| is_listed(&it.address));
    Some((&own.address, follows))
}

/// Waits until the star, if any, lists the node at `own`. Ends with a line for the operator.
fn await_star(survey: &Survey, own: &str, last: &mut Status) -> Next<Option<String>> {
    if let Ok(status) = survey.status(own)? {
        *last = status;
    }
    let (node, Some((address, follows))) = (last.node, listed(last)) else {
        return Ok(Step::Done(None));
    };
    let line = format!("the star lists node {node} at {address}");
    let fix = if address == own {
        return Ok(Step::Done(Some(line)));
    } else if !follows {
        "if other clusters no longer reach the node there, correct the file of `millrace star show \
         --toml`, and give it to `millrace star apply`"
    } else if survey.elapsed >= LISTED {
        "it changes that once the primary has a leader and reaches this cluster"
    } else {
        return Ok(Step::wait(PAUSE));
    };
    Ok(Step::Done(Some(format!("warning: {line}; {fix}"))))
}
