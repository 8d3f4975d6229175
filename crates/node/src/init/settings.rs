//! The configuration that `millrace init` writes, sized for this machine.

use crate::config::{ConfigError, known_key, scalar, size, split_address};
use crate::machine::cpus::Cpus;
use crate::reactor::names;
use crate::runtime::preflight::usually_lockable_cores;
use millrace_wire::limits::{MAX_SHARDS, POOL_BLOCK_BYTES};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use toml::{Table, Value};

/// Shards of a new cluster. They spread evenly over 1, 2, 3, 4, 6 or 12 nodes or cores.
const SHARDS: usize = 12;
/// Logs for streams. A free one costs next to nothing.
const STREAM_SHARDS: i64 = 64;
/// The HTTP port lies this far above the base port, beyond the ports of all cores.
const ADMIN_PORT_ABOVE: u32 = 800;
/// The Kafka port lies this far above, so that 7100 gives Kafka's 9092.
const KAFKA_PORT_ABOVE: u32 = 1_992;
/// Logs for streams with that port, whose clients create topics freely.
const KAFKA_STREAM_SHARDS: i64 = 256;

const HEADER: &str = "# Written by `millrace init`. `millrace config` shows all keys.\n";
const WITH_JOIN: &str = "\
# Keep cluster.join: with it, this node never founds a second cluster on an empty disk.
# The cluster stores its list of nodes, so [[cluster.nodes]] needs no edit when nodes come and go.
";

/// Keys and their values.
#[derive(Clone, Debug)]
pub struct Settings {
    host: String,
    values: BTreeMap<&'static str, Value>,
}

impl Settings {
    /// The settings of a cluster's first node, which others reach at `address`.
    pub fn new(address: &str) -> Result<Settings, ConfigError> {
        let refused = |rule: String| {
            let fix = "give the name or IP address by which other machines reach this one";
            ConfigError::new("--address", address, rule, fix)
        };
        let found = names::resolve(address).map_err(|error| refused(error.to_string()))?;
        if found.iter().any(|it| it.ip().is_unspecified()) {
            return Err(refused("names no machine".to_owned()));
        }
        let (mut listens, port) = (
            address.rsplit_once(':').unwrap_or_default().0,
            found[0].port(),
        );
        let host = listens.trim_matches(['[', ']']).to_owned();
        // Debian resolves a machine's own name to 127.0.1.1, where no other machine would reach it.
        let is_name = host.parse::<IpAddr>().is_err() && !host.ends_with("localhost");
        if is_name && found.iter().all(|it| it.ip().is_loopback()) {
            listens = "0.0.0.0";
        }
        let admin_port = u32::from(port) + ADMIN_PORT_ABOVE;
        let values = BTreeMap::from([
            ("node.address", format!("{listens}:{port}").into()),
            ("node.admin", format!("{listens}:{admin_port}").into()),
            ("node.admin_control", true.into()),
            ("cluster.id", 1.into()),
            ("cluster.shards", (SHARDS as i64).into()),
            ("cluster.join", true.into()),
            ("tls.mode", "require".into()),
        ]);
        Ok(Settings { host, values })
    }

    /// The hosts that the node's certificate must name: its own, and that of `kafka.advertise`.
    pub fn hosts(&self) -> Result<Vec<&str>, ConfigError> {
        let (mut hosts, key) = (vec![&self.host[..]], "kafka.advertise");
        if let Some(advertise) = self.values.get(key).and_then(Value::as_str) {
            hosts.push(split_address(key, advertise)?.0.trim_matches(['[', ']']));
        }
        hosts.dedup();
        Ok(hosts)
    }

    /// The address on which the node listens.
    pub fn listens(&self) -> &str {
        self.values["node.address"].as_str().unwrap_or_default()
    }

    /// Switches the Kafka port on.
    pub fn listen_for_kafka(&mut self) {
        let (host, port) = self.listens().rsplit_once(':').expect("`new` has made it");
        let port = port.parse::<u32>().expect("`new` has made it") + KAFKA_PORT_ABOVE;
        self.values
            .insert("kafka.listen", format!("{host}:{port}").into());
    }

