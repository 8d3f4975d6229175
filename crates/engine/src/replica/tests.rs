//! Tests of the whole protocol, on the network of `test_kit.rs`.
//!
//! The tests of one role are in the folders `election`, `follower` and `leader`.

mod cause;
mod exchange;
mod flow;
mod hostile;
mod link;
mod mesh;
mod repair;
mod slow_line;
mod soak;
