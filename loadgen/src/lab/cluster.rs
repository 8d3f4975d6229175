//! A cluster of processes for one experiment, through `scripts/cluster`.
//!
//! [`Cluster::up`] starts it on free ports. Dropping the value stops it and deletes its files, also
//! after an error or a signal. Read `load.rs` next.

use std::ffi::OsStr;
use std::fs;
use std::net::TcpListener;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use millrace_client::driver::Credentials;

use super::child::{Child, Ended};
use super::star::disaster::Processes;
use super::{Paths, go_on, rest};
use crate::Failure;
use crate::net::proxy::{Proxy, Route, Trouble};

/// How far above a node its proxy listens, if there is one.
const PEER_PORTS: u16 = 50;

/// Base ports that are tried; a node listens at 100 x id above one of them.
const BASES: [u16; 5] = [7100, 12_100, 17_100, 22_100, 27_100];

/// How long the script may take for anything: it gives up by itself before.
const SCRIPT: Duration = Duration::from_secs(120);

/// How long a node may take to stop.
const STOP: Duration = Duration::from_secs(30);

/// The shape and the settings of a cluster.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Nodes.
    pub nodes: u16,
    /// Shards; as the nodes decide if none are named.
    pub shards: Option<u16>,
    /// Cores of each node.
    pub cores: u16,
    /// Settings, `section.key=value`.
    pub settings: Vec<String>,
    /// Makes the nodes reach each other through a proxy, with this delay each way.
    pub proxy_delay: Option<Duration>,
    /// Whether the nodes form two equal clusters. The proxy is then only between them.
    pub is_star: bool,
    /// Whether the cluster takes batches in the compact record encoding.
    pub is_compact: bool,
    /// Whether the nodes get a secret and certificates, and require TLS unless `settings` differ.
    pub is_tls: bool,
    /// The deliberate fault of the nodes; only a build with the feature `faults` has any.
    pub fault: Option<String>,
}

impl Default for Setup {
    fn default() -> Setup {
        Setup {
            nodes: 3,
            shards: None,
            cores: 1,
            settings: Vec::new(),
            proxy_delay: None,
            is_star: false,
            is_compact: false,
            is_tls: false,
            fault: None,
        }
    }
}

/// Nodes that run.
pub struct Cluster {
    paths: Paths,
    dir: PathBuf,
    addresses: Vec<String>,
    /// Nodes of one cluster; a star has twice as many.
    size: u16,
    fault: Option<String>,
    base_port: u16,
    /// The proxy between the nodes, if the setup asked for one.
    pub proxy: Option<Proxy>,
}

impl Setup {
    fn proxy(&self, base_port: u16, delay: Duration) -> Result<Proxy, Failure> {
        let route = |id: u16| {
            let at = |more: u16| ([127, 0, 0, 1], base_port + 100 * id + more).into();
            Route {
                listen: at(PEER_PORTS),
                target: at(0),
            }
        };
        let routes: Vec<Route> = (1..=self.nodes).map(route).collect();
        let trouble = Trouble {
            delay,
            ..Trouble::default()
        };
        Proxy::start(&routes, trouble).map_err(Failure::failed)
    }

    /// A base port above which all ports of the nodes and the proxy are free.
    fn free_base_port(&self) -> Result<u16, Failure> {
        let mut offsets = Vec::from_iter(0..self.cores);
        offsets.extend(self.proxy_delay.map(|_| PEER_PORTS));
        let offsets = &offsets;
        let ports = |base: u16| {
            let nodes = (1..=self.nodes).map(move |id| base + 100 * id);
            nodes.flat_map(move |port| offsets.iter().map(move |offset| port + offset))
        };
        let free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
        let found = BASES.into_iter().find(|base| ports(*base).all(free));
        found.ok_or_else(|| Failure::Failed(format!("no free ports above any of {BASES:?}")))
    }
}

