//! Which fetched blocks a repair accepts, and how a truncation behaves beside damage.

use crate::buffers::Buffers;
use crate::wal::rig::{Disk, Random, Rig, config};
use crate::wal::{Config, RepairRefusal, State};
use millrace_wire::block::{self, BlockHeader};
use millrace_wire::body::ReplicaHistory;
use millrace_wire::checkpoint::LogStart;
use millrace_wire::limits::SEGMENT_HEADER;
use millrace_wire::types::{BlockNo, Epoch, Offset};
use std::ops::Range;

const BLOCKS: u64 = 40;
const COMMITTED: BlockNo = BlockNo(2);
/// A sender's high watermark that marks all its blocks as committed.
const ALL: BlockNo = BlockNo(u64::MAX);

fn shared() -> Config {
    Config {
        repairs: true,
        ..config()
    }
}

/// A log whose first two blocks are committed, cleanly stopped.
fn stopped() -> Disk {
    let mut rig = Rig::created(shared());
    for number in 0..BLOCKS {
        rig.append_durably(&[number as u8 + 1; 3000]);
    }
    rig.log.note_committed(COMMITTED);
    rig.stop();
    rig.disk
}

/// Position and header of each block of the first segment.
fn first_segment(disk: &Disk) -> Vec<(usize, BlockHeader)> {
    let mut disk = disk.clone();
    let bytes = disk.segment(0).clone();
    let mut at = SEGMENT_HEADER;
    let mut found = Vec::new();
    while let Some(header) = bytes
        .get(at..)
        .and_then(|rest| block::read_header(rest).ok())
    {
        found.push((at, header));
        at += header.padded_len();
    }
    found
}

/// The same log with these blocks of its first segment damaged, started again.
fn damaged(sound: &Disk, blocks: &[u64]) -> Rig {
    let mut disk = sound.clone();
    for block in blocks {
        let (at, _) = first_segment(sound)[*block as usize];
        disk.segment(0)[at + 8] ^= 1;
    }
    let rig = Rig::recovered(shared(), disk);
    assert_eq!(rig.log.log_end(), BlockNo(BLOCKS));
    assert_eq!(rig.log.committed_end(), COMMITTED);
    rig
}

/// The log drops no blocks while damage is only suspected or not located exactly. It reads the
/// segment first.
#[test]
fn what_was_not_looked_at_is_not_given_up() {
    let sound = stopped();
    for blocks in [&[][..], &[4], &[1], &[1, 4]] {
        let mut rig = damaged(&sound, blocks);
        rig.log.suspect(BlockNo(1));
        rig.log.suspect(BlockNo(3));

        assert_eq!(rig.log.damaged_from(), None);
        rig.run();
        if blocks == [1, 4] {
            // The walk finds the second block once the first is repaired.
            assert_eq!(rig.log.damaged_from(), None);
            repair(&mut rig, &sound, 1..2);
        }
        let first = blocks.iter().find(|block| **block >= COMMITTED.0);
        let first = first.map(|block| BlockNo(*block));
        assert_eq!(rig.log.damaged_from(), first, "{blocks:?}");
        assert_eq!(rig.log.sound_end(), first.unwrap_or(BlockNo(BLOCKS)));
    }
}

/// Gives the log the blocks that it wants first.
fn repair(rig: &mut Rig, sound: &Disk, blocks: Range<usize>) {
    let wanted = rig.log.wanted().next().expect("it asks for them");
    assert_eq!(wanted.from, BlockNo(blocks.start as u64));
    let all = first_segment(sound);
    let mut disk = sound.clone();
    let bytes = disk.segment(0)[all[blocks.start].0..all[blocks.end].0].to_vec();
    let headers: Vec<BlockHeader> = all[blocks].iter().map(|(_, header)| *header).collect();
    let buffer = rig.pool.take(bytes.len()).expect("no limit");
    rig.pool.bytes_mut(buffer)[..bytes.len()].copy_from_slice(&bytes);
    rig.log.repair(buffer, &headers, ALL).expect("they chain");
    rig.run();
}

const SAME: (u64, u32) = (0, 0);
const OTHER_BYTES: (u64, u32) = (1, 0);
const NEXT_EPOCH: (u64, u32) = (0, 1);

/// Offers blocks from `sound` as a repair, optionally with a later time or epoch. Returns the
/// reason if the log refuses them.
fn refused(
    rig: &mut Rig,
    sound: &Disk,
    blocks: &[(usize, (u64, u32))],
    vouched: BlockNo,
) -> Option<RepairRefusal> {
    let all = first_segment(sound);
    let mut bytes = Vec::new();
    let mut headers: Vec<BlockHeader> = Vec::new();
    for (block, (later, epochs)) in blocks {
        let (at, mut header) = all[*block];
        let mut one = sound.clone().segment(0)[at..at + header.padded_len()].to_vec();
        header.max_timestamp += later;
        header.epoch.0 += epochs;
        if let Some(last) = headers.last() {
            header.prev_header_crc = last.header_crc;
        }
        header.header_crc = block::write_header(&mut one, &header);
        bytes.extend(one);
        headers.push(header);
    }
    let buffer = rig.pool.take(bytes.len()).expect("no limit");
    rig.pool.bytes_mut(buffer)[..bytes.len()].copy_from_slice(&bytes);
    let result = rig.log.repair(buffer, &headers, vouched);
    rig.run();
    result.err()
}

