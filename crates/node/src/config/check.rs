//! Validates each configuration value, and checks that the values agree with each other.
//!
//! Turns a document into a [`Config`] or into the first refusal, which names the key (both keys of
//! a contradiction), the value, the rule and the fix. Nothing is rounded or clamped. The rules of
//! `[bucket]` and `[[forward]]` are in `bucket.rs` and `forward.rs`.

use super::address::split_address;
use super::file::{self, Document, Paths, Whole};
use super::{
    Cluster, Config, ConfigError, Cores, Kind, Link, Log, LogFormat, Node, NodeEntry, Retention,
    bucket, forward, security,
};
use crate::datadir::files::nearest_directory;
use crate::machine::drives::Drives;
use millrace_wire::limits;
use millrace_wire::types::{NodeId, OriginId, padded};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

pub(super) type Checked<T> = Result<T, ConfigError>;

pub(super) fn config(document: Document, tasks: &[forward::Task]) -> Checked<Config> {
    let mut cluster = cluster(&document.cluster, document.node.data_dir.as_deref())?;
    let star = super::star::check(&document.star, &mut cluster)?;
    super::resize::check(&document.cluster, &mut cluster)?;
    let node = node(&document.node, &cluster)?;
    let cores = cores(&document.cores)?;
    let log = log(&document.log, &document.link)?;
    let link = link(&document.link, &node)?;
    ports(&cluster, cores.count)?;
    admin_port_is_free(&node, cores.count)?;
    block_fits_segment(&log)?;
    super::pool::check(&cluster, &log)?;
    super::pool::add_stored(&cluster, &node.data_dir);
    memory_feeds_cores(&node, cores.count, &log)?;
    credit_carries_blocks(&log, &link)?;
    let tls = security::tls(&document.tls, &cluster, &star)?;
    let access_file = security::access_file(&document, &cluster, &star, &tls)?;
    let bucket = bucket::check(&document.bucket, &node, cores.count, access_file.is_some())?;
    let kafka = super::kafka::check(&document.kafka, &node, &cluster, cores.count)?;
    let forward = forward::check(tasks, bucket.is_some())?;
    let mut warnings = Vec::new();
    let is_repeated = |at: &usize| cores.cpus[..*at].contains(&cores.cpus[*at]);
    if let Some(at) = (0..cores.cpus.len()).find(is_repeated) {
        warnings.push(format!(
            "cores.cpus names CPU {} more than once, so executors take turns on it, which is only \
             good for trials; fix: name each CPU once",
            cores.cpus[at]
        ));
    }
    Ok(Config {
        node,
        cluster,
        cores,
        log,
        link,
        star,
        tls,
        admits: security::admits(&document.access)?,
        access_file,
        bucket,
        kafka,
        forward,
        values: Vec::new(),
        warnings,
    })
}

/// An integer within inclusive bounds.
pub(super) fn number(key: &str, value: &Whole, least: u64, most: u64) -> Checked<u64> {
    let fits = match value {
        Whole::Held(value) => u64::try_from(*value).ok(),
        Whole::Beyond(_) => None,
    };
    let fits = fits.filter(|value| (least..=most).contains(value));
    fits.ok_or_else(|| {
        let rule = format!("must be from {least} to {most}");
        ConfigError::new(key, value, rule, "choose a value in that range")
    })
}

/// Like `number`, but uses a default if the key is not set.
pub(super) fn or(
    key: &str,
    value: &Option<Whole>,
    default: u64,
    least: u64,
    most: u64,
) -> Checked<u64> {
    value
        .as_ref()
        .map_or(Ok(default), |value| number(key, value, least, most))
}

pub(super) fn missing(key: &str, fix: &str) -> ConfigError {
    ConfigError::new(key, "(not set)", "is needed and has no default", fix)
}

