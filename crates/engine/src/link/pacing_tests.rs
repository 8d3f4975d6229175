//! Tests of catch-up pacing: the credit cap, its steps, and the estimate of the write rate.

use super::super::credit::Receiver;
use super::{Pace, REPORTS, STEP_US, TOGETHER_US};
use millrace_wire::body::CreditLimits;
use millrace_wire::body::Sealed;
use millrace_wire::types::{Epoch, Time};

fn credit(records: u64, bytes: u64) -> CreditLimits {
    CreditLimits { records, bytes }
}

const WINDOW: u64 = 1 << 20;
const STEP_BYTES: u64 = 4096;

/// A capped byte limit rises only in steps, however much was processed. Once the cap is removed,
/// the limit rises at once.
#[test]
fn a_capped_limit_rises_by_steps() {
    let mut receiver = Receiver::new(credit(1 << 20, WINDOW));
    receiver.connect();
    assert_eq!(receiver.limit().bytes, WINDOW);
    receiver.cap();
    let all = credit(10, WINDOW);
    assert!(receiver.arrive(all, 4));
    receiver.dispose(all);
    assert_eq!(receiver.limit().bytes, WINDOW, "disposing raises nothing");
    assert!(receiver.raise_cap(STEP_BYTES, WINDOW));
    assert_eq!(receiver.limit().bytes, WINDOW + STEP_BYTES);
    receiver.uncap();
    assert_eq!(receiver.limit().bytes, 2 * WINDOW);
}

/// Unused credit does not accumulate: the cap stays within `ahead` of the bytes received.
#[test]
fn a_cap_does_not_run_ahead() {
    let mut receiver = Receiver::new(credit(1 << 20, WINDOW));
    receiver.connect();
    let all = credit(10, WINDOW);
    assert!(receiver.arrive(all, 4));
    receiver.cap();
    receiver.dispose(all);
    for _ in 0..10 {
        receiver.raise_cap(STEP_BYTES, 2 * STEP_BYTES);
    }
    assert_eq!(receiver.limit().bytes, WINDOW + 2 * STEP_BYTES);
    assert!(
        !receiver.raise_cap(STEP_BYTES, 2 * STEP_BYTES),
        "nothing came"
    );
}

/// A cap never lowers a limit that was already granted. A new connection has no cap.
#[test]
fn a_cap_takes_nothing_back_and_ends_with_its_connection() {
    let mut receiver = Receiver::new(credit(1 << 20, WINDOW));
    receiver.connect();
    receiver.cap();
    assert!(!receiver.raise_cap(0, 0));
    assert_eq!(receiver.limit().bytes, WINDOW);
    let block = credit(1, STEP_BYTES);
    assert!(receiver.arrive(block, 1));
    receiver.dispose(block);
    receiver.connect();
    assert!(receiver.arrive(block, 1));
    receiver.dispose(block);
    assert_eq!(receiver.limit().bytes, WINDOW + STEP_BYTES);
}

const HEARTBEAT_US: u64 = 100_000;

fn said(epoch: u64, bytes: u64) -> Sealed {
    Sealed {
        epoch: Epoch(epoch as u32),
        bytes,
    }
}

/// The configured rate applies while it exceeds 5/4 of the leader's write rate, regardless of the
/// block sizes in the backlog.
#[test]
fn what_is_live_counts() {
    let bytes_per_s = 1_000_000;
    let mut pace = Pace::new(bytes_per_s);
    let set = bytes_per_s * STEP_US / 1_000_000;
    assert_eq!(pace.step(STEP_US), set);
    let (mut now, mut bytes) = (0, 7 << 40);
    let mut run = |pace: &mut Pace, per_heartbeat: u64| {
        for _ in 0..20 * REPORTS {
            now += HEARTBEAT_US;
            bytes += per_heartbeat;
            pace.hear(Time(now), &said(3, bytes));
        }
    };
    // The leader writes 800,000 bytes a second: the configured rate is enough.
    run(&mut pace, 80_000);
    assert_eq!(pace.step(STEP_US), set, "the first word is no rate");
    // 2,000,000 bytes a second.
    run(&mut pace, 200_000);
    let (live, step) = (2_000_000 * STEP_US / 1_000_000, pace.step(STEP_US));
    assert!(
        step > live && step <= live + live / 4,
        "{step} of {live} bytes a step"
    );
    run(&mut pace, 0);
    assert_eq!(pace.step(STEP_US), set, "nothing is live any more");
}

/// A report gives no rate if it is from another epoch, which restarts the byte count, or if the
/// count has decreased. Reports that arrive together count as one.
#[test]
fn what_cannot_be_compared_is_no_rate() {
    let mut pace = Pace::new(1);
    pace.hear(Time(0), &said(3, 0));
    pace.hear(Time(HEARTBEAT_US), &said(4, u64::MAX));
    pace.hear(Time(2 * HEARTBEAT_US), &said(4, 5));
    assert_eq!(pace.rate(), 1);
    pace.hear(Time(2 * HEARTBEAT_US + 1), &said(4, 1_000_005));
    assert_eq!(pace.rate(), 1);
    pace.hear(Time(3 * HEARTBEAT_US), &said(4, 1_000_005));
    assert_eq!(pace.rate(), 1, "it came with the word before, not since");
    pace.hear(Time(4 * HEARTBEAT_US), &said(4, 2_000_005));
    let live = 10_000_000 / REPORTS;
    assert_eq!(pace.rate(), live + live / 4);
}

/// No bytes are missed if a core handles reports two at a time, because the second report's count
/// includes the first.
#[test]
fn words_in_pairs_are_no_lower_rate() {
    let mut pace = Pace::new(1);
    let (mut now, mut bytes) = (0, 0);
    for _ in 0..20 * REPORTS {
        now += 2 * HEARTBEAT_US;
        for late_us in [0, 1_000] {
            bytes += 100_000;
            pace.hear(Time(now + late_us), &said(3, bytes));
        }
    }
    let live = 200_000 * 1_000_000 / (2 * HEARTBEAT_US);
    let rate = pace.rate();
    assert!(rate >= live && rate <= live * 3 / 2, "{rate} of {live}");
}

/// Absurd numbers from the leader cause no overflow on the follower.
#[test]
fn absurd_numbers_end_at_the_bounds() {
    let mut pace = Pace::new(u64::MAX);
    pace.hear(Time(0), &said(1, 0));
    pace.hear(Time(TOGETHER_US), &said(1, u64::MAX));
    assert_eq!(pace.step(1_000_000), u64::MAX);
    assert_eq!(pace.step(u64::MAX), u64::MAX);
    let mut pace = Pace::new(1);
    for word in 0..4 * REPORTS {
        let bytes = u64::MAX / (4 * REPORTS) * word;
        pace.hear(Time(word * TOGETHER_US), &said(1, bytes));
    }
    assert!(pace.step(1_000_000) > 1);
}
