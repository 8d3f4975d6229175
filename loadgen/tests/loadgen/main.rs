//! Tests of the `loadgen` program that need no real node.
//!
//! `run.rs` and `library.rs` test the load against `fake_node.rs`. `verify.rs` tests the verifier
//! on the files that `cluster_files.rs` writes.

mod cluster_files;
mod fake_node;
mod library;
mod run;
mod verify;
