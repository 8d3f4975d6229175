//! Finds the nodes that take part in a recovery, and refuses if one that runs would be left out.

use crate::replace::same_id::{check_fits, listing, lists};
use crate::{Failure, Order, Orders, Running, Stop, Survey, newest};
use millrace_engine::membership::needed_to_replace;
use millrace_engine::recover::{LogCopy, Participant};
use millrace_node::status::cluster::{AskedNode, Cluster, blocked_at, commits};
use millrace_node::status::problems::cluster::other_tokens;
use millrace_node::status_json::{Log, Role, Status, number_of};
use millrace_wire::membership::roster::Group;
use millrace_wire::types::{BlockNo, Epoch, NodeId, ShardId};

/// Within so many seconds of its start, each node that runs has dialed a survivor. Only then does
/// its list have the nodes that were added while it was down.
const MET_ALL_S: f64 = 4.0;

pub(super) struct Survivors {
    /// As it was at the start.
    pub(super) cluster: Cluster,
    /// The members that answer, then the new machines.
    pub(super) nodes: Vec<Running>,
    /// The ids of the new machines.
    named: Vec<u32>,
}

fn refuse<T>(why: String) -> Result<T, Stop> {
    Err(Failure::new(why).unchanged().into())
}

impl Survivors {
    pub(super) fn of(survey: &Survey, seeds: &[String], new: &[String]) -> Result<Survivors, Stop> {
        let cluster = survey.whole_cluster(seeds)?;
        if !cluster.is_set {
            return refuse("a mesh needs no majority; fix: use `millrace replace`".to_owned());
        }
        if newest(&cluster).number() == 0 {
            let why = "the nodes have never all met; fix: start them all";
            return Err(Failure::temporary(why.to_owned()).unchanged().into());
        }
        let (mut nodes, mut named) = (Vec::new(), Vec::new());
        for (member, status) in cluster.answering() {
            // A mirror could not give up the votes that its replaced disk has missed.
            let mirrors = status.shards.iter().any(|it| it.role == Role::Mirror);
            if !(mirrors && status.number() != 0 && cluster.lists_other_disk(status)) {
                nodes.push(Running::of((member, status)));
            }
        }
        // The first node to take the new number must be one that the others believe, in case the
        // command dies right then.
        nodes.sort_by_key(|it| it.status.number() != 0 && cluster.lists_other_disk(&it.status));
        for address in new {
            let machine = survey.node(address)?;
            let (id, disk) = (machine.status.node, machine.status.disk());
            check_fits(&machine, &cluster)?;
            nodes.retain(|it| it.status.disk() != disk);
            if let Some(other) = nodes.iter().find(|it| it.status.node == id) {
                return refuse(format!(
                    "{address} has the id {id}, like the node that runs at {}; fix: make it again, \
                     with the --node-id of a lost node",
                    other.address
                ));
            }
            nodes.push(machine);
            named.push(id);
        }
        let survivors = Survivors {
            cluster,
            nodes,
            named,
        };
        survivors
            .nodes
            .iter()
            .try_for_each(|it| check_ready(&it.status))
            .map_err(Failure::unchanged)?;
        survivors.check_silence()?;
        let is_young = |it: &&Running| it.status.number() != 0 && it.status.uptime_s < MET_ALL_S;
        if let Some(young) = survivors.nodes.iter().find(is_young) {
            let why = format!(
                "node {} has only just started; fix: repeat this",
                young.status.node
            );
            return Err(Failure::temporary(why).unchanged().into());
        }
        Ok(survivors)
    }

    /// A node that runs, but cannot be asked, may hold the best logs.
    fn check_silence(&self) -> Result<(), Failure> {
        for member in self.cluster.members.iter().filter(|it| it.is_alive()) {
            let listed = self
                .cluster
                .listed(member.id)
                .map_or(0, |it| it.disk_number());
            if let Err(error) = &member.status
                && self.nodes.iter().all(|it| it.status.disk() != listed)
            {
                let why = format!(
                    "node {} runs, but cannot be asked: {}",
                    member.id, error.why
                );
                return Err(Failure::temporary(why).unchanged());
            }
        }
        Ok(())
    }

