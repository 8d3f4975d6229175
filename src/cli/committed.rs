//! Finds the end of a log, from which `read --from -N` counts back.

use super::credentials::credentials;
use millrace::client::driver::blocking::Reader;
use millrace::client::driver::{ClientError, ReaderConfig};
use millrace::client::{self, Ends, Start};
use millrace::types::{Offset, ReadLevel};
use std::time::Duration;

/// The ends of a log without records.
const EMPTY: Ends = Ends {
    readable: Offset(0),
    held: Offset(0),
};

/// Describes the end of a node's log when part of the log is not readable.
pub(super) fn behind(ends: Ends) -> String {
    let (readable, held) = (ends.readable, ends.held);
    format!(
        "the committed end known here is {readable} while the log ends at {held}; --level local \
         also shows the records between these offsets"
    )
}

/// Asks the leader for the offset after its last committed record.
pub(super) fn committed_end(
    nodes: Vec<String>,
    shard: ReaderConfig,
    patience: Duration,
) -> Result<u64, ClientError> {
    let config = shard
        .credentials(credentials())
        .level(ReadLevel::Committed)
        .timeout(patience)
        .connect_timeout(patience);
    readable_end(nodes, config)
}

/// The offset after the last record that a reader with `config` may read. `config` must name a
/// level, and must not follow.
pub(super) fn readable_end(nodes: Vec<String>, config: ReaderConfig) -> Result<u64, ClientError> {
    let mut reader = Reader::connect(nodes, &config.from_offset(u64::MAX))?;
    let mut is_open = false;
    // The log end from the leader's last `OutOfRange` error.
    let mut log_end = None;
    loop {
        let next = match reader.next_batch() {
            // Read at the log end, where the leader reports its high watermark.
            Err(ClientError::Failed(client::Failure::OutOfRange { end, .. })) => {
                log_end = Some(end);
                end
            }
            Err(error) => return Err(error),
            // The leader returned a committed batch, so it knows its high watermark. If the batch
            // was read at `log_end`, all records before that offset are committed too.
            Ok(Some(_)) => {
                if let Some(end) = log_end {
                    return Ok(end);
                }
                is_open = true;
                u64::MAX
            }
            Ok(None) => {
                let ends = reader.ends().unwrap_or(EMPTY);
                if is_open || ends.readable == ends.held {
                    return Ok(ends.readable.0);
                }
                // A newly started leader does not know its high watermark yet. It answers a read at
                // this offset once it does.
                is_open = true;
                log_end = None;
                ends.readable.0
            }
        };
        reader.seek(Start::Offset(Offset(next)));
    }
}
