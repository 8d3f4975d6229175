//! Collects the status of every node in a cluster, for `millrace status`.
//!
//! It queries the nodes given on the command line and takes the member list from the first one with
//! a status. Then it queries the remaining members at their `cluster.nodes` addresses.
//! `problems.rs` checks the result for problems.

use super::Failure;
use super::nodes::{Nodes, in_short, statuses};
use super::table::{age, aligned, cell};
use millrace::status_json::{Cursor, Link, LinkState, Log, MirrorState, Role, Status};
use std::collections::BTreeSet;
use std::io;

/// A follower counts as behind if it lags by more than this many seconds. A smaller lag is normal
/// for records in flight.
const BEHIND_S: f64 = 3.0;

/// A node of the cluster.
pub(super) struct Member {
    pub(super) id: u32,
    /// Where it was asked.
    pub(super) address: String,
    /// Its status, or why there is none.
    pub(super) status: Result<Status, String>,
    /// Another node is connected to it.
    pub(super) is_connected: bool,
}

/// A log's origin and shard.
pub(super) type LogId = (u32, u16);

/// See the module.
pub(super) struct Cluster {
    pub(super) members: Vec<Member>,
    /// Messages about command-line addresses that match no member. Either another cluster answered
    /// there, or nothing answered and no member has that address.
    pub(super) strangers: Vec<String>,
    pub(super) is_set: bool,
}

impl Cluster {
    /// Asks every member for its status. Fails if no node given on the command line answers.
    pub(super) fn ask(nodes: &Nodes) -> Result<Cluster, Failure> {
        let named = statuses(&nodes.addresses);
        let Some(first) = named
            .iter()
            .find_map(|status| status.as_ref().ok())
            .cloned()
        else {
            let errors: Vec<String> = named.into_iter().filter_map(Result::err).collect();
            return Err(Failure::Failed(errors.join("; ")));
        };
        let mut named: Vec<(&String, Result<Status, String>)> =
            nodes.addresses.iter().zip(named).collect();
        let mut members = Vec::new();
        for member in &first.members {
            let (id, listed) = (member.node, member.address.as_str());
            // Prefer a member's command-line address to its configured one: it may be the only
            // address that this machine can reach.
            let is_member = |(address, status): &(&String, Result<Status, String>)| match status {
                Ok(status) => status.node == id && status.cluster == first.cluster,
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
        let mut answers = statuses(&missing).into_iter();
        let members = members.into_iter().map(|(id, address, status)| Member {
            id,
            status: status.or_else(|| answers.next()).expect("each was asked"),
            address,
            is_connected: false,
        });
        let mut cluster = Cluster {
            members: members.collect(),
            strangers: named
                .into_iter()
                .filter_map(|one| stranger(one, &first))
                .collect(),
            is_set: first.is_set(),
        };
        cluster.reject_strangers(&first);
        cluster.mark_connected();
        Ok(cluster)
    }

    /// Replaces a member's status with an error if a different node answered at its address.
    fn reject_strangers(&mut self, first: &Status) {
        for member in &mut self.members {
            let Ok(status) = &member.status else { continue };
            if status.node != member.id || status.cluster != first.cluster {
                member.status = Err(format!(
                    "{}: node {} of cluster {} answers there; correct the address in cluster.nodes",
                    member.address, status.node, status.cluster
                ));
            }
        }
    }

    fn mark_connected(&mut self) {
        let peers = self.answering().flat_map(|(member, status)| {
            let peers = status.members.iter();
            peers.filter(|peer| peer.connected && peer.node != member.id)
        });
        let connected: BTreeSet<u32> = peers.map(|peer| peer.node).collect();
        for member in &mut self.members {
            member.is_connected = connected.contains(&member.id);
        }
    }

    /// Members that answered, with their status.
    pub(super) fn answering(&self) -> impl Iterator<Item = (&Member, &Status)> {
        let members = self.members.iter();
        members.filter_map(|member| Some((member, member.status.as_ref().ok()?)))
    }

    /// Every log that an answering node has.
    pub(super) fn logs(&self) -> BTreeSet<LogId> {
        let shards = self.answering().flat_map(|(_, status)| &status.shards);
        shards.map(Log::id).collect()
    }

    /// A member's copy of a log.
    pub(super) fn replica<'a>(&self, member: &'a Member, log: LogId) -> Option<&'a Log> {
        member.status.as_ref().ok()?.log(log)
    }

