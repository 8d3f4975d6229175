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

    pub fn is_empty(&self) -> bool {
        self.connections.is_empty()
    }

    /// Drops the answers of a closed connection.
    pub fn forget(&mut self, connection: ConnectionId) {
        let out = self.connections.remove(&connection);
        self.bytes -= out.map_or(0, |out| out.bytes());
    }
}

#[cfg(test)]
mod tests {
    //! Tests of the limits on memory for unsent answers, with one hostile reader and with many
    //! readers.

    use super::*;
    use millrace_wire::limits::READ_ANSWER_BYTES;

    const BLOCK: usize = 1 << 20;

    fn out_to(answers: &mut Answers, connection: u64) -> usize {
        let connection = ConnectionId(connection);
        let mut count = 0;
        while answers.have_room(connection, BLOCK, 0, 0) {
            answers.made(connection, 1000, BLOCK);
            count += 1;
        }
        count
    }

    #[test]
    fn one_connection_gets_its_share_and_all_together_the_bound() {
        let mut answers = Answers::new(READ_ANSWER_BYTES);
        let share = READ_ANSWER_SHARE / BLOCK;
        assert_eq!(out_to(&mut answers, 1), share, "however small the payloads");
        assert_eq!(out_to(&mut answers, 2), share);
        let others: usize = (3..100).map(|other| out_to(&mut answers, other)).sum();
        assert_eq!((2 * share + others) * BLOCK, READ_ANSWER_BYTES);
        answers.left(ConnectionId(1), 999);
        assert_eq!(
            out_to(&mut answers, 100),
            0,
            "an answer that has not left whole"
        );
        answers.left(ConnectionId(1), 1);
        assert_eq!(out_to(&mut answers, 100), 1);
        answers.forget(ConnectionId(2));
        assert_eq!(out_to(&mut answers, 101), share);
        (1..=101).for_each(|all| answers.forget(ConnectionId(all)));
        assert_eq!(answers.bytes, 0, "every byte is accounted for");
    }

    #[test]
    fn an_answer_above_every_bound_goes_alone() {
        let mut answers = Answers::new(READ_ANSWER_BYTES);
        let (one, other) = (ConnectionId(1), ConnectionId(2));
        assert!(answers.have_room(one, 2 * READ_ANSWER_BYTES, 0, 0));
        assert!(!answers.have_room(one, BLOCK, READ_ANSWER_BYTES, 0));
        assert!(!answers.have_room(one, BLOCK, BLOCK, READ_ANSWER_SHARE));
        answers.made(one, 10, 2 * READ_ANSWER_BYTES);
        assert!(!answers.have_room(other, 1, 0, 0));
        // Reports more bytes than were ever sent, and bytes for an unknown connection.
        answers.left(one, 1000);
        answers.left(other, 1000);
        assert!(answers.have_room(other, 1, 0, 0));
    }
}
