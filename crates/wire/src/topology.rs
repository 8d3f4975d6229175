//! The topology of a star: a primary cluster and the secondary clusters that mirror its logs.
//!
//! The same bytes are the body of a config batch, the end of a checkpoint, and part of a `Report`.
//! Fields are encoded as in `field.rs`:
//!
//! ```text
//! topology  format u8 (1), version u64, reign u64, primary u32, block u64, epoch u32, clusters
//! cluster   id u32, slot u8, from_now u8, removed u8, first u64, end u64, nodes
//! node      id u32, address
//! ```
//!
//! Each log stores its own copy. `block`, `epoch`, `first` and `end` refer to that log; the other
//! fields are equal in all logs.
//!
//! In the log, a topology is ordered with the records. Each segment repeats it, so it outlives
//! retention.

use super::body::BodyError;
use super::faults::{Fault, active};
use super::field::Field;
use super::streams::{LogKind, Tag};
use crate::limits::{MAX_CLUSTERS, MAX_NODES, TOPOLOGY_BYTES};
use crate::types::{BlockNo, Epoch, NodeId, OriginId};
use core::fmt;

const FORMAT: u8 = 1;

/// Orders topologies. A forced promotion raises the high 32 bits, and any other change the low 32.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(pub u64);

impl Version {
    /// The high 32 bits. Logs that were written under different branches may have diverged.
    pub fn branch(self) -> u32 {
        (self.0 >> 32) as u32
    }

    /// Whether a forced promotion made this version.
    pub fn is_forced(self) -> bool {
        self.0 > 0 && self.0 as u32 == 0
    }

    /// The version after an ordinary change.
    pub fn next(self) -> Version {
        Version(self.0 + 1)
    }

    /// The version after the cluster in `slot` is promoted by force. The slot is part of the
    /// number, so two clusters that are promoted from one topology never get the same version.
    pub fn forced(self, slot: u8) -> Version {
        let slots = MAX_CLUSTERS as u64;
        let promotions = u64::from(self.branch()) / slots + 1;
        Version((promotions * slots + u64::from(slot)) << 32)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.branch(), self.0 as u32)
    }
}

/// A node of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The node's id, which is unique only within its cluster.
    pub id: NodeId,
    /// Host and base port, as other clusters and their clients reach it.
    pub address: String,
}

/// A cluster of a star.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    /// The setting `cluster.id` of the cluster's nodes.
    pub id: OriginId,
    /// A permanent number, unique in the star. It is encoded in every epoch that this cluster
    /// leads, so two clusters never use the same epoch.
    pub slot: u8,
    /// Whether the cluster mirrors only the records written since it was added.
    pub from_now: bool,
    /// Whether it has left the star.
    pub removed: bool,
    /// The first block that it gets.
    pub first: BlockNo,
    /// One past the last block that it gets; 0 unless it is removed.
    pub end: BlockNo,
    /// The nodes that other clusters dial, by ascending id.
    pub nodes: Vec<Node>,
}

/// One version of a star's topology.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// Every node adopts the highest version that it learns of.
    pub version: Version,
    /// The version that last changed the primary; 0 if the primary has never changed.
    pub reign: Version,
    /// The cluster that takes appends.
    pub primary: OriginId,
    /// The block that brought this version into the log.
    pub block: BlockNo,
    /// The epoch of that block; 0 while a forced promotion is not in the log yet.
    pub epoch: Epoch,
    /// All clusters that were ever added, by ascending slot.
    pub clusters: Vec<Cluster>,
}

impl Topology {
    /// The cluster with this id.
    pub fn cluster(&self, id: OriginId) -> Option<&Cluster> {
        self.clusters.iter().find(|cluster| cluster.id == id)
    }

    /// Whether a block of the log holds this version.
    pub fn is_written(&self) -> bool {
        self.epoch.0 > 0
    }

    /// Orders the committed topologies of one log. Of two with the same version, one that is
    /// written to the log ranks above one that is not written yet.
    pub fn rank(&self) -> (Version, Epoch) {
        (self.version, self.epoch)
    }

