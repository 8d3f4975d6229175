//! Counters that the cores increment for each write or request.
//!
//! A single atomic would move its cache line between the cores with every increment. Here each
//! thread writes to a line of its own, and a reader adds the lines up.

use std::ops::Deref;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// Threads beyond this number share parts, which is still correct.
const PARTS: usize = 256;

/// An atomic alone in its cache line. Many CPUs fetch two lines of 64 bytes at once.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct Padded(AtomicU64);

impl Deref for Padded {
    type Target = AtomicU64;

    fn deref(&self) -> &AtomicU64 {
        &self.0
    }
}

/// A counter with a part for each thread.
#[derive(Debug)]
pub struct SplitCounter(Box<[Padded]>);

impl Default for SplitCounter {
    fn default() -> SplitCounter {
        SplitCounter((0..PARTS).map(|_| Padded::default()).collect())
    }
}

impl SplitCounter {
    pub(crate) fn add(&self, count: u64) {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static PART: usize = THREADS.fetch_add(1, Ordering::Relaxed) % PARTS;
        }
        PART.with(|part| self.0[*part].fetch_add(count, Ordering::Relaxed));
    }

    /// The sum of all parts.
    pub fn load(&self, order: Ordering) -> u64 {
        self.0.iter().map(|part| part.load(order)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_thread_counts_in_its_own_part() {
        let counter = SplitCounter::default();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| (0..100).for_each(|_| counter.add(2)));
            }
        });
        assert_eq!(counter.load(Ordering::Relaxed), 800);
        let parts = counter.0.iter().map(|part| part.load(Ordering::Relaxed));
        assert_eq!(parts.filter(|count| *count == 200).count(), 4);
    }
}
