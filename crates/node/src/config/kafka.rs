//! `[kafka]`: the port that speaks Kafka's protocol. The crate `kafka` serves it.
//!
//! Topics are streams, and the port creates them itself. So it needs a set with a pool, whose nodes
//! take orders.

use super::address::split_address;
use super::check::{Checked, number, or};
use super::{Cluster, ConfigError, Kind, Node, bucket, file};
use millrace_wire::limits::MAX_SHARDS;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The default of `kafka.memory_bytes` for each thread. A single thread gets twice as much.
const THREAD_BYTES: u64 = 128 << 20;
/// With less, a thread would not hold one largest batch in each direction.
const LEAST_THREAD_BYTES: u64 = 64 << 20;
/// A broker's id is its node's id, plus this many for each slot of a star.
pub const IDS_PER_SITE: u32 = 1_000_000;

/// `[kafka]`, if the port is on.
#[derive(Clone, Debug)]
pub struct Kafka {
    /// Host and port on which it listens.
    pub listen: String,
    /// Host and port that clients are told.
    pub advertise: String,
    /// The threads that serve its connections.
    pub threads: usize,
    /// Memory for requests, answers and groups.
    pub memory_bytes: usize,
    /// Shards of a topic that is created by its first use; 0 if none is.
    pub auto_create_shards: u16,
    /// The age limit of a new topic whose creator sets none, seconds. Without it, all is kept.
    pub retention_age_s: Option<u64>,
}

impl Kafka {
    /// The keys that a joining node and a restored cluster take over, as `--set` takes them.
    pub fn inherited_settings(&self) -> BTreeMap<String, String> {
        let shards = self.auto_create_shards.to_string();
        BTreeMap::from([("kafka.auto_create_shards".to_owned(), shards)])
    }
}

/// The default of each follows from the other.
fn threads_and_memory(file: &file::Kafka, cores: u64) -> Checked<(u64, u64)> {
    let wanted = or("kafka.threads", &file.threads, cores, 1, 1024)?;
    let (key, usual) = ("kafka.memory_bytes", wanted.max(2) * THREAD_BYTES);
    let bytes = or(key, &file.memory_bytes, usual, LEAST_THREAD_BYTES, 1 << 40)?;
    let fed = bytes / LEAST_THREAD_BYTES;
    if file.threads.is_some() && wanted > fed {
        let least = wanted * LEAST_THREAD_BYTES;
        let fix = format!("set it to {least} or more, or set kafka.threads = {fed}");
        return Err(ConfigError::new(
            key,
            bytes,
            "each thread needs 64 MiB",
            fix,
        ));
    }
    Ok((wanted.min(fed), bytes))
}

pub(super) fn check(
    file: &file::Kafka,
    node: &Node,
    cluster: &Cluster,
    cores: usize,
) -> Checked<Option<Kafka>> {
    let (threads, memory_bytes) = threads_and_memory(file, cores as u64)?;
    let (key, most) = ("kafka.auto_create_shards", MAX_SHARDS as u64);
    let auto_create_shards = or(key, &file.auto_create_shards, 1, 0, most)?;
    let age = |age_s| number("kafka.retention_age_s", age_s, 1, 100 * 366 * 86_400);
    let retention_age_s = file.retention_age_s.as_ref().map(age).transpose()?;
    let Some(listen) = file.listen.as_deref().filter(|it| *it != "off") else {
        return Ok(None);
    };
    let (_, port) = split_address("kafka.listen", listen)?;
    bucket::port_is_free("kafka.listen", listen, node, cores)?;
    can_serve(listen, node, cluster)?;
    let (public, _) = split_address("cluster.nodes", &node.public_address)?;
    let advertise = file.advertise.clone().unwrap_or(format!("{public}:{port}"));
    let (host, _) = split_address("kafka.advertise", &advertise)?;
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    if ip.is_ok_and(|it| it.is_unspecified()) {
        let fix = "give the name or IP address by which clients reach this machine";
        return Err(ConfigError::new(
            "kafka.advertise",
            advertise,
            "names no machine",
            fix,
        ));
    }
    Ok(Some(Kafka {
        listen: listen.to_owned(),
        advertise,
        threads: threads as usize,
        memory_bytes: memory_bytes as usize,
        auto_create_shards: auto_create_shards as u16,
        retention_age_s,
    }))
}

fn can_serve(listen: &str, node: &Node, cluster: &Cluster) -> Checked<()> {
    let (key, value, rule, fix) = if cluster.kind == Kind::Mesh {
        let fix = "set kafka.listen = \"off\", or use a set";
        (
            "cluster.kind",
            "mesh".to_owned(),
            "a partition has only one log",
            fix,
        )
    } else if cluster.stream_shards() == 0 {
        let fix = "set cluster.stream_shards = 256 on every node";
        (
            "cluster.stream_shards",
            "0".to_owned(),
            "Kafka's clients expect shards for topics from the start",
            fix,
        )
    } else if !node.admin_control {
        let fix = "set node.admin, and node.admin_control = true, on every node";
        (
            "node.admin_control",
            "false".to_owned(),
            "creating a topic is an order",
            fix,
        )
    } else if node.id.0 >= IDS_PER_SITE {
        let fix = "add a node with a lower id in its place";
        (
            "node.id",
            node.id.to_string(),
            "a broker's node id must be below 1,000,000",
            fix,
        )
    } else {
        return Ok(());
    };
    let (keys, values) = (
        format!("kafka.listen and {key}"),
        format!("{listen} and {value}"),
    );
    Err(ConfigError::new(keys, values, rule, fix))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(keys: &str, cores: u64) -> Result<(u64, u64), String> {
        let found = threads_and_memory(&toml::from_str(keys).unwrap(), cores);
        found
            .map(|it| (it.0, it.1 >> 20))
            .map_err(|it| it.to_string())
    }

    #[test]
    fn each_thread_gets_enough_memory() {
        assert_eq!((of("", 1), of("", 12)), (Ok((1, 256)), Ok((12, 1536))));
        assert_eq!(of("memory_bytes = 268435456", 12), Ok((4, 256)));
        let refusal = of("threads = 5\nmemory_bytes = 268435456", 1).unwrap_err();
        assert!(refusal.contains("335544320 or more"), "{refusal}");
        assert_eq!(of("threads = 5\nmemory_bytes = 335544320", 1), Ok((5, 320)));
    }
}
