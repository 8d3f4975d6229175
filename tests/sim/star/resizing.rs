//! Resized sites in a star: what the world knows of their rosters, and the operator's moves.

use super::operator::Operator;
use crate::checks::verdict::Checked;
use crate::set::resizing::{draw_voters, group};
use crate::set::world::World;
use millrace::shard::Event;
use millrace::wire::membership::roster::{Group, Step};

impl World {
    /// The groups of logs of which `log` needs a majority each.
    pub fn voters(&self, log: usize) -> Vec<Vec<usize>> {
        let logs = |half: &Group| half.nodes.iter().map(|it| self.peer_of(log, *it)).collect();
        match self.nodes[log].roster() {
            Some(roster) => roster.halves().map(logs).collect(),
            None => vec![self.set_of(log)],
        }
    }

    /// Whether all logs of a shard in a site have the same roster, without a move.
    pub fn is_settled(&self, site: usize, shard: usize) -> bool {
        let set = self.set(site, shard);
        let first = self.nodes[set[0]].roster();
        first.is_none_or(|it| it.step == Step::Stable)
            && set.iter().all(|log| self.nodes[*log].roster() == first)
    }
}

impl Operator {
    /// Tells the primary's leader of a shard, if any, to move it to these nodes of its site.
    pub fn order_move(&mut self, shard: usize, nodes: &[usize]) -> Checked {
        for log in self.world.set(self.world.primary(), shard) {
            if self.world.nodes[log].awake() {
                self.world.deliver(log, Event::Move(group(nodes)))?;
            }
        }
        Ok(())
    }

    /// Moves a shard of the primary, and waits until all its nodes know.
    pub fn move_to(&mut self, shard: usize, nodes: &[usize]) -> Checked {
        self.retry("the move", |it| {
            it.order_move(shard, nodes)?;
            let roster = it.leader(shard).and_then(|it| it.roster.as_ref());
            let is_there = roster.is_some_and(|it| it.voters == group(nodes));
            Ok(is_there && it.world.is_settled(it.world.primary(), shard))
        })
    }

    /// Begins random moves in a resized primary, and returns at a random point of them.
    pub fn begin_moves(&mut self) -> Checked {
        let site = self.world.primary();
        if self.world.sites[site].rosters.is_empty() {
            return Ok(());
        }
        for shard in self.world.shards() {
            let (count, least) = (
                self.world.machines_of(site).len(),
                self.world.sites[site].least_copies,
            );
            let nodes = draw_voters(count, least, &mut self.world.rng);
            self.world
                .note(format_args!("operator: shard {shard} to {nodes:?}"));
            self.order_move(shard, &nodes)?;
        }
        let time_us = *self
            .world
            .rng
            .pick(&[0, 20_000, 60_000, 200_000, 1_000_000]);
        self.pass(time_us)
    }
}
