//! What the tests with real processes share. `tests/node` and `tests/slow` both include it.
//!
//! [`Cluster`] runs several nodes, and [`Place`] holds the files of a single one. [`wait_until`] is
//! the way to wait. Every child is killed by its own id when its handle is dropped, and every
//! directory goes away with its test. Nothing else on the machine is touched.

#![allow(
    dead_code,
    unused_imports,
    reason = "each of the two programs uses a part"
)]

mod cluster;
mod command;
pub mod copies;
pub mod counts;
mod founding;
pub mod gateway;
pub mod http;
pub mod load;
pub mod loadgen;
mod log;
pub mod machine;
mod network;
mod node;
pub mod payments;
pub mod ports;
pub mod relay;
pub mod star;
pub mod streams;
pub mod tables;
mod wait;
pub mod wire;

pub use cluster::Cluster;
pub use command::{
    append, assert_appended, fails, feed, finish, finish_within, lines, lock_at_most, millrace,
    noise, prints, read, refuses, succeeds, tail, text,
};
pub use founding::SMALL_POOL;
pub use lab::local::process::die_with_us;
pub use network::Network;
pub use node::{Node, Place, found_if_empty};
pub use wait::{PATIENCE, wait_until, wait_until_stopped, wait_up_to};

/// Fails the test on a machine that cannot pin two cores.
#[track_caller]
pub fn need_two_cpus() {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    assert!(cpus >= 2, "this test needs two CPUs, and has only one");
}
