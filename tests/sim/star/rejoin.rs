//! `millrace star rejoin` for one log.
//!
//! The files are cut here. The place and the checkpoint come from the code that the command uses.

use crate::checks::facts::BlockFacts;
use crate::parts::content::Content;
use crate::set::image::Image;
use crate::set::world::World;
use millrace::limits::CHECKPOINT_COPY;
use millrace::shard::rejoined::{self, Chain, Fork};
use millrace::types::{BlockNo, Epoch, Offset};
use millrace::wal::op::FileName;
use millrace::wire::checkpoint::{self, LogStart};
use millrace::wire::topology::Topology;
use std::convert::Infallible;

fn after(facts: &BlockFacts) -> LogStart {
    LogStart {
        block: BlockNo(facts.block + 1),
        offset: Offset(facts.end_offset),
        prev_epoch: Epoch(facts.epoch),
        prev_crc: facts.header_crc,
    }
}

impl World {
    /// Cuts the tail of a stopped, undamaged log. The primary's log begins at `primary_start`.
    /// A node that does not lead may show only the blocks below `primary_end`.
    pub fn rejoin(&mut self, node: usize, primary_start: BlockNo, primary_end: Option<BlockNo>) {
        let at = &self.nodes[node];
        let committed = self.checker.branch(at.shard, self.version().branch());
        let mut primary = |end: BlockNo| {
            let last = end.previous().map(|it| committed.committed_block(it.0));
            Ok::<_, Infallible>(match last {
                _ if end < primary_start => Chain::Trimmed,
                _ if primary_end.is_some_and(|it| end > it) => Chain::NotCommitted,
                None => Chain::Crc(0),
                Some(Some(facts)) => Chain::Crc(facts.header_crc),
                Some(None) => Chain::NotCommitted,
            })
        };
        let known = at.checkpoint().expect("a mirror has saved its topology");
        let mut boundaries = vec![known.log_start];
        boundaries.extend(at.image.below(u64::MAX).iter().map(|it| after(it)));
        let Ok(fork) = rejoined::fork(&boundaries, &mut primary);
        self.note(format_args!("n{node} rejoins: {fork:?}"));
        let from = match fork {
            Fork::None => return,
            Fork::At(index) => boundaries[index].block,
            Fork::Unknown => known.log_start.block,
        };
        let cluster = self.sites[self.nodes[node].site].cluster;
        let is_whole = fork.takes_whole_log(from, known.log_start.block);
        let is_lost = !rejoined::keeps_vote(&known, cluster, is_whole);
        // The manual's promise.
        let is_secondary = known.topology.iter().any(|it| it.primary != cluster);
        let has_missed = |it: &Topology| it.is_written() && it.reign.0 != known.config_epoch;
        let is_new_disk = match is_secondary {
            true => is_whole,
            false => !known.topology.iter().any(has_missed),
        };
        let mut known = rejoined::checkpoint_after_cut(known, from, is_lost);
        self.keep_disk_aside(node);
        let at = &mut self.nodes[node];
        let tail = at.image.below(u64::MAX).into_iter();
        let tail = tail.filter(|it| it.block >= from.0);
        at.salvaged.extend(tail.map(|it| (it.block, it.header_crc)));
        if is_whole {
            let trimmed = FileName::Segment(BlockNo(0))
                ..FileName::Segment(rejoined::forget_start(&mut known));
            let disk = &mut self.nodes[node].disk;
            for file in disk.files().iter().filter(|it| trimmed.contains(&it.name)) {
                disk.put_file(file.name, None);
            }
        }
        self.cut_files(node, from);
        let mut bytes = vec![0; CHECKPOINT_COPY];
        checkpoint::write(&mut bytes, &known);
        let at = &mut self.nodes[node];
        at.disk.overwrite(FileName::Checkpoint, 0, &bytes.repeat(2));
        at.image = Image::scan(&at.disk, &at.rot);
        at.harm.truncated(at.image.end());
        at.blank |= is_new_disk;
        at.status = None;
        if is_new_disk {
            self.disk_checker(node).history_lost(node);
        }
    }

    fn cut_files(&mut self, node: usize, from: BlockNo) {
        let at = &mut self.nodes[node];
        if let Some((base, position)) = at.image.place_of(from.0) {
            let name = FileName::Segment(BlockNo(base));
            let pages = at.disk.content(name).expect("it holds the block");
            let mut rest = Content::zeros(pages.len());
            rest.write_durably(0, &pages.read(0, position as usize));
            let zeroed = (pages.len() - position) as usize;
            at.disk.put_file(name, Some(rest));
            at.rot.written(&at.disk, name, position, zeroed);
        }
        for file in at.disk.files() {
            if file.name == FileName::Next || file.name >= FileName::Segment(from) {
                at.disk.put_file(file.name, None);
                at.rot.freed(&at.disk, file.name);
            }
        }
    }
}
