//! A client's idempotent producer: tracks the numbered batches that are not yet acknowledged.
//!
//! It resends the same bytes, through any error or disconnect, until a node acknowledges the batch.
//! The checkers verify that each batch is then in the log once. If batches acknowledged at `local`
//! are lost, the log expects sequences that the producer can no longer send, so the producer starts
//! its next epoch. This module is pure; `world_producer.rs` delivers the batches.

use crate::checks::facts::BatchId;
use millrace::limits::PRODUCER_BATCHES;
use millrace::types::{ConnectionId, Level};
use millrace::wire::body::Body;
use millrace::wire::code::Code;
use millrace::wire::record::BatchBuilder;
use std::collections::VecDeque;

/// A batch that is not known to be in the log.
#[derive(Clone, Debug)]
pub struct Unacked {
    /// The append's id.
    pub id: BatchId,
    /// Its bytes.
    pub batch: Vec<u8>,
    /// The ack level.
    pub level: Level,
    /// Number of its first record.
    pub base_sequence: u32,
    /// Number of earlier batches in this producer epoch.
    pub ordinal: u64,
    /// The connection on which it waits for an answer.
    pub on: Option<ConnectionId>,
}

/// A producer.
#[derive(Debug)]
pub struct ProducerSide {
    id: u64,
    epoch: u16,
    next_sequence: u32,
    made: u64,
    /// In order, the oldest first.
    pub unacked: VecDeque<Unacked>,
    /// Ack levels of the batches to recreate under a new epoch.
    pub owed: VecDeque<Level>,
    /// Whether the node answered that it is not the leader.
    pub misled: bool,
}

impl ProducerSide {
    /// The producer of client `client`.
    pub fn new(client: u32) -> ProducerSide {
        ProducerSide {
            id: u64::from(client) + 1,
            epoch: 0,
            next_sequence: 0,
            made: 0,
            unacked: VecDeque::new(),
            owed: VecDeque::new(),
            misled: false,
        }
    }

    /// Sets the producer and the next sequence on a batch.
    pub fn number(&self, builder: &mut BatchBuilder) {
        builder.producer(self.id, self.epoch, self.next_sequence);
    }

    /// The session id for order checks: one per producer epoch, across connections.
    pub fn session(&self) -> u64 {
        1 << 63 | self.id << 16 | u64::from(self.epoch)
    }

    /// A batch that was just numbered.
    pub fn made(&mut self, id: BatchId, batch: &[u8], level: Level, records: u32) {
        self.unacked.push_back(Unacked {
            id,
            batch: batch.to_vec(),
            level,
            base_sequence: self.next_sequence,
            ordinal: self.made,
            on: None,
        });
        self.made += 1;
        self.next_sequence = self.next_sequence.wrapping_add(records);
    }

    /// The connection closed, so no pending batch will get an answer.
    pub fn disconnected(&mut self) {
        self.misled = false;
        for one in &mut self.unacked {
            one.on = None;
        }
    }

    /// Handles the answer to a batch.
    pub fn heard(&mut self, id: BatchId, body: &Body) {
        let Some(at) = self.unacked.iter().position(|one| one.id == id) else {
            return;
        };
        let error = match body {
            Body::Error(error) => error,
            _ => {
                self.unacked.remove(at);
                return;
            }
        };
        self.unacked[at].on = None;
        let first = self.unacked[0].base_sequence;
        let gone = match Code::from_number(error.code) {
            Some(Code::SequenceGap) => {
                u64::from(first) != error.detail && {
                    let expected = error.detail as u32;
                    first.wrapping_sub(expected) < 1 << 31
                }
            }
            Some(Code::UnknownProducer) => first != 0,
            Some(Code::WrongOffset | Code::Truncated) => true,
            Some(
                Code::NotLeader
                | Code::NotPrimary
                | Code::NotReady
                | Code::LogFailed
                | Code::Stopping,
            ) => {
                self.misled = true;
                false
            }
            _ => false,
        };
        if gone {
            self.begin_anew();
        }
    }

    /// Starts a new epoch if the first batch of this one needs a retry. A log forgets its producers
    /// with their stream, and the retry of a client that names no stream would look new.
    pub fn give_up_first_batch(&mut self) {
        if self
            .unacked
            .front()
            .is_some_and(|it| it.base_sequence == 0 && it.on.is_none())
        {
            self.begin_anew();
        }
    }

    /// Starts a new epoch because the log lost earlier batches. The unacknowledged batches were
    /// never appended, so new ones replace them.
    pub fn begin_anew(&mut self) {
        let levels = self.unacked.drain(..).map(|one| one.level);
        self.owed.extend(levels);
        self.epoch += 1;
        self.next_sequence = 0;
        self.made = 0;
    }

    /// Whether, with one more batch, every possible retry still fits the log's deduplication
    /// window.
    pub fn has_room(&self) -> bool {
        let oldest = self.unacked.front().map_or(self.made, |one| one.ordinal);
        self.made - oldest < PRODUCER_BATCHES as u64
    }

    /// Whether everything it made is acknowledged.
    pub fn is_done(&self) -> bool {
        self.unacked.is_empty() && self.owed.is_empty()
    }
}
