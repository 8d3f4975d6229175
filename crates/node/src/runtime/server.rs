//! Accepts connections on the port of one core.
//!
//! The accepting task is never cancelled. After the TLS handshake, if there is one
//! (`handshake.rs`), a connection that starts with a Hello is a peer (`peer.rs`); any other is a
//! client (`client.rs`). An invalid frame gets an error and closes the connection. A connection
//! that never sends anything times out.

use super::clients::access;
use super::clients::client;
use super::logs::driver::Core;
use super::logs::lifecycle;
use super::net::connection::Connection;
use super::net::handshake;
use super::net::reader::{ReadError, Reader};
use super::net::seats;
use super::peers::peer;
use super::peers::pool;
use super::peers::star;
use crate::reactor::socket::Socket;
use crate::reactor::tasks::spawn;
use crate::reactor::timer::sleep;
use crate::security::Source;
use futures_lite::future::yield_now;
use millrace_wire::body::{Body, Channel};
use millrace_wire::message::Message;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(100);

/// The accepting task: ends with the process.
pub(super) async fn accept(core: Rc<Core>, listener: Socket, bound: SocketAddr) {
    loop {
        match listener.accept(&core.net.ring).await {
            Ok((socket, address)) => admit(&core, socket, bound, address).await,
            Err(error) => {
                note_not_accepted(&core, &error.to_string());
                sleep(PAUSE_AFTER_ERROR).await;
            }
        }
        // Let the new connection read its first frame, before a later one can evict it as silent.
        yield_now().await;
    }
}

/// Starts to serve an accepted connection, or closes it.
async fn admit(core: &Rc<Core>, socket: Socket, bound: SocketAddr, address: SocketAddr) {
    core.node.counters.accepted.fetch_add(1, Ordering::Relaxed);
    if core.is_stopping() {
        return;
    }
    if !seats::make_room(&core.net).await {
        return seats::note_full(&core.net);
    }
    let (connection, reader) = lifecycle::open(core, socket, address);
    let source = Source::new(&core.node.security, bound, address);
    connection.source.set(source);
    core.net.seats.add_guest(&connection);
    spawn(serve(core.clone(), connection, reader));
}

/// Records that `accept` failed for lack of resources, usually descriptors.
fn note_not_accepted(core: &Core, error: &str) {
    core.node.counters.refused.fetch_add(1, Ordering::Relaxed);
    let Some(refused) = core.net.throttle.count_failed_accept(core.clock.now()) else {
        return;
    };
    let message = Message::NotAccepted;
    let (id, fix, core) = (message.name(), message.fix(), core.index);
    tracing::warn!(
        id,
        core,
        error,
        refused,
        "{}; fix: {fix}",
        message.meaning()
    );
}

/// One accepted connection.
async fn serve(core: Rc<Core>, connection: Rc<Connection>, mut reader: Reader) {
    let ended = first_frame(&core, &connection, &mut reader).await;
    lifecycle::end(&core, &connection, &mut reader, ended).await;
    pool::part(&core, &connection);
}

async fn first_frame(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    reader: &mut Reader,
) -> Result<(), ReadError> {
    if !handshake::accept(&core.net, connection, reader).await? {
        return Ok(());
    }
    let first = reader.frame().await?;
    if let Some(Ok(Body::Hello(hello))) = &first.body {
        let (hello, log) = (hello.clone(), first.header.log);
        reader.skip(first.header.payload_len).await?;
        if hello.channel == Channel::Star {
            return star::serve_accepted(core, connection, reader, &hello, log).await;
        }
        return peer::serve_accepted(core, connection, reader, &hello, log).await;
    }
    let Some(first) = access::admit_client(core, connection, reader, first).await? else {
        return Ok(());
    };
    connection.deadline.set(None);
    seats::take_free(&core.net, connection);
    client::serve(core, connection, reader, first).await
}
