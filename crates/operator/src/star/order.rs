//! Sends an order (a topology change) to a node's HTTP port, and waits until it has taken effect.
//!
//! An `apply` or `switch` is lost if the leader fails before committing it. Repeating it is
//! harmless, so [`commit`] retries. A forced promotion is repeated only after a refusal: each other
//! repetition would create a new topology version.

use super::watch::{GRACE, PATIENCE, Seen, Watch};
use crate::stage::{self, SHORT_PAUSE};
use crate::{Ended, Failure, Next, Step, Survey, World};
use millrace_engine::star::change::{self, Order, OrderError};
use millrace_node::status_json::{Log, MirrorState, Role};
use millrace_wire::limits::STAR_START_MS;
use millrace_wire::topology::Version;
use millrace_wire::types::OriginId;
use std::time::Duration;

/// How long to retry. A restarted primary may refuse orders while it waits for the other clusters,
/// so this is longer than that wait.
const RETRY: Duration = Duration::from_millis(STAR_START_MS + 2_000);
/// How long an accepted change may take to reach every shard.
pub(super) const COMPLETION: Duration = Duration::from_secs(20);
/// A new primary gets so much more time for each shard, which holds an election of its own.
const ELECTION: Duration = Duration::from_millis(100);

/// The failure of an order that was answered with `text`. It is temporary only if the order had no
/// effect and may succeed later. Nodes send an [`OrderError`] as its text alone.
pub fn refusal(order: &Order, text: String) -> Failure {
    use OrderError::{Behind, Busy, NotLeader, Unchanged};
    let passing = match order {
        Order::Apply(_) => vec![Busy, NotLeader, Unchanged],
        Order::Switch(id) => vec![Busy, NotLeader, Unchanged, Behind(*id)],
        Order::Force => vec![Busy],
    };
    if passing.iter().any(|it| it.to_string() == text) {
        Failure::temporary(text)
    } else {
        Failure::new(text)
    }
}

/// Sends a forced promotion, and repeats it while the node is starting.
pub(super) fn force(world: &mut dyn World, node: &Seen) -> Result<(), Failure> {
    let order = (node.recipient(), crate::Order::Star(Order::Force));
    stage::insist(world, RETRY, &order)
}

/// Warns of nodes that take no orders. Their cluster may be unable to take over or to hand back.
pub(super) fn warn_without_control(
    world: &mut dyn World,
    watch: &Watch,
    cluster: OriginId,
) -> Result<(), Ended> {
    let mut closed = watch.nodes(cluster).filter(|it| !it.status.takes_orders());
    closed.try_for_each(|Seen { node, .. }| {
        say!(
            world,
            "warning: node {node} of cluster {cluster} takes no orders, which a later switch or \
             promotion needs; fix: set node.admin and node.admin_control = true there"
        )
    })
}

/// Sends an `apply` or `switch` to the leader of shard 0 until it is committed. `checked` is the
/// topology version on which the caller based its checks.
pub(super) fn commit(
    world: &mut dyn World,
    watch: &mut Watch,
    order: &Order,
    checked: Version,
) -> Result<(), Failure> {
    let mut commit = Commit {
        order,
        checked,
        accepted_at: None,
    };
    stage::run(world, |survey| commit.next(watch, survey))?;
    match change::next(watch.topology().ok(), watch.primary(), order) {
        Err(OrderError::Unchanged) => Ok(()),
        // Another operator's change came first.
        _ => Err(OrderError::Busy.into()),
    }
}

struct Commit<'a> {
    order: &'a Order,
    checked: Version,
    /// When a leader last accepted the order.
    accepted_at: Option<Duration>,
}

impl Commit<'_> {
    /// Ends when the topology has changed.
    fn next(&mut self, watch: &mut Watch, survey: &Survey) -> Next<()> {
        watch.update(survey)?;
        let mut failure = watch.no_leader(0);
        match survey.given.first() {
            Some((_, Ok(_))) => self.accepted_at = Some(survey.elapsed),
            Some((_, Err(why))) if why.is_temporary() || self.accepted_at.is_some() => {
                failure = why.clone()
            }
            Some((_, Err(why))) => return Err(why.clone().into()),
            None => {}
        }
        if watch.version() != self.checked {
            return Ok(Step::Done(()));
        }
        if self
            .accepted_at
            .is_some_and(|at| survey.elapsed < at + 2 * GRACE)
        {
            return Ok(Step::wait(SHORT_PAUSE));
        }
        if survey.elapsed < RETRY {
            let order = crate::Order::Star(self.order.clone());
            let order = watch.leader(0).map(|it| (it.recipient(), order));
            return Ok(Step::give(Vec::from_iter(order), SHORT_PAUSE));
        }
        if self.accepted_at.is_some() {
            let unknown = "the order was accepted and may still be committed; fix: see `millrace \
                           star show`, then repeat this command";
            failure = Failure::new(unknown.to_owned());
        }
        Err(failure.into())
    }
}

