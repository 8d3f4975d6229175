//! `millrace finalize`: makes the capabilities of all nodes mandatory for the cluster.
//!
//! A capability is a feature that a node's release supports. The command shows each member's
//! capabilities. With `--yes` it sends a finalize request to each node's HTTP port, provided that
//! all nodes answer and have the same capabilities. Each node checks that condition again. An
//! interrupted run can be repeated. Afterwards the nodes refuse peers that lack one of these
//! capabilities; this cannot be undone.
//!
//! Older clients cannot read compact records, so that capability is left out unless it is named.

use super::link::{admin_port, order};
use super::nodes::{Nodes, status};
use super::table::{cell, table};
use super::{Failure, say};
use clap::Args;
use millrace::wire::capability::Capability;
use serde_json::{Value, json};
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

/// One configured node, and what it says of itself.
struct Member {
    node: Value,
    address: String,
    said: Result<Value, String>,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let first = arguments.nodes.first()?.status;
    let listed = first["members"].as_array();
    let Some(listed) = listed.filter(|listed| !listed.is_empty()) else {
        let version = cell(&first["version"]);
        let text = format!("that node (millrace {version}) does not support finalize; upgrade it");
        return Err(Failure::Failed(text));
    };
    let member = |row: &Value| {
        let address = row["address"].as_str().unwrap_or_default().to_owned();
        Member {
            node: row["node"].clone(),
            said: status(&address).and_then(|said| the_same(&said, &first, row).map(|()| said)),
            address,
        }
    };
    let members: Vec<Member> = listed.iter().map(member).collect();
    show(&members)?;
    let able = wanted(&members, arguments.compact_records);
    let all = able.iter().cloned().collect::<Vec<_>>().join(" ");
    let done = |one: &Member| names(one, "finalized").is_superset(&able);
    say(format_args!(""))?;
    if let Some(note) = compact_note(&members, arguments.compact_records) {
        say(format_args!("{note}"))?;
    }
    if members.iter().all(done) {
        let has = names(&members[0], "finalized");
        let has = has.into_iter().collect::<Vec<_>>().join(" ");
        say(format_args!("finalized with {has}: nothing is left to do"))?;
        return Ok(ExitCode::SUCCESS);
    }
    let hindrance = members.iter().find_map(|one| hinders(one, &able));
    match (hindrance, arguments.yes) {
        (Some(why), true) => return Err(Failure::Failed(why)),
        (Some(why), false) => say(format_args!("cannot be finalized now: {why}"))?,
        (None, false) => say(format_args!(
            "all nodes have {all}; --yes finalizes the cluster with these capabilities: nodes will \
             then refuse any peer that lacks them, and older versions will not start on this \
             cluster's data"
        ))?,
        (None, true) => give(&members, arguments.compact_records)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// The capabilities to finalize: all that any node has, but compact records only on request.
fn wanted(members: &[Member], with_compact: bool) -> BTreeSet<String> {
    let all = members.iter().flat_map(|one| names(one, "capabilities"));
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
fn compact_note(members: &[Member], with_compact: bool) -> Option<String> {
    let name = Capability::CompactRecords.name();
    let count = |key| {
        let has = |one: &&Member| names(one, key).contains(name);
        members.iter().filter(has).count()
    };
    let (on, all) = (count("finalized"), members.len());
    if count("capabilities") == 0 {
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

/// Sends the finalize request to all nodes, after checking that every node accepts admin requests.
fn give(members: &[Member], with_compact: bool) -> Result<(), Failure> {
    let mut ports = Vec::new();
    for member in members {
        let node = cell(&member.node);
        let port = admin_port(&member.address).map_err(|why| named(&node, why))?;
        let said = member.said.as_ref().ok();
        if said.is_none_or(|said| said["admin"]["control"] != true) {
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
        order(&port, path).map_err(|why| named(&node, why))?;
    }
    Ok(())
}

fn named(node: &str, why: Failure) -> Failure {
    match why {
        Failure::Failed(text) | Failure::Input(text) => {
            Failure::Failed(format!("node {node}: {text}"))
        }
    }
}

/// Checks that the status `said` comes from the member in `row`, and from the cluster of `first`.
fn the_same(said: &Value, first: &Value, row: &Value) -> Result<(), String> {
    let (node, cluster) = (&said["node"], &said["cluster"]);
    if node == &row["node"] && cluster == &first["cluster"] {
        return Ok(());
    }
    let (node, cluster) = (cell(node), cell(cluster));
    Err(format!(
        "node {node} of cluster {cluster} answers at its address"
    ))
}

/// The list of names under `key` in a member's status.
fn names(member: &Member, key: &str) -> BTreeSet<String> {
    let said = member.said.as_ref().ok();
    let names = said.and_then(|said| said[key].as_array());
    let texts = names.into_iter().flatten().filter_map(Value::as_str);
    texts.map(str::to_owned).collect()
}

/// Why the cluster cannot be finalized because of this node.
fn hinders(member: &Member, able: &BTreeSet<String>) -> Option<String> {
    let node = cell(&member.node);
    if let Err(why) = &member.said {
        let address = &member.address;
        let why = why.split("; fix: ").next().unwrap_or_default();
        let why = why.trim_start_matches(&format!("{address}: "));
        return Some(format!(
            "node {node} ({address}) cannot be reached: {why}; fix: start it and try again"
        ));
    }
    let has = names(member, "capabilities");
    let lacks: Vec<&str> = able.difference(&has).map(String::as_str).collect();
    (!lacks.is_empty()).then(|| {
        let lacks = lacks.join(" ");
        format!("node {node} lacks {lacks}; fix: upgrade it and try again")
    })
}

/// A row for each node.
fn show(members: &[Member]) -> Result<(), Failure> {
    let row = |member: &Member| {
        let of = |key: &str| {
            member
                .said
                .as_ref()
                .map_or(Value::Null, |said| said[key].clone())
        };
        let set = |key: &str| {
            let names: Vec<String> = names(member, key).into_iter().collect();
            names.join(" ")
        };
        let answers = match &member.said {
            Ok(_) => "yes",
            Err(_) => "no",
        };
        json!({
            "node": member.node,
            "address": member.address,
            "answers": answers,
            "version": of("version"),
            "protocol": of("protocol"),
            "capabilities": set("capabilities"),
            "finalized": set("finalized"),
        })
    };
    let columns = [
        ("node", &["node"][..]),
        ("address", &["address"]),
        ("answers", &["answers"]),
        ("millrace", &["version"]),
        ("protocol", &["protocol"]),
        ("capabilities", &["capabilities"]),
        ("finalized with", &["finalized"]),
    ];
    table(&columns, &members.iter().map(row).collect())?;
    Ok(())
}
