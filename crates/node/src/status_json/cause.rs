//! The key `cause_code` of a link or a mirror: what programs need to know of its `cause`.
//!
//! The key is absent while the cause is empty.

use millrace_engine::shard::status::CauseKind;
use serde::{Deserialize, Serialize};

/// Why a link or a mirror is in its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CauseCode {
    /// An operator paused the link at the node that reports it.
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
    #[serde(other)]
    Other,
}

impl CauseCode {
    /// The code that a node reports beside this text.
    pub(crate) fn beside(text: &str, kind: CauseKind) -> Option<CauseCode> {
        (!text.is_empty()).then_some(match kind {
            CauseKind::PausedHere => CauseCode::PausedHere,
            CauseKind::PausedThere => CauseCode::PausedThere,
            CauseKind::PeerFull => CauseCode::PeerFull,
            CauseKind::Refused => CauseCode::Refused,
            CauseKind::WrongSecret => CauseCode::WrongSecret,
            CauseKind::NeedsRejoin => CauseCode::NeedsRejoin,
            CauseKind::Other => CauseCode::Other,
        })
    }
}
