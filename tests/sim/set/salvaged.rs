//! The records that nodes keep in `salvaged/`, and the check that a mirror skips no gap without.

use super::world::World;
use crate::checks::ledger::Key;
use crate::checks::verdict::{Checked, Name, ensure};
use millrace::shard::{Kept, Role};
use millrace::wire::body::Body;

impl World {
    /// The links are durable. An operator gets the records that the folder's name promises.
    pub fn note_kept(&mut self, node: usize, kept: Kept) {
        self.report.count("salvaged", 1);
        let at = &mut self.nodes[node];
        for facts in at.image.below(u64::MAX) {
            if facts.block >= kept.segment.0
                && facts.base_offset >= kept.from.0
                && facts.end_offset <= kept.end.0
            {
                at.salvaged.insert((facts.block, facts.header_crc));
                self.checker.settle(Key::of(at.shard, &facts));
            }
        }
        if self.process(node).shard.role() == Role::Mirror {
            self.keep_disk_aside(node);
        }
    }

    /// A member of the node's own set has sent it this frame.
    pub fn note_offer(&mut self, node: usize, body: &Body) {
        let first = match body {
            Body::Replicate(run) if run.first == run.log_start => run.first,
            Body::FetchOk(run) => run.first,
            _ => return,
        };
        self.nodes[node].offered_starts.insert(first.0);
    }

    /// The checkpoint was written, and the image has yet to read it.
    pub fn check_skip(&mut self, node: usize) -> Checked {
        let at = &self.nodes[node];
        let skips = || {
            let start = at.checkpoint().map_or(0, |it| it.log_start.block.0);
            start > at.image.end() && !at.offered_starts.contains(&start)
        };
        if !self.is_star() || self.options.is_in_pool(at.shard) || at.harm.is_harmed() || !skips() {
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
