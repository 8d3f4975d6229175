//! The typed bodies of all frames.
//!
//! | number | frame | direction | answered by | payload |
//! |---|---|---|---|---|
//! | 0x01 | Hello | dialing node -> node | HelloOk, Error | |
//! | 0x02 | HelloOk | node -> dialing node | | |
//! | 0x03 | Where | leader -> replica | Position, Nack | |
//! | 0x04 | Position | replica -> leader | | |
//! | 0x05 | Replicate | leader -> replica | ReplicateOk, Nack | run of blocks |
//! | 0x06 | ReplicateOk | replica -> leader | | |
//! | 0x07 | Nack | replica -> leader, asked member -> asking one | | |
//! | 0x08 | Limits | replica -> leader | | |
//! | 0x09 | Pause | replica -> leader | | |
//! | 0x0A | Resume | replica -> leader | | |
//! | 0x0B | Fetch | opening leader -> replica, member -> member to repair | FetchOk, Nack | |
//! | 0x0C | FetchOk | answers to Fetch, back | | run of blocks |
//! | 0x0D | Ping | leader -> replica, control connection | Pong | |
//! | 0x0E | Pong | replica -> leader, control connection | | |
//! | 0x0F | Sealed | leader -> replica, control connection | | |
//! | 0x10 | Metadata | client -> node | MetadataOk, Error | |
//! | 0x11 | MetadataOk | node -> client | | opt-in capabilities, if any |
//! | 0x12 | Append | client -> node | AppendOk, Error | one batch |
//! | 0x13 | AppendOk | node -> client | | |
//! | 0x14 | Read | client -> node | ReadOk, StreamReadOk, Error | |
//! | 0x15 | ReadOk | node -> client | | whole batches |
//! | 0x16 | Find | client -> node | FindOk, Error | |
//! | 0x17 | FindOk | node -> client | | |
//! | 0x18 | Status | client -> node | StatusOk, Error | |
//! | 0x19 | StatusOk | node -> client | | JSON |
//! | 0x1A | Blocks | client -> node | BlocksOk, Error | |
//! | 0x1B | BlocksOk | node -> client | | blocks as on the disk |
//! | 0x1C | Star | client -> node | StarOk, Error | |
//! | 0x1D | StarOk | node -> client | | |
//! | 0x1E | Token | client -> node | | |
//! | 0x1F | Error | any -> any | | |
//! | 0x20 | Challenge | node -> dialing node | Proof, Error | |
//! | 0x21 | Proof | dialing node -> node | ProofOk, Error | |
//! | 0x22 | ProofOk | node -> dialing node | | |
//! | 0x23 | Trusted | dialing node -> node | | |
//! | 0x24 | Disks | node <-> node, before any frame about a log | Disks, Error | |
//! | 0x25 | Progress | client <-> node | | |
//! | 0x30 | TakeOver | leader -> replica | | |
//! | 0x31 | Stopped | leader -> replica, control connection | | |
//! | 0x32 | Pulse | node <-> node, control connection | | |
//! | 0x33 | Rest | leader -> replica, control connection, after a Ping | | |
//! | 0x34 | Roster | node <-> node, in a cluster with a layout | | |
//! | 0x35 | Doubt | replica -> leader, before a Position | | |
//! | 0x36 | Marked | leader -> replica, before any block | | |
//! | 0x37 | HasBlock | former holder -> leader, control connection | HasBlockOk | |
//! | 0x38 | HasBlockOk | leader -> former holder, control connection | | |
//! | 0x39 | Held | leader -> replica; voter -> candidate, before a Position | HeldOk | |
//! | 0x3A | HeldOk | replica -> leader | | |
//! | 0x40 | Watch | dialing node -> node, star connection | Report | |
//! | 0x41 | Report | node -> dialing node, star connection | | |
//! | 0x42 | Reign | leader -> replica, before Where | | |
//! | 0x50 | AppendIf | client -> node | AppendOk, Error | one batch |
//! | 0x51 | Cursor | client -> node | CursorOk, Error | |
//! | 0x52 | CursorOk | node -> client | | |
//! | 0x53 | CursorIf | client -> node | CursorOk, Error | |
//! | 0x54 | Tag | client -> node | TagOk, Error | |
//! | 0x55 | TagOk | node -> client | | |
//! | 0x56 | Claim | client -> node | ClaimOk, CursorOk, Error | |
//! | 0x57 | ClaimOk | node -> client | | |
//! | 0x58 | Use | client -> node | | |
//! | 0x59 | StreamReadOk | node -> client | | whole batches |
//! | 0x60 | GrantsOffer | node -> node | GrantsWanted | |
//! | 0x61 | GrantsWanted | node -> node | Grants | |
//! | 0x62 | Grants | node -> node | | |
//! | 0x63 | Tokens | client -> node | TokensOk, Error | |
//! | 0x64 | TokensOk | node -> client | | JSON |
//! | 0x65 | NewSecret | part of a node -> node | TokensOk, Error | |
//! | 0x66 | Logs | node -> node | | |
//! | 0x67 | MoreLogs | client -> node | MetadataOk, Error | |
//!
//! Fields are encoded in the order listed below, little-endian and without gaps. A string or list
//! starts with its length as a u16. A payload of consecutive blocks (a run) holds `used_len` bytes
//! of each block. The receiver places each block at a multiple of 4096 and zeroes the padding. Log
//! positions are block numbers unless their type is `Offset`. Every end is exclusive.

