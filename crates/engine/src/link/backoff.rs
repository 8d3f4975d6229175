//! Exponential backoff between attempts.
//!
//! The first retry comes soon, because a node that died is often back at once. There is no jitter,
//! so a simulator run stays a function of its seed. Callers that send to a central store add their
//! own jitter, because many devices may lose their connection to it at the same moment.

use millrace_wire::limits::FIRST_RETRY_MS;

/// Enough doublings to reach any bound.
const DOUBLINGS: u32 = 32;

/// Attempts that failed since one succeeded.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first_us: u64,
    failures: u32,
}

impl Default for Backoff {
    /// The backoff between nodes.
    fn default() -> Backoff {
        Backoff::new(FIRST_RETRY_MS * 1000)
    }
}

impl Backoff {
    /// A backoff whose first pause is `first_us`, which must be at most 2^31.
    pub fn new(first_us: u64) -> Backoff {
        assert!(first_us < 1 << 31, "doubled it would not fit");
        Backoff {
            first_us,
            failures: 0,
        }
    }

    /// An attempt failed: microseconds until the next one, at most `longest_us`.
    pub fn failed(&mut self, longest_us: u64) -> u64 {
        let pause = self.first_us << self.failures;
        self.failures = (self.failures + 1).min(DOUBLINGS);
        pause.min(longest_us)
    }

    /// An attempt succeeded: the next pause is the shortest again.
    pub fn succeeded(&mut self) {
        self.failures = 0;
    }
}
