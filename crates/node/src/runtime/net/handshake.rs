//! Starts TLS on a connection, before its first frame.
//!
//! The first bytes of an accepted connection tell TLS from a frame, so both share a port. The
//! cryptography of a handshake runs on another thread, with a bounded share of a busy CPU, because
//! a stranger can cause any number of handshakes. The connection's deadline limits the time, and
//! rustls limits a handshake message to 64 KiB. TLS wraps the socket, below the frames: the logs
//! know nothing of it, and plain connections keep their path without copies. Read `access.rs` next.

use super::Net;
use super::connection::Connection;
use super::reader::{ReadError, Reader};
use crate::security::{Keys, Session};
use millrace_client::transport::{Handshake, host_of};
use millrace_wire::code::Code;
use millrace_wire::limits::FRAME_HEADER;
use millrace_wire::types::LogId;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;

/// Answers a TLS handshake, if the connection begins with one. False if the connection ends.
pub(crate) async fn accept(
    net: &Net,
    connection: &Connection,
    reader: &mut Reader,
) -> Result<bool, ReadError> {
    if !is_tls(reader.peek().await?) {
        return Ok(true);
    }
    let security = &net.node.security;
    let Some(keys) = security.keys() else {
        // Any answer that is not TLS tells the other side.
        connection.refuse(Code::Unsupported, [0, 0], 0, LogId::default());
        connection.close_after_queue(net.close_deadline());
        return Ok(false);
    };
    let tls = Handshake::accept(&keys.accepting, reader.take_buffered())?;
    let done = complete(net, connection, keys, tls).await;
    done.inspect_err(|_| security.count_failed_handshake())?;
    Ok(true)
}

/// Starts TLS on a connection to the node at `address`. The caller judges the session.
pub(crate) async fn dial(
    net: &Net,
    connection: &Connection,
    keys: Arc<Keys>,
    address: &str,
) -> io::Result<()> {
    // The handshake checks no name, so a host that no certificate can name must not prevent it.
    let host = host_of(address).or_else(|_| host_of("millrace"))?;
    let tls = Handshake::dial(&keys.dialing, host)?;
    complete(net, connection, keys, tls).await
}

/// A handshake record begins with 22, 3. So can a frame's length, but a frame's header ends with
/// zeros where a ClientHello has random bytes.
fn is_tls(first: &[u8; FRAME_HEADER]) -> bool {
    first.starts_with(&[22, 3]) && !first.ends_with(&[0; 4])
}

async fn complete(
    net: &Net,
    connection: &Connection,
    keys: Arc<Keys>,
    mut tls: Handshake,
) -> io::Result<()> {
    let socket = connection.socket();
    let mut outcome = Ok(None);
    loop {
        // After an error this sends the alert.
        poll_fn(|context| tls.poll_flush(|pieces| socket.poll_write(context, pieces))).await?;
        if let Some(session) = outcome? {
            connection.start_tls(tls.finish()?, session);
            return Ok(());
        }
        let received = poll_fn(|context| tls.poll_receive(|to| socket.poll_read(context, to)));
        if received.await? == 0 || connection.is_dead() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let keys = keys.clone();
        let work = move || (step(&mut tls, &keys), tls);
        (outcome, tls) = net.node.handshakes[net.index].run(work).await;
    }
}

/// Processes what was received. Returns the session once the handshake is complete.
fn step(tls: &mut Handshake, keys: &Keys) -> io::Result<Option<Session>> {
    tls.shake()?;
    Ok((!tls.tls().is_handshaking()).then(|| keys.judge_either(tls.tls())))
}
