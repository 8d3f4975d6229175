//! The engine: the log, its replication and its mirrors. Events go in and actions come out.
//!
//! It has no I/O, clock or thread, and depends only on the formats. So the simulator runs the same
//! code as a node. [`wal`] and [`replica`] do not know of each other. [`shard`] joins them with
//! [`star`], and is all that a node drives. Read `shard.rs` first.

#![deny(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    unsafe_code
)]

pub mod buffers;
pub mod journal;
pub mod link;
pub mod membership;
pub mod placement;
pub mod recover;
pub mod replica;
pub mod shard;
pub mod star;
pub mod trouble;
pub mod wal;

pub use millrace_wire::faults;