use super::cursors;
use super::field::{Field, struct_fields};
use super::frame;
use super::grants::Grant;
use super::streams;
use super::topology::{Topology, Version};
use crate::limits::FRAME_HEADER;
use crate::membership::list::ListedDisk;
use crate::types::{BlockNo, Epoch, LogId, NodeId, Offset, OriginId};

/// Version of the protocol, exchanged in Hello and Metadata. Nodes with different numbers refuse
/// each other. To allow rolling upgrades, consecutive releases keep this number and differ only in
/// capabilities (`capability.rs`).
pub const PROTOCOL: u16 = 4;

/// A step of a change of the secret; see `trust.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretStep {
    /// Accept the new secret too.
    Accept,
    /// Prove with the new secret, and still accept the old one.
    Use,
    /// Refuse the old secret.
    Retire,
}

/// The `level` of a `Read` that a majority confirms.
pub const CONFIRMED: u8 = 3;

/// Added to the `level` of an append with sequence 0 that may be in the log already. A log that may
/// have forgotten the producer then answers `UnknownProducer`.
pub const RETRY: u8 = 0x80;

/// Added to the `level` of an append whose producer may go on at any sequence, if the log does not
/// know that producer.
pub const RESUMING: u8 = 0x40;

/// Flow-control credit that a receiver grants for one link. The limits are totals since the
/// connection opened, not increments, and never decrease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CreditLimits {
    /// Total records that the sender may send on this connection.
    pub records: u64,
    /// Total bytes that the sender may send on this connection, with blocks padded to 4096.
    pub bytes: u64,
}

/// What a connection between nodes carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channel {
    /// Blocks and acks of one shard.
    Data,
    /// Heartbeats and votes of one core.
    Control,
    /// Reports and mirrored blocks of one log, between any two nodes of a star.
    Star,
}

/// Why a replica asked for a pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseReason {
    /// A run has waited too long for the follower's disk.
    SlowDisk,
    /// It has too much to do.
    HighLoad,
    /// An operator asked.
    Manual,
}

/// Whether a replica still has its votes and acknowledged blocks, as reported in its Position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaHistory {
    /// The replica has everything that it promised or acknowledged.
    Whole,
    /// The replica has or may have lost data or promises.
    Lost,
    /// There is no valid checkpoint and no segment: a new or a replaced disk.
    Blank,
}

/// A node of a cluster, and where clients reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    /// The node.
    pub node: NodeId,
    /// Host and base port, `host:port`.
    pub address: String,
    /// Cores it listens with: shard `s` is at `port + s % cores`; 0 if not known.
    pub cores: u16,
}

/// The received bytes are not a valid body for the frame's type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BodyError;

