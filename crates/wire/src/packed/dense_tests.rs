//! A dense part reads as the blocks that it took, after any step, crash, cut or damage.

use super::tests::Sample;
use super::*;
use crate::journal::Patch;
use crate::segment::SegmentHeader;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

const SECTOR: usize = 512;

/// A segment whose blocks go into a dense part, a few at a time.
struct Rig {
    sample: Sample,
    /// It has only the blocks that no step took, between leftovers.
    padded: Vec<u8>,
    file: Vec<u8>,
    dense: Dense,
    blocks: usize,
}

impl Rig {
    fn of(body_lens: &[usize]) -> Rig {
        let sample = Sample::of(body_lens);
        let mut padded = Sample::of(&vec![7; sample.padded.len() / 4096 - 1]).padded;
        padded[..4096].copy_from_slice(&sample.padded[..4096]);
        Rig {
            sample,
            padded,
            file: Vec::new(),
            dense: Dense::default(),
            blocks: 0,
        }
    }

    fn take(&mut self, count: usize) -> Patch {
        let (mut patch, rest) = (Patch::default(), &self.sample.blocks[self.blocks..]);
        for (padded, packed) in rest.iter().take(count) {
            let used = &self.sample.padded[padded.start..][..packed.len()];
            let pages = (padded.start as u64..).step_by(4096).zip(used.chunks(4096));
            pages.for_each(|(position, page)| patch.add(position, page));
        }
        self.blocks += count.min(rest.len());
        patch
    }

    fn begin(&mut self, patch: &Patch) -> Option<Step> {
        let mut step = self.dense.plan(&self.padded, patch, 1).unwrap()?;
        self.file.resize(self.dense.file_bytes() as usize, 0);
        step.begin(&mut self.file).unwrap();
        Some(step)
    }

    fn write_back(&mut self, count: usize) {
        let patch = self.take(count);
        match self.begin(&patch) {
            Some(step) => self.dense = step.finish(&mut self.file).unwrap(),
            None => patch.apply(0, &mut self.padded),
        }
    }

    /// The power fails before the step is durable. Then the journal is replayed.
    fn crash(&mut self, count: usize, lost_sectors: u64) {
        let (patch, start) = (self.take(count), self.dense.file_bytes() as usize);
        if self.begin(&patch).is_some() {
            let sectors = self.file[start..].rchunks_mut(SECTOR).enumerate();
            let lost = sectors.filter(|(at, _)| lost_sectors >> (at % 64) & 1 == 1);
            lost.for_each(|(_, sector)| sector.fill(0));
        }
        patch.apply(0, &mut self.padded);
        self.dense = Dense::open(&self.file).unwrap();
    }

    fn cut(&mut self, position: u64) {
        self.dense = (self.dense.cut(&self.file, position, &mut self.padded)).unwrap();
        assert!(self.dense.end() <= position.max(4096));
        self.file.truncate(self.dense.file_bytes() as usize);
    }

    /// The blocks so far that do not read as they were written, also after a start.
    fn wrong_blocks(&self) -> Vec<usize> {
        let mut wrong = Vec::new();
        for dense in [&self.dense, &Dense::open(&self.file).unwrap()] {
            let mut seen = vec![9; self.padded.len()];
            let segment = dense.over(&self.file, &self.padded);
            segment.read(0, &mut seen).unwrap();
            let place = |block: usize| self.sample.blocks[block].0.clone();
            let differs = |it: &usize| seen[place(*it)] != self.sample.padded[place(*it)];
            wrong.extend((0..self.blocks).filter(differs));
        }
        wrong.sort_unstable();
        wrong.dedup();
        wrong
    }

    fn is_whole(&self) -> bool {
        let (header, next) = (SegmentHeader::default(), &self.sample.next);
        self.dense.is_whole(&self.file, &header, next).unwrap()
    }

    fn in_three_steps() -> Rig {
        let mut rig = Rig::of(&[120; 30]);
        for count in [12, 3, 15] {
            assert!(!rig.is_whole());
            rig.write_back(count);
        }
        assert!(rig.is_whole());
        rig
    }
}

#[test]
fn each_flipped_byte_of_a_dense_part_costs_at_most_one_block() {
    let mut rig = Rig::in_three_steps();
    for at in (0..rig.file.len()).step_by(7) {
        rig.file[at] ^= 1 << (at % 8);
        let wrong = rig.wrong_blocks();
        assert!(wrong.len() <= 1, "byte {at} costs {wrong:?}");
        assert!(wrong.is_empty() || !rig.is_whole(), "byte {at} is missed");
        rig.file[at] ^= 1 << (at % 8);
    }
}

