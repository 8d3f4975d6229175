//! The part of the shell that joins sites: addresses, star connections and each machine's view.
//!
//! As in the runtime, the logs of a machine learn of each other only through a periodic `NodeView`.
//! The world keeps each node's last status, because the operator of a star acts on it.

use super::node::{LOG, Node, node_id};
use super::world::{Task, World};
use crate::checks::ledger::Key;
use crate::checks::verdict::{Checked, Name, ensure};
use millrace::shard::{Event, LogStatus, Part, Role};
use millrace::star::{self, MirrorState, Neighbour, NodeView, Peer};
use millrace::types::ConnectionId;
use millrace::wire::block;
use millrace::wire::body::{Body, Channel};
use millrace::wire::membership::roster::Roster;
use millrace::wire::topology::{self, Topology, Version};

/// Time between two `NodeView`s, as in the runtime.
pub const VIEW_US: u64 = 100_000;

// What a node last showed.
impl Node {
    fn topology(&self) -> Option<&Topology> {
        self.status.as_ref()?.star.topology.as_ref()
    }

    pub fn version(&self) -> Version {
        self.topology().map(|it| it.version).unwrap_or_default()
    }

    /// The status of the running process.
    pub fn live(&self) -> Option<&LogStatus> {
        let role = self.process.as_ref()?.shard.role();
        let is_open = !matches!(role, Role::Recovering | Role::Failed) && !self.is_stranger;
        if is_open { self.status.as_ref() } else { None }
    }

    pub fn state(&self) -> Option<MirrorState> {
        Some(self.live()?.star.mirror.as_ref()?.state)
    }

    pub fn roster(&self) -> Option<&Roster> {
        self.status.as_ref()?.roster.as_ref()
    }

    /// Whether it knows that other nodes hold the log.
    pub fn is_idle(&self) -> bool {
        self.roster().is_some() && self.status.as_ref().is_some_and(|it| it.role == Role::Idle)
    }
}

impl World {
    /// The newest topology that the operator can see.
    pub fn topology(&self) -> Option<&Topology> {
        let nodes = self.nodes.iter();
        let attended = nodes.filter(|it| self.sites[it.site].is_attended);
        let known = attended.filter_map(Node::topology);
        known.max_by_key(|it| it.version)
    }

    pub fn version(&self) -> Version {
        self.topology().map(|it| it.version).unwrap_or_default()
    }

    /// The site that takes appends.
    pub fn primary(&self) -> usize {
        let named = self.topology().map(|it| it.primary.0 - LOG.origin.0);
        named.map_or_else(|| self.attended()[0], |site| site as usize)
    }

    pub fn address(&self, machine: usize) -> String {
        format!("{machine}:{}", 7200 + self.moves[machine])
    }

    /// The machines of a site, at their current addresses.
    pub fn entries(&self, site: usize) -> Vec<topology::Node> {
        let entry = |(index, machine)| topology::Node {
            id: node_id(index),
            address: self.address(machine),
        };
        self.machines_of(site).enumerate().map(entry).collect()
    }

    /// The section `[star]` of a node.
    pub fn star_config(&self, node: usize) -> star::Config {
        let (at, site) = (&self.nodes[node], &self.sites[self.nodes[node].site]);
        let is_joined = |machine: &usize| at.joins && !site.machines.contains(machine);
        let join = self.machines().filter(is_joined);
        let first = &self.nodes[node - at.shard];
        star::Config {
            has_topology: first.checkpoint().is_some_and(|it| it.topology.is_some()),
            is_one_of_many: at.shard % 2 == 1,
            cluster: site.cluster,
            join: join.map(|machine| self.address(machine)).collect(),
            lease_us: site.lease_us,
        }
    }

    /// Keeps a node's status after an event, and checks that it has not forgotten a topology.
    pub fn remember(&mut self, node: usize, status: LogStatus) -> Checked {
        let first = &self.nodes[node - self.nodes[node].shard];
        let is_member = first
            .live()
            .is_some_and(|it| it.star.seat != Some(star::Seat::Mirror));
        let lent = (is_member && self.checker.added.is_some()).then_some(first.version());
        let at = &mut self.nodes[node];
        if matches!(status.role, Role::Recovering | Role::Failed) || at.is_stranger {
            return Ok(());
        }
        at.status = Some(status);
        let (known, saved) = (at.version(), at.saved);
        ensure(known >= saved, Name::OrderForgotten, || {
            format!("node {node} knew topology {saved}, and now knows {known}")
        })?;
        let process = at.process.as_ref().expect("it runs");
        let is_idle = process.operations.is_empty() && process.inbox.is_empty();
        if is_idle && !process.stopped && !process.has_failed_save {
            at.saved = known;
        }
        // Until it has a topology, an added log acts in the branch of its machine's shard 0.
        let borrowed = lent.filter(|_| at.topology().is_none());
        at.branch = borrowed.unwrap_or(known).branch() + self.restores;
        self.checker.is_ordered(node, at.branch)
    }

