//! Experiments that disturb a cluster while a single load runs: `stall.rs` and `reconnect.rs`.
//!
//! [`run`] starts the load, lets the [`Disturbance`] act, probes the idle nodes, and verifies their
//! files.

use serde::Serialize;
use serde_json::json;

use super::cluster::Cluster;
use super::experiment::{Common, Outcome, checks_of};
use super::load::{Load, Running};
use super::{prove, say};
use crate::Failure;
use crate::load::report::Report;
use crate::local::Setup;

/// A disturbance of a cluster under one load.
pub trait Disturbance {
    /// The observations, which the JSON has as `seen`.
    type Seen: Serialize;
    /// What a run that passes has shown.
    const SUCCESS: &str;

    /// The cluster, and the most bytes that its nodes write.
    fn setup(&self) -> (Setup, u64);
    /// The load, which lasts longer than [`Disturbance::act`].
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

/// The observations of a disturbance, and the two checks that end each.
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

/// Runs a disturbance. Returns whether every check passed.
pub fn run<D: Disturbance>(disturbance: &D, common: &Common) -> Result<bool, Failure> {
    let (setup, written_bytes) = disturbance.setup();
    common.run(&setup, written_bytes, |cluster| {
        let mut running = disturbance.load(cluster).start(cluster)?;
        let mut own = disturbance.act(cluster, &mut running)?;
        say("waiting for the load to end and for the followers to catch up");
        let report = running.finish()?;
        D::probe(cluster, &report, &mut own)?;
        let seen = Observed {
            own,
            settled: report.settled,
            proven: prove(cluster, &report)?,
        };
        let mut failures = D::failures(&seen.own);
        failures.extend(common_failures(seen.settled, seen.proven));
        Ok(Outcome {
            text: disturbance.text(&seen.own, &report),
            checks: checks_of(&failures, D::SUCCESS),
            figures: json!({ "seen": seen, "report": report, "failures": failures }),
        })
    })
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
