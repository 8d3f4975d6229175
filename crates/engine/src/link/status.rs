//! The status of a link as operators see it: a state, its cause and its age.
//!
//! [`Report`] remembers the status and decides which changes deserve a log line. It has no effect
//! on what a link sends: see `link.rs` for that.

use super::credit::Account;
use millrace_wire::body::PauseReason;
use millrace_wire::code::Code;
use millrace_wire::message::Message;
use millrace_wire::types::{BlockNo, Buckets, NodeId, Time};

/// Public status of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkStatus {
    /// Data flows, or none is left to send.
    Replicating,
    /// The receiver accepts nothing now: its credit is used up, or it is full.
    WaitingForCredit,
    /// Nothing is sent until the receiver or an operator resumes the link.
    Paused,
    /// No connection, no position known yet, or the receiver refuses this node.
    #[default]
    Disconnected,
}

impl LinkStatus {
    /// Every status.
    pub const ALL: [LinkStatus; 4] = [
        LinkStatus::Replicating,
        LinkStatus::WaitingForCredit,
        LinkStatus::Paused,
        LinkStatus::Disconnected,
    ];

    /// The status as operators see it.
    pub fn name(self) -> &'static str {
        match self {
            LinkStatus::Replicating => "replicating",
            LinkStatus::WaitingForCredit => "waiting_for_credit",
            LinkStatus::Paused => "paused",
            LinkStatus::Disconnected => "disconnected",
        }
    }
}

/// What programs need to know of the cause of a link or a mirror. Its text is only for people.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CauseKind {
    /// An operator paused the link at this node.
    PausedHere,
    /// An operator paused the link at its other end.
    PausedThere,
    /// The follower's disk is full.
    PeerFull,
    /// The other end refused the connection.
    Refused,
    /// The mirror's source has another secret.
    WrongSecret,
    /// The mirror waits for `millrace star rejoin`.
    NeedsRejoin,
    /// Any other cause, or none.
    #[default]
    Other,
}

/// Why a connection was refused: the error code and its details.
pub type Refused = (Code, [u64; 2]);

/// Why a link has its status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Cause {
    /// Nothing is wrong.
    None,
    /// There was no connection yet, or the receiver has not reported its position.
    #[default]
    Connecting,
    /// The connection was lost or could not be opened.
    Lost,
    /// The receiver was silent for `rpc_timeout`.
    Timeout,
    /// The receiver refused the connection or a frame.
    Refused(Refused),
    /// The next block does not fit the credit.
    Credit,
    /// The receiver's disk is full.
    PeerFull,
    /// The receiver is truncating or repairing its log, and grants credit when it is done.
    PeerTruncates,
    /// The receiver asked for a pause.
    Peer(PauseReason),
    /// An operator asked for a pause.
    Operator,
    /// An operator asked this follower's leader for a pause.
    OperatorAtLeader,
    /// This follower has lost its history, and is whole again at this block.
    CatchesUpTo(BlockNo),
    /// The committed logs differ at this block, and possibly before it.
    Diverged(BlockNo),
    /// The next block is damaged in the sender's log.
    Damaged,
    /// A reason that only the protocol on the link knows. It is not an error.
    Protocol(&'static str),
}

impl Cause {
    fn is_error(self) -> bool {
        matches!(
            self,
            Cause::Lost | Cause::Timeout | Cause::Refused(_) | Cause::Diverged(_) | Cause::Damaged
        )
    }

    /// The cause for programs.
    pub fn kind(self) -> CauseKind {
        match self {
            Cause::Operator => CauseKind::PausedHere,
            Cause::Peer(PauseReason::Manual) | Cause::OperatorAtLeader => CauseKind::PausedThere,
            Cause::PeerFull => CauseKind::PeerFull,
            Cause::Refused((Code::NameUnknown | Code::PortUnreachable, _)) => CauseKind::Other,
            Cause::Refused(_) => CauseKind::Refused,
            _ => CauseKind::Other,
        }
    }

    /// The cause in a few words.
    pub fn text(self) -> String {
        let text = match self {
            Cause::None => "",
            Cause::Connecting => "connecting",
            Cause::Lost => "connection lost",
            Cause::Timeout => "no answer within rpc_timeout",
            // The peer was never reached, so "refused" would mislead.
            Cause::Refused((code @ (Code::NameUnknown | Code::PortUnreachable), details)) => {
                &code.explain(details)
            }
            Cause::Refused((code, details)) => &format!("refused: {}", code.explain(details)),
            Cause::Credit => "credit exhausted",
            Cause::PeerFull => "the follower's disk is full",
            Cause::PeerTruncates => "the follower is truncating or repairing its log",
            Cause::Peer(PauseReason::SlowDisk) => "follower: slow_disk",
            Cause::Peer(PauseReason::HighLoad) => "follower: high_load",
            Cause::Peer(PauseReason::Manual) => "follower: manual",
            Cause::Operator => "manual",
            Cause::OperatorAtLeader => "paused at its leader",
            Cause::CatchesUpTo(end) => &format!("lost its history; catching up to block {end}"),
            Cause::Diverged(at) => &format!("diverged: the logs differ at block {at}"),
            Cause::Damaged => "the next block is damaged here and being fetched from another node",
            Cause::Protocol(text) => text,
        };
        text.to_owned()
    }
}

