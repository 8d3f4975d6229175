//! Tracks the member list and the capabilities (the features of its program) of each node.
//!
//! *Finalizing* makes this node's capabilities mandatory: a peer whose Hello lacks one is refused.
//! Every start finalizes those of release 0.4 (`datadir/identity.rs`). A new cluster finalizes the
//! newer ones when it is founded, and an operator after an upgrade. The node checks that all peers
//! are connected and have all its capabilities, then updates `node.toml`. A partly finalized
//! cluster is safe, because every node has the capabilities. [`Members::finalize`] blocks on the
//! disk, so it runs on the admin thread.
//!
//! A new frame needs only the peer's capability. A format that is stored or passed on must be
//! finalized first, so that no node ever meets data that it cannot read.

use crate::config::{Config, Kind, NodeList};
use crate::datadir::{identity, members};
use crate::security::Security;
use crate::status::problems::Problem;
use crate::status_json;
use millrace_engine::membership;
use millrace_engine::shard::status::Refused;
use millrace_wire::body::Disks;
use millrace_wire::capability::Capabilities;
use millrace_wire::code::Code;
use millrace_wire::membership::facts::{NodeFacts, PACKS, TrimLimits};
use millrace_wire::membership::list::{ListedDisk, MemberList, Membership, Proof};
use millrace_wire::membership::roster::ClusterNodes;
use millrace_wire::message::Message;
use millrace_wire::types::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Marks that a node has announced its capabilities. No capability uses this bit.
const ANNOUNCED: u64 = 1;

/// The other nodes.
#[derive(Debug)]
pub(crate) struct Members {
    /// Each gets its entry when it is first asked about.
    others: Mutex<BTreeMap<NodeId, Arc<PeerState>>>,
    security: Arc<Security>,
    /// The finalized capabilities, as recorded in `node.toml`.
    finalized: AtomicU64,
    /// Capabilities required of peers. Equals `finalized`, but is raised before the file is
    /// written.
    required: AtomicU64,
    /// The contents of `members.toml`. This lock is held only briefly.
    membership: Mutex<Arc<Membership>>,
    /// Held while that file is written.
    writing: Mutex<()>,
    /// Counts the changes of the list of members.
    changes: AtomicU64,
    /// That count after the last change that ends all connections.
    last_break: AtomicU64,
    /// Counts those changes and the failed comparisons.
    news: AtomicU64,
    /// Whether the disk was blank when this process started.
    started_blank: bool,
    /// A copy of that field of the membership, because every append asks for it.
    is_shut_out: AtomicBool,
    /// Whether a peer has shown this blank node a list with another disk for it.
    is_awaited: AtomicBool,
    /// Whether this node may found a cluster with other blank nodes (`process/founding.rs`).
    may_found: bool,
}

