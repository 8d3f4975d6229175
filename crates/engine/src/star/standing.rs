//! Derives a log's role from its topologies, and what it may append and send to mirrors.
//!
//! A log has two topologies. The *known* one is in its checkpoint: the highest that is committed in
//! this shard on any node, or that an operator forced. The *logged* one is the newest in its own
//! blocks, committed or not.
//!
//! A *reign* lasts from one change of the primary to the next. The log is a *member* (it leads
//! or follows) if the known topology names its cluster as primary and the log has joined that
//! reign. Otherwise it is a *mirror*, which only copies committed blocks. Each forced promotion
//! starts a new *branch* of the log, which may lack the old primary's last blocks.
//!
//! A log that is added to a running star has no topology, and `star.join` does not say who is the
//! primary today. So it *borrows* the role of its node's shard 0. It saves nothing of that, because
//! a log with a checkpoint is no longer blank, and could not be founded.

use super::output::{Config, Seat};
use crate::faults::{Fault, active};
use crate::replica::{LogView, StarTerms};
use core::ops::Range;
use millrace_wire::topology::{Topology, Version};
use millrace_wire::types::{BlockNo, OriginId};

#[derive(Debug)]
pub struct Standing {
    cluster: OriginId,
    /// Whether this cluster is the star's first primary, and so leads while there is no topology.
    is_founder: bool,
    known: Option<Topology>,
    joined: Version,
    /// The slot of a borrowed membership.
    borrowed_slot: Option<u8>,
}

impl Standing {
    pub fn new(config: &Config, known: Option<Topology>, joined: Version) -> Standing {
        Standing {
            cluster: config.cluster,
            is_founder: config.join.is_empty(),
            known,
            joined,
            borrowed_slot: None,
        }
    }

    pub fn known(&self) -> Option<&Topology> {
        self.known.as_ref()
    }

    pub fn version(&self) -> Version {
        self.known().map(|it| it.version).unwrap_or_default()
    }

    pub fn reign(&self) -> Version {
        let borrowed = self.borrowed_slot.map(|_| self.joined);
        self.known()
            .map(|it| it.reign)
            .or(borrowed)
            .unwrap_or_default()
    }

    /// The last reign in which this log became a member.
    pub fn joined(&self) -> Version {
        self.joined
    }

    pub fn is_primary(&self) -> bool {
        self.known()
            .map_or(self.is_founder, |it| it.primary == self.cluster)
    }

    pub fn is_member(&self) -> bool {
        self.is_primary() && self.joined == self.reign()
    }

    /// Whether this cluster was promoted by force and has not committed that promotion yet. In this
    /// phase (*levelling*) its nodes copy the old primary's blocks from one another.
    pub fn is_levelling(&self) -> bool {
        self.is_primary() && self.known().is_some_and(|it| !it.is_written())
    }

    /// Where this cluster's copy ends, if the cluster was removed.
    pub fn removed_at(&self) -> Option<BlockNo> {
        let own = self.known()?.cluster(self.cluster)?;
        own.removed.then_some(own.end)
    }

    /// Adopts a committed or forced topology if it is newer and lists this cluster.
    pub fn learn(&mut self, topology: &Topology) -> bool {
        let is_news = Some(topology.rank()) > self.known().map(Topology::rank)
            && topology.cluster(self.cluster).is_some();
        if is_news {
            self.known = Some(topology.clone());
        }
        is_news
    }

    /// The role that new logs may borrow.
    pub fn seat(&self) -> Option<Seat> {
        let (reign, slot) = (self.joined, self.known()?.cluster(self.cluster)?.slot);
        if self.is_member() && !self.is_levelling() {
            return Some(Seat::Member { reign, slot });
        }
        Some(Seat::Mirror)
    }

    /// Takes the role of shard 0, unless this log's own topologies say otherwise.
    pub fn borrow(&mut self, seat: Seat, log: &dyn LogView) {
        if self.known.is_some() {
            return;
        }
        (self.is_founder, self.joined, self.borrowed_slot) = match (seat, log.topology()) {
            (Seat::Member { reign, slot }, logged) if logged.is_none_or(|it| it.reign == reign) => {
                (true, reign, Some(slot))
            }
            // A log of the first reign that has yet to commit its topology is not new.
            (_, Some(logged)) if logged.reign.0 == 0 => return,
            _ if active(Fault::SecondaryFounds) => return,
            _ => (false, Version(0), None),
        };
    }

    pub fn join(&mut self) {
        assert!(self.is_primary(), "only a log of the primary joins a reign");
        self.joined = self.reign();
    }