impl Cluster {
    /// Starts the nodes in a new folder and waits until every shard is led.
    pub fn up(paths: &Paths, setup: &Setup) -> Result<Cluster, Failure> {
        static NUMBER: AtomicU32 = AtomicU32::new(1);
        let base_port = setup.free_base_port()?;
        let proxy = setup.proxy_delay.map(|delay| setup.proxy(base_port, delay));
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let size = setup.nodes / if setup.is_star { 2 } else { 1 };
        let cluster = Cluster {
            size,
            base_port,
            proxy: proxy.transpose()?,
            fault: setup.fault.clone(),
            paths: paths.clone(),
            dir: paths.work.join(format!("cluster-{number}")),
            addresses: (1..=setup.nodes)
                .map(|id| format!("127.0.0.1:{}", base_port + 100 * id))
                .collect(),
        };
        let mut flags = vec!["up".to_owned(), size.to_string()];
        flags.extend(setup.is_star.then(|| "--star".to_owned()));
        flags.extend(setup.is_compact.then(|| "--compact".to_owned()));
        flags.extend(setup.is_tls.then(|| "--tls".to_owned()));
        let mut flag = |name: &str, value: String| flags.extend([name.to_owned(), value]);
        flag("--base-port", base_port.to_string());
        flag("--cores", setup.cores.to_string());
        if let Some(shards) = setup.shards {
            flag("--shards", shards.to_string());
        }
        if cluster.proxy.is_some() {
            flag("--peer-ports", PEER_PORTS.to_string());
        }
        for setting in &setup.settings {
            flag("--set", setting.clone());
        }
        let ended = cluster.script(&flags)?;
        match ended.code {
            0 => Ok(cluster),
            2 => Err(Failure::BadInput(ended.last_line())),
            _ => Err(Failure::Failed(ended.tail(30))),
        }
    }

    fn script(&self, flags: &[impl AsRef<OsStr>]) -> Result<Ended, Failure> {
        let mut command = self.command(flags);
        Child::start(&mut command, &self.paths.work, "script", SCRIPT)?.wait()
    }

    fn command(&self, flags: &[impl AsRef<OsStr>]) -> Command {
        let mut command = Command::new(&self.paths.cluster);
        command
            .args(flags)
            .arg("--dir")
            .arg(&self.dir)
            .env("MILLRACE_BIN", self.paths.bin.join("millrace"))
            .env("LOADGEN_BIN", self.paths.bin.join("loadgen"));
        command.envs(self.fault.iter().map(|fault| ("MILLRACE_FAULT", fault)));
        super::without_credentials(&mut command);
        command
    }

    /// The programs and folders that it was started with.
    pub fn paths(&self) -> &Paths {
        &self.paths
    }

    /// The folder with the configuration, data and log of each node.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The CA of a cluster that was set up with TLS.
    pub fn ca_file(&self) -> PathBuf {
        self.dir.join("ca.pem")
    }

    /// The credentials for TLS with that cluster.
    pub fn tls(&self) -> Result<Credentials, Failure> {
        Credentials::tls(self.ca_file()).map_err(Failure::failed)
    }

    /// Replaces the certificate of its nodes.
    pub fn renew(&self) -> Result<(), Failure> {
        succeeded(self.script(&["renew"])?)
    }

    /// Where a load keeps its ledger.
    pub fn ledger(&self) -> PathBuf {
        self.dir.join("run.ledger")
    }

    /// Base address of each node, by id.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// An address beside those of the nodes, for a gateway.
    pub fn spare_address(&self) -> String {
        format!("127.0.0.1:{}", self.base_port)
    }

    /// The addresses for `loadgen run`, which does not follow a star: those of its first cluster.
    pub fn seeds(&self) -> &[String] {
        &self.addresses[..usize::from(self.size)]
    }

