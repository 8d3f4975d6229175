//! Experiments on a star of two clusters with a delaying proxy between them.
//!
//! Nodes 1 to 3 are cluster 1, and nodes 4 to 6 are cluster 2. [`Star`] acts as an operator does:
//! it runs `millrace star` and reads the nodes' status. `load.rs` has the load that follows the
//! primary, and `disaster.rs` the forced promotion. Read `tour.rs` next.

mod apart;
pub mod disaster;
mod load;
pub mod stall;
pub mod switches;
pub mod tour;
pub mod wan;

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use loadgen::Failure;
use loadgen::net::exchange;
use millrace_node::status_json::{LinkState, MirrorState, Role, Status};

use super::child::Child;
use super::cluster::Cluster;
use super::experiment::{Check, Common, Outcome};
use super::{Paths, require, retry, say};
use crate::local::Setup;
use crate::local::process::withhold_credentials;
use crate::net::proxy::Proxy;

/// Nodes of each cluster, and shards.
pub const SIZE: u16 = 3;
/// Delay between the clusters.
pub const ONE_WAY: Duration = Duration::from_millis(20);
/// How long the star may take to reach an expected state.
const PATIENCE: Duration = Duration::from_secs(60);
/// Small segments make the logs roll in a short run.
const SMALL_SEGMENTS: &str = "log.segment_bytes=8388608";

/// An offset in each shard.
pub type Offsets = [u64; SIZE as usize];

/// The nodes of cluster 1 or 2.
pub fn nodes_of(cluster: u16) -> RangeInclusive<u16> {
    (cluster - 1) * SIZE + 1..=cluster * SIZE
}

fn other(cluster: u16) -> u16 {
    3 - cluster
}

/// Two running clusters that form a star.
pub struct Star {
    program: PathBuf,
    /// Holds `star.toml` and each node's `node-N.toml`.
    dir: PathBuf,
    addresses: Vec<String>,
    /// Carries all traffic between the clusters.
    pub line: Proxy,
}

impl Star {
    /// Applies the `star.toml` in `dir`, and waits until cluster 2 mirrors cluster 1.
    pub fn found(
        paths: &Paths,
        dir: &Path,
        addresses: Vec<String>,
        line: Proxy,
    ) -> Result<Star, Failure> {
        let star = Star {
            program: paths.bin.join("millrace"),
            dir: dir.to_owned(),
            addresses,
            line,
        };
        retry(PATIENCE, || {
            star.order(&["finalize", "--node", &star.seeds(1)])
        })?;
        star.order(&["star", "apply", "star.toml"])?;
        star.catch_up(PATIENCE)?;
        Ok(star)
    }

    fn address(&self, node: u16) -> &str {
        &self.addresses[usize::from(node) - 1]
    }

    fn seeds(&self, cluster: u16) -> String {
        let all: Vec<&str> = nodes_of(cluster).map(|node| self.address(node)).collect();
        all.join(",")
    }

    fn start_order(&self, words: &[&str]) -> Result<Child, Failure> {
        let mut command = Command::new(&self.program);
        command.args(words).arg("--yes").current_dir(&self.dir);
        withhold_credentials(&mut command);
        // On loopback, a hand-written secondary has no certificate.
        if !self.address(1).starts_with("127.") {
            command.env("MILLRACE_CA_FILE", self.dir.join("ca.pem"));
        }
        let token = self.dir.join("operator.token");
        if token.exists() {
            command.env("MILLRACE_TOKEN_FILE", token);
        }
        Child::start(&mut command, &self.dir, "millrace", 2 * PATIENCE)
    }

    /// Runs `millrace` with `--yes`, and returns its output.
    fn order(&self, words: &[&str]) -> Result<String, Failure> {
        output(self.start_order(words)?)
    }

    /// Starts `millrace star switch`.
    pub fn start_switch(&self, to: u16) -> Result<Child, Failure> {
        self.start_order(&[
            "star",
            "switch",
            &to.to_string(),
            "--node",
            &self.seeds(other(to)),
        ])
    }

    /// Switches the primary, and waits until the load has followed and the old primary mirrors it.
    fn switch(&self, to: u16) -> Result<(), Failure> {
        output(self.start_switch(to)?)?;
        self.wait_for_appends(to)?;
        self.catch_up(PATIENCE).map(drop)
    }

    fn status(&self, node: u16) -> Result<Status, Failure> {
        let status = exchange::status(self.address(node));
        status.map_err(|error| Failure::Failed(format!("node {node}: {error}")))
    }

