//! Finds the streams whose retention a restore has suspended (`offline/restore/hold.rs`).

use super::{NodeFlag, Problem};
use crate::status::cluster::Cluster;
use crate::status_json::{Cursor, Role};
use millrace_engine::shard::restored::{HOLD, HOLD_MARK_S};
use std::collections::BTreeMap;

/// One warning for each such stream, and in a mesh for each origin.
pub fn warnings(cluster: &Cluster) -> Vec<Problem> {
    let is_hold = |it: &Cursor| it.name == HOLD && it.trim_after_s == Some(HOLD_MARK_S);
    let mut found = BTreeMap::new();
    for (member, status) in cluster.answering() {
        let led = status.shards.iter().filter(|it| it.role == Role::Leader);
        for log in led.filter(|it| it.cursors.iter().any(is_hold)) {
            let stream = log.stream_name().to_owned();
            // In a mesh, the command acts on the logs of the node that it names.
            let leader = NodeFlag::at(&member.address);
            found.insert(
                (stream.clone(), log.origin),
                Problem::RetentionOnHold { stream, leader },
            );
        }
    }
    found.into_values().collect()
}