    /// A copy to be written into `block` in `epoch`, with each cluster's `first` and `end` filled
    /// in. `previous` is the log's topology before that block.
    pub fn placed(&self, previous: Option<&Topology>, block: BlockNo, epoch: Epoch) -> Topology {
        let mut placed = self.clone();
        (placed.block, placed.epoch) = (block, epoch);
        for cluster in &mut placed.clusters {
            let before = previous.and_then(|previous| previous.cluster(cluster.id));
            (cluster.first, cluster.end) = match before {
                Some(before) if before.removed == cluster.removed => (before.first, before.end),
                _ if cluster.removed => (before.map_or(BlockNo(0), |it| it.first), block.next()),
                _ if cluster.from_now => (block, BlockNo(0)),
                _ => (BlockNo(0), BlockNo(0)),
            };
        }
        placed
    }

    /// A placed topology for a log of this kind, and with this tag. Every cluster gets the whole
    /// catalog and all of Kafka's groups, because their records count however old they are.
    pub fn for_log(mut self, kind: LogKind, tag: Option<&Tag>) -> Topology {
        let is_catalog = kind == LogKind::Catalog && !active(Fault::FromNowSkipsCatalog);
        if is_catalog || tag.is_some_and(Tag::holds_kafka_groups) {
            for cluster in &mut self.clusters {
                cluster.first = BlockNo(0);
            }
        }
        self
    }

    /// The bytes that a config batch, a checkpoint and a `Report` hold.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.put(&mut out);
        out
    }

    /// Reads a topology from the start of `bytes`. Returns it and the remaining bytes.
    pub fn decode(mut bytes: &[u8]) -> Option<(Topology, &[u8])> {
        Some((Topology::take(&mut bytes).ok()?, bytes))
    }

    fn is_plausible(&self) -> bool {
        let is_sound = |(index, cluster): (usize, &Cluster)| {
            usize::from(cluster.slot) < MAX_CLUSTERS
                && cluster.id.0 > 0
                && self.clusters[..index].iter().all(|it| it.id != cluster.id)
                && (1..=MAX_NODES).contains(&cluster.nodes.len())
                && cluster.nodes[0].id.0 > 0
                && cluster.nodes.is_sorted_by(|one, next| one.id < next.id)
        };
        self.clusters.is_sorted_by(|one, next| one.slot < next.slot)
            && self.clusters.iter().enumerate().all(is_sound)
            && self.cluster(self.primary).is_some_and(|it| !it.removed)
            && (1..1 << 62).contains(&self.version.0)
            && self.reign <= self.version
            && self.reign.branch() == self.version.branch()
            && (self.is_written() || self.reign.is_forced())
    }
}

impl Field for Version {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn take(from: &mut &[u8]) -> Result<Version, BodyError> {
        Field::take(from).map(Version)
    }
}

impl Field for Node {
    fn put(&self, out: &mut Vec<u8>) {
        self.id.put(out);
        self.address.put(out);
    }

    fn take(from: &mut &[u8]) -> Result<Node, BodyError> {
        let (id, address) = (Field::take(from)?, Field::take(from)?);
        Ok(Node { id, address })
    }
}

impl Field for Cluster {
    fn put(&self, out: &mut Vec<u8>) {
        self.id.put(out);
        self.slot.put(out);
        self.from_now.put(out);
        self.removed.put(out);
        self.first.put(out);
        self.end.put(out);
        self.nodes.put(out);
    }

    fn take(from: &mut &[u8]) -> Result<Cluster, BodyError> {
        Ok(Cluster {
            id: Field::take(from)?,
            slot: Field::take(from)?,
            from_now: Field::take(from)?,
            removed: Field::take(from)?,
            first: Field::take(from)?,
            end: Field::take(from)?,
            nodes: Field::take(from)?,
        })
    }
}

impl Field for Topology {
    fn put(&self, out: &mut Vec<u8>) {
        FORMAT.put(out);
        self.version.put(out);
        self.reign.put(out);
        self.primary.put(out);
        self.block.put(out);
        self.epoch.put(out);
        self.clusters.put(out);
    }

