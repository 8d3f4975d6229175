//! `millrace replace NODE`: replaces a node's lost disk with a blank one.
//!
//! Run it on the new machine, with the replaced node's configuration. It asks every peer first.
//! Then it sends the new disk id and the node's address to every peer. Each peer stores them and
//! refuses the old disk from then on. The command then waits until the new node has caught up, and
//! until its star, if any, lists the new address. It is safe to repeat.
//!
//! The configuration may name only some of the nodes, and a blank disk has no list. So the peers
//! and the majority come from the lists that the peers send back.

mod records;
pub(crate) mod same_id;

use crate::stage::{self, PAUSE};
use crate::{Failure, Next, Order, Recipient, Reply, Step, Stop, Survey, World};
use millrace_engine::membership::{Irreplaceable, may_replace, needed_to_replace};
use millrace_node::security::RENEW;
use millrace_node::status::cluster::LogKey;
use millrace_node::status_json::Status;
use millrace_wire::membership::list::MemberList;
use millrace_wire::types::NodeId;
use records::{Patience, wait_for_records};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long to retry a peer that refuses the new disk. The nodes may have to reconnect first.
const ORDER: Duration = Duration::from_secs(10);

/// The new machine, as its files describe it.
pub struct Machine<'a> {
    /// The id of its cluster.
    pub cluster: u32,
    /// The id of its node.
    pub node: u32,
    /// Where other nodes reach it.
    pub address: String,
    /// The number of its disk.
    pub disk: u64,
    /// The list on that disk.
    pub list: MemberList,
    /// The addresses of the other nodes that it knows.
    pub seeds: Vec<String>,
    /// Its peers under a list. Its configuration may overrule their addresses.
    pub peers: &'a dyn Fn(&MemberList) -> Vec<(NodeId, String)>,
    /// Whether it has `tls.node_ca_file`.
    pub has_node_ca: bool,
    /// Whether its certificate lacks the host of its address.
    pub names_other_host: bool,
}

impl Machine<'_> {
    /// A further reason for which peers may refuse it.
    fn hint(&self) -> &'static str {
        if self.has_node_ca {
            ". This node's certificate must name both its old and its new host"
        } else {
            ""
        }
    }
}

/// The refusal for a node that knows no peer. `joins` is its `cluster.join`.
pub fn without_peers(node: NodeId, joins: bool) -> Failure {
    if joins {
        return Failure::new(format!(
            "replace: the configuration names no other node; fix: at its old address the node is \
             accepted by itself; elsewhere, use `millrace init --join HOST:PORT --node-id {node}`"
        ));
    }
    let text = "replace: a cluster of one node has no other node to copy from; fix: restore a \
                backup; in a star, start a secondary empty and give its new address to \
                `millrace star apply`, or promote a secondary if this was the primary";
    Failure::new(text.to_owned())
}

/// Makes the peers accept the machine, and waits at most `wait` for its records.
pub fn run(world: &mut dyn World, machine: &Machine<'_>, wait: Duration) -> Result<(), Failure> {
    // The peers may still be connected to a machine that has just lost its power.
    let logs = stage::patiently(world, |survey| check(survey, machine))?;
    let mut announcement = Announcement {
        newest: machine.list.clone(),
        outcomes: BTreeMap::new(),
    };
    let peers = stage::run(world, |survey| announcement.next(survey, machine))?;
    let mut told = 0;
    for (peer, address) in &peers {
        match &announcement.outcomes[peer] {
            Ok(()) => told += 1,
            Err(why) => say!(world, "node {peer} ({address}) was not updated: {why}")?,
        }
    }
    // The old disk must be unable to be part of a majority. The other nodes learn from these.
    let needed = needed_to_replace(peers.len() + 1);
    if told < needed {
        return Err(Failure::new(format!(
            "{told} nodes accept the new disk, {needed} are needed; fix: see above, then repeat \
             the command{}",
            machine.hint()
        )));
    }
    let (node, disk, own) = (machine.node, machine.disk, &machine.address);
    say!(
        world,
        "{told} nodes accept disk {disk:016x} as node {node}; its former disk is refused"
    )?;
    let peers = Vec::from_iter(peers.into_iter().map(|(_, address)| address));
    wait_for_records(world, node, own, &peers, &logs, Patience::InAll(wait))
}

