//! Resized sites in a star: what the world knows of their rosters, and the operator's moves.

use super::operator::Operator;
use super::world::{Log, SHARDS, World, logs_of};
use crate::checks::verdict::Checked;
use crate::set::node::{listed, node_index};
use crate::set::resizing::group;
use millrace::shard::{Event, Role};
use millrace::wire::roster::{Group, Roster, Step};

impl Log {
    pub fn roster(&self) -> Option<&Roster> {
        self.status.as_ref()?.roster.as_ref()
    }

    /// Whether it knows that other nodes hold the log.
    pub fn is_idle(&self) -> bool {
        self.roster().is_some() && self.status.as_ref().is_some_and(|it| it.role == Role::Idle)
    }
}

impl World {
    /// The groups of logs of which `log` needs a majority each.
    pub fn voters(&self, log: usize) -> Vec<Vec<usize>> {
        let set = self.set(self.logs[log].site, log % SHARDS);
        let logs = |half: &Group| half.nodes.iter().map(|it| set[node_index(*it)]).collect();
        match self.logs[log].roster() {
            Some(roster) => roster.halves().map(logs).collect(),
            None => vec![set],
        }
    }

    /// Whether all logs of a shard in a site have the same roster, without a move.
    pub fn is_settled(&self, site: usize, shard: usize) -> bool {
        let set = self.set(site, shard);
        let first = self.logs[set[0]].roster();
        first.is_none_or(|it| it.step == Step::Stable)
            && set.iter().all(|log| self.logs[*log].roster() == first)
    }

    /// Gives a site a list with all its nodes, and starts those that are new.
    pub fn list_nodes(&mut self, site: usize) -> Checked {
        let count = self.sites[site].nodes.len();
        self.sites[site].unlisted = 0;
        let copies = *self.sites[site].copies.get_or_insert(count);
        for log in logs_of(self.nodes_of(site)) {
            self.deliver(log, Event::Listed(listed(count, copies)))?;
        }
        self.start(self.nodes_of(site))
    }
}

impl Operator {
    /// Tells the primary's leader of a shard, if any, to move it to these nodes of its site.
    pub fn order_move(&mut self, shard: usize, nodes: &[usize]) -> Checked {
        for log in self.world.set(self.primary(), shard) {
            if self.world.logs[log].host.awake() {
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
            Ok(is_there && it.world.is_settled(it.primary(), shard))
        })
    }

    /// Begins random moves in a resized primary, and returns at a random point of them.
    pub fn begin_moves(&mut self) -> Checked {
        let site = self.primary();
        if self.world.sites[site].copies.is_none() {
            return Ok(());
        }
        for shard in 0..SHARDS {
            let mut pool = Vec::from_iter(0..self.world.nodes_of(site).len());
            let rng = &mut self.world.rng;
            let size = pool.len().min(*rng.pick(&[1, 2, 3, 3, 3]));
            let nodes = Vec::from_iter((0..size).map(|_| pool.swap_remove(rng.index(pool.len()))));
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
