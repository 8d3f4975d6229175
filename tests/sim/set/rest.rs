//! The end of a run: all faults end, and the set must converge ("come to rest") in bounded time.
//!
//! Heal, restart, let the clients finish; then every lag must reach 0, new appends at every level
//! must be acknowledged, credit and memory must be back where they began, all copies must agree,
//! and a clean stop must give every buffer back. Read `log_checks.rs` for what is checked of the
//! logs.

use super::client::Client;
use super::producer::ProducerSide;
use super::world::World;
use crate::checks::checker::{books_agree, credit_at_rest, done_in_time, memory_held};
use crate::checks::excuses;
use crate::checks::log_checks::NodeLog;
use crate::checks::verdict::{Checked, Verdict};
use crate::parts::rng::Chance;
use millrace::shard::Event;
use millrace::shard::status::{LinkStatus, LogStatus, Role};
use millrace::types::Level;

/// Virtual time in which the set must come to rest, microseconds.
pub const REST_WITHIN_US: u64 = 20_000_000;
/// Polling interval, microseconds.
const LOOK_EVERY_US: u64 = 5_000;
/// Appends at each level that must succeed at the end.
const PROBES: usize = 3;

impl World {
    /// The liveness phase and the final checks.
    pub fn come_to_rest(&mut self) -> Checked {
        self.heal()?;
        self.finish_moves()?;
        if self.resizing.is_some() {
            // A hand-over to the leader that an earlier roster preferred may still be under way.
            let over_us = self.chaos.handed_over_us + self.options.link.election_timeout_us;
            self.run_until(self.now_us.max(over_us))?;
        }
        self.wait_for("the last hand-over", |world| {
            Ok(world.now_us >= world.chaos.handover_until_us)
        })?;
        self.wait_for(
            "the clients to finish",
            |world| Ok(world.are_clients_done()),
        )?;
        self.wait_for("all lags to reach 0", World::at_rest)?;
        self.check_producers()?;
        self.scrub_all()?;
        self.probe()?;
        self.wait_for("all lags to reach 0 again", World::at_rest)?;
        self.check_producers()?;
        self.check_cursor_tables()?;
        if self.resizing.is_some() {
            self.check_idle_nodes()?;
        }
        self.readers_at_end()?;
        self.check_logs()?;
        self.check_credit()?;
        self.check_books()?;
        self.stop_all()
    }

    /// Whether no request is under way, and every producer has all its acks.
    pub fn are_clients_done(&self) -> bool {
        let is_done = |client: &Client| {
            let producer = client.producer.as_ref();
            client.waiting.is_empty() && producer.is_none_or(ProducerSide::is_done)
        };
        self.now_us >= self.chaos.late_until_us && self.clients.iter().all(is_done)
    }

    /// Ends every fault.
    pub fn heal(&mut self) -> Checked {
        self.note(format_args!("the faults end"));
        self.chaos.active = false;
        self.clients_active = false;
        self.options.network.spike = Chance::NEVER;
        self.options.disk.slow = Chance::NEVER;
        self.options.disk.latency_us = (20, 80);
        self.net.options = self.options.network.clone();
        self.net.heal(self.now_us);
        for node in self.attended_nodes() {
            self.give_disk_back(node)?;
            self.nodes[node].disk.heal(&self.options.disk);
            self.nodes[node].disk.forget_injected();
            let run = self.nodes[node].run;
            self.unpause(node, run)?;
            self.start_node(node)?;
        }
        for node in self.attended_nodes() {
            for peer in self.set_of(node).into_iter().filter(|peer| *peer != node) {
                self.pause_link(node, peer, false)?;
            }
        }
        Ok(())
    }

