//! The steps that experiments share.
//!
//! [`set_up`] checks the disk and starts a cluster. An [`Experiment`] disturbs that cluster while a
//! single load runs: [`run`] starts the load, lets the experiment act, probes the idle nodes,
//! verifies their files, and prints the verdict. `stall.rs` and `reconnect.rs` are such
//! experiments.

use std::fmt::Write as _;
use std::path::PathBuf;

use clap::Args;
use serde::Serialize;
use serde_json::json;

use super::cluster::{Cluster, Setup};
use super::load::{Load, Running};
use super::{Paths, prove, say};
use crate::Failure;
use crate::disk::space;
use crate::load::report::Report;
use crate::output::{print, write_json};
use crate::signals::catch_signals;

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

/// Checks the paths and the free space, and starts a cluster that will write `written_bytes`.
pub fn set_up(paths: &Paths, setup: &Setup, written_bytes: u64) -> Result<Cluster, Failure> {
    let paths = paths.checked()?;
    space::check(&paths.work, setup.nodes.into(), written_bytes)?;
    catch_signals();
    Cluster::up(&paths, setup)
}

/// A disturbance of a cluster under one load.
pub trait Experiment {
    /// The observations, which the JSON has as `seen`.
    type Seen: Serialize;
    /// The last line of a run that passes.
    const SUCCESS: &str;

    /// The cluster, and the most bytes that its nodes write.
    fn setup(&self) -> (Setup, u64);
    /// The load, which lasts longer than [`Experiment::act`].
    fn load(&self, cluster: &Cluster) -> Load;
    /// Disturbs the cluster. The load has just started.
    fn act(&self, cluster: &Cluster, load: &mut Running) -> Result<Self::Seen, Failure>;
    /// Completes the observations after the load, while the nodes still run.
    fn probe(cluster: &Cluster, report: &Report, seen: &mut Self::Seen) -> Result<(), Failure>;
    /// One sentence for each failed check.
    fn failures(seen: &Self::Seen) -> Vec<String>;
    /// The observations as text.
    fn text(&self, seen: &Self::Seen, report: &Report) -> String;
}

/// The observations of an experiment, and the two checks that end every experiment.
#[derive(Serialize)]
struct Observed<T> {
    #[serde(flatten)]
    own: T,
    /// Whether every follower caught up after the load.
    settled: bool,
    /// Whether the files of all nodes hold every acked record.
    proven: bool,
}

fn common_failures(settled: bool, proven: bool) -> Vec<String> {
    let mut failures = Vec::new();
    if !settled {
        failures.push("a follower still lacked records a minute after the load".to_owned());
    }
    if !proven {
        failures.push("the files of the nodes do not hold what was acked, see above".to_owned());
    }
    failures
}

/// Runs an experiment. Returns whether every check passed.
pub fn run<E: Experiment>(experiment: &E, common: &Common) -> Result<bool, Failure> {
    let (setup, written_bytes) = experiment.setup();
    let cluster = set_up(&common.paths, &setup, written_bytes)?;
    let mut running = experiment.load(&cluster).start(&cluster)?;
    let mut own = experiment.act(&cluster, &mut running)?;
    say("waiting for the load to end and for the followers to catch up");
    let report = running.finish()?;
    E::probe(&cluster, &report, &mut own)?;
    let seen = Observed {
        own,
        settled: report.settled,
        proven: prove(&cluster, &report)?,
    };
    let mut failures = E::failures(&seen.own);
    failures.extend(common_failures(seen.settled, seen.proven));
    let mut out = experiment.text(&seen.own, &report);
    for failure in &failures {
        let _ = writeln!(out, "FAILED      {failure}");
    }
    if failures.is_empty() {
        let _ = writeln!(out, "ok          {}", E::SUCCESS);
    }
    print(&out)?;
    let all = json!({ "seen": seen, "report": report, "failures": failures });
    write_json(common.json.as_deref(), &all)?;
    Ok(failures.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lagging_follower_and_bad_files_each_fail() {
        assert!(common_failures(true, true).is_empty());
        assert!(
            common_failures(false, true)
                .concat()
                .contains("lacked records")
        );
        assert!(
            common_failures(true, false)
                .concat()
                .contains("do not hold")
        );
    }
}
