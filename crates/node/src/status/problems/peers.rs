//! Finds the problems of others that one node can see: peers, secondaries, cursors and targets.
//!
//! None of them fails a probe, because restarting or avoiding this node would not help.

use super::{Lacks, NodeFlag, Problem, Remedy, redundancy};
use crate::status_json::{CauseCode, Link, LinkState, ListedNode, Log, Role, Status};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A mirror is late if it lags by more than this many seconds.
const LATE_S: f64 = 5.0;

pub(super) fn find(status: &Status) -> Vec<Problem> {
    let mut found = Vec::from_iter(status.members.iter().filter_map(|it| peer(status, it)));
    found.extend(redundancy::missing_copies(status));
    found.extend(redundancy::last_majority(status, |it| {
        status.is_connected_to(it)
    }));
    found.extend(redundancy::crowded_racks(status));
    found.extend(redundancy::stuck_moves(status));
    for cluster in status.star.iter().flat_map(|star| &star.clusters) {
        if cluster.id != status.cluster && !cluster.removed {
            found.extend(secondary(status, cluster.id));
        }
    }
    found.extend(cursors(status));
    for task in status.bucket.iter().flat_map(|bucket| &bucket.tasks) {
        if task.is_waiting() {
            found.push(Problem::TaskWaits {
                task: task.name.clone(),
                state: task.status.clone(),
                pending: task.pending,
                here: NodeFlag::here(status),
            });
        }
    }
    found
}

fn peer(status: &Status, member: &ListedNode) -> Option<Problem> {
    let peer = member.node;
    let links = || status.links.iter().filter(|link| link.peer == peer);
    // Until a follower first answers, the leader reports its whole log as lag.
    let has_answered = |link: &&Link| link.status != LinkState::Disconnected || link.matched > 0;
    let lags = links().filter(has_answered).map(|link| link.lag.records);
    let lacks = Lacks(lags.max().unwrap_or(0));
    if !member.connected {
        let there = NodeFlag::at(&member.address);
        return Some(Problem::PeerNotConnected { peer, lacks, there });
    }
    let paused = links().find(|link| link.status == LinkState::Paused);
    let code = paused.map(Link::code);
    let has_paused_leader = |log: &Log| {
        let code = log.following.as_ref().map(|it| it.code());
        log.leader == Some(peer) && code == Some(CauseCode::PausedHere)
    };
    if code == Some(CauseCode::PausedHere) || status.shards.iter().any(has_paused_leader) {
        let remedy = Remedy::resume_here(status, peer);
        Some(Problem::PeerPausedHere {
            peer,
            lacks,
            remedy,
        })
    } else if code == Some(CauseCode::PausedThere) {
        let remedy = Remedy::resume_there(status, peer);
        Some(Problem::PeerPausedThere {
            peer,
            lacks,
            remedy,
        })
    } else {
        let why = paused?.cause.clone();
        Some(Problem::PeerTakesNothing { peer, lacks, why })
    }
}

/// Checks that a secondary keeps up with the logs that this node leads.
fn secondary(status: &Status, cluster: u32) -> Option<Problem> {
    let mut feeds: BTreeMap<_, Vec<&Link>> = BTreeMap::new();
    for feed in status.feeds.iter().filter(|it| it.cluster == Some(cluster)) {
        feeds.entry(feed.log()).or_default().push(feed);
    }
    let is_late = |feed: &&Link| feed.lag.exceeds(LATE_S);
    let (mut logs, mut records) = (0, 0);
    for log in status
        .shards
        .iter()
        .filter(|it| it.role == Role::Leader && !it.is_light())
    {
        match feeds.get(&log.id()) {
            None => logs += 1,
            Some(feeds) if feeds.iter().all(is_late) => records += feeds[0].lag.records,
            Some(_) => {}
        }
    }
    let here = NodeFlag::here(status);
    if logs > 0 {
        return Some(Problem::SecondaryUnfed {
            cluster,
            logs,
            here,
        });
    }
    (records > 0).then_some(Problem::SecondaryBehind {
        cluster,
        records,
        here,
    })
}

/// The cursors that have missed records, the one with the most lag first.
fn cursors(status: &Status) -> impl Iterator<Item = Problem> {
    let logs = status.shards.iter();
    let all = logs.flat_map(|log| log.cursors.iter().map(move |cursor| (log, cursor)));
    let mut missed = Vec::from_iter(all.filter(|(_, cursor)| cursor.missed > 0));
    missed.sort_by_key(|(_, cursor)| Reverse(cursor.lag));
    missed
        .into_iter()
        .map(|(log, cursor)| Problem::CursorMissed {
            cursor: cursor.name.clone(),
            shard: if status.is_set() {
                log.name()
            } else {
                crate::status::cluster::log_name(false, log.id())
            },
            records: cursor.missed,
        })
}

#[cfg(test)]
#[path = "peers_tests.rs"]
mod tests;
