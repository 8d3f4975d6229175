//! Lets a machine take the place of a node under that node's id.
//!
//! No shard changes its voters, so this needs no leader, and works in a secondary. The members only
//! list another disk and address (`node/src/runtime/control/replace.rs`). `recover.rs` gives the
//! same order.

use crate::cli::http::{admin_port_of, post};
use crate::cli::replace::{Patience, check_replacement, wait_for_records};
use crate::cli::resize::{hand_back, newest, patiently, whole_cluster};
use crate::cli::{Failure, say};
use millrace::membership::needed_to_replace;
use millrace::status::Replacement;
use millrace::status::cluster::Cluster;
use millrace::status_json::Status;
use millrace::wire::capability::Capability;
use std::time::Duration;

/// A node that answers, and where.
#[derive(Clone)]
pub(in crate::cli) struct Running {
    pub(in crate::cli) address: String,
    pub(in crate::cli) status: Status,
}

impl Running {
    pub(in crate::cli) fn order(
        &self,
        path: &str,
        body: &impl serde::Serialize,
    ) -> Result<(), Failure> {
        let body = serde_json::to_string(body).expect("an order is valid JSON");
        let sent =
            admin_port_of(&self.address, &self.status).and_then(|port| post(&port, path, &body));
        sent.map_err(|(Failure::Failed(why) | Failure::Input(why))| {
            Failure::Failed(format!("node {}: {why}", self.status.node))
        })
    }

    /// Orders this member to list `new`, or only to try the handshake with it.
    pub(in crate::cli) fn list(&self, new: &Running, checks_only: bool) -> Result<(), Failure> {
        let order = Replacement {
            cluster: self.status.number(),
            node: new.status.node,
            disk: new.status.disk(),
            address: new.address.clone(),
            checks_only,
        };
        self.order("/resize/replace", &order)
    }

    /// Whether this member lists `new` with its disk and address.
    pub(in crate::cli) fn lists(&self, new: &Running) -> bool {
        let entry = self.status.member(new.status.node);
        entry.is_some_and(|it| it.disk_number() == new.status.disk() && it.address == new.address)
    }

    /// Refuses a machine that cannot take the place of the node with its id.
    pub(in crate::cli) fn check_fits(&self, cluster: &Cluster) -> Result<(), Failure> {
        let (Running { address, status }, member) = (self, newest(cluster));
        let (id, own) = (
            status.node,
            status.resize.as_ref().and_then(|it| it.address.as_ref()),
        );
        let listed = cluster.listed(id).map(|it| it.disk_number());
        let is_known = status.number() == member.number() && listed == Some(status.disk());
        let certificate = status.security.iter().flat_map(|it| it.reasons()).next();
        let why = if status.cluster != member.cluster {
            "belongs to another cluster; fix: correct the address, or run this at its site"
                .to_owned()
        } else if listed.is_none() {
            format!("has the new id {id}; fix: make it again, with the --node-id of the lost node")
        } else if status.number() != 0 && !is_known {
            "has a disk that the cluster does not accept; fix: start it with an empty \
             data directory"
                .to_owned()
        } else if let Some(own) = own.filter(|it| *it != address) {
            format!("calls itself {own}; fix: use that address")
        } else if let Some(why) = certificate {
            format!("has a problem: {why}")
        } else {
            return status
                .check_pool(member.stream_shards())
                .map_err(Failure::Failed);
        };
        Err(Failure::Failed(format!(
            "nothing was changed: the node at {address} {why}"
        )))
    }
}

pub(super) fn replace(new: &Running, options: &super::Options) -> Result<(), Failure> {
    let (id, seeds) = (new.status.node, &options.nodes.addresses);
    if options.copies.is_some() {
        let text = "a node that keeps its id changes no copies; fix: leave --copies out";
        return Err(Failure::Input(text.to_owned()));
    }
    // The members may still be connected to a machine that has just lost its power.
    let (cluster, peers) = patiently(|| checked(new, seeds))?;
    if options.dry_run {
        let address = &new.address;
        return Ok(say(format_args!(
            "node {id} would be at {address}; without --dry-run this is carried out"
        ))?);
    }
    let mut told = 0;
    for peer in &peers {
        // An order does nothing if the list changes under it.
        let listed = patiently(|| {
            peer.list(new, false)?;
            let status = crate::cli::nodes::status(&peer.address).map_err(Failure::Failed)?;
            let is_listed = Running {
                status,
                ..peer.clone()
            }
            .lists(new);
            is_listed
                .then_some(())
                .ok_or(Failure::Failed(format!("{} keeps its list", peer.address)))
        });
        match listed {
            Ok(()) => told += 1,
            Err(Failure::Failed(why) | Failure::Input(why)) => eprintln!("millrace: {why}"),
        }
    }
    let needed = needed_to_replace(cluster.members.len());
    if told < needed {
        return Err(Failure::Failed(format!(
            "{told} nodes accept the new disk, {needed} are needed; fix: see above, \
             then repeat the command"
        )));
    }
    say(format_args!(
        "{told} nodes accept node {id} at {}",
        new.address
    ))?;
    let peers = Vec::from_iter(peers.into_iter().map(|it| it.address));
    let patience = Patience::WithoutProgress(Duration::from_secs(options.wait));
    wait_for_records(id, &new.address, &peers, &cluster.logs(), patience)?;
    hand_back(&peers);
    Ok(())
}

/// The cluster and the other members that answer, if they can take `new`. Changes nothing.
fn checked(new: &Running, seeds: &[String]) -> Result<(Cluster, Vec<Running>), Failure> {
    let (cluster, id) = (whole_cluster(seeds)?, new.status.node);
    let mut all = cluster.answering().map(|(_, it)| it).chain([&new.status]);
    if let Some(old) = all.find(|it| !it.can(Capability::Recovery) || !it.takes_orders()) {
        return Err(Failure::Failed(format!(
            "node {} is too old for this order, or takes none; fix: run `millrace replace \
             {id}` on the new machine",
            old.node
        )));
    }
    drop(all);
    new.check_fits(&cluster)?;
    let members = Vec::from_iter(cluster.answering().filter(|(_, it)| it.number() != 0));
    let statuses = Vec::from_iter(members.iter().map(|(_, it)| *it));
    check_replacement(id, new.status.disk(), cluster.members.len(), &statuses)?;
    let peers = Vec::from_iter(
        members
            .iter()
            .filter(|(it, _)| it.id != id)
            .map(|(it, status)| Running {
                address: it.address.clone(),
                status: (*status).clone(),
            }),
    );
    peers.iter().try_for_each(|peer| peer.list(new, true))?;
    Ok((cluster, peers))
}