#[derive(Debug, Default)]
struct PeerState {
    announced: AtomicU64,
    /// The disk number that the node reported, or 0 if it has reported none.
    disk: AtomicU64,
    connections: AtomicUsize,
    /// The count of changes at the last comparison that has begun, and at the last that has failed.
    compared: AtomicU64,
    last_break: AtomicU64,
    /// What the node said about itself at the last meeting.
    facts: Mutex<Option<NodeFacts>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Refuses a peer that has not `said` all the `required` capabilities.
pub(crate) fn require(required: Capabilities, said: Capabilities) -> Result<(), Refused> {
    if required.without(said).is_empty() {
        return Ok(());
    }
    Err((Code::LacksCapability, [required.bits(), said.bits()]))
}

/// Whether no disk is replaced, and this node stays in the same cluster.
fn only_resizes(before: &Membership, after: &Membership) -> bool {
    let (old, new) = (&before.list, &after.list);
    let stays = |it: &ListedDisk| old.of(it.node).map_or(it.generation == 0, |was| was == it);
    old.has_layout()
        && old.cluster == new.cluster
        && new.members.iter().all(stays)
        && !new.has_removed(after.node)
        && !after.is_shut_out
}

/// Logs how the member list has changed.
fn log_changes(membership: &Membership, after: &MemberList) {
    let (here, before) = (membership.node, &membership.list);
    let is_unchecked = membership.proof == Proof::Unchecked;
    if before.is_none() {
        let cluster = format!("{:016x}", after.cluster);
        tracing::info!(cluster, "all nodes know one another's disks from now on");
        if after.of(here).is_some_and(|own| own.generation > 0) {
            let id = Message::NewDisk;
            tracing::warn!(id = id.name(), "{}; fix: {}", id.meaning(), id.fix());
        }
    }
    if after.has_layout() && after.layout != before.layout {
        let ids = Vec::from_iter(after.members.iter().map(|it| it.node.0));
        tracing::info!(?ids, "the cluster has a new list of nodes");
    }
    for member in &after.members {
        let Some(entry) = before.of(member.node).filter(|former| *former != member) else {
            continue;
        };
        let (node, disk, former) = (member.node, member.disk, entry.disk);
        if is_unchecked && member.contradicts(entry) {
            tracing::warn!(%node, "a wrong entry in members.toml is corrected from a peer");
        } else if disk == former {
            let address = &member.address;
            tracing::info!(%node, address, "this node's address has changed");
        } else if node == here {
            tracing::error!(
                "disk {disk:016x} has replaced this node's disk {former:016x}: the others refuse \
                 this node; fix: stop this process; the node now runs on the new disk"
            );
        } else {
            let address = &member.address;
            tracing::warn!(
                %node,
                address,
                "disk {disk:016x} has replaced disk {former:016x}, which is refused"
            );
        }
    }
}

/// Counts one connection with a node until it is dropped.
pub(crate) struct Connected(Arc<PeerState>);

impl Drop for Connected {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::SeqCst);
    }
}

impl PeerState {
    fn capabilities(&self) -> Option<Capabilities> {
        let said = self.announced.load(Ordering::SeqCst);
        (said & ANNOUNCED != 0).then(|| Capabilities::from_bits(said))
    }
}

impl Members {
    pub(crate) fn new(
        config: &Config,
        finalized: Capabilities,
        may_found: bool,
        security: Arc<Security>,
    ) -> Members {
        let membership = identity::membership(config).expect("it was read at the start");
        if membership.is_lost() {
            tracing::warn!("{}", identity::lost_list(config));
        }
        if !may_found {
            tracing::warn!("{}", Problem::WaitsForCluster {});
        }
        security
            .grants()
            .set_informed(!(membership.is_new && config.cluster.join));
        let members = Members {
            others: Mutex::default(),
            security,
            finalized: AtomicU64::new(finalized.bits()),
            required: AtomicU64::new(finalized.bits()),
            started_blank: membership.is_new,
            is_awaited: AtomicBool::new(false),
            may_found,
            is_shut_out: AtomicBool::new(membership.is_shut_out),
            membership: Mutex::new(Arc::new(membership)),
            writing: Mutex::new(()),
            changes: AtomicU64::new(0),
            last_break: AtomicU64::new(0),
            news: AtomicU64::new(0),
        };
        members.security.set_members(&members.list(config));
        members
    }

    fn other(&self, node: NodeId) -> Arc<PeerState> {
        lock(&self.others).entry(node).or_default().clone()
    }

    /// The cluster's nodes with their addresses.
    pub(crate) fn list(&self, config: &Config) -> NodeList {
        NodeList::new(config, &self.membership().list)
    }

    /// The cluster's nodes, ascending.
    pub(crate) fn nodes(&self, config: &Config) -> Vec<NodeId> {
        self.list(config).ids().to_vec()
    }

    /// The nodes of a cluster with a layout. Empty while this node waits to join or found one.
    pub(crate) fn listed(&self, config: &Config) -> Option<ClusterNodes> {
        let Some(layout) = &self.membership().list.layout else {
            return config.cluster.needs_list().then(ClusterNodes::default);
        };
        let nodes = layout.places.iter().map(|(id, it)| (*id, it.rack.as_str()));
        Some(ClusterNodes::new(nodes, layout.copies.into()))
    }

    /// The nodes whose lists this one believes: those that its list or its configuration names.
    pub(crate) fn known(&self, config: &Config) -> BTreeSet<NodeId> {
        let list = self.list(config);
        let reachable = list.known().map(|(node, _)| node);
        let all = reachable.chain(list.ids().iter().copied());
        all.collect()
    }

