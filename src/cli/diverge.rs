//! `millrace diverge show` and `resolve`: for two nodes whose committed blocks differ.
//!
//! This happens only after a lost or damaged majority, or an operator's mistake. The link stays
//! `paused` with the cause `diverged` until an operator chooses a side. `show` asks running nodes.
//! `resolve` truncates the log of a stopped node and keeps the removed blocks in
//! `data_dir/salvaged/`. That replica's votes and acks do not count until it has caught up.

use super::credentials::credentials;
use super::nodes::{Nodes, status, statuses as ask_all};
use super::salvage::{Stopped, log_id};
use super::{ConfigArguments, Failure, say};
use clap::{Args, Subcommand};
use millrace::client::Start;
use millrace::client::driver::ReaderConfig;
use millrace::client::driver::blocking::Reader;
use millrace::datadir::identity;
use millrace::status_json::{LinkState, Log, MirrorState, Role, Status};
use millrace::types::{Epoch, LogId, NodeId, Offset, ReadLevel, Tick};
use std::collections::BTreeSet;
use std::process::ExitCode;

/// Arguments of `diverge`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the logs that differ, and each node's range of blocks in them. Exits with 0 only if the
    /// copies of all nodes that answer were compared and agree.
    Show(Show),
    /// Truncate a log of this stopped node at an offset, so that another node's blocks are kept.
    Resolve(Resolve),
}

#[derive(Args, Debug)]
struct Show {
    #[command(flatten)]
    nodes: Nodes,
}

#[derive(Args, Debug)]
struct Resolve {
    #[command(flatten)]
    config: ConfigArguments,
    /// The log.
    #[arg(long, value_name = "ORIGIN-SHARD", value_parser = log_id)]
    log: LogId,
    /// The offset of the first record to remove, as printed by `show`.
    #[arg(long, value_name = "OFFSET")]
    from: u64,
    /// The id of the node whose blocks are kept.
    #[arg(long, value_name = "NODE")]
    keep: u32,
    /// Make the change. Without this flag nothing is changed.
    #[arg(long)]
    yes: bool,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    match &arguments.action {
        Action::Show(show) => run_show(show),
        Action::Resolve(resolve) => run_resolve(resolve),
    }
}

/// A leader and a follower whose copies of a log differ, as reported by the leader.
struct Differing {
    origin: u32,
    shard: u16,
    leader: u32,
    peer: u32,
    /// The logs diverge at or before this block.
    block: u64,
}

fn run_show(show: &Show) -> Result<ExitCode, Failure> {
    let asked = &show.nodes.addresses;
    let (mut addresses, mut statuses) = (Vec::new(), Vec::new());
    let mut errors = Vec::new();
    for (address, answer) in asked.iter().zip(ask_all(asked)) {
        match answer {
            Ok(status) => {
                addresses.push(address);
                statuses.push(status);
            }
            Err(error) => errors.push(error.why),
        }
    }
    if statuses.is_empty() {
        return Err(Failure::Failed(errors.join("; ")));
    }
    for why in &errors {
        eprintln!("millrace: {why}");
    }
    let differing: Vec<Differing> = statuses.iter().flat_map(differing).collect();
    for one in &differing {
        say(format_args!(
            "log {}-{}: node {} (leader) and node {} differ at block {} or before",
            one.origin, one.shard, one.leader, one.peer, one.block
        ))?;
        for node in [one.leader, one.peer] {
            say(format_args!("  {}", side(&statuses, one, node)))?;
        }
        let address = |node: u32| {
            let at = statuses.iter().position(|status| status.node == node);
            at.map(|at| addresses[at].as_str())
        };
        let (Some(leader), Some(peer)) = (address(one.leader), address(one.peer)) else {
            say(format_args!(
                "  name both with --node to find the first record that differs"
            ))?;
            continue;
        };
        let from = first_different(one, leader, peer)?;
        say(format_args!("  they differ from offset {from} on"))?;
        say(format_args!(
            "  to keep node {}'s records, stop node {} and run on its machine `millrace diverge \
             resolve --config FILE --log {}-{} --from {from} --keep {}`. To keep the other side, \
             resolve every node that agrees with node {} instead (if they are a majority, see \
             `millrace recover`)",
            one.leader, one.peer, one.origin, one.shard, one.leader, one.leader
        ))?;
    }
    if !differing.is_empty() {
        return Ok(ExitCode::from(1));
    }
    let doubts: BTreeSet<String> = statuses
        .iter()
        .flat_map(|it| doubts(it, &statuses))
        .collect();
    for doubt in &doubts {
        say(format_args!("{doubt}"))?;
    }
    if doubts.is_empty() {
        say(format_args!(
            "no log differs between the nodes that answered"
        ))?;
    }
    Ok(ExitCode::from(u8::from(!doubts.is_empty())))
}

