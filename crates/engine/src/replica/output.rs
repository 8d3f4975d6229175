//! What a replica returns: things to do, verdicts on runs, and views for operators.
//!
//! Everything here is plain data. The owner carries outputs out in the order it polled them, and
//! keeps that order on each connection.

use crate::link::{CauseKind, LinkStatus, SendRun};
use crate::trouble::Trouble;
use millrace_wire::block::BlockHeader;
use millrace_wire::body::{Body, FetchOk, HasBlock, ReplicaHistory, Replicate};
use millrace_wire::checkpoint::LogStart;
use millrace_wire::code::Code;
use millrace_wire::held::HeldTable;
use millrace_wire::membership::roster::Roster;
use millrace_wire::message::Message;
use millrace_wire::types::{BlockNo, ConnectionId, Epoch, NodeId};

/// What the checkpoint must remember for the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Promise {
    /// Highest epoch promised. Lower epochs are fenced.
    pub epoch: Epoch,
    /// The node that has this replica's vote in `epoch`.
    pub leader: Option<NodeId>,
    /// Whether the replica still has all its votes and acked blocks. `Blank` means that there is no
    /// checkpoint, and is never saved.
    pub history: ReplicaHistory,
}

/// Identifies a save. Tokens count up from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SaveToken(pub u64);

/// Something to be done for the protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send a frame without payload.
    Send {
        /// On which connection.
        connection: ConnectionId,
        /// The whole frame: it has no payload.
        body: Body,
    },
    /// Load and send a run of blocks. Then call `run_sent`, even if nothing was sent.
    SendRun(SendRun),
    /// Load a run of blocks for an opening leader, or for a member's repair, and send it.
    ServeFetch(ServeFetch),
    /// Tell a former holder whether the log has this block. If that is not known, say nothing.
    LookUp {
        /// On which connection.
        connection: ConnectionId,
        /// What the former holder has asked.
        question: HasBlock,
    },
    /// Write this promise to both copies of the checkpoint, then call `saved(token)`.
    Save {
        /// Names the save.
        token: SaveToken,
        /// What to remember.
        promise: Promise,
    },
    /// Put this roster into the checkpoint, together with the [`Output::Save`] that follows.
    SaveRoster(Box<Roster>),
    /// Put this table into the checkpoint, then call `held_saved`.
    SaveHeld(Box<HeldTable>),
    /// Remove the doubt from the checkpoint.
    EndDoubt,
    /// Save that the wait after a reboot is over. Nothing waits for the save.
    AcceptBoot,
    /// Delete all blocks and start again at block 0, then call `deleted`.
    Delete {
        /// Whether they go to `salvaged/` first.
        keeps: bool,
    },
    /// Append the empty block that opens `epoch` before any other block, then call `sealed` as
    /// usual. All blocks sealed from now on carry this epoch.
    AppendEpoch {
        /// The epoch that this node has won.
        epoch: Epoch,
    },
    /// Truncate the log before a damaged block that is not known to be committed.
    Truncate {
        /// First block to remove.
        from: BlockNo,
    },
    /// The high watermark rose.
    Committed {
        /// One past the last committed block.
        end: BlockNo,
    },
    /// The block at the high watermark is on its way to a majority, over a slow line.
    CommitNears,
    /// Open a data connection to `peer`; answered by `peer_up` or `dial_failed`.
    Dial {
        /// The member to connect to.
        peer: NodeId,
    },
    /// Send `code` and close the connection, which the replica has already forgotten.
    Close {
        /// The connection to close.
        connection: ConnectionId,
        /// The error code that gives the reason.
        code: Code,
    },
    /// This node no longer leads `epoch`. Answer pending appends with `Unknown`.
    Fenced {
        /// The epoch lost.
        epoch: Epoch,
    },
    /// A follower found a wrong CRC. Drop the copy in memory, so that the resend reads the disk.
    Suspect {
        /// First block of the refused frame.
        block: BlockNo,
    },
    /// Write a log line.
    Notice {
        /// The line's entry in the message catalogue.
        message: Message,
        /// What changed, with names and numbers.
        text: String,
        /// The cause that follows the text.
        trouble: Option<Box<Trouble>>,
    },
}

/// A run of blocks that answers a fetch. It needs no credit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServeFetch {
    /// On which connection.
    pub connection: ConnectionId,
    /// First block. Take whole blocks from here on, at least one.
    pub from: BlockNo,
    /// End of the blocks that may be sent.
    pub end: BlockNo,
    /// Most padded bytes; a first block that is larger goes alone.
    pub max_bytes: u64,
    /// The frame's body; set its `count` and `padded_len`.
    pub head: FetchOk,
}

/// Completes the body of a frame whose payload is the run of blocks with these headers.
pub fn with_run(mut head: Replicate, headers: &[BlockHeader]) -> Replicate {
    head.count = headers.len() as u32;
    head.records = headers.iter().map(|header| header.record_count).sum();
    head.padded_len = headers.iter().map(|h| h.padded_len() as u32).sum();
    head
}

/// What to do with a run of blocks from a peer. The replica itself answers the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Append the run to the log before the next call.
    Write,
    /// Drop the run and truncate the log; then call `truncated`. The sender sends the run again.
    Truncate {
        /// First block to remove.
        from: BlockNo,
    },
    /// As `Truncate`, but remove the whole log and restart it where the sender's log starts.
    Reset {
        /// The new log start.
        start: LogStart,
    },
    /// Give the run to the log to repair damaged blocks, and report the result with `repair_ended`.
    Repair {
        /// The sender's high watermark.
        committed_end: BlockNo,
    },
    /// Drop the run: it is empty or already in the log.
    AckAgain,
    /// Drop the run: it was refused.
    Refuse(Code),
    /// Drop the run: its connection is stale, or it was not requested.
    Ignore,
}

/// What this node is for the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// `started` has not been called.
    Starting,
    /// This node is opening an epoch.
    Opening,
    /// Leader with an open epoch: appends may be taken.
    Leader,
    /// This node follows a leader, or waits for one.
    Follower,
    /// This node does not hold the log.
    Idle,
    /// The log met a disk error.
    Failed,
}

/// A follower's side of its link, for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Following {
    /// `Disconnected` until this node has promised the leader's epoch on the current connection.
    pub status: LinkStatus,
    /// Why, in a few words; empty if nothing is wrong.
    pub cause: String,
    /// The same for programs.
    pub cause_kind: CauseKind,
    /// Time since the leader was last heard; none during recovery.
    pub silence_us: Option<u64>,
}
