//! Waits until a cluster has no problems, for `millrace status --wait`.

use crate::{Failure, Step, World, stage};
use millrace_node::status::cluster::Cluster;
use millrace_node::status::problems::Problem;
use millrace_node::status::problems::cluster::problems;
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