    /// Lets time pass until `done`, within the bound.
    pub fn wait_for(
        &mut self,
        what: &str,
        done: impl Fn(&mut World) -> Result<bool, Verdict>,
    ) -> Checked {
        // An empty node copies the log no faster than the operator allows.
        let blocks = (0..).map_while(|it| self.checker.committed_block(it));
        let bytes: u64 = blocks.map(|it| it.padded_len as u64).sum();
        let copy_us = (bytes * 1_000_000).checked_div(self.options.link.catch_up_bytes_per_s);
        let until_us = self.now_us + REST_WITHIN_US + copy_us.unwrap_or(0);
        while self.now_us < until_us {
            if done(self)? {
                return Ok(());
            }
            self.run_until(self.now_us + LOOK_EVERY_US)?;
        }
        let states: Vec<String> = (0..self.nodes.len()).map(|n| self.state_of(n)).collect();
        done_in_time(false, || {
            format!(
                "{what}: not within {REST_WITHIN_US} us; {}",
                states.join("; ")
            )
        })
    }

    fn state_of(&self, node: usize) -> String {
        let at = &self.nodes[node];
        let Some(process) = &at.process else {
            return format!("n{node} is down");
        };
        let status = process.shard.status(at.time(self.now_us));
        format!("n{node} {status:?}")
    }

    /// The nodes that must lead at rest, by shard.
    fn leaders_at_rest(&self) -> Vec<usize> {
        let leader = |shard| self.preferred(self.primary(), shard);
        self.shards().map(leader).collect()
    }

    /// Whether the placed leaders lead and all nodes are fully up to date. In an electing set,
    /// leadership returns to the placed leader.
    pub fn at_rest(&mut self) -> Result<bool, Verdict> {
        let is_awake = |node: &usize| self.nodes[*node].awake();
        if self.has_stopping_node() || !self.attended_nodes().iter().all(is_awake) {
            return Ok(false);
        }
        let mut is_at_rest = true;
        for leader in self.leaders_at_rest() {
            is_at_rest &= self.is_log_at_rest(leader)?;
        }
        Ok(is_at_rest)
    }

    fn is_log_at_rest(&mut self, leader: usize) -> Result<bool, Verdict> {
        let (site, shard) = (self.nodes[leader].site, self.nodes[leader].shard);
        let mut holding = self.holding();
        holding.retain(|node| self.nodes[*node].shard == shard);
        let members = holding
            .iter()
            .filter(|it| self.nodes[**it].site == site)
            .count();
        let statuses = holding.into_iter().map(|node| self.observe(node));
        let statuses = statuses.collect::<Result<Vec<LogStatus>, _>>()?;
        let leader = &self.observe(leader)?;
        let links = leader.links.iter().all(|link| {
            link.status == LinkStatus::Replicating
                && link.lag_records == 0
                && link.matched == leader.log_end
                && link.sent == leader.log_end
        });
        let everywhere = statuses.iter().all(|status| {
            status.high_watermark == leader.log_end
                && status.durable_end == leader.log_end
                && status.log_end == leader.log_end
                && !status.is_full
        });
        let open = leader.role == Role::Leader && leader.links.len() + 1 == members;
        Ok(open && links && everywhere && leader.star.refuses.is_empty())
    }

    /// Connects each client anew, to the node that leads its shard at rest.
    pub fn connect_to_leaders(&mut self) -> Checked {
        let leaders = self.leaders_at_rest();
        for client in 0..self.clients.len() {
            self.hang_up(client)?;
            let connected = self.connect(client, leaders[self.clients[client].shard]);
            done_in_time(connected, || "the leader is not up".to_owned())?;
        }
        Ok(())
    }

    /// New appends at every level are acknowledged.
    pub fn probe(&mut self) -> Checked {
        // If the preferred leader declined for lack of space, it gets its shard back only after a
        // delay.
        self.wait_for("the preferred member to lead", |world| {
            let leaders = world
                .shards()
                .map(|it| world.leader_in(world.primary(), it));
            // A hand-over that began on a full disk goes on when there is space again.
            let over_us = world.chaos.handed_over_us + world.options.link.election_timeout_us;
            Ok(leaders.eq(world.leaders_at_rest()) && world.now_us >= over_us)
        })?;
        self.connect_to_leaders()?;
        let before = self.report.acked;
        let mut sent = [0; 3];
        for level in Level::ALL {
            for client in 0..self.clients.len() {
                for _ in 0..PROBES {
                    self.append(client, level, true);
                    sent[usize::from(level.number()) - 1] += 1;
                }
            }
        }
        self.wait_for("new appends to be acknowledged", move |world| {
            let acked = world.report.acked;
            Ok((0..3).all(|level| acked[level] == before[level] + sent[level]))
        })
    }

