//! The errors of the client.
//!
//! Each text names a fix. [`Error::kind`] sorts the errors by what a program can do about them.
//! Programs match [`Error`] and [`Failure`] without a wildcard, so a new error is a new [`Code`].

use super::CredentialsError;
use crate::Failure;
use millrace_wire::code::{Code, Retry};
use millrace_wire::types::ShardId;
use std::time::Duration;
use std::{fmt, io};

/// Why a client could not do what it was asked.
///
/// Its text names the cause and the fix. Match on [`Error::kind`] to handle it. The variants have
/// the details.
#[derive(thiserror::Error)]
pub enum Error {
    /// A failure reported by the cluster or by the client session.
    #[error("{0}")]
    Failed(Failure),
    /// No node answered while connecting.
    #[error(
        "no node of {seeds} answered within {waited_ms} ms: {problem}{}",
        unless_fixed(.problem, "check that the nodes run and the addresses are right")
    )]
    NoNode {
        /// The addresses tried.
        seeds: String,
        /// How long, milliseconds.
        waited_ms: u128,
        /// What went wrong last.
        problem: String,
    },
    /// No connection, or it broke. It also carries a [failure](Error::failure) that names its
    /// stream or shard.
    #[error("{}: {}{}", .0, .1, unless_fixed(.1, "check that the node runs and can be reached"))]
    Io(String, #[source] io::Error),
    /// The other side does not speak this protocol.
    #[error("{0} is not a millrace client port: {1}; fix: correct the address")]
    Protocol(String, &'static str),
    /// A setting that no session can work with.
    #[error("{0}: {1}; fix: {2}")]
    Setting(&'static str, &'static str, &'static str),
}

/// A failure of one stream or shard, as the source of an [`Error::Io`].
#[derive(Debug, thiserror::Error)]
#[error("{failure}")]
struct Placed {
    shard: Option<ShardId>,
    failure: Failure,
}

/// The class of an [`Error`]. A record that failed is not in the log, unless the kind is
/// [`UnknownOutcome`](ErrorKind::UnknownOutcome).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// No node answered or accepted the request in time. A retry may succeed.
    Unavailable,
    /// The record is in the log once or not at all. Sending it again may duplicate it.
    UnknownOutcome,
    /// An address, a setting, a credentials file or a request is not valid.
    InvalidInput,
    /// The record, its key, a label or the transaction is too large.
    TooLarge,
    /// The cluster has no such stream, shard, origin or cursor.
    NotFound,
    /// The node requires TLS, or does not accept the token or the certificate.
    Unauthenticated,
    /// The access rules do not allow the request.
    PermissionDenied,
    /// The log has reached its size limit, the disk is full, or no shard can be added.
    LogFull,
    /// The offset is below the log start or beyond the log end.
    OutOfRange,
    /// Records that the reader has returned are no longer in the log.
    Truncated,
    /// A batch cannot be decoded.
    Damaged,
    /// The record was not sent, because an earlier one failed and `stop_at_failure` is set.
    Stopped,
    /// The other side speaks another protocol or version, or its upgrade is not finalized.
    Unsupported,
    /// The log does not end where the append's condition says. See [`Error::log_end`].
    WrongOffset,
    /// A newer reader holds the cursor, or the cursor was set by hand.
    CursorTaken,
    /// A stream of this name exists with other settings.
    AlreadyExists,
    /// Any other refusal. A later version may give it a kind of its own.
    Other,
}

impl ErrorKind {
    pub(super) fn of_failure(failure: &Failure) -> ErrorKind {
        match failure {
            Failure::Refused { code, .. } => code.map_or(ErrorKind::Other, ErrorKind::of_code),
            Failure::NotTaken { code, .. } if *code == Some(Code::NoSpace) => ErrorKind::LogFull,
            Failure::NotTaken { .. } => ErrorKind::Unavailable,
            Failure::Unknown => ErrorKind::UnknownOutcome,
            Failure::TooLarge { .. } | Failure::FieldTooLong => ErrorKind::TooLarge,
            Failure::NoSuchShard { .. } => ErrorKind::NotFound,
            Failure::Stopped => ErrorKind::Stopped,
            Failure::OtherCluster { .. } => ErrorKind::InvalidInput,
            Failure::Truncated { .. } => ErrorKind::Truncated,
            Failure::OutOfRange { .. } => ErrorKind::OutOfRange,
            Failure::Damaged { .. } => ErrorKind::Damaged,
        }
    }

    fn of_code(code: Code) -> ErrorKind {
        use Code::*;
        match code {
            BadBatch | EmptyBatch | UnknownLevel | CursorReserved => ErrorKind::InvalidInput,
            TooLarge => ErrorKind::TooLarge,
            UnknownLog | NoSuchCursor | NoSuchStream => ErrorKind::NotFound,
            StreamExists => ErrorKind::AlreadyExists,
            WrongOffset => ErrorKind::WrongOffset,
            CursorTaken => ErrorKind::CursorTaken,
            OnlyOwnUser | TlsRequired | WrongToken | WrongCertificate => ErrorKind::Unauthenticated,
            NoRights | NoAppendRight | NoReadRight | NoStatusRight | NoControlRight
            | NoMirrorRight | NoCursorRight | NoTrimRight | NoStreamRight | OrdersOff => {
                ErrorKind::PermissionDenied
            }
            RetentionFull | NoSpace | StreamTooLarge => ErrorKind::LogFull,
            _ if code.limits_shards() => ErrorKind::LogFull,
            OutOfRange => ErrorKind::OutOfRange,
            Truncated => ErrorKind::Truncated,
            SnapshotMissing => ErrorKind::Damaged,
            Unsupported | WrongVersion | NotFinalized | CannotConfirm | OnlyDefault => {
                ErrorKind::Unsupported
            }
            _ => match code.retry() {
                Retry::Later | Retry::Elsewhere => ErrorKind::Unavailable,
                Retry::UnknownOutcome => ErrorKind::UnknownOutcome,
                Retry::Final => ErrorKind::Other,
            },
        }
    }
}

/// The general fix, unless the problem names its own.
fn unless_fixed(problem: &impl ToString, fix: &str) -> String {
    if problem.to_string().contains("; fix: ") {
        return String::new();
    }
    format!("; fix: {fix}")
}

/// Gives a socket timeout its own error message. `most` is the socket's timeout.
pub fn in_time(error: io::Error, most: Duration) -> io::Error {
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
            let text = format!("no answer within {} ms", most.as_millis());
            io::Error::new(io::ErrorKind::TimedOut, text)
        }
        _ => error,
    }
}

