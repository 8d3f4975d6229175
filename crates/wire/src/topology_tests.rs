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
