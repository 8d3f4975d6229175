//! The backoff of a client.
//!
//! It applies to connecting, to retrying a request and to finding a leader.

use super::routes::Refusal;
use millrace_wire::code::Code;

/// How long a connection and its first answer may take.
pub(crate) const OPEN_US: u64 = 5_000_000;
/// The first backoff. It doubles up to `BACKOFF_MOST_US`.
const BACKOFF_US: u64 = 10_000;
pub(crate) const BACKOFF_MOST_US: u64 = 1_000_000;
/// The longest backoff while searching for a leader. It is short, because an election takes only a
/// second or two.
pub(crate) const SEARCH_MOST_US: u64 = 100_000;

/// Time before attempt number `tries + 1`: doubled each time, bounded.
pub(crate) fn backoff_us(tries: u32) -> u64 {
    (BACKOFF_US << tries.min(10)).min(BACKOFF_MOST_US)
}

/// Backoff after a refusal. It is shorter while the client only searches for the leader.
pub(crate) fn pause_us(refusal: &Refusal, tries: u32) -> u64 {
    match refusal.code {
        Some(Code::NotLeader | Code::NotPrimary | Code::NotReady | Code::Stopping) => {
            backoff_us(tries).min(SEARCH_MOST_US)
        }
        _ => backoff_us(tries),
    }
}