/// `unwrap` and a `main` that returns an error print this form, so it has the fix too.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Error")
            .field("kind", &self.kind())
            .field("message", &self.to_string())
            .finish()
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        Error::Failed(failure)
    }
}

impl From<CredentialsError> for Error {
    fn from(error: CredentialsError) -> Error {
        let error = io::Error::new(io::ErrorKind::InvalidInput, error);
        Error::Io("credentials".to_owned(), error)
    }
}

impl Error {
    /// Names the shard in a failure's text.
    pub(super) fn in_shard(self, shard: ShardId) -> Error {
        self.placed_in(format!("shard {shard}"), Some(shard))
    }

    /// Names the stream in a failure's text.
    pub(super) fn in_stream(self, name: &str) -> Error {
        self.placed_in(format!("stream {name}"), None)
    }

    pub(super) fn placed_in(self, place: String, shard: Option<ShardId>) -> Error {
        match self {
            Error::Failed(failure) => Error::Io(place, io::Error::other(Placed { shard, failure })),
            other => other,
        }
    }

    fn placed(&self) -> Option<&Placed> {
        match self {
            Error::Io(_, error) => error.get_ref()?.downcast_ref(),
            _ => None,
        }
    }

    /// What the cluster or the session reported, also if the error names a stream or a shard.
    pub fn failure(&self) -> Option<&Failure> {
        match self {
            Error::Failed(failure) => Some(failure),
            _ => Some(&self.placed()?.failure),
        }
    }

    /// The shard that failed, for a reader of [all shards](super::ReaderConfig::all).
    pub fn shard(&self) -> Option<ShardId> {
        self.placed()?.shard
    }

    /// The class of this error.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Error::Failed(failure) => ErrorKind::of_failure(failure),
            Error::Io(..) if let Some(failure) = self.failure() => ErrorKind::of_failure(failure),
            Error::Io(_, error) if error.kind() == io::ErrorKind::InvalidInput => {
                ErrorKind::InvalidInput
            }
            Error::NoNode { .. } | Error::Io(..) => ErrorKind::Unavailable,
            Error::Protocol(..) => ErrorKind::Unsupported,
            Error::Setting(..) => ErrorKind::InvalidInput,
        }
    }

    /// Where the log ended when a condition failed with [`ErrorKind::WrongOffset`].
    pub fn log_end(&self) -> Option<u64> {
        match self {
            Error::Failed(Failure::Refused {
                code: Some(Code::WrongOffset),
                details,
            }) => Some(details[0]),
            _ => None,
        }
    }

    /// Whether the request may have taken effect despite the error.
    pub fn is_unknown(&self) -> bool {
        self.failure().is_some_and(Failure::is_unknown)
    }
}
