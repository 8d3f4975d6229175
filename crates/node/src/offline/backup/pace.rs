//! How fast a backup copies: slowly enough for the cluster's clients, but faster than they append.
//!
//! The ticks of blocks say how long the cluster took to write them. By default, all pauses of a run
//! together take at most half of that time. So the pauses never let a backup fall behind.

use millrace_wire::limits::CATCH_UP_BYTES_PER_S;
use std::time::Duration;

/// The least time for copying `bytes` that were appended within `written_in`, to one of so many
/// `logs`. `bytes_per_s` is the operator's own limit, and 0 for none.
pub fn least_time(
    bytes: u64,
    written_in: Duration,
    logs: u32,
    bytes_per_s: Option<u64>,
) -> Duration {
    let at = |bytes_per_s: u64| Duration::from_secs_f64(bytes as f64 / bytes_per_s as f64);
    match bytes_per_s {
        Some(0) => Duration::ZERO,
        Some(limit) => at(limit),
        None => at(CATCH_UP_BYTES_PER_S).min(written_in / (2 * logs)),
    }
}
