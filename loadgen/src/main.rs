//! The load generator under its name in a checkout. Read `cli.rs` next.

use std::process::ExitCode;

fn main() -> ExitCode {
    loadgen::cli::main("loadgen")
}
