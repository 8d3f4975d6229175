//! The arguments of `millrace node`, and its list. `operator/src/node.rs` has the procedures.

use super::nodes::Nodes;
use super::sockets::Sockets;
use super::table::{aligned, cell};
use super::times::seconds;
use super::token::sites::OwnNode;
use super::{Failure, node_address, say};
use clap::{Args, Subcommand};
use millrace::datadir::identity;
use millrace::operator::node::{self, Request};
use millrace::operator::text::size;
use millrace::operator::{newest, stage};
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
        #[command(flatten)]
        secrets: Secrets,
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
        #[command(flatten)]
        secrets: Secrets,
    },
}

#[derive(Args, Debug)]
struct Secrets {
    /// Do not run `millrace secrets replace` afterwards. The machine that leaves keeps full access.
    #[arg(long)]
    keep_secrets: bool,
    #[command(flatten)]
    own: OwnNode,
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
        Action::Remove {
            ids,
            options,
            secrets,
        } => part(ids, &[], options, secrets)?,
        Action::Replace {
            id,
            new,
            options,
            secrets,
        } => {
            part(&[*id], std::slice::from_ref(new), options, secrets)?;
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

/// Lets nodes leave, and then takes their access away.
fn part(ids: &[u32], new: &[String], options: &Options, secrets: &Secrets) -> Result<(), Failure> {
    let status = stage::first(&mut Sockets::new(), &options.nodes.addresses)?.status;
    change(ids, new, None, options)?;
    // A cluster without rules has no access to take away.
    let has_rules = status.security.rules_version;
    let has_secret = status.resize.has_secret;
    if options.dry_run || secrets.keep_secrets || has_rules.is_none() || !has_secret {
        return Ok(());
    }
    let config = secrets.own.arguments().load().ok();
    let config = config.filter(|it| !identity::has_removed(it, it.node.id));
    let number = config.and_then(|it| identity::membership(&it).ok());
    let replaced = if number.is_some_and(|it| it.list.cluster == status.number()) {
        super::secrets::replace(&secrets.own)
    } else {
        Err(Failure::Failed(
            "this user runs no member here; fix: run `millrace secrets replace` on \
             a member, as root or as the node's user"
                .to_owned(),
        ))
    };
    replaced.map_err(|(Failure::Input(why) | Failure::Failed(why))| {
        Failure::Failed(format!(
            "the node has left, but its machine still has full access: {why}"
        ))
    })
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