    pub(crate) fn has_removed(&self, node: NodeId) -> bool {
        self.membership().list.has_removed(node)
    }

    pub(crate) fn is_connected(&self, node: NodeId) -> bool {
        self.other(node).connections.load(Ordering::SeqCst) > 0
    }

    /// Whether this node of a cluster with a layout reaches no majority of its list. Then nobody
    /// else may be left to tell it of a node that was added while it was down.
    pub(crate) fn may_miss_nodes(&self, config: &Config) -> bool {
        let nodes = self.nodes(config);
        let up = nodes
            .iter()
            .filter(|it| **it == config.node.id || self.is_connected(**it));
        self.membership().list.has_layout() && 2 * up.count() <= nodes.len()
    }

    pub(crate) fn started_blank(&self) -> bool {
        self.started_blank
    }

    /// Whether this node is blank, and can only join a cluster that exists.
    pub(crate) fn waits_for_cluster(&self) -> bool {
        let own = self.membership();
        !self.may_found && own.is_new && own.list.is_none()
    }

    /// Whether this node must not found a cluster with the peer that has `said` this. Either it was
    /// started without `--new-cluster`, or its own cluster has shown itself. That cluster may not
    /// accept the blank disk for a long time.
    pub(crate) fn would_found_again(&self, said: &Disks) -> bool {
        let own = self.membership();
        if !own.is_new || !own.list.is_none() {
            return false;
        }
        let has_other_disk = |it: &ListedDisk| it.node == own.node && it.disk != own.disk;
        if said.members.iter().any(has_other_disk) && !self.is_awaited.swap(true, Ordering::SeqCst)
        {
            // This closes the connections with other blank nodes.
            self.count_change(true);
        }
        let lacks_flag = !self.may_found && said.is_new != 0;
        said.cluster == 0 && (lacks_flag || self.is_awaited.load(Ordering::SeqCst))
    }

    /// The fingerprint for a Hello. One that has a list leaves the node ids to that list.
    pub(crate) fn fingerprint(&self, config: &Config) -> u32 {
        let membership = self.membership();
        let has_list = !membership.list.is_none() || membership.is_lost();
        let may_resize = !config.cluster.is_fixed;
        if config.cluster.join || membership.list.has_layout() || may_resize && has_list {
            config.star_fingerprint()
        } else {
            config.fingerprint()
        }
    }

    /// This node's disk id and the member list, as saved in `members.toml`.
    pub(crate) fn membership(&self) -> Arc<Membership> {
        lock(&self.membership).clone()
    }

    /// A node's address. None for a node that is removed or unknown.
    pub(crate) fn address(&self, config: &Config, node: NodeId) -> Option<String> {
        self.list(config).address(node).map(str::to_owned)
    }

    /// How often the list of members has changed since the start.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }

    /// The random number by which clients know the cluster. None until the nodes have met.
    pub(crate) fn cluster_number(&self, config: &Config) -> Option<u64> {
        let membership = self.membership();
        match membership.list.cluster {
            0 => config.cluster.is_alone().then_some(membership.disk),
            number => Some(number),
        }
    }

    /// What this node tells its peers about itself.
    pub(crate) fn own_facts(&self, config: &Config) -> NodeFacts {
        NodeFacts {
            finalized: self.finalized().bits() | if config.log.pack { PACKS } else { 0 },
            started_blank: self.started_blank,
            trims: config.trim_limits(),
        }
    }

    /// Remembers what an accepted node said about itself, and returns that.
    pub(crate) fn note(&self, config: &Config, node: NodeId, said: &Disks) -> NodeFacts {
        // `millrace replace` speaks for a node and tells no retention, so it objects to none.
        let facts = said.extras.facts.as_deref().copied().unwrap_or(NodeFacts {
            finalized: said.extras.finalized,
            started_blank: said.is_new != 0,
            trims: config.trim_limits(),
        });
        let member = self.other(node);
        let before = lock(&member.facts).replace(facts).map(|it| it.trims);
        let differs = facts.trims != config.trim_limits() && config.cluster.kind == Kind::Set;
        if differs && before != Some(facts.trims) {
            tracing::warn!(
                %node,
                "that node has another retention, so the larger limits count; fix: give all nodes \
                 the same log.retention settings"
            );
        }
        member.disk.store(said.disk, Ordering::SeqCst);
        facts
    }

