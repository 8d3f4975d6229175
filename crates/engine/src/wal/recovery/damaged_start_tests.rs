//! Tests recovery of replicated logs that are damaged in several places, and the detection of
//! writes that may have been lost.

use crate::wal::rig::{Rig, config};
use crate::wal::scrub::tests::{blocks_of, log_of, repair, same_blocks, scrub, shared};
use crate::wal::{Output, State};
use millrace_wire::block;
use millrace_wire::body::ReplicaHistory;
use millrace_wire::limits::SEGMENT_HEADER;
use millrace_wire::types::BlockNo;

/// If recovery finds more damage than a checkpoint can list, the log closes without a panic.
#[test]
fn too_much_damage_closes_the_log() {
    let mut rig = log_of(600);
    rig.stop();
    for base in &rig.disk.segments()[..65] {
        rig.segment(*base)[SEGMENT_HEADER + 20] ^= 1;
    }
    let rig = Rig::recovered(shared(), rig.disk);
    assert_eq!(rig.log.state(), State::Failed);
    let said = rig.outputs.iter().find_map(|output| match output {
        Output::Failed(text) => Some(text.clone()),
        _ => None,
    });
    assert!(said.expect("it says why").contains("more than 64 ranges"));
}

/// Recovery drops the newest segment, so the log ends in a segment that was trusted without a scan.
/// The next block must follow that segment's last block, not overwrite its first blocks. This
/// matters because a new leader may not start a segment at the same block.
#[test]
fn a_log_that_ends_before_its_newest_segment_goes_on_behind_the_one_before() {
    let mut rig = log_of(14);
    rig.stop();
    let sound = rig.disk.clone();
    let all = blocks_of(&sound);
    let base = *sound.segments().last().expect("several");
    rig.segment(base)[SEGMENT_HEADER + 20] ^= 3;
    let mut rig = Rig::recovered(shared(), rig.disk);
    assert_eq!(rig.report().log_end, BlockNo(base));
    let (.., mut header, mut bytes) = all[&base].clone();
    header.first_in_segment = false;
    header.epoch.0 += 1;
    header.header_crc = block::write_header(&mut bytes, &header);
    rig.write_run(&[(header, bytes)]);
    rig.run();
    assert_eq!(rig.log.durable_end(), BlockNo(base + 1));
    let mine = blocks_of(&rig.disk);
    for number in 0..base {
        assert!(mine.get(&number) == all.get(&number), "block {number}");
    }
    assert_eq!(mine[&base].2.epoch, header.epoch);
}

/// A segment loses its first pages: the header and several blocks. Recovery reads the previous
/// segment to learn where the chain continues.
#[test]
fn a_segment_whose_first_pages_are_gone_is_repaired() {
    const BLOCKS: u64 = 40;
    let mut rig = log_of(BLOCKS as usize);
    rig.stop();
    let sound = rig.disk.clone();
    let bases = sound.segments();
    assert!(bases.len() > 4);
    for (at, base) in bases.iter().enumerate().skip(1) {
        for fill in [0, 0xFF] {
            let mut disk = sound.clone();
            disk.segment(*base)[..3 * 4096].fill(fill);
            let mut rig = Rig::recovered(shared(), disk);
            assert_eq!(rig.log.state(), State::Open, "{:?}", rig.outputs);
            let history = if at + 1 == bases.len() {
                ReplicaHistory::Lost
            } else {
                ReplicaHistory::Whole
            };
            assert_eq!(rig.report().history, history, "segment {base}");
            for (number, (.., header, bytes)) in &blocks_of(&sound) {
                if *number >= rig.log.log_end().0 {
                    rig.write_run(&[(*header, bytes.clone())]);
                    rig.run();
                }
            }
            rig.log.note_committed(BlockNo(BLOCKS));
            scrub(&mut rig);
            repair(&mut rig, &sound);
            assert!(rig.log.faulty().is_empty());
            same_blocks(&rig, &sound);
            assert_eq!(scrub(&mut rig).found, 0);
            assert!(rig.segment(*base)[..4096] == sound.clone().segment(*base)[..4096]);
        }
    }
}

