//! Cursors and conditions in a run: what clients ask for, and a model of what is committed.
//!
//! The model folds the entries of committed blocks, and ignores the tables. Each table must equal
//! it, each acknowledged entry must have been in it, and no log is trimmed beyond its marks.

use super::client::{ClientRequest, Waiting};
use super::limits::Segments;
use super::world::World;
use super::world_held::Promised;
use crate::checks::excuses;
use crate::checks::facts::{BatchId, BlockFacts};
use crate::checks::verdict::{Checked, Name, ensure};
use crate::runs::report::HELD_COMMIT;
use millrace::shard::{LogStatus, Retention, Role};
use millrace::types::{Epoch, Offset};
use millrace::wire::batch;
use millrace::wire::body::{Body, Cursor};
use millrace::wire::code::Code;
use millrace::wire::cursors::{self, Change, Entry, Marking, Operation, Position};
use millrace::wire::streams::Tag;
use std::collections::BTreeMap;

/// A disk counts as full for this long after it has refused space. Its node may be paused or down,
/// and so learn late that there is space again.
const FULL_FOR_US: u64 = 3_000_000;

/// More than the smallest blocks have room for.
const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// The cursors of the committed log.
#[derive(Debug, Default)]
pub struct Model {
    /// Blocks below this one are folded in.
    end: u64,
    table: BTreeMap<cursors::Name, Entry>,
    /// Every entry that the table has had.
    past: Vec<Entry>,
    /// The furthest that marks and tags have ever allowed a trim.
    released: u64,
    promised: Promised,
    tag: Option<Tag>,
    /// Each tag by its block.
    tags: BTreeMap<u64, Tag>,
    segments: Segments,
}

impl Model {
    /// A change of the stream ends its cursors and records.
    fn take_tag(&mut self, block: &BlockFacts, may_lose_tag: bool) -> Checked {
        if block.lacks_tag() && may_lose_tag {
            self.table.clear();
            self.tag = None;
        }
        ensure(
            !block.lacks_tag() || self.tag.is_none(),
            Name::AckedLost,
            || {
                format!(
                    "the segment of block {} does not say whose it is",
                    block.block
                )
            },
        )?;
        if block
            .tag
            .is_some_and(|it| it.id() != self.tag.unwrap_or_default().id())
        {
            self.table.clear();
            self.promised = Promised::default();
            self.released = self.released.max(block.base_offset);
        }
        self.tag = block.tag.or(self.tag);
        self.tags.extend(block.tag.map(|it| (block.block, it)));
        self.segments.take_in(block);
        Ok(())
    }

    fn take_in(&mut self, block: &BlockFacts, may_lose_tag: bool) -> Checked {
        self.take_tag(block, may_lose_tag)?;
        let is_table = |change: &&Change| matches!(change, Change::Table(_));
        if let Some(Change::Table(table)) = block.cursors.iter().rfind(is_table) {
            ensure(
                table.iter().eq(self.table.values()),
                Name::AckedLost,
                || {
                    format!(
                        "block {} has the cursors {table:?}, not {:?}",
                        block.block, self.table
                    )
                },
            )?;
        }
        for change in &block.cursors {
            match change {
                Change::Table(_) => {}
                Change::Deleted(name) => {
                    self.table.remove(name);
                    self.promised.forget(*name);
                }
                Change::Entry(entry) => {
                    let before = self.table.insert(entry.name, *entry);
                    let is_commit = |it: &Entry| it.holder == entry.holder && it.holder != 0;
                    let least = before.filter(is_commit).map_or(0, |it| it.offset.0);
                    let is_inside = (least..=block.end_offset).contains(&entry.offset.0);
                    ensure(is_inside, Name::WatermarkWentBack, || {
                        format!("block {} has {entry:?} after {before:?}", block.block)
                    })?;
                    self.past.push(*entry);
                }
            }
        }
        self.release(&[]);
        Ok(())
    }

    /// Notes what the marked cursors allow, with the changes that a majority holds beside the log.
    fn release(&mut self, held: &[Entry]) {
        let marked = self.table.values().filter(|it| it.trim_after_s.is_some());
        let offsets = marked.map(|written| {
            let later = |it: &&Entry| it.name == written.name && it.moved_us > written.moved_us;
            let later = held.iter().filter(later).map(|it| it.offset.0);
            later.fold(written.offset.0, u64::max)
        });
        self.released = self.released.max(offsets.min().unwrap_or(0));
    }
}

