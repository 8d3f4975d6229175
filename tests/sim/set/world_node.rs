//! The shell around each simulated node: events in, actions carried out, facts to the checkers.
//!
//! One event is given to the shard, then every action is taken and done, then the node's positions
//! go to the checkers. Answers are checked at the moment they are given, against the disks as they
//! are then. Read `world.rs` first, `world_client.rs` next.

use super::image::{Image, Written};
use super::node::{Arrival, LOG};
use super::world::{Task, World};
use crate::checks::checker::{Marks, memory_held};
use crate::checks::excuses;
use crate::checks::facts::BlockFacts;
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::framing;
use crate::parts::network_parts::Outgoing;
use millrace::buffers::Buffers as _;
use millrace::limits::FRAME_HEADER;
use millrace::shard::status::{LinkStatus, LinkView, LogStatus, Role};
use millrace::shard::{Action, Event, Part};
use millrace::types::{BufferId, ConnectionId, Ticket};
use millrace::wal::op::{CHECKPOINT_FILE, DiskError, DiskOp, DiskResult};
use millrace::wire::body::{self, Body, ReplicateOk};
use millrace::wire::code::Code;
use millrace::wire::membership::list::starts_history;
use millrace::wire::message::Message;

/// Maximum actions per event. More means that the shard is looping.
const ACTIONS_MAX: usize = 100_000;
/// Time after which a node opens its closed log again. Real nodes wait longer.
const REOPEN_US: u64 = 150_000;

impl World {
    /// Gives an event to a node, now or when its pause is over.
    pub fn deliver(&mut self, node: usize, event: Event) -> Checked {
        let time = self.nodes[node].time(self.now_us);
        let Some(process) = &mut self.nodes[node].process else {
            return Ok(());
        };
        if process.paused_until_us.is_some() {
            process.inbox.push_back(Arrival::Event(event));
            return Ok(());
        }
        self.detail(node, format_args!("<- {event:?}"));
        let process = self.process(node);
        // Even after a send that needs no poll, the event follows, so that seeds keep their course.
        let event = match event {
            Event::Sent { connection, bytes }
                if (process.shard).take_sent(connection, bytes, &mut process.buffers) =>
            {
                let bytes = 0;
                Event::Sent { connection, bytes }
            }
            other => other,
        };
        process.shard.note_pulses(time, &process.pulses);
        process.shard.handle(time, event, &mut process.buffers);
        while let Some(buffer) = self.process(node).shard.poll_release() {
            let action = Action::Release(buffer);
            self.detail(node, format_args!("-> {action:?}"));
            self.act(node, action)?;
        }
        self.pump(node)
    }

    /// Does what a core with many logs does once in each heartbeat period.
    pub fn pulse(&mut self, node: usize) -> Checked {
        if !self.nodes[node].awake() {
            return Ok(());
        }
        let time = self.nodes[node].time(self.now_us);
        let process = self.process(node);
        let open = &process.connections;
        process.controls.retain(|control| open.contains(control));
        let silent = process.pulses.take_silent(time);
        for control in process.controls.clone() {
            self.send(node, control, &body::Pulse {}.into(), &[])?;
        }
        let mut silent = silent.into_iter();
        silent.try_for_each(|_| self.deliver(node, Event::Timer))
    }

    /// Executes the shard's pending actions.
    pub fn pump(&mut self, node: usize) -> Checked {
        let time = self.nodes[node].time(self.now_us);
        for _ in 0..ACTIONS_MAX {
            if self.pauses_before_call(node) {
                return self.observe(node).map(drop);
            }
            let Some(process) = &mut self.nodes[node].process else {
                return Ok(());
            };
            let Some(action) = process.shard.poll_action(time, &mut process.buffers) else {
                let missed = process.shard.missed_work();
                ensure(missed.is_none(), Name::Stuck, || {
                    format!("the short path of node {node} skips work: {missed:?}")
                })?;
                process.timeout = if process.stopped {
                    None
                } else {
                    process.shard.poll_timeout()
                };
                let status = self.observe(node)?;
                return self.remember(node, status);
            };
            self.detail(node, format_args!("-> {action:?}"));
            self.act(node, action)?;
        }
        ensure(false, Name::Stuck, || {
            format!("node {node} wants more than {ACTIONS_MAX} actions after one event")
        })
    }

