//! Compacted streams, which keep the newest record of each key. It is pure.
//!
//! The cleaner appends a snapshot of a log's live records to that log, in hidden batches. Then it
//! moves a cursor, which trims what the snapshot covers. So replicas, mirrors and backups copy only
//! blocks, as of any log. A read below the log start gets `Compacted`, and goes on in the snapshot.
//!
//! `wire/src/snapshot.rs` has the formats. `snapshots/lookup.rs` reads a snapshot for the reader,
//! the Kafka port and the cleaner. `snapshots/cleaner.rs` writes one.

mod chunk;
mod cleaner;
mod keys;
mod lookup;

pub use chunk::unpack;
pub use cleaner::{Cleaned, Order, Outcome, clean, due_bytes};
pub use lookup::{Lookup, Part, Step};

use crate::Failure;
use bytes::Bytes;
use millrace_wire::batch::{self, BatchPrefix};
use millrace_wire::body::Body;

/// A node's answer to a request, with its payload.
pub type Reply = Result<(Body, Bytes), Failure>;

/// The batches of an answer that take offsets. It ends after the first damaged one.
fn batches(mut rest: Bytes, offset: u64) -> impl Iterator<Item = Result<Batch, Failure>> {
    std::iter::from_fn(move || {
        while !rest.is_empty() {
            let checked = batch::check(&rest).ok();
            let Some(prefix) = checked.filter(|it| it.version == batch::VERSION) else {
                rest.clear();
                let what = "its CRC or version is wrong";
                return Some(Err(Failure::Damaged { offset, what }));
            };
            let whole = rest.split_to(prefix.total_len());
            if prefix.record_count > 0 {
                return Some(Ok(Batch { prefix, whole }));
            }
        }
        None
    })
}

/// A checked batch, with its offset and epoch as the log stores them.
struct Batch {
    prefix: BatchPrefix,
    whole: Bytes,
}

impl Batch {
    /// None unless the batch is hidden.
    fn hidden_body(&self) -> Option<&[u8]> {
        let is_hidden = batch::client_half(&self.whole).is_hidden();
        is_hidden.then(|| &self.whole[self.prefix.header_len.into()..])
    }
}
