//! The cluster of one experiment: a [`local`] cluster on free ports, perhaps behind a proxy.
//!
//! Dropping the value stops the nodes and deletes their files, also after an error or a signal.
//! Read `load.rs` next.

use std::fs;
use std::ops::{Deref, RangeInclusive};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use loadgen::Failure;
use millrace_client::driver::Credentials;

use super::star::disaster::Processes;
use super::{Paths, go_on};
use crate::local::{self, Setup};
use crate::net::proxy::{Proxy, Route, Trouble};

/// How far above a node its proxy listens, if there is one.
const PEER_PORTS: u16 = 50;

/// Nodes that run.
pub struct Cluster {
    local: local::cluster::Cluster,
    paths: Paths,
    addresses: Vec<String>,
    /// Nodes of one cluster; a star has twice as many.
    size: u16,
    /// The proxy between the nodes, if the setup asked for one.
    pub proxy: Option<Proxy>,
}

fn start_proxy(nodes: u16, base_port: u16, delay: Duration) -> Result<Proxy, Failure> {
    let route = |id: u16| {
        let at = |more: u16| ([127, 0, 0, 1], base_port + 100 * id + more).into();
        Route {
            listen: at(PEER_PORTS),
            target: at(0),
        }
    };
    let routes: Vec<Route> = (1..=nodes).map(route).collect();
    let trouble = Trouble {
        delay,
        ..Trouble::default()
    };
    Proxy::start(&routes, trouble).map_err(Failure::failed)
}

impl Cluster {
    /// Starts the nodes in a new folder and waits until every shard is led.
    pub fn up(paths: &Paths, setup: &Setup) -> Result<Cluster, Failure> {
        static NUMBER: AtomicU32 = AtomicU32::new(1);
        go_on()?;
        let setup = Setup {
            peer_ports: setup.proxy_delay.map_or(0, |_| PEER_PORTS),
            ..setup.clone()
        };
        let base_port = setup.free_base_port()?;
        let proxy = (setup.proxy_delay).map(|delay| start_proxy(setup.nodes, base_port, delay));
        let proxy = proxy.transpose()?;
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let dir = paths.work.join(format!("cluster-{number}"));
        let program = paths.bin.join("millrace");
        let local = local::cluster::Cluster::create(&dir, &program, base_port, &setup)?;
        let mut cluster = Cluster {
            addresses: local.addresses(),
            local: local.without_credentials(),
            paths: paths.clone(),
            size: setup.size(),
            proxy,
        };
        cluster.local.up(&setup)?;
        Ok(cluster)
    }

    /// The programs and folders that it was started with.
    pub fn paths(&self) -> &Paths {
        &self.paths
    }

    /// The credentials of a client that uses TLS.
    pub fn tls(&self) -> Result<Credentials, Failure> {
        Credentials::tls(self.ca_file()).map_err(Failure::failed)
    }

    /// Where a load keeps its ledger.
    pub fn ledger(&self) -> PathBuf {
        self.dir().join("run.ledger")
    }

    /// The base address of each node, by id.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// An address beside those of the nodes, for a gateway.
    pub fn spare_address(&self) -> String {
        self.address(0)
    }

    /// The addresses for `loadgen run`, which does not follow a star: those of its first cluster.
    pub fn seeds(&self) -> &[String] {
        &self.addresses()[..usize::from(self.size)]
    }

    /// The process of each node, by id.
    pub fn node_pids(&self) -> Result<Vec<u32>, Failure> {
        self.ids().map(|node| self.pid(node)).collect()
    }

    /// Kills a node and restarts it with an empty disk, which forces a full catch-up. Returns the
    /// path of its old files. The caller deletes them between measurements, because discarding
    /// their blocks stalls other writers on the same disk.
    pub fn restart_emptied(&self, node: u16) -> Result<PathBuf, Failure> {
        self.kill(node)?;
        let aside = self.data_of(node).with_extension("aside");
        fs::rename(self.data_of(node), &aside).map_err(Failure::failed)?;
        self.start(node)?;
        Ok(aside)
    }

    /// Stops a running node cleanly, and waits until its process has ended.
    pub fn stop_node(&self, node: u16) -> Result<(), Failure> {
        self.pid(node)?;
        self.local.end(&[node], libc::SIGTERM)
    }
}

impl Deref for Cluster {
    type Target = local::cluster::Cluster;

    fn deref(&self) -> &Self::Target {
        &self.local
    }
}

impl Processes for Cluster {
    fn end(&mut self, nodes: RangeInclusive<u16>, signal: libc::c_int) -> Result<(), Failure> {
        // A node that has ended by itself is a failure.
        nodes.clone().try_for_each(|it| self.pid(it).map(drop))?;
        self.local.end(&Vec::from_iter(nodes), signal)
    }

    fn restart(&mut self, node: u16) -> Result<(), Failure> {
        self.start(node)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // After an error the nodes are killed, and the files go with the work folder.
        let _ = self.down();
        let _ = fs::remove_dir_all(self.dir());
    }
}
