//! The data directory of a node: its identity, the files of its logs, and its spare segments.
//!
//! It creates, opens, renames and frees files, and handles hard links, bad sectors and differences
//! between file systems. The contents of a segment belong to `wal`. Its file operations block, so
//! a running node calls them before its cores start, or on other threads.
//!
//! Start with `datadir/identity.rs` for the directory as a whole, and `files.rs` for one log.

pub(crate) mod checkpoint_file;
pub mod dense;
pub mod disk_check;
pub mod files;
pub(crate) mod filesystem;
pub(crate) mod freeing;
pub mod hard_links;
mod holes;
pub mod identity;
pub mod journal;
pub mod kept;
pub(crate) mod members;
pub(crate) mod pace;
pub(crate) mod packed;
pub mod removal;
pub(crate) mod restored_from;
pub(crate) mod spares;
pub(crate) mod summaries;
pub(crate) mod unreadable;
