//! Whether a node has finished its start, which `/readyz` waits for.
//!
//! The problems in `problems/node.rs` allow a follower some seconds of silence and lag. After a
//! start those seconds prove nothing, and a rolling restart would stop the next node too early. So
//! each log must first hear its leader, and reach what that leader had committed. A start is no
//! problem, so `/healthz` does not wait for it.

use super::problems::node::{is_added_to_pool, is_learner};
use super::{LogStatus, Role, Snapshot};
use millrace_engine::star::MirrorState;
use millrace_wire::types::BlockNo;

/// How far a log has come since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// It has heard no leader.
    #[default]
    Unheard,
    /// It lacks some of the blocks that its leader had committed when it was first heard.
    Lacks(BlockNo),
    /// It has led, or held those blocks.
    Done,
}

impl Start {
    /// `committed` holds the leader's high watermark, then this node's.
    pub fn advance(&mut self, log: &LogStatus, committed: Option<(BlockNo, BlockNo)>) {
        let mirror = log.star.mirror.as_ref();
        let is_heard = log.open_epoch.is_some()
            || mirror.is_some_and(|it| it.state == MirrorState::Replicating);
        let (there, here) = committed.unwrap_or_default();
        let target = match *self {
            Start::Unheard if is_heard => there,
            Start::Lacks(target) if is_heard => target.min(there),
            _ => return,
        };
        *self = if here < target {
            Start::Lacks(target)
        } else {
            Start::Done
        };
    }
}

/// The first thing that the node's start still waits for.
pub(super) fn waits_for(snapshot: &Snapshot) -> Option<String> {
    let status = &snapshot.status;
    let is_awaited = |log: &&LogStatus| match log.role {
        // To a blank node, every log of the pool looks as if it was just added.
        _ if !snapshot.started_blank && is_added_to_pool(status, log) => false,
        Role::Follower => status.is_set() && !is_learner(status, log),
        Role::Mirror | Role::Opening => true,
        Role::Leader | Role::Idle | Role::Recovering | Role::Failed => false,
    };
    for log in snapshot.shards.iter().filter(is_awaited).map(|it| it.log) {
        let usage = snapshot.cores.iter().find_map(|core| core.usage.get(&log));
        if usage.is_none_or(|it| it.start != Start::Done) {
            let known = status.log((log.origin.0, log.shard.0));
            let name = known.map_or(format!("log {log}"), |it| it.title());
            return Some(format!("{name} has not caught up since the node started"));
        }
    }
    let is_closed = status.kafka.as_ref().is_some_and(|it| !it.listening);
    is_closed.then(|| "the Kafka port is not open".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::samples::{document, node, shard};
    use crate::status::{CoreReport, ShardUsage};
    use millrace_wire::types::Epoch;

    #[test]
    fn a_follower_must_reach_what_its_leader_had_at_first() {
        let mut usage = ShardUsage::default();
        let mut is_ready = |open_epoch, there, here| {
            let log = LogStatus {
                open_epoch,
                ..shard(Role::Follower)
            };
            let committed = Some((BlockNo(there), BlockNo(here)));
            usage.start.advance(&log, committed);
            let mut node = node(CoreReport {
                usage: std::sync::Arc::new([(log.log, usage.clone())].into()),
                ..CoreReport::default()
            });
            node.status = document("set", 1, &[]);
            node.status.kafka = None;
            node.shards.push(log);
            waits_for(&node).is_none()
        };
        let open = Some(Epoch(1));
        assert!(!is_ready(None, 0, 0), "it has heard no leader");
        assert!(!is_ready(open, 100, 5));
        assert!(!is_ready(open, 150, 99));
        assert!(is_ready(open, 200, 100), "later lag is judged by its age");
        assert!(is_ready(None, 200, 100), "so is an election");
    }
}
