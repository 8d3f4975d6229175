//! Chooses the node that feeds a mirror.
//!
//! A secondary's holders are ranked, starting with the shard's preferred leader. The best-ranked
//! reachable node is the *gateway*. It copies from the primary's leader, and the secondary's other
//! nodes copy from the gateway. So each block crosses the network between the clusters only once.
//! Within its cluster, a node depends only on better-ranked nodes for new blocks, which rules out
//! cycles. If the primary's leader is unreachable, a mirror copies from any node that is ahead.
//!
//! A source whose next block is damaged comes last. A mirror that keeps its records skips a gap
//! only if no source can continue its log.

use super::mirror::Mirror;
use super::output::{MirrorState, Peer};
use super::skip::Skip;
use super::sources::{Seen, Sources};
use super::standing::Standing;
use crate::faults::{Fault, active};
use crate::replica::{LogView, Replica};
use crate::trouble::MirrorCause;
use millrace_wire::limits::SOURCE_RETRY_MS;
use millrace_wire::types::{BlockNo, NodeId, OriginId, Time};

/// Everything that the choice depends on.
pub struct Choice<'a> {
    pub cluster: OriginId,
    /// How many nodes that cluster has.
    pub nodes: usize,
    pub now: Time,
    /// Whether the mirror still waits for those nodes.
    pub is_patient: bool,
    pub skip: Skip,
    pub standing: &'a Standing,
    pub sources: &'a Sources,
    pub mirror: &'a Mirror,
    pub replica: &'a Replica,
    pub log: &'a dyn LogView,
}

