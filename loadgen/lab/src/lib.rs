//! The lab: experiments on clusters of real processes on this machine. It is never installed.
//!
//! `bench` measures performance. `stall`, `rolling`, `catchup` and `chaos` inject faults
//! and check the outcome. `tokens` and `reach` measure the cost of one feature, and `star` has the
//! experiments on two clusters. They share `cluster.rs`, `load.rs` and this file's helpers. `age`
//! makes a cluster old.
//!
//! The scripts and the tests also use the parts below the experiments: `local` starts nodes, `net`
//! puts proxies between them, and `disk` damages their files. The load and the verifier are those
//! of `loadgen`. Read `cli.rs` next.

pub mod accounts;
pub mod age;
pub mod bench;
pub mod catchup;
pub mod chaos;
pub mod child;
pub mod cli;
pub mod cluster;
pub mod disk;
pub mod experiment;
pub mod kcat;
pub mod load;
pub mod local;
pub mod net;
pub mod reach;
pub mod rolling;
pub mod stall;
pub mod star;
pub mod summary;
pub mod tokens;

use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use loadgen::Failure;
use loadgen::load::report::Report;
use loadgen::records::ledger::Ledger;
use loadgen::signals::{go_on, rest};
use loadgen::verify::{self, Verdict, reader::Progress};

use cluster::Cluster;

/// Where an experiment finds its programs and puts its files.
#[derive(Args, Clone, Debug)]
pub struct Paths {
    /// The folder with the programs millrace and loadgen
    #[arg(long, default_value = "target/release")]
    pub bin: PathBuf,
    /// An existing folder on the disk under test; files created there are removed afterwards
    #[arg(long)]
    pub work: PathBuf,
}

impl Paths {
    /// Makes the paths absolute. Fails if one of them does not exist.
    pub fn checked(&self) -> Result<Paths, Failure> {
        let whole = |flag: &str, path: &Path| {
            let found = std::fs::canonicalize(path);
            found.map_err(|error| Failure::BadInput(format!("{flag} {}: {error}", path.display())))
        };
        for program in ["millrace", "loadgen"] {
            whole("--bin", &self.bin.join(program))?;
        }
        Ok(Paths {
            bin: whole("--bin", &self.bin)?,
            work: whole("--work", &self.work)?,
        })
    }

    /// These paths with the programs of another folder.
    pub fn with_bin(&self, bin: &Path) -> Paths {
        Paths {
            bin: bin.to_owned(),
            ..self.clone()
        }
    }
}

/// Stops the nodes and compares their files with the ledger of the last load.
pub fn verify_files(cluster: &Cluster) -> Result<Verdict, Failure> {
    cluster.down()?;
    let ledger = Ledger::read(&cluster.ledger()).map_err(Failure::failed)?;
    verify::verify(&ledger, &cluster.data(), &Progress::default()).map_err(Failure::failed)
}

/// Whether [`verify_files`] finds every record that this report acked. Prints each failure.
pub fn prove(cluster: &Cluster, report: &Report) -> Result<bool, Failure> {
    let verdict = verify_files(cluster)?;
    let failures = summary::failures(report, &verdict);
    say(verdict.text().trim_end());
    failures.iter().for_each(|failure| say(failure));
    Ok(failures.is_empty())
}

/// Saves the output of the nodes in `dir` for debugging.
fn keep_logs(experiment: &str, dir: &Path, mut nodes: RangeInclusive<u16>) {
    let folder = std::env::temp_dir().join(format!("{experiment}-logs-{}", std::process::id()));
    let copy = |node| {
        let name = format!("node-{node}.log");
        std::fs::copy(dir.join(&name), folder.join(&name)).map(drop)
    };
    match std::fs::create_dir_all(&folder).and_then(|()| nodes.try_for_each(copy)) {
        Ok(()) => say(&format!(
            "the output of the nodes is in {}",
            folder.display()
        )),
        Err(error) => say(&format!("cannot save the output of the nodes: {error}")),
    }
}

/// Writes a line of progress to stderr. A closed stderr is no reason to stop.
fn say(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}

/// Fails with the text of `problem` unless the condition holds.
fn require(holds: bool, problem: impl FnOnce() -> String) -> Result<(), Failure> {
    if holds {
        Ok(())
    } else {
        Err(Failure::Failed(problem()))
    }
}

/// Repeats an attempt until it succeeds, its input is bad, or `limit` has passed.
fn retry<T>(
    limit: Duration,
    mut attempt: impl FnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let until = Instant::now() + limit;
    loop {
        match attempt() {
            Err(Failure::Failed(text)) if Instant::now() >= until => {
                return Err(Failure::Failed(format!(
                    "after {} s: {text}",
                    limit.as_secs()
                )));
            }
            Err(Failure::Failed(_)) => rest(Duration::from_millis(100))?,
            result => return result,
        }
    }
}

/// The middle of the numbers, or the mean of the middle two; 0 without numbers.
pub fn median(numbers: &[f64]) -> f64 {
    let mut sorted = numbers.to_vec();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    match sorted.len() {
        0 => 0.0,
        len if len % 2 == 1 => sorted[middle],
        _ => f64::midpoint(sorted[middle - 1], sorted[middle]),
    }
}

#[cfg(test)]
#[path = "lib_tests.rs"]
mod tests;
