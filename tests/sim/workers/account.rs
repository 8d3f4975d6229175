//! The checker of a group. It sees only the applications' calls and the committed blocks.

use super::handler::Record;
use crate::checks::verdict::{Checked, Name, ensure};
use crate::set::world::World;
use millrace::client::Failure;
use millrace::wire::code::Code;
use millrace::wire::cursors::{Change, Entry};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// A worker's holders count up from its id.
pub const HOLDERS: u64 = 1 << 24;

#[derive(Default)]
pub struct Shard {
    next_block: u64,
    pub cursor: Option<Entry>,
    /// When each worker last ran while it held the shard.
    lived_us: BTreeMap<u64, u64>,
    /// The records that an application has called done, or committed.
    handled: BTreeSet<u64>,
    /// How many records the notices have called missed, and the cursor has not passed yet.
    missed: u64,
    /// From here on, a forced promotion has replaced the records.
    forked_at: u64,
}

#[derive(Default)]
pub struct Account {
    pub shards: Vec<Shard>,
    /// Nothing goes wrong in this run, so no record may be handled twice.
    pub is_clean: bool,
    /// When a shard last changed its holder.
    pub moved_us: u64,
    /// How many forced promotions there were.
    pub branch: u32,
    /// The records on which every handler fails, or works so long.
    pub always_fail: BTreeSet<Record>,
    pub take_long_us: BTreeMap<Record, u64>,
    /// The shards that a notice has called stuck behind an unhandled record.
    pub called_stuck: BTreeSet<usize>,
}

impl Account {
    /// A cursor passes only records that were handled, or skipped with a notice.
    pub fn read_blocks(&mut self, world: &World) -> Checked {
        for (number, shard) in self.shards.iter_mut().enumerate() {
            while let Some(block) = world
                .checker
                .current(number)
                .committed_block(shard.next_block)
            {
                shard.next_block += 1;
                for change in &block.cursors {
                    let Change::Entry(entry) = change else {
                        continue;
                    };
                    let before = shard.cursor.replace(*entry);
                    if before.is_none_or(|it| it.holder != entry.holder) {
                        self.moved_us = world.now_us;
                        world.note(format_args!(
                            "shard {number} goes to {} at {}",
                            entry.holder / HOLDERS,
                            entry.offset
                        ));
                    }
                    let passed = before.map_or(entry.offset, |it| it.offset).0..entry.offset.0;
                    shard.pass(passed, log_start(world, number))?;
                }
            }
        }
        Ok(())
    }

    /// The worker that the committed cursor names; 0 for none.
    pub fn holder(&self, shard: usize) -> u64 {
        self.shards[shard]
            .cursor
            .map_or(0, |it| it.holder / HOLDERS)
    }

    pub fn cursor(&self, shard: usize) -> u64 {
        self.shards[shard].cursor.map_or(0, |it| it.offset.0)
    }

    pub fn lives(&mut self, worker: u64, now_us: u64) {
        for shard in &mut self.shards {
            if shard.cursor.is_some_and(|it| it.holder / HOLDERS == worker) {
                shard.lived_us.insert(worker, now_us);
            }
        }
    }

    /// Whether another worker has held the shard and run, since about this time.
    pub fn had_other_holder(&self, shard: usize, worker: u64, since_us: u64) -> bool {
        // A request may be on its way, or wait at a paused node.
        self.shards[shard]
            .lived_us
            .iter()
            .any(|(other, at)| *other != worker && at + 1_500_000 >= since_us)
    }

    pub fn given(&self, worker: u64, shard: usize, offset: u64) -> Checked {
        ensure(self.holder(shard) == worker, Name::ReadWrong, || {
            format!(
                "worker {worker} gets {shard}:{offset}, which worker {} holds",
                self.holder(shard)
            )
        })?;
        let is_repeat = self.shards[shard].handled.contains(&offset) && self.is_clean
            || offset < self.cursor(shard);
        ensure(!is_repeat, Name::AckedTwice, || {
            format!("worker {worker} gets {shard}:{offset} again")
        })
    }

    /// The record was read in this branch.
    pub fn handled(&mut self, (shard, offset): Record, branch: u32) {
        let shard = &mut self.shards[usize::from(shard.0)];
        if branch == self.branch || offset.0 < shard.forked_at {
            shard.handled.insert(offset.0);
        }
    }

    pub fn are_handled(&self, shard: usize, mut offsets: Range<u64>) -> bool {
        offsets.all(|it| self.shards[shard].handled.contains(&it))
    }

    /// This site is promoted by force, so the records that it lacks will be other ones.
    pub fn fork(&mut self, world: &World, site: usize) {
        self.branch += 1;
        for (number, shard) in self.shards.iter_mut().enumerate() {
            let logs = world.set(site, number);
            let logs = logs.iter().filter_map(|it| world.nodes[*it].live());
            shard.forked_at = logs.map(|it| it.durable_offset.0).max().unwrap();
            shard.handled.split_off(&shard.forked_at);
            (shard.next_block, shard.cursor) = (0, None);
        }
    }

    /// Whether the injected faults explain an error that ends an application.
    pub fn explains(&self, world: &World, shard: usize, failure: &Failure, skips: bool) -> bool {
        match failure {
            Failure::OutOfRange { offset, .. } if *offset < log_start(world, shard) => !skips,
            Failure::Truncated { .. } => self.branch > 0,
            Failure::Refused { code, .. } => {
                self.branch > 0 && matches!(code, Some(Code::Truncated | Code::NoSuchCursor))
            }
            _ => false,
        }
    }

    pub fn missed(&mut self, shard: usize, records: u64) {
        self.shards[shard].missed += records;
    }
}

impl Shard {
    fn pass(&mut self, offsets: Range<u64>, log_start: u64) -> Checked {
        for offset in offsets.filter(|it| !self.handled.contains(it)) {
            ensure(
                offset < log_start && self.missed > 0,
                Name::AckedLost,
                || {
                    format!(
                        "{:?} has passed record {offset}, which nobody has handled",
                        self.cursor
                    )
                },
            )?;
            self.missed -= 1;
        }
        Ok(())
    }
}

/// Retention has removed the records below it from some node.
pub fn log_start(world: &World, shard: usize) -> u64 {
    let logs = world.nodes.iter().filter(|it| it.shard == shard);
    logs.flat_map(|it| &it.status)
        .map(|it| it.log_start_offset.0)
        .max()
        .unwrap_or(0)
}

/// The committed end of each shard.
pub fn ends(world: &World) -> Vec<u64> {
    world
        .shards()
        .map(|it| world.checker.current(it).committed_offset())
        .collect()
}
