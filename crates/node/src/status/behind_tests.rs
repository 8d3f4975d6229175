//! The lag in time is that of the oldest missing block, whether blocks still come or not.

use super::*;

const PERIOD: Duration = Duration::from_millis(100);

/// Samples ten times a second and returns the last lag. `here` gives the local high watermark.
fn after(samples: u64, here: impl Fn(u64) -> u64) -> (Option<u64>, Duration) {
    let (start, mut behind) = (Instant::now(), Behind::default());
    let at = |sample: u64| start + PERIOD * sample as u32;
    for sample in 1..=samples {
        behind.sample(
            at(sample),
            Some((BlockNo(sample * 10), BlockNo(here(sample)))),
        );
        assert!(behind.notes.len() <= NOTES);
    }
    (behind.blocks(), behind.age(at(samples)))
}

#[test]
fn a_follower_that_keeps_up_has_no_age_and_one_that_stands_still_grows_old() {
    // Always a few blocks behind at the moment of the sample.
    assert_eq!(
        after(1000, |sample| sample * 10 - 3),
        (Some(3), Duration::ZERO)
    );
    let (blocks, age) = after(1000, |_| 10);
    assert_eq!(blocks, Some(9_990));
    assert_eq!(age, PERIOD * 998, "since the second sample");
    // Thirty seconds behind, and it stays so.
    let (_, age) = after(5000, |sample| sample.saturating_sub(300) * 10);
    let seconds = age.as_secs_f64();
    assert!((28.0..=30.0).contains(&seconds), "{seconds}");
    // A day without a block.
    let (_, age) = after(864_000, |_| 10);
    assert_eq!(age, PERIOD * 863_998);
}

#[test]
fn a_new_leader_begins_a_new_account() {
    let (now, mut behind) = (Instant::now(), Behind::default());
    behind.sample(now, Some((BlockNo(9), BlockNo(5))));
    assert_eq!(
        (behind.blocks(), behind.age(now + PERIOD)),
        (Some(4), PERIOD)
    );
    behind.sample(now + PERIOD, Some((BlockNo(5), BlockNo(5))));
    assert_eq!(
        (behind.blocks(), behind.age(now + PERIOD)),
        (Some(0), Duration::ZERO)
    );
    behind.sample(now + PERIOD, None);
    assert_eq!(behind.blocks(), None, "it leads");
}
