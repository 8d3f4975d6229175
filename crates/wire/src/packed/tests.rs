//! A packed file reads as its padded original, and damage costs only the blocks that it strikes.

use super::*;
use crate::batch::{self, ClientHalf, Kind, LeaderHalf};
use crate::block::{self, BatchesCrc, BlockHeader};
use crate::golden;
use crate::segment::{self, SegmentHeader};
use crate::types::{BlockNo, Epoch, LogId, Offset, Tick};
use core::ops::Range;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

pub(super) struct Sample {
    pub(super) padded: Vec<u8>,
    pub(super) next: SegmentHeader,
    /// The bytes of each block in the padded file, and in the packed one.
    pub(super) blocks: Vec<(Range<usize>, Range<usize>)>,
}

impl Sample {
    pub(super) fn of(body_lens: &[usize]) -> Sample {
        let bodies = body_lens.iter().map(|len| vec![*len as u8; *len]);
        Sample::with(&Vec::from_iter(bodies))
    }

    pub(super) fn with(bodies: &[Vec<u8>]) -> Sample {
        let (mut file, mut next, mut blocks) =
            (vec![0; 4096], SegmentHeader::default(), Vec::new());
        segment::write(&mut file, &next);
        let mut packed_at = 4096;
        for body in bodies {
            let (mut bytes, len) = ([&[0; 256], &body[..]].concat(), body.len());
            let half = ClientHalf {
                stored_len: len as u32,
                raw_len: len as u32,
                ..ClientHalf::default()
            };
            batch::write_client_half(&mut bytes[128..], &half);
            let leader = LeaderHalf {
                kind: Kind::Local,
                log: LogId::default(),
                base_offset: Offset(0),
                tick: Tick(1),
                txn_id: 0,
                origin_epoch: Epoch(1),
            };
            let mut crc = BatchesCrc::default();
            crc.add(batch::write_leader_half(&mut bytes[128..], &leader));
            let header = BlockHeader {
                epoch: Epoch(1),
                block: next.base_block,
                prev_header_crc: next.prev_crc,
                batches_crc: crc.finish(),
                used_len: bytes.len() as u32,
                batch_count: 1,
                last_tick: Tick(1),
                ..BlockHeader::default()
            };
            next.prev_crc = block::write_header(&mut bytes, &header);
            next.base_block = header.block.next();
            blocks.push((
                file.len()..file.len() + header.padded_len(),
                packed_at..packed_at + bytes.len(),
            ));
            packed_at += bytes.len();
            file.extend(bytes);
            file.resize(padded(file.len()), 0);
        }
        Sample {
            padded: file,
            next,
            blocks,
        }
    }

    fn packed(&self) -> Option<Vec<u8>> {
        let mut file = Vec::new();
        let table = pack(
            &self.padded,
            &SegmentHeader::default(),
            &self.next,
            &mut file,
        )
        .unwrap()?;
        assert_eq!(Table::open(&file).unwrap(), Some(table));
        Some(file)
    }

    /// Checks that damage shows, and that it changes no block outside the packed bytes `hit`.
    fn check_damage(&self, table: &Table, file: &Vec<u8>, hit: Range<usize>) {
        let mut seen = vec![7; self.padded.len()];
        table.read(file, 0, &mut seen).unwrap();
        assert!(seen != self.padded, "damage in {hit:?} is hidden");
        for (padded, packed) in &self.blocks {
            let is_hit = packed.start < hit.end && hit.start < packed.end;
            assert!(
                is_hit || seen[padded.clone()] == self.padded[padded.clone()],
                "{hit:?} costs {packed:?}"
            );
        }
    }
}

#[test]
fn header_and_tail_have_their_golden_bytes() {
    let file = Sample::of(&[120; 65]).packed().unwrap();
    let rows = golden::rows(include_str!("../../../../tests/data/wire/packed.txt"));
    assert_eq!(
        rows.last().map(|row| row.offset + row.size),
        Some(file.len())
    );
    for row in rows {
        assert_eq!(file[row.offset..][..row.size], row.bytes, "{}", row.field);
    }
    assert_eq!(segment::read(&file), None);
}

#[test]
fn each_flipped_byte_shows_and_costs_at_most_its_block() {
    let sample = Sample::of(&[0, 120, 3840, 5, 120]);
    let mut file = sample.packed().unwrap();
    let open = Table::open(&file).unwrap().unwrap();
    for at in 0..file.len() {
        file[at] ^= 1 << (at % 8);
        for table in [&open, &Table::open(&file).unwrap().unwrap()] {
            sample.check_damage(table, &file, at..at + 1);
        }
        file[at] ^= 1 << (at % 8);
    }
}

#[test]
fn a_segment_that_is_damaged_or_incomplete_is_not_packed() {
    let changes: [fn(&mut Sample); 5] = [
        |it| it.padded[8192 + 20] ^= 1,
        |it| it.padded[8192 + 300] ^= 1,
        |it| it.padded.truncate(3 * 4096),
        |it| it.next.prev_crc ^= 1,
        |it| it.next.base_block = BlockNo(2),
    ];
    for change in changes {
        let mut sample = Sample::of(&[120; 3]);
        change(&mut sample);
        assert_eq!(sample.packed(), None);
    }
}

fn body_lens() -> impl Strategy<Value = Vec<usize>> {
    let len =
        prop_oneof![200 => 0..500_usize, 40 => 3_830..3_850_usize, 1 => 250_000..1_200_000_usize];
    prop::collection::vec(len, 1..200)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 100,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_span_reads_as_if_padded(lens in body_lens(), at: usize, len in 0..300_000_usize) {
        let mut sample = Sample::of(&lens);
        assert_eq!(Table::open(&sample.padded).unwrap(), None);
        let (file, mut again) = (sample.packed().unwrap(), Vec::new());
        let table = Table::open(&file).unwrap().unwrap();
        unpack(&file, &table, &SegmentHeader::default(), &mut again).unwrap();
        assert!(again == sample.padded);
        let (at, mut seen) = (at % (again.len() + 20_000), vec![7; len]);
        table.read(&file, at as u64, &mut seen).unwrap();
        sample.padded.resize(at + len, 0);
        assert!(seen == sample.padded[at..]);
    }

    #[test]
    fn a_lost_page_or_a_cut_costs_only_its_blocks(lens in body_lens(), at: usize, is_cut: bool) {
        let sample = Sample::of(&lens);
        let mut file = sample.packed().unwrap();
        let at = 4096 + at % (file.len() - 4096);
        let page = at / 4096 * 4096;
        let hit = if is_cut { at..file.len() } else { page..page + 4096 };
        if is_cut {
            file.truncate(at);
        } else {
            file[hit.clone()].fill(0xFE);
        }
        sample.check_damage(&Table::open(&file).unwrap().unwrap(), &file, hit);
    }
}