/// Refuses the replacement before any peer is told of it. Returns the cluster's logs.
fn check(survey: &Survey, machine: &Machine<'_>) -> Result<BTreeSet<LogKey>, Stop> {
    let (node, own) = (machine.node, machine.address.as_str());
    let cluster = survey.newest_cluster(&machine.seeds)?.map_err(|mut why| {
        why.text += machine.hint();
        why.after("no other node answers").unchanged()
    })?;
    let mut answers = Vec::from_iter(cluster.answering().map(|(_, it)| it));
    let moves = cluster.listed(node).is_some_and(|it| it.address != own);
    if moves && machine.names_other_host {
        let why = format!("clients would refuse tls.cert_file at {own}; fix: {RENEW}");
        return Err(Failure::new(why).unchanged().into());
    }
    let has_list = |it: &&Status| it.members.iter().any(|it| it.disk.is_some());
    if answers.iter().any(has_list) {
        answers.retain(has_list);
    }
    check_replacement(node, machine.disk, cluster.members.len(), &answers)?;
    Ok(cluster.logs())
}

/// Refuses to give `node` this `disk` if its old one runs, or if too few of the `all` nodes answer.
fn check_replacement(node: u32, disk: u64, all: usize, answers: &[&Status]) -> Result<(), Failure> {
    let reaches = |peer: &Status| {
        peer.member(node)
            .is_some_and(|it| it.connected && ![0, disk].contains(&it.disk_number()))
    };
    let peers = answers.iter().filter(|it| it.node != node);
    let peers = Vec::from_iter(peers.map(|it| (NodeId(it.node), reaches(it))));
    let why = match may_replace(all, &peers) {
        Ok(()) => return Ok(()),
        Err(Irreplaceable::ReachedBy(peer)) => format!(
            "node {node} runs, and node {peer} is connected to it; fix: make the new node with the \
             id of the lost one, or stop node {node}"
        ),
        Err(Irreplaceable::TooFew) => format!(
            "{} other nodes answer, {} are needed; fix: start the others, or if they are lost too, \
             see `millrace recover`",
            peers.len(),
            needed_to_replace(all)
        ),
    };
    Err(Failure::temporary(why).unchanged())
}

/// Sends the new disk id to all other nodes.
struct Announcement {
    /// The newest list that a peer has sent back.
    newest: MemberList,
    outcomes: BTreeMap<NodeId, Result<(), Failure>>,
}

impl Announcement {
    /// Ends with the peers, each of which has an outcome.
    fn next(&mut self, survey: &Survey, machine: &Machine<'_>) -> Next<Vec<(NodeId, String)>> {
        for ((to, _), outcome) in &survey.given {
            if let Ok(Reply::List(theirs)) = outcome
                && theirs.version() >= self.newest.version()
            {
                self.newest = theirs.clone();
            }
            let outcome = outcome.as_ref().map(|_| ()).map_err(Failure::clone);
            self.outcomes.insert(NodeId(to.node), outcome);
        }
        let peers = (machine.peers)(&self.newest);
        let (mut orders, mut pause) = (Vec::new(), Duration::ZERO);
        for (peer, address) in &peers {
            match self.outcomes.get(peer) {
                None => {}
                Some(Err(why)) if why.is_temporary() && survey.elapsed < ORDER => pause = PAUSE,
                Some(_) => continue,
            }
            let to = Recipient {
                address: address.clone(),
                cluster: machine.cluster,
                node: peer.0,
                admin: None,
            };
            orders.push((to, Order::AnnounceDisk));
        }
        if orders.is_empty() {
            return Ok(Step::Done(peers));
        }
        Ok(Step::give(orders, pause))
    }
}
