//! `millrace resize`: adds and removes nodes, and changes the number of copies, while the cluster
//! runs.
//!
//! `plans/cluster.rs` parses the wanted cluster, `plan.rs` decides and refuses, and `moving.rs`
//! gives the orders. The command keeps no state: each run begins with what the nodes report.
//! `millrace node` makes the wanted cluster without a file, and goes the same way.
//!
//! The command computes the placement, and each log's own leader changes its roster. A controller
//! inside the cluster would have to change its own members.

mod moving;
mod plan;
mod waiting;

use crate::{Failure, Line, World, newest, stage};
use millrace_node::plans::cluster::{Version, Wanted};
use millrace_node::status::cluster::Cluster;
pub(crate) use moving::hand_back;
pub(crate) use plan::{Plan, led};
use std::time::Duration;

/// Says the file that describes the cluster as it is.
pub fn show(world: &mut dyn World, seeds: &[String]) -> Result<(), Failure> {
    let cluster = stage::once(world, |it| it.whole_cluster(seeds))?;
    Ok(say!(world, "{}", Wanted::of(newest(&cluster)))?)
}

/// Shows the plan for a file. With `yes` it carries it out, and gives up after `wait` without
/// progress.
pub fn run(
    world: &mut dyn World,
    seeds: &[String],
    wanted: &Wanted,
    yes: bool,
    wait: Duration,
) -> Result<(), Failure> {
    let (plan, cluster) = stage::once(world, |survey| {
        let cluster = survey.whole_cluster(seeds)?;
        Ok((Plan::new(wanted.clone(), &cluster, survey)?, cluster))
    })?;
    if !yes {
        return preview(world, &plan, &cluster, "--yes carries this out");
    }
    let version = carry_out(world, &plan, &cluster, wait)?;
    if wanted.version.is_some() {
        let text = format!("before you edit this file again, give it the line\n{version}");
        world.say(Line::Note(text))?;
    }
    Ok(())
}

fn announce(world: &mut dyn World, plan: &Plan, cluster: &Cluster) -> Result<(), Failure> {
    say!(world, "{}", plan.summary())?;
    for warning in plan.warnings(cluster) {
        say!(world, "warning: {warning}")?;
    }
    Ok(())
}

/// Prints a plan with all its moves. `how` says how to carry it out.
pub(crate) fn preview(
    world: &mut dyn World,
    plan: &Plan,
    cluster: &Cluster,
    how: &str,
) -> Result<(), Failure> {
    announce(world, plan, cluster)?;
    for line in plan.moves() {
        say!(world, "{line}")?;
    }
    Ok(say!(world, "then {}; {how}", plan.outcome())?)
}

/// Prints a plan and carries it out. Returns the cluster's new version.
pub(crate) fn carry_out(
    world: &mut dyn World,
    plan: &Plan,
    cluster: &Cluster,
    wait: Duration,
) -> Result<Version, Failure> {
    announce(world, plan, cluster)?;
    let version = moving::carry_out(world, plan, cluster, wait)?;
    say!(world, "done: {}", plan.outcome())?;
    Ok(version)
}
