//! Load generator and verifier for millrace.
//!
//! - `run` loads a cluster and names its limit. It can record each batch's outcome in a ledger.
//! - `read` measures how fast the client library reads existing logs.
//! - `verify` compares a ledger with the segment files of the stopped nodes.
//!
//! `load` sends the records of `records` over `net`, and `measure` counts them. `verify` reads the
//! nodes' files. It uses only the engine's formats, so its proof does not depend on the code under
//! test. The unpublished crate in `loadgen/lab` builds experiments from these parts. Read `cli.rs`
//! next.

pub mod cli;
pub mod load;
pub mod measure;
pub mod net;
pub mod output;
pub mod random;
pub mod records;
pub mod signals;
pub mod verify;

/// Why a command ends without a verdict.
#[derive(Debug)]
pub enum Failure {
    /// The input is wrong: exit code 2.
    BadInput(String),
    /// It went wrong: exit code 1.
    Failed(String),
}

impl Failure {
    /// A failure with the text of `error`.
    pub fn failed(error: impl std::fmt::Display) -> Failure {
        Failure::Failed(error.to_string())
    }

    /// A failure that names a file.
    pub fn at(path: &std::path::Path, error: impl std::fmt::Display) -> Failure {
        Failure::Failed(format!("{}: {error}", path.display()))
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Failure::BadInput(text) | Failure::Failed(text)) = self;
        formatter.write_str(text)
    }
}
