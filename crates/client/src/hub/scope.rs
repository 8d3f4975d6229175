//! Which logs of a cluster a session sees as its shards.
//!
//! This is the one place that translates shards. The hub rewrites each node's metadata, so the rest
//! of the client takes a stream for a whole cluster. The log itself translates offsets and epochs.

use millrace_wire::body::{MetadataOk, Use};
use millrace_wire::catalog::{Entry, PoolLeaders};
use millrace_wire::types::ShardId;

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scope {
    /// The configured shards.
    #[default]
    Default,
    /// The shards of this stream.
    Stream(Box<Entry>),
    /// All logs as they are stored: the configured shards, the catalog and the pool.
    Stored,
}

impl Scope {
    /// The number of a shard's log. No log has the number of a shard that does not exist.
    pub(crate) fn log_of(&self, shard: ShardId) -> ShardId {
        let Scope::Stream(entry) = self else {
            return shard;
        };
        let log = entry.logs.get(usize::from(shard.0)).copied().flatten();
        ShardId(log.unwrap_or(u16::MAX))
    }

    /// The frame that tells a node of the scope.
    pub(crate) fn frame(&self) -> Option<Use> {
        let stream = match self {
            Scope::Default => return None,
            Scope::Stream(entry) => Some(entry.key),
            Scope::Stored => None,
        };
        Some(Use { stream })
    }

    /// Rewrites a node's metadata. The session has known `least` shards so far, and this node may
    /// have a smaller pool.
    pub(crate) fn show(&self, known: &mut MetadataOk, payload: &[u8], least: usize) {
        if *self == Scope::Default {
            return;
        }
        let pool = PoolLeaders::from_payload(payload);
        known.leaders.extend(pool.leaders);
        known.epochs.extend(pool.epochs);
        let shards = match self {
            Scope::Stream(entry) => entry.shown_shards().into(),
            _ => known.leaders.len().max(least),
        };
        known.leaders = self.pick(&known.leaders, shards);
        known.epochs = self.pick(&known.epochs, shards);
    }

    fn pick<T: Copy + Default>(&self, by_log: &[T], shards: usize) -> Vec<T> {
        let of = |shard| by_log.get(usize::from(self.log_of(ShardId(shard)).0));
        Vec::from_iter((0..shards as u16).map(|it| of(it).copied().unwrap_or_default()))
    }
}
