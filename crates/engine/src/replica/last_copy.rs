//! Finds out whether a copy that this node is about to delete may be the last one of its records.
//!
//! Nodes that start from old snapshots of their disks can elect one of themselves, and write a
//! roster that omits a node whose records they never had. So a former holder first asks the leader
//! for its own newest block that counts. A header's CRC covers all earlier blocks, so one answer
//! proves the whole copy. `roster.rs` deletes, and `shard/sending.rs` answers.

use super::{LogView, State};
use crate::faults::{Fault, active};
use millrace_wire::body::{HasBlock, HasBlockOk};
use millrace_wire::capability::Capability;
use millrace_wire::types::Time;

/// The question in flight, and the answer that has not been used yet.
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

/// Whether the copy must go to `salvaged/`; none until the leader has answered. The leader's
/// heartbeats lead to further calls, which repeat a lost question.
pub fn must_keep(state: &mut State, log: &dyn LogView) -> Option<bool> {
    // A mirror's records are at the primary.
    let needs_proof = state.membership().is_some() && !log.is_empty();
    let Some((leader, _)) = state.watched().filter(|_| needs_proof) else {
        return Some(false);
    };
    let (control, capabilities) = state.rosters().peer(leader);
    if !capabilities.has(Capability::CopyChecks) || active(Fault::DeleteLastCopy) {
        return Some(false);
    }
    let (question, now) = (question(state, log), state.now());
    let patience_us = state.config().rpc_timeout_us;
    let check = state.rosters_mut().copy_check();
    if let Some(answer) = check.answer.take()
        && (answer.block, answer.header_crc) == (question.block, question.header_crc)
    {
        check.asked_at = None;
        return Some(!answer.is_held);
    }
    if let Some(connection) = control
        && check
            .asked_at
            .is_none_or(|at| now.since_us(at) >= patience_us)
    {
        check.asked_at = Some(now);
        state.send(connection, question);
    }
    None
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