impl World {
    /// Sends a request about a cursor. A third repeat the last one, as after a lost answer.
    pub fn ask_about_cursor(&mut self, client: usize) {
        let (committed, marks) = (
            self.checker
                .current(self.clients[client].shard)
                .committed_offset(),
            self.options.marks,
        );
        let at = &mut self.clients[client];
        let (rng, copy) = (&mut at.rng, &at.copy);
        let (offset, epoch) = match rng.below(4) {
            0 => (copy.end(), copy.last_epoch()),
            1 => (rng.below(committed + 9), 0),
            _ => (committed, 0),
        };
        let operation = match rng.below(20) {
            0 => Operation::Delete,
            1 => Operation::List,
            2..6 => Operation::Set,
            6..9 => Operation::Open,
            _ => Operation::Commit,
        };
        let name = if rng.below(4) == 0 {
            *rng.pick(&NAMES)
        } else {
            NAMES[client / self.options.shards % 2]
        };
        let is_set = operation == Operation::Set;
        let position = [
            Position::Offset,
            Position::Offset,
            Position::Start,
            Position::End,
        ];
        let new = Cursor {
            operation,
            name: match operation {
                Operation::List => None,
                _ => cursors::Name::new(name),
            },
            position: if is_set {
                *rng.pick(&position)
            } else {
                Position::Offset
            },
            offset: Offset(offset),
            epoch: Epoch(epoch),
            holder: client as u64 + 1,
            marking: if marks && rng.flip() {
                Marking::Replace
            } else {
                Marking::Keep
            },
            trim_after_s: (name == NAMES[0] || rng.below(8) == 0).then_some(0),
            timeout_ms: *rng.pick(&[20, 200, 2_000]),
        };
        for _ in 0..=u64::from(rng.below(3) == 0) {
            let request = ClientRequest::Cursor(new.clone(), None);
            self.request(client, request, Waiting::Cursor, new.timeout_ms);
        }
    }

    /// Compares a node's log start with the committed marks. Call it after its high watermark.
    pub fn check_cursors(&mut self, node: usize, status: &LogStatus) -> Checked {
        let shard = self.nodes[node].shard;
        let image = &self.nodes[node].image;
        if image.start() == image.end()
            && self.nodes[node].harm.is_harmed()
            && self.nodes[node].version().is_forced()
        {
            self.tenants.promoted_empty.insert((shard, image.start()));
        }
        self.apply_limits(node, status);
        for (branch, checker) in self.checker.branches(shard) {
            let model = self.cursors.entry((shard, branch)).or_default();
            while let Some(block) = checker.committed_block(model.end) {
                let was_empty = self.tenants.promoted_empty.contains(&(shard, block.block));
                model.take_in(
                    block,
                    excuses::LAST_COPY_DAMAGED
                        .covers(was_empty && block.lacks_tag() && model.tag.is_some()),
                )?;
                model.end += 1;
            }
            if excuses::FROM_NOW.covers(self.adds_from_now) {
                model.released = model.released.max(checker.committed_offset());
            }
        }
        self.apply_limits(node, status);
        if status.role == Role::Leader && !status.cursors.is_empty() {
            let is_ahead = status.log_start_offset.0 > self.cursors_of(node).released;
            let held = is_ahead.then(|| self.held_by_majority(node, status));
            let may_lose = self.options.mesh && self.nodes[node].harm.is_harmed();
            let branch = self.nodes[node].branch;
            let is_own_word = excuses::CURSOR_IN_MESH.covers(self.options.mesh && is_ahead);
            let model = self.cursors_of(node);
            model.release(&held.unwrap_or_default());
            if is_own_word {
                // The origin's table needs no other disk, so it may be ahead of the committed one.
                let marked = status.cursors.iter().filter(|it| it.trim_after_s.is_some());
                let least = marked.map(|it| it.offset.0).min();
                model.released = model.released.max(least.unwrap_or(0));
            }
            let kept = model.promised.check((node, branch), status, &model.past);
            if !excuses::CURSOR_IN_MESH.covers(may_lose && kept.is_err()) {
                kept?;
            }
        }
        let models = self.cursors.range((shard, 0)..(shard + 1, 0));
        let released = models.map(|(_, it)| it.released).max().unwrap_or(0);
        let start = status.log_start_offset.0;
        let is_in_pool = self.options.is_in_pool(shard);
        let has_retention = self.options.retention != Retention::default() && !is_in_pool;
        ensure(
            start <= released
                || !(self.options.cursors || is_in_pool)
                || excuses::RETENTION_PASSES_MARKS.covers(has_retention),
            Name::TrimmedEarly,
            || format!("node {node} starts at {start}; cursors and limits allow {released}"),
        )
    }