    /// The leader of a log. If several members claim to lead, the highest epoch wins.
    pub(super) fn leader(&self, log: LogId) -> Option<&Member> {
        let replicas = self
            .members
            .iter()
            .filter_map(|member| Some((member, self.replica(member, log)?)));
        let leaders = replicas.filter(|(_, replica)| replica.role == Role::Leader);
        let latest = leaders.max_by_key(|(_, replica)| replica.epoch);
        latest.map(|(member, _)| member)
    }

    /// The replicas of a log that mirror it from the primary cluster.
    pub(super) fn mirrors(&self, log: LogId) -> impl Iterator<Item = &Log> {
        let replicas = self
            .members
            .iter()
            .filter_map(move |it| self.replica(it, log));
        replicas.filter(|replica| replica.role == Role::Mirror)
    }

    /// The link from a log's leader to a follower, as the leader sees it.
    pub(super) fn link(&self, log: LogId, to: &Member) -> Option<&Link> {
        let status = self.leader(log)?.status.as_ref().ok()?;
        let mut links = status.links.iter();
        links.find(|link| link.log() == log && link.peer == to.id)
    }

    /// A log's display name. In a set it is just the shard.
    pub(super) fn name(&self, (origin, shard): LogId) -> String {
        if self.is_set {
            shard.to_string()
        } else {
            format!("{origin}-{shard}")
        }
    }

    /// A line for each node, then one for each log with a column for each node.
    pub(super) fn print(&self) -> io::Result<()> {
        if let Some(line) = self
            .answering()
            .find_map(|(_, status)| role_in_star(status))
        {
            super::say(format_args!("{line}\n"))?;
        }
        let texts = |texts: [&str; 4]| texts.map(str::to_owned).to_vec();
        let mut lines = vec![texts(["node", "address", "millrace", "up"])];
        for member in &self.members {
            let (version, up) = match &member.status {
                Ok(status) => {
                    let up_ms = status.uptime_s * 1000.0;
                    (cell(&status.version), age(up_ms as u64))
                }
                Err(why) => ("-".to_owned(), in_short(why)),
            };
            lines.push(vec![
                member.id.to_string(),
                member.address.clone(),
                version,
                up,
            ]);
        }
        aligned(&lines)?;
        super::say(format_args!(""))?;
        let nodes = self
            .members
            .iter()
            .map(|member| format!("node {}", member.id));
        let title = if self.is_set { "shard" } else { "log" };
        let titles = [title, "records"].map(str::to_owned);
        let mut lines: Vec<Vec<String>> = vec![titles.into_iter().chain(nodes).collect()];
        for log in self.logs() {
            let leader = self
                .leader(log)
                .and_then(|leader| self.replica(leader, log));
            let furthest = self.mirrors(log).max_by_key(|it| it.committed_offset);
            let records = leader
                .or(furthest)
                .map_or("?".to_owned(), |it| it.committed_offset.to_string());
            let states = self.members.iter().map(|member| self.state(log, member));
            lines.push(
                [self.name(log), records]
                    .into_iter()
                    .chain(states)
                    .collect(),
            );
        }
        aligned(&lines)?;
        self.print_moves()?;
        self.print_cursors(title)
    }

    fn print_moves(&self) -> io::Result<()> {
        let led = |log| self.replica(self.leader(log)?, log);
        let moves = self.logs().into_iter().filter_map(led);
        let lines =
            moves.filter_map(|log| Some(format!("shard {}: {}", log.shard, progress(log)?)));
        match Vec::from_iter(lines) {
            lines if lines.is_empty() => Ok(()),
            lines => super::say(format_args!("\n{}", lines.join("\n"))),
        }
    }

    /// The groups of nodes of which a log needs a majority each, as far as any node knows.
    pub(super) fn voters(&self, log: LogId) -> Vec<Vec<u32>> {
        let members = self.leader(log).into_iter().chain(&self.members);
        let mut rosters = members.filter_map(|it| self.replica(it, log)?.roster.as_ref());
        match rosters.next() {
            Some(roster) => roster.voters().into_iter().map(Vec::from).collect(),
            None => vec![self.members.iter().map(|it| it.id).collect()],
        }
    }

    /// Each cursor with its log, as the log's leader has it, or else its furthest mirror.
    pub(super) fn cursors(&self) -> impl Iterator<Item = (LogId, &Cursor)> {
        self.logs().into_iter().flat_map(|log| {
            let leader = self.leader(log).and_then(|it| self.replica(it, log));
            let best = leader.or_else(|| self.mirrors(log).max_by_key(|it| it.log_end));
            best.into_iter()
                .flat_map(|it| &it.cursors)
                .map(move |it| (log, it))
        })
    }

