//! Connections that a part of a node opens outside the cores: the bucket's, the cleaner's, and
//! those of `millrace replace`.
//!
//! They use the node's own means, so they need no entry in the access file. With a CA of nodes, the
//! certificates identify both sides. With a secret, the client sends a *voucher* in place of a
//! token: a proof of the secret that is bound to the TLS session. It sends nothing more until the
//! node has answered with its own proof.

use super::{Security, Session};
use crate::config::{Config, TlsMode};
use millrace_client::transport::{Credentials, Opener, Stream, TOKEN_CORRELATION, connect};
use millrace_wire::body::{Body, ProofOk, Token};
use millrace_wire::code::Code;
use millrace_wire::hex;
use millrace_wire::limits::FRAME_HEADER;
use millrace_wire::trust::Secrets;
use millrace_wire::types::LogId;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;

const VOUCHER: &str = "node:";

/// The credentials of a client that is part of this node.
pub fn credentials(security: &Arc<Security>) -> Credentials {
    if security.keys().is_none() && security.rules_version().is_none() {
        return Credentials::default();
    }
    Credentials::of_opener(Arc::new(MemberOpener(security.clone())))
}

/// Where such a client reaches the node. One that listens on all addresses is reached at loopback.
pub fn own_address(config: &Config) -> String {
    match config.node.address.rsplit_once(':') {
        Some(("0.0.0.0", port)) => format!("127.0.0.1:{port}"),
        Some(("[::]", port)) => format!("[::1]:{port}"),
        _ => config.node.address.clone(),
    }
}

/// Connects to a node, with TLS if both sides can. The caller judges the session.
pub fn dial(
    security: &Security,
    address: &str,
    timeout: Duration,
) -> io::Result<(Stream, Option<Session>)> {
    if let Some(keys) = security.keys() {
        let mut session = None;
        let judge = |tls: &_| session = Some(keys.judge_either(tls));
        match Stream::with_tls(connect(address, timeout)?, &keys.dialing, address, judge) {
            Ok(stream) => return Ok((stream, session)),
            Err(error) if error.kind() == io::ErrorKind::InvalidData && !requires(security) => {}
            Err(error) => return Err(error),
        }
    }
    Ok((Stream::plain(connect(address, timeout)?), None))
}

/// The answer to a token that is a voucher; `None` if it is an ordinary token.
pub fn answer(
    security: &Security,
    token: &str,
    session: Option<&Session>,
) -> Option<Result<ProofOk, Code>> {
    let voucher = hex::decode(token.strip_prefix(VOUCHER)?);
    let binding = session.map(|session| &session.binding);
    Some(match (security.voucher_secrets(), voucher) {
        // Without TLS a voucher never changes, so it may have been recorded.
        _ if session.is_none() && requires(security) => Err(Code::TlsRequired),
        _ if lacks_certificate(security, session) => Err(Code::NotANode),
        (Some(secrets), Some(voucher)) => secrets.check_voucher(binding, &voucher),
        _ => Err(Code::WrongSecret),
    })
}

/// Whether the other side should have shown a member's certificate. The other clusters of a star
/// know the secret too, so it does not replace the certificate.
fn lacks_certificate(security: &Security, session: Option<&Session>) -> bool {
    security.has_node_ca() && session.is_some_and(|session| !security.is_member(session))
}

fn requires(security: &Security) -> bool {
    security.tls().mode == TlsMode::Require
}

struct MemberOpener(Arc<Security>);

impl Opener for MemberOpener {
    fn open(&self, address: &str, timeout: Duration) -> io::Result<Stream> {
        let (mut stream, session) = dial(&self.0, address, timeout)?;
        let session = session.as_ref();
        if lacks_certificate(&self.0, session) {
            return Err(refused(Code::NotANode));
        }
        if let Some(secrets) = self.0.voucher_secrets() {
            vouch(&mut stream, &secrets, session)?;
        }
        Ok(stream)
    }
}

fn vouch(stream: &mut Stream, secrets: &Secrets, session: Option<&Session>) -> io::Result<()> {
    let binding = session.map(|session| &session.binding);
    let token = format!("{VOUCHER}{}", hex::encode(&secrets.voucher(binding)));
    let frame = Body::from(Token { token });
    stream.write_all(&frame.encode(TOKEN_CORRELATION, LogId::default(), 0))?;
    // A refusal is shorter than a proof, and the node closes after it.
    let mut answer = [0; FRAME_HEADER + 32];
    match stream.read_exact(&mut answer) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(Code::WrongSecret),
        Err(error) => return Err(error),
        Ok(()) => secrets.check_voucher_ok(binding, &answer[FRAME_HEADER..]),
    }
    .map_err(refused)
}

fn refused(code: Code) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, code.explain([0, 0]))
}
