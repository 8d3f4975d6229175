//! `millrace star rejoin`: moves aside the blocks of a stopped node that the primary does not have.
//!
//! Those blocks are a log's *tail*. The command finds the primary, and compares each log with its
//! leader there. A log of the primary itself may be what keeps its set from electing one, so it
//! can do with any node that holds the newest topology. The `--dump` file with the tails' records
//! is durable before any log is changed.

use super::watch::{GRACE, PATIENCE, Seen, Watch};
use crate::backup::{self, Source};
use crate::{Failure, Step, World, stage};
use millrace_node::config::Config;
use millrace_node::offline::salvage::tails::{Chain, Tail};
use millrace_node::status_json::Role;
use millrace_wire::block;
use millrace_wire::code::Code;
use millrace_wire::streams::{Label, LogKind};
use millrace_wire::topology::{Cluster, Topology};
use millrace_wire::types::{BlockNo, LogId};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long a new leader may take until it serves its blocks.
const SERVING: Duration = Duration::from_secs(5);

/// The command's arguments, and what the node's configuration says.
#[derive(Debug)]
pub struct Request {
    /// The logs of the node's cluster.
    pub logs: Vec<(LogId, LogKind)>,
    /// Whether the node may hold only some of them.
    pub follows_list: bool,
    /// `--dump`.
    pub dump: Option<PathBuf>,
    /// Whether that file exists.
    pub has_dump: bool,
    /// `--yes`.
    pub yes: bool,
}

/// The files of a stopped node.
pub trait StoppedNode {
    /// Compares a log with the primary's node at this address, and remembers the tail.
    fn find_tail(&mut self, log: LogId, address: &str) -> Result<Option<Tail>, Failure>;
    /// Whether a log may be compared with a node that does not lead, and has committed this far.
    fn needs_no_leader(&self, log: LogId, committed: BlockNo) -> Result<bool, Failure>;
    /// Whether any tail was found.
    fn has_tails(&self) -> bool;
    /// Whether an earlier run has ended while it moved tails.
    fn was_interrupted(&self) -> bool;
    /// Splits these tails by stream.
    fn by_stream(&self, logs: &BTreeMap<LogId, Tail>) -> Result<Vec<(Label, Tail)>, Failure>;
    /// Writes the records of all tails to a durable file.
    fn dump(&mut self, path: &Path) -> Result<(), Failure>;
    /// Moves all tails out of their logs, and returns where they are.
    fn move_aside(&mut self) -> Result<Vec<PathBuf>, Failure>;
}

/// Runs the command against the primary that [`find_primary`] has returned.
pub fn run(
    world: &mut dyn World,
    node: &mut dyn StoppedNode,
    watch: &Watch,
    request: &Request,
) -> Result<(), Failure> {
    let unled = find_tails(world, node, watch, &request.logs)?;
    // An interrupted run may have begun to cut a log that has no leader now.
    if let Some(shard) = unled
        && (!node.has_tails() || node.was_interrupted())
    {
        return Err(watch.no_leader(shard));
    }
    if !request.yes {
        if node.has_tails() {
            stage::end_preview(world)?;
        }
        return Ok(());
    }
    // If the command is repeated after it succeeded, it finds no tails. Keep the first run's dump.
    if let Some(path) = &request.dump
        && (node.has_tails() || !request.has_dump)
    {
        node.dump(path)?;
        say!(world, "the records are in {}", path.display())?;
        if request.follows_list {
            say!(
                world,
                "that file has only this node's shards: keep the dump of every node"
            )?;
        }
    }
    for aside in node.move_aside()? {
        say!(world, "the removed blocks are in {}", aside.display())?;
    }
    if let Some(shard) = unled {
        say!(
            world,
            "repeat this command once the other logs have a leader, with a new file for --dump"
        )?;
        return Err(watch.no_leader(shard));
    }
    Ok(say!(
        world,
        "start the node, and it will follow cluster {}",
        watch.primary()
    )?)
}

/// Says what was not mirrored. Returns the first log that has no leader to compare with.
fn find_tails(
    world: &mut dyn World,
    node: &mut dyn StoppedNode,
    watch: &Watch,
    logs: &[(LogId, LogKind)],
) -> Result<Option<u16>, Failure> {
    let (mut unled, mut in_pool) = (None, BTreeMap::new());
    for &(log, kind) in logs {
        let shard = log.shard.0;
        let Some(source) = source_for(log, node, watch)? else {
            say!(world, "log {log}: left as it is, because it has no leader")?;
            unled.get_or_insert(shard);
            continue;
        };
        let tail = node.find_tail(log, &source.address)?;
        match (kind, tail.clone().filter(|it| !it.records.is_empty())) {
            (LogKind::Default, _) => say!(world, "shard {shard}: {}", describe(tail))?,
            (LogKind::Catalog, Some(_)) => {
                say!(world, "a change of the list of streams was not mirrored")?
            }
            (LogKind::Pool, Some(tail)) => _ = in_pool.insert(log, tail),
            (_, None) => {}
        }
    }
    for (Label { shard, name, .. }, tail) in node.by_stream(&in_pool)? {
        say!(world, "shard {shard} of {name}: {}", describe(Some(tail)))?;
    }
    Ok(unled)
}