/// The current status of a link, and what was last logged about it.
#[derive(Debug, Default)]
pub struct Report {
    status: LinkStatus,
    cause: Cause,
    since: Option<Time>,
    last_error: Option<Cause>,
    logged: (LinkStatus, Cause),
    credit_logged_at: Option<Time>,
}

impl Report {
    /// Records the current status.
    pub fn set(&mut self, now: Time, status: LinkStatus, cause: Cause) {
        if status != self.status || self.since.is_none() {
            self.since = Some(now);
        }
        if cause.is_error() {
            self.last_error = Some(cause);
        }
        (self.status, self.cause) = (status, cause);
    }

    /// A log line, if the status changed or the receiver refuses for a new reason.
    ///
    /// Lack of credit is logged at most once per `quiet_us`: on a busy link it recurs all the time.
    pub fn log_line(&mut self, now: Time, quiet_us: u64) -> Option<(Message, String)> {
        let new_refusal = matches!(self.cause, Cause::Refused(_)) && self.cause != self.logged.1;
        if self.status == self.logged.0 && !new_refusal {
            return None;
        }
        if self.status == LinkStatus::WaitingForCredit {
            if self
                .credit_logged_at
                .is_some_and(|at| now.since_us(at) < quiet_us)
            {
                return None;
            }
            self.credit_logged_at = Some(now);
        }
        self.logged = (self.status, self.cause);
        let why = self.cause.text();
        Some(match self.status {
            LinkStatus::Replicating => (Message::LinkReplicating, "replicating".to_owned()),
            // Alerts match this wording: keep it.
            LinkStatus::WaitingForCredit => (
                Message::LinkWaitsForCredit,
                format!("replication paused: {why}"),
            ),
            LinkStatus::Paused if matches!(self.cause, Cause::Diverged(_)) => {
                (Message::LinkStopped, format!("paused ({why})"))
            }
            LinkStatus::Paused => (Message::LinkPaused, format!("paused ({why})")),
            LinkStatus::Disconnected => {
                (Message::LinkDisconnected, format!("disconnected ({why})"))
            }
        })
    }

    /// A view with only the status fields filled in.
    pub fn view(&self, now: Time) -> LinkView {
        LinkView {
            status: self.status,
            cause: self.cause.text(),
            cause_kind: self.cause.kind(),
            since_us: self.since.map_or(0, |since| now.since_us(since)),
            last_error: self.last_error.map(Cause::text).unwrap_or_default(),
            ..LinkView::default()
        }
    }
}

/// The sender's side of a link, for operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkView {
    /// The receiver.
    pub peer: NodeId,
    /// Whether blocks flow.
    pub status: LinkStatus,
    /// Why the link has this status, in a few words.
    pub cause: String,
    /// The same for programs.
    pub cause_kind: CauseKind,
    /// A block at which the logs differ; they may also differ before it.
    pub diverged_at: Option<BlockNo>,
    /// Age of the status.
    pub since_us: u64,
    /// The last error, even if it is over; empty if there was none.
    pub last_error: String,
    /// Records that the receiver lacks.
    pub lag_records: u64,
    /// Padded bytes that the receiver lacks, if known without reading the disk.
    pub lag_bytes: Option<u64>,
    /// Age of the oldest block that the receiver lacks, if known; 0 if it lacks none.
    pub lag_us: Option<u64>,
    /// Records that may still be sent.
    pub credit_records: u64,
    /// Bytes that may still be sent.
    pub credit_bytes: u64,
    /// The sender's credit account.
    pub account: Account,
    /// First block not sent.
    pub sent: BlockNo,
    /// First block not acknowledged.
    pub matched: BlockNo,
    /// Replication lag since the process started: p50, p95, p99.
    pub lag_percentiles_us: [u64; 3],
    /// The same lags as a histogram.
    pub lag_buckets: Buckets,
    /// Blocks whose lag was measured.
    pub lag_blocks: u64,
    /// Data connections since the process started.
    pub connections: u64,
    /// Unpadded bytes of blocks sent on them, resends included.
    pub sent_bytes: u64,
    /// Size of the buffers that wait for the socket.
    pub queued_bytes: usize,
}