    fn act(&mut self, node: usize, action: Action) -> Checked {
        match action {
            Action::Disk(op) => self.disk_op(node, op),
            Action::Send {
                connection,
                body,
                parts,
            } => self.send(node, connection, &body, &parts),
            Action::Reply {
                request,
                body: Body::Progress(_),
                ..
            } => {
                self.postpone_answers(request.connection);
                Ok(())
            }
            Action::Reply {
                request,
                body,
                part,
            } => {
                let payload = part.map_or(Vec::new(), |part| self.gather(node, &[part]));
                self.payload_leaves(node, request.connection, payload.len());
                self.reply(node, request, body, &payload)
            }
            Action::Dial { peer } => {
                let (to, channel) = (self.peer_of(node, peer), body::Channel::Data);
                self.net.dial(self.now_us, node, to, channel);
                Ok(())
            }
            Action::DialStar { peer, address } => {
                self.dial_star(node, peer, address);
                Ok(())
            }
            Action::Close { connection, code } => {
                self.process(node).connections.remove(&connection);
                self.close(connection, code);
                Ok(())
            }
            Action::Release(buffer) => {
                self.process(node).buffers.release(buffer);
                Ok(())
            }
            Action::Log(notice) => {
                self.note(format_args!("n{node} logs: {}", notice.text));
                if let Some(trouble) = &notice.trouble {
                    self.note(format_args!("n{node} logs: {trouble:?}"));
                }
                self.report
                    .count("lost_state", (notice.message == Message::StateLost).into());
                if notice.message == Message::BlocksCut {
                    self.process(node).cut_line = notice.text;
                }
                Ok(())
            }
            Action::Stopped => {
                self.process(node).stopped = true;
                Ok(())
            }
        }
    }

    pub fn process(&mut self, node: usize) -> &mut super::node::Process {
        self.nodes[node]
            .process
            .as_mut()
            .expect("it acts, so it runs")
    }

    /// A client's socket takes an answer's payload a little later.
    fn payload_leaves(&mut self, node: usize, connection: ConnectionId, bytes: usize) {
        if bytes > 0 {
            let delay = self.rng.between(1, 2_000);
            self.deliver_after(delay, node, Event::Sent { connection, bytes });
        }
    }

    fn close(&mut self, connection: ConnectionId, code: Code) {
        let last = Body::from(body::Error {
            code: code.number(),
            detail: 0,
            detail_two: 0,
        });
        let last = framing::encode(&last, LOG, &[]);
        self.net.close(self.now_us, connection, Some(last));
    }

    pub fn gather(&mut self, node: usize, parts: &[Part]) -> Vec<u8> {
        let buffers = &self.process(node).buffers;
        let mut bytes = Vec::with_capacity(parts.iter().map(|part| part.len).sum());
        for part in parts {
            let whole = buffers.bytes(part.buffer);
            bytes.extend_from_slice(&whole[part.start..part.start + part.len]);
        }
        bytes
    }

    fn send(
        &mut self,
        node: usize,
        connection: ConnectionId,
        body: &Body,
        parts: &[Part],
    ) -> Checked {
        let channel = self.net.end(connection).map(|(.., channel)| channel);
        self.check_said(node, body)?;
        if channel == Some(body::Channel::Star) {
            self.check_feed(node, connection, body, parts)?;
        } else if let (Body::Position(_), Some(_)) = (body, channel) {
            self.check_support(node, connection)?;
        }
        self.report
            .count("resting_logs", matches!(body, Body::Rest(_)).into());
        self.pings += u64::from(matches!(body, Body::Ping(_)));
        let payload = self.gather(node, parts);
        let bytes = framing::encode(body, LOG, &payload);
        let holds: Vec<BufferId> = parts.iter().map(|part| part.buffer).collect();
        let run = self.nodes[node].run;
        let process = self.process(node);
        holds.iter().for_each(|id| process.buffers.hold(*id));
        let outgoing = Outgoing {
            head_len: bytes.len() - payload.len(),
            bytes,
            parts_len: payload.len(),
            holds,
            node,
            run,
        };
        assert!(outgoing.head_len >= FRAME_HEADER);
        self.net.send(self.now_us, connection, outgoing);
        Ok(())
    }

