//! Finds the problems of a node itself.
//!
//! A node is healthy if every core reports and every log is open and has room. In a set (a cluster
//! that commits by majority), each log on the node must also be able to commit as a leader, or hear
//! its leader and keep up as a follower. In a mesh, each node accepts appends alone, so a lost link
//! does not make it unhealthy. Neither does another node's lag. In a star, a mirror (a secondary
//! cluster's copy of a log) must replicate and keep up, and a leader must be allowed to append.

use super::advice;
use super::{Lag, NodeFlag, Problem, Remedy, ShellWord, Tally};
use crate::status::{
    Behind, BucketReport, LinkStatus, LinkView, LogStatus, Role, Snapshot, TaskReport,
};
use crate::status_json::{Security, Status};
use millrace_engine::shard::status::CauseKind;
use millrace_engine::star::MirrorState;
use millrace_engine::trouble::MirrorCause;
use millrace_wire::membership::roster::Roster;
use millrace_wire::snapshot::cursor_name;
use millrace_wire::types::NodeId;
use std::time::{Duration, Instant};

/// A core reports ten times a second. After this long without a report it counts as hung.
const SILENCE: Duration = Duration::from_secs(2);

/// A core that is silent for this long will not recover without a restart.
const STUCK: Duration = Duration::from_secs(60);

/// How long a link or leader may be down before the node is unhealthy. Restarts take less.
const GONE_US: u64 = 3_000_000;

/// How long an operation of the disk may take before the disk is taken to hang.
const HANGS_US: u64 = 3_000_000;

/// How long a wait for packing is shown. Each wait is short, so a status would miss most.
const PACKING_SHOWN_US: u64 = 2_000_000;
/// How long this node may lack a committed record before it counts as behind.
const BEHIND: Duration = Duration::from_secs(5);

/// How long a loss of forwarded records makes the node unhealthy.
const LOSS_SHOWN: Duration = Duration::from_secs(3600);

/// How long a refusal of the Kafka port does so. Its clients try again sooner.
const REFUSAL_SHOWN: Duration = Duration::from_secs(600);

/// The node's problems at `now`. Those that make it unready come first.
pub(super) fn find(snapshot: &Snapshot, now: Instant) -> Vec<Problem> {
    let mut found = Vec::new();
    let (security, bucket) = (&snapshot.status.security, &*snapshot.bucket);
    cores(&mut found, snapshot, now);
    if snapshot.status.is_shut_out() {
        found.push(Problem::ShutOut {});
    }
    if snapshot.waits_for_cluster {
        found.push(Problem::WaitsForCluster {});
    }
    if let Some(why) = security.lockout().cloned() {
        found.push(Problem::ClientsLockedOut { why });
    }
    let shards = snapshot.shards.iter();
    let shards = shards.filter(|it| !is_added_to_pool(&snapshot.status, it));
    found.extend(
        shards
            .clone()
            .filter_map(|shard| unready_log(snapshot, shard, now)),
    );
    if let Some(why) = bucket.as_ref().and_then(|it| it.unready.clone()) {
        found.push(Problem::BucketUnready { why });
    }
    if snapshot.resources.is_some_and(|it| it.data_gone) {
        found.push(Problem::DataGone {});
    }
    if let Some(file_system) = snapshot.resources.and_then(|it| it.in_memory) {
        let node = snapshot.status.node;
        found.push(Problem::DataInMemory { node, file_system });
    }
    security_files(&mut found, security);
    if let Some(bucket) = bucket {
        forwarding(&mut found, bucket);
    }
    kafka(&mut found, snapshot, now);
    found.extend(snapshot.uncleaned.iter().cloned());
    for shard in shards {
        unhealthy_log(&mut found, &snapshot.status, shard);
        if shard.role == Role::Leader && has_outrun_snapshot(shard) {
            found.extend(keys_missing(shard).filter(|it| !snapshot.uncleaned.contains(it)));
        }
        found.extend(shard.damage.lost.iter().map(|it| Problem::RecordsLost {
            log: shard.log,
            from: it.start.0,
            end: it.end.0,
        }));
    }
    pressure(&mut found, snapshot);
    if let Some(why) = snapshot.lost_member_list.clone() {
        found.push(Problem::MemberListLost { why });
    }
    found.extend(snapshot.kept.iter().map(|it| Problem::RecordsKept {
        log: it.log,
        from: it.offsets.start,
        end: it.offsets.end,
        megabytes: it.bytes.div_ceil(1_000_000),
        folder: ShellWord(it.path.display().to_string()),
    }));
    found
}