/// Why the logs of a node are not known to agree with their other copies. Only leaders compare a
/// log with its followers, and only over a working link. A mirror compares itself with its source.
fn doubts(status: &Status, all: &[Status]) -> Vec<String> {
    let of_log = |log: &Log| {
        let (name, node) = (format!("log {}-{}", log.origin, log.shard), status.node);
        if let Some(mirror) = log.star.as_ref().and_then(|it| it.mirror.as_ref()) {
            let (state, cause) = (&mirror.state, &mirror.cause);
            let agrees = matches!(state, MirrorState::Replicating | MirrorState::Removed);
            return (!agrees).then(|| format!("{name}: node {node}'s mirror is {state}: {cause}"));
        }
        let leads = |it: &Status| it.log(log.id()).is_some_and(|it| it.role == Role::Leader);
        (!all.iter().any(leads)).then(|| {
            format!(
                "{name} was not compared: none of these nodes leads it; fix: name all nodes with \
                 --node, and see `millrace status`"
            )
        })
    };
    let is_down = |state: &LinkState| matches!(state, LinkState::Disconnected | LinkState::Paused);
    let answered = |node| all.iter().any(|it| it.node == node);
    let links = status.links.iter();
    let links = links.filter(|link| is_down(&link.status) && answered(link.peer));
    let of_links = links.map(|link| {
        format!(
            "log {}-{} was not compared with node {}: the link is {}; fix: see `millrace status`",
            link.origin, link.shard, link.peer, link.status
        )
    });
    let of_logs = status.shards.iter().filter_map(of_log);
    of_logs.chain(of_links).collect()
}

fn differing(status: &Status) -> Vec<Differing> {
    let found = status.links.iter().filter_map(|link| {
        Some(Differing {
            block: link.diverged_at?,
            origin: link.origin,
            shard: link.shard,
            peer: link.peer,
            leader: status.node,
        })
    });
    found.collect()
}

/// What one node holds of the log.
fn side(statuses: &[Status], one: &Differing, node: u32) -> String {
    let status = statuses.iter().find(|status| status.node == node);
    let Some(log) = status.and_then(|it| it.log((one.origin, one.shard))) else {
        return format!("node {node}: not asked (--node with its address shows its side)");
    };
    format!(
        "node {node}: {} of epoch {}, blocks {} to {}, committed below {}, offsets end at {}",
        log.role, log.epoch, log.log_start, log.log_end, log.high_watermark, log.durable_offset,
    )
}

/// The first offset at which the two nodes differ. Binary search works because both copies have the
/// same batches before that offset, and batches from different leaders after it.
fn first_different(one: &Differing, leader: &str, peer: &str) -> Result<u64, Failure> {
    let (mut leader, mut peer) = (Side::open(one, leader)?, Side::open(one, peer)?);
    let (mut same, mut other) = (leader.start.max(peer.start), leader.end.min(peer.end));
    while same < other {
        let middle = same + (other - same) / 2;
        match leader.batch(middle)? {
            Some(found) if peer.batch(middle)? == Some(found) => same = middle + 1,
            _ => other = middle,
        }
    }
    Ok(same)
}

/// One node's copy of a log.
struct Side {
    reader: Reader,
    start: u64,
    end: u64,
}

impl Side {
    fn open(one: &Differing, address: &str) -> Result<Side, Failure> {
        let status = status(address).map_err(Failure::Failed)?;
        let log = status.log((one.origin, one.shard));
        let log = log.ok_or_else(|| no_such(one))?;
        let config = ReaderConfig::new(one.shard)
            .credentials(credentials())
            .at_seed()
            .origin(one.origin)
            .level(ReadLevel::Local);
        Ok(Side {
            reader: Reader::connect([address], &config)?,
            start: log.log_start_offset,
            end: log.durable_offset,
        })
    }

    /// The unique identity of the batch that holds this offset.
    fn batch(&mut self, offset: u64) -> Result<Option<(Epoch, Tick, Offset)>, Failure> {
        self.reader.seek(Start::Offset(Offset(offset)));
        let batch = self.reader.next_batch()?;
        Ok(batch.map(|batch| (batch.epoch, batch.tick, batch.end())))
    }
}

fn no_such(one: &Differing) -> Failure {
    Failure::Failed(format!(
        "a node does not show log {}-{}",
        one.origin, one.shard
    ))
}

fn run_resolve(resolve: &Resolve) -> Result<ExitCode, Failure> {
    let stopped = Stopped::open(&resolve.config, resolve.log)?;
    let list = identity::node_list(&stopped.config);
    let own = stopped.config.node.id;
    if !list.ids().contains(&NodeId(resolve.keep)) {
        let ids = Vec::from_iter(list.ids().iter().map(NodeId::to_string));
        let text = format!(
            "--keep {}: no node of this cluster; fix: name one of {}",
            resolve.keep,
            ids.join(", ")
        );
        return Err(Failure::Input(text));
    }
    if own.0 == resolve.keep {
        let text = format!(
            "node {own}'s blocks are to stay, but the command was run on that node's data \
             directory; fix: run the command on each node that must discard its blocks"
        );
        return Err(Failure::Input(text));
    }
    let survey = stopped.survey()?;
    if resolve.from > survey.sound_offset.0 {
        let text = format!(
            "--from {}: this node holds the blocks {} to {} of log {}, offsets end at {}",
            resolve.from, survey.log_start, survey.sound_end, stopped.log, survey.sound_offset
        );
        return Err(Failure::Input(text));
    }
    let from = stopped.block_at(Offset(resolve.from))?;
    let gone = survey.sound_end.0 - from.0;
    let log = stopped.log;
    if !resolve.yes {
        say(format_args!(
            "node {own} would give up {gone} blocks of log {log}, from block {from} on, and then \
             catch up with node {}; nothing was changed: pass --yes to do it",
            resolve.keep
        ))?;
        return Ok(ExitCode::from(1));
    }
    let done = stopped.give_up(from, true)?;
    say(format_args!(
        "node {own} gave up {gone} blocks of log {log}, from block {from} on; they are in {}; \
         start the node, and it will catch up",
        done.aside.display()
    ))?;
    Ok(ExitCode::SUCCESS)
}
