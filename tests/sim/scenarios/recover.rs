//! A majority is lost, and an operator runs the steps of `millrace recover`.
//!
//! One survivor holds every committed block, so the usual checks apply: nothing acknowledged may be
//! lost. The other survivors lag. The command is killed at random and repeated. Meanwhile the best
//! survivor is cut off for a while, and the lagging nodes that were not replaced come back.

use super::Traced;
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::rng::Rng;
use crate::runs::report::Report;
use crate::runs::{runs, runs_exactly};
use crate::set::node::node_index;
use crate::set::options::Options;
use crate::set::world::World;
use millrace::recover::{LogCopy, Participant, Recovery, Step};
use millrace::shard::{Event, Role};
use millrace::types::ShardId;
use millrace::wire::membership::roster::Roster;

/// The survivor that holds all. It led before the loss.
const BEST: usize = 0;

/// What becomes of the other nodes.
struct Disaster {
    nodes: usize,
    voters: usize,
    /// They miss the last blocks.
    lagging: &'static [usize],
    /// They come back with blank disks.
    replaced: &'static [usize],
    /// They come back with their old disks.
    silent: &'static [usize],
    /// They lose only their checkpoints.
    damaged: &'static [usize],
}

const ONE_OF_THREE: Disaster = Disaster {
    nodes: 3,
    voters: 3,
    lagging: &[],
    replaced: &[1, 2],
    silent: &[],
    damaged: &[],
};

impl Disaster {
    fn run(&self, seed: u64, trace: Traced) -> Result<Report, Verdict> {
        let mut options = Options::quiet(self.nodes);
        options.election_seed = seed;
        let mut world = World::resized(options, self.voters, Rng::new(seed), trace)?;
        self.strike(&mut world)?;
        let mut rng = Rng::new(!seed);
        for attempt in 0.. {
            if self.recover(&mut world, attempt + rng.index(3), &mut rng)? {
                break;
            }
            ensure(attempt < 100, Name::Stuck, || "no recovery ends".to_owned())?;
            self.tempt(&mut world)?;
        }
        self.tempt(&mut world)?;
        for &node in self.silent {
            let end = world.nodes[node].image.end();
            world.start_node(node)?;
            world.run_for(3_000_000)?;
            let at = &world.nodes[node];
            ensure(
                at.membership.is_shut_out && at.image.end() == end,
                Name::CommittedChanged,
                || format!("node {node} is back, and is not shut out with its blocks"),
            )?;
            world.crash_node(node, true);
        }
        self.silent.iter().for_each(|node| world.blank_disk(*node));
        world.come_to_rest()?;
        Ok(world.finish())
    }

    fn strike(&self, world: &mut World) -> Checked {
        world.run_for(300_000)?;
        self.lagging
            .iter()
            .for_each(|node| world.crash_node(*node, false));
        world.run_for(300_000)?;
        world.clients_active = false;
        world.run_for(200_000)?;
        for &node in self.replaced.iter().chain(self.silent) {
            if !self.lagging.contains(&node) {
                world.crash_node(node, true);
            }
        }
        self.replaced
            .iter()
            .for_each(|node| world.blank_disk(*node));
        self.damaged
            .iter()
            .for_each(|node| world.lose_checkpoint(*node));
        world.run_for(2_000_000)?;
        self.answering()
            .try_for_each(|node| world.start_node(node))?;
        world.run_for(2_000_000)
    }

