//! Tests of the roster's bytes in a checkpoint and in a frame.

use super::*;
use crate::checkpoint::{self, Checkpoint, MAX_FAULTY};
use crate::golden;
use crate::limits::CHECKPOINT_COPY;
use crate::types::BlockNo;
use proptest::prelude::*;

fn group(nodes: &[u32], leader: u32) -> Group {
    Group {
        nodes: nodes.iter().copied().map(NodeId).collect(),
        leader: NodeId(leader),
    }
}

fn joint() -> Roster {
    Roster {
        stamp: Stamp {
            epoch: Epoch(0x0102_0304),
            count: 0x0506_0708,
        },
        voters: group(&[1, 2, 7], 2),
        step: Step::Joint(group(&[2, 5, 9], 9)),
    }
}

/// Epoch, count, two masks over the holders 1, 2, 5, 7 and 9, two places, the step.
const GOLDEN: [u8; PACKED] = [4, 3, 2, 1, 8, 7, 6, 5, 0b01011, 0, 0b10110, 0, 1, 4, 2];

fn written(checkpoint: &Checkpoint) -> Vec<u8> {
    let mut bytes = vec![0; CHECKPOINT_COPY];
    checkpoint::write(&mut bytes, checkpoint);
    bytes
}

#[test]
fn a_checkpoint_has_the_golden_bytes_in_place_of_its_last_range() {
    let mut saved = Checkpoint::default();
    saved.set_roster(joint());
    saved.deleting = true;
    saved.faulty = vec![(BlockNo(1), BlockNo(2)); MAX_FAULTY - 1];
    let mut bytes = written(&saved);
    assert_eq!(
        (bytes[4], &bytes[1176..1191], bytes[1191]),
        (5, &GOLDEN[..], 1)
    );
    assert_eq!(checkpoint::read(&bytes), Some(saved));
    bytes[100] += 1;
    golden::reseal(&mut bytes, 8);
    assert_eq!(checkpoint::read(&bytes), None, "64 ranges leave no room");
}

#[test]
fn the_first_roster_keeps_the_old_format() {
    let members = [3, 4, 8].map(NodeId);
    let first = Roster::first(&members, ShardId(4)).unwrap();
    assert_eq!(first.voters, group(&[3, 4, 8], 4));
    let mut saved = Checkpoint::default();
    assert_eq!(saved.roster(), None);
    saved.log.shard = ShardId(4);
    saved.set_roster(first.clone());
    assert_eq!((written(&saved)[4], saved.roster()), (1, Some(first)));
}

proptest! {
    #[test]
    fn changed_bytes_are_refused_or_are_another_sound_roster(
        changes in prop::collection::vec((0..37_usize, 0..32_u8), 1..4),
    ) {
        let mut bytes = Vec::new();
        joint().put(&mut bytes);
        changes.into_iter().for_each(|(at, byte)| bytes[at] = byte);
        if let Ok(roster) = Roster::take(&mut &bytes[..]) {
            let mut again = Vec::new();
            roster.put(&mut again);
            prop_assert!(roster.is_sound() && bytes.starts_with(&again));
        }
    }
}