fn cluster(file: &file::Cluster, data_dir: Option<&str>) -> Checked<Cluster> {
    let id = file.id.as_ref().ok_or_else(|| {
        missing(
            "cluster.id",
            "give all nodes of the cluster the same number",
        )
    })?;
    let id = number("cluster.id", id, 1, u64::from(u32::MAX))?;
    let kind = kind(file.kind.as_deref())?;
    let nodes = nodes(&file.nodes)?;
    let default = match kind {
        Kind::Set => super::resize::stored_shards(data_dir).unwrap_or(nodes.len() as u64),
        Kind::Mesh => 1,
    };
    let most = limits::MAX_SHARDS as u64;
    let shards = or("cluster.shards", &file.shards, default, 1, most)?;
    let room = limits::CLUSTER_LOGS as u64 - shards - 1;
    let stream_shards = or("cluster.stream_shards", &file.stream_shards, 0, 0, room)?;
    let election = election(file.election, kind, nodes.len())?;
    let timeout_ms = or(
        "cluster.election_timeout_ms",
        &file.election_timeout_ms,
        limits::ELECTION_TIMEOUT_MS,
        3 * limits::HEARTBEAT_MS,
        600_000,
    )?;
    Ok(Cluster {
        id: OriginId(id as u32),
        origin: OriginId(id as u32),
        kind,
        shards: shards as u16,
        stream_shards: Arc::new((stream_shards as u16).into()),
        election,
        is_fixed: kind == Kind::Mesh || file.election == Some(false),
        join: file.join.unwrap_or(false),
        copies: None,
        election_timeout_ms: timeout_ms,
        crash_wait_s: or(
            "cluster.crash_wait_s",
            &file.crash_wait_s,
            limits::CRASH_WAIT_S,
            0,
            86_400,
        )?,
        nodes,
        secret_files: secret_files(file.secret_file.as_ref())?,
    })
}

/// Whether leaders are elected. That needs a set of at least three nodes. Two nodes cannot fail
/// over, since a majority needs both. In a mesh each node always leads its own logs.
fn election(set: Option<bool>, kind: Kind, nodes: usize) -> Checked<bool> {
    let possible = kind == Kind::Set && nodes >= 3;
    if set == Some(true) && !possible {
        let rule = "needs a set of at least three nodes";
        let fix = "remove it, or list three nodes in [[cluster.nodes]] of a set";
        return Err(ConfigError::new("cluster.election", true, rule, fix));
    }
    Ok(set.unwrap_or(possible))
}

/// Refuses a path that starts with `~`, which only a shell expands.
pub(super) fn no_home(key: &str, path: &str) -> Checked<()> {
    if !path.starts_with('~') {
        return Ok(());
    }
    let rule = "~ is not replaced by a home directory here";
    let fix = "write the whole path; a directory whose name begins with ~ is written ./~";
    Err(ConfigError::new(key, format!("{path:?}"), rule, fix))
}

/// One file, or two during secret rotation.
fn secret_files(paths: Option<&Paths>) -> Checked<Vec<PathBuf>> {
    let Some(Paths(paths)) = paths else {
        return Ok(Vec::new());
    };
    let apart = paths.iter().collect::<BTreeSet<_>>().len() == paths.len();
    let named = paths.iter().all(|path| !path.is_empty());
    for path in paths {
        no_home("cluster.secret_file", path)?;
    }
    if !(1..=2).contains(&paths.len()) || !apart || !named {
        let rule = "must be the path of a file, or two different ones while the secret is changed";
        let fix = "list the secret that this node uses first, and the other accepted secret \
                    second";
        let value = format!("{paths:?}");
        return Err(ConfigError::new("cluster.secret_file", value, rule, fix));
    }
    Ok(paths.iter().map(PathBuf::from).collect())
}

fn kind(text: Option<&str>) -> Checked<Kind> {
    let kinds = [Kind::Set, Kind::Mesh].into_iter();
    match text {
        None => Ok(Kind::Set),
        Some(text) => kinds
            .clone()
            .find(|kind| kind.name() == text)
            .ok_or_else(|| {
                let rule = "is not a known kind of cluster";
                ConfigError::new("cluster.kind", text, rule, "write \"set\" or \"mesh\"")
            }),
    }
}