macro_rules! frames {
    ($($(#[$doc:meta])* $name:ident $number:literal {
        $($(#[$field_doc:meta])* $field:ident: $ty:ty,)*
    })*) => {
        $(
            $(#[$doc])*
            #[derive(Clone, Debug, PartialEq, Eq)]
            pub struct $name {
                $($(#[$field_doc])* pub $field: $ty,)*
            }
        )*

        /// A frame's typed body.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Body {
            $(#[doc = concat!("See [`", stringify!($name), "`].")] $name($name),)*
        }

        $(
            impl $name {
                fn take_fields(_from: &mut &[u8]) -> Result<$name, BodyError> {
                    Ok($name { $($field: Field::take(_from)?,)* })
                }
            }

            impl From<$name> for Body {
                fn from(body: $name) -> Body {
                    Body::$name(body)
                }
            }
        )*

        /// Number and name of every type of frame.
        pub const TYPES: &[(u8, &str)] = &[$(($number, stringify!($name)),)*];

        impl Body {
            /// The number of the frame's type.
            pub fn kind(&self) -> u8 {
                match self { $(Body::$name(_) => $number,)* }
            }

            /// The name of the frame's type.
            pub fn name(&self) -> &'static str {
                match self { $(Body::$name(_) => stringify!($name),)* }
            }

            /// Reads the typed body of a frame of type `kind`; none if no frame has that number.
            pub fn decode(kind: u8, mut bytes: &[u8]) -> Option<Result<Body, BodyError>> {
                let from = &mut bytes;
                let body: Result<Body, BodyError> = match kind {
                    $($number => $name::take_fields(from).map(Body::$name),)*
                    _ => return None,
                };
                Some(if bytes.is_empty() { body } else { Err(BodyError) })
            }

            fn put_fields(&self, out: &mut Vec<u8>) {
                match self {
                    $(Body::$name(body) => {
                        let _ = &body;
                        $(body.$field.put(out);)*
                    })*
                }
            }
        }
    };
}

struct_fields! {
    ReadOk { next, high_watermark, log_start, last_epoch }
}

impl Field for Cursor {
    fn put(&self, out: &mut Vec<u8>) {
        Body::Cursor(self.clone()).put_fields(out);
    }

    fn take(from: &mut &[u8]) -> Result<Cursor, BodyError> {
        Cursor::take_fields(from)
    }
}

impl Body {
    /// Header and typed body of a frame whose payload of `payload_len` bytes follows. Panics on a
    /// body above `FRAME_BODY` or a payload above `FRAME_PAYLOAD`.
    pub fn encode(&self, correlation: u64, log: LogId, payload_len: usize) -> Vec<u8> {
        let mut out = Vec::with_capacity(4 * FRAME_HEADER);
        self.encode_to(&mut out, correlation, log, payload_len);
        out
    }

    /// Appends the bytes of [`Body::encode`] to `out`.
    pub fn encode_to(&self, out: &mut Vec<u8>, correlation: u64, log: LogId, payload_len: usize) {
        let start = out.len();
        out.extend_from_slice(&[0; FRAME_HEADER]);
        self.put_fields(out);
        frame::write_header(
            &mut out[start..],
            self.kind(),
            correlation,
            log,
            payload_len,
        );
    }
}

frames! {
    /// First frame of a connection between nodes. For a data connection, the frame header names the
    /// log that the connection carries.
    Hello 0x01 {
        /// Version of the protocol.
        protocol: u16,
        /// Id of the sender's cluster.
        cluster: OriginId,
        /// The sender.
        node: NodeId,
        /// The intended receiver.
        target: NodeId,
        /// What the connection will carry.
        channel: Channel,
        /// Cores of the sender.
        cores: u16,
        /// The sender's core that opened the connection. A control connection serves the logs that
        /// this core and the receiving core both own.
        core: u16,
        /// CRC over the settings that all nodes must share: shards, limits, node list.
        fingerprint: u32,
        /// The sender's capabilities (`capability.rs`); bit 0: it has a secret (`trust.rs`).
        capabilities: u64,
    }
    /// Accepts a Hello.
    HelloOk 0x02 {
        /// Version of the protocol.
        protocol: u16,
        /// The receiver of the Hello.
        node: NodeId,
        /// Cores the receiver listens with.
        cores: u16,
        /// The receiver's capabilities (`capability.rs`).
        capabilities: u64,
    }
    /// Asks for a replica's position. If `epoch` is above every epoch that the replica has
    /// promised, it also asks for a *promise*: to refuse lower epochs from now on.
    Where 0x03 {
        /// Epoch of the candidate or leader; 0 asks only for the position.
        epoch: Epoch,
        /// The leader's log end.
        log_end: BlockNo,
        /// 1: the log is new, because every configured node reported a blank replica.
        founding: u8,
        /// Epoch of the leader's last block; 0 if it holds none. A replica votes only for a log at
        /// least as up to date as its own.
        last_epoch: Epoch,
        /// A majority has already promised the epoch to this leader, so this is not a vote request.
        won: u8,
    }
    /// Answers a Where with the state of the replica's log.
    Position 0x04 {
        /// Highest epoch promised.
        promised: Epoch,
        /// Epoch of its last block; 0 if it holds none.
        last_epoch: Epoch,
        /// `header_crc` of its last block; 0 if it holds none or does not know it.
        last_crc: u32,
        /// First block it does not hold.
        next: BlockNo,
        /// First block that is not durable.
        durable_end: BlockNo,
        /// The sender's high watermark: it knows the blocks below to be committed.
        committed_end: BlockNo,
        /// The first block that the sender has not trimmed.
        log_start: BlockNo,
        /// Whether it may have lost votes or acknowledged blocks.
        history: ReplicaHistory,
        /// It leads, or hears a leader other than the asking node: no election is due.
        hears_leader: u8,
        /// Credit it grants on this connection.
        limits: CreditLimits,
    }
    /// Blocks to be written verbatim. An empty frame probes whether `first` continues the log.
    Replicate 0x05 {
        /// Epoch of the sending leader.
        epoch: Epoch,
        /// First block of the run.
        first: BlockNo,
        /// Epoch of the block before it; 0 if there is none.
        prev_epoch: Epoch,
        /// `header_crc` of the block before it; 0 if there is none or the sender does not know it.
        prev_crc: u32,
        /// The leader's high watermark.
        committed_end: BlockNo,
        /// The leader's log start: what lies below may be trimmed.
        log_start: BlockNo,
        /// Blocks in the payload.
        count: u32,
        /// Records in the blocks.
        records: u32,
        /// Bytes of the blocks as padded.
        padded_len: u32,
    }
    /// Acknowledges that the blocks below `durable_end` are durable on the replica, and verified to
    /// match the log of this epoch's leader.
    ReplicateOk 0x06 {
        /// Epoch the replica follows.
        epoch: Epoch,
        /// First block that is not durable or not verified.
        durable_end: BlockNo,
        /// The record offset at `durable_end`; 0 if the replica no longer knows it.
        durable_offset: Offset,
        /// Whether the replica may have lost data. If so, its ack counts towards no majority.
        history: ReplicaHistory,
        /// Credit it grants on this connection.
        limits: CreditLimits,
    }
    /// Refuses a Replicate, a Where or a Fetch. The connection stays open.
    Nack 0x07 {
        /// Number of the code.
        code: u16,
        /// First block of the refused frame.
        first: BlockNo,
        /// First block the replica does not hold.
        next: BlockNo,
        /// Highest epoch the replica promised.
        promised: Epoch,
        /// Epoch of the block before `next`; 0 if there is none.
        hint_epoch: Epoch,
        /// First block of that epoch.
        hint_first: BlockNo,
        /// Credit it grants on this connection.
        limits: CreditLimits,
    }
    /// Credit granted outside an ack.
    Limits 0x08 {
        /// The new limits.
        limits: CreditLimits,
    }
    /// Stops granting credit and gives the reason.
    Pause 0x09 {
        /// Why the follower wants no blocks for now.
        reason: PauseReason,
    }
    /// Ends a pause. Harmless if the link is not paused.
    Resume 0x0A {
        /// First block wanted.
        next: BlockNo,
    }
    /// Requests blocks. A new leader fetches blocks that it lacks before it opens its epoch. To
    /// repair its own damaged blocks, a leader fetches from a peer and a follower from its leader.
    Fetch 0x0B {
        /// Epoch that the leader is opening; for a repair, the sender's promised epoch.
        epoch: Epoch,
        /// First block wanted.
        first: BlockNo,
        /// Epoch of the block before it in the asker's log; 0 if there is none.
        prev_epoch: Epoch,
        /// Most bytes to return, with blocks padded to 4096.
        max_bytes: u32,
    }
    /// Blocks asked for with Fetch.
    FetchOk 0x0C {
        /// The epoch of the Fetch.
        epoch: Epoch,
        /// First block of the run.
        first: BlockNo,
        /// Epoch of the block before it; 0 if there is none.
        prev_epoch: Epoch,
        /// The sender's high watermark.
        committed_end: BlockNo,
        /// Blocks in the payload; 0 if the sender holds none from `first` on.
        count: u32,
        /// Bytes of the blocks as padded.
        padded_len: u32,
    }
    /// A leader's heartbeat for one log.
    Ping 0x0D {
        /// Epoch of the leader.
        epoch: Epoch,
        /// The sender's high watermark: it knows the blocks below to be committed.
        committed_end: BlockNo,
        /// The first block that the sender has not trimmed.
        log_start: BlockNo,
        /// The end of the leader's sealed blocks, durable or not.
        log_end: BlockNo,
        /// The leader's clock, which the `Pong` returns unchanged.
        sent_at_us: u64,
    }
    /// Answers a Ping.
    Pong 0x0E {
        /// Highest epoch promised.
        promised: Epoch,
        /// As in ReplicateOk.
        durable_end: BlockNo,
        /// From the Ping.
        sent_at_us: u64,
    }
    /// Bytes that the leader has sealed, sent with heartbeats (capability `sealed_bytes`). They
    /// give the log's growth rate, which a lagging follower must exceed to catch up.
    Sealed 0x0F {
        /// Epoch of the leader.
        epoch: Epoch,
        /// Bytes of the blocks that it sealed since its start, as padded to 4096.
        bytes: u64,
    }
    /// First frame of a client's connection: asks for the nodes and each shard's leader.
    Metadata 0x10 {
        /// Version of the protocol.
        protocol: u16,
    }
    /// A cluster's nodes, shards, leaders and limits. Answers a Metadata.
    MetadataOk 0x11 {
        /// Version of the protocol.
        protocol: u16,
        /// The answering node.
        node: NodeId,
        /// Id of its cluster.
        cluster: OriginId,
        /// Number of the default ack level.
        default_level: u8,
        /// Largest batch, header included.
        max_batch_bytes: u32,
        /// Records of a batch at most.
        max_batch_records: u32,
        /// The cluster's nodes.
        nodes: Vec<NodeAddress>,
        /// Each shard's leader as known to this node; 0 if unknown. In a mesh, where a shard has
        /// one log per node, the entry is for this node's own log. A secondary cluster of a star
        /// has no leaders: each node names itself, with epoch 0, so that readers stay on that node.
        leaders: Vec<NodeId>,
        /// Each leader's open epoch as known to this node; 0 if it accepts no appends yet.
        epochs: Vec<Epoch>,
        /// Origin of the logs to which this node's clients append.
        origin: OriginId,
        /// Origins of all logs that this node holds. Each shard has one log per origin.
        origins: Vec<OriginId>,
        /// Number of the default read level.
        default_read_level: u8,
    }
    /// Append the batch in the payload to the log in the frame's header.
    Append 0x12 {
        /// Number of the ack level.
        level: u8,
        /// If the ack level is not reached within this time, the answer is the error `Unknown`.
        timeout_ms: u32,
    }
    /// The batch is in the log and has reached the requested ack level.
    AppendOk 0x13 {
        /// Offset of its first record.
        base_offset: Offset,
        /// Block it is in.
        block: BlockNo,
        /// Epoch that accepted it.
        epoch: Epoch,
    }
    /// Reads whole batches, starting with the batch that holds `offset`.
    Read 0x14 {
        /// First record wanted.
        offset: Offset,
        /// Largest payload; one batch may be larger.
        max_bytes: u32,
        /// How long to wait if there is nothing yet.
        wait_ms: u32,
        /// Number of the read level, or [`CONFIRMED`].
        level: u8,
        /// Epoch of the reader's last batch, the one that ends at `offset`; 0 if it names none. If
        /// that batch is no longer in the log the answer is `Truncated`.
        last_epoch: Epoch,
    }
    /// Batches; the first one holds the offset asked for.
    ReadOk 0x15 {
        /// Offset after the last record in the payload.
        next: Offset,
        /// Offset after the last committed record.
        high_watermark: Offset,
        /// First offset kept.
        log_start: Offset,
        /// Epoch of the payload's last batch. Together with `next` it identifies that batch.
        last_epoch: Epoch,
    }
    /// Which offset has this record time?
    Find 0x16 {
        /// Microseconds since the Unix epoch.
        timestamp: u64,
    }
    /// Answers a Find with the first batch that has a record at or after the requested time.
    FindOk 0x17 {
        /// The batch's first offset, or the log's end if there is no such batch.
        offset: Offset,
    }
    /// The node's status, as JSON.
    Status 0x18 {}
    /// Answers a Status; the JSON is the payload.
    StatusOk 0x19 {}
    /// Copy committed blocks as they are on the disk, from `first` on: for backups.
    Blocks 0x1A {
        /// First block wanted.
        first: BlockNo,
        /// Largest payload; one block may be larger.
        max_bytes: u32,
    }
    /// Consecutive committed blocks, each padded to 4096 bytes. The payload is empty if `first` is
    /// below the log start or not committed yet.
    BlocksOk 0x1B {
        /// The node's high watermark.
        committed_end: BlockNo,
        /// First block that the log keeps.
        log_start: BlockNo,
        /// Offset of its first record.
        start_offset: Offset,
        /// Epoch of the block before it; 0 if there is none.
        prev_epoch: Epoch,
        /// `header_crc` of the block before it; 0 if there is none.
        prev_crc: u32,
    }
    /// Asks for the clusters of the node's star.
    Star 0x1C {}
    /// Answers a Star.
    StarOk 0x1D {
        /// The newest topology that any log of the node knows; none without a star.
        topology: Option<Topology>,
    }
    /// Says who the client is. A wrong token is refused with the next request.
    Token 0x1E {
        /// As `millrace token new` printed it.
        token: String,
    }
    /// A refusal.
    Error 0x1F {
        /// Number of the code.
        code: u16,
        /// A number whose meaning depends on the code, such as a leader, a port or a limit.
        detail: u64,
        /// A second number where the code has two.
        detail_two: u64,
    }
    /// A node that has a secret answers a Hello with this frame, to ask for proof of the secret.
    /// `trust.rs` shows the exchange.
    Challenge 0x20 {
        /// The accepting node's nonce.
        nonce: [u8; 32],
    }
    /// The dialing node's answer.
    Proof 0x21 {
        /// The dialing node's nonce.
        nonce: [u8; 32],
        /// Made with the secret over both nonces and the Hello.
        proof: [u8; 32],
    }
    /// The accepting node's own proof.
    ProofOk 0x22 {
        /// Computed with the secret over the same input, with a different label.
        proof: [u8; 32],
    }
    /// The dialing node accepts the ProofOk and the HelloOk. Later frames are trusted.
    Trusted 0x23 {}
    /// The sender's disk and the disks that it accepts for other nodes (capability `disk_numbers`).
    /// Both sides resend it until they agree: see `membership/list.rs`.
    Disks 0x24 {
        /// Number of the sender's disk.
        disk: u64,
        /// 1: the disk is blank. 2: also, `--new-member` says that the old one is lost.
        is_new: u8,
        /// 1: an operator ordered that this disk replace the sender's previously accepted disk.
        replaces: u8,
        /// The node's address after the replacement.
        address: String,
        /// Number of the sender's cluster; 0 if it has no list of members yet.
        cluster: u64,
        /// The members of the cluster.
        members: Vec<ListedDisk>,
        /// The rest of the member list.
        extras: crate::membership::layout::Extras,
    }
    /// A transfer is slow but moves, so its sender should keep waiting. A node sends this only to a
    /// client that has sent one.
    Progress 0x25 {}
    /// Tells the receiver to open the next epoch immediately. The leader has paused appends, and
    /// the receiver has all its blocks.
    TakeOver 0x30 {
        /// Epoch of the leader.
        epoch: Epoch,
    }
    /// Whether the leader has stopped replicating to this replica (capability `stopped_links`).
    /// Sent with heartbeats while stopped, and a few times after resuming.
    Stopped 0x31 {
        /// Epoch of the leader.
        epoch: Epoch,
        /// 0: replicating. 1: an operator paused the link. 2: the logs differ. 3, from a
        /// candidate too: the replica has forgotten a vote, or the blocks below `block`.
        why: u8,
        /// The block at which they differ.
        block: BlockNo,
    }
    /// The heartbeat of a core, for all its resting logs (capability `pulses`).
    Pulse 0x32 {}
    /// The log is idle. Until the next Ping on this connection, and for at most five seconds,
    /// pulses count as the leader's heartbeats. Sent only to a node that sends pulses.
    Rest 0x33 {
        /// Epoch of the leader.
        epoch: Epoch,
    }
    /// What the sender's checkpoint holds. It is sent on each new control connection, after each
    /// save, and before `Where` and `Position`.
    Roster 0x34 {
        /// None if the sender has saved no roster.
        saved: Option<crate::membership::roster::Roster>,
        /// Highest epoch that the sender has promised.
        promised: Epoch,
        /// Whether the sender has its whole history.
        history: ReplicaHistory,
    }
    /// What a vote must be weighed against after a crash (capability `doubts`). It belongs to the
    /// next `Position`. A replica sends it only if a field is not 0.
    Doubt 0x35 {
        /// Epoch of the replica's doubt (`doubt.rs`).
        epoch: Epoch,
        /// End of the doubt; 0 if there is none.
        end: BlockNo,
        /// The erased blocks below it were committed.
        committed_end: BlockNo,
        /// The last epoch that the replica knows it has led; 0 for none.
        led: Epoch,
        /// 1: the replica was not stopped cleanly, and has neither caught up nor led since.
        crashed: u8,
    }
    /// An election after a crash went on without a voter (capability `marked_epochs`). The replica
    /// keeps the records of earlier epochs that it must truncate.
    Marked 0x36 {
        /// The highest epoch that began that way, as far as the leader knows.
        epoch: Epoch,
    }
    /// A node asks this before it deletes its copy (capability `copy_checks`).
    HasBlock 0x37 {
        /// The newest block of the copy that must not be lost.
        block: BlockNo,
        /// That block's header CRC, which also covers all earlier blocks.
        header_crc: u32,
    }
    /// The answer of a leader that has committed in its epoch. Any other node sends none.
    HasBlockOk 0x38 {
        /// As in the question.
        block: BlockNo,
        /// As in the question.
        header_crc: u32,
        /// The leader's log has that block, or has been trimmed past it.
        is_held: bool,
    }
    /// Changes of cursors that no committed block holds (capability `held_commits`).
    Held 0x39 {
        /// The sender's newest table.
        table: crate::held::HeldTable,
    }
    /// A replica has saved its leader's table.
    HeldOk 0x3A {
        /// Which table.
        stamp: crate::held::HeldStamp,
        /// False if a topology leaves no room for it in the checkpoint.
        is_stored: bool,
    }
    /// The heartbeat of a star connection.
    Watch 0x40 {
        /// Version of the sender's topology; 0 if it has none.
        version: Version,
        /// The epoch in which that topology was written to the log; 0 if it is not written yet.
        epoch: Epoch,
    }
    /// The state of a log on a node of a star. It answers a Watch, or announces a change.
    Report 0x41 {
        /// The sender's cluster.
        cluster: OriginId,
        /// The sender.
        node: NodeId,
        /// The topology version that last changed the primary, as known to the sender.
        reign: Version,
        /// The epoch that it leads; 0 if it does not lead.
        leads: Epoch,
        /// Whether the sender is a replica in the primary cluster, not a mirror in a secondary.
        member: bool,
        /// Whether its committed blocks are known to be the primary's.
        sound: bool,
        /// Whether the leader's new blocks reach it.
        fed: bool,
        /// Whether the sender has caught up with the node that it currently copies from.
        level: bool,
        /// The first block that the sender has not trimmed.
        log_start: BlockNo,
        /// Offset of its first record.
        start_offset: Offset,
        /// The sender's high watermark: it knows the blocks below to be committed.
        committed_end: BlockNo,
        /// Offset after its last committed record.
        committed_offset: Offset,
        /// Padded bytes that it has written since its process started.
        bytes: u64,
        /// The sender's topology, if that is newer than the receiver's.
        topology: Option<Topology>,
    }
    /// Precedes Where on a data connection, once the primary of a star has changed. A *reign* lasts
    /// from one change of the primary to the next. A replica votes for and follows only nodes that
    /// are in the same reign as itself.
    Reign 0x42 {
        /// The version that made the sender's cluster the primary.
        reign: Version,
    }
    /// Like Append, but only if the batch's first record gets `offset`.
    AppendIf 0x50 {
        /// Number of the lowest ack level. The leader raises it to the cluster's default.
        level: u8,
        /// As in Append.
        timeout_ms: u32,
        /// The offset that the first record must get.
        offset: Offset,
        /// The epoch that the record before it must have; 0 for any.
        epoch: Epoch,
    }
    /// Reads or changes the cursors of the log in the frame's header.
    Cursor 0x51 {
        /// What to do.
        operation: cursors::Operation,
        /// Which cursor; none for a list.
        name: Option<cursors::Name>,
        /// Where the cursor is to stand.
        position: cursors::Position,
        /// The next record to read, if `position` says so.
        offset: Offset,
        /// Epoch of the record before it; 0 lets the leader fill it in.
        epoch: Epoch,
        /// The reader's random id, to open and to commit.
        holder: u64,
        /// Whether `trim_after_s` counts.
        marking: cursors::Marking,
        /// The new mark; none removes it.
        trim_after_s: Option<u32>,
        /// As in Append.
        timeout_ms: u32,
    }
    /// The cursors are as durable as records at the cluster's default ack level.
    CursorOk 0x52 {
        /// Offset of the log's first record.
        log_start: Offset,
        /// Offset after its last committed record.
        high_watermark: Offset,
        /// The named cursor, or all for a list; none after a deletion.
        entries: Vec<cursors::Entry>,
    }
    /// As `Cursor`, unless the cursor was opened, set or deleted since the stamp.
    CursorIf 0x53 {
        /// From the error `CursorChanged`.
        stamp: cursors::Stamp,
        /// To set a cursor, `holder` is a random id of the request.
        request: Cursor,
    }
    /// Gives a log to a stream, frees it, or asks for its tag.
    Tag 0x54 {
        /// What to do.
        order: Box<streams::TagOrder>,
        /// As in Append.
        timeout_ms: u32,
    }
    /// The log has committed this tag in a new block, also if it refused the order.
    TagOk 0x55 {
        /// Whether the order was carried out.
        is_accepted: bool,
        /// The leader's epoch.
        epoch: Epoch,
        /// The tag.
        tag: Box<streams::Tag>,
    }
    /// A request of a group's worker. `CursorOk` answers a take and a release.
    Claim 0x56 {
        /// What to do.
        kind: cursors::ClaimKind,
        /// The worker's random id.
        worker: u64,
        /// An `Open` of the group's cursor. Its `holder` is new for each time that the worker takes
        /// the shard. Its `trim_after_s` asks for a lease of so many seconds.
        request: Cursor,
    }
    /// Answers a worker that attends or leaves.
    ClaimOk 0x57 {
        /// How many workers of the group this leader has heard within the lease.
        workers: u16,
        /// How many of them have a lower id than the caller.
        rank: u16,
        /// Whether the caller holds the cursor.
        holds: bool,
    }
    /// Names the stream of all later requests on this connection. It may be sent once.
    Use 0x58 {
        /// None for a tool that works on logs as they are stored.
        stream: Option<streams::StreamKey>,
    }
    /// A `ReadOk` for the client of a stream. The batches still have the log's offsets and epochs.
    StreamReadOk 0x59 {
        /// Translates them.
        start: streams::StreamStart,
        /// As the client counts.
        answer: ReadOk,
    }
    /// Opens the exchange of grants. From now on, the sender passes on each change.
    GrantsOffer 0x60 {
        /// The SHA-256 of the sender's grants.
        digest: [u8; 32],
    }
    /// The receiver of an offer has other grants, and asks for all.
    GrantsWanted 0x61 {}
    /// Some of the sender's grants and revocations.
    Grants 0x62 {
        /// Empty after the last piece that `GrantsWanted` has asked for.
        entries: Vec<Grant>,
    }
    /// Asks for a node's tokens, after it has stored these entries.
    Tokens 0x63 {
        /// Only a part of a node may send any.
        entries: Vec<Grant>,
    }
    /// Answers a Tokens; the JSON is the payload.
    TokensOk 0x64 {}
    /// Asks for one step of a change of the nodes' secret.
    NewSecret 0x65 {
        /// The step.
        step: SecretStep,
        /// The new secret.
        secret: [u8; 32],
    }
    /// How many logs the sender has. It is sent first, and after each change.
    Logs 0x66 {
        /// Those that run.
        running: u16,
        /// Those that it will have. The receiver adds them too.
        ordered: u16,
        /// The most that it can have.
        most: u16,
        /// The number of the code that says why.
        why: u16,
    }
    /// Orders logs for streams. The answer comes before they run.
    MoreLogs 0x67 {
        /// The order is refused unless the cluster can have so many logs.
        needed: u16,
        /// It gets so many, or as many as it can.
        wanted: u16,
    }
}

#[cfg(test)]
mod tests;
