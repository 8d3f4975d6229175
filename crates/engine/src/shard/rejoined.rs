//! What `millrace star rejoin` decides: where a stopped log parts from the primary's, and its
//! checkpoint after the cut.
//!
//! The command moves the files (`offline/salvage/tails.rs`), and the simulator moves its own.

use crate::faults::{Fault, active};
use millrace_wire::checkpoint::{Checkpoint, History, LogStart};
use millrace_wire::topology::Topology;
use millrace_wire::types::{BlockNo, OriginId};

/// What the primary knows of the block before some position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Chain {
    /// Retention has removed it.
    Trimmed,
    /// The CRC of the block's header.
    Crc(u32),
    /// The primary's committed log ends earlier.
    NotCommitted,
}

/// Counts the leading `boundaries` (ascending, between blocks) at which the primary has the same
/// CRC or has trimmed the block.
pub fn shared<E>(
    boundaries: &[LogStart],
    primary: &mut impl FnMut(BlockNo) -> Result<Chain, E>,
) -> Result<usize, E> {
    let (mut low, mut high) = (0, boundaries.len());
    while low < high {
        let middle = low.midpoint(high);
        let boundary = boundaries[middle];
        if [Chain::Trimmed, Chain::Crc(boundary.prev_crc)].contains(&primary(boundary.block)?) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    Ok(low)
}

/// Where a log diverges from the primary's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fork {
    /// No block differs from a committed block of the primary.
    None,
    /// The block at the boundary with this index is the first that differs.
    At(usize),
    /// No retained block boundary matches, so the first difference cannot be found.
    Unknown,
}

impl Fork {
    /// Whether a log that is cut at `from` needs [`forget_start`].
    pub fn takes_whole_log(self, from: BlockNo, log_start: BlockNo) -> bool {
        let is_at_start = from == log_start && from.0 > 0;
        self == Fork::Unknown || is_at_start
    }
}

/// Finds the fork, given the boundaries between consecutive blocks.
pub fn fork<E>(
    boundaries: &[LogStart],
    primary: &mut impl FnMut(BlockNo) -> Result<Chain, E>,
) -> Result<Fork, E> {
    let at = shared(boundaries, primary)?.saturating_sub(1);
    if primary(boundaries[at].block)? != Chain::Crc(boundaries[at].prev_crc) {
        return Ok(Fork::Unknown);
    }
    let Some(next) = boundaries.get(at + 1) else {
        return Ok(Fork::None);
    };
    Ok(match primary(next.block)? {
        Chain::Crc(crc) if crc != next.prev_crc => Fork::At(at),
        _ => Fork::None,
    })
}

/// Whether a log of `cluster` may be compared with a node of the primary that does not lead. That
/// node holds the newest topology, and has committed the blocks below `committed`.
///
/// The primary may get no leader before its own logs have rejoined. Those that are outside its
/// reign keep their vote. A log that starts later would seem to share no block with the node.
pub fn needs_no_leader(known: &Checkpoint, cluster: OriginId, committed: BlockNo) -> bool {
    is_outside_reign(known, cluster)
        && known.log_start.block <= committed
        && !active(Fault::RejoinNeedsLeader)
}

/// Whether `cluster` is the primary, and this log of it has acknowledged nothing in that reign.
fn is_outside_reign(known: &Checkpoint, cluster: OriginId) -> bool {
    let topology = known.topology.as_ref();
    topology.is_some_and(|it| it.primary == cluster && it.reign.0 != known.config_epoch)
}

/// Whether a log of `cluster` still votes once its tail is cut, given its checkpoint from before.
///
/// A log that has saved another cluster as the primary votes only in later reigns. Without a tail
/// that the primary never had, it is like any mirror that lags. A log that loses all its blocks is
/// like a new disk instead. A witness (`election/promises.rs`) has no ack to lose.
pub fn keeps_vote(known: &Checkpoint, cluster: OriginId, takes_whole_log: bool) -> bool {
    let may_vote = |it: &Topology| match it.primary == cluster {
        true => it.is_written() && is_outside_reign(known, cluster),
        false => !takes_whole_log,
    };
    known.history == History::Whole
        && known.topology.as_ref().is_some_and(may_vote)
        && !active(Fault::RejoinTakesVote)
}

/// The checkpoint of a log that ends at `from` now.
pub fn checkpoint_after_cut(known: Checkpoint, from: BlockNo, lost: bool) -> Checkpoint {
    let history = if lost { History::Lost } else { known.history };
    let mut faulty = known.faulty.clone();
    faulty.retain(|(_, end)| *end <= from);
    Checkpoint {
        // The checkpoint that marked the cut used the sequence number in between.
        sequence: known.sequence + 2,
        scan_from: known.scan_from.min(from),
        high_watermark: known.high_watermark.min(from),
        history,
        clean: false,
        faulty,
        // The operator has chosen to drop what follows.
        doubt: None,
        ..known
    }
}

/// Resets the log start in the checkpoint of a log that was cut there, so that the log can restart
/// at any block. The primary may never have had the block before it. Or no segment begins there, so
/// the log would lack the producers, cursors and tag of a segment's first block.
///
/// Returns the old start. An interrupted trim may have left segments below it, which must go before
/// the checkpoint is saved: they would count as the log again.
#[must_use]
pub fn forget_start(known: &mut Checkpoint) -> BlockNo {
    let start = known.log_start.block;
    (known.log_start, known.scan_from, known.high_watermark) = Default::default();
    known.faulty.clear();
    known.sequence += 1;
    start
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_at_the_start_of_a_trimmed_log_takes_the_whole_log() {
        let takes = |from, start| Fork::At(0).takes_whole_log(BlockNo(from), BlockNo(start));
        assert_eq!(
            [takes(7, 7), takes(8, 7), takes(0, 0)],
            [true, false, false]
        );
    }
}