fn nodes(list: &[file::NodeEntry]) -> Checked<Vec<NodeEntry>> {
    let count = list.len();
    if count == 0 || count > limits::MAX_NODES {
        let rule = format!("must be 1 to {} tables", limits::MAX_NODES);
        let fix = "list every node with id and address, the same list on every node";
        return Err(ConfigError::new("cluster.nodes", count, rule, fix));
    }
    let mut found = BTreeMap::new();
    for (index, entry) in list.iter().enumerate() {
        let key = format!("cluster.nodes[{index}].id");
        let id = NodeId(number(&key, &entry.id, 1, u64::from(u32::MAX))? as u32);
        let key_address = format!("cluster.nodes[{index}].address");
        split_address(&key_address, &entry.address)?;
        if let Some((other, _)) = found.insert(id, (index, entry)) {
            let keys = format!("cluster.nodes[{other}].id and {key}");
            let rule = "two nodes have the same id";
            return Err(ConfigError::new(
                keys,
                id,
                rule,
                "give each node its own id",
            ));
        }
    }
    let checked = |(id, (_, entry)): (_, (_, &file::NodeEntry))| NodeEntry {
        id,
        address: entry.address.clone(),
        rack: entry.rack.clone().unwrap_or_default(),
    };
    Ok(found.into_iter().map(checked).collect())
}

fn node(file: &file::Node, cluster: &Cluster) -> Checked<Node> {
    let id = file.id.as_ref().ok_or_else(|| {
        missing(
            "node.id",
            "set it to this node's id in [[cluster.nodes]], or pass --node-id",
        )
    })?;
    let id = NodeId(number("node.id", id, 1, u64::from(u32::MAX))? as u32);
    let Some(own) = cluster.nodes.iter().find(|entry| entry.id == id) else {
        let known: Vec<String> = cluster.nodes.iter().map(|e| e.id.to_string()).collect();
        let keys = "node.id and cluster.nodes";
        let rule = format!("is not among the cluster's nodes: {}", known.join(", "));
        return Err(ConfigError::new(
            keys,
            id,
            rule,
            "use one of them or add the node",
        ));
    };
    let data_dir = file.data_dir.as_deref().filter(|path| !path.is_empty());
    let data_dir =
        data_dir.ok_or_else(|| missing("node.data_dir", "name a directory on the data disk"))?;
    no_home("node.data_dir", data_dir)?;
    let address = file.address.as_deref().unwrap_or(&own.address);
    split_address("node.address", address)?;
    let admin = file.admin.as_deref().filter(|admin| *admin != "off");
    if let Some(admin) = admin {
        split_address("node.admin", admin)?;
    }
    let admin_control = file.admin_control.unwrap_or(false);
    if admin_control && admin.is_none() {
        let keys = "node.admin_control and node.admin";
        let rule = "control needs the HTTP port, which is off";
        let fix = "set node.admin, for example to 127.0.0.1:7900, or remove node.admin_control";
        return Err(ConfigError::new(keys, "true and off", rule, fix));
    }
    let log = match file.log.as_deref() {
        None | Some("text") => LogFormat::Text,
        Some("json") => LogFormat::Json,
        Some(other) => {
            let rule = "must be \"text\" or \"json\"";
            return Err(ConfigError::new("node.log", other, rule, "use one of them"));
        }
    };
    let memory = |bytes| number("node.memory_bytes", bytes, 1, 1 << 46);
    let (memory_bytes, clients) = (
        file.memory_bytes.as_ref().map(memory),
        limits::CORE_CLIENTS as u64,
    );
    Ok(Node {
        id,
        data_dir: data_dir.into(),
        allow_tmpfs: file.allow_tmpfs.unwrap_or(false),
        address: address.to_owned(),
        public_address: own.address.clone(),
        admin: admin.map(str::to_owned),
        admin_control,
        log,
        memory_bytes: memory_bytes.transpose()?.map(|bytes| bytes as usize),
        max_clients: or("node.max_clients", &file.max_clients, clients, 1, 1 << 20)? as usize,
    })
}

fn memory_feeds_cores(node: &Node, cores: usize, log: &Log) -> Checked<()> {
    let least = log.least_core_memory();
    let Some(bytes) = node.memory_bytes.filter(|bytes| *bytes < least * cores) else {
        return Ok(());
    };
    let (keys, value) = (
        "node.memory_bytes and cores.count",
        format!("{bytes} and {cores}"),
    );
    let rule = format!("each core needs {least} bytes with blocks of this size");
    let fix = format!("set node.memory_bytes to {} or more", least * cores);
    Err(ConfigError::new(keys, value, rule, fix))
}