impl<'a> Choice<'a> {
    /// The source to copy from now. While `is_patient`, a node that can reach a better-ranked node
    /// waits for that node to become the gateway, and starts no feed from another cluster.
    pub fn best(&self) -> Option<Seen<'a>> {
        let committed = self.replica.high_watermark();
        let is_complete = self
            .standing
            .removed_at()
            .is_some_and(|end| end <= committed);
        if is_complete || self.mirror.diverged_at().is_some() {
            return None;
        }
        let current = self.usable().find(|it| self.is_current(it));
        let keeps_up = |it: &Seen| {
            self.is_current(it) || it.report.level || it.report.committed_end >= committed
        };
        let gateways = self
            .usable()
            .filter(|it| self.is_gateway(it) && keeps_up(it));
        if let Some(gateway) = gateways.min_by_key(|it| self.rank(it.peer.node)) {
            return Some(gateway);
        }
        let is_remote = current.is_some_and(|it| it.peer.cluster != self.cluster);
        let waits =
            self.is_patient && !is_remote && self.sources.seen().any(|it| self.outranks(it.peer));
        let mut near = self
            .usable()
            .filter(|it| !waits || it.peer.cluster == self.cluster);
        let ahead = near.clone().filter(|it| self.is_ahead(it));
        let ahead = ahead.max_by_key(|it| {
            let is_local = it.peer.cluster == self.cluster;
            (self.is_current(it), is_local, it.report.committed_end)
        });
        let leader = self.leader().map(|it| it.peer);
        near.find(|it| Some(it.peer) == leader)
            .or(ahead)
            .or_else(|| self.damaged_source())
            .or(current)
    }

    /// The primary's leader.
    pub fn leader(&self) -> Option<Seen<'a>> {
        let leads = |it: &Seen| it.report.leads.0 > 0 && it.report.reign == self.standing.reign();
        self.sources
            .seen()
            .filter(leads)
            .max_by_key(|it| it.report.leads)
    }

    /// Whether the current source passes on the leader's new blocks.
    pub fn is_fed(&self) -> bool {
        let mut current = self.usable().filter(|it| self.is_current(it));
        current.any(|it| it.report.member && it.report.fed || self.is_gateway(&it))
    }

    /// Whether the current source has trimmed the blocks that continue this log.
    pub fn has_gap_to_source(&self) -> bool {
        let mut current = self.sources.seen().filter(|it| self.is_current(it));
        current.any(|it| !self.continues(&it))
    }

    /// Whether a usable source has a committed block that this log lacks.
    pub fn is_behind(&self) -> bool {
        self.usable().any(|it| self.is_ahead(&it))
    }

    /// After a skip or damage, a source may have no block, although its log starts later.
    fn is_ahead(&self, source: &Seen) -> bool {
        let end = source.report.committed_end;
        let has_block = end > source.report.log_start || active(Fault::BehindWithoutBlock);
        end > self.replica.high_watermark() && has_block
    }

    pub fn state(&self) -> MirrorState {
        let (committed, log) = (self.replica.high_watermark(), self.log);
        let trimmed = self.willing().filter(|it| !self.continues(it));
        let kept_from = trimmed.map(|it| it.report.start_offset).min();
        let lacks_room = self.lacks_room() && kept_from.is_some() && !self.can_catch_up();
        if let Some(at) = self.mirror.diverged_at() {
            MirrorState::Diverged(at)
        } else if self
            .standing
            .removed_at()
            .is_some_and(|end| end <= committed)
        {
            MirrorState::Removed
        } else if self.stall().is_some() {
            MirrorState::Stalled
        } else if self.is_fed() && !lacks_room {
            MirrorState::Replicating
        } else if self.damaged_source().is_some() && !self.is_behind() {
            MirrorState::Stalled
        } else if let Some(to) = kept_from
            && (lacks_room || self.skip == Skip::Forbidden && !self.is_behind())
        {
            match self.standing.fork_below(log.log_end(), log) {
                Some(at) => MirrorState::Diverged(at),
                None => MirrorState::Gap(log.end_offset_of(committed).unwrap_or_default(), to),
            }
        } else if self.skip == Skip::Forbidden
            && let Some(at) = self.standing.fork_below(self.uncompared_end(), log)
        {
            MirrorState::Diverged(at)
        } else {
            MirrorState::NoSource
        }
    }

    /// The end of the blocks that no feed will compare. Those are the trimmed ones, or all
    /// committed ones if no source turns up: without a leader, only a node that is ahead is one.
    fn uncompared_end(&self) -> BlockNo {
        let awaits_feed = self.is_patient || self.mirror.source().is_some();
        if awaits_feed || active(Fault::DivergeOnlyWithSource) {
            return self.log.log_start();
        }
        self.log.log_start().max(self.replica.high_watermark())
    }

    /// Why the mirror has this `state`, unless it replicates.
    pub fn cause(&self, state: MirrorState) -> Option<MirrorCause> {
        Some(match state {
            MirrorState::Replicating => return None,
            MirrorState::NoSource => MirrorCause::NoSource,
            MirrorState::Stalled if let Some(stall) = self.stall() => stall,
            MirrorState::Stalled => match self.damaged_source() {
                Some(Seen {
                    peer,
                    damage: Some((block, _)),
                    ..
                }) => MirrorCause::SourceDamaged(peer, block),
                _ => MirrorCause::UnknownStall,
            },
            MirrorState::Gap(from, to) if self.lacks_room() => {
                MirrorCause::GapWithoutRoom(from, to)
            }
            MirrorState::Gap(from, to) => MirrorCause::Gap(from, to),
            MirrorState::Diverged(at) => MirrorCause::Diverged(at),
            MirrorState::Removed => MirrorCause::Removed,
        })
    }

    /// Why this node's disk takes no blocks.
    fn stall(&self) -> Option<MirrorCause> {
        if self.log.is_full() {
            Some(MirrorCause::DiskFull)
        } else if self.log.damaged_from().is_some() {
            Some(MirrorCause::DiskDamaged)
        } else {
            self.replica
                .is_disk_hung()
                .then_some(MirrorCause::DiskHangs)
        }
    }

    /// The nodes whose committed blocks this mirror may take.
    fn willing(&self) -> impl Iterator<Item = Seen<'a>> + Clone {
        self.sources.seen().filter(|it| {
            let Some(known) = self.standing.known() else {
                return false;
            };
            let is_local = it.peer.cluster == self.cluster;
            // An empty mirror does not start from another secondary, which may have joined the star
            // later and so lack the start of the log.
            let has_start = !self.log.is_empty()
                || is_local
                || it.peer.cluster == known.primary
                || self.standing.is_primary();
            let sound = it.report.sound || is_local && self.standing.is_levelling();
            sound && has_start && it.report.reign.branch() == known.version.branch()
        })
    }

    fn usable(&self) -> impl Iterator<Item = Seen<'a>> + Clone {
        self.willing().filter(|it| {
            let start = it.report.log_start;
            // A source that has just skipped a gap itself may have no block to continue with.
            let has_block = it.report.committed_end > start;
            !self.is_damaged(it) && (self.continues(it) || has_block && self.skips_to(start))
        })
    }

    fn continues(&self, source: &Seen) -> bool {
        self.mirror
            .can_continue_from(source.report.log_start, self.log)
    }

    /// Whether a source has more blocks that continue this log.
    fn can_catch_up(&self) -> bool {
        self.willing()
            .any(|it| self.continues(&it) && self.is_ahead(&it) && !self.is_damaged(&it))
    }

    /// Whether the mirror would now restart its log at a source's log start.
    pub fn skips_to(&self, start: BlockNo) -> bool {
        match self.skip {
            _ if start < self.replica.high_watermark() => false,
            Skip::Forbidden => false,
            Skip::Dropping => true,
            Skip::Keeping if self.mirror.can_continue_from(start, self.log) => false,
            Skip::Keeping if active(Fault::SkipNeedsLeader) && self.leader().is_none() => false,
            Skip::Keeping => {
                let own = self
                    .sources
                    .seen()
                    .filter(|it| it.peer.cluster == self.cluster);
                let has_heard_all = 1 + own.count() >= self.nodes || !self.is_patient;
                let may_retry = self
                    .mirror
                    .lacked_room_at()
                    .is_none_or(|at| self.is_long_ago(at));
                has_heard_all && may_retry && !self.can_catch_up()
            }
        }
    }

    /// Whether the last attempt to skip found no room for the old records.
    pub fn lacks_room(&self) -> bool {
        self.skip == Skip::Keeping && self.mirror.lacked_room_at().is_some()
    }

    fn is_long_ago(&self, at: Time) -> bool {
        self.now.since_us(at) >= SOURCE_RETRY_MS * 1000
    }

    /// Whether the source could not send a block that this mirror still needs from it.
    fn is_damaged(&self, source: &Seen) -> bool {
        let first = self.replica.high_watermark().max(source.report.log_start);
        source
            .damage
            .is_some_and(|(block, _)| (first..source.report.committed_end).contains(&block))
    }

    /// The damaged source to try. They take turns, because any of them may get its repair.
    fn damaged_source(&self) -> Option<Seen<'a>> {
        let fits = |it: &Seen| self.continues(it) || self.skips_to(it.report.log_start);
        let damaged = self.willing().filter(|it| self.is_damaged(it) && fits(it));
        damaged.max_by_key(|it| {
            (
                it.damage.is_some_and(|(_, at)| self.is_long_ago(at)),
                self.is_current(it),
            )
        })
    }

    fn is_current(&self, source: &Seen) -> bool {
        self.mirror.source() == Some((source.peer, source.connection))
    }

    fn is_gateway(&self, source: &Seen) -> bool {
        self.outranks(source.peer) && source.report.fed
    }

    fn outranks(&self, peer: Peer) -> bool {
        let holds = self
            .replica
            .roster()
            .is_none_or(|it| it.replicates_to(peer.node));
        let is_better = self.rank(peer.node) < self.rank(self.replica.config().node);
        peer.cluster == self.cluster && holds && is_better
    }

    fn rank(&self, node: NodeId) -> (bool, NodeId) {
        (node < self.replica.config().leader, node)
    }
}