    /// All copies of the log against each other and against what was acknowledged.
    pub fn check_logs(&mut self) -> Checked {
        for node in 0..self.nodes.len() {
            self.keep_disk_aside(node);
        }
        for shard in self.shards() {
            let end = self.checker.current(shard).committed_end();
            let logs: Vec<NodeLog> = self
                .holding()
                .into_iter()
                .map(|node| &self.nodes[node])
                .filter(|node| node.shard == shard)
                .map(|node| NodeLog {
                    node: node.index,
                    blocks: node.image.below(end),
                    files: node.image.files_below(end, &node.disk),
                })
                .collect();
            let outcome = self.checker.at_rest(shard, &logs)?;
            self.report.outcome.add(&outcome);
        }
        Ok(())
    }

    /// The life of a disk ends. The operator keeps what a forced promotion has left on it.
    pub fn keep_disk_aside(&mut self, node: usize) {
        if self.is_star() {
            self.checker.go_on_with(self.version().branch());
        }
        if let Some(last) = self.last_block(node) {
            self.checker.found(last);
        }
    }

    /// A delete may have left a log without records. Then it has nothing to keep for the operator,
    /// and may skip a gap. `check_cursors` judges whether the trim was allowed.
    pub fn note_emptied_log(&mut self, node: usize) {
        let at = &self.nodes[node];
        let ends = [at.image.start(), at.image.end().saturating_sub(1)];
        if let [Some(first), Some(last)] = ends.map(|it| at.image.chained(it))
            && first.base_offset == last.end_offset
            && excuses::POOL_SKIPS_GAP.covers(self.is_star() && self.options.is_in_pool(at.shard))
            && let Some(last) = self.last_block(node)
        {
            self.checker.found(last);
        }
    }

    /// Credit is what was granted, once nothing is in flight.
    pub fn check_credit(&mut self) -> Checked {
        let granted = self.options_of(self.primary()).link;
        for leader in self.leaders_at_rest() {
            for link in self.observe(leader)?.links {
                credit_at_rest(
                    &format!("link to {}", link.peer),
                    (link.credit_records, granted.initial_credit),
                    (link.credit_bytes, granted.initial_credit_bytes),
                )?;
            }
        }
        Ok(())
    }

    /// Checks that leader and follower agree on the totals sent and granted on each idle link.
    pub fn check_books(&mut self) -> Checked {
        for leader in self.leaders_at_rest() {
            for link in self.observe(leader)?.links {
                let name = format!("link to {}", link.peer);
                let there = self.observe(self.peer_of(leader, link.peer))?.granted;
                let here = link.account;
                books_agree(&name, (here.used, here.limit), (there.used, there.limit))?;
            }
        }
        Ok(())
    }

    /// A clean stop gives every buffer back.
    pub fn stop_all(&mut self) -> Checked {
        // A node whose disk hangs gives up on a clean stop.
        self.run_until(self.now_us.max(self.chaos.hung_until_us))?;
        for node in 0..self.nodes.len() {
            if self.nodes[node].process.is_none() {
                continue;
            }
            let counters = self.observe(node)?.counters;
            self.report.blocks_cut += counters.blocks_cut;
            self.report.resets += counters.resets;
            self.deliver(node, Event::Stop)?;
        }
        self.wait_for("the nodes to stop", |world| {
            let mut processes = world.nodes.iter().filter_map(|node| node.process.as_ref());
            Ok(processes.all(|process| process.stopped))
        })?;
        self.run_until(self.now_us + 1_000_000)?;
        for node in &self.nodes {
            let held = node
                .process
                .as_ref()
                .map(|process| process.buffers.used_bytes());
            memory_held(node.index, held.unwrap_or(0), 0, "after a clean stop")?;
        }
        Ok(())
    }
}