    /// Joins the logs of a machine.
    pub fn share_view(&mut self, machine: usize) -> Checked {
        self.after(VIEW_US, Task::View(machine));
        self.checker.go_on_with(self.version().branch());
        let (mut nodes, unknown) = (self.nodes_on(machine..machine + 1), star::Status::default());
        nodes.end -= usize::from(self.nodes[nodes.end - 1].is_absent);
        if !self.nodes[nodes.start].awake() {
            return Ok(());
        }
        let all = self.nodes[nodes.clone()].iter();
        let mut view = NodeView::of(all.map(|node| node.live().map_or(&unknown, |it| &it.star)));
        if self.options.has_pool {
            view.first = self.nodes[nodes.start].live().and_then(|it| it.star.seat);
        }
        let site = self.nodes[nodes.start].site;
        let moves = &self.moves[self.machines_of(site)];
        let neighbour = |(node, moves): (_, &u16)| Neighbour {
            node,
            is_announced: *moves > 0,
        };
        view.neighbours = Vec::from_iter(self.entries(site).into_iter().zip(moves).map(neighbour));
        for node in nodes {
            if self.process(node).view != view {
                self.process(node).view = view.clone();
                self.deliver(node, Event::NodeView(view.clone()))?;
            }
        }
        Ok(())
    }

    pub fn dial_star(&mut self, node: usize, peer: Peer, address: Option<String>) {
        let named = address.as_ref().and_then(|it| it.split_once(':'));
        let named = named.and_then(|(machine, _)| machine.parse::<usize>().ok());
        let to = match named {
            Some(machine) => machine * self.options.shards + self.nodes[node].shard,
            None => self.peer_of(node, peer.node),
        };
        if address.is_some_and(|it| it != self.address(self.machine_of(to))) {
            // The machine has left this address.
            let failed = Event::StarDialFailed { peer, why: None };
            return self.deliver_after(1_000, node, failed);
        }
        let dials = self.process(node).dials.entry(to).or_default();
        dials.push_back(peer);
        self.net.dial(self.now_us, node, to, Channel::Star);
    }

    /// The name under which `node` knows `other`. A joining node dials addresses without ids.
    pub fn star_peer(&mut self, node: usize, other: usize, dialed: bool) -> Peer {
        let own_name = Peer {
            cluster: self.sites[self.nodes[other].site].cluster,
            node: self.nodes[other].id,
        };
        let dials = self.process(node).dials.get_mut(&other);
        let named = if dialed {
            dials.and_then(|it| it.pop_front())
        } else {
            None
        };
        named.unwrap_or(own_name)
    }

    /// Checks the blocks that a node sends on a star connection.
    pub fn check_feed(
        &mut self,
        node: usize,
        connection: ConnectionId,
        body: &Body,
        parts: &[Part],
    ) -> Checked {
        let (Some((_, to, _)), Some(last)) = (self.net.end(connection), parts.last()) else {
            return Ok(());
        };
        let Node { site, shard, .. } = self.nodes[node];
        let is_remote = self.nodes[to].site != site;
        if is_remote {
            self.nodes[to].remote_bytes += parts.iter().map(|it| it.len).sum::<usize>();
        }
        if !matches!(body, Body::Replicate(_)) {
            return Ok(());
        }
        self.report.count("mirrors", 1);
        let last = block::read_header(&self.gather(node, &[*last])).expect("each part is a block");
        // The commit that allows the feed may belong to the same event.
        let known = self.observe(node)?.star.topology.expect("it feeds");
        let levels = !known.is_written() && known.primary == self.sites[site].cluster && !is_remote;
        let key = Key(shard, last.block.0, last.header_crc);
        let branch = (!levels).then_some(known.version.branch());
        self.checker.fed(node, key, branch)
    }
}
