//! Fetches good copies of damaged blocks from other members, and serves such fetches.
//!
//! A follower asks its leader. A leader asks its followers in turn, and then the *outsiders*: the
//! nodes of other clusters in its star. A follower asks those too while no epoch is open.
//!
//! One request is in flight at a time. A node whose copy is damaged or trimmed answers
//! `BlocksDamaged`. Once every node has failed, the round is repeated after a delay. The log itself
//! checks that the fetched blocks are the ones it lost.

use super::{LogView, Output, ServeFetch, State};
use millrace_wire::body::{Fetch, FetchOk};
use millrace_wire::code::Code;
use millrace_wire::limits::{MAX_BUFFER_BYTES, REPAIR_RETRY_MS};
use millrace_wire::message::Message;
use millrace_wire::types::{BlockNo, ConnectionId, Epoch, NodeId, Time};
use std::collections::BTreeSet;

/// A range of damaged blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damaged {
    /// The first damaged block, where the fetch starts.
    pub first: BlockNo,
    /// Epoch of the block before it; 0 if there is none.
    pub prev_epoch: Epoch,
    /// Upper bound on the padded size of the range.
    pub max_bytes: u64,
}

/// What the log did with the blocks fetched for a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairResult {
    /// They are being written.
    Taken,
    /// They are corrupt, or no longer needed.
    Useless,
    /// Nothing proves that they are the blocks that were lost.
    Unproven,
    /// They do not chain to the intact blocks next to the damage.
    Differ,
}

/// A fetch in flight.
#[derive(Clone, Copy, Debug)]
struct Request {
    connection: ConnectionId,
    source: Source,
    is_outsider: bool,
    first: BlockNo,
    until: Time,
    /// When the fetch was sent, the peer was the leader of an open epoch.
    to_leader: bool,
}

/// Identifies a node that was asked. A connection of the star is part of it, because the nodes of
/// two clusters may have equal ids.
type Source = (NodeId, Option<ConnectionId>);

#[derive(Debug, Default)]
pub struct Repairs {
    request: Option<Request>,
    /// The requests that failed in this round.
    failed: BTreeSet<(BlockNo, Source)>,
    retry_at: Option<Time>,
    /// The block that was logged as unavailable.
    logged: Option<BlockNo>,
    /// The blocks of which a node has sent a copy in this round that nothing proves.
    unproven: BTreeSet<BlockNo>,
}

impl Repairs {
    /// Sends the next fetch if one is due. Returns a damaged block if all members just failed.
    pub fn advance(
        &mut self,
        damaged: &[Damaged],
        sources: &[(NodeId, ConnectionId)],
        outsiders: &[(NodeId, ConnectionId)],
        to_leader: bool,
        state: &mut State,
    ) -> Option<BlockNo> {
        let now = state.now();
        if damaged.is_empty() || !state.is_running() {
            *self = Repairs::default();
            return None;
        }
        if self.request.is_some_and(|request| now >= request.until) {
            self.finish(RepairResult::Useless, state);
        }
        if self.retry_at.is_some_and(|at| now >= at) {
            self.new_round();
        }
        if self.request.is_some() {
            return None;
        }
        let is_mirror = state.star_terms().is_none();
        let nodes =
            sources
                .iter()
                .chain(outsiders)
                .enumerate()
                .map(|(place, &(peer, connection))| {
                    let is_outsider = place >= sources.len();
                    (
                        (peer, (is_mirror || is_outsider).then_some(connection)),
                        connection,
                        is_outsider,
                    )
                });
        for range in damaged {
            let first = range.first;
            let untried = nodes
                .clone()
                .find(|(source, ..)| !self.failed.contains(&(first, *source)));
            if let Some((source, connection, is_outsider)) = untried {
                let fetch = Fetch {
                    epoch: state.promise().epoch,
                    first,
                    prev_epoch: range.prev_epoch,
                    max_bytes: range.max_bytes.min(MAX_BUFFER_BYTES as u64) as u32,
                };
                state.send(connection, fetch);
                let until = now.plus_us(state.config().rpc_timeout_us);
                self.request = Some(Request {
                    connection,
                    source,
                    is_outsider,
                    first,
                    until,
                    to_leader,
                });
                return None;
            }
        }
        if self.retry_at.is_some() {
            return None;
        }
        self.retry_at = Some(now.plus_us(REPAIR_RETRY_MS * 1000));
        let first = damaged[0].first;
        if nodes.count() > 0 && self.logged.replace(first) != Some(first) {
            let text = format!("no reachable node has a good copy of block {first}; will retry");
            state.notice(Message::DamageStays, text);
        }
        Some(first)
    }