/// A repair must not replace committed blocks with stale blocks that a former leader left on a
/// member. The chain check is not enough: stale blocks also continue the intact block before the
/// damage.
#[test]
fn what_is_committed_is_not_taken_from_a_stale_member() {
    let sound = stopped();
    let mut rig = damaged(&sound, &[1, 2, 3]);
    rig.log.note_committed(BlockNo(BLOCKS));
    rig.log.suspect(BlockNo(1));
    rig.run();
    assert_eq!(rig.log.wanted().next().expect("it asks").from, BlockNo(1));
    let stale = [(1, NEXT_EPOCH), (2, NEXT_EPOCH)];
    for vouched in [BlockNo(0), BlockNo(1)] {
        let why = refused(&mut rig, &sound, &stale, vouched);
        assert_eq!(why, Some(RepairRefusal::Unproven), "below {vouched}");
    }
    // A member whose log reaches that far sends some of the correct blocks.
    assert_eq!(refused(&mut rig, &sound, &[(1, SAME)], BlockNo(2)), None);
    let rest = [(2, SAME), (3, SAME)];
    assert_eq!(refused(&mut rig, &sound, &rest, BlockNo(0)), None);
    assert!(rig.log.faulty().is_empty());
}

/// A repair accepts blocks that are not known to be committed only with proof that they match. It
/// distinguishes a log that continues in another epoch from different bytes in the same epoch.
#[test]
fn what_is_not_committed_is_proven_from_both_sides() {
    let sound = stopped();
    let refused = |rig: &mut Rig, blocks: &[(usize, (u64, u32))]| refused(rig, &sound, blocks, ALL);
    let mut rig = damaged(&sound, &[1, 2, 3, 4]);
    rig.log.suspect(BlockNo(1));
    rig.run();
    // Block 1 is committed, so it is accepted whatever follows it.
    let others = [(1, SAME), (2, NEXT_EPOCH), (3, NEXT_EPOCH), (4, NEXT_EPOCH)];
    assert_eq!(refused(&mut rig, &others), None);
    assert_eq!(rig.log.wanted().next().expect("more").from, BlockNo(2));
    for end in [3, 4] {
        assert_eq!(
            refused(&mut rig, &others[1..end]),
            Some(RepairRefusal::Unproven)
        );
    }
    let bytes = [(2, OTHER_BYTES), (3, SAME), (4, SAME)];
    assert_eq!(refused(&mut rig, &bytes), Some(RepairRefusal::Differs));
    // Accepted: block 2 has the same epoch as the intact blocks after the damage.
    assert_eq!(refused(&mut rig, &[(2, SAME)]), None);
    assert_eq!(rig.log.wanted().next().expect("more").from, BlockNo(3));
    assert_eq!(refused(&mut rig, &[(3, SAME), (4, SAME)]), None);
    assert!(rig.log.faulty().is_empty());
    rig.log.note_committed(BlockNo(BLOCKS));
    assert_eq!(rig.log.sound_end(), BlockNo(BLOCKS));
}

/// A log whose truncation at 4 met damage at 3, and changed nothing.
fn cut_within_damage(sound: &Disk) -> Rig {
    let mut rig = damaged(sound, &[3, 4]);
    let before = rig.segment(0).clone();
    rig.log.truncate(BlockNo(4));
    rig.run();
    assert_eq!(rig.log.damaged_from(), Some(BlockNo(3)));
    assert!(!rig.log.is_truncating() && !rig.log.can_truncate(BlockNo(4)));
    assert!(*rig.segment(0) == before);
    assert_eq!(rig.log.log_end(), BlockNo(BLOCKS));
    rig
}

#[test]
fn a_truncation_after_damage_needs_the_repair_first() {
    let sound = stopped();
    let mut rig = cut_within_damage(&sound);
    repair(&mut rig, &sound, 3..5);
    rig.log.truncate(BlockNo(4));
    rig.run();
    assert_eq!(rig.log.log_end(), BlockNo(4));
    assert!(rig.log.faulty().is_empty());
    rig.stop();
    let again = Rig::recovered(shared(), rig.disk);
    assert_eq!(again.log.log_end(), BlockNo(4));
}

/// The leader's blocks differ from this log's from the truncation point on. The damaged blocks
/// before that point are still repaired from that leader.
#[test]
fn a_cut_within_damage_takes_what_its_leader_has_before_it() {
    let sound = stopped();
    let mut rig = cut_within_damage(&sound);
    let theirs = [(3, SAME), (4, NEXT_EPOCH)];
    assert_eq!(refused(&mut rig, &sound, &theirs, ALL), None);
    rig.log.truncate(BlockNo(4));
    rig.run();
    assert_eq!(rig.log.log_end(), BlockNo(4));
    assert!(rig.log.faulty().is_empty());
}

