//! The load generator under the name that an installation gives it.
//!
//! Only the feature `loadgen` builds it, because a checkout has the same program as `loadgen`.

use std::process::ExitCode;

fn main() -> ExitCode {
    loadgen::cli::main("millrace-loadgen")
}
