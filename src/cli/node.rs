//! The arguments of `millrace node`, and its list. `operator/src/node.rs` has the procedures.

use super::nodes::Nodes;
use super::sockets::Sockets;
use super::table::{aligned, cell};
use super::times::seconds;
use super::{Failure, node_address, say};
use clap::{Args, Subcommand};
use millrace::local;
use millrace::operator::node::{self, Request};
use millrace::operator::text::size;
use millrace::operator::{newest, stage};
use millrace::status::problems::ShellWord;
use std::process::ExitCode;
use std::time::Duration;

/// Arguments of `node`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show the nodes, and how many copies each holds.
    List(Nodes),
    /// Add running nodes that `millrace init --join` has made, and move copies to them.
    Add {
        /// The address of each new node.
        #[arg(value_name = "HOST:PORT", required = true, value_parser = node_address)]
        new: Vec<String>,
        /// The rack of the new nodes, if the cluster has racks.
        #[arg(long)]
        rack: Option<String>,
        #[command(flatten)]
        options: Options,
    },
    /// Move the copies of live or dead nodes to the others, and remove these nodes for good.
    Remove {
        /// The id of each node.
        #[arg(value_name = "ID", required = true)]
        ids: Vec<u32>,
        #[command(flatten)]
        options: Options,
    },
    /// Put a new machine in the place of a node. If `millrace init --join --node-id` gave it the
    /// same id, this needs no leader, and works in a secondary.
    Replace {
        /// The id of the node that leaves.
        id: u32,
        /// The address of the new node.
        #[arg(value_name = "HOST:PORT", value_parser = node_address)]
        new: String,
        #[command(flatten)]
        options: Options,
    },
}

#[derive(Args, Debug)]
struct Options {
    #[command(flatten)]
    nodes: Nodes,
    /// Copies of each shard from now on; default: as before, but up to 3 as nodes arrive.
    #[arg(long)]
    copies: Option<usize>,
    /// Only show the plan.
    #[arg(long)]
    dry_run: bool,
    /// Stop waiting after this many seconds without progress. The moves go on.
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    #[arg(value_parser = seconds(0, u32::MAX.into()))]
    wait: u64,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    match &arguments.action {
        Action::List(nodes) => list(nodes)?,
        Action::Add { new, rack, options } => change(&[], new, rack.as_deref(), options)?,
        Action::Remove { ids, options } => {
            change(ids, &[], None, options)?;
            warn_of_secrets(options);
        }
        Action::Replace { id, new, options } => {
            change(&[*id], std::slice::from_ref(new), None, options)?;
            warn_of_secrets(options);
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn list(nodes: &Nodes) -> Result<(), Failure> {
    let cluster = &stage::once(&mut Sockets::new(), |it| it.whole_cluster(&nodes.addresses))?;
    let (status, logs) = (newest(cluster), cluster.logs_in_use());
    let titles = [
        "node", "address", "rack", "state", "copies", "leads", "free",
    ];
    let mut lines = vec![titles.map(str::to_owned).to_vec()];
    for member in &cluster.members {
        let id = member.id;
        let listed = status.members.iter().find(|it| it.node == id);
        let resources = member.status.as_ref().ok().and_then(|it| it.resources);
        let led = logs.iter().filter_map(|log| cluster.leader(*log));
        lines.push(vec![
            cell(id),
            cell(&member.address),
            cell(listed.and_then(|it| it.rack.as_ref())),
            cell(if member.is_alive() { "up" } else { "down" }),
            cell(
                logs.iter()
                    .filter(|log| cluster.is_voter(**log, id))
                    .count(),
            ),
            cell(led.filter(|it| it.id == id).count()),
            cell(resources.map(|it| size(it.disk_free_bytes))),
        ]);
    }
    aligned(&lines)?;
    Ok(say(format_args!(
        "\nwanted copies of each shard: {}",
        status.wanted_copies()
    ))?)
}

/// Says what a machine that has left still knows. Scripts may rely on that token, so it stays.
fn warn_of_secrets(options: &Options) {
    let token = local::config_file().map(|it| it.with_file_name(local::OPERATOR_TOKEN));
    let Some(token) = token.filter(|it| it.exists() && !options.dry_run) else {
        return;
    };
    let [old, new] = [token.clone(), token.with_added_extension("new")]
        .map(|it| ShellWord(it.display().to_string()));
    eprintln!(
        "millrace: unless its disk is destroyed, a machine that has left still has the operator's \
         token.\nTo replace it, run this on a member, and copy the file to the other machines and \
         beside join.token:\n    \
         millrace token new operator --append --read --cursors --control --out {new}\n    \
         millrace token revoke operator --from {old}\n    \
         mv {new} {old}\n\
         Then restart the commands that still run with it, such as `read --follow` in a node's \
         folder.\nThe machine also has the nodes' secret, and perhaps join.token; with either it \
         can make tokens.\nSee \"When a key leaks\" in the manual's operating/security.md."
    );
}

fn change(
    leaving: &[u32],
    new: &[String],
    rack: Option<&str>,
    options: &Options,
) -> Result<(), Failure> {
    let request = Request {
        seeds: options.nodes.addresses.clone(),
        leaving: leaving.to_vec(),
        new: new.to_vec(),
        rack: rack.map(str::to_owned),
        copies: options.copies,
        dry_run: options.dry_run,
        wait: Duration::from_secs(options.wait),
    };
    Ok(node::run(&mut Sockets::new(), &request)?)
}