/// A pass that pauses in another segment does not delay a repair.
#[test]
fn a_cut_does_not_wait_for_a_scrub_that_rests() {
    let sound = stopped();
    let mut disk = sound.clone();
    let base = disk.segments()[1];
    let (damaged, at) = (base + 1, SEGMENT_HEADER + 4096);
    disk.segment(base)[at + 8] ^= 1;
    let config = Config {
        scrub_bytes_per_s: 1,
        ..shared()
    };
    let mut rig = Rig::recovered(config, disk);
    assert_eq!(rig.log.log_end(), BlockNo(BLOCKS));
    rig.log.note_committed(BlockNo(base));
    rig.log.scrub(rig.now);
    rig.run();
    rig.log.suspect(BlockNo(damaged));
    rig.log.truncate(BlockNo(damaged + 1));
    rig.run();
    let wanted = rig.log.wanted().next().expect("it is looked at");
    assert_eq!(wanted.from, BlockNo(damaged));
}

/// A log that cannot truncate at 4, and is reset to `block` instead.
fn reset_beside_damage(sound: &Disk, block: u64) -> (Rig, LogStart) {
    let mut rig = cut_within_damage(sound);

    rig.log.note_committed(BlockNo(4));
    let start = LogStart {
        block: BlockNo(block),
        offset: Offset(block),
        prev_epoch: Epoch(9),
        prev_crc: 77,
    };
    rig.log.reset(start);

    (rig, start)
}

/// New log starts: at the truncation point, among the truncated blocks, and after all blocks.
const STARTS: [u64; 3] = [4, 20, BLOCKS + 5];

/// The leader has trimmed the blocks that the repair needs.
#[test]
fn a_reset_needs_no_repair() {
    let sound = stopped();
    for block in STARTS {
        let (mut rig, start) = reset_beside_damage(&sound, block);
        rig.run();
        assert!(!rig.log.is_truncating());
        assert_eq!(
            (rig.log.log_start(), rig.log.log_end()),
            (start, start.block)
        );
        assert!(rig.log.faulty().is_empty() && rig.disk.segments().is_empty());
        rig.stop();
        let again = Rig::recovered(shared(), rig.disk);
        assert_eq!(again.log.log_start(), start);
    }
}

/// A crash leaves either the old log, possibly shortened, or the new log. A log that lost a
/// committed block reports its history as lost.
#[test]
fn a_crash_during_the_reset_of_a_damaged_log_boots() {
    let sound = stopped();
    for seed in 0..150 {
        let mut random = Random(seed);
        let block = STARTS[random.below(STARTS.len())];
        let (mut rig, start) = reset_beside_damage(&sound, block);
        rig.drain();
        for _ in 0..random.below(120) {
            if rig.pending.is_empty() {
                break;
            }
            let at = random.below(rig.pending.len());
            rig.complete(at);
        }
        let mut rig = rig.crash(&mut random);
        rig.run();
        let found = rig.report();
        let anew = found.log_start == start && found.log_end == start.block;
        let whole = found.log_end >= BlockNo(4) || found.history == ReplicaHistory::Lost;
        let before = found.log_start.block == BlockNo(0) && whole;
        assert!(anew || before, "seed {seed}: {found:?}");
    }
}

#[test]
fn a_stop_does_not_wait_for_a_repair() {
    let sound = stopped();
    let mut rig = cut_within_damage(&sound);
    rig.stop();
    assert_eq!(rig.log.state(), State::Stopped);
    assert_eq!(rig.log.damaged_from(), None, "nothing is given up");
    let again = Rig::recovered(shared(), rig.disk);
    assert_eq!(again.log.log_end(), BlockNo(BLOCKS), "nothing went");
}

/// The fetched blocks reach past the damage, and the sound blocks are not written again.
#[test]
fn a_repair_writes_only_damaged_blocks() {
    let sound = stopped();
    let mut rig = damaged(&sound, &[3, 4]);
    rig.log.suspect(BlockNo(3));
    rig.run();
    rig.writes.clear();
    repair(&mut rig, &sound, 3..8);
    let blocks = rig.writes.iter().filter(|(file, ..)| file.0 > 0);
    let written: Vec<_> = blocks.map(|(_, at, len)| (*at, *len)).collect();
    assert_eq!(written, [(4 * 4096, 2 * 4096)]);
}

#[test]
fn a_repair_that_the_device_loses_closes_the_log() {
    let mut sound = stopped();
    let mut rig = damaged(&sound, &[3]);
    rig.log.suspect(BlockNo(3));
    rig.run();
    let (at, header) = first_segment(&sound)[3];
    let buffer = rig.pool.take(4096).expect("no limit");
    rig.pool
        .bytes_mut(buffer)
        .copy_from_slice(&sound.segment(0)[at..at + 4096]);
    rig.log
        .repair(buffer, &[header], ALL)
        .expect("it is proven");
    rig.drain();
    rig.complete_with(0, Ok(4096));
    rig.run();
    assert_eq!((rig.log.state(), rig.pool.out()), (State::Failed, 0));
}
