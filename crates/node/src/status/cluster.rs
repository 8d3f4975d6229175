//! The status of all nodes of a cluster, as a command has collected it.
//!
//! Each node knows only its own logs and links. This puts them together: who leads a log, who
//! votes, and how each follower is doing. `problems/cluster.rs` judges the result.

use super::problems::NewMachine;
use crate::status_json::{self, Cursor, Link, LinkState, Log, Role, Status, StreamShard};
use millrace_wire::limits::REPAIR_WAIT_S;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// A follower counts as behind if it lags by more than this many seconds. A smaller lag is normal
/// for records in flight.
pub const BEHIND_S: f64 = 3.0;

/// A log's origin and shard.
pub type LogKey = (u32, u16);

/// Every member of a cluster, with its status.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// The members, in the order of the node list.
    pub members: Vec<AskedNode>,
    /// Messages about command-line addresses that match no member. Either another cluster answered
    /// there, or nothing answered and no member has that address.
    pub strangers: Vec<String>,
    /// The addresses at which another cluster with the same id has answered.
    pub twins: Vec<String>,
    /// The members that run, but that a recovery has left out. They count as silent.
    pub shut_out: Vec<u32>,
    /// Whether the cluster is a set, which commits by majority.
    pub is_set: bool,
}

/// A node of the cluster.
#[derive(Clone, Debug)]
pub struct AskedNode {
    /// The node's id.
    pub id: u32,
    /// Where the node was asked.
    pub address: String,
    /// The node's status, or why there is none.
    pub status: Result<Status, NoStatus>,
    /// Whether another node is connected to this one.
    pub is_connected: bool,
}

/// Why a node gave no status.
#[derive(Clone, Debug)]
pub struct NoStatus {
    /// The cause and the fix.
    pub why: String,
    /// Whether the node refused the request or the credentials. Such a node runs, so advice to
    /// start or replace it would be wrong.
    pub is_refusal: bool,
}

impl AskedNode {
    /// Whether the node answers or refuses here, or is connected to one that answers.
    pub fn is_alive(&self) -> bool {
        self.status.as_ref().err().is_none_or(|it| it.is_refusal) || self.is_connected
    }
}

impl NoStatus {
    /// The wanted node did not answer.
    pub fn absent(why: String) -> NoStatus {
        NoStatus {
            why,
            is_refusal: false,
        }
    }
}

impl Cluster {
    /// Members that answered, with their status.
    pub fn answering(&self) -> impl Iterator<Item = (&AskedNode, &Status)> {
        let members = self.members.iter();
        members.filter_map(|member| Some((member, member.status.as_ref().ok()?)))
    }

    /// The status with the newest node list.
    pub fn newest(&self) -> Option<&Status> {
        let all = self.answering().map(|(_, status)| status);
        all.min_by_key(|it| {
            (
                it.waits_to_join(),
                it.number() == 0,
                Reverse(it.list_version()),
            )
        })
    }

    /// How to prepare a machine that takes over this id.
    pub fn new_machine(&self, node: u32) -> NewMachine {
        let running = self.answering().min_by_key(|(_, it)| it.number() == 0);
        let join = running
            .map_or("HOST:PORT", |(it, _)| &it.address)
            .to_owned();
        NewMachine { node, join }
    }

    /// The newest entry that any node has for a member.
    pub fn listed(&self, node: u32) -> Option<&status_json::ListedNode> {
        self.answering()
            .filter_map(|(_, it)| it.member(node))
            .max_by_key(|it| it.replaced)
    }

    /// Whether the cluster accepts another disk for this node.
    pub fn lists_other_disk(&self, status: &Status) -> bool {
        let listed = self.listed(status.node).map_or(0, |it| it.disk_number());
        listed != 0 && ![0, listed].contains(&status.disk())
    }

    /// Every log that an answering node has.
    pub fn logs(&self) -> BTreeSet<LogKey> {
        let shards = self.answering().flat_map(|(_, status)| &status.shards);
        shards.map(Log::id).collect()
    }

    /// The logs that are shards of a stream.
    pub fn logs_in_use(&self) -> BTreeSet<LogKey> {
        self.logs()
            .into_iter()
            .filter(|log| self.best_copy(*log).is_some_and(|it| !it.is_light()))
            .collect()
    }

