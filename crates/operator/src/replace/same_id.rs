//! Lets a machine take the place of a node under that node's id.
//!
//! No shard changes its voters, so this needs no leader, and works in a secondary. The members only
//! list another disk and address (`node/src/runtime/control/replace.rs`). `recover.rs` gives the
//! same order.

use super::check_replacement;
use super::records::{Patience, wait_for_records};
use crate::node::Request;
use crate::resize::hand_back;
use crate::stage::{self, PAUSE, STARTING};
use crate::{Failure, Line, Next, Order, Recipient, Running, Step, Stop, Survey, World, newest};
use millrace_engine::membership::needed_to_replace;
use millrace_node::status::Replacement;
use millrace_node::status::cluster::Cluster;
use millrace_node::status_json::Status;
use std::time::Duration;

/// The order for `member` to list `new`, or only to try the handshake with it.
pub(crate) fn listing(member: &Running, new: &Running, checks_only: bool) -> (Recipient, Order) {
    let order = Replacement {
        cluster: member.status.number(),
        node: new.status.node,
        disk: new.status.disk(),
        address: new.address.clone(),
        checks_only,
    };
    (member.recipient(), Order::Replace(order))
}

/// Whether `member` lists `new` with its disk and address.
pub(crate) fn lists(member: &Status, new: &Running) -> bool {
    let entry = member.member(new.status.node);
    entry.is_some_and(|it| it.disk_number() == new.status.disk() && it.address == new.address)
}

/// Refuses a machine that cannot take the place of the node with its id.
pub(crate) fn check_fits(new: &Running, cluster: &Cluster) -> Result<(), Failure> {
    let (Running { address, status }, member) = (new, newest(cluster));
    let (id, own) = (status.node, &status.resize.address);
    let listed = cluster.listed(id).map(|it| it.disk_number());
    let is_known = status.number() == member.number() && listed == Some(status.disk());
    let certificate = status.security.reasons().next();
    let why = if status.cluster != member.cluster {
        "belongs to another cluster; fix: correct the address, or run this at its site".to_owned()
    } else if listed.is_none() {
        format!("has the new id {id}; fix: make it again, with the --node-id of the lost node")
    } else if status.number() != 0 && !is_known {
        // The list or the number of an interrupted command may still be spreading.
        return Err(Failure::temporary(format!(
            "nothing was changed: the node at {address} has a disk that the cluster does not \
             accept; fix: start it with an empty data directory"
        )));
    } else if own != address {
        format!("calls itself {own}; fix: use that address")
    } else if let Some(why) = certificate {
        format!("has a problem: {why}")
    } else {
        return status
            .check_room(member.stream_shards())
            .map_err(Failure::new);
    };
    Err(Failure::new(format!(
        "nothing was changed: the node at {address} {why}"
    )))
}

pub(crate) fn run(world: &mut dyn World, new: &Running, request: &Request) -> Result<(), Failure> {
    let (id, seeds) = (new.status.node, &request.seeds);
    if request.copies.is_some() {
        let text = "a node that keeps its id changes no copies; fix: leave --copies out";
        return Err(Failure::input(text.to_owned()));
    }
    // The members may still be connected to a machine that has just lost its power.
    let (cluster, peers) = stage::patiently(world, |it| checked(it, new, seeds))?;
    for peer in &peers {
        let tried = stage::insist(world, STARTING, &listing(peer, new, true));
        tried.map_err(|why| why.at_node(peer.status.node))?;
    }
    if request.dry_run {
        let address = &new.address;
        return Ok(say!(
            world,
            "node {id} would be at {address}; without --dry-run this is carried out"
        )?);
    }
    let mut told = 0;
    for peer in &peers {
        match stage::run(world, |survey| tell(survey, peer, new))? {
            Ok(()) => told += 1,
            Err(why) => world.say(Line::Note(why.text))?,
        }
    }
    let needed = needed_to_replace(cluster.members.len());
    if told < needed {
        return Err(Failure::new(format!(
            "{told} nodes accept the new disk, {needed} are needed; fix: see above, \
             then repeat the command"
        )));
    }
    say!(world, "{told} nodes accept node {id} at {}", new.address)?;
    let peers = Vec::from_iter(peers.into_iter().map(|it| it.address));
    let patience = Patience::WithoutProgress(request.wait);
    wait_for_records(world, id, &new.address, &peers, &cluster.logs(), patience)?;
    hand_back(world, &peers)
}

/// Orders `peer` to list `new` until it does: an order does nothing if the list changes under it.
fn tell(survey: &Survey, peer: &Running, new: &Running) -> Next<Result<(), Failure>> {
    let orders = vec![listing(peer, new, false)];
    let why = match survey.given.first() {
        None => return Ok(Step::give(orders, Duration::ZERO)),
        Some((_, Err(why))) => why.clone().at_node(peer.status.node),
        Some((_, Ok(_))) => match survey.status(&peer.address)? {
            Ok(status) if lists(&status, new) => return Ok(Step::Done(Ok(()))),
            Ok(_) => Failure::temporary(format!("{} keeps its list", peer.address)),
            Err(error) => Failure::temporary(error.why),
        },
    };
    if why.is_temporary() && survey.elapsed < STARTING {
        return Ok(Step::give(orders, PAUSE));
    }
    Ok(Step::Done(Err(why)))
}

/// The cluster and the other members that answer, if they can take `new`. Changes nothing.
fn checked(
    survey: &Survey,
    new: &Running,
    seeds: &[String],
) -> Result<(Cluster, Vec<Running>), Stop> {
    let (cluster, id) = (survey.whole_cluster(seeds)?, new.status.node);
    let mut all = cluster.answering().map(|(_, it)| it).chain([&new.status]);
    if let Some(closed) = all.find(|it| !it.takes_orders()) {
        return Err(Failure::new(format!(
            "node {} takes no orders; fix: run `millrace replace {id}` on the new machine",
            closed.node
        ))
        .into());
    }
    drop(all);
    check_fits(new, &cluster)?;
    let members = Vec::from_iter(cluster.answering().filter(|(_, it)| it.number() != 0));
    let statuses = Vec::from_iter(members.iter().map(|(_, it)| *it));
    check_replacement(id, new.status.disk(), cluster.members.len(), &statuses)?;
    let peers = members.into_iter().filter(|(it, _)| it.id != id);
    let peers = peers.map(Running::of).collect();
    Ok((cluster, peers))
}
