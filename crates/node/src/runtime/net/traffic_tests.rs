//! Which payloads are overdue, and when a report of progress counts.

use super::*;

const SECOND_US: u64 = 1_000_000;
const STALE_US: u64 = 10 * SECOND_US;

/// The second in which a payload is overdue, if it is within an hour.
fn overdue_in(bytes_in_second: impl Fn(u64) -> usize) -> Option<u64> {
    let traffic = Traffic::default();
    traffic.begin_payload(Time(0));
    (1..3600).find(|second| {
        traffic.note_received(bytes_in_second(*second));
        let seen = traffic.sample(Time(second * SECOND_US), STALE_US, false);
        seen.is_overdue
    })
}

#[test]
fn a_payload_is_overdue_only_if_it_stalls_or_trickles() {
    assert_eq!(overdue_in(|_| 8_000), None);
    assert_eq!(overdue_in(|_| SLOWEST_BYTES_PER_S as usize), None);
    assert_eq!(overdue_in(|_| 0), Some(11));
    assert_eq!(overdue_in(|_| 1), Some(11));
    // A fast start buys no time for a later stall.
    let stalls = |second| if second <= 100 { 1 << 20 } else { 0 };
    assert_eq!(overdue_in(stalls), Some(111));
}

#[test]
fn only_new_bytes_of_an_incomplete_frame_are_progress() {
    let traffic = Traffic::default();
    let is_receiving = || traffic.sample(Time(0), STALE_US, false).is_receiving;
    traffic.note_received(100);
    assert!(is_receiving());
    assert!(!is_receiving());
    traffic.note_received(100);
    traffic.note_between_frames();
    assert!(!is_receiving());
}

#[test]
fn a_report_counts_until_it_is_stale() {
    let traffic = Traffic::default();
    let reports = |second, bytes_are_reports| {
        let now = Time(second * SECOND_US);
        traffic.sample(now, STALE_US, bytes_are_reports).reports
    };
    // A client that sends requests may still leave its answers unread.
    traffic.note_received(100);
    assert_eq!(reports(1, false), None);
    traffic.note_report();
    assert_eq!(reports(2, false), Some(true));
    assert_eq!(reports(11, false), None);
    assert_eq!(reports(12, false), Some(false));
    traffic.note_received(100);
    assert_eq!(reports(13, true), Some(true));
}