/// The HTTP port must not be one of those on which the node's cores listen.
fn admin_port_is_free(node: &Node, cores: usize) -> Checked<()> {
    let Some(admin) = &node.admin else {
        return Ok(());
    };
    let (admin_host, admin_port) = split_address("node.admin", admin)?;
    let (host, port) = split_address("node.address", &node.address)?;
    let taken = usize::from(port)..usize::from(port) + cores;
    if host == admin_host && taken.contains(&usize::from(admin_port)) {
        let value = format!("{admin} and {}", node.address);
        let rule = format!("the node listens on port..port+{cores} (cores.count) itself");
        let fix = "choose another port for node.admin";
        let keys = "node.admin and node.address";
        return Err(ConfigError::new(keys, value, rule, fix));
    }
    Ok(())
}

fn cores(file: &file::Cores) -> Checked<Cores> {
    let mut cpus = Vec::new();
    for cpu in file.cpus.iter().flatten() {
        let cpu = number("cores.cpus", cpu, 0, 4095)? as usize;
        cpus.push(cpu);
    }
    let default = cpus.len().max(1) as u64;
    let count = or("cores.count", &file.count, default, 1, 256)? as usize;
    if file.cpus.is_some() && cpus.len() != count {
        let keys = "cores.count and cores.cpus";
        let value = format!("{count} and {} CPUs", cpus.len());
        let rule = "every executor needs its CPU";
        return Err(ConfigError::new(
            keys,
            value,
            rule,
            "set one of the two only",
        ));
    }
    Ok(Cores {
        count,
        cpus,
        spin_us: or("cores.spin_us", &file.spin_us, 0, 0, 1_000_000)?,
    })
}

fn retention(file: &file::Log, segment_bytes: u64) -> Checked<Retention> {
    let kind = file.retention.as_deref().unwrap_or("none");
    // The limit must cover two segments: the newest, which is never trimmed, and the next one.
    let least = 2 * segment_bytes;
    let bytes = file
        .retention_bytes
        .as_ref()
        .map(|bytes| number("log.retention_bytes", bytes, least, 1 << 50));
    let bytes = bytes.transpose()?;
    let age_s = file
        .retention_age_s
        .as_ref()
        .map(|age_s| number("log.retention_age_s", age_s, 1, 100 * 366 * 86_400));
    let age_s = age_s.transpose()?;
    let keys = "log.retention, log.retention_bytes and log.retention_age_s";
    let refuse = |rule: &str, fix: &str| Err(ConfigError::new(keys, kind, rule, fix));
    let age = Retention {
        age_s,
        ..Retention::default()
    };
    match (kind, bytes, age_s) {
        ("none", None, None) => Ok(age),
        ("none", ..) => refuse(
            "keeps everything, but a limit is set",
            "set log.retention to fifo or hard, or leave the bounds out",
        ),
        ("fifo", None, None) => refuse(
            "needs a bound",
            "set log.retention_bytes or log.retention_age_s",
        ),
        ("fifo", trim_bytes, _) => Ok(Retention { trim_bytes, ..age }),
        ("hard", None, _) => refuse("needs a bound in bytes", "set log.retention_bytes"),
        ("hard", refuse_bytes, _) => Ok(Retention {
            refuse_bytes,
            ..age
        }),
        _ => Err(ConfigError::new(
            "log.retention",
            kind,
            "must be \"none\", \"fifo\" or \"hard\"",
            "write one of them",
        )),
    }
}

