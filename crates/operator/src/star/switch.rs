//! `millrace star switch`: hands the primary role to a secondary.
//!
//! A switch is never rolled back, and appends wait until the new primary has elected its leaders.
//! So the command first checks that a majority of the new primary's nodes are ready to vote.

use super::order;
use super::watch::{PATIENCE, Seen, Watch};
use crate::stage::end_preview;
use crate::{Failure, World};
use millrace_engine::star::change::{self, Order, OrderError};
use millrace_node::status::problems::Problem;
use millrace_node::status::problems::cluster::other_tokens;
use millrace_node::status_json::{Log, MirrorState, Role};
use millrace_wire::limits::SWITCH_LAG_MS;
use millrace_wire::types::OriginId;
use std::time::Duration;

/// Makes cluster `to` the primary of the star of `seeds`. Changes nothing without `yes`.
pub fn switch(
    world: &mut dyn World,
    seeds: &[String],
    to: OriginId,
    yes: bool,
) -> Result<(), Failure> {
    let mut watch = Watch::star(world, seeds)?;
    watch.find_topology(world)??;
    // The first answer may be stale; the leaders have the current topology.
    let led = watch.find_leaders(world, PATIENCE)?;
    let (current, order) = (watch.topology()?.clone(), Order::Switch(to));
    let next = match change::next(Some(&current), current.primary, &order) {
        Err(OrderError::Unchanged) => {
            say!(world, "cluster {to} is already the primary")?;
            if yes {
                order::await_appends(world, &mut watch, to, current.reign)?;
                supply_table(world, &watch, to)?;
            }
            return Ok(());
        }
        next => next?,
    };
    // The time to connect must not count as the new primary's lag.
    watch.wait(world, PATIENCE, |it| {
        it.is_complete() || it.nodes(to).count() >= it.majority(to)
    })?;
    watch.check_settings(&[current.primary, to])?;
    led?;
    let roster = |shard| watch.leader(shard)?.shard(shard)?.roster.as_ref();
    let moves = |shard: &u16| roster(*shard).is_some_and(|it| !it.is_stable());
    if let Some(shard) = watch.shards().find(moves) {
        let shard = watch.name(shard);
        return Err(Failure::new(format!(
            "shard {shard} is moving to other nodes; fix: finish `millrace resize` first"
        )));
    }
    let is_ready = check_target(world, &mut watch, to)?;
    // By now more nodes have answered. Another pool also explains why a node is not ready.
    watch.check_settings(&[current.primary, to])?;
    is_ready?;
    check_none_is_left_behind(world, &mut watch, to)?;
    check_tokens(world, &mut watch, to)?;
    order::warn_without_control(world, &watch, to)?;
    if current.cluster(to).is_some_and(|it| it.from_now) {
        say!(
            world,
            "warning: cluster {to} lacks the records from before it was added"
        )?;
    }
    say!(
        world,
        "topology {}: cluster {to} becomes the primary, and cluster {} mirrors it",
        next.version,
        current.primary
    )?;
    if !yes {
        return end_preview(world);
    }
    order::commit(world, &mut watch, &order, current.version)?;
    order::await_appends(world, &mut watch, to, next.version)?;
    supply_table(world, &watch, to)
}

/// The new primary must not accept a revoked token. Its access file may differ on purpose.
fn check_tokens(world: &mut dyn World, watch: &mut Watch, to: OriginId) -> Result<(), Failure> {
    let differences = |it: &Watch| {
        let own = &it.leader(0).unwrap_or(it.first()).status;
        Vec::from_iter(it.nodes(to).filter_map(|it| other_tokens(own, &it.status)))
    };
    let is_grave = |it: &Problem| matches!(it, Problem::OtherTokens { .. });
    watch.wait(world, PATIENCE, |it| !differences(it).iter().any(is_grave))?;
    for problem in differences(watch) {
        if is_grave(&problem) {
            return Err(Failure::new(format!(
                "cluster {to} cannot take over: {problem}"
            )));
        }
        say!(world, "warning: {problem}")?;
    }
    Ok(())
}

/// A primary before 0.4 sent a cluster with `from = "now"` no earlier table of streams.
fn supply_table(world: &mut dyn World, watch: &Watch, to: OriginId) -> Result<(), Failure> {
    let mut logs = watch.nodes(to).flat_map(|it| &it.status.shards);
    if logs.any(|it| it.lacks_table()) {
        super::promote::repair_streams(world, watch, to)?;
    }
    Ok(())
}

