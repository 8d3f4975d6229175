//! The nodes of an ageing cluster, of its mirror and of its restored copy.
//!
//! Each machine has a number, a loopback address and a folder from `millrace init`. No number is
//! used twice. Only the main thread may start nodes, because a node dies with the thread that
//! started it. `years.rs` decides when a node is replaced.

use std::collections::BTreeMap;
use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Command;

use loadgen::Failure;
use loadgen::net::nodes::NodeStatus;
use loadgen::random::Random;

use super::PATIENCE;
use super::operator::Operator;
use crate::local::allowed_cpus;
use crate::local::config::Config;
use crate::local::init::Home;
use crate::local::process::{Process, STOP, die_with_us, last_lines, log_to, serve};
use crate::{Paths, kcat, require, retry};

/// The machine of node 1, which is never replaced.
pub const FOUNDER: u16 = 1;
/// The only machine of the secondary.
pub const MIRROR: u16 = 4;
/// Shards of `default`. The catalog is the next log.
pub const DEFAULT_SHARDS: u16 = 1;
/// A small pool, so that each of its logs holds hundreds of streams in turn.
const POOL: u16 = 9;
/// No test or other experiment uses this base port.
const PORT: u16 = 6_100;
/// A small budget, so that a short load fills the caches of a new node.
pub const MEMORY_BYTES: usize = 32 << 20;

/// The settings that differ between nodes and starts. A new cluster has the first value of each.
const VARIED: [(&str, [u32; 3]); 4] = [
    ("log.segment_bytes", [4 << 20, 16 << 20, 64 << 20]),
    ("log.write_depth", [8, 1, 32]),
    ("log.checkpoint_interval_ms", [1_000, 100, 10_000]),
    ("link.catch_up_bytes_per_s", [0, 64 << 20, 512 << 20]),
];

/// The ways of `docs/operating/replace.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replacement {
    /// A node with a new id takes over from a running node.
    Running,
    /// A node with a new id takes over from a killed node.
    Dead,
    /// The new node takes the id of a killed node.
    SameId,
}

/// All machines. Dropping them kills the nodes.
pub struct Machines {
    paths: Paths,
    random: Random,
    running: BTreeMap<u16, Process>,
    last: u16,
}

impl Machines {
    /// No machine yet.
    pub fn new(paths: &Paths, seed: u64) -> Machines {
        Machines {
            paths: paths.clone(),
            random: Random::new(seed),
            running: BTreeMap::new(),
            last: MIRROR,
        }
    }

    /// The numbers of all machines, former ones included.
    pub fn numbers(&self) -> RangeInclusive<u16> {
        1..=self.last
    }

    /// The pid and the home of each running node of the primary.
    pub fn members(&self) -> Vec<(u32, Home)> {
        let members = self.running.iter().filter(|it| *it.0 != MIRROR);
        Vec::from_iter(members.map(|(number, node)| (node.pid(), self.home(*number))))
    }

    /// The operator who works on this machine.
    pub fn operator(&self, number: u16) -> Operator {
        Operator::new(&self.paths, self.home(number))
    }

    /// The id of a machine's node.
    pub fn id(&self, number: u16) -> Result<u32, Failure> {
        let config = Config::read(&self.home(number).config_file())?;
        let id = config.get("node.id").and_then(toml::Value::as_integer);
        Ok(id.expect("init writes the id") as u32)
    }

    /// Makes a primary of three nodes, and its secondary.
    pub fn found(&mut self, operator: &Operator) -> Result<(), Failure> {
        let (founder, mirror) = (self.home(FOUNDER), self.home(MIRROR));
        let mut first = self.settings(FOUNDER)?;
        first.push(format!("cluster.shards={DEFAULT_SHARDS}"));
        first.push(format!("cluster.stream_shards={POOL}"));
        founder.found(self.millrace(), &first)?;
        self.start(FOUNDER)?;
        let mut addresses = Vec::new();
        for number in FOUNDER + 1..MIRROR {
            let home = self.home(number);
            home.join(self.millrace(), &founder, &self.settings(number)?)?;
            self.start(number)?;
            addresses.push(home.address);
        }
        founder.add(self.millrace(), &addresses)?;
        mirror.mirror(self.millrace(), &founder, &[], &self.settings(MIRROR)?)?;
        self.start(MIRROR)?;
        operator.run("star add", &[&mirror.address, "--yes"])?;
        operator.wait_until_mirrored()
    }

