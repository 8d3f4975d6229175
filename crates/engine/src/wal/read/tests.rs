//! Tests how much a load or a search reads from disk, and eviction when memory is short.

use super::index::{Index, Tail};
use crate::wal::rig::{Rig, config};
use crate::wal::{AppendRefusal, Common, Config, From, Output};
use millrace_wire::block::BlockHeader;
use millrace_wire::checkpoint::LogStart;
use millrace_wire::types::{BlockNo, Epoch, Offset, Tick};

const BLOCKS: usize = 600;

/// A log of many small blocks, restarted after a clean stop, so recovery has not read its first
/// segments. Record `n` has the time `1000 + n`.
fn cold() -> Rig {
    let config = Config {
        segment_bytes: 128 * 4096,
        ..config()
    };
    let mut rig = Rig::created(config);
    for number in 0..BLOCKS {
        let time = 1000 + number as u64;
        rig.append_at(&number.to_le_bytes(), time).expect("room");
        rig.run();
    }
    rig.log.note_committed(rig.log.log_end());
    rig.stop();
    rig.restart()
}

/// A follower's or reader's load resumes where its last one ended, however small the blocks are.
#[test]
fn catching_up_walks_over_nothing_twice() {
    for by_offset in [false, true] {
        let mut rig = cold();
        let before = rig.read_bytes;
        let most = 300;
        for number in 0..most {
            let from = if by_offset {
                From::Offset(Offset(number))
            } else {
                From::Block(BlockNo(number))
            };
            let blocks = rig.load(from, 1).expect("held");
            assert_eq!(blocks[0].0.block, BlockNo(number));
        }
        let read = rig.read_bytes - before;
        // A single block of unknown length costs one read of 64 KiB.
        let bound = most as usize * 64 * 1024 + (1 << 20);
        assert!(read <= bound, "{read} bytes for {most} blocks of 4096");
    }
}

#[test]
fn a_cursor_that_a_cut_made_stale_is_forgotten() {
    let mut rig = Rig::created(config());
    for number in 0..20_u64 {
        rig.append_durably(&number.to_le_bytes());
    }
    rig.log.forget_recent(BlockNo(0));
    rig.drain();
    rig.load(From::Block(BlockNo(9)), 1).expect("held");
    rig.log.truncate(BlockNo(8));
    rig.run();
    for number in 100..120_u64 {
        rig.append_durably(&[number as u8; 9000]);
    }
    rig.log.forget_recent(BlockNo(0));
    rig.drain();
    for block in 0..28 {
        let blocks = rig.load(From::Block(BlockNo(block)), 1).expect("held");
        assert_eq!(blocks[0].0.block, BlockNo(block));
    }
}

fn find(rig: &mut Rig, timestamp: u64) -> Option<Offset> {
    rig.log.find(5, timestamp, rig.log.log_end());
    rig.run();
    let at = rig
        .outputs
        .iter()
        .position(|output| matches!(output, Output::Found { .. }));
    match rig.outputs.remove(at.expect("it ended")) {
        Output::Found { result, .. } => result.expect("the blocks are sound"),
        _ => unreachable!("just matched"),
    }
}

#[test]
fn searches_that_were_ended_read_no_more_and_leave_another_alone() {
    let last = 1000 + BLOCKS as u64 - 1;
    let mut alone = cold();
    let before = alone.read_bytes;
    find(&mut alone, last);
    let needed = alone.read_bytes - before;

    let mut rig = cold();
    let before = rig.read_bytes;
    for request in 10..30 {
        rig.log.find(request, last, rig.log.log_end());
    }
    rig.log.find(5, last, rig.log.log_end());
    rig.log.end_searches(|request| request >= 10);
    rig.run();
    assert_eq!(rig.read_bytes - before, needed);
    let found = Vec::from_iter(rig.outputs.iter().filter_map(|output| match output {
        Output::Found { request, result } => Some((*request, result.ok().flatten())),
        _ => None,
    }));
    assert_eq!(found.len(), 21);
    assert!(found.contains(&(5, Some(Offset(last - 1000)))));
}

