//! `millrace star promote --force`: makes a secondary the primary without asking the old primary.
//!
//! Records that the promoted cluster has not mirrored are lost from the log. So the command refuses
//! while any shard still has a leader in the old primary. It also shows whether promoting another
//! secondary would lose fewer records.

use super::order;
use super::watch::{GRACE, PATIENCE, Seen, Watch};
use crate::stage::end_preview;
use crate::{Failure, Line, World};
use millrace_engine::star::change::{self, Order, OrderError};
use millrace_node::status_json::{Log, MirrorState, Role};
use millrace_wire::types::OriginId;

/// Promotes the cluster of `seeds`. Changes nothing without `yes`.
pub fn promote(world: &mut dyn World, seeds: &[String], yes: bool) -> Result<(), Failure> {
    let mut watch = Watch::star(world, seeds)?;
    watch.find_topology(world)??;
    watch.wait(world, GRACE, Watch::is_complete)?;
    let here = named_cluster(&watch, seeds)?;
    let needed = watch.majority(here);
    watch.wait(world, PATIENCE, |it| {
        let has_voters = |shard| it.lacks_majority(here, shard, |_| true).is_none();
        it.is_complete() || it.nodes(here).count() >= needed && it.shards().all(has_voters)
    })?;
    // A log that is still being read shows no records, has no vote and takes no order.
    watch.wait(world, order::COMPLETION, |it| {
        it.nodes(here).all(Seen::is_recovered)
    })?;
    if yes {
        // A node refuses the promotion while it is connected to the old primary's leader. If that
        // leader has vanished, wait for the connection to time out.
        watch.wait(world, 2 * PATIENCE, |it| {
            is_removed(it, here) || has_leader(it) || !it.nodes(here).any(hears_leader)
        })?;
    }
    let current = watch.topology()?.clone();
    if current.primary == here && current.reign.is_forced() {
        say!(world, "cluster {here} was already promoted")?;
        if yes {
            order::await_appends(world, &mut watch, here, current.reign)?;
            repair_streams(world, &watch, here)?;
        }
        return Ok(());
    }
    let leaves = is_removed(&watch, here);
    if !leaves && has_leader(&watch) {
        return Err(primary_answers(&watch));
    }
    let node = receiver(&watch, here)?;
    let next = change::next(node.topology.as_ref(), here, &Order::Force)?;
    let effect = if leaves {
        "of a star of its own"
    } else {
        compare(world, &watch, here)?;
        "without the records that it has not mirrored"
    };
    let version = next.version;
    say!(
        world,
        "topology {version}: cluster {here} becomes the primary {effect}"
    )?;
    if !yes {
        return end_preview(world);
    }
    order::force(world, node)?;
    order::await_appends(world, &mut watch, here, version)?;
    repair_streams(world, &watch, here)
}

/// A promotion may have lost a part of a create or a delete.
pub(super) fn repair_streams(
    world: &mut dyn World,
    watch: &Watch,
    here: OriginId,
) -> Result<(), Failure> {
    if watch.first().status.stream_shards() == 0 {
        return Ok(());
    }
    let nodes = Vec::from_iter(watch.nodes(here).map(|it| it.address.clone()));
    let order = crate::Order::RepairStreams(nodes);
    world.order(&watch.first().recipient(), &order)?.map(drop)
}

fn named_cluster(watch: &Watch, seeds: &[String]) -> Result<OriginId, Failure> {
    let here = watch.first().cluster;
    let mut named = seeds.iter().filter_map(|it| watch.at(it).ok());
    match named.find(|it| it.cluster != here) {
        None => Ok(here),
        Some(other) => Err(Failure::input(format!(
            "--node names clusters {here} and {}; fix: name only nodes of the cluster to promote",
            other.cluster
        ))),
    }
}

/// Whether cluster `here` knows that it was removed from the star. If so, promoting it creates a
/// separate star. Otherwise the promotion deposes the current primary.
fn is_removed(watch: &Watch, here: OriginId) -> bool {
    let newest = watch.nodes(here).max_by_key(|it| it.version());
    let own = newest.and_then(|it| it.topology.as_ref()?.cluster(here));
    own.is_some_and(|it| it.removed)
}

fn has_leader(watch: &Watch) -> bool {
    watch.shards().any(|shard| watch.leader(shard).is_some())
}

/// The refusal while the primary leads some shard. A switch helps only if it leads all of them.
fn primary_answers(watch: &Watch) -> Failure {
    let primary = watch.primary();
    let mut leaders = watch.shards().filter_map(|shard| watch.leader(shard));
    if watch.has_lost_star() {
        return OrderError::LostStar.into();
    }
    let answering = watch.nodes(primary).count();
    let why = match watch.shards().find(|it| watch.leader(*it).is_none()) {
        Some(shard) => format!("has no leader for shard {}", watch.name(shard)),
        None if answering < watch.majority(primary) => "has lost its majority".to_owned(),
        None => return OrderError::PrimaryAnswers(primary).into(),
    };
    let address = leaders.next().map_or("", |it| &it.address);
    Failure::new(format!(
        "the primary, cluster {primary}, {why}, but still leads at {address}; fix: repair it as \
         `millrace status --node {address}` says, or stop all its nodes and repeat this command"
    ))
}

