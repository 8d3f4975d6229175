//! The limits of what a sender checks. `model_tests.rs` shows that no record stays missing.

use super::*;
use std::ops::Range;

fn deliver(recent: &mut Recent, now: u64, kind: Kind, times: Range<u64>) {
    let request = Request {
        kind,
        entry: "a".to_owned(),
        resent: 0,
        times: Vec::new(),
        bytes_most: 0,
    };
    recent.arrived(now, &request, times.collect());
}

/// An outage from `since` to `now`, after which the target has run for `seconds`.
fn outage(recent: &mut Recent, since: u64, now: u64, seconds: u64) -> Vec<Action> {
    recent.away(since);
    assert_eq!(recent.next(now), None);
    recent.back();
    assert_eq!(recent.next(now).map(|it| it.kind), Some(Kind::Uptime));
    recent.uptime(now, &Reply::Uptime(seconds), 1_000)
}

/// The times that are found missing at a target that has nothing.
fn missing(recent: &mut Recent, now: u64) -> Vec<u64> {
    let nothing = Reply::Listed {
        times: Vec::new(),
        others: Vec::new(),
        through: u64::MAX,
    };
    let mut missing = Vec::new();
    while let Some(request) = recent.next(now) {
        missing.extend(recent.check(now, &request, &nothing, 1_000));
    }
    missing
}

#[test]
fn a_broken_line_alone_repeats_nothing() {
    let mut recent = Recent::default();
    deliver(&mut recent, 10 * SECOND, Kind::Write, 0..5);
    deliver(&mut recent, 10 * SECOND, Kind::Update, 0..5);
    assert_eq!(outage(&mut recent, 20 * SECOND, 30 * SECOND, 29), []);
    assert_eq!(recent.next(30 * SECOND), None);
}

#[test]
fn the_two_minutes_before_an_outage_are_checked_however_long_it_lasts() {
    let mut recent = Recent::default();
    deliver(&mut recent, 79 * SECOND, Kind::Write, 0..2);
    deliver(&mut recent, 81 * SECOND, Kind::Write, 2..4);
    let back = 86_400 * SECOND;
    outage(&mut recent, 200 * SECOND, back, 1);
    assert_eq!(missing(&mut recent, back), [2, 3]);
}

#[test]
fn a_second_outage_queues_nothing_twice() {
    let mut recent = Recent::default();
    deliver(&mut recent, SECOND, Kind::Write, 0..2);
    deliver(&mut recent, SECOND, Kind::Update, 7..8);
    assert_eq!(outage(&mut recent, 2 * SECOND, 5 * SECOND, 1).len(), 1);
    assert_eq!(missing(&mut recent, 5 * SECOND), [0, 1]);
    deliver(&mut recent, 6 * SECOND, Kind::Write, 2..3);
    assert_eq!(outage(&mut recent, 7 * SECOND, 9 * SECOND, 5), []);
    assert_eq!(recent.next(9 * SECOND), None);
}

#[test]
fn only_the_newest_records_are_remembered() {
    let mut recent = Recent::default();
    for first in (0..1_000_000).step_by(80) {
        deliver(&mut recent, SECOND, Kind::Write, first..first + 80);
    }
    outage(&mut recent, 2 * SECOND, 3 * SECOND, 0);
    let missing = missing(&mut recent, 3 * SECOND);
    assert_eq!(missing, Vec::from_iter(900_000..1_000_000));
}
