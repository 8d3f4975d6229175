//! The records that nodes keep in `salvaged/`, and the check that a mirror skips no gap without.

use super::world::World;
use crate::checks::verdict::{Checked, Name, ensure};
use millrace::shard::{Kept, Role};

impl World {
    /// The links are durable. An operator gets the records that the folder's name promises.
    pub fn note_kept(&mut self, node: usize, kept: Kept) {
        self.report.count("salvaged", 1);
        let at = &mut self.nodes[node];
        at.cuts_as_member = false;
        for facts in at.image.below(u64::MAX) {
            if facts.block >= kept.segment.0
                && facts.base_offset >= kept.from.0
                && facts.end_offset <= kept.end.0
            {
                at.salvaged.insert((facts.block, facts.header_crc));
            }
        }
        if self.process(node).shard.role() == Role::Mirror {
            self.keep_disk_aside(node);
        }
    }

    /// The checkpoint was written, and the image has yet to read it.
    pub fn check_skip(&mut self, node: usize) -> Checked {
        let is_mirror =
            self.process(node).shard.role() == Role::Mirror && !self.nodes[node].cuts_as_member;
        let at = &self.nodes[node];
        let skips = || {
            at.checkpoint()
                .is_some_and(|it| it.log_start.block.0 > at.image.end())
        };
        if !is_mirror || self.options.is_in_pool(at.shard) || at.harm.is_harmed() || !skips() {
            return Ok(());
        }
        let mut lost = at.image.below(u64::MAX);
        lost.retain(|it| {
            it.end_offset > it.base_offset && !at.salvaged.contains(&(it.block, it.header_crc))
        });
        ensure(lost.is_empty(), Name::AckedLost, || {
            format!(
                "node {node} skips a gap, and has not kept block {}",
                lost[0].block
            )
        })
    }
}