    fn answering(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes).filter(|it| !self.silent.contains(it))
    }

    /// Every node but the best one runs, and may try to elect a leader.
    fn tempt(&self, world: &mut World) -> Checked {
        world.cut_off(BEST, true);
        self.silent
            .iter()
            .try_for_each(|node| world.start_node(*node))?;
        world.run_for(4_000_000)?;
        self.silent
            .iter()
            .for_each(|node| world.crash_node(*node, false));
        world.cut_off(BEST, false);
        world.run_for(1_000)
    }

    /// Runs the command, and kills it after so many orders. Returns whether it has ended.
    fn recover(
        &self,
        world: &mut World,
        mut orders: usize,
        rng: &mut Rng,
    ) -> Result<bool, Verdict> {
        let formers = self
            .answering()
            .map(|it| &world.nodes[it].membership.recoveries.formers);
        let formers = formers
            .max_by_key(|it| it.len())
            .cloned()
            .unwrap_or_default();
        let recovery = Recovery::new(&self.look(world)?, formers, rng.next_u64().max(1));
        for _ in 0..1000 {
            match recovery.next(&self.look(world)?) {
                Step::Done(lost) => return Ok(lost.is_empty()),
                _ if orders == 0 => return Ok(false),
                Step::Renumber(node) => {
                    let membership = &world.nodes[node_index(node)].membership;
                    let after = membership.renumbered(recovery.number, &recovery.recoveries);
                    world.store_membership(node_index(node), after.expect("it takes part"))?;
                    orders -= 1;
                }
                Step::Adopt(mut all) => {
                    if rng.flip() {
                        all = vec![all.swap_remove(rng.index(all.len()))];
                    }
                    for (node, _, adoption) in all {
                        world.deliver(node_index(node), Event::Adopt(adoption.into()))?;
                    }
                    orders -= 1;
                    if rng.flip() {
                        return Ok(false);
                    }
                }
                // A simulated blank disk is at its node's address, so it is listed by itself.
                Step::List(_) | Step::AwaitNode(_) | Step::AwaitLog(_) => {}
            }
            world.run_for(rng.below(40_000))?;
        }
        Ok(false)
    }

    fn look(&self, world: &mut World) -> Result<Vec<Participant>, Verdict> {
        let participant = |node| {
            let status = world.observe(node)?;
            let halves = status.roster.iter().flat_map(Roster::halves);
            let copy = LogCopy {
                voters: halves.map(|it| it.nodes.clone()).collect(),
                position: (status.last_epoch, status.log_end),
                promised: status.epoch,
                is_whole: status.star.can_vote,
                doubt: status.doubt.as_ref().map(|it| it.doubt.committed_end),
                leads: status.role == Role::Leader,
                commits: status.role == Role::Leader,
                target: status.roster.map(|it| it.target().clone()),
                blocked_at: None,
            };
            let membership = &world.nodes[node].membership;
            Ok(Participant {
                node: membership.node,
                disk: membership.disk,
                cluster: membership.list.cluster,
                is_listed: !membership.list.is_none(),
                is_replaced: false,
                logs: [(ShardId(0), copy)].into(),
            })
        };
        self.answering().map(participant).collect()
    }
}

#[test]
fn one_survivor_of_three_keeps_its_log() {
    runs(
        |seed, trace| ONE_OF_THREE.run(seed, trace),
        "one_of_three",
        8,
    );
}

#[test]
fn a_lagging_node_that_returns_is_shut_out() {
    const CASE: Disaster = Disaster {
        lagging: &[2],
        replaced: &[1],
        silent: &[2],
        ..ONE_OF_THREE
    };
    // Only some seeds kill the command right after an adoption.
    runs_exactly(|seed, trace| CASE.run(seed, trace), "returning_node", 12);
}

#[test]
fn the_better_of_two_survivors_of_five_wins() {
    const CASE: Disaster = Disaster {
        nodes: 5,
        voters: 5,
        lagging: &[1, 4],
        replaced: &[2, 3],
        silent: &[4],
        damaged: &[],
    };
    runs(|seed, trace| CASE.run(seed, trace), "two_of_five", 4);
}

#[test]
fn three_copies_on_six_nodes_are_recovered() {
    const CASE: Disaster = Disaster {
        nodes: 6,
        silent: &[5],
        ..ONE_OF_THREE
    };
    runs(|seed, trace| CASE.run(seed, trace), "three_of_six", 4);
}

#[test]
fn the_best_log_wins_although_it_has_lost_its_votes() {
    const CASE: Disaster = Disaster {
        lagging: &[2],
        replaced: &[1],
        damaged: &[BEST],
        ..ONE_OF_THREE
    };
    runs(|seed, trace| CASE.run(seed, trace), "best_without_votes", 4);
}
