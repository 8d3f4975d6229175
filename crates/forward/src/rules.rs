//! The logic of forwarding records from an edge device to a central store. It does no I/O.
//!
//! A *task* forwards the records that pass its filter to one store, the *target*. An *entry* is all
//! records with one key in one shard. For each entry, a task has a *ring*: a file that queues
//! *references*, which name records by their time. A reference is *settled* once its record is
//! delivered or lost.
//!
//! Each task has a sender that turns queued records into requests and acts on the answers. Read
//! `sender.rs` first, then `verdict.rs`.

#![deny(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    unsafe_code
)]

pub mod filter;
pub mod http;
pub mod multi;
pub mod names;
pub mod ring;
pub mod select;
pub mod sender;
pub mod verdict;
