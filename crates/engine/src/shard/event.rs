//! The events that the *shell* (runtime or simulator) passes to a log, and the resulting actions.
//!
//! `handle` never fails and never blocks. Events of one connection arrive in socket order; disk
//! operations complete in any order. After a `PeerDown` or a `Close`, the shell silently drops
//! sends to that connection. The log owns every buffer that an event names (see `buffers.rs`).

use crate::replica::Refused;
use crate::star::{NodeView, Peer};
use crate::trouble::Trouble;
use crate::wal::op::{DiskOp, DiskResult};
use millrace_wire::body::{Body, Channel, Tag};
use millrace_wire::code::Code;
use millrace_wire::cursors::ClaimKind;
use millrace_wire::membership::facts::TrimLimits;
use millrace_wire::membership::roster::{ClusterNodes, Group};
use millrace_wire::message::Message;
use millrace_wire::streams::StreamKey;
use millrace_wire::types::{
    BlockNo, BufferId, ConnectionId, Epoch, Level, LogId, NodeId, Offset, ReadLevel, Ticket,
};

/// A client's request: where its answer goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// The client's connection.
    pub connection: ConnectionId,
    /// The request's number on it.
    pub correlation: u64,
}

/// Committed blocks that a client copies, as they are on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlocksWanted {
    /// Where the answer goes.
    pub request: Request,
    /// First block wanted.
    pub first: BlockNo,
    /// Largest payload; one block may be larger.
    pub max_bytes: u32,
}

/// A client's request about cursors, with what the shell knows of the node and the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CursorOrder {
    /// Where the answer goes.
    pub request: Request,
    /// What the client wants.
    pub body: millrace_wire::body::Cursor,
    /// The stamp of a `CursorIf`.
    pub stamp: Option<millrace_wire::cursors::Stamp>,
    /// The kind of a `Claim`, and its worker.
    pub claim: Option<(ClaimKind, u64)>,
    /// Whether the client may add, change and remove marks.
    pub may_mark: bool,
}

/// What a client knows of the earlier attempts of an append.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Attempt {
    /// Nothing. A producer that the log does not know must begin at sequence 0.
    #[default]
    First,
    /// An earlier attempt may be in the log, so a forgotten producer is refused.
    Retry,
    /// The producer knows that the log has forgotten it, and goes on at any sequence.
    Resuming,
}

/// An input from the shell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A client appends a batch. The shell has checked only the frame, not the batch.
    Append {
        /// Where the answer goes.
        request: Request,
        /// When to answer.
        level: Level,
        /// Time after which the answer is `Unknown`.
        timeout_ms: u32,
        /// Where the batch is.
        buffer: BufferId,
        /// Where the batch starts: 0, or `BLOCK_HEADER` to let the buffer become a block as it is.
        start: usize,
        /// The batch's length in bytes, with its header.
        len: usize,
        /// The offset that the batch must get, and the epoch of the record before it, or 0.
        condition: Option<(Offset, Epoch)>,
        /// What to do if the log does not know the batch's producer.
        attempt: Attempt,
    },
    /// A client reads or changes cursors.
    Cursor(Box<CursorOrder>),
    /// A command changes the log's tag, or asks for it.
    Tag(Request, Box<Tag>),
    /// All later requests of this connection mean this stream. Nothing is answered.
    Use(ConnectionId, Box<StreamKey>),
    /// A client reads whole batches from the one that holds `offset` on.
    Read {
        /// Where the answer goes.
        request: Request,
        /// First record wanted.
        offset: Offset,
        /// Largest payload; one batch may be larger.
        max_bytes: u32,
        /// How long to wait if there is nothing yet.
        wait_ms: u32,
        /// How far to read.
        level: ReadLevel,
        /// Epoch of the reader's last batch, which ends at `offset`; 0 if it names none.
        last_epoch: Epoch,
    },
    /// As `Read` at `committed`, but only the leader answers, once a majority has confirmed it.
    ConfirmedRead {
        /// Where the answer goes.
        request: Request,
        /// First record wanted.
        offset: Offset,
        /// Largest payload; one batch may be larger.
        max_bytes: u32,
        /// How long to wait after the confirmation if there is nothing yet.
        wait_ms: u32,
        /// Epoch of the reader's last batch, which ends at `offset`; 0 if it names none.
        last_epoch: Epoch,
    },
    /// A client searches for a record by time.
    Find {
        /// Where the answer goes.
        request: Request,
        /// Microseconds since the Unix epoch.
        timestamp: u64,
    },
    /// A client copies committed blocks.
    Blocks(BlocksWanted),
    /// A client's connection is gone: nothing more is sent to it.
    ClientGone {
        /// The closed connection.
        connection: ConnectionId,
    },
    /// A disk operation ended.
    Disk {
        /// The operation's ticket.
        ticket: Ticket,
        /// What the disk answered.
        result: DiskResult,
    },
    /// A connection with a peer is open and its Hello exchanged. A data connection is dialed by the
    /// leader of the log; a newer one of the same peer and channel replaces the older one.
    PeerUp {
        /// The node at the other end.
        peer: NodeId,
        /// Names the connection in later events and actions.
        connection: ConnectionId,
        /// What it carries.
        channel: Channel,
        /// Whether this node dialed it.
        dialed: bool,
    },
    /// A peer connection is gone.
    PeerDown {
        /// The closed connection.
        connection: ConnectionId,
    },
    /// A data connection asked for with [`Action::Dial`] could not be opened.
    DialFailed {
        /// The node at the other end.
        peer: NodeId,
        /// The peer's reason, if it refused the connection.
        why: Option<Refused>,
    },
    /// This node refused a peer's connection, or the peer refused this node's.
    PeerRefused {
        /// The node at the other end.
        peer: NodeId,
        /// The reason for the refusal.
        why: Refused,
    },
    /// A star connection is open. `Frame`, `Sent` and `PeerDown` apply to it too.
    StarUp {
        /// The node at the other end.
        peer: Peer,
        /// Names the connection in later events and actions.
        connection: ConnectionId,
        /// Whether this node dialed it.
        dialed: bool,
    },
    /// An [`Action::DialStar`] failed.
    StarDialFailed {
        /// The node that was dialed.
        peer: Peer,
        /// The peer's reason, if it refused the connection.
        why: Option<Refused>,
    },
    /// The star state that all logs of this node share has changed.
    NodeView(NodeView),
    /// A frame from a peer.
    Frame {
        /// On which connection.
        connection: ConnectionId,
        /// The decoded body; the shell has checked its CRC.
        body: Body,
        /// The payload's buffer and length. Blocks are zero-padded to multiples of 4096 bytes.
        payload: Option<(BufferId, usize)>,
    },
    /// More bytes of a peer's frame have arrived, but not all. The shell sends this at intervals.
    Receiving {
        /// On which connection.
        connection: ConnectionId,
    },
    /// The payload of an [`Action::Send`] or [`Action::Reply`] was sent, or dropped on disconnect.
    Sent {
        /// On which connection.
        connection: ConnectionId,
        /// Bytes of its parts.
        bytes: usize,
    },
    /// The time from `poll_timeout` has come. Extra timer events are harmless.
    Timer,
    /// An operator pauses (`true`) or resumes the link to `peer`.
    PauseLink {
        /// The node at the other end.
        peer: NodeId,
        /// Whether to pause.
        pause: bool,
    },
    /// An operator asks to retry all repairs now.
    Scrub {
        /// Whether to scrub the whole log as well.
        read: bool,
    },
    /// An operator asks for a handover of the leadership. No append fails because of it.
    Promote {
        /// The new leader.
        to: NodeId,
    },
    /// The member list has these nodes. This comes before any frame that relies on it.
    ClusterNodes(ClusterNodes),
    /// The log trims by these limits from now on, instead of the configured ones.
    TrimLimits(TrimLimits),
    /// Whether the log packs its sealed segments from now on.
    Pack(bool),
    /// The cluster has switched on these formats.
    Finalized(millrace_wire::capability::Capabilities),
    /// The core has not run for a while, until now.
    Stalled {
        /// For how long.
        lasted_us: u64,
    },
    /// An operator wants the log on these nodes. Only the leader of an open epoch acts on it.
    Move(Group),
    /// An order of `millrace recover`. A log that is busy, or has a leader, ignores it.
    Adopt(Box<crate::recover::Adoption>),
    /// Sets this log's share of the node's catch-up rate.
    CatchUp {
        /// Bytes per second; 0 for no limit.
        bytes_per_s: u64,
    },
    /// The shell could not get a buffer, for example to receive a run: release cached blocks.
    MemoryShort {
        /// How many bytes of buffers the log should release.
        bytes: usize,
    },
    /// Stop cleanly: refuse appends, finish writes, save the checkpoint, emit [`Action::Stopped`].
    Stop,
}

