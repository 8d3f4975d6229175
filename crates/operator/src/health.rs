//! What `millrace status` decides: when a cluster is healthy, and what a restore has left to do.

use crate::{Answer, Failure, Step, World, stage};
use millrace_node::status::cluster::Cluster;
use millrace_node::status::problems::cluster::problems;
use millrace_node::status::problems::{Problem, ShellWord, holds};
use std::time::Duration;

/// The time between two surveys of `status`.
pub const PAUSE: Duration = Duration::from_secs(1);

/// Whether a problem is more than a warning.
pub fn is_grave(problem: &Problem) -> bool {
    problem.report().severity.fails_health()
}

/// The cluster once it is healthy, or as it is after `patience`. `further` finds the problems that
/// no status shows, and these are returned too.
pub fn wait(
    world: &mut dyn World,
    seeds: &[String],
    patience: Duration,
    further: impl Fn(&Cluster) -> Vec<Problem>,
) -> Result<(Cluster, Vec<Problem>), Failure> {
    stage::run(world, |survey| {
        let cluster = survey.cluster(seeds)?;
        let left = patience.saturating_sub(survey.elapsed);
        if left.is_zero() || cluster.as_ref().is_ok_and(|it| problems(it).is_empty()) {
            let cluster = cluster?;
            let found = further(&cluster);
            if left.is_zero() || !found.iter().any(is_grave) {
                return Ok(Step::Done((cluster, found)));
            }
        }
        Ok(Step::wait(PAUSE.min(left)))
    })
}

/// Finds holds on retention, and nodes of the old cluster that still answer to `ask`.
pub fn after_restore(cluster: &Cluster, ask: impl Fn(&[String]) -> Vec<Answer>) -> Vec<Problem> {
    let mut found = holds::warnings(cluster);
    for (member, status) in cluster.answering() {
        let Some(old) = status.resize.restored_from.as_ref() else {
            continue;
        };
        let mut addresses = old.addresses.clone();
        addresses.retain(|old| status.members.iter().all(|it| it.address != *old));
        for (answer, address) in ask(&addresses).into_iter().zip(addresses) {
            let is_old = match answer {
                Ok(other) => ![0, status.number()].contains(&other.number()),
                // With other secrets, a refusal is all that the old cluster says.
                Err(error) => error.is_refusal,
            };
            found.extend(is_old.then(|| Problem::OldClusterAnswers {
                address,
                node: member.id,
                file: ShellWord(old.file.clone()),
            }));
        }
    }
    found
}