    /// The other nodes of the cluster.
    fn peers(&self, config: &Config) -> Vec<Arc<PeerState>> {
        let peers = self
            .nodes(config)
            .into_iter()
            .filter(|it| *it != config.node.id);
        peers.map(|it| self.other(it)).collect()
    }

    /// Whether another node has said that it packs.
    pub(crate) fn has_packing_peer(&self, config: &Config) -> bool {
        let packs = |facts: NodeFacts| facts.finalized & PACKS != 0;
        self.peers(config)
            .iter()
            .any(|it| lock(&it.facts).is_some_and(packs))
    }

    /// The limits by which this node trims, as far as it has heard the others.
    pub(crate) fn trim_limits(&self, config: &Config) -> TrimLimits {
        let peers = self.peers(config);
        let heard = peers
            .iter()
            .filter_map(|it| Some((*lock(&it.facts))?.trims));
        membership::trim_limits(config.trim_limits(), &Vec::from_iter(heard), peers.len())
    }

    /// What all nodes can do, if all of them started blank. No other program has then written any
    /// of the cluster's data.
    pub(crate) fn common_to_blank_nodes(&self, config: &Config) -> Option<Capabilities> {
        let mut bits = Capabilities::HERE.bits();
        let mut are_blank = self.started_blank;
        for peer in self.peers(config) {
            bits &= peer.capabilities()?.bits();
            are_blank &= (*lock(&peer.facts))?.started_blank;
        }
        are_blank.then(|| Capabilities::from_bits(bits))
    }

    /// Updates `members.toml` on disk. Does nothing if `change` returns `None`.
    fn change(
        &self,
        config: &Config,
        change: impl FnOnce(&Membership) -> Option<Membership>,
    ) -> io::Result<()> {
        let _writing = lock(&self.writing);
        let before = self.membership();
        let Some(after) = change(&before) else {
            return Ok(());
        };
        let written = members::write(config, &after);
        // A full disk must not keep a node taking appends. After a restart, a peer tells it again.
        if !after.is_shut_out {
            written?;
        }
        self.is_shut_out.store(after.is_shut_out, Ordering::SeqCst);
        let is_other = after.list != before.list || after.is_shut_out;
        let breaks = !only_resizes(&before, &after);
        *lock(&self.membership) = Arc::new(after);
        if is_other {
            self.security.set_members(&self.list(config));
            self.count_change(breaks);
        }
        Ok(())
    }

    fn count_change(&self, ends_connections: bool) {
        if ends_connections {
            self.last_break.store(self.changes() + 1, Ordering::SeqCst);
        }
        self.changes.fetch_add(1, Ordering::SeqCst);
        self.news.fetch_add(1, Ordering::SeqCst);
    }

    /// While this number stays, so does each answer of [`Members::has_broken_since`].
    pub(crate) fn news(&self) -> u64 {
        self.news.load(Ordering::SeqCst)
    }

    /// Whether a connection with `peer` must end, which was made after so many changes.
    pub(crate) fn has_broken_since(&self, peer: NodeId, changes: u64) -> bool {
        let breaks = [&self.last_break, &self.other(peer).last_break];
        self.has_removed(peer) || breaks.iter().any(|it| it.load(Ordering::SeqCst) > changes)
    }

    /// The count of changes, if `peer` has yet to be told of one that has ended no connection.
    pub(crate) fn begin_comparison(&self, peer: NodeId) -> Option<u64> {
        let (changes, peer) = (self.changes(), self.other(peer));
        let compared = peer.compared.swap(changes, Ordering::SeqCst);
        (compared.max(self.last_break.load(Ordering::SeqCst)) < changes).then_some(changes)
    }

    /// Ends the connections with `peer` that are older than that change.
    pub(crate) fn fail_comparison(&self, peer: NodeId, changes: u64) {
        (self.other(peer).last_break).fetch_max(changes, Ordering::SeqCst);
        self.news.fetch_add(1, Ordering::SeqCst);
    }