/// A search skips segments known to hold only earlier times. It learns a segment's times once.
#[test]
fn a_search_by_time_reads_one_segment_once_all_are_known() {
    let mut rig = cold();
    let last = 1000 + BLOCKS as u64 - 1;
    let before = rig.read_bytes;
    assert_eq!(find(&mut rig, last), Some(Offset(last - 1000)));
    let all = rig.read_bytes - before;
    let before = rig.read_bytes;
    assert_eq!(find(&mut rig, last), Some(Offset(last - 1000)));
    let again = rig.read_bytes - before;
    assert!(
        again <= 2 * 128 * 4096 && again < all,
        "{again} bytes after {all}"
    );
    for number in [0_u64, 1, 126, 127, 128, 300, 599] {
        assert_eq!(
            find(&mut rig, 1000 + number),
            Some(Offset(number)),
            "{number}"
        );
    }
    assert_eq!(find(&mut rig, 0), Some(Offset(0)));
    let before = rig.read_bytes;
    assert_eq!(find(&mut rig, last + 1), None);
    assert_eq!(rig.read_bytes, before, "nothing is that late");
    // A record with a late time is found even if a record with an early time follows it.
    rig.append_at(b"late", 1_000_000).expect("room");
    rig.run();
    rig.append_at(b"early", 1).expect("room");
    rig.run();
    assert_eq!(find(&mut rig, 2000), Some(Offset(BLOCKS as u64)));
}

/// The log keeps working if the buffer pool is smaller than its cache of recent blocks.
#[test]
fn recent_blocks_are_given_back_when_memory_is_short() {
    let mut rig = Rig::created(config());
    rig.pool.limit = Some(8);
    for number in 0..60_usize {
        let mut value = number.to_le_bytes().to_vec();
        value.resize(15_000, 1);
        let mut tries = 0;
        while let Err(refusal) = rig.append(&value) {
            assert_eq!(refusal, AppendRefusal::Full);
            tries += 1;
            assert!(tries < 4, "appends go on");
            rig.run();
        }
        rig.run();
    }
    assert_eq!(rig.log.durable_end(), BlockNo(60));
    assert_eq!(rig.values().len(), 60, "and loads find memory too");
    let out = rig.pool.out();
    rig.log.relieve(usize::MAX);
    rig.drain();
    assert!(
        rig.pool.out() < out,
        "what others need is given back on demand"
    );
}

/// The last block's CRC is needed to check that the leader's next blocks chain to it.
#[test]
fn a_truncation_below_the_scan_learns_the_crc_of_the_last_block() {
    let mut rig = cold();
    let own = rig.load(From::Block(BlockNo(40)), 1).expect("held");
    rig.log.save(|saved| saved.high_watermark = BlockNo(0));
    rig.run();
    let mut rig = rig.restart();
    rig.log.truncate(BlockNo(40));
    rig.run();
    assert_eq!(rig.log.log_end(), BlockNo(40));
    assert_eq!(rig.log.crc_of(BlockNo(39)), Some(own[0].0.prev_header_crc));
}

/// Blocks 0 to 3 are of epoch 1, 4 to 8 are skipped, and block 9 is of epoch 3.
fn skipped() -> Index {
    let mut index = Index::new(LogStart::default());
    for block in 0..4 {
        index.push(&header(1, block), BlockNo(0), 0);
    }
    index.skip_to(BlockNo(0), tail(3, 9));
    index.push(&header(3, 9), BlockNo(9), 0);
    index
}

