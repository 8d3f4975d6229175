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

use super::cluster;
use super::nodes::Nodes;
use super::times::seconds;
use super::{Failure, plan_file, say};
use clap::Args;
use millrace::plans;
use millrace::plans::cluster::{Version, Wanted};
use millrace::status::cluster::Cluster;
use millrace::status::problems::cluster::twins;
use millrace::status_json::Status;
pub(super) use moving::hand_back;
pub(super) use plan::{Plan, led, size};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// How long a node may take from its start until it answers, or a shard until it has a leader.
const STARTING: Duration = Duration::from_secs(10);

/// Arguments of `resize`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// The wanted cluster, in TOML: `copies`, and `nodes` with id, address and optionally rack.
    /// Without a file, prints the one that describes the cluster as it is.
    file: Option<PathBuf>,
    #[command(flatten)]
    nodes: Nodes,
    /// Carry the plan out. Each node needs node.admin and node.admin_control.
    #[arg(long, requires = "file")]
    yes: bool,
    /// Stop waiting after this many seconds without progress. The moves go on.
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    #[arg(value_parser = seconds(0, u32::MAX.into()))]
    wait: u64,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let read = |path| plan_file::read(path, plans::cluster::parse);
    let wanted = arguments.file.as_deref().map(read).transpose()?;
    let cluster = whole_cluster(&arguments.nodes.addresses)?;
    let Some(wanted) = wanted else {
        say(format_args!("{}", Wanted::of(newest(&cluster))))?;
        return Ok(ExitCode::SUCCESS);
    };
    let has_version = wanted.version.is_some();
    let plan = Plan::new(wanted, &cluster).map_err(Failure::Failed)?;
    if !arguments.yes {
        preview(&plan, &cluster, "--yes carries this out")?;
        return Ok(ExitCode::SUCCESS);
    }
    let version = carry_out(&plan, &cluster, arguments.wait)?;
    if has_version {
        eprintln!("millrace: before you edit this file again, give it the line\n{version}");
    }
    Ok(ExitCode::SUCCESS)
}

fn announce(plan: &Plan, cluster: &Cluster) -> Result<(), Failure> {
    say(format_args!("{}", plan.summary()))?;
    for warning in plan.warnings(cluster) {
        say(format_args!("warning: {warning}"))?;
    }
    Ok(())
}

/// Prints a plan with all its moves. `how` says how to carry it out.
pub(super) fn preview(plan: &Plan, cluster: &Cluster, how: &str) -> Result<(), Failure> {
    announce(plan, cluster)?;
    for line in plan.moves() {
        say(format_args!("{line}"))?;
    }
    Ok(say(format_args!("then {}; {how}", plan.outcome()))?)
}

/// Prints a plan and carries it out. Returns the cluster's new version.
pub(super) fn carry_out(plan: &Plan, cluster: &Cluster, wait_s: u64) -> Result<Version, Failure> {
    announce(plan, cluster)?;
    let version = moving::carry_out(plan, cluster, Duration::from_secs(wait_s))?;
    say(format_args!("done: {}", plan.outcome()))?;
    Ok(version)
}

/// Repeats an attempt while a node that has just been started may still be on its way.
pub(super) fn patiently<T, E>(attempt: impl Fn() -> Result<T, E>) -> Result<T, E> {
    let until = Instant::now() + STARTING;
    loop {
        match attempt() {
            Err(_) if Instant::now() < until => std::thread::sleep(moving::PAUSE),
            outcome => return outcome,
        }
    }
}

/// The status with the newest list, of a cluster that [`whole_cluster`] has returned.
pub(super) fn newest(cluster: &Cluster) -> &Status {
    cluster.newest().expect("a member has answered")
}

/// The cluster at these addresses. Fails if they lead to two clusters, or only to empty nodes.
pub(super) fn whole_cluster(addresses: &[String]) -> Result<Cluster, Failure> {
    let cluster = ask_newest(addresses)?;
    if let Some(problem) = twins(&cluster).next() {
        return Err(Failure::Failed(problem.to_string()));
    }
    if cluster.newest().is_none_or(Status::waits_to_join) {
        let text = "no node that answers belongs to a cluster; fix: name a member with --node";
        return Err(Failure::Failed(text.to_owned()));
    }
    Ok(cluster)
}

/// The cluster, as the node with the newest list has it. A node that waits to be added has none.
pub(super) fn ask_newest(addresses: &[String]) -> Result<Cluster, Failure> {
    let mut addresses = addresses.to_vec();
    let cluster = cluster::ask(&Nodes {
        addresses: addresses.clone(),
    })?;
    let mut named = cluster
        .answering()
        .filter(|(it, _)| addresses.contains(&it.address));
    let is_from_blank = named.all(|(_, it)| it.waits_to_join());
    drop(named);
    let ids = cluster.members.iter().map(|it| it.id);
    match cluster.newest() {
        Some(best) if is_from_blank || !best.members.iter().map(|it| it.node).eq(ids) => {
            let at = cluster.members.iter().find(|it| it.id == best.node);
            addresses.splice(..0, at.map(|it| it.address.clone()));
            cluster::ask(&Nodes { addresses })
        }
        _ => Ok(cluster),
    }
}
