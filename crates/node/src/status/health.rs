//! A node's health: one line for each problem, with its fix.
//!
//! A node is healthy if every core reports and every log is open and has room. In a set (a cluster
//! that commits by majority), each log on the node must also be able to commit as a leader, or hear
//! its leader and keep up as a follower. In a mesh, each node accepts appends alone, so a lost link
//! does not make it unhealthy. Neither does another node's lag. In a star, a mirror (a secondary
//! cluster's copy of a log) must replicate and keep up, and a leader must be allowed to append.
//!
//! [`reasons`] serves `/healthz`, [`unready`] serves `/readyz`, and [`hung`] serves `/livez`.

use super::{Behind, BucketReport, LinkStatus, LinkView, LogStatus, Role, Snapshot};
use millrace_engine::shard::status::{PAUSED_THERE, PEER_FULL};
use millrace_engine::star::MirrorState;
use millrace_wire::code::Code;
use millrace_wire::message::Message;
use millrace_wire::types::{LogId, NodeId};
use std::time::{Duration, Instant};

/// A core reports ten times a second. After this long without a report it counts as hung.
const SILENCE: Duration = Duration::from_secs(2);

/// A core that is silent for this long will not recover without a restart.
const STUCK: Duration = Duration::from_secs(60);

/// How long a link or leader may be down before the node is unhealthy. Restarts take less.
const GONE_US: u64 = 3_000_000;

/// How long an operation of the disk may take before the disk is taken to hang.
const HANGS_US: u64 = 3_000_000;

/// How long this node may lack a committed record before it counts as behind.
const BEHIND: Duration = Duration::from_secs(5);

/// Every reason why the node is not well at `now`.
pub fn reasons(snapshot: &Snapshot, now: Instant) -> Vec<String> {
    let mut reasons = unready(snapshot, now);
    if snapshot.resources.is_some_and(|found| found.data_gone) {
        let gone = Message::DataGone;
        reasons.push(format!("{}; fix: {}", gone.meaning(), gone.fix()));
    }
    if let Some(security) = &snapshot.status.security {
        // `unready` has listed that one.
        reasons.extend(
            security
                .reasons()
                .filter(|it| Some(it) != security.lockout()),
        );
    }
    let bucket = snapshot.bucket.as_ref().as_ref();
    reasons.extend(bucket.into_iter().flat_map(BucketReport::reasons));
    for shard in &snapshot.shards {
        let log = shard.log;
        if shard.role == Role::Leader && snapshot.status.is_set() {
            reasons.extend(cannot_commit(snapshot, shard));
        }
        reasons.extend(damaged(snapshot, shard));
        // With a leader the doubt ends by itself. A sole candidate reports what it waits for.
        if let Some(doubt) = &shard.doubt
            && shard.role == Role::Follower
            && shard.open_epoch.is_none()
        {
            let (text, fix) = (doubt.text(), doubt.fix());
            reasons.push(format!("log {log} has no leader, and {text}; fix: {fix}"));
        }
        for (link, block) in shard.links.iter().filter_map(|l| Some((l, l.diverged_at?))) {
            let (here, peer) = (
                node_flag(snapshot, None),
                node_flag(snapshot, Some(link.peer)),
            );
            reasons.push(format!(
                "log {log}: node {} holds other blocks at {block} or before; fix: see `millrace \
                 diverge show{here}{peer}`",
                link.peer
            ));
        }
        let waits_us = shard.disk_waits_us.filter(|_| !shard.is_full);
        if let Some(us) = waits_us.filter(|us| *us >= HANGS_US) {
            reasons.push(format!(
                "log {log}: its disk has not finished an operation for {} s, and nothing can be \
                 written meanwhile; fix: see the kernel's log (dmesg); if it does not recover, \
                 stop this node and replace the disk",
                us / 1_000_000
            ));
        }
        if shard.is_full {
            reasons.push(format!(
                "log {log} has no space: its disk is full and appends are refused; fix: {}",
                Code::NoSpace.fix()
            ));
        }
        reasons.extend(at_limit(shard));
    }
    reasons
}