/// Whether a compacted log begins after its snapshot ends. Its cleaner would notice only later.
fn has_outrun_snapshot(log: &LogStatus) -> bool {
    let cursor = || log.cursors.iter().find(|it| it.name == cursor_name());
    log.first_offset() < log.log_start_offset
        && cursor().is_none_or(|it| it.offset < log.log_start_offset)
}

pub(crate) fn keys_missing(log: &LogStatus) -> Option<Problem> {
    log.stream().map(|label| Problem::KeysMissing {
        log: log.log,
        stream: label.name.to_string(),
        shard: label.shard,
        start: log.shown(log.log_start_offset),
    })
}

/// A rolling restart that raises the pool must not wait for logs that need its end.
pub(crate) fn is_added_to_pool(status: &Status, shard: &LogStatus) -> bool {
    let number = shard.log.shard.0;
    let is_in_pool = number >= status.settings.shards;
    is_in_pool && status.shard(number).is_some_and(|it| it.is_unfounded())
}

/// What slows all logs of a node alike is reported once.
fn pressure(found: &mut Vec<Problem>, snapshot: &Snapshot) {
    let (node, logs) = (snapshot.status.node, || snapshot.shards.iter());
    if let Some(stall_us) = logs().filter_map(|it| it.starved_us).max() {
        let stall_ms = stall_us / 1000;
        found.push(Problem::Starved { stall_ms });
    }
    let overdue = logs()
        .filter_map(|it| it.damage.running)
        .filter(|it| it.is_overdue);
    if let Some(seconds) = overdue.map(|it| it.lasted_us / 1_000_000).max() {
        found.push(Problem::ScrubOverdue { node, seconds });
    }
}

fn cores(found: &mut Vec<Problem>, snapshot: &Snapshot, now: Instant) {
    for (core, report) in snapshot.cores.iter().enumerate() {
        // A core that has never reported is not stuck: its recovery may take long.
        let Some(at) = report.at else {
            found.push(Problem::CoreStarting { core });
            continue;
        };
        let age = now.saturating_duration_since(at);
        if age > SILENCE {
            let seconds = age.as_secs_f64();
            found.push(Problem::CoreSilent { core, seconds });
        } else if report.stopping {
            found.push(Problem::CoreStopping { core });
        }
        if age > STUCK {
            let seconds = age.as_secs();
            found.push(Problem::CoreStuck { core, seconds });
        }
    }
}

fn security_files(found: &mut Vec<Problem>, security: &Security) {
    // A lockout is a problem of its own.
    let unusable = security.reasons();
    let unusable = unusable.filter(|why| Some(why) != security.lockout());
    found.extend(unusable.map(|why| Problem::SecurityFileUnusable { why }));
    let warnings = security.warnings.iter().cloned();
    found.extend(warnings.map(|why| Problem::SecurityWarning { why }));
}

