//! `millrace finalize`: makes the capabilities of all nodes mandatory for the cluster.
//!
//! A capability is a feature that a node's release supports. The command shows each member's
//! capabilities. With `--yes` it sends a finalize request to each node's HTTP port, provided that
//! all nodes answer and have the same capabilities. Each node checks that condition again. An
//! interrupted run can be repeated. Afterwards the nodes refuse peers that lack one of these
//! capabilities; this cannot be undone.
//!
//! Older clients cannot read compact records, so that capability is left out unless it is named.
//! The nodes cannot know whether all readers are upgraded.

use super::http::{admin_port, order};
use super::nodes::{Nodes, status};
use super::table::{Column, cell, table};
use super::{Failure, say};
use clap::Args;
use millrace::limits::THINNEST_RATIO;
use millrace::status_json::{self, Status};
use millrace::wire::capability::Capability;
use std::collections::BTreeSet;
use std::process::ExitCode;

/// Arguments of `finalize`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    #[command(flatten)]
    nodes: Nodes,
    /// Finalize now; this cannot be undone. Each node needs node.admin and node.admin_control.
    #[arg(long)]
    yes: bool,
    /// Also switch producers to the compact record encoding. Upgrade every reader first: older
    /// readers stop with an error at the first compact batch.
    #[arg(long)]
    compact_records: bool,
}

const READERS_FIRST: &str = "upgrade every program that reads this cluster first, and all clusters \
    of its star. Older readers stop with an error at the first compact batch";

/// One configured node, and its status.
struct NodeVersion {
    node: u32,
    address: String,
    status: Result<Status, String>,
}

impl NodeVersion {
    /// Asks a member of `cluster` for its status, and checks that no other node answers.
    fn ask(listed: &status_json::ListedNode, cluster: u32) -> NodeVersion {
        let check = |found: Status| {
            if (found.node, found.cluster) == (listed.node, cluster) {
                return Ok(found);
            }
            let Status { node, cluster, .. } = found;
            Err(format!(
                "node {node} of cluster {cluster} answers at its address"
            ))
        };
        NodeVersion {
            node: listed.node,
            address: listed.address.clone(),
            status: status(&listed.address).and_then(check),
        }
    }

    fn capabilities(&self) -> BTreeSet<String> {
        self.status
            .iter()
            .flat_map(|it| it.capabilities.clone())
            .collect()
    }

    fn finalized(&self) -> BTreeSet<String> {
        self.status
            .iter()
            .flat_map(|it| it.finalized.clone())
            .collect()
    }
}

const COLUMNS: &[Column<NodeVersion>] = &[
    ("node", |it| cell(it.node)),
    ("address", |it| cell(&it.address)),
    ("answers", |it| {
        cell(if it.status.is_ok() { "yes" } else { "no" })
    }),
    ("millrace", |it| {
        cell(it.status.as_ref().ok().map(|it| &it.version))
    }),
    ("protocol", |it| {
        cell(it.status.as_ref().ok().map(|it| it.protocol))
    }),
    ("capabilities", |it| cell(joined(&it.capabilities()))),
    ("finalized with", |it| cell(joined(&it.finalized()))),
];

