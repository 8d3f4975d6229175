//! Asks the other clusters of a star how many logs they have.
//!
//! A secondary adds logs a moment after the primary, and only as far as it has room. A stream in a
//! log that it lacks would have no mirror. A node that does not answer is left out, because the
//! primary must work without its secondaries.

use super::Credentials;
use super::blocking::Client;
use millrace_wire::topology::Topology;
use millrace_wire::types::{NodeId, OriginId};
use std::sync::mpsc;
use std::thread::Builder;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// A node of another cluster, and its number of logs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pool {
    pub(super) cluster: OriginId,
    pub(super) node: NodeId,
    pub(super) logs: u16,
}

/// The node with the fewest logs, among those that answer within `patience`.
pub(super) async fn smallest(
    star: Topology,
    credentials: Credentials,
    patience: Duration,
) -> Option<Pool> {
    // The blocking client polls this outside any runtime, so it has no timers or tasks.
    let (sender, found) = oneshot::channel();
    let search = move || {
        let (began, answers) = (Instant::now(), ask_all(&star, &credentials));
        let next = || {
            answers
                .recv_timeout(patience.saturating_sub(began.elapsed()))
                .ok()
        };
        sender.send(std::iter::from_fn(next).min_by_key(|it| it.logs))
    };
    Builder::new().spawn(search).ok()?;
    found.await.ok()?
}

fn ask_all(star: &Topology, credentials: &Credentials) -> mpsc::Receiver<Pool> {
    let (sender, answers) = mpsc::channel();
    for cluster in star
        .clusters
        .iter()
        .filter(|it| !it.removed && it.id != star.primary)
    {
        for address in cluster.nodes.iter().map(|it| it.address.clone()) {
            let (id, sender, credentials) = (cluster.id, sender.clone(), credentials.clone());
            // Without a thread, the node counts as silent.
            let _ = Builder::new().spawn(move || {
                let pool = ask(&address, &credentials).filter(|it| it.cluster == id)?;
                sender.send(pool).ok()
            });
        }
    }
    answers
}

fn ask(address: &str, credentials: &Credentials) -> Option<Pool> {
    let mut client = Client::connect_with(address, credentials).ok()?;
    client.use_stored_logs().ok()?;
    let there = client.cluster();
    Some(Pool {
        cluster: there.cluster,
        node: there.node,
        logs: there.leaders.len() as u16,
    })
}
