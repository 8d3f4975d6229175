//! An idempotent producer: it retries one batch at `quorum`, in any cluster, until it has an ack.
//!
//! It follows redirects, and tries a random node after other errors. A partition never hides a node
//! from it, so an old primary that is cut off keeps getting appends.

use crate::checks::facts::{BatchId, value_of};
use millrace::wire::record::{BatchBuilder, Record};

/// Records in a batch.
const RECORDS: u32 = 2;

#[derive(Default)]
pub struct Producer {
    pub client: u32,
    /// The node that gets the next attempt.
    pub node: usize,
    /// Numbers the attempts.
    pub attempt: u64,
    /// The next attempt is due at this time.
    pub due_us: u64,
    /// The branch of its last ack.
    pub branch: u32,
    batches: u32,
    epoch: u16,
    sequence: u32,
}

impl Producer {
    pub fn new(client: u32) -> Producer {
        Producer {
            client,
            ..Producer::default()
        }
    }

    pub fn id(&self) -> BatchId {
        BatchId {
            client: self.client,
            sequence: self.batches,
        }
    }

    /// The current batch. Every attempt has the same bytes.
    pub fn batch(&self) -> Vec<u8> {
        let mut builder = BatchBuilder::new();
        builder.producer(u64::from(self.client) + 1, self.epoch, self.sequence);
        let len = if self.batches.is_multiple_of(7) {
            3_000
        } else {
            40
        };
        for index in 0..RECORDS {
            builder.push(&Record::new(1, &value_of(self.id(), index, len)));
        }
        builder.finish()
    }

    pub fn acked(&mut self, branch: u32) {
        self.batches += 1;
        self.sequence += RECORDS;
        self.branch = branch;
    }

    /// Gives the batch up, because a promoted cluster lacks the batches before it.
    pub fn start_over(&mut self) {
        self.batches += 1;
        self.epoch += 1;
        self.sequence = 0;
    }
}