impl Event {
    /// The client's request, if the event is one.
    pub fn request(&self) -> Option<Request> {
        match self {
            Event::Append { request, .. }
            | Event::Read { request, .. }
            | Event::ConfirmedRead { request, .. }
            | Event::Find { request, .. }
            | Event::Tag(request, _) => Some(*request),
            Event::Blocks(wanted) => Some(wanted.request),
            Event::Cursor(order) => Some(order.request),
            _ => None,
        }
    }
}

/// A part of a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// Where it is.
    pub buffer: BufferId,
    /// Where the part starts in the buffer, bytes.
    pub start: usize,
    /// The part's length in bytes.
    pub len: usize,
}

/// A task for the shell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Carry out a disk operation; answer with [`Event::Disk`].
    Disk(DiskOp),
    /// Send a frame to a peer, with the concatenated parts as its payload. The shell holds their
    /// buffers until they are sent; answer with [`Event::Sent`] if there are parts.
    Send {
        /// On which connection.
        connection: ConnectionId,
        /// The frame's body, which the shell encodes.
        body: Body,
        /// The payload: these parts in order, without gaps.
        parts: Vec<Part>,
    },
    /// Answer a client. If the reply has a payload part, the shell holds its buffer until it is
    /// sent, then reports [`Event::Sent`]. A `Progress` body leaves the request unanswered.
    Reply {
        /// The request that this answers.
        request: Request,
        /// The frame's body, which the shell encodes.
        body: Body,
        /// The payload, if the answer has one.
        part: Option<Part>,
    },
    /// Open a data connection to `peer` for this log; answer with `PeerUp` or `DialFailed`.
    Dial {
        /// The node at the other end.
        peer: NodeId,
    },
    /// Open a star connection for this log; answer with `StarUp` or `StarDialFailed`.
    DialStar {
        /// The node to dial.
        peer: Peer,
        /// The address to dial; none for a node of this cluster, which the shell knows.
        address: Option<String>,
    },
    /// Send `code` on a peer connection and close it. No `PeerDown` follows.
    Close {
        /// The connection to close.
        connection: ConnectionId,
        /// The reason given to the peer.
        code: Code,
    },
    /// Give a buffer back once no operation holds it.
    Release(BufferId),
    /// Write a log line.
    Log(Notice),
    /// The log has stopped cleanly.
    Stopped,
}

/// A log line about a state change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// Which entry of the catalogue.
    pub message: Message,
    /// The log that it is about.
    pub log: LogId,
    /// What changed, with names and numbers.
    pub text: String,
    /// The cause that follows the text.
    pub trouble: Option<Box<Trouble>>,
}
