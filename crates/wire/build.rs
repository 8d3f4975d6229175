//! Decides whether this build has the deliberate faults of `src/faults.rs`.
//!
//! Cargo gives the simulator's features to every program that it builds beside the simulator. An
//! optimised program may be installed or measured, so it gets the faults only on request.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(faults)");
    let is_requested = env::var_os("CARGO_FEATURE_FAULTS").is_some();
    let is_for_tests = env::var_os("CARGO_FEATURE_TEST_FAULTS").is_some();
    let is_debug = env::var("PROFILE").is_ok_and(|profile| profile == "debug");
    if is_requested || is_for_tests && is_debug {
        println!("cargo::rustc-cfg=faults");
    }
}
