//! Lets a log that only appends, replicates and reads do its work once for each event.
//!
//! The pump in `shard.rs` runs every part, and runs them all again if any has done something,
//! because one part can give another work. Each further poll would pump once more. While a log is
//! *routine*, its parts feed each other only in the order in which they run. So the short path
//! skips the repeats, and the pump after a send that nothing waits for. No lease, trim or deadline
//! waits for it.
//!
//! The simulator *audits* the short path. It runs each skipped repeat after all, and fails if that
//! had any effect.

use super::{Context, Role, View};
use millrace_wire::types::{BlockNo, Offset, Time};

#[derive(Debug, Default)]
pub(super) struct ShortPath {
    /// The time of the last pump, if the log was routine then and has had no event since.
    pub settled_at: Option<Time>,
    /// Since that pump, the WAL has begun to write a block, and has no other work.
    pub has_begun_write: bool,
    pub is_audited: bool,
    /// What an audit has found.
    pub missed_work: Option<String>,
}

/// Whether the parts must run again, because one may have given an earlier one work.
#[derive(Clone, Copy, Debug)]
pub(super) enum Repeat {
    No,
    UnlessRoutine,
    Yes,
}

/// What any work changes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Signs {
    actions: usize,
    has_output: bool,
    role: Role,
    blocks: [BlockNo; 3],
    open_end: Offset,
    loads: usize,
    timeout: Option<Time>,
}

impl Signs {
    pub fn of(cx: &Context, timeout: Option<Time>) -> Signs {
        let (log, replica) = (&cx.log, &cx.replica);
        Signs {
            actions: cx.actions.len(),
            has_output: log.has_output() || replica.has_output(),
            role: cx.role(),
            blocks: [
                log.log_start().block,
                replica.high_watermark(),
                log.log_end(),
            ],
            open_end: log.open_end_offset(),
            loads: cx.loads.len(),
            timeout,
        }
    }
}

/// Whether the shared parts are routine: no output is queued, and nothing waits for anything but
/// its block's write and acks.
pub(super) fn is_routine(cx: &Context) -> bool {
    !cx.log.has_output()
        && matches!(cx.role(), Role::Leader | Role::Follower)
        && !cx.stopping
        && cx.log.is_routine()
        && cx.replica.is_routine()
        && cx.star.is_absent(&View(&cx.log))
        && cx.held.is_empty()
        && cx.unconfirmed.is_empty()
}
