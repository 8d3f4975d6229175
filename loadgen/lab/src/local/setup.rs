//! The shape of a local cluster, and the configurations that follow from it.
//!
//! Node `i` listens at `base_port + 100 * i`. Nodes count from 1 through both clusters of a star,
//! so the ids in the second cluster's configurations differ from these numbers.
//!
//! `millrace init` makes the nodes wherever it can. [`Setup::why_hand_written`] has the exceptions.

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use loadgen::Failure;
use millrace_wire::limits::{MAX_SHARDS, POOL_BLOCK_BYTES};
use rustix::thread::{CpuSet, sched_getaffinity};

use super::config::{Config, node_list, star_file};
use super::init;
use crate::net::port;

/// How far above a node its admin port is.
const ADMIN_PORT: u16 = 99;
/// The same if `init` chooses.
const ADMIN_PORT_OF_INIT: u16 = 800;

/// Logs for streams, unless a setting names a number.
const POOL: u16 = 8;

/// Keys, and beginnings of keys, that `init` and `node add` refuse or need for themselves.
const NOT_WITH_INIT: [&str; 12] = [
    "access.",
    "tls.",
    "node.id=",
    "node.address=",
    "node.admin=",
    "node.admin_control=",
    "node.data_dir=",
    "cluster.copies=",
    "cluster.election=",
    "cluster.join=",
    "cluster.kind=",
    "cluster.secret_file=",
];

/// Base ports that an experiment tries.
const BASES: [u16; 5] = [7100, 12_100, 17_100, 22_100, 27_100];

const SECTIONS: [&str; 8] = [
    "node", "cluster", "cores", "log", "link", "star", "tls", "access",
];

/// The shape and the settings of a cluster.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Nodes; in a star, those of both clusters.
    pub nodes: u16,
    /// Shards; without a number, a set has one for each node.
    pub shards: Option<u16>,
    /// Cores of each node.
    pub cores: u16,
    /// Settings, `section.key=value`.
    pub settings: Vec<String>,
    /// How far above its own port the other nodes reach a node, through a proxy. In a star, only
    /// the other cluster does.
    pub peer_ports: u16,
    /// Asks an experiment to start that proxy, with this delay each way.
    pub proxy_delay: Option<Duration>,
    /// Whether the nodes form a mesh instead of a set.
    pub is_mesh: bool,
    /// Whether the nodes form two equal clusters.
    pub is_star: bool,
    /// Whether the cluster is finalized, and takes orders without a token.
    pub is_finalized: bool,
    /// Whether a hand-written cluster takes the compact record encoding too.
    pub is_compact: bool,
    /// Whether the nodes get a CA whose key is at hand, and require TLS unless `settings` differ.
    pub is_tls: bool,
    /// Whether `init` chooses the shards, the pool, the cores and the admin ports.
    pub is_untouched: bool,
    /// Whether the nodes get the Kafka port.
    pub has_kafka: bool,
    /// The deliberate fault of the nodes; only a program with fault switches has any.
    pub fault: Option<String>,
}

impl Default for Setup {
    fn default() -> Setup {
        Setup {
            nodes: 3,
            shards: None,
            cores: 1,
            settings: Vec::new(),
            peer_ports: 0,
            proxy_delay: None,
            is_mesh: false,
            is_star: false,
            is_finalized: false,
            is_compact: false,
            is_tls: false,
            is_untouched: false,
            has_kafka: false,
            fault: None,
        }
    }
}

/// The address of a node's first port, or of one `above` it.
pub(super) fn address(base_port: u16, node: u16, above: u16) -> String {
    let port = u32::from(base_port) + 100 * u32::from(node) + u32::from(above);
    format!("127.0.0.1:{port}")
}

/// The address of a node's admin port.
pub(super) fn admin_address(base_port: u16, node: u16) -> String {
    address(base_port, node, ADMIN_PORT)
}

/// Where a node's Kafka port listens, if it has one. It lies above the proxies.
pub(super) fn kafka_address(base_port: u16, node: u16) -> String {
    address(base_port, node, 80)
}

impl Setup {
    /// The nodes of one cluster.
    pub fn size(&self) -> u16 {
        self.nodes / self.clusters()
    }

    pub(super) fn clusters(&self) -> u16 {
        if self.is_star { 2 } else { 1 }
    }

