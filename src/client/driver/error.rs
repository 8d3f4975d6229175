//! The errors of the client.
//!
//! Each text names a fix. [`ClientError::is_unknown`] tells whether an append may have succeeded.

use crate::client::Failure;
use std::io;
use std::time::Duration;
use thiserror::Error;

/// Why a client could not do what it was asked.
#[derive(Debug, Error)]
pub enum ClientError {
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
    /// No connection, or it broke.
    #[error("{}: {}{}", .0, .1, unless_fixed(.1, "check that the node runs and can be reached"))]
    Io(String, #[source] io::Error),
    /// The other side does not speak this protocol.
    #[error("{0} is not a millrace client port: {1}; fix: correct the address")]
    Protocol(String, &'static str),
    /// A setting that no session can work with.
    #[error("{0}: {1}; fix: {2}")]
    Setting(&'static str, &'static str, &'static str),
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

impl From<Failure> for ClientError {
    fn from(failure: Failure) -> ClientError {
        ClientError::Failed(failure)
    }
}

impl ClientError {
    /// Whether the request may have taken effect despite the error.
    pub fn is_unknown(&self) -> bool {
        matches!(self, ClientError::Failed(failure) if failure.is_unknown())
    }
}