fn kafka(found: &mut Vec<Problem>, snapshot: &Snapshot, now: Instant) {
    for (at, why) in &snapshot.kafka_refusals {
        if now - *at < REFUSAL_SHOWN {
            found.push(Problem::KafkaRefuses { why: why.clone() });
        }
    }
    let logs = snapshot.status.shards.iter();
    let cursors = logs.flat_map(|log| log.cursors.iter().map(|it| (log.stream_name(), &*it.name)));
    let cursors = std::collections::BTreeSet::from_iter(cursors);
    let Some(port) = &snapshot.status.kafka else {
        return;
    };
    for it in &port.groups {
        if cursors.contains(&(&it.stream, &it.name)) {
            let (group, stream) = (it.name.clone(), it.stream.clone());
            found.push(Problem::GroupNamedTwice { group, stream });
        }
        if it.missed > 0 {
            found.push(Problem::KafkaGroupMissed {
                group: shell_word(&it.name),
                stream: it.stream.clone(),
                shards: Vec::from_iter(it.missed_in.iter().map(u16::to_string)).join(","),
                records: it.missed,
                broker: port.advertise.clone(),
            });
        }
    }
}

/// A name that any client may have chosen, as one word for bash, and without control characters.
fn shell_word(name: &str) -> String {
    let is_plain = |it: &u8| it.is_ascii_alphanumeric() || b"._-".contains(it);
    if !name.is_empty() && name.as_bytes().iter().all(is_plain) {
        return name.to_owned();
    }
    format!("$'{}'", name.as_bytes().escape_ascii())
}

/// A target that is away is no problem until records are about to be lost: an edge node is made
/// for that.
fn forwarding(found: &mut Vec<Problem>, bucket: &BucketReport) {
    if let Some(why) = bucket.problem.clone() {
        found.push(Problem::IndexClosed { why });
    }
    let absent = bucket.absent.iter().cloned();
    found.extend(absent.map(|stream| Problem::BucketLacksStream { stream }));
    if let Some(why) = bucket.stuck.clone() {
        found.push(Problem::IndexStuck { why });
    }
    if let Some((since, why)) = bucket.last_left_out.clone()
        && since < LOSS_SHOWN
    {
        found.push(Problem::RecordsLeftOut { why });
    }
    for task in &bucket.tasks {
        if let Some(since) = task.since_loss.filter(|since| *since < LOSS_SHOWN) {
            found.push(Problem::TaskLostRecords {
                task: task.name.clone(),
                records: task.lost_for_good,
                seconds: since.as_secs(),
            });
        }
        if task.is_loss_near() {
            found.push(Problem::TaskLossNear {
                task: task.name.clone(),
                pending: task.pending(),
                remedy: speed_up(task),
            });
        }
    }
}

fn speed_up(task: &TaskReport) -> Remedy {
    match task.status {
        LinkStatus::Paused => Remedy::ResumeTask {
            task: task.name.clone(),
        },
        LinkStatus::Replicating => Remedy::SendLess,
        _ => Remedy::RepairTarget {
            fix: task.fix.clone(),
            cause: task.cause.clone(),
        },
    }
}

/// Why a log cannot play its role.
fn unready_log(snapshot: &Snapshot, shard: &LogStatus, now: Instant) -> Option<Problem> {
    let log = shard.log;
    match shard.role {
        Role::Failed => {
            let why = shard.failed.clone();
            Some(Problem::LogClosed { log, why })
        }
        Role::Recovering => Some(Problem::LogRecovering { log }),
        Role::Opening => Some(match shard.waits_for.as_ref().map(advice::of_wait) {
            Some(why) => Problem::EpochWaits { log, why },
            None => Problem::EpochOpening { log },
        }),
        // A new holder lags by plan. Its leader reports a move that is stuck.
        Role::Follower if is_learner(&snapshot.status, shard) => None,
        Role::Follower if snapshot.status.is_set() => {
            silent_leader(&snapshot.status, shard).or_else(|| stale_follower(snapshot, shard, now))
        }
        Role::Mirror => stale_mirror(snapshot, shard, now),
        Role::Leader if !shard.star.refuses.is_empty() => {
            let why = shard.star.refuses.clone();
            Some(Problem::StarRefusesAppends { log, why })
        }
        Role::Idle if shard.roster.is_none() => Some(Problem::NoRoster { log }),
        Role::Leader | Role::Follower | Role::Idle => None,
    }
}

