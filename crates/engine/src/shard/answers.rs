//! Limits the memory held by answers that clients have not received yet.
//!
//! An answer to a read holds the buffer of its block until its last byte is sent, so a slow client
//! could use up the memory needed for writes. A log therefore lends at most `answer_bytes` of
//! buffers, and at most `READ_ANSWER_SHARE` to one connection. A single answer may exceed either
//! limit. A read that finds no room waits in `reads.rs`.

use millrace_wire::limits::READ_ANSWER_SHARE;
use millrace_wire::types::{ConnectionId, Lent};
use std::collections::BTreeMap;

/// The buffers held by unsent answers, per connection.
#[derive(Debug)]
pub(super) struct Answers {
    connections: BTreeMap<ConnectionId, Lent>,
    bytes: usize,
    answer_bytes: usize,
}

impl Answers {
    pub fn new(answer_bytes: usize) -> Answers {
        Answers {
            connections: BTreeMap::new(),
            bytes: 0,
            answer_bytes,
        }
    }

    /// Whether an answer of up to `most` bytes fits. Loads in flight have reserved `loading` bytes,
    /// `own` of them for this connection.
    pub fn have_room(
        &self,
        connection: ConnectionId,
        most: usize,
        loading: usize,
        own: usize,
    ) -> bool {
        let own = own + self.connections.get(&connection).map_or(0, Lent::bytes);
        let all = self.bytes + loading;
        (own == 0 || own + most <= READ_ANSWER_SHARE)
            && (all == 0 || all + most <= self.answer_bytes)
    }

    /// Records an answer of `payload` bytes that holds a buffer of `buffer` bytes.
    pub fn made(&mut self, connection: ConnectionId, payload: usize, buffer: usize) {
        self.bytes += buffer;
        let out = self.connections.entry(connection).or_default();
        out.lend(payload, buffer);
    }

    /// Records that `payload` bytes were sent. Answers leave in order.
    pub fn left(&mut self, connection: ConnectionId, payload: usize) {
        let Some(out) = self.connections.get_mut(&connection) else {
            return;
        };
        let before = out.bytes();
        out.left(payload);
        self.bytes -= before - out.bytes();
        if out.is_empty() {
            self.connections.remove(&connection);
        }
    }

    /// Drops the answers of a closed connection.
    pub fn forget(&mut self, connection: ConnectionId) {
        let out = self.connections.remove(&connection);
        self.bytes -= out.map_or(0, |out| out.bytes());
    }
}

#[cfg(test)]
#[path = "answers_tests.rs"]
mod tests;
