//! Logs a repeated refusal between two nodes only once.
//!
//! A misconfigured peer, or a peer with a closed log, refuses every attempt until an operator acts.
//! The refusal is logged again only if it changes, or ends and returns. Only configured peers and
//! this core's logs are tracked; `Core::may_log_remote_error` limits all other lines.

use millrace_wire::code::Code;
use millrace_wire::types::{LogId, NodeId};
use std::cell::RefCell;
use std::collections::BTreeMap;

/// Where a refusal occurred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// This node dials and its Hello is refused.
    Dialing,
    /// This node refuses a Hello.
    Accepting,
    /// A peer sends an error on an open connection.
    Open,
}

/// Where, with whom and about which log.
type Key = (Stage, NodeId, Option<LogId>);

/// Refusals that have been logged and still apply.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    logged: RefCell<BTreeMap<Key, Code>>,
}

impl Refusals {
    /// Clears a refusal, so that the next one is logged.
    pub(super) fn clear(&self, stage: Stage, node: NodeId, log: Option<LogId>) {
        self.logged.borrow_mut().remove(&(stage, node, log));
    }

    /// Records a refusal. True if it differs from the last one.
    pub(super) fn record(
        &self,
        stage: Stage,
        node: NodeId,
        log: Option<LogId>,
        code: Code,
    ) -> bool {
        let before = self.logged.borrow_mut().insert((stage, node, log), code);
        before != Some(code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_news_once() {
        let refusals = Refusals::default();
        let (node, log) = (NodeId(2), Some(LogId::default()));
        let is_new = |code| refusals.record(Stage::Open, node, log, code);
        assert!(is_new(Code::LogFailed));
        assert!(!is_new(Code::LogFailed));
        assert!(is_new(Code::WrongMembers), "another one");
        assert!(is_new(Code::LogFailed), "and back");
        assert!(refusals.record(Stage::Open, node, None, Code::LogFailed));
        refusals.clear(Stage::Open, node, log);
        assert!(is_new(Code::LogFailed), "it was over");
    }
}