    /// Replaces a machine by one with other settings. Returns the new machine's number.
    pub fn replace(
        &mut self,
        operator: &Operator,
        old: u16,
        how: Replacement,
    ) -> Result<u16, Failure> {
        let (id, new) = (self.id(old)?, self.last + 1);
        if how != Replacement::Running {
            self.stop(old, libc::SIGKILL)?;
        }
        let (founder, home, settings) = (self.home(FOUNDER), self.home(new), self.settings(new)?);
        operator.insist("init --join", || match how {
            Replacement::SameId => home.join_as(self.millrace(), &founder, id, &settings),
            _ => home.join(self.millrace(), &founder, &settings),
        })?;
        self.last = new;
        self.start_with_new_settings(new)?;
        // The secondary is switched off, and would miss a new secret.
        operator.run(
            "node replace --keep-secrets",
            &[&id.to_string(), &home.address],
        )?;
        if let Some(mut removed) = self.running.remove(&old) {
            let status = removed.wait(PATIENCE);
            require(status.is_some_and(|it| it.success()), || {
                format!("the removed node of machine {old} did not exit with 0: {status:?}")
            })?;
        }
        fs::remove_dir_all(self.home(old).folder).map_err(Failure::failed)?;
        Ok(new)
    }

    /// Stops all nodes, and founds a cluster of one node from a backup.
    pub fn restore(&mut self, backup: &Path) -> Result<Operator, Failure> {
        self.check_alive()?;
        self.running.clear();
        let new = self.last + 1;
        self.home(new)
            .restore(self.millrace(), backup, &self.settings(new)?)?;
        self.last = new;
        self.start_with_new_settings(new)?;
        let operator = self.operator(new);
        operator.run("stream repair", &[])?;
        operator.run("status", &[])?;
        Ok(operator)
    }

    /// Draws the settings of a stopped node, and starts it.
    pub fn start_with_new_settings(&mut self, number: u16) -> Result<(), Failure> {
        let path = self.home(number).config_file();
        let mut config = Config::read(&path)?;
        for (key, values) in VARIED {
            config.set(key, self.random.pick(&values));
        }
        config.write(&path)?;
        self.start(number)
    }

    /// Starts a node, and waits until it answers.
    pub fn start(&mut self, number: u16) -> Result<(), Failure> {
        let (home, mut command) = (self.home(number), self.millrace());
        log_to(serve(&mut command, &home.config_file()), &self.log(number))?;
        die_with_us(&mut command);
        self.running.insert(number, Process::start(&mut command)?);
        retry(PATIENCE, || match NodeStatus::ask(&home.address) {
            Err(error) if self.check_alive().is_ok() => Err(Failure::at(&home.folder, error)),
            _ => Ok(()),
        })?;
        self.check_alive()
    }

    /// Signals a node, and waits until it has ended.
    pub fn stop(&mut self, number: u16, signal: libc::c_int) -> Result<(), Failure> {
        self.check_alive()?;
        let mut node = self.running.remove(&number).expect("the node runs");
        node.signal(signal);
        let status = node.wait(STOP);
        let is_clean = status.is_some_and(|it| it.success() || signal == libc::SIGKILL);
        require(is_clean, || {
            format!("the node of machine {number} did not stop cleanly: {status:?}")
        })
    }

    /// Fails if a node has ended by itself.
    pub fn check_alive(&mut self) -> Result<(), Failure> {
        let mut nodes = self.running.iter_mut();
        let Some((number, status)) = nodes.find_map(|(it, node)| Some((*it, node.ended()?))) else {
            return Ok(());
        };
        let said = fs::read_to_string(self.log(number)).unwrap_or_default();
        Err(Failure::Failed(format!(
            "the node of machine {number} exited unexpectedly, {status}:\n{}",
            last_lines(&said, 12)
        )))
    }

    fn home(&self, number: u16) -> Home {
        // The pid keeps simultaneous runs apart.
        let [.., high, low] = std::process::id().to_be_bytes();
        let folder = self.paths.work.join(format!("machine-{number}"));
        Home {
            data: folder.join("data"),
            folder,
            address: format!("127.{high}.{low}.{number}:{PORT}"),
        }
    }

    fn log(&self, number: u16) -> PathBuf {
        self.paths.work.join(format!("node-{number}.log"))
    }

    fn millrace(&self) -> Command {
        self.operator(FOUNDER).millrace()
    }

    /// The settings that `init` gets on a machine.
    fn settings(&self, number: u16) -> Result<Vec<String>, Failure> {
        let cpus = allowed_cpus()?;
        let mut settings = vec![
            format!("cores.cpus=[{}]", cpus[usize::from(number) % cpus.len()]),
            format!("node.memory_bytes={MEMORY_BYTES}"),
            format!("kafka.listen={}", kafka_address(&self.home(number))),
        ];
        settings.extend(VARIED.map(|(key, values)| format!("{key}={}", values[0])));
        Ok(settings)
    }
}

/// Where a machine serves Kafka's clients.
pub fn kafka_address(home: &Home) -> String {
    let (host, _) = home.address.rsplit_once(':').expect("it has a port");
    format!("{host}:{}", PORT + kcat::PORT_ABOVE)
}