    fn print_cursors(&self, title: &str) -> io::Result<()> {
        let mut lines = vec![
            ["cursor", title, "offset", "lag"]
                .map(str::to_owned)
                .to_vec(),
        ];
        lines.extend(self.cursors().map(|(log, it)| {
            vec![
                cell(&it.name),
                self.name(log),
                cell(it.offset),
                cell(it.lag),
            ]
        }));
        if lines.len() == 1 {
            return Ok(());
        }
        super::say(format_args!(""))?;
        aligned(&lines)
    }

    /// The state of a node's replica of a log, in a word or two.
    fn state(&self, log: LogId, member: &Member) -> String {
        if let Err(why) = &member.status {
            let votes = self.voters(log).iter().any(|it| it.contains(&member.id));
            return if votes { in_short(why) } else { "-".to_owned() };
        }
        let Some(replica) = self.replica(member, log) else {
            return "-".to_owned();
        };
        match &replica.role {
            Role::Leader
                if self
                    .leader(log)
                    .is_some_and(|leader| leader.id != member.id) =>
            {
                "was leader".to_owned()
            }
            Role::Mirror => mirroring(replica),
            Role::Failed => "closed".to_owned(),
            Role::Idle => "-".to_owned(),
            Role::Follower => match self.link(log, member) {
                None => "follower".to_owned(),
                Some(link) => following(link),
            },
            role => role.to_string(),
        }
    }
}

/// Follows the id of a node whose configuration lists it alone, although it has peers.
pub(super) const JOIN_FIX: &str = "would found a second cluster if it lost its disk; fix: in its \
    configuration, list all nodes in [[cluster.nodes]], and set cluster.join = true";

pub(super) fn joined(ids: &[u32], between: &str) -> String {
    Vec::from_iter(ids.iter().map(u32::to_string)).join(between)
}

/// A log's move and how far it has come, as its leader has it; none without a move.
pub(super) fn progress(log: &Log) -> Option<String> {
    let roster = log.roster.as_ref().filter(|it| !it.is_stable())?;
    let (from, to) = (joined(&roster.from, ","), joined(&roster.to, ","));
    let mut line = match roster.waits_for.as_str() {
        "" => format!("{from} -> {to}  {}", cell(&roster.step)),
        why if why.starts_with(&roster.step) => format!("{from} -> {to}  {}", cell(why)),
        why => format!("{from} -> {to}  {}: {}", cell(&roster.step), cell(why)),
    };
    let (left, all) = (roster.bytes_left, log.damage.bytes.max(roster.bytes_left));
    if left > 0 && !roster.waits_for.ends_with("answer") {
        line += &format!(
            ", {} %, {} MiB left",
            (all - left) * 100 / all,
            left.div_ceil(1 << 20)
        );
    }
    Some(line)
}

/// The role of a node's cluster in its star; none without a star.
pub(super) fn role_in_star(status: &Status) -> Option<String> {
    let (star, id) = (status.star.as_ref()?, status.cluster);
    let own = star.clusters.iter().find(|it| it.id == id)?;
    let role = if star.primary == id {
        "is the primary of a star".to_owned()
    } else if own.removed {
        "was removed from its star".to_owned()
    } else {
        format!("is a secondary of cluster {}", star.primary)
    };
    Some(format!("cluster {id} {role} (topology {})", star.version))
}

fn mirroring(replica: &Log) -> String {
    let mirror = replica.mirror();
    if !replica.mirror_is(MirrorState::Replicating) {
        cell(mirror.map(|it| &it.state))
    } else if replica.behind.is_some_and(|it| it.seconds > BEHIND_S) {
        format!("{} behind", cell(mirror.map(|it| it.lag_records)))
    } else {
        "mirror".to_owned()
    }
}

/// A follower's state, as its leader sees the link to it.
fn following(link: &Link) -> String {
    match &link.status {
        LinkState::Replicating | LinkState::WaitingForCredit if is_behind(link) => {
            format!("{} behind", link.lag.records)
        }
        LinkState::Replicating | LinkState::WaitingForCredit => "follower".to_owned(),
        other => other.to_string(),
    }
}

/// Whether a follower lacks records that it should have by now.
pub(super) fn is_behind(link: &Link) -> bool {
    link.lag.records > 0 && link.lag.seconds.is_none_or(|seconds| seconds > BEHIND_S)
}

/// The message for a node on the command line that is not a member.
fn stranger(
    (address, status): (&String, Result<Status, String>),
    first: &Status,
) -> Option<String> {
    match status {
        Err(why) => Some(why),
        // A member of this cluster, given again under another address.
        Ok(status) if status.cluster == first.cluster => None,
        Ok(status) => Some(format!(
            "{address} belongs to cluster {}, not to cluster {}: leave it out",
            status.cluster, first.cluster
        )),
    }
}
