//! The program `lab`. Read `cli.rs` next.

use std::process::ExitCode;

fn main() -> ExitCode {
    lab::cli::main()
}