    /// Dates the blocks that a node has closed, before a pause keeps them from its disk.
    pub fn note_growth(&mut self, node: usize) {
        let time = self.nodes[node].time(self.now_us);
        let end = self.process(node).shard.status(time).log_end.0;
        let at = &mut self.nodes[node];
        at.ages.growth.note(end, self.now_us + at.clock_ahead_us);
        if self.options.is_in_pool(at.shard) {
            self.growth.note(end, self.now_us + self.chaos.leaps_us);
        }
    }

    /// Notes what the newest committed limits of the node's branch allow now.
    fn apply_limits(&mut self, node: usize, status: &LogStatus) {
        let (shard, branch) = (self.nodes[node].shard, self.nodes[node].branch);
        if !self.options.is_in_pool(shard) {
            return;
        }
        let now_us = self.now_us + self.chaos.leaps_us;
        self.growth.note(status.log_end.0, now_us);
        let is_recent = |at_us| self.now_us < at_us + FULL_FOR_US;
        let mut set = self.set_of(node).into_iter();
        let is_full = set.any(|it| self.nodes[it].lacked_space_us.is_some_and(is_recent));
        // Until a branch has a block of its own, it has the limits of the blocks that it inherits.
        let has_begun = self.checker.branch(shard, branch).committed_end() > 0;
        let branch = if has_begun {
            branch
        } else {
            self.branch_held(node)
        };
        let model = self.cursors.entry((shard, branch)).or_default();
        let inherited = || Some(*model.tags.range(..status.high_watermark.0).next_back()?.1);
        let tag = if has_begun { model.tag } else { inherited() }.unwrap_or_default();
        let limits = tag.label.map(|it| it.retention).unwrap_or_default();
        let uncommitted = status.log_end.0.saturating_sub(model.end);
        let too_old = model.segments.too_old(limits, &self.growth, now_us);
        let too_many = model.segments.too_many(limits, &self.options, uncommitted);
        model.released = model.released.max(too_old).max(too_many);
        let is_urgent =
            status.role == Role::Leader && self.tenants.has_urgent_order(is_full, tag.stamp);
        if excuses::TRIM_AHEAD.covers(is_urgent) {
            model.released = model
                .released
                .max(self.checker.branch(shard, branch).committed_offset());
        }
    }

    /// The cursors in the committed blocks of a node. Call it after `observe`.
    fn cursors_of(&mut self, node: usize) -> &mut Model {
        let key = (self.nodes[node].shard, self.branch_held(node));
        self.cursors.entry(key).or_default()
    }

    /// The world has harmed the leader's disk. In a mesh, no other disk owed its held commits.
    pub fn may_lose_held_commits(&mut self, node: usize) {
        if excuses::CURSOR_IN_MESH.covers(self.options.mesh) {
            self.cursors_of(node).promised = Promised::default();
        }
    }

    /// A node answers a request about cursors.
    pub fn cursor_answered(&mut self, node: usize, body: &Body) -> Checked {
        let status = self.observe(node)?;
        self.last_cursor_answer = Some(body.clone());
        let Body::CursorOk(ok) = body else {
            return ensure(matches!(body, Body::Error(_)), Name::Stuck, || {
                format!("node {node} answers a cursor request with {body:?}")
            });
        };
        self.report.cursor_answers += 1;
        self.report.count("cursors", 1);
        let has_mark = ok.entries.iter().any(|it| it.trim_after_s.is_some());
        self.report.count("marks", has_mark.into());
        let mut durable = Vec::new();
        if excuses::CURSOR_IN_MESH.covers(self.options.mesh) {
            // The default level of a mesh is `leader`.
            for block in self.nodes[node].image.below(u64::MAX) {
                durable.extend(block.cursors.iter().filter_map(|change| match change {
                    Change::Entry(entry) => Some(*entry),
                    _ => None,
                }));
            }
        }
        let is_written =
            |model: &Model, it: &Entry| model.past.contains(it) || durable.contains(it);
        let model = self.cursors_of(node);
        let unwritten = ok.entries.iter().filter(|it| !is_written(model, it));
        let unwritten: Vec<Entry> = unwritten.copied().collect();
        if unwritten.is_empty() {
            return Ok(());
        }
        self.report.count(HELD_COMMIT, 1);
        let held = self.held_by_majority(node, &status);
        let branch = self.nodes[node].branch;
        let model = self.cursors_of(node);
        model.release(&held);
        for entry in unwritten {
            // A later change may have replaced it, in a table or in the log.
            let mut stored = held.iter().chain(&model.past).chain(&durable);
            let is_stored = stored.any(|it| it.name == entry.name && it.moved_us >= entry.moved_us);
            let is_deleted = !model.table.contains_key(&entry.name)
                && model.past.iter().any(|it| it.name == entry.name);
            ensure(is_stored || is_deleted, Name::AckedBeforeDurable, || {
                format!("node {node} acknowledges {entry:?}, which no majority has stored")
            })?;
            if model.table.contains_key(&entry.name) {
                model.promised.note(entry, (branch, status.epoch));
            }
        }
        Ok(())
    }

