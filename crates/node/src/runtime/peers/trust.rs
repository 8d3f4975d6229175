//! The handshake in which two nodes prove that they know the cluster's secret.
//!
//! `wire/src/trust.rs` defines the proofs and their order. The dialing node proves first, so a
//! stranger who connects gets nothing derived from the secret. An unexpected frame or a payload
//! closes the connection, so an unproven peer gets no memory beyond its read buffer. The
//! connection's `deadline` limits the whole handshake. Read `hello.rs` and `dial.rs` for the two
//! sides.

use crate::runtime::logs::driver::Core;
use crate::runtime::net::connection::Connection;
use crate::runtime::net::reader::{ReadError, Reader};
use millrace_engine::shard::status::Refused;
use millrace_wire::body::{Body, Hello, Trusted};
use millrace_wire::code::Code;
use millrace_wire::trust::{HAS_SECRET, Meeting};
use millrace_wire::types::LogId;
use std::io;

/// Why a handshake failed.
pub(super) enum HandshakeError {
    /// The connection failed.
    Ended(ReadError),
    /// This node refuses the other one.
    Here(Refused),
    /// The other node refuses this one.
    There(Refused),
}

impl From<ReadError> for HandshakeError {
    fn from(error: ReadError) -> HandshakeError {
        HandshakeError::Ended(error)
    }
}

impl From<Code> for HandshakeError {
    fn from(code: Code) -> HandshakeError {
        HandshakeError::Here((code, [0, 0]))
    }
}

/// Whether both nodes have a secret, or neither has one.
pub(super) fn agree(core: &Core, hello: &Hello) -> Result<(), Refused> {
    let here = core.node.security.secrets().is_some();
    let there = hello.capabilities & HAS_SECRET != 0;
    if here == there {
        Ok(())
    } else {
        Err((Code::SecretMissing, [u64::from(here), u64::from(there)]))
    }
}

/// Reads the next frame from an unauthenticated node.
pub(super) async fn next(reader: &mut Reader) -> Result<Body, HandshakeError> {
    let incoming = reader.frame().await?;
    if incoming.header.payload_len > 0 {
        return Err(Code::BadFrame.into());
    }
    match incoming.body {
        Some(Ok(Body::Error(error))) => {
            let numbers = [error.detail, error.detail_two];
            Err(HandshakeError::There(match Code::from_number(error.code) {
                Some(code) => (code, numbers),
                None => (Code::Unsupported, [u64::from(error.code), 0]),
            }))
        }
        Some(Ok(body)) => Ok(body),
        Some(Err(_)) => Err(Code::BadFrame.into()),
        None => Err(Code::Unsupported.into()),
    }
}

/// Authenticates as the dialing side. `first` is the reply to the Hello. Returns the frame that
/// follows the handshake.
pub(super) async fn prove(
    core: &Core,
    connection: &Connection,
    reader: &mut Reader,
    hello: Hello,
    log: LogId,
    first: Body,
) -> Result<Body, HandshakeError> {
    let missing = |here, there| Err(HandshakeError::Here((Code::SecretMissing, [here, there])));
    let (secrets, challenge) = match (core.node.security.secrets(), first) {
        (Some(secrets), Body::Challenge(challenge)) => (secrets, challenge),
        (Some(_), Body::HelloOk(_)) => return missing(1, 0),
        (None, Body::Challenge(_)) => return missing(0, 1),
        (_, other) => return Ok(other),
    };
    let meeting = Meeting {
        hello,
        log,
        accepting_nonce: challenge.nonce,
        binding: connection.session().map(|session| session.binding),
    };
    let answer = secrets.answer(&meeting, nonce()?);
    connection.send_body(answer.clone(), 0, log);
    let Body::ProofOk(ok) = next(reader).await? else {
        return Err(Code::WrongDirection.into());
    };
    secrets.check_ok(&meeting, &answer, &ok)?;
    next(reader).await
}

/// Authenticates as the accepting side, up to sending its own proof. Call [`trusted`] next.
pub(super) async fn demand(
    core: &Core,
    connection: &Connection,
    reader: &mut Reader,
    hello: &Hello,
    log: LogId,
) -> Result<(), HandshakeError> {
    let Some(secrets) = core.node.security.secrets() else {
        return Ok(());
    };
    let meeting = Meeting {
        hello: hello.clone(),
        log,
        accepting_nonce: nonce()?,
        binding: connection.session().map(|session| session.binding),
    };
    connection.send_body(meeting.challenge(), 0, log);
    let Body::Proof(answer) = next(reader).await? else {
        return Err(Code::WrongDirection.into());
    };
    let ok = secrets.check_answer(&meeting, &answer)?;
    connection.send_body(ok, 0, log);
    Ok(())
}

/// Waits until the dialing node confirms that it has authenticated this node.
pub(super) async fn trusted(core: &Core, reader: &mut Reader) -> Result<(), HandshakeError> {
    if core.node.security.secrets().is_none() {
        return Ok(());
    }
    match next(reader).await? {
        Body::Trusted(Trusted {}) => Ok(()),
        _ => Err(Code::WrongDirection.into()),
    }
}

/// A number that is used once.
fn nonce() -> Result<[u8; 32], HandshakeError> {
    let mut bytes = [0; 32];
    match getrandom::fill(&mut bytes) {
        Ok(()) => Ok(bytes),
        Err(error) => Err(ReadError::Io(io::Error::other(error.to_string())).into()),
    }
}