    /// A member's copy of a log.
    pub fn replica<'a>(&self, member: &'a AskedNode, log: LogKey) -> Option<&'a Log> {
        member.status.as_ref().ok()?.log(log)
    }

    /// The leader of a log. If several members claim to lead, the highest epoch wins.
    pub fn leader(&self, log: LogKey) -> Option<&AskedNode> {
        let replicas = self
            .members
            .iter()
            .filter_map(|member| Some((member, self.replica(member, log)?)));
        let leaders = replicas.filter(|(_, replica)| replica.role == Role::Leader);
        let latest = leaders.max_by_key(|(_, replica)| replica.epoch);
        latest.map(|(member, _)| member)
    }

    /// The replicas of a log that mirror it from the primary cluster.
    pub fn mirrors(&self, log: LogKey) -> impl Iterator<Item = &Log> {
        let replicas = self
            .members
            .iter()
            .filter_map(move |it| self.replica(it, log));
        replicas.filter(|replica| replica.role == Role::Mirror)
    }

    /// The link from a log's leader to a follower, as the leader sees it.
    pub fn link(&self, log: LogKey, to: &AskedNode) -> Option<&Link> {
        let status = self.leader(log)?.status.as_ref().ok()?;
        status.links_of(log).find(|link| link.peer == to.id)
    }

    /// A log's display name. In a set it is just the shard.
    pub fn name(&self, log: LogKey) -> String {
        match self.best_copy(log).filter(|it| it.kind.is_some()) {
            Some(copy) => copy.name(),
            None => log_name(self.is_set, log),
        }
    }

    fn copies(&self, log: LogKey) -> impl Iterator<Item = &Log> {
        self.answering()
            .filter_map(move |(_, status)| status.log(log))
    }

    /// The copy that has committed most.
    pub fn best_copy(&self, log: LogKey) -> Option<&Log> {
        self.copies(log)
            .max_by_key(|it| (it.high_watermark, it.role == Role::Leader))
    }

    /// The shard of a stream that a log of the pool is.
    pub fn stream(&self, log: LogKey) -> Option<&StreamShard> {
        self.best_copy(log)?.stream.as_ref()
    }

    /// Whether a log was added to the pool, and waits for the nodes that lack it.
    pub fn is_unfounded(&self, log: LogKey) -> bool {
        self.copies(log).all(Log::is_unfounded)
    }

    /// The same, or its first election is under way.
    pub fn is_new(&self, log: LogKey) -> bool {
        self.copies(log).all(Log::is_new)
    }

    /// The groups of nodes of which a log needs a majority each, as far as any node knows.
    pub fn voters(&self, log: LogKey) -> Vec<Vec<u32>> {
        let members = self.leader(log).into_iter().chain(&self.members);
        let mut rosters = members.filter_map(|it| self.replica(it, log)?.roster.as_ref());
        match rosters.next() {
            Some(roster) => roster.voters().into_iter().map(Vec::from).collect(),
            None => vec![self.members.iter().map(|it| it.id).collect()],
        }
    }

    /// Each cursor with its log, as the log's leader has it, or else its furthest mirror.
    pub fn cursors(&self) -> impl Iterator<Item = (LogKey, &Cursor)> {
        self.logs().into_iter().flat_map(|log| {
            let leader = self.leader(log).and_then(|it| self.replica(it, log));
            let best = leader.or_else(|| self.mirrors(log).max_by_key(|it| it.log_end));
            best.into_iter()
                .flat_map(|it| &it.cursors)
                .map(move |it| (log, it))
        })
    }

    /// Whether a node votes in a log.
    pub fn is_voter(&self, log: LogKey, node: u32) -> bool {
        self.voters(log).iter().any(|half| half.contains(&node))
    }
}

/// A log's display name. In a set it is just the shard.
pub(super) fn log_name(is_set: bool, log: LogKey) -> String {
    let (origin, shard) = log;
    if is_set {
        shard.to_string()
    } else {
        format!("{origin}-{shard}")
    }
}

/// Whether a follower lacks records that it should have by now.
pub fn is_behind(link: &Link) -> bool {
    link.lag.exceeds(BEHIND_S)
}

/// Whether this node leads the log, and a majority holds all that is committed.
pub fn commits(status: &Status, log: &Log) -> bool {
    let has_all = |node: &&u32| {
        **node == status.node
            || status.links_of(log.id()).any(|link| {
                let is_up = link.status != LinkState::Disconnected && link.diverged_at.is_none();
                link.peer == **node && is_up && link.matched >= log.high_watermark
            })
    };
    let all = Vec::from_iter(status.members.iter().map(|it| it.node));
    let groups = log.roster.as_ref().map_or(vec![&all[..]], |it| it.voters());
    let is_enough = |voters: &&[u32]| 2 * voters.iter().filter(has_all).count() > voters.len();
    log.role == Role::Leader && groups.iter().all(is_enough)
}

/// The lasting damage that keeps an elected node from committing: its first block.
pub fn blocked_at(status: &Status, log: &Log) -> Option<u64> {
    let first = log.damage.faulty.first()?;
    let lasts = first.from < log.log_end && first.since_us >= REPAIR_WAIT_S * 1_000_000;
    let mut links = status.links_of(log.id());
    let is_blocked = match log.role {
        Role::Leader => {
            let waits =
                |it: &Link| it.status != LinkState::Disconnected && it.matched <= first.from;
            links.clone().any(waits) && !commits(status, log)
        }
        Role::Opening => {
            log.waits_for.is_empty() && first.from >= log.high_watermark && links.next().is_some()
        }
        _ => false,
    };
    (lasts && is_blocked).then_some(first.from)
}