    /// Replaces the member list `known` with `list`. Does nothing if the list has changed
    /// meanwhile: the caller compares again. Writes to the disk.
    pub(crate) fn learn(
        &self,
        config: &Config,
        known: &MemberList,
        list: MemberList,
    ) -> io::Result<()> {
        self.change(config, |membership| {
            (membership.list == *known).then(|| {
                log_changes(membership, &list);
                Membership {
                    list,
                    ..membership.clone()
                }
            })
        })
    }

    /// Whether the cluster was recovered without this node.
    pub(crate) fn is_shut_out(&self) -> bool {
        self.is_shut_out.load(Ordering::Relaxed)
    }

    /// Stores what a recovery makes of this disk, if `after` returns that. Writes to the disk.
    pub(crate) fn recover(
        &self,
        config: &Config,
        after: impl FnOnce(&Membership) -> Option<Membership>,
    ) -> io::Result<()> {
        self.change(config, |membership| {
            let after = after(membership)?;
            if after.is_shut_out {
                tracing::error!("{}", Code::ShutOut.explain([0, 0]));
            } else {
                let cluster = format!("{:016x}", after.list.cluster);
                tracing::warn!(cluster, "a recovery has given the cluster a new number");
            }
            Some(after)
        })
    }

    /// Gives an unchecked list its checksum, because a peer holds `list` too. Writes to the disk.
    pub(crate) fn confirm(&self, config: &Config, list: &MemberList) -> io::Result<()> {
        self.change(config, |membership| {
            (membership.proof == Proof::Unchecked && membership.list == *list).then(|| Membership {
                proof: Proof::Checked,
                ..membership.clone()
            })
        })
    }

    /// Rebuilds a lost list from what `peer` said. Writes to the disk once the list is complete.
    pub(crate) fn recall(&self, config: &Config, peer: NodeId, said: &Disks) -> io::Result<()> {
        self.change(config, |membership| {
            let nodes = NodeList::new(config, &membership.list);
            let after = membership.recall(peer, said, nodes.ids());
            if membership.is_lost() && !after.is_lost() {
                tracing::info!("members.toml is repaired from the other nodes");
            }
            (after != *membership).then_some(after)
        })
    }

    /// Clears the disk's `is_new` mark, because the node is about to replicate. Writes to the disk.
    pub(crate) fn clear_new_mark(&self, config: &Config) -> io::Result<()> {
        self.change(config, |membership| {
            membership.is_new.then(|| Membership {
                is_new: false,
                ..membership.clone()
            })
        })
    }

    /// The first member list. `None` unless this node has the lowest id, has no list yet, and is
    /// connected to all other nodes. A replaced node need not be connected.
    pub(crate) fn first_member_list(
        &self,
        config: &Config,
        replaced: Option<ListedDisk>,
    ) -> Option<Vec<ListedDisk>> {
        let membership = self.membership();
        let nodes = NodeList::new(config, &membership.list).ids().to_vec();
        let (_, others) = nodes.split_first()?;
        let joins = config.cluster.join || self.is_awaited.load(Ordering::SeqCst);
        if !membership::may_found(&membership, &nodes, joins) || others.is_empty() {
            return None;
        }
        let entry = |node, disk| ListedDisk {
            node,
            generation: 0,
            disk,
            address: String::new(),
        };
        let mut entries = vec![entry(membership.node, membership.disk)];
        for node in others {
            if let Some(entry) = replaced.as_ref().filter(|entry| entry.node == *node) {
                entries.push(entry.clone());
                continue;
            }
            let disk = self.other(*node).disk.load(Ordering::SeqCst);
            if disk == 0 || !self.is_connected(*node) {
                return None;
            }
            entries.push(entry(*node, disk));
        }
        Some(entries)
    }

    /// Records a configured node's capabilities. Refuses the node if it lacks a finalized one.
    pub(crate) fn check(&self, node: NodeId, said: Capabilities) -> Result<(), Refused> {
        // Store before checking. `finalize` does the same, so if both run at once, at least one
        // sees the other's update.
        let announced = &self.other(node).announced;
        announced.store(said.bits() | ANNOUNCED, Ordering::SeqCst);
        let required = Capabilities::from_bits(self.required.load(Ordering::SeqCst));
        require(required, said)
    }

