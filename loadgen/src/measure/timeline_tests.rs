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
fn a_long_run_has_longer_slices_and_an_early_end_has_fewer() {
    let hour = || Timeline::new(Duration::ZERO, Duration::from_secs(3600));
    let slices = hour().finish(3_600_000 * MS);
    assert_eq!((slices.len(), slices[0].seconds), (50, 72.0));
    assert_eq!(hour().finish(150_000 * MS).len(), 2);
}