/// Whether this node is still copying a log for a move.
pub fn is_learner(status: &Status, shard: &LogStatus) -> bool {
    let node = NodeId(status.node);
    let is_new = |it: &Roster| it.target().has(node) && !it.halves().any(|half| half.has(node));
    shard.roster.as_ref().is_some_and(is_new)
}

/// The problems of a log that a restart of another node would not worsen.
fn unhealthy_log(found: &mut Vec<Problem>, status: &Status, shard: &LogStatus) {
    let log = shard.log;
    if shard.role == Role::Leader && status.is_set() {
        found.extend(cannot_commit(status, shard));
    }
    found.extend(damage(status, shard));
    // With a leader the doubt ends by itself. A sole candidate reports what it waits for.
    if let Some(doubt) = &shard.doubt
        && shard.role == Role::Follower
        && shard.open_epoch.is_none()
    {
        let (doubt, remedy) = (advice::lack_of(&doubt.doubt), advice::fix_of_doubt(doubt));
        found.push(Problem::DoubtWithoutLeader { log, doubt, remedy });
    }
    for link in &shard.links {
        if let Some(block) = link.diverged_at {
            found.push(Problem::Diverged {
                log,
                peer: link.peer,
                block,
                here: NodeFlag::here(status),
                there: NodeFlag::of(status, link.peer.0),
            });
        }
    }
    // A write that lacks space is retried, so a full disk looks like one that hangs.
    if shard.is_full {
        found.push(Problem::DiskFull { log });
    } else if let Some(us) = shard.disk_waits_us.filter(|us| *us >= HANGS_US) {
        let seconds = us / 1_000_000;
        found.push(Problem::DiskHangs { log, seconds });
    }
    if let segments @ 1.. = shard.size.unpacked_segments
        && shard
            .size
            .since_packing_wait_us
            .is_some_and(|us| us < PACKING_SHOWN_US)
    {
        found.push(Problem::WaitsForPacking { log, segments });
    }
    let bytes = shard.size.record_bytes;
    if let Some(limit) = shard.size.refuse_bytes
        && shard.role == Role::Leader
        && bytes >= limit
    {
        found.push(Problem::LogAtLimit { log, bytes, limit });
    }
}

fn damage(status: &Status, shard: &LogStatus) -> Option<Problem> {
    let ranges = &shard.damage.ranges;
    let since_us = ranges.iter().map(|(.., since_us)| *since_us).max()?;
    if shard.damage.is_beyond_repair {
        let (log, first) = (shard.log, ranges.first()?.0);
        return Some(Problem::OnlyCopyDamaged { log, first });
    }
    Some(Problem::Damaged {
        log: shard.log,
        blocks: ranges.iter().map(|(from, end, _)| end.0 - from.0).sum(),
        first: ranges.first()?.0,
        seconds: since_us / 1_000_000,
        why: shard.damage.waits_for.clone(),
        here: NodeFlag::here(status),
    })
}

/// Checks whether this leader has too few replicating followers to commit.
fn cannot_commit(status: &Status, shard: &LogStatus) -> Option<Problem> {
    let is_full = |link: &LinkView| link.cause_kind == CauseKind::PeerFull;
    let is_gone = |link: &&LinkView| {
        let takes_nothing = matches!(link.status, LinkStatus::Disconnected | LinkStatus::Paused);
        (takes_nothing || is_full(link)) && link.since_us >= GONE_US
    };
    let tally = |votes: &dyn Fn(&&LinkView) -> bool, all: usize| Tally {
        able: all - shard.links.iter().filter(votes).filter(is_gone).count(),
        all,
    };
    let halves = shard.roster.iter().flat_map(|it| it.halves());
    let halves = halves.map(|half| tally(&|link| half.has(link.peer), half.nodes.len()));
    let voters = Tally::weakest(halves).unwrap_or_else(|| tally(&|_| true, shard.links.len() + 1));
    if voters.is_majority() {
        return None;
    }
    let resume = |link: &LinkView| match link.cause_kind {
        CauseKind::PausedHere => Some(Remedy::resume_here(status, link.peer.0)),
        CauseKind::PausedThere => Some(Remedy::resume_there(status, link.peer.0)),
        _ => None,
    };
    let remedy = match shard.links.iter().find_map(resume) {
        Some(resume) => resume,
        None if shard.links.iter().any(is_full) => Remedy::FreeFollowersDisks,
        None => Remedy::StartNodes,
    };
    Some(Problem::CannotCommit {
        log: shard.log,
        voters,
        remedy,
    })
}