    /// Orders that try each node's HTTP port, and a member's handshake with each new machine.
    pub(super) fn trials(&self) -> Orders {
        let mut orders = Orders::new();
        for node in &self.nodes {
            // An empty node may learn the operator's token only when it joins.
            let lacks_tokens =
                node.status.number() == 0 && other_tokens(self.first(), &node.status).is_some();
            if !lacks_tokens || !node.status.takes_orders() {
                orders.push((node.recipient(), Order::Trial));
            }
            if self.named.contains(&node.status.node)
                && let Some(member) = self.peers(node).next()
            {
                orders.push(listing(member, node, true));
            }
        }
        orders
    }

    /// The same nodes now. Fails unless each answers with the same disk.
    pub(super) fn look_again(&self, survey: &Survey) -> Result<Vec<Running>, Stop> {
        let again = |(known, answer): (&Running, Result<Status, _>)| match answer {
            Ok(status) if status.disk() == known.status.disk() => {
                check_ready(&status)?;
                Ok(Running {
                    address: known.address.clone(),
                    status,
                })
            }
            _ => Err(Failure::temporary(format!(
                "node {} no longer answers; fix: start it, and repeat the command",
                known.status.node
            ))),
        };
        let answers = self.nodes.iter().zip(survey.statuses(&self.addresses())?);
        Ok(answers.map(again).collect::<Result<_, Failure>>()?)
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|it| it.address.clone()).collect()
    }

    pub(super) fn first(&self) -> &Status {
        newest(&self.cluster)
    }

    pub(super) fn node(&self, id: NodeId) -> &Running {
        self.nodes
            .iter()
            .find(|it| it.status.node == id.0)
            .expect("it takes part")
    }

    /// The other nodes that have a list.
    fn peers(&self, of: &Running) -> impl Iterator<Item = &Running> {
        self.nodes
            .iter()
            .filter(|it| it.status.node != of.status.node && it.status.number() != 0)
    }

    pub(super) fn list(&self, node: NodeId) -> Orders {
        let new = self.node(node);
        self.not_listing(new)
            .map(|it| listing(it, new, false))
            .collect()
    }

    /// The nodes whose lists have another disk for `node`, or another address for a new machine.
    fn not_listing(&self, node: &Running) -> impl Iterator<Item = &Running> {
        let (id, disk) = (node.status.node, node.status.disk());
        self.nodes.iter().filter(move |Running { status, .. }| {
            let has_other_disk = status.member(id).is_some_and(|it| it.disk_number() != disk);
            let is_elsewhere =
                self.named.contains(&id) && status.node != id && !lists(status, node);
            status.number() != 0 && (has_other_disk || is_elsewhere)
        })
    }

    /// Whether a member's disk is not accepted, and only a recovery can change that.
    pub(super) fn has_refused_disk(&self, do_all_run: bool) -> bool {
        let cluster = &self.cluster;
        let accepted = cluster
            .answering()
            .filter(|(_, it)| !cluster.lists_other_disk(it))
            .count();
        accepted < cluster.answering().count()
            && (!do_all_run || accepted < needed_to_replace(cluster.members.len()))
    }

    /// The members that neither answer nor have a new machine.
    pub(super) fn silent(&self) -> impl Iterator<Item = &AskedNode> {
        self.cluster
            .members
            .iter()
            .filter(|it| self.nodes.iter().all(|own| own.status.node != it.id))
    }

    /// Whether too few members answer for `millrace node replace`.
    pub(super) fn are_too_few(&self) -> bool {
        self.cluster.answering().count() < needed_to_replace(self.cluster.members.len())
    }

    /// Whether an earlier run has listed one of the named machines.
    pub(super) fn may_be_repeated(&self) -> bool {
        !self.formers().is_empty()
            && self
                .cluster
                .answering()
                .any(|(it, _)| self.named.contains(&it.id))
    }

    /// Whether the leader of a recovered cluster still waits for its majority.
    pub(super) fn is_catching_up(&self) -> bool {
        let waits = |node: &Participant| node.logs.values().any(|it| it.leads && !it.commits);
        !self.formers().is_empty() && self.participants().iter().any(waits)
    }

    pub(super) fn formers(&self) -> Vec<u64> {
        let all = self.nodes.iter().map(|it| &it.status.resize.former_numbers);
        all.max_by_key(|it| it.len())
            .into_iter()
            .flatten()
            .map(|it| number_of(Some(it)))
            .collect()
    }

    fn star(&self) -> Option<&millrace_node::status_json::Star> {
        self.nodes.iter().find_map(|it| it.status.star.as_ref())
    }

    pub(super) fn is_secondary(&self) -> bool {
        let mirrors = self.first().shards.iter().any(|it| it.role == Role::Mirror);
        self.star()
            .map_or(mirrors, |it| it.primary != self.first().cluster)
    }

    /// An address of a secondary, if this cluster is the primary of one.
    pub(super) fn secondary(&self) -> Option<&str> {
        let (star, own) = (self.star()?, self.first().cluster);
        let other = star
            .clusters
            .iter()
            .find(|it| it.id != own && !it.removed)?;
        (star.primary == own).then_some(&other.nodes.first()?.address)
    }

    pub(super) fn participants(&self) -> Vec<Participant> {
        let elects = |log: &&Log| !self.is_secondary() && !self.cluster.is_unfounded(log.id());
        let participant = |node: &Running| {
            let status = &node.status;
            let logs = status.shards.iter().filter(elects);
            let is_listed = self.not_listing(node).next().is_none();
            Participant {
                node: NodeId(status.node),
                disk: status.disk(),
                cluster: status.number(),
                is_listed,
                is_replaced: !is_listed
                    && status.number() != 0
                    && self.cluster.lists_other_disk(status),
                logs: logs
                    .map(|it| (ShardId(it.shard), self.copy(status, it)))
                    .collect(),
            }
        };
        self.nodes.iter().map(participant).collect()
    }

    fn copy(&self, status: &Status, log: &Log) -> LogCopy {
        let ids = |group: &[u32]| group.iter().copied().map(NodeId).collect();
        let may_move = log.roster.as_ref().filter(|_| !status.has_fixed_rosters());
        LogCopy {
            voters: match &log.roster {
                Some(roster) => roster.voters().into_iter().map(ids).collect(),
                None if self.first().list_version().0 > 0 => Vec::new(),
                None => vec![
                    self.cluster
                        .members
                        .iter()
                        .map(|it| NodeId(it.id))
                        .collect(),
                ],
            },
            position: (Epoch(log.last_epoch), BlockNo(log.log_end)),
            promised: Epoch(log.epoch),
            is_whole: log.whole_history == Some(true),
            doubt: log.doubt.as_ref().map(|it| BlockNo(it.committed_end)),
            leads: log.role == Role::Leader,
            commits: commits(status, log),
            blocked_at: blocked_at(status, log).map(BlockNo),
            target: may_move.map(|it| Group {
                nodes: ids(&it.to),
                leader: NodeId(it.preferred),
            }),
        }
    }
}

/// Refuses a node whose status does not show all that it holds.
fn check_ready(status: &Status) -> Result<(), Failure> {
    let with = |role| status.shards.iter().find(|it| it.role == role);
    let logs = usize::from(status.settings.logs());
    let lost_list = status
        .problems
        .iter()
        .find(|it| it.kind == "member_list_lost");
    let for_now = |why| Err(Failure::temporary(format!("node {} {why}", status.node)));
    let why = if status.is_shut_out() {
        "was left out of an earlier recovery; fix: run this in the recovered cluster".to_owned()
    } else if let Some(log) = with(Role::Failed) {
        format!(
            "has a closed log, which may be the best copy: {}",
            log.failed
        )
    } else if with(Role::Recovering).is_some() || status.shards.len() < logs {
        return for_now("is still reading its logs; fix: repeat this when it has started");
    } else if lost_list.is_some() {
        // Its peers may still send it the list.
        return for_now(
            "has lost its members.toml; fix: back it up, and use `millrace init --from-backup`",
        );
    } else {
        return Ok(());
    };
    Err(Failure::new(format!("node {} {why}", status.node)))
}
