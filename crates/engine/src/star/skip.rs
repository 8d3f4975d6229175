//! Whether a mirror may skip a *gap*: blocks that it lacks, and that all its sources have trimmed.
//!
//! A skip leads forward to committed blocks, so the mirror needs no leader and keeps its vote. Its
//! set may need that vote to get a leader. `choice.rs` says when a mirror skips, and
//! `wal/job/truncate.rs` how.

use super::standing::Standing;
use crate::faults::{Fault, active};
use crate::replica::{LogView, Replica};
use millrace_wire::types::OriginId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Skip {
    /// The log has diverged, or is a former primary's and lacks the promotion. An operator must
    /// look at the records that were never mirrored.
    Forbidden,
    /// A stream's own delete or limit has removed the old records, and a delete must free space.
    Dropping,
    /// The old records go to `salvaged/`. No checksum spans a gap, and this site may keep more than
    /// the primary.
    Keeping,
}

impl Skip {
    pub fn of(here: OriginId, standing: &Standing, replica: &Replica, log: &dyn LogView) -> Skip {
        let is_on_branch = standing.is_on_branch(replica.high_watermark(), log);
        let is_bare = || log.end_offset_of(log.log_start()) == log.end_offset_of(log.log_end());
        // A cluster that was added from now on lacks blocks that nothing has removed.
        let mut clusters = standing.known().into_iter().flat_map(|it| &it.clusters);
        let is_trimmed = (is_on_branch || active(Fault::DivergedMirrorResets))
            && (clusters.all(|it| it.first <= log.log_end()) || active(Fault::GapIsAlwaysTrim));
        if log.is_in_pool() && (is_trimmed || is_bare()) {
            return Skip::Dropping;
        }
        let writer = log
            .topology()
            .map_or(replica.config().log.origin, |it| it.primary);
        // An uncommitted copy of the last promotion names this cluster too. Its leader took no
        // appends, and the copy does not say who wrote the blocks before it.
        let branch = standing.version().branch();
        let has_promotion = is_on_branch
            || log
                .topology()
                .is_some_and(|it| it.version.branch() == branch);
        let is_former_primary =
            writer == here && !has_promotion && !active(Fault::FormerPrimarySkips);
        if is_former_primary || standing.fork_below(log.log_end(), log).is_some() {
            return Skip::Forbidden;
        }
        Skip::Keeping
    }
}
