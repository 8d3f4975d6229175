//! Finds a log's high watermark at the start of a command.
//!
//! A follower learns the high watermark with the next heartbeat, or much later while it catches up.
//! So `read` asks the leader, and does not stop early at the follower's own end.

use super::Failure;
use super::credentials::credentials;
use millrace::client::driver::blocking::Reader;
use millrace::client::driver::{ClientError, ReaderConfig};
use millrace::client::{self, Ends, Start};
use millrace::types::{Offset, ReadLevel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// The ends of a log without records.
pub(super) const EMPTY: Ends = Ends {
    readable: Offset(0),
    held: Offset(0),
};

/// The leader's high watermark, which the node being read must reach.
pub(super) struct Committed {
    /// The thread that queries the leader, until its result is taken.
    leader: Option<JoinHandle<Result<u64, ClientError>>>,
    /// Offset after the last committed record; 0 before it is known.
    end: u64,
    patience: Duration,
    /// The node's last seen offset, and when it reached that offset.
    reached: (u64, Instant),
}

impl Committed {
    /// Waits for nothing: the node being read decides where the log ends.
    pub(super) fn nothing() -> Committed {
        Committed {
            leader: None,
            end: 0,
            patience: Duration::ZERO,
            reached: (0, Instant::now()),
        }
    }

    /// Waits until the node being read has reached `end`, which the leader has reported.
    pub(super) fn known(end: u64, patience: Duration) -> Committed {
        Committed {
            end,
            patience,
            ..Committed::nothing()
        }
    }

    /// Starts querying a shard's leader. `patience` is the timeout of that query. It is also how
    /// long the node being read may go without progress.
    pub(super) fn ask(nodes: Vec<String>, shard: ReaderConfig, patience: Duration) -> Committed {
        let leader = thread::spawn(move || committed_end(nodes, shard, patience));
        Committed {
            leader: Some(leader),
            patience,
            ..Committed::nothing()
        }
    }

    /// Whether a node at `ends` still lacks records that were committed when the command began.
    /// Fails if the leader is unreachable or the node makes no progress.
    pub(super) fn is_missing_at(&mut self, ends: Ends) -> Result<bool, Failure> {
        let readable = ends.readable.0;
        if let Some(leader) = self.leader.take() {
            let end = leader.join().expect("asking never panics");
            self.end = end.map_err(|why| unsure(ends, &why))?;
            self.reached = (readable, Instant::now());
        }
        if readable >= self.end {
            return Ok(false);
        }
        if readable != self.reached.0 {
            self.reached = (readable, Instant::now());
        }
        if self.reached.1.elapsed() < self.patience {
            return Ok(true);
        }
        Err(Failure::Failed(format!(
            "records are missing: this node can serve only offsets below {readable}, but offsets \
             below {} were committed when the command began; fix: read at another node, or see \
             `millrace status` for why this node is behind",
            self.end
        )))
    }
}

fn unsure(ends: Ends, why: &ClientError) -> Failure {
    Failure::Failed(format!(
        "records may be missing: {}, and the leader cannot be asked: {why}",
        behind(ends)
    ))
}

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

/// The offset after the last record that a reader with `config` may read. `config` must not follow.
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