/// A reader's last record lies in a damaged range that contains an epoch change. The record's epoch
/// is unknown until the repair. So the reader must be told to wait, not that the record was
/// truncated.
#[test]
fn a_reader_within_damage_is_not_told_that_it_parted() {
    let mut index = skipped();
    let common = |index: &Index, epoch, offset| {
        let end = Offset(90);
        index.common(Epoch(epoch), Offset(offset), end)
    };
    for epoch in 1..=3 {
        assert_eq!(common(&index, epoch, 60), Common::Behind, "{epoch}");
    }
    assert_eq!(common(&index, 4, 60), Common::Behind, "of a later epoch");
    // Records before the damage still have a known epoch.
    for offset in [1, 20, 40] {
        assert_eq!(common(&index, 1, offset), Common::Same, "{offset}");
    }
    assert_eq!(common(&index, 1, 41), Common::Behind);
    index.learn(&header(1, 4));
    index.learn(&header(2, 5));
    for block in 6..9 {
        index.learn(&header(2, block));
    }
    assert_eq!(common(&index, 2, 60), Common::Same);
    let parted = Common::Parted(Offset(50), Epoch(1));
    assert_eq!(common(&index, 1, 60), parted);
    assert_eq!(common(&index, 1, 50), Common::Same);
}

/// Epochs count from 1, so damage hides no epoch change if the first known epoch is 1.
#[test]
fn the_first_epoch_hides_no_other() {
    let mut index = Index::new(LogStart::default());
    index.skip_to(BlockNo(0), tail(1, 9));
    let common = index.common(Epoch(1), Offset(61), Offset(90));
    assert_eq!(common, Common::Same);
}

/// Damaged blocks at the log start have a known epoch if the same epoch precedes and follows them.
#[test]
fn damage_at_the_start_is_of_the_epoch_before() {
    let mut index = Index::new(LogStart {
        block: BlockNo(5),
        offset: Offset(50),
        prev_epoch: Epoch(2),
        prev_crc: 0,
    });
    index.skip_to(BlockNo(5), tail(2, 7));
    index.push(&header(2, 7), BlockNo(7), 0);
    assert_eq!(index.epoch_of(BlockNo(5)), Some(Epoch(2)));
    let common = index.common(Epoch(2), Offset(53), Offset(90));
    assert_eq!(common, Common::Same);
}

/// A block read inside a damaged range reveals its epoch. Truncated damage hides no later block.
#[test]
fn what_is_read_within_damage_is_known() {
    let mut index = skipped();
    let epochs = |index: &Index| -> Vec<u32> {
        let blocks = (3..10).map(|block| index.epoch_of(BlockNo(block)));
        blocks
            .map(|epoch| epoch.map_or(0, |epoch| epoch.0))
            .collect()
    };
    assert_eq!(epochs(&index), [1, 0, 0, 0, 0, 3, 3]);
    index.learn(&header(1, 4));
    index.learn(&header(2, 5));
    assert_eq!(epochs(&index), [1, 1, 2, 0, 0, 3, 3]);
    let mut repaired = index.clone();
    repaired.learn(&header(3, 6));
    assert_eq!(epochs(&repaired), [1, 1, 2, 3, 3, 3, 3]);
    index.truncate(tail(2, 6));
    index.push(&header(4, 6), BlockNo(0), 0);
    index.skip_to(BlockNo(0), tail(4, 12));
    assert_eq!(epochs(&index), [1, 1, 2, 4, 4, 4, 4]);
}

/// An epoch starts in one damaged segment, and the next segment is damaged from its start.
#[test]
fn damage_next_to_damage_is_no_older_epoch() {
    let mut index = Index::new(LogStart::default());
    index.push(&header(1, 0), BlockNo(0), 0);
    index.skip_to(BlockNo(0), tail(2, 9));
    index.skip_to(BlockNo(9), tail(2, 11));
    index.push(&header(2, 11), BlockNo(11), 0);
    for block in 1..11 {
        let known = (block >= 8).then_some(Epoch(2));
        assert_eq!(index.epoch_of(BlockNo(block)), known, "{block}");
    }
}

/// A block of ten records.
fn header(epoch: u32, block: u64) -> BlockHeader {
    BlockHeader {
        epoch: Epoch(epoch),
        block: BlockNo(block),
        base_offset: Offset(10 * block),
        end_offset: Offset(10 * block + 10),
        ..BlockHeader::default()
    }
}

/// The tail of a log of `next` blocks of ten records each.
fn tail(epoch: u32, next: u64) -> Tail {
    Tail {
        next: BlockNo(next),
        end_offset: Offset(10 * next),
        epoch: Epoch(epoch),
        crc: 0,
        tick: Tick(0),
    }
}
