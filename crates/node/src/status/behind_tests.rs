//! The lag in time is that of the oldest missing block, whether blocks still come or not.

use super::*;

const LOOK: Duration = Duration::from_millis(100);

/// Samples ten times a second and returns the last lag. `here` gives the local high watermark.
fn after(looks: u64, here: impl Fn(u64) -> u64) -> (Option<u64>, Duration) {
    let (start, mut behind) = (Instant::now(), Behind::default());
    let at = |look: u64| start + LOOK * look as u32;
    for look in 1..=looks {
        behind.look(at(look), Some((BlockNo(look * 10), BlockNo(here(look)))));
        assert!(behind.notes.len() <= NOTES);
    }
    (behind.blocks(), behind.age(at(looks)))
}

#[test]
fn a_follower_that_keeps_up_has_no_age_and_one_that_stands_still_grows_old() {
    // Always a few blocks behind at the moment of the look.
    assert_eq!(after(1000, |look| look * 10 - 3), (Some(3), Duration::ZERO));
    let (blocks, age) = after(1000, |_| 10);
    assert_eq!(blocks, Some(9_990));
    assert_eq!(age, LOOK * 998, "since the second look");
    // Thirty seconds behind, and it stays so.
    let (_, age) = after(5000, |look| look.saturating_sub(300) * 10);
    let seconds = age.as_secs_f64();
    assert!((28.0..=30.0).contains(&seconds), "{seconds}");
    // A day without a block.
    let (_, age) = after(864_000, |_| 10);
    assert_eq!(age, LOOK * 863_998);
}

#[test]
fn a_new_leader_begins_a_new_account() {
    let (now, mut behind) = (Instant::now(), Behind::default());
    behind.look(now, Some((BlockNo(9), BlockNo(5))));
    assert_eq!((behind.blocks(), behind.age(now + LOOK)), (Some(4), LOOK));
    behind.look(now + LOOK, Some((BlockNo(5), BlockNo(5))));
    assert_eq!(
        (behind.blocks(), behind.age(now + LOOK)),
        (Some(0), Duration::ZERO)
    );
    behind.look(now + LOOK, None);
    assert_eq!(behind.blocks(), None, "it leads");
}