/// Whether the node is connected to the primary's leader of shard 0.
fn hears_leader(node: &Seen) -> bool {
    let mirror = node.shard(0).and_then(Log::mirror);
    mirror.is_some_and(|it| it.hears_leader)
}

/// Checks that cluster `here` can be promoted, and chooses the node to send the request to.
fn receiver(watch: &Watch, here: OriginId) -> Result<&Seen, Failure> {
    let (count, needed) = (watch.nodes(here).count(), watch.majority(here));
    let rank = |it: &&Seen| {
        let is_open = it.has_role(0, Role::Mirror);
        let takes_orders = it.status.takes_orders();
        // On a tie, prefer the node given on the command line: its HTTP port may be the only one
        // that the operator can reach.
        (
            it.version(),
            is_open,
            takes_orders,
            it.node == watch.first().node,
        )
    };
    let node = match watch.nodes(here).max_by_key(rank) {
        Some(node) if count >= needed => node,
        _ => {
            return Err(Failure::new(format!(
                "only {count} of the nodes of cluster {here} answer, and an election needs \
                 {needed}; fix: start more of them, or promote another cluster"
            )));
        }
    };
    check_voters(watch, here, count == node.status.members.len())?;
    if node.version().branch() < watch.version().branch() && !is_removed(watch, here) {
        return Err(Failure::new(format!(
            "cluster {here} has missed a promotion: cluster {} is the primary; their topologies \
             are {} and {}; fix: restore the line between them, or stop the other cluster",
            watch.primary(),
            node.version(),
            watch.version()
        )));
    }
    Ok(node)
}

/// A replica without data cannot vote. It gets its vote once all nodes of its cluster run the shard
/// as mirrors, so the voters need counting only if some node does not.
fn check_voters(watch: &Watch, here: OriginId, all_answer: bool) -> Result<(), Failure> {
    let logs = || watch.nodes(here).map(|it| it.setting(|it| it.logs()));
    let everywhere = logs().min().filter(|_| all_answer).unwrap_or(0);
    for shard in everywhere..logs().max().unwrap_or(0) {
        let can_vote = |it: &Seen| it.can_vote(shard);
        let has_roster = |it: &Seen| it.shard(shard).is_some_and(|it| it.roster.is_some());
        let voters = watch.nodes(here).filter(|it| can_vote(it)).count();
        let needed = match watch.lacks_majority(here, shard, can_vote) {
            Some(voters) => voters.len() / 2 + 1,
            None if watch.nodes(here).any(has_roster) => continue,
            None if voters < watch.majority(here) => watch.majority(here),
            None => continue,
        };
        let fix = match all_answer {
            true => "wait until all its nodes have added that shard; their logs say what they lack",
            false => "start all its nodes, with empty data directories if their disks are lost",
        };
        let shard = watch.name(shard);
        return Err(Failure::new(format!(
            "fewer than {needed} nodes of cluster {here} can vote in shard {shard}; fix: {fix}"
        )));
    }
    Ok(())
}

/// Prints each cluster's durable offsets, and warns of clusters that are ahead of `here`.
fn compare(world: &mut dyn World, watch: &Watch, here: OriginId) -> Result<(), Failure> {
    let clusters = watch.topology()?.clusters.iter().filter(|it| !it.removed);
    let clusters: Vec<OriginId> = clusters.map(|it| it.id).collect();
    let mut lines = vec![vec!["shard".to_owned()]];
    lines[0].extend(clusters.iter().map(|id| format!("records in cluster {id}")));
    let mut warnings = Vec::new();
    for shard in watch.shards() {
        // After a crash, a mirror holds more records than it knows to be committed.
        let held = |it: &Seen| it.shard(shard).map(|log| log.durable_offset);
        let end = |id| watch.nodes(id).filter_map(held).max();
        let has_diverged = |it: &Seen| {
            let log = it.shard(shard);
            log.is_some_and(|log| log.mirror_is(MirrorState::Diverged))
        };
        let name = watch.name(shard);
        let mut line = vec![name.clone()];
        for &id in &clusters {
            line.push(end(id).map_or("unknown".to_owned(), |end| end.to_string()));
            let lead = end(id).unwrap_or(0).saturating_sub(end(here).unwrap_or(0));
            if watch.nodes(id).any(has_diverged) {
                warnings.push(format!(
                    "cluster {id} has diverged in shard {name}, so it lacks the last primary's \
                     records"
                ));
            } else if lead > 0 {
                warnings.push(format!(
                    "cluster {id} is ahead of cluster {here} by {lead} records in shard {name}; \
                     to keep them, wait until cluster {here} has copied them, or promote cluster \
                     {id}"
                ));
            }
        }
        if watch.best_copy(shard).is_none_or(|it| !it.is_light()) {
            lines.push(line);
        }
    }
    world.say(Line::Table(lines))?;
    for warning in warnings {
        say!(world, "warning: {warning}")?;
    }
    Ok(())
}
