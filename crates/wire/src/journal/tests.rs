//! Tests of the journal's format: golden bytes, round trips, and each row of the table of holes.

use super::*;
use crate::golden;
use crate::types::{OriginId, ShardId};
use proptest::collection::vec;
use proptest::prelude::*;

const SLOTS: u32 = 200;

fn segment(shard: u16) -> SegmentId {
    let (origin, shard) = (OriginId(0x6162_6364), ShardId(shard));
    SegmentId {
        log: LogId { origin, shard },
        base: BlockNo(0x2a2b_2c2d_2e2f_2021),
    }
}

/// A journal's file, and all that was put into it.
struct Written {
    file: Vec<u8>,
    mark: Mark,
    end: u64,
    patches: BTreeMap<SegmentId, Patch>,
}

impl Written {
    fn new() -> Written {
        let mark = Mark::first(SLOTS);
        let mut file = vec![0; mark.file_bytes()];
        for (at, page) in file.chunks_mut(PAGE).enumerate() {
            mark.write_new((at * PAGE) as u64, page);
        }
        Written {
            file,
            mark,
            end: mark.durable_end,
            patches: BTreeMap::new(),
        }
    }

    /// One write with the next page of each of these shards, which begins with these bytes.
    fn write(&mut self, starts: &[(u16, Vec<u8>)]) {
        let mut pages = Pages::default();
        for (shard, start) in starts {
            let mut page = start.clone();
            page.resize(PAGE, 0);
            let patch = self.patches.entry(segment(*shard)).or_default();
            let (position, before) = (patch.end().max(PAGE as u64), pages.count());
            patch.add(position, pages.add(segment(*shard), position, &page));
            assert!(pages.count() - before <= Pages::most_for(PAGE));
            let mut read = [7; PAGE];
            patch.apply(position, &mut read);
            assert_eq!(read[..], page);
        }
        let (at, count) = (self.mark.position_of(self.end) as usize, pages.count());
        pages.take(self.end, &mut self.file[at..at + count * PAGE]);
        self.end += count as u64;
    }

    fn page(&mut self, after_first_live: u64) -> &mut [u8] {
        let at = self
            .mark
            .position_of(self.mark.first_live + after_first_live);
        &mut self.file[at as usize..][..PAGE]
    }

    /// The write of this page has not reached the disk.
    fn lose(&mut self, after_first_live: u64) {
        write_page(self.page(after_first_live), after_first_live, 0, &[]);
    }

    /// Whether it is whole, and how many pages of segments it yields.
    fn found(&self) -> (bool, usize) {
        let contents = Contents::of(&self.file).expect("a mark is sound");
        let bytes = contents.patches.values().map(Patch::covered_bytes);
        (contents.is_whole, bytes.sum::<usize>() / PAGE)
    }
}

/// Two writes of one page with one piece each, and a write of two pages with three blocks.
fn three_writes() -> Written {
    let mut written = Written::new();
    written.write(&[(1, vec![1; 300])]);
    written.write(&[(2, vec![2; 300])]);
    written.write(&[(1, vec![3; 1900]), (2, vec![4; 3000]), (3, vec![5; 300])]);
    assert_eq!(written.found(), (true, 5));
    written
}

#[test]
fn a_mark_and_a_page_have_their_golden_bytes() {
    let mut written = Written::new();
    written.write(&[(0x7172, b"tea\0cup".into()), (1, b"tee\0cups".into())]);
    let golden = golden::bytes(include_str!("../../../../tests/data/wire/journal.txt"));
    assert_eq!(written.file[..2 * PAGE], golden);
}

#[test]
fn a_page_that_is_missing_before_a_later_one_or_within_a_write_is_a_hole() {
    for (lost, pages) in [(0, 4), (1, 4), (2, 3), (3, 3)] {
        let mut written = three_writes();
        written.lose(lost);
        assert_eq!(written.found(), (false, pages), "page {lost}");
    }
}

#[test]
fn a_last_write_that_is_missing_is_a_hole_only_below_the_durable_end() {
    let mut written = three_writes();
    (2..4).for_each(|it| written.lose(it));
    assert_eq!(written.found(), (true, 2));
    written.mark.durable_end += 3;
    (written.mark.first_live, written.file[0]) = (written.mark.first_live + 1, 0);
    let second = written.mark.positions()[1] as usize;
    written.mark.write(&mut written.file[second..]);
    assert_eq!(written.found(), (false, 1));
}

#[test]
fn damage_is_a_hole_unless_it_lies_more_than_one_write_after_the_end() {
    for damaged in 0..u64::from(SLOTS) {
        let mut written = three_writes();
        written.page(damaged)[damaged as usize * 20] ^= 1;
        let is_far = damaged >= 4 + JOURNAL_WRITE_PAGES as u64;
        assert_eq!(written.found().0, is_far, "page {damaged}");
    }
}

#[test]
fn one_mark_is_enough_and_a_file_of_another_length_has_none() {
    for at in Mark::first(SLOTS).positions() {
        let mut written = three_writes();
        written.file[at as usize + 17] ^= 1;
        assert_eq!(written.found(), (true, 5));
    }
    let file = three_writes().file;
    for len in [0, 100, PAGE, file.len() - PAGE, file.len() - 1] {
        assert_eq!(Contents::of(&file[..len]), None);
    }
}

fn starts() -> impl Strategy<Value = Vec<(u16, Vec<u8>)>> {
    let byte = || prop_oneof![Just(0), Just(1), any::<u8>()];
    let start = prop_oneof![4 => vec(byte(), 0..500), 1 => vec(byte(), PAGE - 99..=PAGE)];
    vec((0..4u16, start), 1..16)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn what_is_written_is_read_again(writes in vec(starts(), 1..4)) {
        let mut written = Written::new();
        writes.iter().for_each(|it| written.write(it));
        let expected = Contents { patches: written.patches, is_whole: true };
        prop_assert_eq!(Contents::of(&written.file), Some(expected));
    }

    #[test]
    fn any_bytes_under_a_sound_crc_are_read_without_a_panic(
        write in starts(),
        changes in vec((4..200usize, any::<u8>()), 1..6),
    ) {
        let mut written = Written::new();
        written.write(&write);
        let page = written.page(0);
        changes.into_iter().for_each(|(at, byte)| page[at] = byte);
        add_crc(page);
        prop_assert!(Contents::of(&written.file).is_some());
    }

    #[test]
    fn a_patch_corrects_any_span(write in starts(), from in 0..5 * PAGE, len in 0..3 * PAGE) {
        let mut written = Written::new();
        written.write(&write);
        let patch = written.patches.values().next().expect("one at least");
        let (mut whole, mut span) = (vec![9; 8 * PAGE], vec![9; len]);
        patch.apply(0, &mut whole);
        patch.apply(from as u64, &mut span);
        prop_assert_eq!(&whole[from..from + len], span);
    }
}
