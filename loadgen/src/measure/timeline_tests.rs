//! Tests of the slices: which one an ack counts in, and how many there are.

use super::*;

const MS: u64 = 1_000_000;

#[test]
fn a_stall_shows_as_empty_slices_and_a_peak() {
    let mut timeline = Timeline::new(Duration::from_secs(1), Duration::from_millis(400));
    timeline.acked(1, 900 * MS, 999 * MS);
    timeline.acked(2, 1_049 * MS, 1_050 * MS);
    timeline.acked(4, 1_100 * MS, 1_350 * MS);
    timeline.acked(8, 1_390 * MS, 1_700 * MS);
    let slices = timeline.finish(1_400 * MS);
    let acked: Vec<u64> = slices.iter().map(|slice| slice.acked).collect();
    assert_eq!(acked, [2, 0, 0, 4]);
    let ms = |slice: &Slice| slice.latency_us.map(|latency| latency.max / 1000);
    let longest: Vec<_> = slices.iter().map(ms).collect();
    assert_eq!(longest, [Some(1), None, None, Some(250)]);
}

#[test]
fn the_p99_so_far_covers_earlier_slices_and_no_later_one() {
    let mut timeline = Timeline::new(Duration::ZERO, Duration::from_millis(400));
    (0..199).for_each(|_| timeline.acked(1, 149 * MS, 150 * MS));
    // One slow batch in 200 is beyond the p99. Eleven in 210 are not.
    timeline.acked(1, 200 * MS, 250 * MS);
    (0..10).for_each(|_| timeline.acked(1, 300 * MS, 350 * MS));
    let slices = timeline.finish(400 * MS);
    let ms = |slice: &Slice| slice.p99_so_far_us.map(|us| us / 1000);
    let so_far = Vec::from_iter(slices.iter().map(ms));
    assert_eq!(so_far, [None, Some(1), Some(1), Some(50)]);
}

#[test]
fn a_long_run_has_longer_slices_and_an_early_end_has_fewer() {
    let hour = || Timeline::new(Duration::ZERO, Duration::from_secs(3600));
    let slices = hour().finish(3_600_000 * MS);
    assert_eq!((slices.len(), slices[0].seconds), (50, 72.0));
    assert_eq!(hour().finish(150_000 * MS).len(), 2);
}