    /// The highest committed offsets in a cluster.
    fn committed(&self, cluster: u16) -> Result<Offsets, Failure> {
        let mut ends = Offsets::default();
        for node in nodes_of(cluster) {
            for (end, log) in ends.iter_mut().zip(self.status(node)?.shards) {
                *end = log.committed_offset.max(*end);
            }
        }
        Ok(ends)
    }

    /// Waits until every shard has committed new records in a cluster.
    fn wait_for_appends(&self, cluster: u16) -> Result<(), Failure> {
        let before = retry(PATIENCE, || self.committed(cluster))?;
        retry(PATIENCE, || {
            let now = self.committed(cluster)?;
            let grew = now.iter().zip(&before).all(|(now, before)| now > before);
            require(grew, || {
                format!("a shard of cluster {cluster} gets no appends: {now:?}")
            })
        })
    }

    /// Waits until every link and mirror replicates, and then until every node holds the records
    /// committed so far. Returns the primary and the ends of those records.
    pub fn catch_up(&self, limit: Duration) -> Result<(u16, Offsets), Failure> {
        let mut goal = None;
        retry(limit, || {
            let ends = match goal {
                Some(ends) => ends,
                None => self.committed(self.replicates(&Offsets::default())?)?,
            };
            goal = Some(ends);
            Ok((self.replicates(&ends)?, ends))
        })
    }

    /// Returns the primary if every link and mirror replicates and has reached `ends`.
    fn replicates(&self, ends: &Offsets) -> Result<u16, Failure> {
        let (mut links, mut mirrors, mut logs) = ([0; 2], [0; 2], 0);
        for node in 1..=2 * SIZE {
            let (status, side) = (self.status(node)?, usize::from(node > SIZE));
            for link in status.links.iter().chain(&status.feeds) {
                require(link.status == LinkState::Replicating, || {
                    format!("node {node}: {link:?}")
                })?;
            }
            links[side] += status.links.len();
            logs = status.shards.len().max(SIZE.into());
            for (log, end) in status
                .shards
                .iter()
                .zip(ends.iter().chain(std::iter::repeat(&0)))
            {
                let (shard, role, at) = (log.shard, &log.role, log.committed_offset);
                let is_fed = log.mirror_is(MirrorState::Replicating);
                let works = is_fed || matches!(role, Role::Leader | Role::Follower);
                require(works && at >= *end, || {
                    let star = &log.star;
                    format!("node {node}, shard {shard}: {role} at offset {at} of {end}, {star:?}")
                })?;
                mirrors[side] += usize::from(is_fed);
            }
        }
        // Each log has two followers and three mirrors.
        match (links, mirrors) {
            ([led, 0], [0, fed]) if [led, fed] == [2 * logs, 3 * logs] => Ok(1),
            ([0, led], [fed, 0]) if [led, fed] == [2 * logs, 3 * logs] => Ok(2),
            _ => Err(Failure::Failed(format!(
                "the clusters have {links:?} links and {mirrors:?} mirrors"
            ))),
        }
    }
}

/// Waits for a command that must succeed, and returns its output.
pub fn output(child: Child) -> Result<String, Failure> {
    let ended = child.wait()?;
    require(ended.code == 0, || ended.tail(5))?;
    Ok(ended.stdout)
}

fn files_check(holds: bool) -> Check {
    (
        holds,
        "verification of the files of both clusters".to_owned(),
    )
}

/// Runs an experiment that writes at most `bytes` on a new star, and prints its verdict.
fn run(
    paths: &Paths,
    settings: &[&str],
    bytes: u64,
    experiment: impl FnOnce(&mut Cluster, &Star) -> Result<Vec<Check>, Failure>,
) -> Result<bool, Failure> {
    let setup = Setup {
        nodes: 2 * SIZE,
        settings: settings.iter().map(ToString::to_string).collect(),
        proxy_delay: Some(ONE_WAY),
        is_star: true,
        ..Setup::default()
    };
    say("== starting two clusters of three nodes");
    let common = Common {
        paths: paths.clone(),
        json: None,
    };
    common.run(&setup, bytes, |nodes| {
        let line = nodes.proxy.take().expect("the setup has a proxy");
        let star = Star::found(nodes.paths(), nodes.dir(), nodes.addresses().to_vec(), line)?;
        Ok(Outcome {
            checks: experiment(nodes, &star)?,
            ..Outcome::default()
        })
    })
}
