//! Tools for files that no running node owns: backups, and the data directory of a stopped node.
//!
//! [`backup`] stores committed blocks in the node's own format. [`restore`] creates a data
//! directory from a backup. [`salvage`] truncates a log that no peer can repair. [`trial`] tries a
//! recovery. They use blocking I/O and no network; their commands are in `cli`.
//!
//! Start with `offline/scan.rs`: all of them read segments through it, with the WAL's own checks.

pub mod backup;
mod padded;
pub mod restore;
pub mod salvage;
mod scan;
pub mod trial;
