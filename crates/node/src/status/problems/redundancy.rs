//! Judges how many failures each shard of a set can still take.
//!
//! Every node knows the rosters of all shards. So a node and `millrace status` use the same checks,
//! and differ only in whom they count as alive.

use super::Problem;
use super::facts::Shards;
use crate::status_json::{CauseCode, LinkState, Log, Status};
use std::collections::BTreeSet;

/// A move is stuck once its link has stood still for this long. A reconnect takes less.
const STUCK_MS: u64 = 3000;

/// The nodes that have a whole copy of a log; none while that is not known.
pub fn holders(status: &Status, log: &Log) -> Option<Vec<u32>> {
    match &log.roster {
        _ if !status.is_set() => None,
        Some(roster) => Some(roster.voters()[0].to_vec()),
        None if !status.has_fixed_rosters() => None,
        // A node of 0.4 does not show a fixed roster.
        None => Some(status.members.iter().map(|it| it.node).collect()),
    }
}

/// The shards that lack copies, although no move is under way.
pub(super) fn missing_copies(status: &Status) -> Option<Problem> {
    let wanted = status.wanted_copies();
    let short = Vec::from_iter(status.shards.iter().filter_map(|log| {
        let held = log.roster.as_ref()?.to.len();
        (held < wanted).then_some((log.shard, held))
    }));
    Some(Problem::TooFewCopies {
        held: short.iter().map(|(_, held)| *held).min()?,
        shards: Shards::of(
            status,
            &Vec::from_iter(short.iter().map(|(shard, _)| *shard)),
        ),
        wanted,
    })
}

/// The shards that have lost so many holders that the next failure stops them.
pub(super) fn last_majority(status: &Status, is_alive: impl Fn(u32) -> bool) -> Option<Problem> {
    let shards = shards_where(status, |holders| {
        let alive = holders.iter().filter(|it| is_alive(**it)).count();
        alive < holders.len() && alive == holders.len() / 2 + 1
    })?;
    Some(Problem::NoCopyToSpare { shards })
}

/// The racks whose failure stops a shard, although there are enough racks to avoid that.
pub(super) fn crowded_racks(status: &Status) -> Vec<Problem> {
    let racks = BTreeSet::from_iter(status.members.iter().filter_map(|it| it.rack.as_ref()));
    if racks.len() < 3 {
        return Vec::new();
    }
    let of_rack = |rack: &String| {
        let shards = shards_where(status, |holders| {
            let there = status
                .members
                .iter()
                .filter(|it| it.rack.as_ref() == Some(rack));
            let held = there.filter(|it| holders.contains(&it.node)).count();
            holders.len() >= 3 && 2 * held >= holders.len()
        })?;
        let rack = rack.clone();
        Some(Problem::RackHoldsTooMuch { rack, shards })
    };
    racks.into_iter().filter_map(of_rack).collect()
}

/// The moves of the shards that this node leads, whose new holder takes no blocks.
pub(super) fn stuck_moves(status: &Status) -> Vec<Problem> {
    let to_node = |node: u32| {
        let (mut shards, mut why) = (Vec::new(), None);
        // A diverged node may hold the last copy of its records, so it must not be removed.
        for link in status
            .links
            .iter()
            .filter(|it| it.peer == node && it.diverged_at.is_none())
        {
            let is_stopped = matches!(link.status, LinkState::Disconnected | LinkState::Paused)
                || link.code() == CauseCode::PeerFull;
            let moves = |log: &Log| log.roster.as_ref().is_some_and(|it| it.is_learner(node));
            if is_stopped && link.since_ms >= STUCK_MS && status.log(link.log()).is_some_and(moves)
            {
                shards.push(link.shard);
                why = Some(link.cause.clone());
            }
        }
        Some(Problem::MoveStuck {
            shards: Shards::of(status, &shards),
            node,
            why: why?,
        })
    };
    status
        .members
        .iter()
        .filter_map(|it| to_node(it.node))
        .collect()
}

fn shards_where(status: &Status, holds: impl Fn(&[u32]) -> bool) -> Option<Shards> {
    let logs = status.shards.iter();
    let found = logs.filter(|log| holders(status, log).is_some_and(|it| holds(&it)));
    let shards = Vec::from_iter(found.map(|log| log.shard));
    (!shards.is_empty()).then_some(Shards::of(status, &shards))
}
