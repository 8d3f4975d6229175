//! One visit of a backup to a node: its requests, their retries and their pace.

use crate::stage::SHORT_PAUSE;
use crate::{Ended, World};
use bytes::Bytes;
use millrace_client::driver::ClientError;
use millrace_node::offline::backup::pace::least_time;
use millrace_wire::body::{BlocksOk, MetadataOk};
use millrace_wire::code::{Code, Retry};
use millrace_wire::topology::Topology;
use millrace_wire::types::{BlockNo, LogId};
use std::time::Duration;

/// Total time spent retrying one node's temporary errors.
const PATIENCE: Duration = Duration::from_secs(10);

/// Connects to an address. Also returns how many shards the stream `default` has.
pub type Connect = fn(&str) -> Result<(u16, Box<dyn Source>), ClientError>;

/// A connection to a node.
pub trait Source {
    /// What the node has said about its cluster.
    fn cluster(&self) -> &MetadataOk;
    /// The topology of its star, if it has one.
    fn topology(&mut self) -> Result<Option<Topology>, ClientError>;
    /// Whether a majority confirms that the node leads this log.
    fn is_confirmed_leader(&mut self, log: LogId) -> Result<bool, ClientError>;
    /// Committed blocks from `first` on.
    fn blocks(
        &mut self,
        log: LogId,
        first: BlockNo,
        max_bytes: u32,
    ) -> Result<(BlocksOk, Bytes), ClientError>;
}

/// Why copying a log from a node stopped.
pub(super) enum Stopped {
    /// In a cluster with a layout, other nodes hold that log.
    NotHeld,
    /// The node failed; another node may still supply the blocks.
    Node(String),
    /// The backup's own files or their contents are at fault.
    Backup(String),
    Ended(Ended),
}

impl From<ClientError> for Stopped {
    fn from(error: ClientError) -> Stopped {
        match code_of(&error) {
            Some(Code::NotLeader) => Stopped::NotHeld,
            _ => Stopped::Node(error.to_string()),
        }
    }
}

pub(super) struct Visit<'a> {
    pub(super) source: &'a mut dyn Source,
    world: &'a mut dyn World,
    patience: Duration,
    bytes_per_s: Option<u64>,
    busy_logs: u32,
    /// When the bytes so far may have been copied.
    due: Duration,
}

impl<'a> Visit<'a> {
    pub(super) fn new(
        world: &'a mut dyn World,
        source: &'a mut dyn Source,
        bytes_per_s: Option<u64>,
        busy_logs: usize,
    ) -> Visit<'a> {
        Visit {
            due: world.now(),
            source,
            world,
            patience: PATIENCE,
            bytes_per_s,
            busy_logs: busy_logs as u32,
        }
    }

    /// Requests blocks, and retries temporary errors while the patience lasts.
    pub(super) fn fetch(
        &mut self,
        log: LogId,
        first: BlockNo,
        max_bytes: u32,
    ) -> Result<(BlocksOk, Bytes), Stopped> {
        loop {
            match self.source.blocks(log, first, max_bytes) {
                Err(error) if is_later(&error) && !self.patience.is_zero() => {
                    self.world.pause(SHORT_PAUSE).map_err(Stopped::Ended)?;
                    self.patience = self.patience.saturating_sub(SHORT_PAUSE);
                }
                answer => return Ok(answer?),
            }
        }
    }

    /// Leaves disk and network to the cluster's clients, who wrote these bytes within `written_in`.
    pub(super) fn pace(&mut self, bytes: usize, written_in: Duration) -> Result<(), Stopped> {
        self.due += least_time(bytes as u64, written_in, self.busy_logs, self.bytes_per_s);
        let pause = self.due.saturating_sub(self.world.now());
        self.world.pause(pause).map_err(Stopped::Ended)
    }
}

/// Whether a retry may succeed soon.
pub(crate) fn is_later(error: &ClientError) -> bool {
    code_of(error).is_some_and(|code| code.retry() == Retry::Later)
}

fn code_of(error: &ClientError) -> Option<Code> {
    match error {
        ClientError::Failed(millrace_client::Failure::Refused { code, .. }) => *code,
        _ => None,
    }
}