    /// Checks a replica's reported position against its disk.
    fn check_said(&mut self, node: usize, body: &Body) -> Checked {
        if self.nodes[node].is_stranger || self.is_disaster {
            return Ok(());
        }
        let said = match body {
            // The ack of a mirror has no epoch.
            Body::ReplicateOk(ok) if ok.epoch.0 == 0 && self.is_star() => ok.durable_end,
            Body::ReplicateOk(ok) => {
                self.disk_checker(node).epoch_said(node, ok.epoch.0)?;
                self.check_acked(node, ok)?;
                self.nodes[node].last_ack = (ok.epoch.0, ok.durable_end.0);
                ok.durable_end
            }
            Body::Pong(pong) => pong.durable_end,
            Body::Position(position) => position.durable_end,
            _ => return Ok(()),
        };
        let disk_end = self.nodes[node].image.end();
        self.checker.position_said(node, said.0, disk_end)
    }

    /// Checks that the block a follower acknowledges matches the log of that epoch's leader.
    fn check_acked(&self, node: usize, ok: &ReplicateOk) -> Checked {
        let leader = if self.leaders_change() {
            self.checker_of(node).leader_of(ok.epoch.0)
        } else {
            Some(self.options.leader)
        };
        let current = leader.filter(|leader| self.epoch_of(*leader) == ok.epoch.0);
        let Some(leader) = current else {
            return Ok(());
        };
        let theirs = &self.nodes[leader].image;
        let end = ok.durable_end.0.min(theirs.end());
        let Some(last) = end.checked_sub(1).and_then(|last| theirs.chained(last)) else {
            return Ok(());
        };
        let own = &self.nodes[node].image;
        // The leader's disk keeps a dropped, damaged end until the blocks of its epoch replace it.
        let epoch = own.chained(last.block).map(|facts| facts.epoch);
        let holds = own.holds(last) || epoch == Some(ok.epoch.0) && last.epoch != ok.epoch.0;
        self.checker.matched(node, last, holds)
    }

    /// A frame with parts has left, or was dropped.
    pub fn sent(
        &mut self,
        node: usize,
        run: u64,
        connection: ConnectionId,
        bytes: usize,
        holds: &[BufferId],
    ) -> Checked {
        if !self.runs(node, run) {
            return Ok(());
        }
        let process = self.process(node);
        holds.iter().for_each(|id| process.buffers.unhold(*id));
        self.deliver(node, Event::Sent { connection, bytes })
    }

    /// Within a branch, only a planned switch gives the log to another site. That loses nothing.
    fn note_leader(&mut self, node: usize, epoch: u32) -> Checked {
        let last = self.checker_of(node).newest_leader();
        let is_switch = last.is_some_and(|it| self.nodes[it].site != self.nodes[node].site);
        let checker = self.checker_of_mut(node);
        if is_switch {
            checker.primary_switched(node, epoch);
        }
        checker.leader_seen(node, epoch)
    }

    /// Whether the log can have another leader than the placed one.
    pub fn leaders_change(&self) -> bool {
        self.options.electing || self.is_star()
    }

    fn disk_op(&mut self, node: usize, op: DiskOp) -> Checked {
        let at = &mut self.nodes[node];
        let process = at.process.as_mut().expect("it acts, so it runs");
        let latency = at.disk.submit(op, &mut process.buffers);
        process.operations.insert(op.ticket().0, op);
        let (run, ticket) = (at.run, op.ticket());
        let (cluster, bytes) = (self.sites[at.site].cluster, at.disk.bytes_in_flight(ticket));
        if !self.is_disaster {
            self.checker.written(at.shard, cluster, bytes)?;
        }
        let hang_us = at.hangs_until_us.saturating_sub(self.now_us);
        self.after(hang_us + latency, Task::DiskDone { node, run, ticket });
        Ok(())
    }

