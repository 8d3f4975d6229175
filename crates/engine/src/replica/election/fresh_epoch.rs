//! Picks an epoch when the knowledge of earlier epochs is lost.
//!
//! After a restore, or after an operator declared blank nodes complete, no node knows how many
//! epochs the lost history used. A reader recognises its last batch by epoch and offset, so it
//! would skip records unnoticed if the new history used one of those numbers again.

use crate::faults::{Fault, active};
use millrace_wire::limits::{EPOCH_MAX, SWITCH_EPOCH_MAX};
use millrace_wire::types::{Epoch, Time};

/// One change of a star's primary uses up to this many epochs.
const RANGE: u32 = 1 << 20;
/// Ranges left to the lost history. As many again are chosen by the clock.
const SKIPPED_RANGES: u32 = 16;
/// The first usable epoch of a range. A primary counts its elections from the range's start.
const FIRST: u32 = 1 << 14;
/// Usable epochs in a range. They all belong to slot 0, the slot of a cluster that left its star.
const USABLE: u32 = 1 << 15;
/// Two restores get different epochs if they are this far apart, microseconds.
const STEP_US: u64 = 250_000;

/// An epoch far above `last`, the last one known. The clock only tells two attempts apart, such as
/// two restores of one backup; it need not be right.
/// About 80 calls in a row use up the ranges. Later calls skip only 16,384 to 49,151 epochs.
pub fn fresh_epoch(last: Epoch, now: Time) -> Epoch {
    if active(Fault::RestoreReusesEpoch) {
        return last;
    }
    let step = (now.0 / STEP_US % u64::from(SKIPPED_RANGES * USABLE)) as u32;
    let range = last.0 / RANGE + 1 + SKIPPED_RANGES + step / USABLE;
    let fresh = range * RANGE + FIRST + step % USABLE;
    if fresh <= SWITCH_EPOCH_MAX {
        return Epoch(fresh);
    }
    // Earlier restores and switches have used up the ranges.
    Epoch((last.0 + FIRST + step % USABLE).min(EPOCH_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_wire::limits::EPOCH_MAX;

    #[test]
    fn a_later_attempt_gets_a_higher_epoch_in_slot_0() {
        let at = |step| fresh_epoch(Epoch(5), Time(step * STEP_US)).0;
        for step in (0..u64::from(SKIPPED_RANGES * USABLE) - 1).step_by(1023) {
            assert!(SKIPPED_RANGES * RANGE < at(step) && at(step) < at(step + 1));
            assert_eq!(at(step) >> 16 & 15, 0);
        }
    }

    #[test]
    fn a_thousand_restores_in_a_row_leave_epochs() {
        let restore = |last: Epoch, day: u64| {
            let fresh = fresh_epoch(last, Time(day * 86_400_000_000));
            assert!(fresh > last);
            fresh
        };
        assert!((0..1000).fold(Epoch(1), restore).0 < EPOCH_MAX);
    }
}