    /// Checks that every node's table and tag are those of the committed log.
    pub fn check_cursor_tables(&mut self) -> Checked {
        for node in self.holding() {
            let status = self.observe(node)?;
            let (table, tag) = (&status.cursors, status.tag);
            let model = self.cursors_of(node);
            // What a leader holds may stay beside the log for good. `Promised` judges it.
            let is_same = |(it, written): (&Entry, &Entry)| {
                let is_held = status.role == Role::Leader && it.name == written.name;
                it == written
                    || is_held && it.is_forward_from(written) && it.moved_us > written.moved_us
            };
            ensure(tag == model.tag, Name::AckedLost, || {
                format!("node {node} has {tag:?}, not {:?}", model.tag)
            })?;
            ensure(
                table.len() == model.table.len()
                    && table.iter().zip(model.table.values()).all(is_same),
                Name::AckedLost,
                || {
                    format!(
                        "node {node} has the cursors {table:?}, not {:?}",
                        model.table
                    )
                },
            )?;
        }
        Ok(())
    }

    /// Perhaps gives a producer's only unacknowledged batch a condition, which all its attempts
    /// carry. It names the end of the leader's log, and now and then a stale epoch.
    pub fn draw_condition(&mut self, client: usize, id: BatchId, bytes: &[u8]) {
        let leader = &self.nodes[self.leader_for(client)];
        let at = &mut self.clients[client];
        let is_alone = at.producer.as_ref().is_some_and(|it| it.unacked.len() == 1);
        if !is_alone {
            return;
        }
        let Some(process) = &leader.process else {
            return;
        };
        if self.options.cursors && self.clients_active && at.rng.flip() {
            let status = process.shard.status(leader.time(self.now_us));
            let epoch = *at.rng.pick(&[0, 0, at.copy.last_epoch()]);
            let condition = (status.durable_offset, Epoch(epoch));
            self.conditions
                .insert(id, (condition, batch::client_half(bytes)));
        }
    }

    /// A node answers an append. One with a condition gets its offset, or is not in that log.
    pub fn check_condition(&mut self, node: usize, id: BatchId, body: &Body) -> Checked {
        let Some(&((offset, _), half)) = self.conditions.get(&id) else {
            return Ok(());
        };
        self.report.count("conditions", 1);
        match body {
            Body::AppendOk(ok) => {
                self.report.conditions[0] += 1;
                ensure(ok.base_offset == offset, Name::Reordered, || {
                    format!("node {node} answers {ok:?} to {id:?}, which expects {offset}")
                })
            }
            Body::Error(error) if is_unmet(error.code) => {
                self.report.conditions[1] += 1;
                let producers = self.process(node).shard.producers();
                let own = producers
                    .iter()
                    .filter(|it| (it.id, it.epoch) == (half.producer_id, half.producer_epoch));
                let mut batches = own.flat_map(|it| &it.batches);
                let is_in = batches.any(|it| it.base_sequence == half.base_sequence);
                ensure(!is_in, Name::RefusedAppended, || {
                    format!("node {node} holds {id:?}, and says that its condition failed")
                })
            }
            _ => Ok(()),
        }
    }
}

fn is_unmet(code: u16) -> bool {
    [Code::WrongOffset.number(), Code::Truncated.number()].contains(&code)
}