    /// The capabilities that a node last announced. Empty if it has announced none.
    pub(crate) fn announced(&self, node: NodeId) -> Capabilities {
        self.other(node).capabilities().unwrap_or_default()
    }

    /// Counts a connection with a node as open until the returned guard is dropped.
    pub(crate) fn connected(&self, node: NodeId) -> Connected {
        let member = self.other(node);
        member.connections.fetch_add(1, Ordering::SeqCst);
        Connected(member)
    }

    /// The capabilities that are finalized on this node.
    pub(crate) fn finalized(&self) -> Capabilities {
        Capabilities::from_bits(self.finalized.load(Ordering::SeqCst))
    }

    /// Finalizes what a peer has finalized. Otherwise a new node would switch features off when it
    /// leads. Writes to the disk.
    pub(crate) fn adopt(&self, config: &Config, theirs: Capabilities) -> io::Result<()> {
        let _writing = lock(&self.writing);
        let all = self.finalized().with(theirs);
        identity::finalize(config, all)?;
        self.required.fetch_or(all.bits(), Ordering::SeqCst);
        self.finalized.store(all.bits(), Ordering::SeqCst);
        Ok(())
    }

    /// Finalizes this node's capabilities, on this node. Returns the outcome or the reason for
    /// refusing.
    pub(crate) fn finalize(&self, config: &Config) -> Result<String, String> {
        let _writing = lock(&self.writing);
        let (node, before) = (config.node.id, self.finalized());
        let all = before.with(Capabilities::HERE);
        let names = all.names().join(" ");
        if before == all {
            return Ok(format!("node {node} was finalized with {names} before"));
        }
        self.required.store(all.bits(), Ordering::SeqCst);
        let written = self.all_have(config, all).and_then(|()| {
            let written = identity::finalize(config, all);
            written.map_err(|error| {
                let file = config.node.data_dir.join("node.toml");
                format!(
                    "{}: {error}; fix: correct its owner or its disk",
                    file.display()
                )
            })
        });
        match written {
            Ok(()) => {
                self.finalized.store(all.bits(), Ordering::SeqCst);
                tracing::info!(
                    capabilities = names,
                    "finalized: nodes without it are refused"
                );
                Ok(format!("node {node} is finalized with {names}"))
            }
            Err(why) => {
                self.required.store(before.bits(), Ordering::SeqCst);
                Err(format!("node {node} is not finalized: {why}"))
            }
        }
    }

    /// Checks that all other nodes are connected and have these capabilities.
    fn all_have(&self, config: &Config, all: Capabilities) -> Result<(), String> {
        for node in self
            .nodes(config)
            .into_iter()
            .filter(|it| *it != config.node.id)
        {
            let lacks = all.without(self.announced(node));
            if !self.is_connected(node) {
                return Err(format!(
                    "it is not connected to node {node}; fix: start that node, or repair the \
                     network between the two nodes, and try again"
                ));
            }
            if !lacks.is_empty() {
                return Err(format!(
                    "node {node} lacks {}; fix: upgrade that node and try again",
                    lacks.names().join(" ")
                ));
            }
        }
        Ok(())
    }

    /// The address, connection state and announced capabilities of each node.
    pub(crate) fn status(&self, config: &Config) -> Vec<status_json::ListedNode> {
        let membership = self.membership();
        let row = |node: NodeId| {
            let entry = membership.list.of(node);
            let is_own = node == config.node.id;
            let said = if is_own {
                Some(Capabilities::HERE)
            } else {
                self.other(node).capabilities()
            };
            let layout = membership.list.layout.as_ref();
            let rack = layout.and_then(|it| Some(it.places.get(&node)?.rack.clone()));
            status_json::ListedNode {
                node: node.0,
                address: self.address(config, node).unwrap_or_default(),
                rack: rack.filter(|it| !it.is_empty()),
                connected: is_own || self.is_connected(node),
                capabilities: said.map(Capabilities::names),
                disk: entry.map(|entry| format!("{:016x}", entry.disk)),
                replaced: entry.map(|entry| entry.generation),
            }
        };
        self.nodes(config).into_iter().map(row).collect()
    }
}