/// The cluster that has taken the primary role from `cluster` after version `from`.
fn successor(watch: &Watch, cluster: OriginId, from: Version) -> Option<OriginId> {
    let newest = watch.topology().ok().filter(|it| it.version > from)?;
    let is_listed = newest.cluster(cluster).is_some_and(|it| !it.removed);
    (is_listed && newest.primary != cluster).then_some(newest.primary)
}

/// A node that answers, and could still accept a promotion of its own cluster because it has not
/// heard from the leaders of `cluster`.
fn rival(watch: &Watch, cluster: OriginId, from: Version) -> Option<&Seen> {
    let newest = watch.topology().ok().filter(|it| it.primary == cluster)?;
    let is_listed = |it: &Seen| newest.cluster(it.cluster).is_some_and(|it| !it.removed);
    let has_heard = |it: &Seen| {
        let mirror = it.shard(0).and_then(Log::mirror);
        let has_source = mirror.is_some_and(|it| it.state != MirrorState::NoSource);
        it.version() >= from && (has_source || it.held(0) >= from)
    };
    let mut others = watch.all().filter(|it| it.cluster != cluster);
    others.find(|it| is_listed(it) && !has_heard(it))
}

/// Waits until every shard takes appends in `cluster`, under version `from` or a later one. Fails
/// if another cluster has become the primary meanwhile.
pub(super) fn await_appends(
    world: &mut dyn World,
    watch: &mut Watch,
    cluster: OriginId,
    from: Version,
) -> Result<(), Failure> {
    let closed = |watch: &Watch| {
        watch.shards().find(|shard| {
            !watch.nodes(cluster).any(|node| {
                node.has_role(*shard, Role::Leader)
                    && node.star(*shard).is_some_and(|it| it.refuses.is_empty())
                    && node.held(*shard) >= from
            })
        })
    };
    let has_lost = |it: &Watch| successor(it, cluster, from).is_some();
    // A node may have promoted `cluster` from a newer topology than the command saw, so a loss
    // counts only if it lasts.
    for _ in 0..2 {
        let patience = COMPLETION + ELECTION * watch.shards().count() as u32;
        watch.wait(world, patience, |it| has_lost(it) || closed(it).is_none())?;
        if from.is_forced() {
            watch.wait(world, PATIENCE, |it| {
                has_lost(it) || rival(it, cluster, from).is_none()
            })?;
        }
        if !has_lost(watch) || !watch.wait(world, GRACE, |it| !has_lost(it))? {
            break;
        }
    }
    if let Some(winner) = successor(watch, cluster, from) {
        return Err(Failure::new(format!(
            "cluster {winner} is the primary, not cluster {cluster}: another operator's change \
             made topology {}, which overrides {from}; fix: use cluster {winner}, and run \
             `millrace star rejoin` on the nodes that `millrace star show` lists as diverged",
            watch.version()
        )));
    }
    if from.is_forced()
        && let Some(Seen {
            node, cluster: id, ..
        }) = rival(watch, cluster, from)
    {
        say!(
            world,
            "warning: node {node} of cluster {id} does not follow cluster {cluster} yet; if that \
             cluster was promoted too, both may take appends; see `millrace star show`"
        )?;
    }
    if let Some(shard) = closed(watch) {
        let shard = watch.name(shard);
        return Err(Failure::new(format!(
            "topology {from} makes cluster {cluster} the primary, but shard {shard} takes no \
             appends there yet; the change is not undone; fix: see `millrace star show`, and \
             start the nodes that are down"
        )));
    }
    Ok(say!(
        world,
        "cluster {cluster} is the primary: every shard takes appends"
    )?)
}
