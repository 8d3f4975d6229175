//! The `millrace` command. The subcommands are in `cli/`, and the node is in `runtime`.
//!
//! Exit codes: 0 done, 1 failed, 2 bad input. Bad input prints one line with the value, the rule
//! and the fix.

mod cli;

use std::process::ExitCode;

fn main() -> ExitCode {
    cli::run()
}