    /// Completes a disk operation, even if the process is paused.
    pub fn disk_done(&mut self, node: usize, run: u64, ticket: Ticket) -> Checked {
        if !self.runs(node, run) {
            return Ok(());
        }
        let at = &mut self.nodes[node];
        let process = at.process.as_mut().expect("it runs");
        let (_, result) = at.disk.complete(ticket, &mut process.buffers);
        let op = process.operations.remove(&ticket.0).expect("submitted");
        self.count_disk_op(&op, result);
        let whole = match (&op, result) {
            (DiskOp::Write { len, .. }, Ok(written)) => written == *len,
            (_, result) => result.is_ok(),
        };
        let end = self.nodes[node].image.end();
        let at_risk = self.nodes[node].blocks_at_risk(&op);
        if matches!(op, DiskOp::Write { file, .. } if file == CHECKPOINT_FILE) {
            self.process(node).has_failed_save = !whole;
        }
        if whole {
            let image = &self.nodes[node].image;
            let last = image.end().checked_sub(1).and_then(|it| image.chained(it));
            let last_epoch = last.map_or(0, |facts| facts.epoch);
            if let (DiskOp::Keep { kept, .. }, Ok(1)) = (op, result) {
                self.note_kept(node, kept);
            }
            if matches!(op, DiskOp::Write { file, .. } if file == CHECKPOINT_FILE) {
                self.check_skip(node)?;
            }
            if let DiskOp::Swap { file, .. } = op {
                self.nodes[node].check_swap(file)?;
            }
            let found = self.nodes[node].disk_changed(&op);
            if matches!(op, DiskOp::Write { file, .. } if file == CHECKPOINT_FILE) {
                self.check_checkpoint(node, last_epoch)?;
            }
            self.written(node, found)?;
        } else {
            let at = &mut self.nodes[node];
            if !matches!(result, Err(DiskError::Errno(_))) {
                at.lacked_space_us = Some(self.now_us);
            }
            // A file may be gone though its removal failed.
            at.rot.keep_within(&at.disk);
            at.image = Image::scan(&at.disk, &at.rot);
        }
        self.check_erasure(node, &at_risk)?;
        let at = &mut self.nodes[node];
        if at.image.end() < end {
            at.harm.truncated(at.image.end());
            // A damaged leader loses the later blocks that only it acknowledged.
            if at.harm.is_harmed() {
                self.may_lose_leader_acks(node);
            }
        }
        self.deliver(node, Event::Disk { ticket, result })
    }

    fn count_disk_op(&mut self, op: &DiskOp, result: DiskResult) {
        match (op, result) {
            (DiskOp::Write { len, .. }, Ok(written)) if written < *len => {
                self.report.count("short_write", 1);
            }
            (DiskOp::Provide { .. }, Ok(1)) => self.report.count("reused_files", 1),
            (DiskOp::Free { .. }, Ok(_)) if self.options.retention != Default::default() => {
                self.report.count("retention", 1);
            }
            (DiskOp::Create { .. }, Ok(_)) => self.report.count("file_replaced", 1),
            (DiskOp::Swap { .. }, Ok(_)) => self.report.count("packing", 1),
            (DiskOp::Unpack { .. }, Ok(_)) => self.report.count("unpacked", 1),
            (DiskOp::Allocate { is_for_records, .. }, Ok(_)) if *is_for_records => {
                self.report.count("late_files", 1);
            }
            (_, Ok(_)) => {}
            (DiskOp::Provide { .. }, Err(DiskError::NoSpace)) => self.report.count("full_disk", 1),
            (_, Err(DiskError::NoSpace)) => self.report.count("no_space", 1),
            (_, Err(DiskError::Errno(_))) => self.report.count("write_error", 1),
        }
    }

