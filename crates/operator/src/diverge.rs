//! `millrace diverge show` and `resolve`: for two nodes whose committed blocks differ.
//!
//! This happens only after a lost or damaged majority, or an operator's mistake. The link stays
//! `paused` with the cause `diverged` until an operator chooses a side. `show` asks running nodes.
//! `resolve` truncates the log of a stopped node and keeps the removed blocks in
//! `data_dir/salvaged/`. That replica's votes and acks do not count until it has caught up.

use crate::salvage::{Facts, StoppedLog};
use crate::{Failure, Order, Reply, Running, World, stage};
use millrace_node::status_json::{LinkState, Log, MirrorState, Role, Status};
use millrace_wire::types::{NodeId, Offset};
use std::collections::BTreeSet;

/// A leader and a follower whose copies of a log differ, as reported by the leader.
struct Differing {
    origin: u32,
    shard: u16,
    leader: u32,
    peer: u32,
    /// The logs diverge at or before this block.
    block: u64,
}

/// Lists the logs that differ. Returns whether all copies were compared, and agree.
pub fn show(world: &mut dyn World, addresses: &[String]) -> Result<bool, Failure> {
    let (mut nodes, mut errors) = (Vec::new(), Vec::new());
    for (address, answer) in addresses.iter().cloned().zip(world.statuses(addresses)?) {
        match answer {
            Ok(status) => nodes.push(Running { address, status }),
            Err(error) => errors.push(error.why),
        }
    }
    if nodes.is_empty() {
        return Err(Failure::new(errors.join("; ")));
    }
    stage::note_all(world, errors)?;
    let statuses = Vec::from_iter(nodes.iter().map(|it| &it.status));
    let differing = Vec::from_iter(statuses.iter().copied().flat_map(differing));
    for one in &differing {
        explain(world, one, &nodes)?;
    }
    if !differing.is_empty() {
        return Ok(false);
    }
    let doubts = BTreeSet::from_iter(statuses.iter().flat_map(|it| doubts(it, &statuses)));
    for doubt in &doubts {
        say!(world, "{doubt}")?;
    }
    if doubts.is_empty() {
        say!(world, "no log differs between the nodes that answered")?;
    }
    Ok(doubts.is_empty())
}

fn explain(world: &mut dyn World, one: &Differing, nodes: &[Running]) -> Result<(), Failure> {
    let Differing {
        origin,
        shard,
        leader,
        peer,
        block,
    } = *one;
    say!(
        world,
        "log {origin}-{shard}: node {leader} (leader) and node {peer} differ at block {block} or \
         before"
    )?;
    let asked = |node| nodes.iter().find(|it| it.status.node == node);
    for node in [leader, peer] {
        say!(world, "  {}", side(asked(node), one, node))?;
    }
    let Some(sides) = asked(leader).zip(asked(peer)) else {
        return Ok(say!(
            world,
            "  name both with --node to find the first record that differs"
        )?);
    };
    let from = first_different(world, one, sides.into())?;
    say!(world, "  they differ from offset {from} on")?;
    Ok(say!(
        world,
        "  to keep node {leader}'s records, stop node {peer} and run on its machine `millrace \
         diverge resolve --config FILE --log {origin}-{shard} --from {from} --keep {leader}`. To \
         keep the other side, resolve every node that agrees with node {leader} instead (if they \
         are a majority, see `millrace recover`)"
    )?)
}

/// Why the logs of a node are not known to agree with their other copies. Only leaders compare a
/// log with its followers, and only over a working link. A mirror compares itself with its source.
fn doubts(status: &Status, all: &[&Status]) -> Vec<String> {
    let of_log = |log: &Log| {
        let (name, node) = (format!("log {}-{}", log.origin, log.shard), status.node);
        if let Some(mirror) = log.star.as_ref().and_then(|it| it.mirror.as_ref()) {
            let (state, cause) = (&mirror.state, &mirror.cause);
            let agrees = matches!(state, MirrorState::Replicating | MirrorState::Removed);
            return (!agrees).then(|| format!("{name}: node {node}'s mirror is {state}: {cause}"));
        }
        let leads = |it: &&Status| it.log(log.id()).is_some_and(|it| it.role == Role::Leader);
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
fn side(asked: Option<&Running>, one: &Differing, node: u32) -> String {
    let Some(log) = asked.and_then(|it| it.status.log((one.origin, one.shard))) else {
        return format!("node {node}: not asked (--node with its address shows its side)");
    };
    format!(
        "node {node}: {} of epoch {}, blocks {} to {}, committed below {}, offsets end at {}",
        log.role, log.epoch, log.log_start, log.log_end, log.high_watermark, log.durable_offset,
    )
}

/// The first offset at which two nodes differ. Binary search works because both copies have the
/// same batches before that offset, and batches from different leaders after it.
fn first_different(
    world: &mut dyn World,
    one: &Differing,
    sides: [&Running; 2],
) -> Result<u64, Failure> {
    let id @ (origin, shard) = (one.origin, one.shard);
    let [Some(leader), Some(peer)] = sides.map(|it| it.status.log(id)) else {
        return Err(Failure::new(format!(
            "a node does not show log {origin}-{shard}"
        )));
    };
    let mut batch = |side: &Running, offset| -> Result<_, Failure> {
        match world.order(&side.recipient(), &Order::FindBatch(id, Offset(offset)))?? {
            Reply::Batch(found) => Ok(found),
            _ => unreachable!("the world gives each order its kind of reply"),
        }
    };
    let mut same = leader.log_start_offset.max(peer.log_start_offset);
    let mut other = leader.durable_offset.min(peer.durable_offset);
    while same < other {
        let middle = same + (other - same) / 2;
        match batch(sides[0], middle)? {
            Some(found) if batch(sides[1], middle)? == Some(found) => same = middle + 1,
            _ => other = middle,
        }
    }
    Ok(same)
}

/// Ends the log at `offset`, so that the blocks of node `keep` stay. Returns whether it has.
pub fn resolve(
    world: &mut dyn World,
    stopped: &mut dyn StoppedLog,
    offset: Offset,
    keep: NodeId,
    yes: bool,
) -> Result<bool, Failure> {
    let Facts {
        node: own,
        nodes,
        log,
        ..
    } = stopped.facts();
    if !nodes.contains(&keep) {
        let ids = Vec::from_iter(nodes.iter().map(NodeId::to_string));
        let text = format!(
            "--keep {}: no node of this cluster; fix: name one of {}",
            keep,
            ids.join(", ")
        );
        return Err(Failure::input(text));
    }
    if own == keep {
        let text = format!(
            "node {own}'s blocks are to stay, but the command was run on that node's data \
             directory; fix: run the command on each node that must discard its blocks"
        );
        return Err(Failure::input(text));
    }
    let survey = stopped.survey()?;
    if offset > survey.sound_offset {
        let text = format!(
            "--from {}: this node holds the blocks {} to {} of log {}, offsets end at {}",
            offset, survey.log_start, survey.sound_end, log, survey.sound_offset
        );
        return Err(Failure::input(text));
    }
    let from = stopped.block_at(offset)?;
    let gone = survey.sound_end.0 - from.0;
    if !yes {
        say!(
            world,
            "node {own} would give up {gone} blocks of log {log}, from block {from} on, and then \
             catch up with node {}; nothing was changed: pass --yes to do it",
            keep
        )?;
        return Ok(false);
    }
    let done = stopped.give_up(from, true)?;
    say!(
        world,
        "node {own} gave up {gone} blocks of log {log}, from block {from} on; they are in {}; \
         start the node, and it will catch up",
        done.aside.display()
    )?;
    Ok(true)
}