    /// The data directory of each node, by id.
    pub fn data(&self) -> Vec<PathBuf> {
        let of = |id| self.dir.join(format!("node-{id}"));
        (1..=self.addresses.len()).map(of).collect()
    }

    /// `id=pid` of each node, separated by commas.
    pub fn pids(&self) -> Result<String, Failure> {
        let ended = self.script(&["pids"])?;
        match ended.code {
            0 => Ok(ended.stdout.trim().to_owned()),
            _ => Err(Failure::Failed(ended.tail(5))),
        }
    }

    /// The process of one node.
    pub fn pid(&self, node: u64) -> Result<u32, Failure> {
        let pids = self.pids()?;
        let own = |pair: &str| {
            pair.split_once('=')
                .filter(|(id, _)| *id == node.to_string())?
                .1
                .parse()
                .ok()
        };
        let pid = pids.split(',').find_map(own);
        pid.ok_or_else(|| Failure::Failed(format!("node {node} does not run")))
    }

    /// The process of each node, by id.
    pub fn node_pids(&self) -> Result<Vec<u32>, Failure> {
        (1..=self.addresses.len() as u64)
            .map(|node| self.pid(node))
            .collect()
    }

    /// Kills a node and restarts it with an empty disk, which forces a full catch-up. Returns the
    /// path of its old files. The caller deletes them between measurements, because discarding
    /// their blocks stalls other writers on the same disk.
    pub fn restart_emptied(&self, node: u64) -> Result<PathBuf, Failure> {
        let id = node.to_string();
        succeeded(self.script(&["kill", &id])?)?;
        let aside = self.dir.join(format!("node-{id}.aside"));
        fs::rename(&self.data()[node as usize - 1], &aside).map_err(Failure::failed)?;
        self.start_node(node)?;
        Ok(aside)
    }

    /// Stops one node cleanly; returns when its process has ended.
    pub fn stop_node(&self, node: u64) -> Result<(), Failure> {
        self.end_nodes(&[node], libc::SIGTERM)
    }

    /// Sends a signal to several nodes at once; returns when their processes have ended.
    fn end_nodes(&self, nodes: &[u64], signal: libc::c_int) -> Result<(), Failure> {
        let pids: Result<Vec<u32>, Failure> = nodes.iter().map(|node| self.pid(*node)).collect();
        for pid in pids? {
            // SAFETY: the script has just said that this process is its node.
            unsafe { libc::kill(pid as libc::pid_t, signal) };
        }
        let until = Instant::now() + STOP;
        while let Some(node) = nodes.iter().find(|node| self.pid(**node).is_ok()) {
            if Instant::now() >= until {
                return Err(Failure::Failed(format!("node {node} does not stop")));
            }
            rest(Duration::from_millis(20))?;
        }
        Ok(())
    }

    /// Starts one node again and waits until it answers.
    pub fn start_node(&self, node: u64) -> Result<(), Failure> {
        succeeded(self.script(&["start", &node.to_string()])?)
    }

    /// Stops the nodes; their files stay until the value is dropped.
    pub fn stop(&self) -> Result<(), Failure> {
        go_on()?;
        succeeded(self.script(&["down"])?)
    }
}

impl Processes for Cluster {
    fn end(&mut self, nodes: RangeInclusive<u16>, signal: libc::c_int) -> Result<(), Failure> {
        self.end_nodes(&nodes.map(u64::from).collect::<Vec<_>>(), signal)
    }

    fn restart(&mut self, node: u16) -> Result<(), Failure> {
        self.start_node(node.into())
    }
}

fn succeeded(ended: Ended) -> Result<(), Failure> {
    match ended.code {
        0 => Ok(()),
        _ => Err(Failure::Failed(ended.tail(5))),
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if self.dir.join("cluster").exists() {
            // This runs even after a signal, when no other command is started. If a node does not
            // stop, the calling script retries.
            let _ = self.command(&["down"]).output();
        }
        let _ = fs::remove_dir_all(&self.dir);
    }
}
