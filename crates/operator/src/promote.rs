//! `millrace promote SHARD NODE`: hands the leadership of a shard to another node.
//!
//! It sends the request to the current leader's HTTP port and waits until that node reports the new
//! leader. The old leader holds appends back meanwhile, so none fails. The move is temporary: the
//! shard later returns to its preferred leader, which the configuration determines.

use crate::stage::{self, SHORT_PAUSE};
use crate::{Failure, Next, Order, Running, Step, Stop, Survey, World};
use millrace_node::status_json::Status;
use millrace_wire::streams::DEFAULT;
use millrace_wire::types::{NodeId, ShardId};
use std::time::Duration;

/// How long to wait for the new leader. Any successful hand-over takes less.
const PATIENCE: Duration = Duration::from_secs(10);

/// Hands a shard of `stream` to node `to`.
pub fn run(
    world: &mut dyn World,
    seeds: &[String],
    stream: &str,
    shard: u16,
    to: u32,
) -> Result<(), Failure> {
    let (log, shard) = if stream == DEFAULT {
        (shard, shard.to_string())
    } else {
        let log = stage::once(world, |it| log_of(it, seeds, stream, shard))?;
        (log, format!("{stream}/{shard}"))
    };
    let first = stage::first(world, seeds)?;
    let leader = stage::once(world, |it| it.node(leaders_address(&first, log)))?;
    let order = Order::Promote(ShardId(log), NodeId(to));
    if let Err(mut why) = world.order(&leader.recipient(), &order)? {
        why.text = why
            .text
            .replace(&format!("shard {log}"), &format!("shard {shard}"));
        return Err(why);
    }
    say!(world, "shard {shard} is being handed over to node {to}")?;
    if !stage::run(world, |survey| next(survey, seeds, log, to))? {
        return Err(Failure::new(format!(
            "node {to} did not take shard {shard} over; see the logs of both nodes, and try again"
        )));
    }
    Ok(say!(
        world,
        "node {to} leads shard {shard}; where leaders are elected, the shard's preferred node gets \
         it back once it has been caught up for 10 s"
    )?)
}

/// Ends with whether node `to` has taken over in time.
fn next(survey: &Survey, seeds: &[String], log: u16, to: u32) -> Next<bool> {
    let mut answers = survey.arrived(seeds)?.into_iter().flat_map(|(_, it)| it);
    Ok(match answers.any(|it| leader(&it, log) == Some(to)) {
        false if survey.elapsed < PATIENCE => Step::wait(SHORT_PAUSE),
        leads => Step::Done(leads),
    })
}

fn log_of(survey: &Survey, seeds: &[String], stream: &str, shard: u16) -> Result<u16, Stop> {
    let cluster = survey.cluster(seeds)??;
    let is_it = |log: &_| {
        cluster
            .stream(*log)
            .is_some_and(|it| it.name == stream && it.shard == shard)
    };
    let missing = || {
        Failure::new(format!(
            "no node has shard {shard} of {stream}; fix: see `millrace stream list`"
        ))
    };
    Ok(cluster
        .logs()
        .into_iter()
        .find(is_it)
        .ok_or_else(missing)?
        .1)
}

/// The address of the shard's leader. If the answering node knows no leader, returns that
/// node's own address, so that it can explain the refusal.
fn leaders_address(answer: &Running, shard: u16) -> &str {
    let leader = leader(&answer.status, shard);
    let other = leader.filter(|leader| answer.status.node != *leader);
    let address = other.and_then(|leader| answer.status.address_of(leader));
    address.unwrap_or(&answer.address)
}

/// The leader of a shard, as far as a node knows.
fn leader(status: &Status, shard: u16) -> Option<u32> {
    status.shard(shard)?.leader
}