    /// Why `init` cannot make these nodes; none if it can. A star's secondary is always
    /// hand-written here, as the example of `docs/operating/by-hand.md`.
    pub fn why_hand_written(&self) -> Option<String> {
        let is_refused = |setting: &&String| NOT_WITH_INIT.iter().any(|it| setting.starts_with(it));
        if let Some(setting) = self.settings.iter().find(is_refused) {
            return Some(format!("`millrace init` decides this itself: {setting}"));
        }
        let why = if self.is_mesh {
            "`millrace init` makes no mesh"
        } else if self.peer_ports > 0 && !self.is_star {
            "`millrace init` gives clients and nodes one address, so clients would use the proxy"
        } else if self.is_tls {
            "`millrace init` cannot renew a certificate, or sign one for a client"
        } else {
            return None;
        };
        Some(why.to_owned())
    }

    /// Whether a cluster of `init` takes orders without a token.
    pub(super) fn is_open(&self) -> bool {
        self.is_star || self.is_finalized
    }

    /// Whether hand-written nodes need an admin port, to be finalized.
    pub(super) fn takes_orders(&self) -> bool {
        self.is_open() || self.is_compact
    }

    /// A base port above which all ports of the nodes and their proxy are free.
    pub fn free_base_port(&self) -> Result<u16, Failure> {
        let admin_port = if self.is_untouched {
            ADMIN_PORT_OF_INIT
        } else {
            ADMIN_PORT
        };
        let offsets = || (0..self.cores).chain([self.peer_ports, admin_port]);
        let is_free = |base: &u16| {
            let binds = |node, above| port::probe(&address(*base, node, above)).is_ok();
            (1..=self.nodes).all(|node| offsets().all(|above| binds(node, above)))
        };
        let found = BASES.into_iter().find(is_free);
        found.ok_or_else(|| Failure::Failed(format!("no free ports above any of {BASES:?}")))
    }

    /// Refuses a shape that cannot work. The nodes check the settings' keys and values.
    pub(super) fn check(&self, base_port: u16, is_init: bool) -> Result<(), Failure> {
        let refuse = |text| Err(Failure::BadInput(text));
        let (cores, cpus) = (self.cores, allowed_cpus()?.len());
        let names_cpus = self.settings.iter().any(|it| it.starts_with("cores.cpus="));
        if usize::from(cores) > cpus && !names_cpus {
            return refuse(format!(
                "--cores {cores}: {cpus} CPUs may be used here; --set cores.cpus can repeat them"
            ));
        }
        let has_admin_port = is_init || self.takes_orders();
        let ports = if has_admin_port { 100 } else { cores };
        if u32::from(base_port) + 100 * u32::from(self.nodes) + u32::from(ports) > 1 << 16 {
            return refuse(format!(
                "--base-port {base_port}: the last node's port would be above 65535"
            ));
        }
        if self.is_star && self.is_mesh {
            return refuse("--star: needs --kind set".to_owned());
        }
        for setting in &self.settings {
            if let Some(why) = self.objection(setting) {
                return refuse(format!("--set {setting}: {why}"));
            }
        }
        Ok(())
    }

