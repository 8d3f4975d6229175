//! `millrace finalize`: makes the capabilities of all nodes mandatory for the cluster.
//!
//! A capability is a feature that a node's release supports. The command shows each member's
//! capabilities. With `--yes` it sends a finalize request to each node's HTTP port, provided that
//! all nodes answer and have the same capabilities. Each node checks that condition again. An
//! interrupted run can be repeated. Afterwards the nodes refuse peers that lack one of these
//! capabilities; this cannot be undone.
//!
//! A start finalizes the capabilities of release 0.4 by itself, so only newer ones need this.

use crate::star::problems::other_node_without;
use crate::text::{cell, without_fix};
use crate::{Answer, Ended, Failure, Line, Order, Recipient, World, stage};
use millrace_node::status_json::{self, Status};
use std::collections::BTreeSet;

/// One configured node, and its status.
struct NodeVersion {
    node: u32,
    address: String,
    status: Result<Status, String>,
}

impl NodeVersion {
    /// A member of `cluster` with its answer, unless another node has given that.
    fn new(listed: &status_json::ListedNode, cluster: u32, answer: Answer) -> NodeVersion {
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
            status: answer.map_err(|it| it.why).and_then(check),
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

fn table(members: &[NodeVersion]) -> Line {
    let titles = "node,address,answers,millrace,protocol,capabilities,finalized with";
    let mut rows = vec![titles.split(',').map(str::to_owned).collect()];
    for member in members {
        let status = member.status.as_ref().ok();
        rows.push(vec![
            cell(member.node),
            cell(&member.address),
            cell(if status.is_some() { "yes" } else { "no" }),
            cell(status.map(|it| &it.version)),
            cell(status.map(|it| it.protocol)),
            cell(joined(&member.capabilities())),
            cell(joined(&member.finalized())),
        ]);
    }
    Line::Table(rows)
}

fn joined(names: &BTreeSet<String>) -> String {
    names.iter().cloned().collect::<Vec<_>>().join(" ")
}

/// Shows the capabilities of the cluster at `seeds`, and with `yes` finalizes them.
pub fn run(world: &mut dyn World, seeds: &[String], yes: bool) -> Result<(), Failure> {
    let first = stage::first(world, seeds)?.status;
    let addresses = Vec::from_iter(first.members.iter().map(|it| it.address.clone()));
    let members = first.members.iter().zip(world.statuses(&addresses)?);
    let members =
        Vec::from_iter(members.map(|(it, answer)| NodeVersion::new(it, first.cluster, answer)));
    world.say(table(&members))?;
    let wanted = BTreeSet::from_iter(members.iter().flat_map(NodeVersion::capabilities));
    let all = joined(&wanted);
    let done = |one: &NodeVersion| one.finalized().is_superset(&wanted);
    say!(world, "")?;
    if members.iter().all(done) {
        let has = joined(&members[0].finalized());
        say!(world, "finalized with {has}: nothing is left to do")?;
        return Ok(());
    }
    let obstacle = match members.iter().find_map(|one| obstacle(one, &wanted)) {
        None => obstacle_in_star(world, &first, &wanted, seeds)?,
        found => found,
    };
    match (obstacle, yes) {
        (Some(why), true) => return Err(Failure::new(why)),
        (Some(why), false) => say!(world, "cannot be finalized now: {why}")?,
        (None, false) => say!(
            world,
            "all nodes have {all}; --yes finalizes the cluster with these capabilities: nodes will \
             then refuse any peer that lacks them, and a program without them will not start on \
             this cluster's data"
        )?,
        (None, true) => send_orders(world, &members)?,
    }
    Ok(())
}

/// Why another cluster of the star prevents it: its mirrors could not read the new formats.
fn obstacle_in_star(
    world: &mut dyn World,
    own: &Status,
    wanted: &BTreeSet<String>,
    addresses: &[String],
) -> Result<Option<String>, Ended> {
    if own.star.is_none() {
        return Ok(None);
    }
    let found = other_node_without(world, wanted, addresses)?;
    Ok(found.map(|(node, name)| {
        format!("{node} lacks {name}; fix: upgrade all clusters of the star first")
    }))
}

/// Sends the finalize request to all nodes, after checking that every node accepts admin requests.
fn send_orders(world: &mut dyn World, members: &[NodeVersion]) -> Result<(), Failure> {
    let mut recipients = Vec::new();
    for member in members {
        let node = member.node;
        let status = member.status.as_ref().expect("silence is an obstacle");
        let to = Recipient::new(&member.address, status);
        world
            .order(&to, &Order::FindPort)?
            .map_err(|why| why.at_node(node))?;
        if !status.takes_orders() {
            return Err(Failure::new(format!(
                "node {node} takes no orders; fix: set node.admin_control = true and restart it"
            )));
        }
        recipients.push(to);
    }
    for to in recipients {
        stage::order_aloud(world, &to, &Order::Finalize).map_err(|why| why.at_node(to.node))?;
    }
    Ok(())
}

/// Why the cluster cannot be finalized because of this node.
fn obstacle(member: &NodeVersion, wanted: &BTreeSet<String>) -> Option<String> {
    let node = member.node;
    if let Err(why) = &member.status {
        let address = &member.address;
        let why = without_fix(why);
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
