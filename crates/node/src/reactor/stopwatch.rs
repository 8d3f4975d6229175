//! Measures the CPU time of a core's small pieces of work, by samples once they are many.
//!
//! A measurement reads the clock twice. After [`EXACT`] of them, only one piece in [`ONE_IN`] is
//! measured, and counts so many times. The choice is random, because the work has a rhythm.

use std::cell::Cell;
use std::time::Instant;

/// The measurements after each [`renew`] that are all made. So a quiet core counts exactly.
const EXACT: u32 = 64;
const ONE_IN: u32 = 32;

thread_local! {
    static EXACT_LEFT: Cell<u32> = const { Cell::new(EXACT) };
    static RANDOM: Cell<u32> = const { Cell::new(1) };
}

/// The start of a piece of work and its weight, if it is measured.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stopwatch(Option<(Instant, u32)>);

impl Stopwatch {
    pub(crate) fn start() -> Stopwatch {
        Stopwatch(next_weight().map(|weight| (Instant::now(), weight)))
    }

    /// The nanoseconds to count for the work since the start.
    pub(crate) fn counted_ns(self) -> u64 {
        self.0.map_or(0, |(began, weight)| {
            began.elapsed().as_nanos() as u64 * u64::from(weight)
        })
    }
}

/// Makes the next measurements exact again. A core calls it about ten times a second.
pub(crate) fn renew() {
    EXACT_LEFT.set(EXACT);
}

fn next_weight() -> Option<u32> {
    if let Some(left) = EXACT_LEFT.get().checked_sub(1) {
        EXACT_LEFT.set(left);
        return Some(1);
    }
    // A linear congruential generator, whose high bits are the good ones.
    RANDOM.set(
        RANDOM
            .get()
            .wrapping_mul(1_664_525)
            .wrapping_add(1_013_904_223),
    );
    (RANDOM.get() <= u32::MAX / ONE_IN).then_some(ONE_IN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_count_each_step_of_a_rhythm_in_full() {
        renew();
        assert!((0..EXACT).all(|_| next_weight() == Some(1)));
        let mut counts = [0; ONE_IN as usize];
        for step in (0..100_000).flat_map(|_| 0..ONE_IN as usize) {
            counts[step] += next_weight().unwrap_or(0);
        }
        let is_near = |count: &u32| (92_000..108_000).contains(count);
        assert!(counts.iter().all(is_near), "{counts:?}");
    }
}