fn joined(names: &BTreeSet<String>) -> String {
    names.iter().cloned().collect::<Vec<_>>().join(" ")
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let first = arguments.nodes.first()?.status;
    if first.members.is_empty() {
        let version = first.version;
        let text = format!("that node (millrace {version}) does not support finalize; upgrade it");
        return Err(Failure::Failed(text));
    }
    let members = first.members.iter();
    let members: Vec<NodeVersion> = members
        .map(|it| NodeVersion::ask(it, first.cluster))
        .collect();
    table(COLUMNS, &members)?;
    let wanted = wanted(&members, arguments.compact_records);
    let all = joined(&wanted);
    let done = |one: &NodeVersion| one.finalized().is_superset(&wanted);
    say(format_args!(""))?;
    if let Some(note) = compact_note(&members, arguments.compact_records) {
        say(format_args!("{note}"))?;
    }
    if members.iter().all(done) {
        let has = joined(&members[0].finalized());
        say(format_args!("finalized with {has}: nothing is left to do"))?;
        return Ok(ExitCode::SUCCESS);
    }
    for warning in members.iter().filter_map(few_descriptors) {
        say(format_args!("warning: {warning}"))?;
    }
    let obstacle = members.iter().find_map(|one| obstacle(one, &wanted));
    let obstacle = obstacle.or_else(|| older_site(&first, &wanted, &arguments.nodes.addresses));
    match (obstacle, arguments.yes) {
        (Some(why), true) => return Err(Failure::Failed(why)),
        (Some(why), false) => say(format_args!("cannot be finalized now: {why}"))?,
        (None, false) => say(format_args!(
            "all nodes have {all}; --yes finalizes the cluster with these capabilities: nodes will \
             then refuse any peer that lacks them, and older versions will not start on this \
             cluster's data"
        ))?,
        (None, true) => send_orders(&members, arguments.compact_records)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// An older mirror would count each short segment as a whole file, and so trim too much.
fn older_site(own: &Status, wanted: &BTreeSet<String>, addresses: &[String]) -> Option<String> {
    let name = Capability::ShortSegments.name();
    if own.star.is_none() || !wanted.contains(name) {
        return None;
    }
    let node = super::star::problems::other_node_without(name, addresses)?;
    Some(format!(
        "{node} lacks {name}; fix: upgrade all clusters of the star first"
    ))
}

/// The capabilities to finalize: all that any node has, but compact records only on request.
fn wanted(members: &[NodeVersion], with_compact: bool) -> BTreeSet<String> {
    let all = members.iter().flat_map(NodeVersion::capabilities);
    let mut wanted: BTreeSet<String> = all.collect();
    let compact = Capability::CompactRecords.name();
    if with_compact {
        wanted.insert(compact.to_owned());
    } else {
        wanted.remove(compact);
    }
    wanted
}

/// What the operator must know about compact records; none if no node has that capability.
fn compact_note(members: &[NodeVersion], with_compact: bool) -> Option<String> {
    let name = Capability::CompactRecords.name();
    let count = |names: fn(&NodeVersion) -> BTreeSet<String>| {
        let has = |one: &&NodeVersion| names(one).contains(name);
        members.iter().filter(has).count()
    };
    let (on, all) = (count(NodeVersion::finalized), members.len());
    if count(NodeVersion::capabilities) == 0 {
        None
    } else if on == all {
        Some(format!("{name} is on: producers write compact batches"))
    } else if with_compact {
        Some(format!("warning: for {name}, {READERS_FIRST}"))
    } else if on > 0 {
        Some(format!(
            "{name} is on at {on} of {all} nodes; fix: add --compact-records"
        ))
    } else {
        Some(format!(
            "{name} stays off: add --compact-records once all readers are upgraded"
        ))
    }
}

/// Warns if a node could not keep all the packed segments open that fit its disk.
fn few_descriptors(member: &NodeVersion) -> Option<String> {
    let (status, name) = (
        member.status.as_ref().ok()?,
        Capability::PackedSegments.name(),
    );
    let begins = member.capabilities().contains(name) && !member.finalized().contains(name);
    let segments = status
        .resources?
        .disk_bytes
        .checked_div(status.resize.as_ref()?.segment_bytes?)?;
    let (node, files, limit) = (
        member.node,
        segments * THINNEST_RATIO,
        status.resources?.open_files_limit,
    );
    (begins && files > limit).then(|| {
        format!(
            "with {name}, the disk of node {node} can hold {files} segments, and appends fail at \
             {limit} open files; fix: raise that limit (LimitNOFILE in the service)"
        )
    })
}

/// Sends the finalize request to all nodes, after checking that every node accepts admin requests.
fn send_orders(members: &[NodeVersion], with_compact: bool) -> Result<(), Failure> {
    let mut ports = Vec::new();
    for member in members {
        let node = member.node;
        let port = admin_port(&member.address).map_err(|why| at_node(node, why))?;
        if !member.status.as_ref().is_ok_and(Status::takes_orders) {
            return Err(Failure::Failed(format!(
                "node {node} takes no orders; fix: set node.admin_control = true and restart it"
            )));
        }
        ports.push((node, port));
    }
    let path = if with_compact {
        "/finalize/compact-records"
    } else {
        "/finalize"
    };
    for (node, port) in ports {
        order(&port, path).map_err(|why| at_node(node, why))?;
    }
    Ok(())
}

fn at_node(node: u32, why: Failure) -> Failure {
    match why {
        Failure::Failed(text) | Failure::Input(text) => {
            Failure::Failed(format!("node {node}: {text}"))
        }
    }
}

/// Why the cluster cannot be finalized because of this node.
fn obstacle(member: &NodeVersion, wanted: &BTreeSet<String>) -> Option<String> {
    let node = member.node;
    if let Err(why) = &member.status {
        let address = &member.address;
        let why = why.split("; fix: ").next().unwrap_or_default();
        let why = why.trim_start_matches(&format!("{address}: "));
        return Some(format!(
            "node {node} ({address}) cannot be reached: {why}; fix: start it and try again"
        ));
    }
    let has = member.capabilities();
    let lacks: Vec<&str> = wanted.difference(&has).map(String::as_str).collect();
    (!lacks.is_empty()).then(|| {
        let lacks = lacks.join(" ");
        format!("node {node} lacks {lacks}; fix: upgrade it and try again")
    })
}
