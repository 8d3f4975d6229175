//! Limits the log lines that remote hosts can cause. The counters still record every event.
//!
//! | event | logged |
//! |---|---|
//! | any error of a client or a peer | a few times a second |
//! | a refusal between nodes, which lasts until an operator acts | when it begins or changes |
//! | a connection that is turned away | every 10 s, with a count |

use super::Net;
use millrace_wire::code::Code;
use millrace_wire::types::{LogId, NodeId, Time};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// Maximum log lines per second about errors of clients and peers.
const REMOTE_ERRORS_PER_S: u32 = 5;
/// Time between two lines about connections that are turned away.
const TURNED_AWAY_INTERVAL_US: u64 = 10_000_000;

/// Where a refusal occurred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// This node dials and its Hello is refused.
    Dialing,
    /// This node refuses a Hello.
    Accepting,
    /// A peer sends an error on an open connection.
    Open,
}

/// Where, with whom and about which log.
type Key = (Stage, NodeId, Option<LogId>);

/// What one core has logged lately.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    /// The second of the last line about a remote error, and the number of lines in that second.
    remote_errors: Cell<(u64, u32)>,
    /// Refusals that have been logged and still apply.
    refusals: RefCell<BTreeMap<Key, Code>>,
    over_limit: TurnedAway,
    failed_accepts: TurnedAway,
}

/// Connections that were turned away for one reason.
#[derive(Debug, Default)]
struct TurnedAway {
    /// Zero before the first line.
    logged_at: Cell<Time>,
    not_logged: Cell<u64>,
}

impl TurnedAway {
    fn count(&self, now: Time) -> Option<u64> {
        self.not_logged.update(|count| count + 1);
        let logged_at = self.logged_at.get();
        if logged_at.0 > 0 && now.since_us(logged_at) < TURNED_AWAY_INTERVAL_US {
            return None;
        }
        self.logged_at.set(now);
        Some(self.not_logged.take())
    }
}

impl Throttle {
    /// Counts a connection over the limit. If a line is due, returns the count since the last one.
    pub(super) fn count_over_limit(&self, now: Time) -> Option<u64> {
        self.over_limit.count(now)
    }

    /// Counts a failed `accept`. If a line is due, returns the count since the last one.
    pub(crate) fn count_failed_accept(&self, now: Time) -> Option<u64> {
        self.failed_accepts.count(now)
    }

    /// A refusal has ended, so the next one is logged.
    pub(crate) fn clear_refusal(&self, stage: Stage, node: NodeId, log: Option<LogId>) {
        self.refusals.borrow_mut().remove(&(stage, node, log));
    }

    /// Records a refusal. True if it differs from the last one.
    fn record_refusal(&self, stage: Stage, node: NodeId, log: Option<LogId>, code: Code) -> bool {
        let before = self.refusals.borrow_mut().insert((stage, node, log), code);
        before != Some(code)
    }
}

/// Counts a line about an error of a client or a peer. False if this second has had its lines.
pub(crate) fn may_log_remote_error(net: &Net) -> bool {
    let errors = &net.throttle.remote_errors;
    let second = net.clock.now().0 / 1_000_000;
    let (last, lines) = errors.get();
    let lines = if last == second { lines + 1 } else { 1 };
    errors.set((second, lines.min(REMOTE_ERRORS_PER_S + 1)));
    lines <= REMOTE_ERRORS_PER_S
}

/// Whether a refusal should be logged. `log` is set if it concerns a data connection.
pub(crate) fn should_log_refusal(
    net: &Net,
    stage: Stage,
    node: NodeId,
    log: Option<LogId>,
    code: Code,
) -> bool {
    // Only known nodes and this core's logs are recorded, so a stranger cannot grow the table.
    let is_known = net.node.address(node).is_some();
    let is_here = log.is_none_or(|log| net.node.owner(log) == Some(net.index));
    let is_new = !is_known || !is_here || net.throttle.record_refusal(stage, node, log, code);
    is_new && may_log_remote_error(net)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_news_once() {
        let throttle = Throttle::default();
        let (node, log) = (NodeId(2), Some(LogId::default()));
        let is_new = |code| throttle.record_refusal(Stage::Open, node, log, code);
        assert!(is_new(Code::LogFailed));
        assert!(!is_new(Code::LogFailed));
        assert!(is_new(Code::WrongMembers), "another one");
        assert!(is_new(Code::LogFailed), "and back");
        assert!(throttle.record_refusal(Stage::Open, node, None, Code::LogFailed));
        throttle.clear_refusal(Stage::Open, node, log);
        assert!(is_new(Code::LogFailed), "it was over");
    }

    #[test]
    fn a_line_counts_the_connections_since_the_last_line() {
        let throttle = Throttle::default();
        let count = |second: u64| throttle.count_over_limit(Time(second * 1_000_000));
        assert_eq!(
            [1, 2, 10, 11, 30].map(count),
            [Some(1), None, None, Some(3), Some(1)]
        );
    }
}