    fn written(&mut self, node: usize, found: Vec<Written>) -> Checked {
        if self.nodes[node].is_stranger || self.is_disaster {
            return Ok(());
        }
        let is_replaced = self.nodes[node].blank && !found.is_empty();
        self.report.count("replace", is_replaced.into());
        for written in found {
            match written {
                Written::Block(facts) => self.disk_checker(node).block_written(node, &facts)?,
                Written::Foreign { position } => {
                    return ensure(false, Name::BytesDiffer, || {
                        format!("node {node} wrote bytes at {position} that are no block")
                    });
                }
            }
        }
        Ok(())
    }

    /// Nodes that hold this very block and all before it. In a resized set or a star it is all or
    /// none, as the voters of `node` have a majority or not.
    pub fn holders(&self, node: usize, facts: &BlockFacts) -> usize {
        if let Some(has_quorum) = self.has_quorum(node, facts) {
            return self.nodes.len() * usize::from(has_quorum);
        }
        let set = self.set_of(node);
        let holding = set
            .iter()
            .filter(|it| self.counts_as_holder(**it, node, facts))
            .count();
        if self.is_star() {
            self.nodes.len() * usize::from(2 * holding > set.len())
        } else {
            holding
        }
    }

    /// Whether `leader` may count `peer` towards the majority for this block.
    pub fn counts_as_holder(&self, peer: usize, leader: usize, facts: &BlockFacts) -> bool {
        self.nodes[peer].holds(facts) || self.has_left_ack(peer, leader, facts)
    }

    /// Whether `peer` acknowledged this block, and then followed a forced promotion that its
    /// paused `leader` has yet to hear of.
    fn has_left_ack(&self, peer: usize, leader: usize, facts: &BlockFacts) -> bool {
        let (epoch, end) = self.nodes[peer].last_ack;
        let has_left = self.nodes[peer].branch > self.nodes[leader].branch;
        excuses::FORCED_PROMOTION.covers(has_left && epoch == facts.epoch && facts.block < end)
    }

    /// Passes a node's status to the checkers.
    pub fn observe(&mut self, node: usize) -> Result<LogStatus, Verdict> {
        let time = self.nodes[node].time(self.now_us);
        let at = &self.nodes[node];
        let process = at
            .process
            .as_ref()
            .expect("only a running node is observed");
        let status = process.shard.status(time);
        let held = process.buffers.used_bytes();
        let bound = self.options.memory_bound(self.machines().len());
        memory_held(node, held, bound, "in the middle of a run")?;
        self.nodes[node].watch_retention(self.now_us, &status)?;
        self.count_age(node, &status);
        self.note_trim(node, &status);
        let (start, end) = (status.log_start, status.log_end);
        ensure(start <= end, Name::ReadWrong, || {
            format!("the status of node {node} has a log from block {start} to {end}")
        })?;
        match status.role {
            _ if excuses::FOREIGN_DISK.covers(self.nodes[node].is_stranger) => return Ok(status),
            _ if self.is_disaster => return Ok(status),
            Role::Recovering => return Ok(status),
            Role::Failed => {
                // A closed log acknowledges nothing, so its status is not checked.
                self.reopen_later(node);
                return Ok(status);
            }
            Role::Opening | Role::Leader | Role::Follower | Role::Mirror | Role::Idle => {}
        }
        self.check_recovery(node, &status)?;
        self.check_roster(node, &status)?;
        let marks = Marks {
            run: self.nodes[node].run,
            epoch: status.epoch.0,
            high_watermark: status.high_watermark.0,
            durable_end: status.durable_end.0,
            log_end: status.log_end.0,
            blocks_cut: status.counters.blocks_cut,
        };
        if status.role == Role::Idle {
            self.disk_checker(node).marks_beside_damage(node, marks);
            self.process(node).told_committed = 0;
            return Ok(status);
        }
        if status.role == Role::Leader && self.leaders_change() {
            self.note_leader(node, status.epoch.0)?;
        }
        if status.role == Role::Leader && !self.is_overtaken(node, status.epoch.0) {
            self.check_leader_holds_all(node)?;
        }
        let at = &self.nodes[node];
        // The positions of a harmed disk may fall. `check_recovery` says how far at a start.
        let disk_end = at.image.end();
        // A checkpoint may still list damage that is repaired. The node checks those blocks first.
        let checks_again = marks.durable_end < marks.log_end
            && marks.log_end == disk_end
            && at.checkpoint().is_some_and(|it| !it.faulty.is_empty());
        if excuses::MINORITY_OF_DISKS.covers(at.harm.is_harmed() || checks_again) {
            self.disk_checker(node).marks_beside_damage(node, marks);
        } else {
            self.disk_checker(node).marks_seen(node, marks, disk_end)?;
        }
        let told = self.process(node).told_committed;
        for block in told..marks.high_watermark {
            self.tell_committed(node, block)?;
        }
        let told = &mut self.process(node).told_committed;
        *told = marks.high_watermark.max(*told);
        self.check_matched(node, &status)?;
        self.check_cursors(node, &status)?;
        self.note_emptied_log(node);
        Ok(status)
    }

