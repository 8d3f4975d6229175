//! Trimmed files that come back without being zeroed: their leftovers never count, and never stay.

use super::images::{Examiner, Tally, read_all};
use super::maker::{self, LOG};
use super::rig::Rig;
use super::scenarios::{START, small};
use crate::parts::content::is_zero;
use crate::parts::disk::Disk;
use crate::parts::disk_crash::Outcome;
use crate::parts::rng::Rng;
use millrace::limits::{BLOCK_HEADER, DISK_ALIGNMENT};
use millrace::types::{BlockNo, Epoch};
use millrace::wal::op::FileName;
use millrace::wire::block::{self, BlockHeader};
use millrace::wire::{batch, checkpoint};

/// A body that makes a block of four pages, and one that makes a block of one.
const LARGE: usize = 14_000;
const SMALL: usize = 100;

/// Commits all blocks, and trims all but the last few.
fn keep_little(rig: &mut Rig) {
    let end = rig.model.end();
    rig.commit(end);
    rig.trim(end.saturating_sub(3));
    rig.settle();
}

fn append(rig: &mut Rig, body_len: usize) {
    assert!(rig.append(rig.log.last_epoch(), body_len));
    rig.settle();
}

pub fn restart(rig: &Rig, disk: Disk) -> Rig {
    let now = START.plus_us(1_000_000_000);
    let mut again = Rig::start(&rig.config, disk, rig.model.clone(), now, 1);
    again.boot();
    again
}

/// For each segment, whether anything but zeros follows its last block.
fn leftovers(disk: &Disk) -> Vec<bool> {
    let segments = disk.segments().map(|(mut next, pages)| {
        let (mut page, count) = (1, pages.len() as usize / DISK_ALIGNMENT);
        while page < count
            && let Ok(header) = block::read_header(pages.page(page))
            && header.block == next
        {
            (page, next) = (page + header.padded_len() / DISK_ALIGNMENT, next.next());
        }
        (page..count).any(|page| !is_zero(pages.page(page)))
    });
    segments.collect()
}

fn is_announced(disk: &Disk) -> bool {
    let pages = disk.content(FileName::Checkpoint).unwrap();
    checkpoint::read(pages.page(0)).unwrap().has_leftovers
}

/// Fails with a line that `scripts/mutants` takes for a checker's verdict.
#[track_caller]
pub fn require(holds: bool, verdict: &str) {
    assert!(holds, "\nverdict: {verdict}");
}

/// A log of large blocks that has reused several files.
fn reusing(seed: u64) -> Rig {
    let mut rig = small(seed);
    for _ in 0..30 {
        append(&mut rig, LARGE);
        keep_little(&mut rig);
    }
    assert!(rig.disk.reuses() >= 5);
    rig
}

#[test]
fn no_crash_keeps_leftovers_or_takes_them_for_blocks() {
    let mut rig = reusing(1);
    let mut examiner = Examiner {
        tally: Tally::default(),
        torn_per_point: 1,
        tears_everywhere: true,
        run: "reuse".to_string(),
    };
    let (mut rng, mut seen) = (Rng::new(2), 0);
    for _ in 0..25 {
        let body_len = *rng.pick(&[SMALL, 5_000, LARGE]);
        assert!(rig.append(rig.log.last_epoch(), body_len));
        rig.log.seal_if_due(rig.now, &mut rig.buffers);
        rig.pump();
        while rig.disk.in_flight().len() > 0 {
            examiner.freeze(&mut rig);
            let again = restart(&rig, rig.disk.crash(&mut rng));
            assert!(!leftovers(&again.disk).contains(&true) && !is_announced(&again.disk));
            rig.complete_one();
        }
        keep_little(&mut rig);
        let mut sealed = leftovers(&rig.disk);
        let has_any = sealed.pop().unwrap();
        assert!(!sealed.contains(&true), "a sealed segment has leftovers");
        assert!(is_announced(&rig.disk));
        seen += u32::from(has_any);
        let again = restart(&rig, rig.disk.kill(&mut rng));
        assert_eq!(again.recovered.unwrap().torn, None, "nothing was in flight");
    }
    assert!(seen > 10);
    rig.stop();
    rig.drain();
    assert!(!leftovers(&rig.disk).contains(&true) && !is_announced(&rig.disk));
}

/// Small blocks fill a file to its end, and large ones do not.
#[test]
fn a_sealed_segment_has_no_leftovers() {
    let mut rig = small(2);
    for body_len in [[SMALL; 80], [LARGE; 80]].concat() {
        append(&mut rig, body_len);
        let mut sealed = leftovers(&rig.disk).into_iter().rev().skip(1);
        require(
            sealed.all(|has_any| !has_any),
            "bytes_differ a sealed segment has leftovers",
        );
        keep_little(&mut rig);
    }
    assert!(rig.disk.reuses() >= 5);
}

#[test]
fn a_record_that_looks_like_a_later_block_is_never_left_over() {
    let forged = BlockHeader {
        log: LOG,
        epoch: Epoch(1_000),
        block: BlockNo(1 << 30),
        used_len: 1_000,
        batch_count: 1,
        ..BlockHeader::default()
    };
    let mut rig = small(3);
    for _ in 0..30 {
        let (mut bytes, half) = maker::client_batch(&mut rig.rng, LARGE);
        block::write_header(&mut bytes[2 * DISK_ALIGNMENT - BLOCK_HEADER..], &forged);
        batch::write_client_half(&mut bytes, &half);
        assert!(rig.append_batch(rig.log.last_epoch(), bytes, half));
        rig.settle();
        keep_little(&mut rig);
    }
    for _ in 0..20 {
        append(&mut rig, SMALL);
        let mut again = restart(&rig, rig.disk.kill(&mut Rng::new(4)));
        let recovered = again.recovered.clone().unwrap();
        require(
            recovered.torn.is_none() && recovered.damage.is_empty(),
            "leftover_counted a record was taken for a torn or damaged block",
        );
        read_all(&mut again);
    }
}

#[test]
fn a_leftover_header_hides_no_block_of_a_torn_tail() {
    let (mut rig, mut tried) = (reusing(5), 0);
    for _ in 0..12 {
        let epoch = rig.log.last_epoch();
        rig.write_run(epoch, &[SMALL]);
        rig.write_run(epoch, &[SMALL]);
        // Otherwise the blocks begin a new segment.
        if rig.disk.in_flight().len() == 2 {
            let outcomes = [Outcome::Not, Outcome::Whole];
            let again = restart(&rig, rig.disk.crash_with(&outcomes, &mut Rng::new(6)));
            require(
                again.recovered.unwrap().torn.is_some(),
                "leftover_counted a leftover hides a block of a torn tail",
            );
            tried += 1;
        }
        rig.drain();
    }
    assert!(tried >= 6);
}
