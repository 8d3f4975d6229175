//! Tools for files that no running node owns: backups, and the data directory of a stopped node.
//!
//! [`backup`] stores committed blocks in the node's own format. [`restore`] creates a data
//! directory from a backup. [`salvage`] truncates a log that no peer can repair. [`trial`] tries a
//! recovery. [`dump`] reads records. They use blocking I/O and no network; their commands are in
//! `cli`.
//!
//! Start with `offline/scan.rs`, which reads segments with the WAL's own checks, up to the first
//! damage. `offline/intact.rs` reads past damage.

pub mod backup;
pub mod dump;
mod intact;
pub mod owner;
mod padded;
pub mod restore;
pub mod salvage;
mod scan;
pub mod trial;
