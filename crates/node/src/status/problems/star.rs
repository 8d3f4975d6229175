//! Finds the problems of the nodes of a star, in the status of each.
//!
//! A node that cannot be asked is a problem, because nothing shows that it is well.

use super::{Problem, Shards, StarNode};
use crate::status::cluster::NoStatus;
use crate::status_json::{Log, MirrorState, Role, Severity, Status, Subject};
use std::collections::BTreeMap;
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
    let end = status.settings.logs().min(shards.end);
    if end < shards.end {
        let logs = shards.end - end;
        found.push(Problem::StarPoolSmaller { node, logs });
    }
    let mut troubles = BTreeMap::<Trouble, Vec<u16>>::new();
    for shard in shards.start..end {
        let log = status.shard(shard);
        if let Some(trouble) = log.map_or(Some(Trouble::Starting), of_log) {
            troubles.entry(trouble).or_default().push(shard);
            explained.extend(log.map(|it| Subject::Log {
                origin: it.origin,
                shard,
            }));
        }
    }
    for (trouble, shards) in troubles {
        let shards = Shards::of(status, &shards);
        found.push(match trouble {
            Trouble::Starting => Problem::StarLogStarting { node, shards },
            Trouble::Outside => Problem::StarLogOutside { node, shards },
            Trouble::Stopped(why) => Problem::StarLogStopped { node, shards, why },
            Trouble::CannotVote => Problem::StarLogCannotVote { node, shards },
        });
    }
    // The node's own health check knows of closed logs, full disks, damage, lag and certificates.
    let own = status.health_problems().into_iter();
    let other = own.filter(|problem| !explained.contains(&problem.subject));
    found.extend(other.map(|problem| Problem::StarNodeReports { node, problem }));
    found
}

/// What a node warns of about its logs, such as records in `salvaged/`.
pub fn warnings_on_logs(node: StarNode, status: &Status) -> Vec<Problem> {
    let all = status.problems.iter();
    let own = all
        .filter(|it| it.severity == Severity::Warning && matches!(it.subject, Subject::Log { .. }));
    own.cloned()
        .map(|problem| Problem::StarNodeReports { node, problem })
        .collect()
}

/// Why a log does not play its part in the star.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Trouble {
    Starting,
    Outside,
    Stopped(String),
    CannotVote,
}

fn of_log(log: &Log) -> Option<Trouble> {
    if matches!(log.role, Role::Failed | Role::Recovering) {
        return None;
    }

    let Some(star) = &log.star else {
        return Some(Trouble::Outside);
    };
    let why = match &star.mirror {
        Some(mirror) if mirror.state != MirrorState::Replicating => mirror.cause.clone(),
        _ if !star.refuses.is_empty() => star.refuses.clone(),
        _ if star.can_vote || log.role == Role::Idle => return None,
        _ => return Some(Trouble::CannotVote),
    };
    Some(Trouble::Stopped(why))
}
