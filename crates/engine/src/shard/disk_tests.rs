//! Tests of when a disk counts as hanging, and when a full disk is logged.

use super::*;

const HANGS_US: u64 = 5_000_000;

#[test]
fn a_hang_is_confirmed_by_a_second_check() {
    let asked = Time(7);
    let late = asked.plus_us(HANGS_US);
    let hang = Hang::default();
    assert_eq!(hang.timeout(Some(asked), HANGS_US), Some(late));
    let early = hang.after(Time(late.0 - 1), Some(asked), HANGS_US);
    assert_eq!(early, Hang::No);
    let suspected = early.after(late, Some(asked), HANGS_US);
    let again = suspected
        .timeout(Some(asked), HANGS_US)
        .expect("it looks again");
    assert_eq!(
        suspected.after(Time(again.0 - 1), Some(asked), HANGS_US),
        suspected
    );
    let hangs = suspected.after(again, Some(asked), HANGS_US);
    assert_eq!(hangs, Hang::Yes(asked));
    assert_eq!(hangs.timeout(Some(asked), HANGS_US), None);
    assert_eq!(hangs.after(again, Some(again), HANGS_US), Hang::No);
}

#[test]
fn a_paused_process_is_not_a_hanging_disk() {
    let woken = Time(1).plus_us(60_000_000);
    let suspected = Hang::No.after(woken, Some(Time(1)), HANGS_US);
    let answered = suspected.after(woken, None, HANGS_US);
    assert_eq!(
        (answered, answered.timeout(None, HANGS_US)),
        (Hang::No, None)
    );
}

#[test]
fn flapping_space_is_logged_once() {
    let mut space = Space::default();
    assert!(!space.note(Time(0), false), "it never was full");
    assert_eq!(space.calm_at, None);
    assert!(space.note(Time(0), true));
    for round in 1..10 {
        let now = Time(round * CALM_US);
        assert!(!space.note(now, false));
        assert!(!space.is_calm(now.plus_us(CALM_US - 1)));
        assert!(
            !space.note(now.plus_us(CALM_US - 1), true),
            "logged already"
        );
        assert_eq!(space.calm_at, None);
    }
    space.note(Time(0), false);
    assert_eq!(space.calm_at, Some(Time(CALM_US)));
    assert!(space.is_calm(Time(CALM_US)));
    assert!(!space.is_calm(Time(2 * CALM_US)), "logged once");
    assert!(space.note(Time(2 * CALM_US), true), "logged again");
}
