//! Finds out whether a copy that this node is about to delete may be the last one of its records.
//!
//! Nodes that start from old snapshots of their disks can elect one of themselves, and write a
//! roster that omits a node whose records they never had. So a former holder first asks the leader
//! for its own newest block that counts. A header's CRC covers all earlier blocks, so one answer
//! proves the whole copy. `roster.rs` deletes, and `shard/sending.rs` answers.

use super::{LogView, State};
use crate::faults::{Fault, active};
use millrace_wire::body::{HasBlock, HasBlockOk};
use millrace_wire::types::Time;

/// What is known about the leader's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The copy is empty or a mirror's, or no leader can answer.
    NotAsked,
    Awaited,
    Held,
    Lacking,
}

/// When the leader was last asked, and what it has answered.
#[derive(Debug, Default)]
pub struct CopyCheck {
    asked_at: Option<Time>,
    answer: Option<HasBlockOk>,
}

impl CopyCheck {
    pub fn on_answer(&mut self, answer: &HasBlockOk) {
        if self.asked_at.is_some() {
            self.answer = Some(answer.clone());
        }
    }
}

/// Whether the leader holds the copy's records. The leader's heartbeats lead to further calls,
/// which repeat a lost question.
pub fn check(state: &mut State, log: &dyn LogView) -> Finding {
    let needs_proof =
        state.star_terms().is_some() && !log.is_empty() && !active(Fault::DeleteLastCopy);
    let Some((leader, _)) = state.watched().filter(|_| needs_proof) else {
        return Finding::NotAsked;
    };
    let control = state.rosters().control_of(leader);
    let (question, now) = (question(state, log), state.now());
    let patience_us = state.config().rpc_timeout_us;
    let check = state.rosters_mut().copy_check();
    if let Some(answer) = &check.answer
        && (answer.block, answer.header_crc) == (question.block, question.header_crc)
    {
        return if answer.is_held {
            Finding::Held
        } else {
            Finding::Lacking
        };
    }
    if let Some(connection) = control
        && check
            .asked_at
            .is_none_or(|at| now.since_us(at) >= patience_us)
    {
        check.asked_at = Some(now);
        state.send(connection, question);
    }
    Finding::Awaited
}

/// A leader may lack blocks that were never committed. But a replica that has lost its history
/// does not know where those begin, so it asks for its last block.
fn question(state: &State, log: &dyn LogView) -> HasBlock {
    let committed = state.high_watermark().previous();
    let committed = committed.filter(|it| state.is_whole() && *it >= log.log_start());
    let held = committed.and_then(|block| Some((block, log.held(block)?.1)));
    let (block, header_crc) = held.unwrap_or_else(|| {
        let last = log.log_end().previous().expect("the log has a block");
        (last, log.crc_before(log.log_end()))
    });
    HasBlock { block, header_crc }
}