    /// Makes the log a mirror until it joins again. This does not work in the star's first reign,
    /// whose number is 0.
    pub fn leave(&mut self) {
        self.joined = Version(0);
    }

    /// The logged topology, if it is newer than the known one and names another primary. Its block
    /// is the last one that this cluster may commit.
    pub fn closing<'a>(&self, log: &'a dyn LogView) -> Option<&'a Topology> {
        log.topology()
            .filter(|it| it.version > self.version() && it.primary != self.cluster)
    }

    /// The conditions under which the replica votes, leads and follows; none for a mirror.
    pub fn membership(&self, log: &dyn LogView) -> Option<StarTerms> {
        let own = self
            .known()
            .or(log.topology())
            .and_then(|it| it.cluster(self.cluster));
        self.is_member().then(|| StarTerms {
            reign: self.joined,
            slot: own.map(|cluster| cluster.slot).or(self.borrowed_slot),
            // The successor continues at the block after the topology that names it. Later
            // elections here leave only empty blocks, which are truncated.
            commit_limit: self.closing(log).map(|it| it.block.next()),
            is_leaving: self.is_levelling()
                && self.known().is_some_and(|it| it.clusters.len() == 1),
        })
    }

    /// The reign of this cluster, if the log has not joined it and lacks its forced promotion. It
    /// then holds no block that it has acknowledged in that reign. A copy of the promotion from
    /// `end` on is known not to be the committed one.
    pub fn missed_reign(&self, end: BlockNo, log: &dyn LogView) -> Option<Version> {
        let is_outside = self.is_primary() && !self.is_member() && !self.is_levelling();
        (is_outside && !self.is_on_branch(end, log)).then(|| self.reign())
    }

    /// Whether the log contains the last forced promotion. If not, it may have diverged.
    pub fn is_on_branch(&self, committed: BlockNo, log: &dyn LogView) -> bool {
        // Successive leaders may each write the same promotion, after different blocks. Only one of
        // those copies is committed, and only that copy counts.
        let counts =
            |it: &&Topology| !it.version.is_forced() || it.block < committed || self.knows(it);
        let logged = log.topology().filter(counts);
        logged.map_or(0, |it| it.version.branch()) == self.version().branch()
    }

    /// Whether `topology` is the known topology, and was written in the same block.
    pub fn knows(&self, topology: &Topology) -> bool {
        self.known().map(Topology::rank) == Some(topology.rank())
    }

    /// Detects a divergence that no feed can find, because either side has trimmed the block.
    /// Returns the number of the known topology's block if it is below `end`, and `log` is on an
    /// older branch. A log that has reached `end` must have held a different block there.
    pub fn fork_below(&self, end: BlockNo, log: &dyn LogView) -> Option<BlockNo> {
        let known = self.known().filter(|it| it.is_written())?;
        let differs = match log.topology() {
            Some(logged) => logged.version.branch() < known.version.branch(),
            // A reset has left only the epoch before the log's start. Epochs never fall in a log.
            None => log.is_empty() && log.epoch_before(log.log_start()) < known.epoch,
        };
        (differs && known.block < end).then_some(known.block)
    }

    /// The highest version in the blocks below `committed`, or 0 if the log may have diverged.
    pub fn held(&self, committed: BlockNo, log: &dyn LogView) -> Version {
        let both = self.known().into_iter().chain(log.topology());
        let held = both.filter(|it| it.is_written() && it.block < committed);
        match held.map(|it| it.version).max() {
            Some(version) if self.is_on_branch(committed, log) => version,
            _ => Version(0),
        }
    }

    /// The committed blocks that this node may send to `cluster`. None unless they are known to
    /// match the primary's (`sound`). The exception is a levelling cluster, whose nodes may always
    /// send their committed blocks to one another.
    pub fn share(
        &self,
        cluster: OriginId,
        committed: BlockNo,
        sound: bool,
    ) -> Option<Range<BlockNo>> {
        let receiver = self.known()?.cluster(cluster)?;
        let end = if receiver.removed {
            receiver.end.min(committed)
        } else {
            committed
        };
        if cluster == self.cluster {
            return (sound || self.is_levelling()).then_some(BlockNo(0)..end);
        }
        sound.then_some(receiver.first..end)
    }

    /// Whether the local committed blocks are known to match the primary's. `verified` means that a
    /// feed has compared them with its source.
    pub fn is_sound(&self, verified: bool, committed: BlockNo, log: &dyn LogView) -> bool {
        let is_written = self.known().is_some_and(Topology::is_written);
        is_written && (verified || self.is_on_branch(committed, log))
            || active(Fault::FeedWhileStale)
    }
}