#[test]
fn a_whole_dense_part_becomes_a_packed_segment_that_needs_no_table() {
    let mut rig = Rig::in_three_steps();
    let sealed = rig.dense.seal(&mut rig.file, &SegmentHeader::default());
    assert_eq!(Table::open(&rig.file).unwrap(), Some(sealed.unwrap()));
    for first in [0, 4096] {
        let mut seen = vec![9; rig.padded.len()];
        let table = Table::open(&rig.file).unwrap().unwrap();
        table.read(&rig.file, 0, &mut seen).unwrap();
        assert!(seen[first..] == rig.sample.padded[first..]);
        *rig.file.last_mut().unwrap() ^= 1;
    }
}

#[test]
fn no_step_takes_a_leftover_in_the_place_of_a_block_that_is_under_way() {
    let mut rig = Rig::of(&[120; 10]);
    let (under_way, later) = (rig.take(1), rig.take(9));
    assert!(rig.begin(&later).is_none());
    under_way.apply(0, &mut rig.padded);
    assert!(rig.begin(&later).is_some());
}

#[test]
fn no_step_takes_large_blocks_or_twice_in_a_row_a_few_bytes() {
    let mut rig = Rig::of(&[3000; 5]);
    rig.write_back(5);
    assert!(rig.dense.is_empty());
    let mut rig = Rig::of(&[120; 30]);
    let taken = [1, 10, 1, 1, 10].map(|count| {
        let patch = rig.take(count);
        patch.apply(0, &mut rig.padded);
        let step = rig.dense.plan(&rig.padded, &patch, 3000).unwrap();
        step.map(|mut step| {
            step.begin(&mut rig.file).unwrap();
            rig.dense = step.finish(&mut rig.file).unwrap();
        })
    });
    assert_eq!(
        taken.map(|it| it.is_some()),
        [false, true, true, false, true]
    );
}

#[test]
fn no_step_takes_a_record_that_would_pass_for_its_trailer() {
    let sample = Sample::with(&[vec![0; 2000], b"MRPK".repeat(500), vec![], vec![], vec![]]);
    let mut rig = Rig::of(&[0; 5]);
    rig.sample = sample;
    rig.write_back(5);
    assert!(rig.dense.is_empty() && rig.wrong_blocks().is_empty());
}

#[derive(Clone, Debug)]
enum Event {
    WriteBack(usize),
    Straight(usize),
    Crash(usize, u64),
    Cut(u64),
}

fn event() -> impl Strategy<Value = Event> {
    let lost = prop_oneof![any::<u64>(), (0..20).prop_map(|it| 1_u64 << it)];
    prop_oneof![
        5 => (1..90_usize).prop_map(Event::WriteBack),
        1 => (1..5_usize).prop_map(Event::Straight),
        2 => (1..30_usize, lost).prop_map(|(count, lost)| Event::Crash(count, lost)),
        2 => any::<u64>().prop_map(Event::Cut),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 100,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn steps_crashes_and_cuts_lose_no_block(
        lens in prop::collection::vec(prop_oneof![30 => 0..500_usize, 1 => 0..20_000_usize], 300),
        events in prop::collection::vec(event(), 1..15),
    ) {
        let mut rig = Rig::of(&lens);
        for event in events {
            match event {
                Event::WriteBack(count) => rig.write_back(count),
                Event::Straight(count) => rig.take(count).apply(0, &mut rig.padded),
                Event::Crash(count, lost) => rig.crash(count, lost),
                Event::Cut(at) => rig.cut(at % rig.dense.end() / 4096 * 4096),
            }
            assert_eq!(rig.wrong_blocks(), [0; 0]);
        }
    }

    #[test]
    fn any_bytes_open_and_read(edits: [(usize, u8); 20], len: usize) {
        let mut rig = Rig::in_three_steps();
        let whole = rig.file.len();
        edits.into_iter().for_each(|(at, byte)| rig.file[at % whole] = byte);
        rig.file.truncate(len % (2 * whole));
        rig.dense = Dense::open(&rig.file).unwrap();
        assert!(rig.dense.end() <= rig.padded.len() as u64);
        assert!(rig.wrong_blocks().is_empty() || !rig.is_whole());
    }
}