    /// Sets a key to a value as `--set` takes it.
    pub fn set(&mut self, key: &str, text: &str) -> Result<(), ConfigError> {
        match scalar(text) {
            Value::String(path) if key.ends_with("file") => self.set_path(key, Path::new(&path)),
            value => {
                self.values.insert(known_key(key, text)?, value);
                Ok(())
            }
        }
    }

    /// Sets a key to a path, which then works from every folder.
    pub fn set_path(&mut self, key: &str, path: &Path) -> Result<(), ConfigError> {
        let whole = std::path::absolute(path).ok();
        let text = whole.as_deref().and_then(Path::to_str).ok_or_else(|| {
            ConfigError::new(
                key,
                path.display(),
                "must be a path in UTF-8",
                "name another one",
            )
        })?;
        self.values.insert(known_key(key, text)?, text.into());
        Ok(())
    }

    /// Whether a key is set.
    pub fn has(&self, key: &str) -> bool {
        self.values.contains_key(key)
    }

    /// How many of the `available` cores can get a shard, of `default` or of another stream.
    fn useful_cores(&self, available: usize) -> i64 {
        let number = |key| {
            self.values
                .get(key)
                .and_then(Value::as_integer)
                .unwrap_or(0)
        };
        let shards = number("cluster.shards").saturating_add(number("cluster.stream_shards"));
        shards.min(available as i64).max(1)
    }

    /// The file of node `id`. `nodes` has the addresses, its own among them.
    pub fn into_file(mut self, id: u32, nodes: &BTreeMap<u32, String>) -> String {
        let block = self.values.get("log.max_block_bytes");
        let block = block.and_then(|it| size::parse(it.to_string().trim_matches('"')).ok());
        // A node that joins has the cluster's pool, even if that is none.
        if nodes.len() == 1 && block.is_none_or(|it| it >= POOL_BLOCK_BYTES as u64) {
            let shards = self.values["cluster.shards"].as_integer().unwrap_or(1);
            let room = (MAX_SHARDS as i64 - 1).saturating_sub(shards);
            let most = if self.has("kafka.listen") {
                KAFKA_STREAM_SHARDS
            } else {
                STREAM_SHARDS
            };
            let pool = self.values.entry("cluster.stream_shards");
            pool.or_insert(room.clamp(0, most).into());
        }
        if !self.has("cores.cpus") {
            let count = self.useful_cores(cores());
            self.values.entry("cores.count").or_insert(count.into());
        }
        let entry = |(id, address): (&u32, &String)| {
            BTreeMap::from([
                ("id", Value::from(*id)),
                ("address", address.clone().into()),
            ])
        };
        self.values.insert("node.id", id.into());
        self.values.insert(
            "cluster.nodes",
            Vec::from_iter(nodes.iter().map(entry)).into(),
        );
        let more = if self.values["cluster.join"].as_bool() == Some(true) {
            WITH_JOIN
        } else {
            ""
        };
        let mut sections: BTreeMap<&str, Table> = BTreeMap::new();
        for (name, value) in self.values {
            let (section, key) = name.split_once('.').expect("a key has a section");
            sections
                .entry(section)
                .or_default()
                .insert(key.to_owned(), value);
        }
        format!(
            "{HEADER}{more}\n{}",
            toml::to_string(&sections).expect("they are TOML values")
        )
    }
}

/// Three quarters of the physical cores. The rest is for interrupts and the node's other threads.
fn cores() -> usize {
    let allowed = core_affinity::get_core_ids().unwrap_or_default();
    let physical = Cpus::read(&Vec::from_iter(allowed.iter().map(|it| it.id))).physical_cores();
    // This one knows the quota of a container.
    let quota = std::thread::available_parallelism().map_or(1, usize::from);
    let lockable = usually_lockable_cores(rustix::param::page_size() as u64);
    lockable.min(physical.min(quota) * 3 / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pool_lets_a_node_use_more_cores_than_default_has_shards() {
        let mut settings = Settings::new("127.0.0.1:7100").unwrap();
        assert_eq!(settings.useful_cores(24), 12);
        settings.set("cluster.stream_shards", "64").unwrap();
        assert_eq!([0, 24].map(|it| settings.useful_cores(it)), [1, 24]);
    }
}
