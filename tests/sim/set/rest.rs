//! The end of a run: all faults end, and the set must converge ("come to rest") in bounded time.
//!
//! After all is healed, one loop repeats the final checks until they hold together, or a deadline
//! passes. So the loop need not know what else is going on, such as a hand-over. Every lag must be
//! 0, new appends at every level must be acknowledged, credit must be back, and all copies must
//! agree. Then a clean stop must give every buffer back. The checks after each event go on
//! meanwhile, and are never retried. Read `log_checks.rs` for what is checked of the logs.

use super::client::Client;
use super::node::Node;
use super::producer::ProducerSide;
use super::world::World;
use crate::checks::checker::{books_agree, credit_at_rest, done_in_time, memory_held};
use crate::checks::excuses;
use crate::checks::ledger::Key;
use crate::checks::log_checks::NodeLog;
use crate::checks::verdict::{Checked, Name, Verdict};
use crate::parts::rng::Chance;
use millrace::shard::Event;
use millrace::shard::status::{LinkStatus, LogStatus, Role};
use millrace::types::Level;
use millrace::wal::op::FileName;

/// Virtual time in which the set must come to rest, microseconds.
pub const REST_WITHIN_US: u64 = 20_000_000;
/// Polling interval, microseconds.
const LOOK_EVERY_US: u64 = 5_000;

/// What the final checks ask of the world, each time that they hold.
#[derive(Clone, Copy)]
enum Duty {
    Scrub,
    /// The acks at each level once all new appends have succeeded; none before they are sent.
    Append(Option<[u64; 3]>),
    Stop,
}

impl World {
    /// The liveness phase and the final checks.
    pub fn come_to_rest(&mut self) -> Checked {
        self.heal()?;
        self.finish_moves()?;
        let (mut duty, mut until_us) = (Duty::Scrub, self.deadline_us());
        loop {
            let checked = if self.is_calm()? {
                self.final_checks()
            } else {
                done_in_time(false, || "clients or lags".to_owned())
            };
            match (checked, duty) {
                (Err(verdict), _) if self.now_us >= until_us && verdict.name != Name::Stuck => {
                    return Err(verdict);
                }
                (Err(verdict), _) if self.now_us >= until_us => {
                    return self.stuck(&verdict.details);
                }
                (Err(_), _) => {}
                (Ok(()), Duty::Scrub) => {
                    self.scrub_all()?;
                    (duty, until_us) = (Duty::Append(None), self.deadline_us());
                }
                (Ok(()), Duty::Append(wanted)) if wanted == Some(self.report.acked) => {
                    self.readers_at_end()?;
                    duty = Duty::Stop;
                }
                (Ok(()), Duty::Append(_)) if self.now_us >= until_us => {
                    return self.stuck("new appends");
                }
                (Ok(()), Duty::Append(_)) => duty = Duty::Append(Some(self.probe()?)),
                (Ok(()), Duty::Stop) => break,
            }
            self.run_until(self.now_us + LOOK_EVERY_US)?;
        }
        // A lost record does not come back, so this check gets no second try.
        self.check_logs()?;
        self.stop_all()
    }

    /// Also looks at every node, so that no check of `observe` first fails in `final_checks`.
    fn is_calm(&mut self) -> Result<bool, Verdict> {
        Ok(self.are_clients_done() && self.at_rest()? && self.do_all_name_the_leader()?)
    }

    /// Lets no time pass.
    fn final_checks(&mut self) -> Checked {
        self.check_producers()?;
        self.check_cursor_tables()?;
        self.check_credit()?;
        self.check_books()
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
        let until_us = self.deadline_us();
        while self.now_us < until_us {
            if done(self)? {
                return Ok(());
            }
            self.run_until(self.now_us + LOOK_EVERY_US)?;
        }
        self.stuck(what)
    }

    fn deadline_us(&self) -> u64 {
        // An empty node copies the log no faster than the operator allows.
        let blocks = (0..).map_while(|it| self.checker.committed_block(it));
        let bytes: u64 = blocks.map(|it| it.padded_len as u64).sum();
        let copy_us = (bytes * 1_000_000).checked_div(self.options.link.catch_up_bytes_per_s);
        self.now_us + REST_WITHIN_US + copy_us.unwrap_or(0)
    }

    fn stuck(&self, what: &str) -> Checked {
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

    /// Sends new appends at every level. Returns the counts of acks that they lead to.
    fn probe(&mut self) -> Result<[u64; 3], Verdict> {
        self.connect_to_leaders()?;
        let mut acked = self.report.acked;
        // One batch a level, because a producer can retry only its last five.
        for level in Level::ALL {
            for client in 0..self.clients.len() {
                self.append(client, level, true);
                acked[usize::from(level.number()) - 1] += 1;
            }
        }
        Ok(acked)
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

    /// Nobody copies what a promotion has left behind. So damage to this file may take the last
    /// copy of such a block, or of a later one that recovery drops with it.
    pub fn note_damaged_tail(&mut self, node: usize, name: FileName) {
        let (at, branch) = (&self.nodes[node], self.version().branch());
        let FileName::Segment(first) = name else {
            return;
        };
        let is_other = |it: &&Node| it.shard == at.shard && it.index != node;
        for facts in (first.0..at.image.end()).filter_map(|it| at.image.chained(it)) {
            let (key, others) = (Key::of(at.shard, facts), self.nodes.iter().filter(is_other));
            let mut copies = others.filter_map(|it| it.image.chained(facts.block));
            let is_last = !self.checker.is_in(branch, key)
                && !copies.any(|it| it.header_crc == facts.header_crc);
            if excuses::LAST_COPY_DAMAGED.covers(is_last) {
                self.checker.settle(key);
            }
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