    /// Allows every member to be asked again.
    pub fn new_round(&mut self) {
        self.retry_at = None;
        self.failed.clear();
        self.unproven.clear();
    }

    pub fn is_unproven(&self, block: BlockNo) -> bool {
        self.unproven.contains(&block)
    }

    /// Whether a fetch from `first` on is in flight on this connection.
    pub fn awaits(&self, connection: ConnectionId, first: BlockNo) -> bool {
        self.request
            .is_some_and(|request| (request.connection, request.first) == (connection, first))
    }

    /// How far the answer to the fetch in flight counts as committed. An outsider may be on another
    /// branch, so only the epochs and checksums of this log can prove its blocks.
    pub fn trusted_end(&self, claimed: BlockNo) -> BlockNo {
        match self.request {
            Some(request) if request.is_outsider => BlockNo(0),
            _ => claimed,
        }
    }

    /// The first block of the fetch in flight, if it went to the leader of an open epoch.
    pub fn asked_of_leader(&self, connection: ConnectionId) -> Option<BlockNo> {
        let request = self.request?;
        (request.to_leader && request.connection == connection).then_some(request.first)
    }

    /// Ends the fetch in flight.
    pub fn finish(&mut self, result: RepairResult, state: &mut State) {
        let Some(request) = self.request.take() else {
            return;
        };
        let (peer, first) = (request.source.0, request.first);
        if result == RepairResult::Taken {
            self.failed.retain(|(block, _)| *block != first);
            self.logged = None;
            return;
        }
        self.failed.insert((first, request.source));
        if result == RepairResult::Unproven && !request.is_outsider {
            self.unproven.insert(first);
        }
        if result == RepairResult::Differ {
            let text = format!(
                "node {peer} holds other blocks at block {first}: they do not chain to the intact \
                 blocks here; nothing is overwritten"
            );
            state.notice(Message::LogsDiverged, text);
        }
    }

    /// A part of a frame arrived. The answer to a fetch on this connection is in it or behind it.
    pub fn receiving(&mut self, connection: ConnectionId, state: &State) {
        if let Some(request) = &mut self.request
            && request.connection == connection
        {
            request.until = state.now().plus_us(state.config().rpc_timeout_us);
        }
    }

    pub fn connection_down(&mut self, connection: ConnectionId) {
        self.request.take_if(|it| it.connection == connection);
    }

    pub fn due(&self) -> Option<Time> {
        let timeout = self.request.map(|request| request.until);
        timeout.into_iter().chain(self.retry_at).min()
    }

    /// Whether a whole round has ended, and damage is left.
    pub fn has_failed(&self) -> bool {
        self.retry_at.is_some()
    }

    /// What the repair waits for, for operators.
    pub fn status(&self) -> String {
        let text = match (self.request, self.retry_at, self.logged) {
            (Some(request), ..) => &format!("fetching from node {}", request.source.0),
            (_, Some(_), Some(_)) => "no reachable node has a good copy; will retry",
            (_, Some(_), None) => "waits for a connection to another node",
            (_, None, _) => "",
        };
        text.to_owned()
    }
}

/// Answers the fetch of a follower or mirror with blocks below `end`.
pub fn serve_repair(
    connection: ConnectionId,
    fetch: &Fetch,
    end: BlockNo,
    committed_end: BlockNo,
    state: &mut State,
    log: &dyn LogView,
) {
    let first = fetch.first;
    if (log.log_start()..end).contains(&first) {
        serve(connection, fetch, end, committed_end, state);
    } else {
        state.send(connection, state.nack(Code::BlocksDamaged, first, first));
    }
}

/// Answers a fetch that starts within the log or at its end.
pub fn serve(
    connection: ConnectionId,
    fetch: &Fetch,
    end: BlockNo,
    committed_end: BlockNo,
    state: &mut State,
) {
    let head = FetchOk {
        epoch: fetch.epoch,
        first: fetch.first,
        prev_epoch: fetch.prev_epoch,
        committed_end,
        count: 0,
        padded_len: 0,
    };
    if fetch.first == end {
        return state.send(connection, head);
    }
    state.push(Output::ServeFetch(ServeFetch {
        connection,
        from: fetch.first,
        end,
        max_bytes: u64::from(fetch.max_bytes).min(MAX_BUFFER_BYTES as u64),
        head,
    }));
}
