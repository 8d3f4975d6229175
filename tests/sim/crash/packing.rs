//! Packed segments and late files: no crash loses a block, and limits count what the disk holds.

use super::images::{Examiner, Tally, append_more, read_all};
use super::maker::LOG;
use super::model::Model;
use super::reuse::{require, restart};
use super::rig::Rig;
use super::scenarios::START;
use crate::parts::buffers::SimBuffers;
use crate::parts::content::Pages;
use crate::parts::disk::{Disk, DiskOptions};
use crate::parts::rng::Rng;
use crate::set::node::listed;
use millrace::buffers::Buffers;
use millrace::types::{BlockNo, BufferId, FileId, NodeId};
use millrace::wal::offline::{Offline, Shell};
use millrace::wal::op::{DiskOp, DiskResult, FileName};
use millrace::wal::retention::Retention;
use millrace::wal::{Config, Health};
use millrace::wire::segment;
use std::ops::Range;

const SEGMENT: u64 = 128 << 10;
/// Small blocks in a segment.
const BLOCKS: u64 = 31;
const SMALL: usize = 120;
const FIRST: FileName = FileName::Segment(BlockNo(0));

fn packing(trim_bytes: Option<u64>) -> Rig {
    let config = Config {
        node: NodeId(1),
        packs: true,
        prepares_late: true,
        retention: Retention {
            trim_bytes,
            ..Retention::default()
        },
        ..Rig::small_config(SEGMENT)
    };
    leading(&config)
}

/// A new log with the block that opens its first epoch.
fn leading(config: &Config) -> Rig {
    let mut rig = Rig::start(
        config,
        Disk::new(DiskOptions::sound(SEGMENT), 1),
        Model::default(),
        START,
        1,
    );
    rig.boot();
    rig.create_if_blank();
    let epoch = rig.new_epoch();
    rig.promise(epoch, NodeId(1));
    assert!(rig.open_epoch(epoch));
    rig.drain();
    rig
}

/// Lets a second pass, so that the checkpoint follows.
fn pass_time(rig: &mut Rig) {
    rig.now = rig.now.plus_us(1_100_000);
    rig.log.on_time(rig.now, &mut rig.buffers);
    rig.pump();
}

fn drain_except(rig: &mut Rig, stays: fn(&DiskOp) -> bool) {
    loop {
        let Some(op) = rig.disk.in_flight().find(|op| !stays(op)).copied() else {
            return;
        };
        rig.complete(op.ticket());
    }
}

fn is_pack(op: &DiskOp) -> bool {
    matches!(op, DiskOp::Pack { .. })
}

/// Appends and commits small blocks. The operations that `stay` do not end.
fn grow_except(rig: &mut Rig, blocks: u64, stays: fn(&DiskOp) -> bool) {
    for _ in 0..blocks {
        rig.append(rig.log.last_epoch(), SMALL);
        rig.commit(rig.model.durable_end);
        pass_time(rig);
        drain_except(rig, stays);
    }
}

fn grow(rig: &mut Rig, blocks: u64) {
    grow_except(rig, blocks, |_| false);
}

fn packed(rig: &Rig) -> usize {
    rig.disk
        .files()
        .iter()
        .filter(|it| rig.disk.is_packed(it.name))
        .count()
}

/// Ends every operation, and examines a crash before each.
fn examine_all(rig: &mut Rig) {
    let mut examiner = Examiner {
        tally: Tally::default(),
        torn_per_point: 1,
        tears_everywhere: false,
        run: "packing".to_owned(),
    };
    while rig.disk.in_flight().len() > 0 {
        examiner.freeze(rig);
        rig.complete_one();
    }
}

#[test]
fn no_crash_in_a_swap_loses_a_block() {
    for trim_bytes in [None, Some(100 * SEGMENT)] {
        let mut rig = packing(trim_bytes);
        for count in 1..=4 {
            grow_except(&mut rig, BLOCKS + 3, is_pack);
            examine_all(&mut rig);
            assert_eq!(packed(&rig), count);
        }
        assert!(rig.disk.reuses() > 0);
        read_all(&mut restart(&rig, rig.disk.crash(&mut Rng::new(1))));
    }
}

#[test]
fn a_log_without_a_limit_writes_over_the_files_that_it_has_packed() {
    let mut rig = packing(None);
    grow(&mut rig, 8 * BLOCKS);
    // The first three files are provided before a packed one is free.
    require(rig.disk.reuses() >= 5, "stuck new files are still zeroed");
}