fn log(file: &file::Log, link: &file::Link) -> Checked<Log> {
    let alignment = limits::DISK_ALIGNMENT as u64;
    let segment_bytes = or(
        "log.segment_bytes",
        &file.segment_bytes,
        limits::SEGMENT_BYTES,
        1 << 20,
        limits::SEGMENT_BYTES_MOST,
    )?;
    let block = or(
        "log.max_block_bytes",
        &file.max_block_bytes,
        limits::MAX_BLOCK_BYTES as u64,
        alignment,
        limits::MAX_BUFFER_BYTES as u64,
    )?;
    for (key, bytes) in [
        ("log.segment_bytes", segment_bytes),
        ("log.max_block_bytes", block),
    ] {
        if bytes % alignment != 0 {
            let rule = format!("must be a multiple of {alignment}");
            return Err(ConfigError::new(key, bytes, rule, "round it"));
        }
    }
    let batch = or(
        "link.max_batch_bytes",
        &link.max_batch_bytes,
        block - limits::BLOCK_HEADER as u64,
        limits::BATCH_HEADER as u64 + 1,
        (limits::MAX_BUFFER_BYTES - limits::BLOCK_HEADER) as u64,
    )?;
    let dsync = dsync(file)?;
    let retention = retention(file, segment_bytes)?;
    let (scrub_bytes_per_s, scrub_interval_s) = scrub(file)?;
    Ok(Log {
        retention,
        segment_bytes,
        max_block_bytes: block as usize,
        max_batch_bytes: batch as usize,
        max_block_records: records(file, link)?,
        write_depth: or(
            "log.write_depth",
            &file.write_depth,
            limits::WRITE_DEPTH as u64,
            1,
            64,
        )? as usize,
        batch_timeout_ms: or(
            "log.batch_timeout_ms",
            &file.batch_timeout_ms,
            limits::BATCH_TIMEOUT_MS,
            1,
            60_000,
        )?,
        checkpoint_interval_ms: or(
            "log.checkpoint_interval_ms",
            &file.checkpoint_interval_ms,
            limits::CHECKPOINT_INTERVAL_MS,
            limits::BUSY_CHECKPOINT_MS,
            60_000,
        )?,
        dsync,
        scrub_bytes_per_s,
        is_scrub_rate_default: file.scrub_bytes_per_s.is_none(),
        scrub_interval_s,
        pack: file.pack.unwrap_or(true),
        journal: on_or_off("log.journal", file.journal.as_deref())?,
    })
}

/// Whether writes use `O_DSYNC`.
fn dsync(file: &file::Log) -> Checked<bool> {
    match file.sync.as_deref() {
        None | Some("dsync") => Ok(true),
        Some("none") => Ok(false),
        Some(other) => {
            let rule = "must be \"dsync\" or \"none\"";
            let fix = "use none only on drives with power-loss protection";
            Err(ConfigError::new("log.sync", other, rule, fix))
        }
    }
}

/// Pace and interval of the scrub.
fn scrub(file: &file::Log) -> Checked<(u64, u64)> {
    let (pace, pause) = (limits::SCRUB_BYTES_PER_S, limits::SCRUB_INTERVAL_S);
    let bytes = &file.scrub_bytes_per_s;
    let interval = &file.scrub_interval_s;
    Ok((
        or("log.scrub_bytes_per_s", bytes, pace, 0, 1 << 40)?,
        or("log.scrub_interval_s", interval, pause, 1, 366 * 86_400)?,
    ))
}

/// The maximum records per block, from `log.max_block_records` or its alias `link.max_batch_size`.
/// Refuses conflicting values.
fn records(file: &file::Log, link: &file::Link) -> Checked<u32> {
    let most = u64::from(u32::MAX);
    let default = u64::from(limits::MAX_BLOCK_RECORDS);
    let one = or(
        "log.max_block_records",
        &file.max_block_records,
        default,
        1,
        most,
    )?;
    let other = or("link.max_batch_size", &link.max_batch_size, one, 1, most)?;
    if file.max_block_records.is_some() && one != other {
        let keys = "log.max_block_records and link.max_batch_size";
        let value = format!("{one} and {other}");
        let rule = "are aliases with different values";
        return Err(ConfigError::new(
            keys,
            value,
            rule,
            "set one of the two only",
        ));
    }
    Ok(other as u32)
}

/// `None` is `auto`, the default.
fn on_or_off(key: &'static str, value: Option<&str>) -> Result<Option<bool>, ConfigError> {
    match value {
        None | Some("auto") => Ok(None),
        Some("on") => Ok(Some(true)),
        Some("off") => Ok(Some(false)),
        Some(other) => {
            let (rule, fix) = ("must be \"auto\", \"on\" or \"off\"", "use one of them");
            Err(ConfigError::new(key, other, rule, fix))
        }
    }
}