    fn take(from: &mut &[u8]) -> Result<Topology, BodyError> {
        let len = from.len();
        if u8::take(from)? != FORMAT {
            return Err(BodyError);
        }
        let topology = Topology {
            version: Field::take(from)?,
            reign: Field::take(from)?,
            primary: Field::take(from)?,
            block: Field::take(from)?,
            epoch: Field::take(from)?,
            clusters: Field::take(from)?,
        };
        let sound = len - from.len() <= TOPOLOGY_BYTES && topology.is_plausible();
        sound.then_some(topology).ok_or(BodyError)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    //! Tests of the topology: golden bytes, impossible values, versions and positions.

    use super::*;
    use crate::checkpoint::{self, Checkpoint};
    use crate::golden;
    use crate::limits::CHECKPOINT_COPY;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    const GOLDEN: &str = include_str!("../../../tests/data/wire/topology.txt");

    pub(crate) fn example() -> Topology {
        let nodes = |id, address: &str| {
            vec![Node {
                id: NodeId(id),
                address: address.to_owned(),
            }]
        };
        let block = BlockNo(0x2122_2324_2526_2728);
        Topology {
            version: Version(17 << 32 | 2),
            reign: Version(17 << 32),
            primary: OriginId(9),
            block,
            epoch: Epoch(0x1_0003),
            clusters: vec![
                Cluster {
                    id: OriginId(7),
                    removed: true,
                    end: block.next(),
                    nodes: nodes(1, "a:1"),
                    ..Cluster::default()
                },
                Cluster {
                    id: OriginId(9),
                    slot: 1,
                    from_now: true,
                    first: BlockNo(5),
                    nodes: nodes(4, "b:2"),
                    ..Cluster::default()
                },
            ],
        }
    }

    #[test]
    fn golden_bytes_are_written_and_read() {
        let bytes = golden::bytes(GOLDEN);
        assert_eq!(example().encode(), bytes);
        golden::assert_flips_show(&bytes, &example(), |bytes| Some(Topology::decode(bytes)?.0));
        assert!((0..bytes.len()).all(|len| Topology::decode(&bytes[..len]).is_none()));
    }

    #[test]
    fn impossible_topologies_are_refused() {
        for (what, at, byte) in [
            ("format", 0, 2),
            ("reign above version", 9, 3),
            ("reign on another branch", 13, 16),
            ("removed primary", 17, 7),
            ("unknown primary", 17, 8),
            ("cluster 0", 35, 0),
            ("cluster twice", 35, 9),
            ("flag", 40, 2),
            ("node 0", 60, 0),
            ("slot twice", 73, 0),
        ] {
            let bytes = golden::patched(&golden::bytes(GOLDEN), at..at + 1, &[byte]);
            assert_eq!(Topology::decode(&bytes), None, "{what}");
        }
    }

    #[test]
    fn the_largest_topology_fits_a_checkpoint_of_version_2() {
        let mut topology = example();
        let room = TOPOLOGY_BYTES - topology.encode().len();
        topology.clusters[0].nodes[0].address += &"x".repeat(room);
        let saved = Checkpoint {
            topology: Some(topology.clone()),
            ..Checkpoint::default()
        };
        let mut bytes = [0; CHECKPOINT_COPY];
        checkpoint::write(&mut bytes, &saved);
        assert_eq!((bytes[4], &bytes[1192..]), (2, &topology.encode()[..]));
        assert_eq!(checkpoint::read(&bytes), Some(saved));
        topology.clusters[0].nodes[0].address += "x";
        assert_eq!(Topology::decode(&topology.encode()), None);
    }

    #[test]
    fn forced_versions_are_distinct_and_beat_ordinary_ones() {
        let base = Version(5);
        assert!(Version(u32::MAX.into()) < base.forced(0));
        assert!(base.forced(1).next() < base.forced(2));
        assert!(base.forced(15) < base.forced(1).forced(0));
        assert!(base.forced(0).is_forced() && !base.forced(0).next().is_forced());
    }

    #[test]
    fn later_changes_move_neither_the_start_nor_the_end_of_a_copy() {
        let later = example().placed(Some(&example()), BlockNo(99), Epoch(7));
        assert_eq!(later.clusters, example().clusters);
        let first = example().placed(None, BlockNo(99), Epoch(7)).clusters;
        assert_eq!((first[0].end, first[1].first), (BlockNo(100), BlockNo(99)));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn accepted_bytes_are_written_back_unchanged(
            edits in prop::collection::vec((0..103_usize, any::<u8>()), 1..4),
        ) {
            let mut bytes = golden::bytes(GOLDEN);
            edits.into_iter().for_each(|(at, byte)| bytes[at] = byte);
            if let Some((topology, rest)) = Topology::decode(&bytes) {
                prop_assert_eq!(&[&topology.encode(), rest].concat(), &bytes);
            }
        }
    }
}
