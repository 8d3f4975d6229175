//! Limits the memory held by answers that clients have not received yet.
//!
//! An answer to a read holds the buffer of its block until its last byte is sent, so a slow client
//! could use up the memory needed for writes. A log therefore lends at most `READ_ANSWER_BYTES` of
//! buffers, and at most `READ_ANSWER_SHARE` to one connection. A single answer may exceed either
//! limit. A read that finds no room waits in `reads.rs`.

use crate::limits::{READ_ANSWER_BYTES, READ_ANSWER_SHARE};
use crate::types::{ConnectionId, Lent};
use std::collections::BTreeMap;

/// The buffers held by unsent answers, per connection.
#[derive(Debug, Default)]
pub(super) struct Answers {
    connections: BTreeMap<ConnectionId, Lent>,
    bytes: usize,
    /// A read found no room.
    wanted: bool,
}

impl Answers {
    /// Whether an answer of up to `most` bytes fits. Loads in flight have reserved `loading` bytes,
    /// `own` of them for this connection.
    pub fn have_room(
        &mut self,
        connection: ConnectionId,
        most: usize,
        loading: usize,
        own: usize,
    ) -> bool {
        let own = own + self.connections.get(&connection).map_or(0, Lent::bytes);
        let all = self.bytes + loading;
        let fits = (own == 0 || own + most <= READ_ANSWER_SHARE)
            && (all == 0 || all + most <= READ_ANSWER_BYTES);
        self.wanted |= !fits;
        fits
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

    /// Whether a read found no room since the last call.
    pub fn take_wanted(&mut self) -> bool {
        std::mem::take(&mut self.wanted)
    }
}

#[cfg(test)]
#[path = "answers_tests.rs"]
mod tests;