/// Why the node is not ready: it is starting or stopping, a log is closed, reads would be stale,
/// clients refuse its certificate, or the bucket's API cannot answer. A rolling restart waits for
/// readiness before it restarts the next node. So problems that the next restart would not worsen,
/// such as a full disk, are omitted.
pub fn unready(snapshot: &Snapshot, now: Instant) -> Vec<String> {
    let mut reasons = Vec::new();
    for (core, report) in snapshot.cores.iter().enumerate() {
        match report.at.map(|at| now.saturating_duration_since(at)) {
            None => reasons.push(format!("core {core} has not reported yet")),
            Some(age) if age > SILENCE => {
                let seconds = age.as_secs_f64();
                reasons.push(format!("core {core} has not reported for {seconds:.1} s"));
            }
            Some(_) if report.stopping => reasons.push(format!("core {core} is stopping")),
            Some(_) => {}
        }
    }
    let security = snapshot.status.security.as_ref();
    reasons.extend(security.and_then(|it| it.lockout()).cloned());
    for shard in &snapshot.shards {
        let log = shard.log;
        match shard.role {
            Role::Failed => reasons.push(format!("log {log} is closed: {}", shard.failed)),
            Role::Recovering => reasons.push(format!("log {log} is recovering")),
            Role::Opening if shard.waits_for.is_empty() => {
                reasons.push(format!("log {log} has no open epoch yet"));
            }
            Role::Opening => {
                reasons.push(format!("log {log} has no open epoch: {}", shard.waits_for));
            }
            Role::Follower if snapshot.status.is_set() => {
                let gone = leader_is_gone(snapshot, shard);
                reasons.extend(gone.or_else(|| is_behind(snapshot, shard, now)));
            }
            Role::Mirror => reasons.extend(stale_mirror(snapshot, shard, now)),
            Role::Leader if !shard.star.refuses.is_empty() => {
                reasons.push(format!("log {log} refuses appends: {}", shard.star.refuses));
            }
            Role::Idle if shard.roster.is_none() => reasons.push(format!(
                "log {log} has not heard which nodes hold it; fix: start the other nodes, or add \
                 this one with `millrace resize`"
            )),
            Role::Leader | Role::Follower | Role::Idle => {}
        }
    }
    if let Some(why) = Option::as_ref(&snapshot.bucket).and_then(|it| it.unready.as_ref()) {
        reasons.push(format!("the HTTP API of the bucket answers 503: {why}"));
    }
    reasons
}

/// Cores that have been silent for so long that only a restart helps. A core that has never
/// reported is still starting, and its recovery may take long.
pub fn hung(snapshot: &Snapshot, now: Instant) -> Vec<String> {
    let cores = snapshot.cores.iter().enumerate();
    let stuck = cores.filter_map(|(core, report)| {
        let age = now.saturating_duration_since(report.at?);
        let seconds = age.as_secs();
        (age > STUCK).then(|| format!("core {core} has not reported for {seconds} s"))
    });
    stuck.collect()
}

/// The ` --node ADDRESS` argument for a suggested command; `None` means this node. Empty if the
/// address is not known.
fn node_flag(snapshot: &Snapshot, node: Option<NodeId>) -> String {
    let id = node.map_or(snapshot.status.node, |node| node.0);
    let address = snapshot.status.address_of(id);
    address.map_or_else(String::new, |address| format!(" --node {address}"))
}

/// Checks whether this leader refuses appends because of `hard` retention.
fn at_limit(shard: &LogStatus) -> Option<String> {
    let (log, held) = (shard.log, shard.size.record_bytes);
    let most = shard.size.refuse_bytes?;
    (shard.role == Role::Leader && held >= most).then(|| {
        format!(
            "log {log} refuses appends: it holds {held} bytes, and its limit is {most}; fix: {}",
            Code::RetentionFull.fix()
        )
    })
}

/// The committed blocks that a follower or mirror lacks. None if it lacks none that it knows of,
/// but hears nothing of new ones.
pub fn blocks_behind(shard: &LogStatus, behind: &Behind) -> Option<u64> {
    let hears = match (&shard.star.mirror, &shard.following) {
        (Some(mirror), _) if shard.role == Role::Mirror => mirror.lag_records.is_some(),
        (_, following) => following.as_ref().and_then(|it| it.silence_us) < Some(GONE_US),
    };
    behind.blocks().filter(|blocks| hears || *blocks > 0)
}

fn damaged(snapshot: &Snapshot, shard: &LogStatus) -> Option<String> {
    let (ranges, waits_for) = (&shard.damage.ranges, &shard.damage.waits_for);
    let first = ranges.first()?.0;
    let blocks: u64 = ranges.iter().map(|(from, end, _)| end.0 - from.0).sum();
    let since_us = ranges.iter().map(|(.., since_us)| *since_us).max();
    let seconds = since_us.unwrap_or_default() / 1_000_000;
    let why = match waits_for.is_empty() {
        true => String::new(),
        false => format!(": {waits_for}"),
    };
    let (log, here) = (shard.log, node_flag(snapshot, None));
    Some(format!(
        "log {log} has {blocks} damaged blocks, first block {first}, for {seconds} s{why}; fix: \
         if it lasts, start the other nodes, then `millrace scrub --repair{here}`"
    ))
}

/// Checks whether this follower has lacked committed records for too long.
fn is_behind(snapshot: &Snapshot, shard: &LogStatus, now: Instant) -> Option<String> {
    let behind = behind_of(snapshot, shard.log)?;
    let (blocks, age) = (behind.blocks()?, behind.age(now));
    let following = shard.following.as_ref()?;
    let leader = shard.leader?;
    let (here, there) = (node_flag(snapshot, None), node_flag(snapshot, Some(leader)));
    let why = match &following.cause[..] {
        "" if shard.catches_up => ": it is catching up".to_owned(),
        "" => format!("; fix: see `millrace status{there}`"),
        PAUSED_THERE => format!(
            ": its leader was told to pause the link; fix: `millrace link resume {}{there}`",
            snapshot.status.node
        ),
        "manual" => {
            format!(": the link was paused here; fix: `millrace link resume {leader}{here}`")
        }
        cause => format!(": {cause}"),
    };
    let (log, seconds) = (shard.log, age.as_secs());
    (age >= BEHIND).then(|| {
        format!(
            "log {log} is {blocks} blocks and {seconds} s behind its leader, so reads here return \
             old records{why}"
        )
    })
}

