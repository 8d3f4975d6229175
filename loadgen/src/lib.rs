//! Load generator and verifier for millrace.
//!
//! - `run` loads a cluster and names its limit. It can record each batch's outcome in a ledger.
//! - `read` measures how fast the client library reads existing logs.
//! - `verify` compares a ledger with the segment files of the stopped nodes.
//! - `tamper` damages a copy of those files to test the verifier.
//! - `summary` gives the overall verdict.
//! - `cluster` starts and stops nodes on this machine, for `scripts/cluster`.
//! - `bench`, `sweep`, `stall` and `star` run whole experiments on their own clusters.
//! - `proxy` relays connections, and delays or breaks them.
//! - `cut` builds the disk image that a power loss would leave.
//! - `damage` damages a file of a crashed node, for its set to heal.
//!
//! `load` sends the records of `records` over `net`, and `measure` counts them. `verify` reads the
//! nodes' files, and `disk` damages them. `local` starts nodes, and `lab` builds experiments from
//! all of these. The verifier uses only the engine's formats, so its proof does not depend on the
//! code under test. Read `cli.rs` next.

pub mod cli;
pub mod disk;
pub mod lab;
pub mod load;
pub mod local;
pub mod measure;
pub mod net;
pub mod output;
pub mod random;
pub mod records;
pub mod signals;
pub mod summary;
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
    fn failed(error: impl std::fmt::Display) -> Failure {
        Failure::Failed(error.to_string())
    }

    fn at(path: &std::path::Path, error: impl std::fmt::Display) -> Failure {
        Failure::Failed(format!("{}: {error}", path.display()))
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Failure::BadInput(text) | Failure::Failed(text)) = self;
        formatter.write_str(text)
    }
}
