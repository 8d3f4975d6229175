//! Forwarding: a node on an edge device sends selected records to a central store.
//!
//! [`rules`] decides what to send, and does no I/O. [`bucket`] has the threads, the files and the
//! HTTP API. It reads the node's logs like any other client, so the node does not depend on it.

pub mod bucket;
pub mod rules;
