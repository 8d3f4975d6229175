//! An old world: tiny limits, epochs near their ends, and other settings at each start.
//!
//! A run lasts seconds, and users run for years. So a third of the seeds shrink what takes years to
//! fill, and `report::OF_AGE` lists the limits that a swarm must then pass. Nodes refuse each other
//! if their block sizes differ, so those stay. `scenarios/age.rs` and `scenarios/forgotten.rs` pass
//! the limits of epochs and producers at their real sizes.

use super::chaos::Step;
use super::options::Options;
use super::world::{Task, World};
use crate::parts::rng::Rng;
use millrace::shard::{LogSettings, LogStatus};

/// Tiny numbers of blocks that a log keeps metadata for.
const HELD_BLOCKS: [usize; 3] = [2, 8, 32];

impl Options {
    pub fn grow_old(&mut self, rng: &mut Rng) {
        self.is_old = true;
        let least = self.disk.segment_bytes;
        self.segment_sizes = vec![least, least + 8192, 2 * least, 4 * least];
        self.shortest_segment_us = *rng.pick(&[50_000, 300_000]);
        // A star has 16 bits for the epochs of one cluster, and 4 above them for its slot.
        self.skipped_epochs = *rng.pick(&[0, (1 << 16) - 3, (1 << 20) - 3]);
        self.varies_packing = rng.below(3) == 0;
    }

    /// Draws the settings of one start of one machine.
    pub fn vary(&self, config: &mut LogSettings, rng: &mut Rng) {
        let wal = &mut config.wal;
        if !self.segment_sizes.is_empty() {
            wal.segment_bytes = *rng.pick(&self.segment_sizes);
        }
        if !self.is_old {
            return;
        }
        wal.packs &= !self.varies_packing || rng.flip();
        wal.held_blocks = *rng.pick(&HELD_BLOCKS);
        wal.reader_cache_bytes >>= *rng.pick(&[0, 8]);
        wal.write_depth = 1 + rng.index(self.write_depth);
        wal.batch_timeout_us = *rng.pick(&[500, 5_000, 20_000]);
        wal.scrub_bytes_per_s >>= *rng.pick(&[0, 3]);
        config.link.catch_up_bytes_per_s *= *rng.pick(&[0, 1, 4]);
    }
}

impl World {
    /// Pauses a node `count` times in a row, each for two thirds of an election timeout.
    pub fn starve(&mut self, node: usize, count: u32) {
        let pause_us = self.options.link.election_timeout_us * 2 / 3;
        if self.chaos.active && count > 0 {
            self.pause_for(node, pause_us);
            let count = count - 1;
            self.after(pause_us + 20_000, Task::Chaos(Step::Starve { node, count }));
        }
    }

    /// Counts the looks at a node that has passed a limit.
    pub fn count_age(&mut self, node: usize, status: &LogStatus) {
        if !self.options.is_old {
            return;
        }
        let passes =
            |end: u32| (1..end).contains(&self.options.skipped_epochs) && status.epoch.0 >= end;
        let blocks = status.high_watermark.0.saturating_sub(status.log_start.0);
        let most_cursors = self.options.max_block_bytes >> 10;
        let is_emptied =
            status.log_start_offset == status.durable_offset && status.durable_offset.0 > 0;
        for (kind, is_passed) in [
            ("epochs_of_a_slot", passes(1 << 16)),
            ("epochs_of_all_slots", passes(1 << 20)),
            ("held_blocks", blocks > HELD_BLOCKS[2] as u64),
            ("table_of_cursors", status.cursors.len() == most_cursors),
            ("all_records_expired", is_emptied && status.tag.is_none()),
            ("changed_settings", self.nodes[node].run > 1),
            ("starved", status.starved_us.is_some()),
        ] {
            self.report.count(kind, is_passed.into());
        }
    }
}
