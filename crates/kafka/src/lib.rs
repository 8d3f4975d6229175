//! A node's Kafka port. A topic is a stream, a partition a shard, and a broker a node.
//!
//! The port is a client inside the node's process. It translates records, so logs hold only the
//! usual formats and cores decode nothing. It never repeats an append whose outcome is unknown, and
//! never passes records on to another node: Kafka's clients do both.
//!
//! | part | owns |
//! |---|---|
//! | `port.rs`, `connection.rs` | threads, sockets, and the order of requests and answers |
//! | `memory.rs` | the parts of `kafka.memory_bytes` |
//! | `requests` | one file for each family of requests |
//! | `coordinator.rs` | the task that runs `groups` while this node leads their stream |
//! | `cluster` | topics, leaders, and the connections to the cores |
//! | `records`, `groups`, `settings.rs`, `sequences.rs`, `errors.rs` | the decisions (pure) |
//!
//! Start with `connection.rs`.

mod caller;
mod cluster;
mod connection;
mod coordinator;
mod errors;
mod fetch_request;
mod fields;
mod groups;
mod limits;
mod memory;
mod port;
pub mod produce_request;
pub mod records;
mod requests;
mod sequences;
mod settings;
mod socket;
mod throttle;

pub use errors::Refusal;
pub use port::start;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// A panic ends only one task, so the others must go on with what it has left.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn random() -> u64 {
    getrandom::u64().expect("the kernel has random numbers")
}