/// Checks whether this follower has not heard from its leader for too long.
fn silent_leader(status: &Status, shard: &LogStatus) -> Option<Problem> {
    let following = shard.following.as_ref()?;
    let silence_us = following.silence_us.filter(|us| *us >= GONE_US)?;
    let (log, seconds) = (shard.log, silence_us / 1_000_000);
    Some(match shard.leader {
        Some(leader) => Problem::LeaderSilent {
            log,
            leader,
            seconds,
            there: NodeFlag::of(status, leader.0),
        },
        None if following.cause_kind == CauseKind::Refused => {
            let why = following.cause.clone();
            Problem::LeaderRefuses { log, seconds, why }
        }
        None => Problem::NoLeader { log, seconds },
    })
}

/// Checks whether this follower has lacked committed records for too long.
fn stale_follower(snapshot: &Snapshot, shard: &LogStatus, now: Instant) -> Option<Problem> {
    let (log, status) = (shard.log, &snapshot.status);
    let behind = snapshot.behind(log)?;
    let (blocks, age) = (behind.blocks()?, behind.age(now));
    if age < BEHIND {
        return None;
    }
    let seconds = age.as_secs();
    let lag = Lag { blocks, seconds };
    let following = shard.following.as_ref()?;
    let (leader, why) = (shard.leader?.0, following.cause.clone());
    Some(match following.cause_kind {
        CauseKind::PausedHere => {
            let remedy = Remedy::resume_here(status, leader);
            Problem::BehindPausedHere { log, lag, remedy }
        }
        CauseKind::PausedThere => {
            let remedy = Remedy::resume_there(status, leader);
            Problem::BehindPausedAtLeader { log, lag, remedy }
        }
        _ if !why.is_empty() => Problem::BehindWithCause { log, lag, why },
        _ if shard.catches_up => Problem::CatchingUp { log, lag },
        _ => {
            let there = NodeFlag::of(status, leader);
            Problem::Behind { log, lag, there }
        }
    })
}

/// Checks whether a mirror has stopped, or has lacked committed records for too long.
fn stale_mirror(snapshot: &Snapshot, shard: &LogStatus, now: Instant) -> Option<Problem> {
    let (log, mirror) = (shard.log, shard.star.mirror.as_ref()?);
    let here = NodeFlag::here(&snapshot.status);
    let (seconds, why) = (mirror.since_us / 1_000_000, advice::of_mirror(mirror));
    match mirror.state {
        // Every mirror briefly loses its source during an election or a change of the primary.
        MirrorState::NoSource if shard.star.topology.is_some() && mirror.since_us < GONE_US => None,
        MirrorState::Replicating => {
            let age = snapshot.behind(log)?.age(now);
            let seconds = age.as_secs();
            (age >= BEHIND).then_some(Problem::MirrorBehind { log, seconds, here })
        }
        // Only the general cause of a stall has no fix of its own.
        MirrorState::Stalled if mirror.cause == Some(MirrorCause::UnknownStall) => {
            Some(Problem::MirrorStalled {
                log,
                seconds,
                why,
                here,
            })
        }
        state => Some(Problem::MirrorStopped {
            log,
            seconds,
            state: state.name(),
            why,
        }),
    }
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

#[cfg(test)]
#[path = "node_tests.rs"]
mod tests;
