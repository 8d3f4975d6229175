//! The facts that several problems share, and how each reads in a text.

use crate::status_json::{Log, Status};
use millrace_wire::code::Code;
use std::fmt;

/// The ` --node ADDRESS` of a suggested command. Empty if the address is not known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeFlag(Option<String>);

impl NodeFlag {
    pub(super) fn at(address: &str) -> NodeFlag {
        NodeFlag(Some(address.to_owned()))
    }

    /// The flag for a member of the cluster of `status`.
    pub(super) fn of(status: &Status, node: u32) -> NodeFlag {
        NodeFlag(status.address_of(node).map(str::to_owned))
    }

    /// The flag for the node that wrote `status`.
    pub(super) fn here(status: &Status) -> NodeFlag {
        NodeFlag::of(status, status.node)
    }
}

impl fmt::Display for NodeFlag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(address) => write!(f, " --node {address}"),
            None => Ok(()),
        }
    }
}

/// How to prepare a machine that takes over a node's id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewMachine {
    /// The id.
    pub node: u32,
    /// The address of a node that runs.
    pub join: String,
}

impl fmt::Display for NewMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let NewMachine { node, join } = self;
        write!(
            f,
            "copy join.token to a new machine, run `millrace init --join {join} --address \
             HOST:PORT --node-id {node} --token-file join.token` there, start its node"
        )
    }
}

/// A path in a suggested command, quoted if a shell would not take it as it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShellWord(pub String);

impl fmt::Display for ShellWord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self
            .0
            .chars()
            .all(|it| it.is_alphanumeric() || "/.-_".contains(it))
        {
            return f.write_str(&self.0);
        }
        write!(f, "'{}'", self.0.replace('\'', r"'\''"))
    }
}

/// How many of a log's voters can take part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub(super) able: usize,
    pub(super) all: usize,
}

impl Tally {
    pub(super) fn needed(self) -> usize {
        self.all / 2 + 1
    }

    pub(super) fn is_majority(self) -> bool {
        self.able >= self.needed()
    }

    /// A joint step needs a majority of each half. Returns a half that falls short, if any does.
    pub(super) fn weakest(halves: impl Iterator<Item = Tally>) -> Option<Tally> {
        halves.min_by_key(|half| half.is_majority())
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.able, self.all)
    }
}

/// Some shards, at least one. A text names only the first few.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shards(Vec<String>);

impl Shards {
    /// These logs of a node. Those of no stream are named only if there are no others.
    pub(super) fn of(status: &Status, shards: &[u16]) -> Shards {
        let is_used = |shard: &u16| status.shard(*shard).is_none_or(|it| !it.is_light());
        let has_used = shards.iter().any(is_used);
        let shown = shards.iter().filter(|it| is_used(it) || !has_used);
        let mut names =
            Vec::from_iter(shown.map(|it| status.shard(*it).map_or(it.to_string(), Log::name)));
        names.dedup();
        Shards(names)
    }
}

impl fmt::Display for Shards {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const NAMED: usize = 12;
        let names = self.0[..NAMED.min(self.0.len())].join(", ");
        match self.0.len() {
            1 => write!(f, "shard {names}"),
            ..=NAMED => write!(f, "shards {names}"),
            count => {
                // The shards of `default` come first, and must not hide that streams are hit too.
                let [first, last] =
                    [&self.0[..NAMED / 2], &self.0[count - NAMED / 2..]].map(|it| it.join(", "));
                write!(f, "shards {first}, {last} and {} more", count - NAMED)
            }
        }
    }
}

/// How far a follower is behind its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lag {
    pub(super) blocks: u64,
    pub(super) seconds: u64,
}

impl fmt::Display for Lag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Lag { blocks, seconds } = self;
        write!(
            f,
            "is {blocks} blocks and {seconds} s behind its leader, so reads here return old records"
        )
    }
}

/// The records that a peer lacks at least. Empty if it lacks none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lacks(pub(super) u64);

impl fmt::Display for Lacks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            0 => Ok(()),
            records => write!(f, "; it lacks {} or more", counted(records, "record")),
        }
    }
}

/// A node of a star. Node ids repeat between clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StarNode {
    /// The id of the node's cluster.
    pub cluster: u32,
    /// The node's id.
    pub node: u32,
}

impl fmt::Display for StarNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} of cluster {}", self.node, self.cluster)
    }
}

/// The fix of a problem that has several causes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the text of a remedy explains it")]
pub enum Remedy {
    /// Only the node that paused a link can resume it.
    ResumeLink {
        peer: u32,
        at: NodeFlag,
    },
    FreeFollowersDisks,
    StartNodes,
    ResumeTask {
        task: String,
    },
    SendLess,
    RepairTarget {
        fix: String,
        cause: String,
    },
}

impl Remedy {
    /// Ends a pause of the links with `peer` that the node of `status` began.
    pub(super) fn resume_here(status: &Status, peer: u32) -> Remedy {
        let at = NodeFlag::here(status);
        Remedy::ResumeLink { peer, at }
    }

    /// Ends a pause of the links with the node of `status` that `peer` began.
    pub(super) fn resume_there(status: &Status, peer: u32) -> Remedy {
        Remedy::ResumeLink {
            peer: status.node,
            at: NodeFlag::of(status, peer),
        }
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Remedy::ResumeLink { peer, at } => write!(f, "`millrace link resume {peer}{at}`"),
            Remedy::FreeFollowersDisks => {
                let fix = Code::NoSpace.fix();
                write!(f, "on the followers whose disk is full, {fix}")
            }
            Remedy::StartNodes => {
                f.write_str("start the other nodes, and check that this node reaches them")
            }
            Remedy::ResumeTask { task } => write!(f, "`millrace forward resume {task}`"),
            Remedy::SendLess => f.write_str("use a faster line, or send fewer records"),
            Remedy::RepairTarget { fix, cause } => write!(f, "{fix} ({cause})"),
        }
    }
}

/// "1 record", "12,500 records".
pub(super) fn counted(count: u64, noun: &str) -> String {
    let mut digits = count.to_string();
    for at in (1..digits.len()).rev().skip(2).step_by(3) {
        digits.insert(at, ',');
    }
    let ending = if count == 1 { "" } else { "s" };
    format!("{digits} {noun}{ending}")
}

/// `text`, or `instead` if it is empty.
pub(super) fn or<'a>(text: &'a str, instead: &'a str) -> &'a str {
    if text.is_empty() { instead } else { text }
}

/// `text` between `before` and `after`, or nothing if it is empty.
pub(super) fn unless_empty(before: &str, text: &str, after: &str) -> String {
    if text.is_empty() {
        return String::new();
    }
    format!("{before}{text}{after}")
}