    /// Checks that recovery has kept every block before the first damage.
    fn check_recovery(&mut self, node: usize, status: &LogStatus) -> Checked {
        if std::mem::replace(&mut self.process(node).has_recovered, true) {
            return Ok(());
        }
        self.nodes[node].harm.recovered();
        let at = &self.nodes[node];
        let (kept, sound) = (status.log_end.0, at.harm.sound_end);
        let must_keep = at.harm.is_harmed() && !at.harm.lacks_file && status.role != Role::Idle;
        ensure(!must_keep || kept >= sound, Name::AckedLost, || {
            format!("node {node} recovered {kept} blocks, although {sound} are undamaged")
        })
    }

    /// Checks the leader's matched positions against its followers' disks.
    fn check_matched(&self, node: usize, status: &LogStatus) -> Checked {
        if status.links.is_empty() || self.is_overtaken(node, status.epoch.0) {
            // Followers of a newer leader may have truncated blocks that this leader still counts.
            return Ok(());
        }
        let mine = &self.nodes[node].image;
        let live = |link: &&LinkView| link.status != LinkStatus::Disconnected;
        for link in status.links.iter().filter(live) {
            // Past the durable end, the disk may still hold a damaged end that recovery dropped.
            let end = link.matched.min(status.durable_end).0.min(mine.end());
            let Some(last) = end.checked_sub(1).and_then(|last| mine.chained(last)) else {
                continue;
            };
            let peer = self.peer_of(node, link.peer);
            let holds = self.counts_as_holder(peer, node, last) || self.nodes[peer].has_deleted;
            self.checker.matched(peer, last, holds)?;
        }
        Ok(())
    }

    fn tell_committed(&mut self, node: usize, block: u64) -> Checked {
        let image = &self.nodes[node].image;
        if block < image.start() {
            return Ok(());
        }
        let facts = image.chained(block).cloned();
        ensure(facts.is_some(), Name::AckedBeforeDurable, || {
            format!("node {node} counts block {block} as committed and does not hold it")
        })?;
        let facts = facts.expect("just ensured");
        let holders = self.holders(node, &facts);
        let own = (self.nodes[node].shard, self.nodes[node].branch);
        let branch = self.checker.committed(node, own, &facts, holders)?;
        self.process(node).branch_held = Some(branch);
        Ok(())
    }

    /// Does what a node does with a closed log: if the log allows it, a new one takes its place.
    fn reopen_later(&mut self, node: usize) {
        self.nodes[node].is_closed = true;
        let process = self.process(node);
        if process.shard.may_reopen() && !std::mem::replace(&mut process.reopens, true) {
            let step = super::chaos::Step::Reopen {
                node,
                run: self.nodes[node].run,
            };
            self.after(REOPEN_US, Task::Chaos(step));
        }
    }

