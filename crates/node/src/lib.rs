//! The node: everything that the engine needs from a machine, and what operators see of it.
//!
//! [`runtime`] starts the cores and drives the engine on each, with the event loop of [`reactor`]
//! and the files of [`datadir`]. [`admin`] serves the [`status`]. [`offline`] works on a stopped
//! node's files. Read `runtime.rs` first.

pub mod admin;
pub mod atomic_file;
pub mod background;
pub mod config;
pub mod counter;
pub mod datadir;
pub mod deleted;
pub mod init;
pub mod local;
pub mod machine;
pub mod offline;
pub mod plans;
pub mod reactor;
pub mod runtime;
pub mod security;
pub mod status;
pub mod status_json;
