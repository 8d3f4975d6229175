//! Asks the nodes whether new shards fit their disks, before anything is changed.
//!
//! Each node judges its own disk. A node that cannot be asked does not object, because a create
//! must work while a minority is down. `streams.rs` then creates the stream.

use super::Credentials;
use super::blocking::Client;
use crate::Failure;
use millrace_wire::body::MetadataOk;
use millrace_wire::code::Code;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// How long to wait for the nodes that lead no log. Such a node may be gone.
const PATIENCE: Duration = Duration::from_secs(1);

/// The refusal of a node that has no room for so many more shards.
pub(super) async fn refusal(
    cluster: MetadataOk,
    credentials: Credentials,
    shards: u16,
) -> Option<Failure> {
    let (sender, answer) = oneshot::channel();
    let ask = move || {
        sender
            .send(first_refusal(cluster, &credentials, shards))
            .ok()
    };
    // The blocking client polls this outside a runtime. Without a thread, no node can be asked.
    let _ = thread::Builder::new().spawn(ask);
    answer.await.ok().flatten()
}

/// Asks all nodes at once, and blocks.
fn first_refusal(cluster: MetadataOk, credentials: &Credentials, shards: u16) -> Option<Failure> {
    let mut answers = Vec::new();
    for node in cluster.nodes {
        let (sender, answer) = mpsc::channel();
        answers.push((cluster.leaders.contains(&node.node), answer));
        let credentials = credentials.clone();
        let ask = move || {
            let client = Client::connect_with(&node.address, &credentials).ok();
            let mut client = client.filter(|it| it.cluster().cluster == cluster.cluster)?;
            let error = client.check_room(shards).err()?;
            sender.send(error.failure()?.clone()).ok()
        };
        thread::Builder::new().spawn(ask).ok()?;
    }
    let deadline = Instant::now() + PATIENCE;
    for (leads, answer) in answers {
        let failure = if leads {
            answer.recv().ok()
        } else {
            answer
                .recv_timeout(deadline.saturating_duration_since(Instant::now()))
                .ok()
        };
        if let Some(Failure::Refused { code, .. }) = failure
            && code == Some(Code::StreamTooLarge)
        {
            return failure;
        }
    }
    None
}