fn link(file: &file::Link, node: &Node) -> Checked<Link> {
    let drives = Drives::of(nearest_directory(&node.data_dir));
    let most = 1 << 40;
    Ok(Link {
        preset: file.preset.clone(),
        zero_copy: match on_or_off("link.zero_copy", file.zero_copy.as_deref())? {
            None => super::ZeroCopy::Auto,
            Some(true) => super::ZeroCopy::On,
            Some(false) => super::ZeroCopy::Off,
        },
        initial_credit: or(
            "link.initial_credit",
            &file.initial_credit,
            limits::INITIAL_CREDIT,
            1,
            most,
        )?,
        initial_credit_bytes: or(
            "link.initial_credit_bytes",
            &file.initial_credit_bytes,
            limits::INITIAL_CREDIT_BYTES,
            limits::DISK_ALIGNMENT as u64,
            1 << 30,
        )?,
        catch_up_bytes_per_s: or(
            "link.catch_up_bytes_per_s",
            &file.catch_up_bytes_per_s,
            drives.catch_up_bytes_per_s(),
            0,
            1 << 40,
        )?,
        rpc_timeout_ms: or(
            "link.rpc_timeout_ms",
            &file.rpc_timeout_ms,
            limits::RPC_TIMEOUT_MS,
            10,
            3_600_000,
        )?,
        retry_backoff_ms: or(
            "link.retry_backoff_ms",
            &file.retry_backoff_ms,
            limits::RETRY_BACKOFF_MS,
            1,
            3_600_000,
        )?,
    })
}

/// Core `k` listens on `port + k`, so the port ranges of two nodes on one host must not overlap.
/// Other nodes' core counts are unknown and assumed to equal this node's.
fn ports(cluster: &Cluster, cores: usize) -> Checked<()> {
    let address = |index: usize| {
        let key = format!("cluster.nodes[{index}].address");
        split_address(&key, &cluster.nodes[index].address)
    };
    for first in 0..cluster.nodes.len() {
        let (host, port) = address(first)?;
        if usize::from(port) + cores - 1 > usize::from(u16::MAX) {
            let keys = format!("cores.count and cluster.nodes[{first}].address");
            let value = format!("{cores} and {host}:{port}");
            let rule = "core k listens on port + k, at most 65535";
            return Err(ConfigError::new(keys, value, rule, "choose a lower port"));
        }
        for second in first + 1..cluster.nodes.len() {
            let (other_host, other) = address(second)?;
            if host == other_host && usize::from(port.abs_diff(other)) < cores {
                let keys =
                    format!("cluster.nodes[{first}].address and cluster.nodes[{second}].address");
                let value = format!("{host}:{port} and {other_host}:{other}");
                let rule = format!("the ranges port..port+{cores} (cores.count) overlap");
                let fix = "keep the base ports of nodes on one host at least cores.count apart";
                return Err(ConfigError::new(keys, value, rule, fix));
            }
        }
    }
    Ok(())
}

fn block_fits_segment(log: &Log) -> Checked<()> {
    let header = limits::SEGMENT_HEADER as u64;
    let largest = [
        ("log.max_block_bytes", log.max_block_bytes),
        (
            "link.max_batch_bytes",
            log.max_batch_bytes + limits::BLOCK_HEADER,
        ),
    ];
    for (key, bytes) in largest {
        if padded(bytes) as u64 + header > log.segment_bytes {
            let keys = format!("{key} and log.segment_bytes");
            let value = format!("{bytes} and {}", log.segment_bytes);
            let rule = format!("a segment holds its header ({header} bytes) and a whole block");
            return Err(ConfigError::new(
                keys,
                value,
                rule,
                "raise log.segment_bytes",
            ));
        }
    }
    Ok(())
}

fn credit_carries_blocks(log: &Log, link: &Link) -> Checked<()> {
    if (link.initial_credit_bytes as usize) < padded(log.max_block_bytes) {
        let keys = "link.initial_credit_bytes and log.max_block_bytes";
        let value = format!("{} and {}", link.initial_credit_bytes, log.max_block_bytes);
        let rule = "the credit must carry one whole block";
        let fix = format!(
            "raise link.initial_credit_bytes to {} or lower the block size",
            padded(log.max_block_bytes)
        );
        return Err(ConfigError::new(keys, value, rule, fix));
    }
    if link.initial_credit < u64::from(log.max_block_records) {
        let keys = "link.initial_credit and log.max_block_records (link.max_batch_size)";
        let value = format!("{} and {}", link.initial_credit, log.max_block_records);
        let rule = "the credit must carry the records of one whole block";
        let fix = format!(
            "raise link.initial_credit to {}, better to twice that, or lower link.max_batch_size",
            log.max_block_records
        );
        return Err(ConfigError::new(keys, value, rule, fix));
    }
    Ok(())
}
