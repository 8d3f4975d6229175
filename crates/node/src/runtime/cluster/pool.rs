//! Decides how many logs the node has.
//!
//! The number only rises, and every node takes the highest that it hears, so no vote is needed. A
//! new log cannot be founded without all its nodes. So a client's order is taken only while all are
//! connected, and only as far as each has room. `peers/pool.rs` passes the numbers on, and
//! `logs/opening.rs` adds the logs.

use super::node::Node;
use crate::runtime::process::preflight::Connections;
use millrace_engine::shard::status::Refused;
use millrace_wire::body::MoreLogs;
use millrace_wire::capability::Capability;
use millrace_wire::code::Code;
use millrace_wire::limits::{CLUSTER_LOGS, LOG_MEMORY_BYTES, STAR_LOGS};
use millrace_wire::types::{NodeId, OriginId};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

/// The most logs that a node can have, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Room {
    pub(crate) most: u16,
    pub(crate) why: Code,
}

impl Room {
    /// That of a node that is down, or cannot add logs.
    pub(crate) const NONE: Room = Room::new(0, Code::ShardsNeedNodes);

    const fn new(most: usize, why: Code) -> Room {
        let most = if most < CLUSTER_LOGS {
            most
        } else {
            CLUSTER_LOGS
        } as u16;
        Room { most, why }
    }
}

/// What a connected node has said.
pub(crate) type Heard = (OriginId, NodeId, Room);

/// No lock here is held during I/O.
#[derive(Debug)]
pub(crate) struct Pool {
    state: Mutex<State>,
    has_order: Condvar,
    /// The memory that the process may use.
    memory_bytes: u64,
}

#[derive(Debug)]
struct State {
    ordered: u16,
    connections: Connections,
    heard: Vec<Heard>,
    /// The other nodes of the star; 0 outside one.
    star_peers: usize,
}

impl Pool {
    pub(crate) fn new(logs: u16, connections: Connections, memory_bytes: u64) -> Pool {
        let state = State {
            ordered: logs,
            connections,
            heard: Vec::new(),
            star_peers: 0,
        };
        Pool {
            state: Mutex::new(state),
            has_order: Condvar::new(),
            memory_bytes,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How many logs the node has, or is about to have.
    pub(crate) fn ordered(&self) -> u16 {
        self.state().ordered
    }

    /// Blocks until more than `logs` are ordered, and returns their number.
    pub(crate) fn wait_for_order(&self, logs: u16) -> u16 {
        let state = self
            .has_order
            .wait_while(self.state(), |it| it.ordered <= logs);
        state.unwrap_or_else(PoisonError::into_inner).ordered
    }

    fn raise(&self, logs: u16) {
        let mut state = self.state();
        if logs > state.ordered {
            state.ordered = logs;
            self.has_order.notify_one();
        }
    }

    pub(crate) fn connections(&self) -> Connections {
        self.state().connections
    }

    pub(crate) fn set_connections(&self, connections: Connections) {
        self.state().connections = connections;
    }

    /// Takes what all connected nodes have said, and how many other nodes the star has.
    pub(crate) fn set_peers(&self, heard: Vec<Heard>, star_peers: usize) {
        let mut state = self.state();
        (state.heard, state.star_peers) = (heard, star_peers);
    }
}

/// What this node's machine and its place in a star allow.
pub(super) fn room_of_machine(node: &Node) -> Room {
    let (config, state) = (&node.config, node.pool.state());
    if !config.may_have_streams() {
        return Room::new(0, Code::OnlyDefault);
    }
    let by_memory = node.pool.memory_bytes / 2 / LOG_MEMORY_BYTES;
    let room = Room::new(CLUSTER_LOGS, Code::TooManyShards)
        .min(Room::new(state.connections.logs, Code::ShardsNeedFiles))
        .min(Room::new(by_memory as usize, Code::ShardsNeedMemory));
    // As in `resize::check_room`.
    let files = state.connections.files * config.cores.count / 2;
    match files.checked_div(2 * state.star_peers) {
        None => room,
        Some(logs) => room
            .min(Room::new(logs, Code::ShardsNeedFiles))
            .min(Room::new(STAR_LOGS, Code::StarHasTooManyShards)),
    }
}

/// The most logs that this node agrees to.
pub(crate) fn own_room(node: &Node) -> Room {
    let room = room_of_machine(node);
    if node.members.finalized().has(Capability::ManyLogs) || room.most <= STAR_LOGS as u16 {
        return room;
    }
    Room::new(STAR_LOGS, Code::ShardsNeedFinalize)
}

/// Follows another node as far as this one has room. Returns that room if it is too small.
pub(crate) fn follow(node: &Node, logs: u16) -> Option<Room> {
    let room = room_of_machine(node);
    node.pool.raise(logs.min(room.most));
    (node.pool.ordered() < logs).then_some(room)
}

/// Takes a client's order, or says which node prevents it.
pub(crate) fn order(node: &Node, order: &MoreLogs) -> Result<(), Refused> {
    let (config, heard) = (&node.config, node.pool.state().heard.clone());
    if !config.may_have_streams() {
        return Err((Code::OnlyDefault, [0; 2]));
    }
    let is_heard = |id: &NodeId| {
        heard
            .iter()
            .any(|it| (it.0, it.1) == (config.cluster.id, *id))
    };
    let members = node.members.nodes(config).into_iter();
    let silent = members.filter(|it| *it != config.node.id && !is_heard(it));
    let own = (own_room(node), config.node.id);
    let (room, tightest) = (heard.iter().map(|it| (it.2, it.1)))
        .chain(silent.map(|it| (Room::NONE, it)))
        .fold(own, Ord::min);
    let most = room.most.max(node.pool.ordered());
    if order.needed > most {
        let pool = most.saturating_sub(config.cluster.shards + 1);
        return Err((room.why, [tightest.0.into(), pool.into()]));
    }
    node.pool.raise(order.wanted.min(most));
    Ok(())
}
