//! What each background job may do beside a given load, by a clock that the test turns.

use super::*;
use millrace_wire::limits::BACKGROUND_SLICE;

const SLICE: u64 = BACKGROUND_SLICE as u64;

fn write(pace: &Pace, count: usize, len: usize) {
    for _ in 0..count {
        pace.write_begins(len);
        pace.write_ends();
    }
}

#[test]
fn zeroing_gives_way_to_the_logs() {
    let start = Instant::now();
    let pace = Pace::new(start);
    let zeros = |ms| pace.take_zeros(start + Duration::from_millis(ms)).ok();
    assert_eq!(zeros(1), None);
    assert_eq!(zeros(200), Some(BURST as usize));
    // Large writes earn nothing, and keep the disk from counting as idle.
    for ms in [201, 400] {
        write(&pace, 100, ZERO_FOR_WRITES_BELOW);
        assert_eq!(zeros(ms), None);
    }
    // Each byte of small writes earns two, up to one megabyte.
    write(&pace, ZERO_SLICE / 4096, 4096);
    let slice = Some(ZERO_SLICE);
    assert_eq!([401, 402, 403].map(zeros), [slice, slice, None]);
    write(&pace, 10_000, 4096);
    let saved: usize = std::iter::from_fn(|| zeros(404)).sum();
    assert_eq!(saved as u64, BURST);
    // The disk is not idle while a log write is in flight, however long that lasts.
    pace.write_begins(4096);
    assert_eq!([405, 900].map(zeros), [None, None]);
    pace.write_ends();
    assert_eq!(zeros(901), Some(BURST as usize));
}

#[test]
fn zeroing_keeps_up_with_cores_that_leave_no_gap() {
    let now = Instant::now();
    let (pace, mut zeroed) = (Pace::new(now), 0);
    pace.write_begins(4096);
    for _ in 0..1000 {
        write(&pace, 1, 4096);
        zeroed += pace.take_zeros(now).unwrap_or(0);
    }
    assert!((1000 * 4096..2000 * 4096).contains(&zeroed), "{zeroed}");
}

/// The bytes that packing gets in ten seconds, beside so many writes of a page in each millisecond.
fn packed_beside(pages: usize) -> u64 {
    let start = Instant::now();
    let (pace, mut packed) = (Pace::new(start), 0);
    for ms in 0..10_000 {
        write(&pace, pages, 4096);
        while ms % 4 == 0 && pace.take_work(SLICE, start + Duration::from_millis(ms)) {
            packed += SLICE;
        }
    }
    packed
}

#[test]
fn packing_runs_a_little_faster_than_the_logs_fill() {
    for pages in [4, 16, 32] {
        let written = 10_000 * 4096 * pages as u64;
        let percent = 100 * packed_beside(pages) / written;
        assert!((145..=150).contains(&percent), "{pages} pages: {percent}");
    }
}

#[test]
fn packing_ends_beside_a_trickle_of_writes() {
    let mib = packed_beside(1) >> 20;
    assert!((79..=80).contains(&mib), "8 MiB/s for 10 s: {mib}");
}

#[test]
fn urgent_packing_and_an_idle_disk_need_no_credit() {
    let start = Instant::now();
    let pace = Pace::new(start);
    let is_free = |now| (0..100).all(|_| pace.take_work(SLICE, now));
    write(&pace, 1, 4096);
    assert!(!is_free(start));
    pace.note_urgency(true);
    pace.note_urgency(true);
    pace.note_urgency(false);
    assert!(is_free(start), "one log is still urgent");
    pace.note_urgency(false);
    assert!(!is_free(start));
    assert!(is_free(start + QUIET));
}
