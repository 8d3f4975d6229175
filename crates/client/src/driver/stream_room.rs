//! Asks the nodes whether a new stream fits their disks, before anything is changed.
//!
//! Each node judges its own disk. A node that cannot be asked does not object, because a create
//! must work while a minority is down. `streams.rs` then creates the stream.

use super::blocking::Client;
use super::cursors::Cursors;
use crate::Failure;
use crate::streams::Logs;
use millrace_wire::code::Code;
use millrace_wire::cursors::Name;
use std::thread;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// How long to wait for the nodes that lead no log. Such a node may be gone.
const PATIENCE: Duration = Duration::from_secs(1);

/// Fails if the stream is new, and a node has no room for it.
pub(super) async fn check(
    catalog: &impl Logs,
    session: &Cursors,
    name: Name,
    shards: u16,
) -> Result<(), Failure> {
    match first_refusal(session, shards).await {
        // A repeated create needs no further space, and must finish the first one.
        Some(refusal) if catalog.table().await?.0.get(name).is_none() => Err(refusal),
        _ => Ok(()),
    }
}

async fn first_refusal(session: &Cursors, shards: u16) -> Option<Failure> {
    let cluster = session.cluster();
    let mut answers = Vec::new();
    for node in cluster.nodes {
        let (sender, answer) = oneshot::channel();
        answers.push((cluster.leaders.contains(&node.node), answer));
        let credentials = session.credentials();
        let ask = move || {
            let client = Client::connect_with(&node.address, &credentials).ok();
            let mut client = client.filter(|it| it.cluster().cluster == cluster.cluster)?;
            let error = client.check_room(shards).err()?;
            sender.send(error.failure()?.clone()).ok()
        };
        // Not tokio's blocking threads: its runtime would wait for a silent node when it ends.
        thread::Builder::new().spawn(ask).ok()?;
    }
    let deadline = Instant::now() + PATIENCE;
    for (leads, answer) in answers {
        let failure = if leads {
            answer.await.ok()
        } else {
            timeout_at(deadline, answer).await.ok().and_then(Result::ok)
        };
        if let Some(Failure::Refused { code, .. }) = failure
            && code == Some(Code::StreamTooLarge)
        {
            return failure;
        }
    }
    None
}
