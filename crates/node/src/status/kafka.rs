//! What a node and its Kafka port tell each other. The crate `kafka` serves that port.

use super::{LogStatus, Slot};
use crate::status_json::{KafkaGroup, ListedNode};
use millrace_wire::capability::Capabilities;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

/// How the names of the port's threads begin. A panic in one does not end the node.
pub const KAFKA_THREADS: &str = "kafka";

/// A client that keeps retrying must not hide another one, and `status` must fit a screen.
const SHOWN_REFUSALS: usize = 4;

/// What the port publishes, and what it may use.
#[derive(Debug, Default)]
pub struct KafkaDesk {
    /// The connections that the limit of open files leaves to the port.
    pub most_connections: AtomicUsize,
    /// The CPUs that the process may use, and that no core has.
    pub free_cpus: Vec<usize>,
    /// Whether the port is open. It closes while the node knows no leader.
    pub is_listening: AtomicBool,
    /// The connections that are open now.
    pub connections: AtomicU64,
    /// The groups, while this node coordinates them.
    pub groups: Slot<Vec<KafkaGroup>>,
    pub(crate) refusals: Mutex<Vec<(Instant, String)>>,
}

impl KafkaDesk {
    pub(crate) fn set_most_connections(&self, most: usize) {
        self.most_connections.store(most, Ordering::Relaxed);
    }

    /// Makes `status` warn of a refusal, with its fix.
    pub fn note_refusal(&self, why: String) {
        let mut refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        refusals.retain(|(_, it)| *it != why);
        refusals.insert(0, (Instant::now(), why));
        refusals.truncate(SHOWN_REFUSALS);
    }

    /// The latest different refusals, and when each last happened. The newest comes first.
    pub fn refusals(&self) -> Vec<(Instant, String)> {
        let refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        refusals.clone()
    }
}

/// What a node knows of its cluster. It is far cheaper to get than a snapshot.
#[derive(Clone, Debug, Default)]
pub struct Glance {
    /// The logs of each core, as it last published them.
    pub logs: Vec<Arc<Vec<Arc<LogStatus>>>>,
    /// The nodes of the cluster.
    pub members: Vec<ListedNode>,
    /// What the cluster has finalized.
    pub finalized: Capabilities,
    /// Whether the cluster was recovered without this node.
    pub is_shut_out: bool,
}