    /// Something arrives at a node's sockets.
    pub fn arrive(&mut self, node: usize, arrival: Arrival) -> Checked {
        let Some(process) = &mut self.nodes[node].process else {
            return Ok(());
        };
        if process.paused_until_us.is_some() {
            process.inbox.push_back(arrival);
            return Ok(());
        }
        if !process.starved.is_empty() {
            process.starved.push_back(arrival);
            return Ok(());
        }
        if let Some(refused) = self.take_in(node, arrival)? {
            let run = self.nodes[node].run;
            self.process(node).starved.push_back(refused);
            self.after(1_000, Task::Starved { node, run });
        }
        Ok(())
    }

    /// Retries, in order, the arrivals that found no free buffer.
    pub fn feed_starved(&mut self, node: usize) -> Checked {
        while let Some(arrival) = self.process(node).starved.pop_front() {
            if let Some(refused) = self.take_in(node, arrival)? {
                let run = self.nodes[node].run;
                self.process(node).starved.push_front(refused);
                self.after(1_000, Task::Starved { node, run });
                break;
            }
        }
        Ok(())
    }

    /// Gives an arrival to the shard; returns it if there is no buffer for it.
    fn take_in(&mut self, node: usize, arrival: Arrival) -> Result<Option<Arrival>, Verdict> {
        let (connection, bytes) = match arrival {
            Arrival::Event(event) => {
                self.deliver(node, event)?;
                return Ok(None);
            }
            Arrival::Request { .. } => return self.take_in_request(node, arrival),
            Arrival::Frame { connection, bytes } => (connection, bytes),
        };
        if !self.process(node).connections.contains(&connection) {
            return Ok(None);
        }
        let Some(decoded) = framing::decode(&bytes, LOG) else {
            self.note(format_args!("n{node} cannot read a frame on {connection}"));
            self.close(connection, Code::BadFrame);
            self.peer_down(node, connection)?;
            return Ok(None);
        };
        if let Body::Pulse(_) = decoded.body {
            let time = self.nodes[node].time(self.now_us);
            self.process(node).pulses.hear(time, connection);
            return Ok(None);
        }
        let end = self.net.end(connection);
        let is_from_member = end.is_none_or(|it| it.2 != body::Channel::Star);
        if let (Body::Position(_), Some((_, peer, _)), true) = (&decoded.body, end, is_from_member)
        {
            // The leader now knows of the loss, unless the frame is older than that. A candidate
            // does not count acks, so it does not matter.
            let (site, shard) = (self.nodes[peer].site, self.nodes[peer].shard);
            let is_leader = !self.leaders_change() || node == self.leader_in(site, shard);
            if is_leader && self.net.is_open_at_peer(connection) {
                self.nodes[peer].before_loss = None;
            }
        }
        if is_from_member && starts_history(&decoded.body) {
            self.nodes[node].membership.is_new = false;
            self.note_offer(node, &decoded.body);
        }
        let mut payload = None;
        if let Some(laid_out) = decoded.payload {
            let Some(buffer) = self.process(node).buffers.put(&laid_out) else {
                let short = Event::MemoryShort {
                    bytes: laid_out.len(),
                };
                self.deliver(node, short)?;
                return Ok(Some(Arrival::Frame { connection, bytes }));
            };
            payload = Some((buffer, laid_out.len()));
        }
        self.note_stamp(connection, &decoded.body);
        self.deliver(
            node,
            Event::Frame {
                connection,
                body: decoded.body,
                payload,
            },
        )?;
        Ok(None)
    }

    /// Ends a pause and delivers the queued arrivals in order.
    pub fn unpause(&mut self, node: usize, run: u64) -> Checked {
        self.beside(node)
            .try_for_each(|node| self.resume(node, run))
    }

    fn resume(&mut self, node: usize, run: u64) -> Checked {
        if !self.runs(node, run) || self.process(node).paused_until_us.is_none() {
            return Ok(());
        }
        self.note(format_args!("n{node} goes on"));
        self.process(node).paused_until_us = None;
        self.net.set_paused(self.now_us, node, false);
        // The pause may have come between an event and its actions.
        self.pump(node)?;
        let came = std::mem::take(&mut self.process(node).inbox);
        for arrival in came {
            if self.runs(node, run) {
                self.arrive(node, arrival)?;
            }
        }
        Ok(())
    }
}
