//! Why a log has no leader, or a mirror gets no blocks.
//!
//! These are only the facts. `node/src/status/problems/advice.rs` words them, and says which
//! command helps.

use crate::link::CauseKind;
use crate::star::Peer;
use millrace_wire::doubt::Doubt;
use millrace_wire::message::Message;
use millrace_wire::types::{BlockNo, Epoch, NodeId, Offset, ShardId};

/// The cause that a log line ends with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// A candidate waits.
    Epoch(EpochWait),
    /// A start has left this doubt, and the log ends at this block.
    Doubt(Doubt, BlockNo),
    /// A mirror does not replicate.
    Mirror(MirrorCause),
}

/// Why a candidate cannot open its epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EpochWait {
    /// The only copy has lost its history, and the roster is fixed.
    Lost,
    /// The same for this shard, which could move.
    LostShard(ShardId),
    /// The same in a star, where another cluster may have the records.
    LostInStar,
    /// Too few members can vote.
    Votes {
        /// The other members.
        others: usize,
        /// How many of them have answered.
        answered: usize,
        /// How many can vote for this node.
        voters: usize,
        /// Why that is too few.
        lack: Lack,
    },
    /// This node's doubt is open, and the listed voters have not answered.
    Doubt(NodeId, Doubt, Vec<NodeId>),
    /// A member has promised this epoch, the last one, although the log is far from it.
    LastEpochPromised(Epoch),
    /// The log has used all epochs, up to this one.
    EpochsUsed(Epoch),
}

/// Why a candidate has too few votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lack {
    /// In a mesh, every member must answer a node that has lost its history.
    WholeMesh,
    /// Members are silent.
    Answers,
    /// No other node of this primary has its history.
    PrimaryLost,
    /// The candidate has lost its own history.
    OwnHistory,
    /// All other members are blank, as after a restore to one node.
    OthersBlank,
    /// None of those.
    Majority,
}

impl EpochWait {
    pub(crate) fn message(&self) -> Message {
        match self {
            Self::Lost | Self::LostShard(_) | Self::LostInStar => Message::CheckpointLost,
            Self::Votes { .. } | Self::Doubt(..) => Message::EpochWaits,
            Self::LastEpochPromised(_) | Self::EpochsUsed(_) => Message::CannotLead,
        }
    }
}

/// Why a mirror does not replicate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MirrorCause {
    /// It reaches no leader of the primary.
    NoSource,
    /// A node refuses the connection, with this text.
    Refused(CauseKind, String),
    /// No star lists its cluster yet.
    NoStar,
    /// The primary has lost its disks, and has started new logs.
    LostStar,
    /// Its own disk is full.
    DiskFull,
    /// Its own disk has damaged blocks.
    DiskDamaged,
    /// Its own disk hangs.
    DiskHangs,
    /// The only reachable copy of this block is damaged.
    SourceDamaged(Peer, BlockNo),
    /// It has stalled for a reason that has just passed.
    UnknownStall,
    /// These offsets are trimmed everywhere, and it may hold records that were never mirrored.
    Gap(Offset, Offset),
    /// These offsets are trimmed everywhere, and it lacks the room to keep the older ones.
    GapWithoutRoom(Offset, Offset),
    /// From this block on, it differs from the primary.
    Diverged(BlockNo),
    /// Its cluster has left the star.
    Removed,
}

impl MirrorCause {
    /// The code for the status.
    pub fn kind(&self) -> CauseKind {
        match self {
            MirrorCause::Refused(kind, _) => *kind,
            MirrorCause::Gap(..) | MirrorCause::Diverged(_) => CauseKind::NeedsRejoin,
            _ => CauseKind::Other,
        }
    }
}
