//! What the nodes have answered since the last pause, and the cluster that follows from it.
//!
//! The member list comes from the first given node that has one. The other members are asked at
//! their listed addresses. Each method returns an [`Ask`] while an answer is missing (`stage.rs`).

use crate::{Answer, Ended, Failure, Order, Outcome, Recipient, Stop, World};
use millrace_node::status::cluster::{AskedNode, Cluster, NoStatus};
use millrace_node::status::problems::cluster::twins;
use millrace_node::status_json::Status;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// All that a stage knows.
#[derive(Debug, Default)]
pub struct Survey {
    /// The time since the stage began.
    pub(crate) elapsed: Duration,
    /// The orders of the stage's last step.
    pub(crate) given: Vec<((Recipient, Order), Outcome)>,
    /// None for an address that was polled, and has yet to answer.
    answers: BTreeMap<String, Option<Answer>>,
}

/// The addresses that a survey lacks.
#[derive(Debug)]
pub struct Ask {
    addresses: BTreeSet<String>,
    /// Whether the stage needs the answers of slow nodes too.
    needs_all: bool,
}

/// A node that answers.
#[derive(Clone, Debug)]
pub struct Running {
    /// Where it was asked.
    pub address: String,
    /// What it answered.
    pub status: Status,
}

impl Running {
    pub(crate) fn of((member, status): (&AskedNode, &Status)) -> Running {
        Running {
            address: member.address.clone(),
            status: status.clone(),
        }
    }

    pub(crate) fn recipient(&self) -> Recipient {
        Recipient::new(&self.address, &self.status)
    }
}

impl Survey {
    pub(crate) fn extend(&mut self, world: &mut dyn World, ask: Ask) -> Result<(), Ended> {
        let addresses = Vec::from_iter(ask.addresses);
        let answers = if ask.needs_all {
            world.statuses(&addresses)?.into_iter().map(Some).collect()
        } else {
            world.poll(&addresses)?
        };
        assert_eq!(answers.len(), addresses.len(), "each address was asked");
        self.answers.extend(addresses.into_iter().zip(answers));
        Ok(())
    }

    pub(crate) fn forget_answers(&mut self) {
        self.answers.clear();
    }

    fn need(&self, addresses: &[String], needs_all: bool) -> Result<(), Ask> {
        let is_missing = |address: &&String| match self.answers.get(*address) {
            Some(answer) => needs_all && answer.is_none(),
            None => true,
        };
        let addresses = BTreeSet::from_iter(addresses.iter().filter(is_missing).cloned());
        if addresses.is_empty() {
            return Ok(());
        }
        Err(Ask {
            addresses,
            needs_all,
        })
    }

    /// The answers from these addresses, in their order.
    pub fn statuses(&self, addresses: &[String]) -> Result<Vec<Answer>, Ask> {
        self.need(addresses, true)?;
        let answers = self.arrived(addresses)?.into_iter();
        Ok(answers.map(|(_, answer)| answer).collect())
    }

    /// The answers that have come without delay. A later survey has the others.
    pub fn arrived(&self, addresses: &[String]) -> Result<Vec<(String, Answer)>, Ask> {
        self.need(addresses, false)?;
        let answer = |it: &String| Some((it.clone(), self.answers[it].clone()?));
        Ok(addresses.iter().filter_map(answer).collect())
    }

    /// The answer from one address.
    pub fn status(&self, address: &str) -> Result<Answer, Ask> {
        Ok(self.statuses(&[address.to_owned()])?.remove(0))
    }

    /// The node at an address. Even a refusal may pass, because an empty node has yet to learn the
    /// tokens.
    pub fn node(&self, address: &str) -> Result<Running, Stop> {
        let status = self
            .status(address)?
            .map_err(|it| Failure::temporary(it.why))?;
        Ok(Running {
            address: address.to_owned(),
            status,
        })
    }

    /// Why orders of the last step have failed, each with its node. Fails if a refusal is final.
    pub(crate) fn refusals(&self) -> Result<Vec<Failure>, Failure> {
        let refusals = self.given.iter().filter_map(|((to, _), outcome)| {
            Some(outcome.as_ref().err()?.clone().at_node(to.node))
        });
        refusals
            .map(|it| if it.is_temporary() { Ok(it) } else { Err(it) })
            .collect()
    }