#[test]
fn a_segment_that_ends_by_age_has_few_leftovers_at_its_roll() {
    // Each segment lasts 10 s, and gets 18 of its 31 blocks.
    let mut config = packing(None).config;
    config.retention.age_us = Some(40_000_000);
    config.shortest_segment_us = 10_000_000;
    let mut rig = leading(&config);
    let epoch = rig.log.last_epoch();
    for _ in 0..8 {
        for _ in 0..18 {
            assert!(rig.append(epoch, SMALL));
            rig.settle();
            rig.commit(rig.log.log_end().0);
            rig.now = rig.now.plus_us(550_000);
            rig.log.on_time(rig.now, &mut rig.buffers);
            rig.pump();
            rig.drain();
        }
        rig.log.end_segment(rig.now, epoch, &mut rig.buffers);
        rig.pump();
        let mut written = 0;
        while rig.log.durable_end() < rig.log.log_end() {
            let op = *rig.disk.in_flight().next().expect("the roll goes on");
            if let DiskOp::Write { len, .. } = op {
                written += len / 4096;
            }
            rig.complete(op.ticket());
        }
        // A header, a block, and what two writes of zeros cover. All leftovers are 12 pages.
        require(written <= 6, "stuck appends wait for the leftovers");
        rig.drain();
    }
    assert!(rig.disk.reuses() >= 4);
    read_all(&mut restart(&rig, rig.disk.crash(&mut Rng::new(1))));
}

#[test]
fn only_small_committed_blocks_are_packed() {
    let mut rig = packing(None);
    for body_len in [[14_000; 21], [SMALL; 21], [SMALL; 21]].concat() {
        rig.append(rig.log.last_epoch(), body_len);
        rig.settle();
    }
    let newest = rig.disk.segments().last().unwrap().0;
    for (committed, count) in [(newest.0, 0), (newest.0 + 1, 1)] {
        rig.commit(committed);
        pass_time(&mut rig);
        rig.drain();
        require(
            packed(&rig) == count,
            "packed_early a truncation could reopen the segment",
        );
    }
}

#[test]
fn a_damaged_segment_stays_as_it_is() {
    let mut rig = packing(None);
    grow(&mut rig, 10);
    rig.model.may_rot = true;
    rig.disk.flip_bit(FIRST, 5 * 4096 + 300, 0);
    grow(&mut rig, 2 * BLOCKS);
    require(!rig.disk.is_packed(FIRST), "bytes_differ damage was packed");
    assert_eq!((packed(&rig), &rig.failed), (1, &None));
    let warnings = rig
        .health
        .iter()
        .filter(|it| matches!(it, Health::NotCopied(_)));
    assert!(
        (1..5).contains(&warnings.count()),
        "the attempts grow rarer"
    );
}

#[test]
fn no_trim_and_no_stop_waits_for_a_copy() {
    let mut rig = packing(None);
    grow_except(&mut rig, BLOCKS + 3, is_pack);
    rig.trim(BLOCKS);
    drain_except(&mut rig, is_pack);
    assert!(rig.disk.content(FIRST).is_none() && rig.disk.in_flight().len() == 1);
    examine_all(&mut rig);
    grow_except(&mut rig, BLOCKS, is_pack);
    rig.log.stop(rig.now, &mut rig.buffers);
    rig.pump();
    drain_except(&mut rig, is_pack);
    assert!(rig.stopped && rig.disk.in_flight().len() == 1);
}

#[test]
fn a_swap_waits_for_a_read_and_holds_up_the_next() {
    let mut rig = packing(None);
    grow_except(&mut rig, BLOCKS + 3, is_pack);
    rig.log.forget_recent(BlockNo(0));
    assert_eq!(rig.load(1, 5, 64 << 10), None);
    drain_except(&mut rig, |op| !is_pack(op));
    assert_eq!(rig.load(10, 15, 64 << 10), None);
    assert_eq!(rig.disk.in_flight().len(), 1);
    rig.drain();
    assert!(rig.disk.is_packed(FIRST) && rig.loaded_end > Some(10));
}

/// Without its checkpoint, a log knows only of the commits that its blocks name.
#[test]
fn no_crash_in_a_truncation_of_packed_files_leaves_a_gap() {
    for from in [10, BLOCKS] {
        let mut rig = packing(None);
        rig.write_run(rig.log.last_epoch(), &[SMALL; 3 * BLOCKS as usize + 2]);
        rig.drain();
        rig.commit(rig.model.end());
        pass_time(&mut rig);
        rig.drain();
        assert_eq!(packed(&rig), 3);
        let mut disk = rig.disk.crash(&mut Rng::new(1));
        disk.overwrite(FileName::Checkpoint, 0, &[0; 8192]);
        rig.model.expect_lost = true;
        let mut rig = restart(&rig, disk);
        rig.cut(from);
        examine_all(&mut rig);
        assert_eq!((packed(&rig), rig.log.log_end().0), (0, from));
        append_more(&mut rig);
    }
}

