//! The logic of forwarding records from an edge device to a central store. It does no I/O.
//!
//! Records that pass a task's filter are queued in rings, by entry and time. Each task has a sender
//! that turns queued records into requests and acts on the answers. Read `sender.rs` first, then
//! `verdict.rs`.

pub mod filter;
pub mod http;
pub mod ring;
pub mod sender;
pub mod verdict;