/// Damage extends from the end of one file into the newest file. The recovered log ends before the
/// damage.
#[test]
fn damage_over_the_start_of_the_newest_segment_is_missed() {
    let mut rig = log_of(40);
    rig.stop();
    let sound = rig.disk.clone();
    let bases = sound.segments();
    let [.., before, last] = bases[..] else {
        panic!("several segments");
    };
    let all = blocks_of(&sound);
    let (_, at, ..) = all[&(last - 1)];
    rig.segment(before)[at..].fill(0xFF);
    rig.segment(last).fill(0xFF);
    let mut rig = Rig::recovered(shared(), rig.disk);
    assert_eq!(rig.log.state(), State::Open, "{:?}", rig.outputs);
    let report = rig.report();
    let found = (report.history, report.log_end);
    assert_eq!(found, (ReplicaHistory::Lost, BlockNo(last - 1)));
    for number in last - 1..40 {
        let (.., header, bytes) = &all[&number];
        rig.write_run(&[(*header, bytes.clone())]);
        rig.run();
    }
    assert!(rig.log.faulty().is_empty());
    same_blocks(&rig, &sound);
}

/// A file that ends in the middle of a block is extended with blocks from other members.
#[test]
fn a_file_that_was_cut_short_within_a_block_is_repaired() {
    let mut rig = log_of(40);
    rig.stop();
    let sound = rig.disk.clone();
    let base = sound.segments()[1];
    let all = blocks_of(&sound);
    let within = all.values().filter(|(of, ..)| *of == base);
    let (_, at, header, _) = within
        .filter(|(.., bytes)| bytes.len() > 4096)
        .nth(1)
        .expect("one of two pages")
        .clone();
    rig.segment(base).truncate(at + 4196);
    let mut rig = Rig::recovered(shared(), rig.disk);
    assert_eq!(rig.log.state(), State::Open, "{:?}", rig.outputs);
    rig.log.note_committed(BlockNo(40));
    scrub(&mut rig);
    let wanted = rig.log.wanted().next().expect("it is missed");
    assert_eq!(wanted.from, header.block);
    repair(&mut rig, &sound);
    assert!(rig.log.faulty().is_empty());
    same_blocks(&rig, &sound);
}

/// Blocks written while `writes_survive` was off may be lost, even if the setting is on at the next
/// start.
#[test]
fn a_changed_setting_does_not_bring_lost_writes_back() {
    let mut volatile = config();
    volatile.writes_survive = false;
    let mut rig = Rig::created(volatile.clone());
    rig.append_durably(b"x");
    let crashed = rig.disk.clone();
    let mut durable = config();
    durable.boot_id = [2; 16];
    let rig = Rig::recovered(durable.clone(), crashed);
    assert_eq!(rig.report().history, ReplicaHistory::Lost);
    // From then on the new setting counts.
    assert!(!rig.log.checkpoint().volatile);
}

/// The last sealed segment is damaged. Recovery must not skip it if its last blocks may never have
/// been written, or if no good block follows it.
#[test]
fn a_damaged_segment_is_skipped_only_between_durable_blocks() {
    for (unsaved, next_is_good, skips) in [(0, true, true), (1, true, false), (0, false, false)] {
        let mut rig = log_of(14);
        let [.., before, last] = rig.disk.segments()[..] else {
            panic!("several segments");
        };
        let durable = BlockNo(last - unsaved);
        rig.log
            .save(|saved| (saved.scan_from, saved.high_watermark) = (durable, durable));
        rig.run();
        let (_, at, ..) = blocks_of(&rig.disk)[&(before + 1)];
        rig.segment(before)[at + 20] ^= 3;
        if !next_is_good {
            rig.segment(last)[SEGMENT_HEADER..].fill(0);
        }
        let report = rig.restart().report();
        let expected = if skips {
            (14, ReplicaHistory::Whole)
        } else {
            (before + 1, ReplicaHistory::Lost)
        };
        assert_eq!((report.log_end.0, report.history), expected);
    }
}
