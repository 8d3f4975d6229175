//! The latest status of every node of a star.
//!
//! Each wait is a stage that polls all addresses. A command waits only for the condition that it
//! needs, so a dead or frozen node delays nothing else.

use crate::stage::{self, SHORT_PAUSE};
use crate::{Ask, Failure, Recipient, Step, Survey, World};
use millrace_engine::star::change::OrderError;
use millrace_node::status::cluster::NoStatus;
use millrace_node::status::problems::Problem;
use millrace_node::status_json::{Log, LogStar, Role, Roster, Settings, Status};
use millrace_wire::topology::{Topology, Version};
use millrace_wire::types::{NodeId, OriginId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long to wait for nodes that a command can do without.
pub(super) const GRACE: Duration = Duration::from_secs(1);
/// How long to wait for nodes that a command needs, or for an election.
pub(super) const PATIENCE: Duration = Duration::from_secs(5);

/// The limits that all clusters of a star must share. Unlike origin and shards, they can change.
const SHARED_LIMITS: [&str; 3] = [
    "link.max_batch_bytes",
    "log.max_block_bytes",
    "log.max_block_records",
];

/// A node that answers.
#[derive(Clone)]
pub struct Seen {
    /// Where it was asked.
    pub address: String,
    pub(super) cluster: OriginId,
    /// Its id.
    pub node: NodeId,
    pub(super) topology: Option<Topology>,
    /// Its last answer.
    pub status: Status,
}

impl Seen {
    fn new(address: String, status: Status) -> Seen {
        Seen {
            address,
            cluster: OriginId(status.cluster),
            node: NodeId(status.node),
            topology: status.star.as_ref().and_then(|star| decode(&star.encoded)),
            status,
        }
    }

    pub(super) fn recipient(&self) -> Recipient {
        Recipient::new(&self.address, &self.status)
    }

    /// The version of its topology; 0 without one.
    pub fn version(&self) -> Version {
        self.topology.as_ref().map_or(Version(0), |it| it.version)
    }

    /// A setting that matters to a star; 0 if the node's release has no stars.
    pub(super) fn setting<T>(&self, of: fn(Settings) -> T) -> T {
        of(self.status.settings)
    }

    /// The origin and the number of shards. They never change, and all nodes of a star share them.
    pub(super) fn fixed_settings(&self) -> (u32, u16) {
        self.setting(|it| (it.origin, it.shards))
    }

    /// Names the limits for which this node and another node of its star refuse each other.
    pub(super) fn check_limits(&self, other: &Seen) -> Result<(), String> {
        if self.setting(|it| it.star_fingerprint) == other.setting(|it| it.star_fingerprint) {
            return Ok(());
        }
        let mut differences = self.status.differences_from(&other.status);
        differences.retain(|it| SHARED_LIMITS.iter().any(|key| it.starts_with(key)));
        Err(format!(
            "node {} of cluster {} has {}, so cluster {} refuses it; fix: set the same values in \
             all clusters of the star, and restart all nodes of a changed cluster at once",
            self.node,
            self.cluster,
            differences.join(", "),
            other.cluster
        ))
    }

    /// The status of a shard; `None` if the node has not published it yet.
    pub(super) fn shard(&self, shard: u16) -> Option<&Log> {
        self.status.shard(shard)
    }

    pub(super) fn has_role(&self, shard: u16, role: Role) -> bool {
        self.shard(shard).is_some_and(|log| log.role == role)
    }

    /// A shard's part in the star, if it has one.
    pub(super) fn star(&self, shard: u16) -> Option<&LogStar> {
        self.shard(shard)?.star.as_ref()
    }

    pub(super) fn can_vote(&self, shard: u16) -> bool {
        self.star(shard).is_some_and(|star| star.can_vote)
    }

    /// Whether every log has read its checkpoint, so that the node's topology is known.
    pub(super) fn is_recovered(&self) -> bool {
        let mut logs = (0..self.setting(|it| it.logs())).map(|it| self.shard(it));
        logs.all(|log| log.is_some_and(|log| log.role != Role::Recovering))
    }

    /// The offset after the shard's last committed record.
    pub(super) fn committed(&self, shard: u16) -> u64 {
        self.shard(shard).map_or(0, |log| log.committed_offset)
    }

    /// The highest topology version that is committed in this node's copy of the shard.
    pub(super) fn held(&self, shard: u16) -> Version {
        let text = self.star(shard).map(|star| &star.held);
        let (high, low) = text.and_then(|it| it.split_once('.')).unwrap_or_default();
        let half = |text: &str| u64::from(text.parse::<u32>().unwrap_or(0));
        Version((half(high) << 32) | half(low))
    }
}

/// The topology in a node's status.
pub fn decode(hex: &str) -> Option<Topology> {
    let byte = |at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
    let bytes: Option<Vec<u8>> = (0..hex.len()).step_by(2).map(byte).collect();
    Some(Topology::decode(&bytes?)?.0)
}

/// The last answer from each address.
#[derive(Default)]
pub struct Watch {
    /// The first node that answered. Its star is the one being watched.
    first: Option<Seen>,
    newest: Option<Topology>,
    /// Whether to ask the nodes that the topology names.
    follows: bool,
    asked: Vec<String>,
    answers: BTreeMap<String, Result<Seen, NoStatus>>,
}

impl Watch {
    /// Refuses nodes whose pools or limits differ: some logs would have no mirror or no leader.
    pub(super) fn check_settings(&self, clusters: &[OriginId]) -> Result<(), Failure> {
        let own = self.first().status.stream_shards();
        let mut nodes = self.all().filter(|it| clusters.contains(&it.cluster));
        nodes
            .try_for_each(|it| it.status.check_pool(own).and(it.check_limits(self.first())))
            .map_err(Failure::new)
    }

    /// Watches these nodes and the rest of their star. Fails unless one of them answers.
    pub(super) fn star(world: &mut dyn World, addresses: &[String]) -> Result<Watch, Failure> {
        let mut watch = Watch::only(addresses);
        watch.follows = true;
        watch.wait(world, PATIENCE, |it| it.first.is_some() || it.is_complete())?;
        if watch.first.is_none() {
            let errors: Vec<String> = addresses
                .iter()
                .filter_map(|it| watch.at(it).err())
                .collect();
            return Err(Failure::new(errors.join("; ")));
        }
        Ok(watch)
    }

    /// Watches only these addresses.
    pub(super) fn only(addresses: &[String]) -> Watch {
        let mut watch = Watch::default();
        addresses.iter().for_each(|address| watch.ask(address));
        watch
    }

    fn ask(&mut self, address: &str) {
        if !self.asked.iter().any(|it| it == address) {
            self.asked.push(address.to_owned());
        }
    }

    /// Takes answers until the condition holds. Returns false if the time runs out first.
    pub(super) fn wait(
        &mut self,
        world: &mut dyn World,
        patience: Duration,
        is_met: impl Fn(&Watch) -> bool,
    ) -> Result<bool, Failure> {
        if is_met(self) {
            return Ok(true);
        }
        stage::run(world, |survey| {
            self.update(survey)?;
            Ok(match is_met(self) {
                false if survey.elapsed < patience => Step::wait(SHORT_PAUSE),
                is_met => Step::Done(is_met),
            })
        })
    }

    /// Takes in the answers that have arrived, also from the nodes that those answers name.
    pub(super) fn update(&mut self, survey: &Survey) -> Result<(), Ask> {
        let mut done = 0;
        while done < self.asked.len() {
            let arrived = survey.arrived(&self.asked[done..])?;
            done = self.asked.len();
            for (address, status) in arrived {
                let mut seen = status.map(|status| Seen::new(address.clone(), status));
                if self.follows {
                    seen = seen.and_then(|seen| self.follow(seen));
                }
                self.answers.insert(address, seen);
            }
        }
        Ok(())
    }

    /// Learns a node's topology, unless the node belongs to another star.
    fn follow(&mut self, seen: Seen) -> Result<Seen, NoStatus> {
        let first = self.first.get_or_insert_with(|| seen.clone());
        if seen.fixed_settings() != first.fixed_settings() {
            return Err(NoStatus::absent(format!(
                "{}: a node of another star answers there; fix: correct the address, or compare \
                 star.origin and cluster.shards",
                seen.address
            )));
        }
        let home = first.cluster;
        // The topology has a replaced node's old address until the primary has committed the new.
        let members = seen.status.members.iter();
        let replaced = members.filter(|it| it.replaced > Some(0) && it.node != seen.node.0);
        replaced.for_each(|it| self.ask(&it.address));
        if let Some(topology) = &seen.topology
            && topology.version > self.version()
        {
            let clusters = topology.clusters.iter();
            let wanted = clusters.filter(|it| !it.removed || it.id == home);
            wanted
                .flat_map(|it| &it.nodes)
                .for_each(|node| self.ask(&node.address));
            self.newest = Some(topology.clone());
        }
        Ok(seen)
    }

    /// Whether every address has answered or failed.
    pub(super) fn is_complete(&self) -> bool {
        self.answers.len() == self.asked.len()
    }

    /// The first node that answered.
    pub fn first(&self) -> &Seen {
        self.first.as_ref().expect("a star starts with an answer")
    }

    /// The copy of a log that has committed most.
    pub(super) fn best_copy(&self, shard: u16) -> Option<&Log> {
        self.all()
            .filter_map(|it| it.shard(shard))
            .max_by_key(|it| it.high_watermark)
    }

    /// What users call a log, such as `orders/3`.
    pub(super) fn name(&self, shard: u16) -> String {
        self.best_copy(shard).map_or(shard.to_string(), Log::name)
    }

    pub(super) fn shards(&self) -> std::ops::Range<u16> {
        0..self.first().setting(|it| it.logs())
    }

    /// The topology with the highest version that any node has reported.
    pub fn topology(&self) -> Result<&Topology, OrderError> {
        self.newest.as_ref().ok_or(OrderError::NoStar)
    }

    /// Waits for the nodes that are still silent or recovering, unless a topology is known.
    pub(super) fn find_topology(
        &mut self,
        world: &mut dyn World,
    ) -> Result<Result<(), OrderError>, Failure> {
        self.wait(world, PATIENCE, |it| {
            it.newest.is_some() || it.is_complete() && it.all().all(Seen::is_recovered)
        })?;
        Ok(self.topology().map(|_| ()))
    }

    pub(super) fn version(&self) -> Version {
        self.topology().map_or(Version(0), |it| it.version)
    }

    /// The primary, or the cluster that was asked if it has no star.
    pub fn primary(&self) -> OriginId {
        self.topology()
            .map_or(self.first().cluster, |it| it.primary)
    }

    /// The node at an address, or why there is none.
    pub(super) fn at(&self, address: &str) -> Result<&Seen, String> {
        match self.answers.get(address) {
            Some(answer) => answer.as_ref().map_err(|error| error.why.clone()),
            None => Err(format!(
                "{address}: no answer in time; fix: check that the node runs and can be reached"
            )),
        }
    }

    /// Why the node that the topology lists at an address is not among [`Watch::nodes`].
    pub fn absence(&self, address: &str) -> NoStatus {
        if let Some(Err(error)) = self.answers.get(address) {
            return error.clone();
        }
        NoStatus::absent(self.at(address).err().unwrap_or_else(|| {
            format!("{address}: another node answers there; fix: correct the star's addresses")
        }))
    }

    /// The nodes that answer.
    pub fn all(&self) -> impl Iterator<Item = &Seen> {
        self.answers.values().flatten()
    }

    /// The nodes of a cluster that answer. A node with two addresses appears once.
    pub fn nodes(&self, cluster: OriginId) -> impl Iterator<Item = &Seen> {
        let mut ids = BTreeSet::new();
        self.all()
            .filter(move |it| it.cluster == cluster && ids.insert(it.node))
    }

    /// How many nodes are a majority of a cluster.
    pub(super) fn majority(&self, cluster: OriginId) -> usize {
        let listed = self.newest.as_ref().and_then(|it| it.cluster(cluster));
        listed.map_or(0, |it| it.nodes.len()) / 2 + 1
    }

    /// The voters of a shard of which too few nodes fulfil `counts`.
    pub(super) fn lacks_majority(
        &self,
        cluster: OriginId,
        shard: u16,
        counts: impl Fn(&Seen) -> bool,
    ) -> Option<&[u32]> {
        let rosters = self
            .nodes(cluster)
            .filter_map(|it| it.shard(shard)?.roster.as_ref());
        rosters.flat_map(Roster::voters).find(|voters| {
            let voting = self.nodes(cluster).filter(|it| voters.contains(&it.node.0));
            2 * voting.filter(|it| counts(it)).count() <= voters.len()
        })
    }

    /// The primary's leader of a shard.
    pub(super) fn leader(&self, shard: u16) -> Option<&Seen> {
        let nodes = self.nodes(self.primary());
        let leaders = nodes.filter(|it| it.has_role(shard, Role::Leader));
        leaders.max_by_key(|it| it.shard(shard).map(|log| log.epoch))
    }

    /// The same, if that leader holds the newest topology.
    pub fn current_leader(&self, shard: u16) -> Option<&Seen> {
        self.leader(shard)
            .filter(|it| it.held(shard) >= self.version())
    }

    /// Waits until every shard has a leader that holds the newest topology.
    pub(super) fn find_leaders(
        &mut self,
        world: &mut dyn World,
        patience: Duration,
    ) -> Result<Result<(), Failure>, Failure> {
        let unled = |it: &Watch| {
            it.shards()
                .find(|shard| it.current_leader(*shard).is_none())
        };
        self.wait(world, patience, |it| unled(it).is_none())?;
        Ok(unled(self).map_or(Ok(()), |shard| Err(self.no_leader(shard))))
    }

    /// Whether the primary leads logs without a topology, and no node of it knows the star.
    pub(super) fn has_lost_star(&self) -> bool {
        let is_new = |it: &Seen| it.is_recovered() && it.topology.is_none();
        self.newest.is_some() && self.leader(0).is_some() && self.nodes(self.primary()).all(is_new)
    }

    /// The problem of a shard that has no leader in the primary.
    pub(super) fn leaderless(&self, shard: u16) -> Problem {
        if self.has_lost_star() {
            return Problem::PrimaryLostStar {};
        }
        let cluster = self.primary().0;
        Problem::PrimaryLeaderless { cluster, shard }
    }

    /// The same as a failure.
    pub(crate) fn no_leader(&self, shard: u16) -> Failure {
        Failure::new(self.leaderless(shard).to_string())
    }
}