/// The node to compare a log with.
fn source_for<'a>(
    log: LogId,
    node: &dyn StoppedNode,
    watch: &'a Watch,
) -> Result<Option<&'a Seen>, Failure> {
    let shard = log.shard.0;
    if let Some(leader) = watch.current_leader(shard) {
        return Ok(Some(leader));
    }
    // A node that keeps no copy of the log reports the topology that it knows, without any block.
    let holders = watch
        .nodes(watch.primary())
        .filter(|it| it.held(shard) >= watch.version() && !it.has_role(shard, Role::Idle));
    let ends = holders.filter_map(|it| Some((it, BlockNo(it.shard(shard)?.high_watermark))));
    match ends.max_by_key(|(_, committed)| *committed) {
        Some((best, committed)) if node.needs_no_leader(log, committed)? => Ok(Some(best)),
        _ => Ok(None),
    }
}

fn describe(tail: Option<Tail>) -> String {
    match tail {
        None => "nothing to do".to_owned(),
        Some(Tail {
            is_whole_log: true,
            records,
            ..
        }) => format!(
            "a delete or retention has left no block in common with the primary, so the whole log \
             is moved aside; offsets {} up to {} may not have been mirrored",
            records.start, records.end
        ),
        Some(tail) if tail.records.is_empty() => "only empty blocks differ".to_owned(),
        Some(Tail { records, .. }) => {
            format!(
                "records {} up to {} were not mirrored",
                records.start, records.end
            )
        }
    }
}

/// Checks that the addresses belong to the current primary of this node's star.
pub fn find_primary(
    world: &mut dyn World,
    addresses: &[String],
    config: &Config,
    known: &Topology,
) -> Result<Watch, Failure> {
    let mut watch = Watch::star(world, addresses)?;
    watch.find_topology(world)??;
    // Another cluster may know of a later promotion.
    watch.wait(world, GRACE, Watch::is_complete)?;
    let (named, topology) = (watch.first(), watch.topology()?);
    let (version, primary) = (topology.version, topology.primary);
    // Two stars may use the same ids, but not the same addresses. Some nodes may have moved.
    let is_related = |it: &Cluster| {
        known
            .cluster(it.id)
            .is_some_and(|old| old.nodes.iter().any(|node| it.nodes.contains(node)))
    };
    let is_same_star = named.fixed_settings() == (config.cluster.origin.0, config.cluster.shards)
        && (known.clusters.is_empty() || topology.clusters.iter().any(is_related));
    let known = known.version;
    let is_named = |it: &String| watch.at(it).is_ok_and(|it| it.cluster == primary);
    let why = if !is_same_star {
        "it belongs to another star".to_owned()
    } else if named.setting(|it| it.star_fingerprint) != config.star_fingerprint() {
        return Err(Failure::new(Code::WrongStar.explain([0; 2])));
    } else if !addresses.iter().any(is_named) {
        format!("the primary is cluster {primary}")
    } else if version < known {
        format!("its topology is {version}, and this node already has {known}")
    } else if topology.cluster(config.cluster.id).is_none() {
        format!("its star does not list cluster {}", config.cluster.id)
    } else {
        // A log without a leader must not hold up the others.
        _ = watch.find_leaders(world, PATIENCE)?;
        return Ok(watch);
    };
    Err(Failure::new(format!(
        "cluster {} is not the primary of this node: {why}; fix: name a node of the current \
         primary, which `millrace star show` lists",
        named.cluster
    )))
}

/// Asks a node of the primary for the CRC of the committed block before `end`.
pub fn chain(
    world: &mut dyn World,
    source: &mut dyn Source,
    log: LogId,
    end: BlockNo,
) -> io::Result<Chain> {
    let last = end.previous().unwrap_or(end);
    let asked = stage::retrying(world, SERVING, |_| match source.blocks(log, last, 1) {
        Err(error) if backup::is_later(&error) => Err(Failure::temporary(error.to_string()).into()),
        answer => Ok(Step::Done(answer.map_err(|it| it.to_string())?)),
    });
    let (ok, bytes) = asked.map_err(|why| io::Error::other(why.text))?;
    match block::read_header(&bytes) {
        _ if end < ok.log_start => Ok(Chain::Trimmed),
        _ if end == ok.log_start => Ok(Chain::Crc(ok.prev_crc)),
        _ if end > ok.committed_end => Ok(Chain::NotCommitted),
        Ok(header) if (header.log, header.block) == (log, last) => {
            Ok(Chain::Crc(header.header_crc))
        }
        _ => Err(io::Error::other(format!(
            "the primary's block {last} arrived damaged; fix: run the command again"
        ))),
    }
}
