//! Tests of the `loadgen` program that need no real node.
//!
//! `run.rs` tests the load against `fake_node.rs`. `verify.rs` tests the verifier on the files that
//! `cluster_files.rs` writes.

mod cluster_files;
mod fake_node;
mod run;
mod verify;