#[test]
fn a_limit_counts_packed_bytes() {
    let mut rig = packing(Some(4 * SEGMENT));
    let trim = |rig: &mut Rig| {
        let point = rig.log.retention_point(rig.now, None, None);
        rig.trim(point.unwrap_or_default().0);
        rig.log.log_end().0 - rig.log.log_start().block.0
    };
    grow(&mut rig, 40 * BLOCKS + 3);
    let kept = trim(&mut rig);
    assert!((24 * BLOCKS..33 * BLOCKS).contains(&kept) && rig.log.bytes() <= 4 * SEGMENT);
    grow_except(&mut rig, 3 * BLOCKS, is_pack);
    require(
        trim(&mut rig) >= kept,
        "trimmed_early padding has pushed out packed segments",
    );
}

#[test]
fn appends_wait_when_packing_falls_behind() {
    let mut rig = packing(None);
    grow_except(&mut rig, 6 * BLOCKS, is_pack);
    require(
        rig.disk.files().len() <= 5,
        "disk_overrun more than three sealed segments are padded",
    );
    assert_eq!(
        rig.log
            .waited_for_packing_at()
            .map(|at| rig.now.since_us(at)),
        Some(0)
    );
    assert!(!rig.log.is_full());
    grow(&mut rig, 10);
    assert_eq!(packed(&rig), 4);
}

/// Freeing a file takes as long as ten appends.
#[test]
fn a_long_trim_holds_up_no_append() {
    let is_free = |op: &DiskOp| matches!(op, DiskOp::Free { .. });
    let mut rig = packing(None);
    grow(&mut rig, 30 * BLOCKS + 3);
    rig.trim(29 * BLOCKS);
    for _ in 0..20 {
        grow_except(&mut rig, 10, is_free);
        let free = rig
            .disk
            .in_flight()
            .next()
            .expect("the trim goes on")
            .ticket();
        rig.complete(free);
    }
    require(
        rig.log.waited_for_packing_at().is_none(),
        "stuck appends have waited for the trim",
    );
    examine_all(&mut rig);
}

#[test]
fn a_backlog_holds_up_no_append_and_is_packed_at_the_rate_of_the_scrub() {
    let config = Config {
        scrub_bytes_per_s: SEGMENT / 100,
        ..Rig::small_config(SEGMENT)
    };
    let mut rig = leading(&config);
    grow(&mut rig, 6 * BLOCKS + 3);
    rig.log.set_packing(true);
    grow(&mut rig, 2 * BLOCKS);
    assert_eq!((packed(&rig), rig.log.waited_for_packing_at()), (2, None));
    for count in 3..=8 {
        rig.now = rig.now.plus_us(100_000_000);
        grow(&mut rig, 1);
        assert_eq!(packed(&rig), count);
    }
}

#[test]
fn the_last_room_on_a_disk_goes_to_the_copy() {
    let mut rig = packing(None);
    rig.disk.options_mut().most_files = Some(3);
    grow_except(&mut rig, BLOCKS + 3, is_pack);
    assert!(rig.disk.content(FileName::Next).is_none() && !rig.log.is_full());
    examine_all(&mut rig);
    assert!(rig.disk.content(FileName::Next).is_some() && packed(&rig) == 1);
}

#[test]
fn a_damaged_table_is_written_anew_once_there_is_room() {
    let mut rig = packing(None);
    grow(&mut rig, 2 * BLOCKS + 3);
    let sound = rig.disk.stored(FIRST).unwrap().current().clone();
    rig.model.may_rot = true;
    rig.disk.flip_bit(FIRST, sound.len() - 40, 0);

    for is_full in [true, false] {
        rig.disk.options_mut().full = is_full;
        rig = restart(&rig, rig.disk.crash(&mut Rng::new(1)));
        rig.drain();
        read_all(&mut rig);
        assert_eq!(rig.disk.stored(FIRST).unwrap().current() != &sound, is_full);
    }
}

/// A log whose newest file and whose `next.seg` were the padded files of live segments.
fn reusing() -> Rig {
    let mut rig = packing(Some(100 * SEGMENT));
    grow(&mut rig, 3 * BLOCKS + 3);
    assert_eq!(rig.disk.reuses(), 2);
    rig
}

#[test]
fn a_reused_file_names_no_live_segment() {
    let rig = reusing();
    let next = rig.disk.durable_content(FileName::Next).unwrap();
    require(
        segment::read(next.page(0)).is_none(),
        "leftover_counted next.seg has the header of a live segment",
    );
}

