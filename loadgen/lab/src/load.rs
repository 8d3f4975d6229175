//! The load of an experiment: `loadgen run` as a process of its own, so that a figure is what a
//! user would see.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use loadgen::Failure;
use loadgen::load::report::Report;

use super::child::Child;
use super::cluster::Cluster;
use crate::local::process::withhold_credentials;

/// How long a load may take beyond its own time: connecting, settling, writing the ledger.
const GRACE: Duration = Duration::from_secs(120);

/// One call of `loadgen run`.
#[derive(Clone, Debug)]
pub struct Load {
    flags: Vec<String>,
    /// Seconds of load before measuring.
    pub warmup_s: f64,
    /// Seconds to measure.
    pub seconds: f64,
}

impl Load {
    /// `flags` are those of `loadgen run`, separated by spaces.
    pub fn new(flags: &str, warmup_s: f64, seconds: f64) -> Load {
        Load {
            flags: flags.split_whitespace().map(str::to_owned).collect(),
            warmup_s,
            seconds,
        }
    }

    /// Adds one flag, which may contain spaces.
    pub fn flag(mut self, flag: impl Into<String>) -> Load {
        self.flags.push(flag.into());
        self
    }

    /// Starts the load with the cluster's own load generator.
    pub fn start(&self, cluster: &Cluster) -> Result<Running, Failure> {
        self.start_from(&cluster.paths().bin, cluster)
    }

    /// Starts the load with the load generator in the folder `bin`.
    pub fn start_from(&self, bin: &Path, cluster: &Cluster) -> Result<Running, Failure> {
        let json = cluster.dir().join("run.json");
        // An error means that no earlier load left a report.
        let _ = fs::remove_file(&json);
        let mut command = Command::new(bin.join("loadgen"));
        command
            .args(["run", "--nodes", &cluster.seeds().join(",")])
            .args(["--pids", &cluster.pids_flag()])
            .args(["--warmup", &self.warmup_s.to_string()])
            .args(["--seconds", &self.seconds.to_string()])
            .args(&self.flags);
        command.arg("--ledger").arg(cluster.ledger());
        command.arg("--json").arg(&json);
        command.arg("--disk").arg(cluster.dir());
        withhold_credentials(&mut command);
        let limit = Duration::from_secs_f64(self.warmup_s + self.seconds) + GRACE;
        let child = Child::start(&mut command, cluster.dir(), "load", limit)?;
        Ok(Running { child, json })
    }

    /// Runs the load to its end.
    pub fn run(&self, cluster: &Cluster) -> Result<Report, Failure> {
        self.start(cluster)?.finish()
    }
}

/// A load that has started.
pub struct Running {
    child: Child,
    json: PathBuf,
}

impl Running {
    /// Whether the process has exited.
    pub fn has_ended(&mut self) -> Result<bool, Failure> {
        self.child.has_ended()
    }

    /// Waits for the end. If the load failed, the error says why.
    pub fn finish(self) -> Result<Report, Failure> {
        let ended = self.child.wait()?;
        match ended.code {
            0 => Report::read(&self.json).map_err(Failure::failed),
            2 => Err(Failure::BadInput(ended.last_line())),
            _ => match Report::read(&self.json).ok().and_then(|it| it.early_end()) {
                Some(end) => Err(Failure::Failed(format!("the load ended {end}"))),
                None => Err(Failure::Failed(ended.tail(5))),
            },
        }
    }
}