/// Checks that cluster `to` has nearly caught up. Within `SWITCH_LAG_MS`, a majority of its nodes
/// and of each shard's voters must be able to vote, and reach the primary's present offsets.
fn check_target(
    world: &mut dyn World,
    watch: &mut Watch,
    to: OriginId,
) -> Result<Result<(), Failure>, Failure> {
    let end = |shard| watch.leader(shard).map_or(0, |it| it.committed(shard));
    let ends: Vec<u64> = watch.shards().map(end).collect();
    let ready = |it: &Watch| {
        it.nodes(to)
            .filter(|it| obstacle(it, &ends).is_none())
            .count()
    };
    let needed = watch.majority(to);
    let weak = |it: &Watch| {
        let is_ready = |node: &Seen| obstacle(node, &ends).is_none();
        it.shards()
            .find(|shard| it.lacks_majority(to, *shard, is_ready).is_some())
    };
    let patience = Duration::from_millis(SWITCH_LAG_MS);
    if watch.wait(world, patience, |it| {
        ready(it) >= needed && weak(it).is_none()
    })? {
        return Ok(Ok(()));
    }
    let listed = watch.topology()?.cluster(to).into_iter();
    let causes = listed.flat_map(|it| &it.nodes).filter_map(|node| {
        let why = match watch.nodes(to).find(|it| it.node == node.id) {
            Some(seen) => obstacle(seen, &ends)?,
            None => watch.absence(&node.address).why,
        };
        Some(format!("\n  node {}: {why}", node.id))
    });
    let why = match weak(watch) {
        Some(shard) => format!("most voters of shard {} must be ready", watch.name(shard)),
        None => format!("{} of its nodes are ready, {needed} must be", ready(watch)),
    };
    Ok(Err(Failure::temporary(format!(
        "cluster {to} cannot take over: {why}{}",
        causes.collect::<String>()
    ))))
}

/// A node that needs `star rejoin` would hold no copy.
fn check_none_is_left_behind(
    world: &mut dyn World,
    watch: &mut Watch,
    to: OriginId,
) -> Result<(), Failure> {
    // A mirror shows `diverged` only once it has compared its log, so not right after a start.
    let unchecked = |it: &Watch| {
        let lacks_promotion = |node: &&Seen| {
            it.shards().any(|shard| {
                node.has_role(shard, Role::Mirror)
                    && node.held(shard).branch() != it.version().branch()
            })
        };
        it.nodes(to).find(lacks_promotion).map(|it| it.node)
    };
    watch.wait(world, Duration::from_millis(SWITCH_LAG_MS), |it| {
        it.is_complete() && unchecked(it).is_none()
    })?;
    for node in watch.nodes(to) {
        let mut mirrors = node.status.shards.iter().filter_map(Log::mirror);
        if let Some(mirror) =
            mirrors.find(|it| matches!(it.state, MirrorState::Diverged | MirrorState::Gap))
        {
            return Err(Failure::new(format!(
                "cluster {to} cannot take over: its node {} would hold no copy: {}",
                node.node, mirror.cause
            )));
        }
    }
    match unchecked(watch) {
        Some(node) => Err(Failure::new(format!(
            "cluster {to} cannot take over: its node {node} has not copied the last forced \
             promotion, so it may have diverged; fix: retry when it has caught up"
        ))),
        None => Ok(()),
    }
}

/// Why a node could not vote right after a switch, with the fix.
fn obstacle(node: &Seen, ends: &[u64]) -> Option<String> {
    (0..).zip(ends).find_map(|(shard, end)| {
        let (log, lag) = (node.shard(shard), end.saturating_sub(node.committed(shard)));
        let mirror = log
            .filter(|it| it.role == Role::Mirror)
            .and_then(Log::mirror);
        let why = match (log, mirror) {
            (Some(log), _) if log.role == Role::Failed => format!("is closed: {}", log.failed),
            (Some(log), _) if log.role == Role::Idle && log.roster.is_some() => return None,
            (_, None) => "is not a mirror yet; fix: retry in a few seconds".to_owned(),
            (_, Some(it)) if it.state != MirrorState::Replicating => {
                format!("is not replicating: {}", it.cause)
            }
            _ if !node.can_vote(shard) => {
                "cannot vote yet; fix: start all nodes of its cluster, so that it sees them".into()
            }
            _ if lag > 0 => format!("lacks {lag} records; fix: retry when it has caught up"),
            _ => return None,
        };
        Some(format!(
            "shard {} {why}",
            log.map_or(shard.to_string(), Log::name)
        ))
    })
}