    fn objection(&self, setting: &str) -> Option<&'static str> {
        let (key, value) = setting.split_once('=').unwrap_or_default();
        let (section, name) = key.split_once('.').unwrap_or_default();
        if !SECTIONS.contains(&section) || name.is_empty() || value.is_empty() {
            Some("not section.key=value")
        } else if section == "star" && !self.is_star {
            Some("needs --star")
        } else if key == "cluster.id" && self.is_star {
            Some("with --star the clusters are 1 and 2")
        } else if key == "cluster.nodes" {
            Some("the nodes follow from up N and --base-port")
        } else {
            None
        }
    }

    fn nodes_of(&self, cluster: u16) -> RangeInclusive<u16> {
        (cluster - 1) * self.size() + 1..=cluster * self.size()
    }

    /// Where the nodes of another cluster reach this one.
    fn far_addresses(&self, cluster: u16, base_port: u16) -> Vec<String> {
        let far = |node| address(base_port, node, self.peer_ports);
        self.nodes_of(cluster).map(far).collect()
    }

    /// The file for `millrace star apply`.
    pub(super) fn star_file(&self, base_port: u16) -> Config {
        star_file(&[1, 2].map(|cluster| self.far_addresses(cluster, base_port)))
    }

    /// The settings with which `init` founds the cluster, before those of [`Setup::settings_of`].
    pub(super) fn founding_settings(&self) -> Vec<String> {
        if self.is_untouched {
            return Vec::new();
        }
        let mut chosen = Config::default();
        chosen.apply(&self.settings);
        let number = |key| chosen.get(key).and_then(toml::Value::as_integer);
        let shards = self.shards.unwrap_or(self.size());
        let shards = number("cluster.shards").unwrap_or(shards.into());
        // The catalog of streams takes one more log.
        let mut pool = (MAX_SHARDS as i64 - 1).saturating_sub(shards);
        if number("log.max_block_bytes").is_some_and(|it| it < POOL_BLOCK_BYTES as i64) {
            pool = 0;
        }
        vec![
            format!("cluster.shards={shards}"),
            format!("cluster.stream_shards={}", pool.clamp(0, POOL.into())),
        ]
    }

    /// The settings that `init` gets for a node.
    pub(super) fn settings_of(&self, node: u16, base_port: u16) -> Result<Vec<String>, Failure> {
        if self.is_untouched {
            return Ok(self.settings.clone());
        }
        let mut settings = vec![format!("node.admin={}", admin_address(base_port, node))];
        if self.has_kafka {
            settings.push(format!("kafka.listen={}", kafka_address(base_port, node)));
        }
        settings.extend(self.chosen_settings(node)?);
        Ok(settings)
    }

    fn chosen_settings(&self, node: u16) -> Result<Vec<String>, Failure> {
        // The nodes share the machine. Pin them to different CPUs if there are enough.
        let (cpus, cores) = (allowed_cpus()?, usize::from(self.cores));
        let cpus = cpus.into_iter().cycle().skip(usize::from(node - 1) * cores);
        let mut settings = vec![
            format!("cores.count={cores}"),
            format!("cores.cpus={:?}", Vec::from_iter(cpus.take(cores))),
        ];
        settings.extend(self.shards.map(|it| format!("cluster.shards={it}")));
        settings.extend(self.settings.iter().cloned());
        Ok(settings)
    }

    /// The configuration of a node whose files are in `dir`. In a star, `primary` is the
    /// configuration of a node that `init` has made, whose secrets and logs the secondary shares.
    pub(super) fn hand_written(
        &self,
        node: u16,
        dir: &Path,
        base_port: u16,
        primary: Option<&Config>,
    ) -> Result<Config, Failure> {
        let (cluster, id) = (node.div_ceil(self.size()), (node - 1) % self.size() + 1);
        let mut config = Config::new(cluster.into(), id.into(), &dir.join(format!("node-{node}")));
        config.set("cluster.kind", if self.is_mesh { "mesh" } else { "set" });
        let dial = |other| {
            let is_direct = other == node || self.is_star;
            address(
                base_port,
                other,
                if is_direct { 0 } else { self.peer_ports },
            )
        };
        let nodes = (1..).zip(self.nodes_of(cluster).map(dial));
        config.set("cluster.nodes", node_list(nodes));
        if let Some(primary) = primary {
            config.copy(primary, &init::CLUSTER_KEYS);
            // All nodes have the same host, so one certificate fits them.
            config.copy(primary, &init::CERTIFICATE_KEYS);
        }
        if self.is_tls {
            config.set("tls.mode", "require");
            config.set_path("cluster.secret_file", &dir.join("secret"));
            config.set_path("tls.cert_file", &dir.join("node.pem"));
            config.set_path("tls.key_file", &dir.join("node.key"));
            config.set_path("tls.client_ca_file", &dir.join("ca.pem"));
        }
        if self.takes_orders() {
            config.take_orders_at(&admin_address(base_port, node));
        }
        if cluster > 1 {
            config.join_star(self.far_addresses(1, base_port));
        }
        config.apply(&self.chosen_settings(node)?);
        Ok(config)
    }
}

/// The CPUs that this process may use.
pub fn allowed_cpus() -> Result<Vec<u32>, Failure> {
    let set = sched_getaffinity(None).map_err(Failure::failed)?;
    let cpus = (0..CpuSet::MAX_CPU).filter(|cpu| set.is_set(*cpu));
    Ok(cpus.map(|cpu| cpu as u32).collect())
}
