//! `millrace resize`: adds and removes nodes, and changes the number of copies, while the cluster
//! runs.
//!
//! `plans/cluster.rs` parses the wanted cluster, `plan.rs` decides and refuses, and `moving.rs`
//! gives the orders. The command keeps no state: each run begins with what the nodes report.
//!
//! The command computes the placement, and each log's own leader changes its roster. A controller
//! inside the cluster would have to change its own members.

mod moving;
mod plan;

use super::cluster;
use super::nodes::Nodes;
use super::times::seconds;
use super::{Failure, plan_file, say};
use clap::Args;
use millrace::plans;
use millrace::status::cluster::Cluster;
use plan::Plan;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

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
    let cluster = ask_newest(&arguments.nodes.addresses)?;
    let Some(wanted) = wanted else {
        say(format_args!("{}", as_file(&cluster)))?;
        return Ok(ExitCode::SUCCESS);
    };
    let plan = Plan::new(wanted, &cluster).map_err(Failure::Failed)?;
    say(format_args!("{}", plan.summary()))?;
    for warning in plan.warnings(&cluster) {
        say(format_args!("warning: {warning}"))?;
    }
    if arguments.yes {
        let patience = Duration::from_secs(arguments.wait);
        moving::carry_out(&plan, &cluster, patience)?;
        say(format_args!("done: {}", plan.outcome()))?;
    } else {
        for line in plan.moves() {
            say(format_args!("{line}"))?;
        }
        say(format_args!(
            "then {}; --yes carries this out",
            plan.outcome()
        ))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The cluster, as the node with the newest list has it. A node that waits to be added has none.
fn ask_newest(addresses: &[String]) -> Result<Cluster, Failure> {
    let mut addresses = addresses.to_vec();
    let cluster = cluster::ask(&Nodes {
        addresses: addresses.clone(),
    })?;
    let ranks = cluster.answering().map(|(member, status)| {
        let resize = status.resize.clone().unwrap_or_default();
        let rank = (resize.waiting_disk.is_none(), resize.version);
        (rank, member, status.members.len())
    });
    match ranks.max_by_key(|(rank, ..)| *rank) {
        Some((_, best, members)) if members != cluster.members.len() => {
            addresses.insert(0, best.address.clone());
            cluster::ask(&Nodes { addresses })
        }
        _ => Ok(cluster),
    }
}

/// The file that describes a cluster as it is.
fn as_file(cluster: &Cluster) -> String {
    let first = cluster.answering().next().map(|(_, status)| status);
    let copies = first.and_then(|it| it.resize.as_ref()?.copies);
    let copies = copies.unwrap_or(cluster.members.len() as u32);
    let mut text = format!("copies = {copies}\nnodes = [\n");
    let quoted = |text: &str| toml::Value::from(text).to_string();
    for member in first.iter().flat_map(|it| &it.members) {
        let rack = member.rack.as_deref();
        let rack = rack.map_or(String::new(), |it| format!(", rack = {}", quoted(it)));
        let (id, address) = (member.node, quoted(&member.address));
        text += &format!("  {{ id = {id}, address = {address}{rack} }},\n");
    }
    text + "]"
}
