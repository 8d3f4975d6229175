//! The check that no node erases the last copy of a committed block with records.
//!
//! It compares a disk before and after each operation. A block may leave its last disk only into
//! `salvaged/`, or after retention has given it up. A site may keep more of `default` than the
//! others, so there only its own retention counts. `world_cursors.rs` and `clock.rs` judge whether
//! a trim was due.

use super::node::Node;
use super::world::World;
use crate::checks::excuses;
use crate::checks::facts::BlockFacts;
use crate::checks::ledger::Key;
use crate::checks::verdict::{Checked, Name, ensure};
use millrace::shard::{LogStatus, Retention, Role};
use millrace::wal::op::{CHECKPOINT_FILE, DiskOp, FileName};
use std::rc::Rc;

impl Node {
    /// The blocks that are on the disk before this operation ends, if it may remove one.
    pub fn blocks_at_risk(&self, op: &DiskOp) -> Vec<Rc<BlockFacts>> {
        let files = &self.process.as_ref().expect("it runs").files;
        let may_erase = match *op {
            DiskOp::Read { .. } => false,
            DiskOp::Write { file, position, .. } if file != CHECKPOINT_FILE => match files[&file] {
                FileName::Segment(base) => self.image.has_blocks_from(base.0, position),
                _ => false,
            },
            _ => true,
        };
        self.image.below(if may_erase { u64::MAX } else { 0 })
    }

    fn has_copy(&self, facts: &BlockFacts) -> bool {
        let own = self.image.chained(facts.block);
        own.is_some_and(|it| it.header_crc == facts.header_crc)
            || self.salvaged.contains(&(facts.block, facts.header_crc))
    }
}

impl World {
    /// Notes the blocks that a node's retention has given up, while its disk still has them.
    pub fn note_trim(&mut self, node: usize, status: &LogStatus) {
        let (at, start) = (&self.nodes[node], status.log_start.0);
        if !(at.image.start() + 1..=at.image.end()).contains(&start) {
            return;
        }
        let has_own_limit = !self.options.is_in_pool(at.shard)
            && self.options_of(at.site).retention != Retention::default();
        let held = at.image.below(u64::MAX);
        let stream_start = held.iter().filter_map(|it| Some(it.tag?.start.block.0));
        let stream_start = stream_start.max().unwrap_or(0);
        // A stream's limit also covers the older blocks that a primary from now on never had.
        let is_in_pool = self.options.is_in_pool(at.shard);
        let others = self
            .nodes
            .iter()
            .filter(|it| is_in_pool && it.shard == at.shard);
        let older = others.flat_map(|it| it.image.below(at.image.start()));
        let older = older.filter(|it| self.checker.is_in(at.branch, Key::of(at.shard, it)));
        let older = Vec::from_iter(older);
        for facts in older.iter().chain(&held).filter(|it| it.block < start) {
            let key = Key::of(at.shard, facts);
            // The primary's trims say nothing about the blocks that a promotion has left behind.
            let is_due = status.role != Role::Mirror
                || has_own_limit
                || facts.block < stream_start
                || self.checker.is_in(at.branch, key)
                || self.trimmed.contains_key(&key);
            if is_due {
                self.trimmed.entry(key).or_default().insert(at.site);
            }
        }
    }

    /// An operation has ended, and the node held these blocks before.
    pub fn check_erasure(&self, node: usize, before: &[Rc<BlockFacts>]) -> Checked {
        let at = &self.nodes[node];
        let is_lost = |facts: &&Rc<BlockFacts>| {
            let key = Key::of(at.shard, facts);
            let mut logs = self.nodes.iter().filter(|it| it.shard == at.shard);
            let mut branches = self.checker.branches(at.shard);
            let trimmed_in = self.trimmed.get(&key);
            let is_trimmed = trimmed_in
                .is_some_and(|it| self.options.is_in_pool(at.shard) || it.contains(&at.site));
            facts.end_offset > facts.base_offset
                && !is_trimmed
                && !logs.any(|it| it.has_copy(facts))
                && branches.any(|(branch, _)| self.checker.is_in(branch, key))
        };
        let mut erased = before.iter().filter(|it| !at.has_copy(it));
        let Some(lost) = erased.find(is_lost) else {
            return Ok(());
        };
        ensure(
            excuses::LAST_COPY_DAMAGED.covers(at.harm.is_harmed()),
            Name::LastCopyErased,
            || format!("node {node} has erased block {}", lost.block),
        )
    }
}
