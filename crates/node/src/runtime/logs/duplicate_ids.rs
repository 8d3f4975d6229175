//! Detects two processes running with the same node id.
//!
//! A node's new data connection replaces its old one. That happens once after a restart, but two
//! processes replace each other's connections endlessly. Four replacements within 30 s cause a log
//! line. Only configured nodes and this core's logs are counted.

use super::driver::Core;
use crate::runtime::net::connection::Connection;
use crate::runtime::net::throttle;
use millrace_wire::message::Message;
use millrace_wire::types::{ConnectionId, LogId, NodeId, Time};
use std::cell::RefCell;
use std::collections::BTreeMap;

/// A restart cannot explain this many replaced connections within the time window.
const REPLACED: u32 = 4;
const WITHIN_US: u64 = 30_000_000;

/// What was counted of one link.
#[derive(Clone, Copy, Debug)]
struct Count {
    since: Time,
    replaced: u32,
}

/// Counts the data connections that replaced an open one.
#[derive(Debug, Default)]
pub(super) struct DuplicateIds {
    counts: RefCell<BTreeMap<(NodeId, LogId), Count>>,
    last: RefCell<BTreeMap<(NodeId, LogId), ConnectionId>>,
}

impl DuplicateIds {
    /// Counts a replaced connection. True if it is time for a log line.
    fn note(&self, node: NodeId, log: LogId, now: Time) -> bool {
        let mut counts = self.counts.borrow_mut();
        let fresh = Count {
            since: now,
            replaced: 0,
        };
        let count = counts.entry((node, log)).or_insert(fresh);
        if now.since_us(count.since) > WITHIN_US {
            *count = fresh;
        }
        count.replaced += 1;
        count.replaced == REPLACED
    }
}

/// Checks a newly accepted data connection for signs of two processes with the same node id.
pub(crate) fn check(core: &Core, node: NodeId, log: LogId, newer: &Connection) {
    let older = (core.duplicate_ids.last.borrow_mut()).insert((node, log), newer.id);
    let older = older.and_then(|id| core.net.connections.get(id));
    let Some(older) = older.filter(|it| !it.is_ending() && !it.attached_logs.borrow().is_empty())
    else {
        return;
    };
    let (older, newer) = (older.address, newer.address);
    if core.duplicate_ids.note(node, log, core.clock.now())
        && throttle::may_log_remote_error(&core.net)
    {
        let message = Message::TwoOfOneId;
        let (id, fix) = (message.name(), message.fix());
        tracing::error!(
            id,
            %log,
            %older,
            %newer,
            "two processes seem to be node {node}: {}; fix: {fix}",
            message.meaning()
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_is_no_twin() {
        let detector = DuplicateIds::default();
        let (node, log) = (NodeId(2), LogId::default());
        let note = |us| detector.note(node, log, Time(us));
        for restart in 0..10 {
            assert!(!note(restart * WITHIN_US));
        }
        let start = 20 * WITHIN_US;
        let logged = (0..60).filter(|second| note(start + second * 1_000_000));
        assert_eq!(logged.count(), 2, "once in a while");
    }
}
