//! Why a log refuses a client's request.
//!
//! Offsets and epochs keep their types until the frame is made, because the clients of a stream
//! count both from the stream's start (`users.rs`).

use super::users::shown;
use crate::link::Refused;
use millrace_wire::body::Error;
use millrace_wire::code::Code;
use millrace_wire::streams::StreamStart;
use millrace_wire::types::{Epoch, Offset};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The code says everything.
    Plain(Code),
    /// The details are the same for every client, such as a limit or a node's id.
    Detailed(Code, [u64; 2]),
    /// The condition of an append does not hold.
    WrongOffset { log_end: Offset, expected: Offset },
    /// The log holds only the offsets from `start` to `end`.
    OutOfRange { start: Offset, end: Offset },
    /// A snapshot has the records before `offset`. Its manifest was at `hint`, as clients count.
    Compacted { offset: Offset, hint: u64 },
    /// The records that the client knows are gone, from this offset on.
    Truncated { from: Offset, epoch: Epoch },
    /// Other records have the batch's sequence number.
    SequenceReused { offset: Offset },
    /// A read has waited in vain at `end`.
    Timeout { end: Offset, open_end: Offset },
}

impl From<Refused> for Refusal {
    fn from((code, details): Refused) -> Refusal {
        Refusal::Detailed(code, details)
    }
}

impl Refusal {
    /// The frame for a client that counts from `stream`, or else as the log does.
    pub fn to_frame(self, stream: Option<StreamStart>) -> Error {
        let number = |offset| stream.map_or(offset, |it| it.shown_offset(offset)).0;
        let (code, [detail, detail_two]) = match self {
            Refusal::Plain(code) => (code, [0; 2]),
            Refusal::Detailed(code, details) => (code, details),
            Refusal::WrongOffset { log_end, expected } => {
                (Code::WrongOffset, [log_end, expected].map(number))
            }
            Refusal::OutOfRange { start, end } => (Code::OutOfRange, [start, end].map(number)),
            Refusal::Compacted { offset, hint } => (Code::Compacted, [number(offset), hint]),
            Refusal::Truncated { from, epoch } => {
                let (from, epoch) = stream.map_or((from, epoch), |it| shown(&it, from, epoch));
                (Code::Truncated, [from.0, epoch.0.into()])
            }
            Refusal::SequenceReused { offset } => (Code::SequenceReused, [number(offset), 0]),
            Refusal::Timeout { end, open_end } => (Code::Timeout, [end, open_end].map(number)),
        };
        Error {
            code: code.number(),
            detail,
            detail_two,
        }
    }
}