/// A rotten block makes recovery search the later files, from that block's number on.
#[test]
fn a_search_takes_no_leftover_for_a_block() {
    let rig = reusing();
    let (base, pages) = rig.disk.segments().last().unwrap();
    let shell = ReadOnly {
        pages,
        buffers: SimBuffers::new(64 << 20),
    };
    let found = Offline::new(shell, LOG, FileId(1), pages.len(), base)
        .search(4096, BlockNo(1))
        .unwrap();
    let blocks = found.iter().map(|header| header.block.0);
    require(
        blocks.eq(base.0..rig.model.end()),
        "leftover_counted a block is found twice",
    );
}

/// What `millrace salvage` searches with.
struct ReadOnly<'a> {
    pages: &'a Pages,
    buffers: SimBuffers,
}

impl Shell for ReadOnly<'_> {
    fn carry_out(&mut self, op: DiskOp) -> DiskResult {
        let DiskOp::Read {
            position,
            buffer,
            len,
            ..
        } = op
        else {
            panic!("a search only reads")
        };
        self.buffers.bytes_mut(buffer)[..len].copy_from_slice(&self.pages.read(position, len));
        Ok(len)
    }
}

impl Buffers for ReadOnly<'_> {
    fn take(&mut self, len: usize) -> Option<BufferId> {
        self.buffers.take(len)
    }

    fn bytes(&self, id: BufferId) -> &[u8] {
        self.buffers.bytes(id)
    }

    fn bytes_mut(&mut self, id: BufferId) -> &mut [u8] {
        self.buffers.bytes_mut(id)
    }

    fn copy(&mut self, from: BufferId, range: Range<usize>, to: BufferId, at: usize) {
        self.buffers.copy(from, range, to, at);
    }
}

/// A resize deletes this copy, and brings it back from its first block.
#[test]
fn a_log_that_begins_anew_takes_no_file_with_its_later_blocks() {
    let mut rig = reusing();
    for _ in 0..3 {
        grow_except(&mut rig, 3 * BLOCKS, is_pack);
        rig.drain();
    }
    let epoch = rig.log.last_epoch();
    (
        rig.model.cutting,
        rig.model.committed,
        rig.model.expect_lost,
    ) = (Some(0), 0, true);
    rig.log
        .save(|saved| saved.roster = listed(3, 3).first_roster(LOG.shard));
    rig.model.durable_end = 0;
    rig.log.delete(false);
    rig.pump();
    rig.drain();
    assert!(rig.open_epoch(epoch));
    for round in 0..5 {
        // From the second file on, packing returns none, so the log draws on those from before.
        grow_except(
            &mut rig,
            BLOCKS + 3,
            if round == 0 { |_| false } else { is_pack },
        );
        let again = restart(&rig, rig.disk.crash(&mut Rng::new(1)));
        require(
            again.recovered.unwrap().torn.is_none(),
            "leftover_counted later blocks lie in the file",
        );
    }
}

fn is_zeros(op: &DiskOp) -> bool {
    matches!(op, DiskOp::Write { len: 8192.., .. })
}

#[test]
fn a_record_a_second_earns_no_zeros() {
    let mut rig = packing(None);
    pass_time(&mut rig);
    grow_except(&mut rig, 20, is_zeros);
    assert!(!rig.disk.in_flight().any(is_zeros));
    assert_eq!(rig.model.durable_end, rig.model.end());
}

#[test]
fn a_log_gets_its_files_with_its_first_record_and_zeros_run_ahead_of_small_writes() {
    let mut rig = packing(None);
    assert!(rig.disk.content(FileName::Next).is_none());
    for _ in 0..8 {
        rig.append(rig.log.last_epoch(), SMALL);
        rig.now = rig.now.plus_us(100_000);
        rig.log.on_time(rig.now, &mut rig.buffers);
        rig.pump();
        drain_except(&mut rig, is_zeros);
    }
    assert!(rig.disk.content(FileName::Next).is_some());
    assert!(rig.disk.in_flight().any(is_zeros) && rig.model.durable_end < rig.model.end());
    examine_all(&mut rig);
    assert_eq!(rig.model.durable_end, rig.model.end());
}

#[test]
fn the_catalog_has_its_space_before_it_needs_it() {
    let mut rig = leading(&Config {
        kind: millrace::wire::streams::LogKind::Catalog,
        prepares_late: true,
        ..Rig::small_config(SEGMENT)
    });
    grow_except(&mut rig, BLOCKS + 3, |op| {
        matches!(op, DiskOp::Allocate { .. })
    });
    require(
        rig.disk.in_flight().len() == 1,
        "disk_overrun the catalog asks for no space",
    );
    assert_eq!(
        rig.log.durable_end().0,
        BLOCKS + 4,
        "no block waits for that"
    );
}
