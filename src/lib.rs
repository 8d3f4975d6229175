//! millrace: a replicated log for Linux on bare metal.
//!
//! Applications use [`client`]. For the engine, start with `docs/architecture.md`: it draws the
//! modules, follows one append through the code, and gives the reason for each design decision.

#[cfg(feature = "node")]
pub mod admin;
#[cfg(feature = "node")]
pub mod atomic_file;
#[cfg(feature = "node")]
mod background;
#[cfg(feature = "node")]
pub mod bucket;
pub mod buffers;
pub mod client;
#[cfg(feature = "node")]
pub mod config;
#[cfg(feature = "node")]
pub mod datadir;
pub mod faults;
#[cfg(feature = "node")]
pub mod forward;
pub mod limits;
pub mod link;
#[cfg(feature = "node")]
pub mod offline;
#[cfg(feature = "node")]
pub mod reactor;
pub mod replica;
#[cfg(feature = "node")]
pub mod runtime;
#[cfg(feature = "node")]
pub mod security;
pub mod shard;
#[cfg(feature = "node")]
pub mod status;
#[cfg(feature = "node")]
pub use status as snapshot;
pub mod star;
#[cfg(feature = "client")]
pub mod transport;
pub mod types;
pub mod wal;
pub mod wire;
