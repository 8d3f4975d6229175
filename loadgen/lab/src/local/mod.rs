//! Starts nodes on this machine, for `scripts/cluster`, the experiments and the tests.
//!
//! `init.rs` makes a set as users do, `config.rs` writes a configuration by hand, and `process.rs`
//! runs a node. The tests and `chaos` choose their own ports and disks, and use these three
//! directly. `cluster.rs` builds a whole cluster from them, in one directory that outlives the
//! command. `command.rs` is its command line.

pub mod cluster;
pub mod command;
pub mod config;
pub mod init;
pub mod process;
mod setup;

pub use setup::{Setup, allowed_cpus};
