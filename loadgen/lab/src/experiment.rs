//! The runner of all experiments on loopback that end with a verdict.
//!
//! An experiment is a [`Setup`], and a function that loads, disturbs and probes the cluster.
//! [`Common::run`] does the rest: it checks the disk, starts and removes the cluster, prints the
//! checks, writes the figures, and keeps the nodes' output after a failure.

use std::fmt::Write as _;
use std::path::PathBuf;

use clap::Args;
use loadgen::Failure;
use loadgen::output::{print, write_json};
use loadgen::signals::catch_signals;
use serde_json::Value;

use super::cluster::Cluster;
use super::{Paths, go_on, keep_logs};
use crate::disk::space;
use crate::local::Setup;

/// The flags of every experiment that writes its figures.
#[derive(Args, Clone, Debug)]
pub struct Common {
    /// The programs and the folder for the nodes' files.
    #[command(flatten)]
    pub paths: Paths,
    /// Where to write all figures
    #[arg(long)]
    pub json: Option<PathBuf>,
}

/// Whether a bound holds, and the figure with its bound in words.
pub type Check = (bool, String);

/// What an experiment found.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Tables and figures, which are printed before the checks.
    pub text: String,
    /// The experiment passes if all of these hold.
    pub checks: Vec<Check>,
    /// The content of `--json`.
    pub figures: Value,
}

impl Common {
    /// Runs an experiment on a new cluster that will write at most `written_bytes`. Returns whether
    /// every check passed.
    pub fn run(
        &self,
        setup: &Setup,
        written_bytes: u64,
        experiment: impl FnOnce(&mut Cluster) -> Result<Outcome, Failure>,
    ) -> Result<bool, Failure> {
        let paths = self.paths.checked()?;
        space::check(&paths.work, setup.nodes.into(), written_bytes)?;
        catch_signals();
        let mut cluster = Cluster::up(&paths, setup)?;
        let result = experiment(&mut cluster).and_then(|outcome| {
            print(&(outcome.text + &verdict(&outcome.checks)))?;
            write_json(self.json.as_deref(), &outcome.figures)?;
            Ok(failed(&outcome.checks).is_empty())
        });
        let was_interrupted = go_on().is_err();
        if matches!(result, Ok(false) | Err(Failure::Failed(_))) && !was_interrupted {
            keep_logs("lab", cluster.dir(), 1..=setup.nodes);
        }
        result
    }
}

/// One failed check for each sentence of `failures`. Without any, the one check `success`.
pub fn checks_of(failures: &[String], success: &str) -> Vec<Check> {
    if failures.is_empty() {
        return vec![(true, success.to_owned())];
    }
    failures.iter().map(|text| (false, text.clone())).collect()
}

/// The positions of the checks that do not hold.
pub fn failed(checks: &[Check]) -> Vec<usize> {
    (0..checks.len()).filter(|at| !checks[*at].0).collect()
}

/// A line for each check, and one for all.
pub fn verdict(checks: &[Check]) -> String {
    let mut out = String::new();
    for (holds, text) in checks {
        let word = if *holds { "holds" } else { "FAILED" };
        let _ = writeln!(out, "{word:<11} {text}");
    }
    match failed(checks).len() {
        0 => out + "ok          every check holds\n",
        count => format!(
            "{out}NOT OK      {count} of {} checks failed\n",
            checks.len()
        ),
    }
}
