//! Counts how long each kind of work takes on this core.

use millrace_wire::types::Buckets;
use std::cell::RefCell;
use std::time::Instant;

/// `docs/reference/metrics.md` says what each covers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stage {
    Seal,
    Write,
    Followers,
    Turn,
    Submit,
    PoolGrowth,
    Checkpoint,
    Roll,
}

const NAMES: [&str; 8] = [
    "seal",
    "write",
    "followers",
    "turn",
    "submit",
    "pool_growth",
    "checkpoint",
    "roll",
];

thread_local! {
    static TIMES: RefCell<[Buckets; NAMES.len()]> = RefCell::default();
}

impl Stage {
    pub(crate) fn took_us(self, us: u64) {
        TIMES.with_borrow_mut(|all| all[self as usize].record(us));
    }

    /// Counts the time since `began`, and returns the present.
    pub(crate) fn ended(self, began: Instant) -> Instant {
        let now = Instant::now();
        self.took_us((now - began).as_micros() as u64);
        now
    }
}

/// The name and the durations of each stage.
pub(crate) fn all() -> Vec<(&'static str, Buckets)> {
    TIMES.with_borrow(|all| NAMES.into_iter().zip(*all).collect())
}
