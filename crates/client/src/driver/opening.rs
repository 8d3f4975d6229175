//! Opens connections with credentials, a few at a time for each address.
//!
//! That work runs on tokio's blocking threads, because it reads the certificate files again. An
//! attempt at a node that hangs keeps its thread until it times out, and a program with many
//! sessions would spend all threads on that node. So an attempt first waits for one of its
//! address's turns, where giving up costs nothing.

use super::Credentials;
use super::setup::CONNECT_TIMEOUT;
use crate::transport::Stream;
use millrace_wire::limits::OPENING_AT_ONCE;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Instant;
use tokio::sync::Semaphore;

thread_local! {
    /// Not shared by the process, so that a stopped runtime or a fork keeps no other waiting.
    static TURNS: RefCell<BTreeMap<String, Weak<Semaphore>>> = RefCell::default();
}

/// A connection that is ready for requests.
pub(super) async fn open(address: String, credentials: Credentials) -> io::Result<Stream> {
    let began = Instant::now();
    let turn = turns_of(&address).acquire_owned().await;
    let turn = turn.expect("the turns are never closed");
    // In a long queue, every attempt would time out just after its handshake has begun.
    if began.elapsed() > CONNECT_TIMEOUT / 2 {
        let text = "earlier connections of this program to that address are still opening";
        return Err(io::Error::other(text));
    }
    let open = move || {
        let _turn = turn;
        credentials.open(&address, CONNECT_TIMEOUT)
    };
    tokio::task::spawn_blocking(open).await?
}

fn turns_of(address: &str) -> Arc<Semaphore> {
    TURNS.with_borrow_mut(|all| {
        if let Some(turns) = all.get(address).and_then(Weak::upgrade) {
            return turns;
        }
        all.retain(|_, turns| turns.strong_count() > 0);
        let turns = Arc::new(Semaphore::new(OPENING_AT_ONCE));
        all.insert(address.to_owned(), Arc::downgrade(&turns));
        turns
    })
}