    /// Every member of the cluster at `seeds`. Fails if no seed answers.
    pub fn cluster(&self, seeds: &[String]) -> Result<Result<Cluster, Failure>, Ask> {
        let named = self.statuses(seeds)?;
        let answers = named.iter().flatten();
        let Some(first) = answers
            .min_by_key(|it| (it.is_shut_out(), it.waits_to_join(), it.number() == 0))
            .cloned()
        else {
            return Ok(Err(no_answer(named)));
        };
        let mut named: Vec<(&String, Answer)> = seeds.iter().zip(named).collect();
        let mut members = Vec::new();
        for member in &first.members {
            let (id, listed) = (member.node, member.address.as_str());
            // Prefer a member's command-line address to its configured one: it may be the only
            // address that this machine can reach.
            let is_member = |(address, status): &(&String, Answer)| match status {
                Ok(status) => {
                    status.node == id
                        && status.cluster == first.cluster
                        && !status.is_twin_of(&first)
                }
                Err(_) => *address == listed,
            };
            let index = named.iter().position(is_member);
            let (address, status) = match index.map(|index| named.remove(index)) {
                Some((address, status)) => (address.clone(), Some(status)),
                None => (listed.to_owned(), None),
            };
            members.push((id, address, status));
        }
        let missing = members.iter().filter(|(.., status)| status.is_none());
        let missing: Vec<String> = missing.map(|(_, address, _)| address.clone()).collect();
        let mut answers = self.statuses(&missing)?.into_iter();
        let members = members.into_iter().map(|(id, address, status)| AskedNode {
            id,
            status: status.or_else(|| answers.next()).expect("each was asked"),
            address,
            is_connected: false,
        });
        let twins = named.iter().filter(|(_, status)| {
            status
                .as_ref()
                .is_ok_and(|it| it.is_twin_of(&first) && !it.is_shut_out())
        });
        let mut cluster = Cluster {
            twins: twins.map(|(address, _)| (*address).clone()).collect(),
            members: members.collect(),
            shut_out: Vec::new(),
            strangers: named
                .into_iter()
                .filter_map(|(address, status)| stranger(address, status, &first))
                .collect(),
            is_set: first.is_set(),
        };
        reject_strangers(&mut cluster, &first);
        mark_connected(&mut cluster);
        Ok(Ok(cluster))
    }

    /// The cluster, as the node with the newest list has it. A node that waits to join has none.
    pub fn newest_cluster(&self, seeds: &[String]) -> Result<Result<Cluster, Failure>, Ask> {
        let cluster = match self.cluster(seeds)? {
            Ok(cluster) => cluster,
            failed => return Ok(failed),
        };
        let is_from_blank = cluster
            .answering()
            .filter(|(it, _)| seeds.contains(&it.address))
            .all(|(_, it)| it.waits_to_join());
        let ids = cluster.members.iter().map(|it| it.id);
        match cluster.newest() {
            Some(best) if is_from_blank || !best.members.iter().map(|it| it.node).eq(ids) => {
                let at = cluster.members.iter().filter(|it| it.id == best.node);
                let seeds = at.map(|it| &it.address).chain(seeds);
                self.cluster(&Vec::from_iter(seeds.cloned()))
            }
            _ => Ok(Ok(cluster)),
        }
    }

    /// The same, but fails if the seeds lead to two clusters, or only to empty nodes.
    pub fn whole_cluster(&self, seeds: &[String]) -> Result<Cluster, Stop> {
        let cluster = self.newest_cluster(seeds)??;
        if let Some(problem) = twins(&cluster).next() {
            // The nodes also differ while the number of a recovery spreads.
            return Err(Failure::temporary(problem.to_string()).into());
        }
        if cluster.newest().is_none_or(Status::waits_to_join) {
            let text = "no node that answers belongs to a cluster; fix: name a member with --node";
            return Err(Failure::temporary(text.to_owned()).into());
        }
        Ok(cluster)
    }
}

/// The status with the newest list, of a cluster that [`Survey::whole_cluster`] has returned.
pub fn newest(cluster: &Cluster) -> &Status {
    cluster.newest().expect("a member has answered")
}

/// The failure if none of these answers is a status. It is final if every node has refused.
pub(crate) fn no_answer(answers: impl IntoIterator<Item = Answer>) -> Failure {
    let errors = Vec::from_iter(answers.into_iter().filter_map(Result::err));
    let text = Vec::from_iter(errors.iter().map(|it| it.why.as_str())).join("; ");
    if errors.iter().all(|it| it.is_refusal) {
        Failure::new(text)
    } else {
        Failure::temporary(text)
    }
}

/// Replaces a member's status with an error if a different node answered at its address.
fn reject_strangers(cluster: &mut Cluster, first: &Status) {
    for member in &mut cluster.members {
        let Ok(status) = &member.status else { continue };
        if status.node != member.id || status.cluster != first.cluster {
            member.status = Err(NoStatus::absent(format!(
                "{}: node {} of cluster {} answers there; correct the address in cluster.nodes",
                member.address, status.node, status.cluster
            )));
        } else if status.is_shut_out() && !first.is_shut_out() {
            cluster.shut_out.push(member.id);
            member.status = Err(NoStatus::absent("a recovery has left it out".to_owned()));
        } else if status.is_twin_of(first) && !cluster.twins.contains(&member.address) {
            cluster.twins.push(member.address.clone());
        }
    }
}

fn mark_connected(cluster: &mut Cluster) {
    let peers = cluster.answering().flat_map(|(member, status)| {
        let peers = status.members.iter();
        peers.filter(|peer| peer.connected && peer.node != member.id)
    });
    let connected: BTreeSet<u32> = peers.map(|peer| peer.node).collect();
    for member in &mut cluster.members {
        member.is_connected = connected.contains(&member.id);
    }
}

/// The message for a node on the command line that is not a member.
fn stranger(address: &str, status: Answer, first: &Status) -> Option<String> {
    match status {
        Err(error) => Some(error.why),
        // A member of this cluster, given again under another address.
        Ok(status) if status.cluster == first.cluster => None,
        Ok(status) => Some(format!(
            "{address} belongs to cluster {}, not to cluster {}: leave it out",
            status.cluster, first.cluster
        )),
    }
}
