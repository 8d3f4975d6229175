//! Asks a leader for the confirmed ends of its log, and reads the answer.
//!
//! The request is a confirmed read far past the end. Its refusal names the log start and the high
//! watermark.

use super::cursors::wrong_answer;
use super::error::Error;
use crate::Failure;
use millrace_wire::body::{Body, CONFIRMED, Read};
use millrace_wire::code::Code;
use millrace_wire::types::{Epoch, Offset};
use std::ops::Range;

pub(super) fn ends_request() -> Read {
    Read {
        offset: Offset(u64::MAX),
        max_bytes: 1,
        wait_ms: 0,
        level: CONFIRMED,
        last_epoch: Epoch(0),
    }
}

/// The ends that the answer to [`ends_request`] names.
pub(super) fn ends_in(answer: Result<Body, Error>) -> Result<Range<u64>, Error> {
    match answer.err().ok_or_else(wrong_answer)? {
        Error::Failed(Failure::Refused {
            code: Some(Code::OutOfRange),
            details: [start, end],
        }) => Ok(start..end),
        error => Err(error),
    }
}

/// Whether no retry will soon bring a confirmation, so that the leader's own ends must do.
pub(super) fn is_unconfirmable(error: &Error) -> bool {
    matches!(
        error,
        Error::Failed(Failure::Refused {
            code: Some(Code::CannotConfirm | Code::NoMajority | Code::LeaseExpired),
            ..
        })
    )
}
