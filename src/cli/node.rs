//! `millrace node list|add|remove|replace`: changes a cluster's nodes without a file.
//!
//! Each action edits the cluster as it is, and gives the result to `resize.rs`. An action that was
//! interrupted can be repeated.

pub(super) mod same_id;

use super::nodes::{Nodes, status};
use super::resize::{Plan, carry_out, led, newest, patiently, preview, size, whole_cluster};
use super::table::{aligned, cell};
use super::times::seconds;
use super::{Failure, node_address, say};
use clap::{Args, Subcommand};
use millrace::local;
use millrace::plans::cluster::Wanted;
use millrace::status::cluster::Cluster;
use millrace::status::problems::{Problem, ShellWord};
use millrace::status_json::Status;
use millrace::wire::capability::Capability;
use std::process::ExitCode;

/// A cluster with every shard on every node gains copies up to this many, as nodes arrive.
const USUAL_COPIES: usize = 3;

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
        Action::List(nodes) => list(&whole_cluster(&nodes.addresses)?)?,
        Action::Add { new, rack, options } => change(&[], new, rack.as_deref(), options)?,
        Action::Remove { ids, options } => {
            change(ids, &[], None, options)?;
            warn_of_secrets(options);
        }
        Action::Replace { id, new, options } => replace(*id, new, options)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn list(cluster: &Cluster) -> Result<(), Failure> {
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

fn replace(id: u32, address: &String, options: &Options) -> Result<(), Failure> {
    let status = patiently(|| status(address)).map_err(Failure::Failed)?;
    let cluster = whole_cluster(&options.nodes.addresses)?;
    let is_same_disk = cluster
        .listed(id)
        .is_some_and(|it| it.disk_number() == status.disk());
    // A node that has moved is the only one to know its new address.
    let is_untouched = cluster
        .answering()
        .filter_map(|(_, it)| it.member(id))
        .all(|it| it.replaced == Some(0) && it.address == *address);
    if status.node == id && !(is_same_disk && is_untouched) {
        same_id::replace(
            &same_id::Running {
                address: address.clone(),
                status,
            },
            options,
        )?;
    } else {
        check_other_id(id, address, &status, &cluster)?;
        let is_stuck = |it: Cluster| it.logs().into_iter().any(|log| it.leader(log).is_none());
        if cluster.listed(id).is_some() && is_stuck(with_leaders(&options.nodes)?) {
            return Err(Failure::Failed(format!(
                "nothing was changed: a shard has no leader here, so the new node must keep the \
                 id; fix: stop it and remove its files, {}, and run `millrace node replace {id} \
                 HOST:PORT`",
                cluster.new_machine(id)
            )));
        }
        change(&[id], std::slice::from_ref(address), None, options)?;
    }
    warn_of_secrets(options);
    Ok(())
}

/// Refuses what looks like a mistyped id or address, because the node that leaves is erased.
fn check_other_id(id: u32, address: &str, new: &Status, cluster: &Cluster) -> Result<(), Failure> {
    let runs = cluster
        .members
        .iter()
        .any(|it| it.id == id && it.is_alive());
    let dead = cluster.members.iter().find(|it| !it.is_alive());
    // After an interrupted run the new node is a member too. But `init` has given it the highest
    // id, and each log that moves to it leaves the other node. The successor of a dead node may
    // also have been added with `node add`.
    let mut rosters = new.shards.iter().filter_map(|it| it.roster.as_ref());
    let shares_log = rosters.any(|it| it.to.contains(&id) && it.to.contains(&new.node));
    let is_old = new.node != id
        && new.number() == newest(cluster).number()
        && ((runs && shares_log) || cluster.members.iter().any(|it| it.id > new.node));
    let why = match dead {
        _ if is_old => format!(
            "{address} is node {} already; fix: name the new machine, or go on without one: \
             `millrace node remove {id}`",
            new.node
        ),
        Some(dead) if runs && new.waits_to_join() => format!(
            "node {id} runs, and node {0} does not; fix: start node {0}, or run `millrace node \
             replace {0} {address}`",
            dead.id
        ),
        _ => return Ok(()),
    };
    Err(Failure::Failed(format!("nothing was changed: {why}")))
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
    let mut arriving = Vec::new();
    for address in new {
        arriving.push((
            address,
            patiently(|| status(address)).map_err(Failure::Failed)?,
        ));
    }

    let cluster = with_leaders(&options.nodes)?;
    let now = newest(&cluster);
    let mut wanted = Wanted::of(now);
    let former = leaving
        .first()
        .and_then(|id| wanted.node(*id)?.rack.clone());
    let rack = rack.map(str::to_owned).or(former);
    for (address, found) in arriving {
        if is_new(&wanted, now, address, &found)? {
            wanted.add(found.node, address.clone(), rack.clone());
        } else if leaving.contains(&found.node) {
            let text = format!("{address} is the node that leaves; fix: name the new node");
            return Err(Failure::Input(text));
        }
    }
    for id in leaving {
        let was_removed = now
            .resize
            .as_ref()
            .is_some_and(|it| it.removed.contains(id));
        if now.address_of(*id).is_none() && !was_removed {
            return Err(Failure::Input(format!(
                "there is no node {id}; fix: see `millrace node list`"
            )));
        }
    }
    wanted.nodes.retain(|it| !leaving.contains(&it.id));
    let copies = options
        .copies
        .map_or_else(|| copies(now, wanted.nodes.len()), Ok)?;
    let wanted = wanted.with_copies(copies).map_err(Failure::Input)?;
    let plan = Plan::new(wanted, &cluster).map_err(Failure::Failed)?;
    if options.dry_run {
        return preview(&plan, &cluster, "without --dry-run this is carried out");
    }
    carry_out(&plan, &cluster, options.wait).map(drop)
}

/// The cluster, after a short wait for elections, and for a damaged list to be repaired.
/// The plan names a shard that still has no leader.
fn with_leaders(nodes: &Nodes) -> Result<Cluster, Failure> {
    let is_led = |it: &Cluster| (0..it.logs().len()).all(|shard| led(it, shard).is_some());
    let lacks_list = |it: &Status| it.can(Capability::Recovery) && it.number() == 0;
    let found = patiently(|| match whole_cluster(&nodes.addresses) {
        Ok(cluster) if !is_led(&cluster) || lacks_list(newest(&cluster)) => Err(cluster),
        outcome => Ok(outcome),
    });
    found.unwrap_or_else(Ok)
}

/// Whether the node `found` at `address` is not listed yet. Fails if another node has its id.
fn is_new(wanted: &Wanted, now: &Status, address: &str, found: &Status) -> Result<bool, Failure> {
    if found.is_twin_of(now) {
        let (address, cluster) = (address.to_owned(), now.cluster);
        return Err(Failure::Failed(
            Problem::SecondCluster { address, cluster }.to_string(),
        ));
    }
    let id = found.node;
    let why = match wanted.node(id) {
        _ if found.cluster != now.cluster => "belongs to another cluster".to_owned(),
        None => return Ok(true),
        Some(listed) if listed.address == address || !found.waits_to_join() => return Ok(false),
        Some(_) if id != now.node && now.member(id).is_some() && !now.is_connected_to(id) => {
            return Err(Failure::Failed(format!(
                "the node at {address} has the id {id}, of a node that is down; fix: to take its \
                 place, run `millrace node replace {id} {address}`"
            )));
        }
        Some(listed) => format!("has the id {id}, like the node at {}", listed.address),
    };
    Err(Failure::Failed(format!(
        "the node at {address} {why}; fix: make a new node in an empty folder, with `millrace init \
         --join`"
    )))
}

/// The copies for so many nodes, if the operator names none. They never become fewer by themselves.
fn copies(now: &Status, nodes: usize) -> Result<usize, Failure> {
    let copies = now.wanted_copies();
    if nodes == 0 {
        Err(Failure::Input(
            "no node would stay; fix: add one first".to_owned(),
        ))
    } else if nodes < copies {
        Err(Failure::Failed(format!(
            "too few nodes would stay for {copies} copies; fix: add a node first, or \
             accept fewer copies with --copies {nodes}"
        )))
    } else if copies == now.members.len() {
        Ok(copies.max(nodes.min(USUAL_COPIES)))
    } else {
        Ok(copies)
    }
}
