//! Finds the problems of the nodes of a star, in the status of each.
//!
//! A node that cannot be asked is a problem, because nothing shows that it is well.

use super::{Problem, StarNode};
use crate::status::cluster::NoStatus;
use crate::status_json::{Log, MirrorState, Role, Severity, Status, Subject};
use std::ops::Range;

/// The problem of a node that gave no status.
pub fn of_absent_node(node: StarNode, error: NoStatus) -> Problem {
    let why = error.why;
    if error.is_refusal {
        Problem::StarNodeRefuses { node, why }
    } else {
        Problem::StarNodeDown { node, why }
    }
}

/// The problems of a node that should have these shards.
pub fn of_node(node: StarNode, status: &Status, shards: Range<u16>) -> Vec<Problem> {
    let (mut found, mut explained) = (Vec::new(), Vec::new());
    let end = status
        .settings
        .map_or(shards.end, |it| it.logs().min(shards.end));
    if end < shards.end {
        let logs = shards.end - end;
        found.push(Problem::StarPoolSmaller { node, logs });
    }
    for shard in shards.start..end {
        let Some(log) = status.shard(shard) else {
            found.push(Problem::StarLogStarting { node, shard });
            continue;
        };
        if let Some(problem) = of_log(node, log) {
            found.push(problem);
            let origin = log.origin;
            explained.push(Subject::Log { origin, shard });
        }
    }
    // The node's own health check knows of closed logs, full disks, damage, lag and certificates.
    let own = status.health_problems().into_iter();
    let other = own.filter(|problem| !explained.contains(&problem.subject));
    found.extend(other.map(|problem| Problem::StarNodeReports { node, problem }));
    found
}

/// What a node warns of about its logs, such as records in `salvaged/`.
pub fn warnings_on_logs(node: StarNode, status: &Status) -> Vec<Problem> {
    let all = status.problems.iter().flatten();
    let own = all
        .filter(|it| it.severity == Severity::Warning && matches!(it.subject, Subject::Log { .. }));
    own.cloned()
        .map(|problem| Problem::StarNodeReports { node, problem })
        .collect()
}

/// Why a log does not play its part in the star.
fn of_log(node: StarNode, log: &Log) -> Option<Problem> {
    if matches!(log.role, Role::Failed | Role::Recovering) {
        return None;
    }
    let shard = log.shard;
    let Some(star) = &log.star else {
        return Some(Problem::StarLogOutside { node, shard });
    };
    let why = match &star.mirror {
        Some(mirror) if mirror.state != MirrorState::Replicating => mirror.cause.clone(),
        _ if !star.refuses.is_empty() => star.refuses.clone(),
        _ if star.can_vote || log.role == Role::Idle => return None,
        _ => return Some(Problem::StarLogCannotVote { node, shard }),
    };
    Some(Problem::StarLogStopped { node, shard, why })
}