/// Checks whether a mirror has stopped, or has lacked committed records for too long.
fn stale_mirror(snapshot: &Snapshot, shard: &LogStatus, now: Instant) -> Option<String> {
    let (log, mirror) = (shard.log, shard.star.mirror.as_ref()?);
    let reason = match mirror.state {
        // Every mirror briefly loses its source during an election or a change of the primary.
        MirrorState::NoSource if shard.star.topology.is_some() && mirror.since_us < GONE_US => {
            return None;
        }
        MirrorState::Replicating => {
            let age = behind_of(snapshot, log)?.age(now);
            if age < BEHIND {
                return None;
            }
            let seconds = age.as_secs();
            format!("log {log} is {seconds} s behind the primary, so reads here return old records")
        }
        state => {
            let (state, seconds, cause) =
                (state.name(), mirror.since_us / 1_000_000, &mirror.cause);
            format!("log {log} has not mirrored for {seconds} s ({state}): {cause}")
        }
    };
    if reason.contains("; fix: ") {
        return Some(reason);
    }
    Some(format!(
        "{reason}; fix: see `millrace star show{}`",
        node_flag(snapshot, None)
    ))
}

/// What the cores have seen of a log's lag.
pub fn behind_of(snapshot: &Snapshot, log: LogId) -> Option<&Behind> {
    let mut cores = snapshot.cores.iter();
    cores.find_map(|core| core.usage.get(&log).map(|usage| &usage.behind))
}

/// Checks whether this leader has too few replicating followers to commit.
fn cannot_commit(snapshot: &Snapshot, shard: &LogStatus) -> Option<String> {
    let gone = |link: &&LinkView| {
        let takes_nothing = matches!(link.status, LinkStatus::Disconnected | LinkStatus::Paused);
        (takes_nothing || link.cause == PEER_FULL) && link.since_us >= GONE_US
    };
    let tally = |votes: &dyn Fn(&&LinkView) -> bool, nodes: usize| {
        (
            nodes - shard.links.iter().filter(votes).filter(gone).count(),
            nodes,
        )
    };
    let halves = shard.roster.iter().flat_map(|it| it.halves());
    let halves = halves.map(|half| tally(&|link| half.has(link.peer), half.nodes.len()));
    let weakest = halves.min_by_key(|(there, nodes)| 2 * there > *nodes);
    let (there, nodes) = weakest.unwrap_or_else(|| tally(&|_| true, shard.links.len() + 1));
    let (log, needed) = (shard.log, nodes / 2 + 1);
    let mut links = shard.links.iter();
    let fix = match links.find(|link| link.cause.ends_with("manual")) {
        // A pause must be resumed on the node that requested it.
        Some(link) if link.cause == "manual" => {
            format!(
                "`millrace link resume {}{}`",
                link.peer,
                node_flag(snapshot, None)
            )
        }
        Some(link) => {
            let (here, there) = (snapshot.status.node, node_flag(snapshot, Some(link.peer)));
            format!("`millrace link resume {here}{there}`")
        }
        None if shard.links.iter().any(|link| link.cause == PEER_FULL) => {
            format!(
                "on the followers whose disk is full, {}",
                Code::NoSpace.fix()
            )
        }
        None => "start the other nodes, and check that this node reaches them".to_owned(),
    };
    (there < needed).then(|| {
        format!(
            "log {log} cannot commit: {there} of {nodes} nodes take blocks, it needs {needed}; \
             fix: {fix}"
        )
    })
}

/// Checks whether this follower has not heard from its leader for too long.
fn leader_is_gone(snapshot: &Snapshot, shard: &LogStatus) -> Option<String> {
    let following = shard.following.as_ref()?;
    let silence_us = following.silence_us?;
    (silence_us >= GONE_US).then(|| {
        let (log, seconds) = (shard.log, silence_us / 1_000_000);
        match shard.leader {
            Some(leader) => format!(
                "log {log} follows node {leader}, which has not been heard for {seconds} s; fix: \
                 start that node, or see `millrace status{}`",
                node_flag(snapshot, Some(leader))
            ),
            None if following.cause.starts_with("refused: ") => {
                format!(
                    "log {log} has no leader here for {seconds} s: {}",
                    following.cause
                )
            }
            None => format!(
                "log {log} has no leader: none was heard for {seconds} s; fix: start more nodes, \
                 as an election needs a majority; if a majority is up, read this node's log lines"
            ),
        }
    })
}

#[cfg(test)]
#[path = "health_tests.rs"]
mod tests;
