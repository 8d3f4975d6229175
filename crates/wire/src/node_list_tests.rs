//! Tests of how node lists change, merge and travel.

use super::*;
use crate::code::Code;
use crate::disks::{Outcome, Proof};
use proptest::prelude::*;

const FIRST: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// A node of the cluster 1, 2, 3, or a blank one.
fn node(id: u32) -> Standing {
    let member = |node: NodeId| Member {
        node,
        generation: 0,
        disk: 100 + u64::from(node.0),
        address: String::new(),
    };
    let list = (id <= 3).then(|| Membership::found(7, FIRST.map(member)));
    Standing {
        node: NodeId(id),
        disk: 100 + u64::from(id),
        is_new: id > 3,
        membership: list.unwrap_or_default(),
        proof: Proof::Checked,
    }
}

fn change(add: &[u32], remove: &[u32]) -> Change {
    let place = |id: &u32| Place {
        address: format!("h{id}:1"),
        rack: "r".to_owned(),
    };
    let nodes = add
        .iter()
        .map(|id| (NodeId(*id), place(id), Some(100 + u64::from(*id))));
    Change {
        copies: 1,
        nodes: nodes.collect(),
        remove: remove.iter().copied().map(NodeId).collect(),
    }
}

fn apply(at: &mut Standing, add: &[u32], remove: &[u32]) {
    at.membership = change(add, remove).apply(at, 9).unwrap();
}

/// Lets two nodes compare lists until they agree, or one refuses.
fn meet(one: &mut Standing, two: &mut Standing) -> Result<(), Code> {
    for _ in 0..8 {
        let first = one.meet(two.node, &two.says(), &FIRST, true);
        let second = two.meet(one.node, &one.says(), &FIRST, true);
        let mut result = (first == Outcome::Agree && second == Outcome::Agree).then_some(Ok(()));
        for (at, outcome) in [(&mut *one, first), (&mut *two, second)] {
            match outcome {
                Outcome::Learn(list) => at.membership = list,
                Outcome::Refuse(code, _) => result = Some(Err(code)),
                Outcome::Agree | Outcome::Again => {}
            }
        }
        if let Some(result) = result {
            return result;
        }
    }
    panic!("{one:?} and {two:?} never agree");
}

#[test]
fn a_new_node_gets_the_list_only_once_it_is_added() {
    let (mut one, mut new) = (node(1), node(4));
    apply(&mut one, &[], &[]);
    assert_eq!(meet(&mut one, &mut new), Err(Code::NotJoined));
    assert!(new.membership.is_none());
    apply(&mut one, &[4], &[]);
    assert_eq!(meet(&mut one, &mut new), Ok(()));
    assert_eq!(new.membership.of(NodeId(4)).unwrap().generation, 0);
}

#[test]
fn a_removed_node_learns_of_it_and_is_not_believed() {
    let (mut one, mut three) = (node(1), node(3));
    apply(&mut one, &[], &[3]);
    apply(&mut three, &[5], &[]);
    assert_eq!(meet(&mut one, &mut three), Err(Code::Removed));
    assert!(three.membership.has_removed(NodeId(3)) && one.membership.of(NodeId(5)).is_none());
    assert!(
        change(&[3], &[])
            .apply(&one, 9)
            .unwrap_err()
            .contains("never used again")
    );
}

#[test]
fn a_repeated_change_keeps_the_version_and_a_seventeenth_node_is_refused() {
    let mut one = node(1);
    let all = Vec::from_iter(1..=17);
    apply(&mut one, &all[..16], &[]);
    assert_eq!(
        change(&all[..16], &[]).apply(&one, 9),
        Ok(one.membership.clone())
    );
    assert!(change(&all, &[]).apply(&one, 9).is_err());
}

#[test]
fn the_end_of_a_frame_has_these_golden_bytes() {
    let mut alone = node(4);
    apply(&mut alone, &[4, 5], &[]);
    apply(&mut alone, &[], &[5]);
    let resized = Resized {
        finalized: 0x80,
        ..alone.says().resized
    };
    let golden = b"\x02\x02\0\0\0\x04\0\0\0\x01\x01\0\x04\0\0\0\x04\0h4:1\x01\0r\x01\0\x05\0\0\0\
                   \x80\0\0\0\0\0\0\0";
    let mut bytes = Vec::new();
    resized.put(&mut bytes);
    assert_eq!(bytes, golden);
    assert_eq!(Resized::take(&mut &golden[..]), Ok(resized));
    assert!((1..golden.len()).all(|len| Resized::take(&mut &golden[..len]).is_err()));
}

proptest! {
    #[test]
    fn lists_become_equal_in_any_order_of_changes_and_meetings(
        steps in prop::collection::vec((0..3_usize, 0..3_u8, 4..9_u32), 0..20),
    ) {
        let (mut nodes, mut removed) = ([1, 2, 3].map(node), BTreeSet::new());
        let pair = |nodes: &mut [Standing; 3], at: usize| {
            let [one, two] = nodes.get_disjoint_mut([at, (at + 1) % 3]).unwrap();
            assert_eq!(meet(one, two), Ok(()));
        };
        for (at, kind, id) in steps {
            let list = &nodes[at].membership;
            match kind {
                0 if !list.has_removed(NodeId(id)) => apply(&mut nodes[at], &[id], &[]),
                1 if list.of(NodeId(id)).is_some() => {
                    removed.insert(NodeId(id));
                    apply(&mut nodes[at], &[], &[id]);
                }
                _ => pair(&mut nodes, at),
            }
        }
        (0..3).for_each(|at| pair(&mut nodes, at));
        prop_assert!(nodes.iter().all(|it| it.membership == nodes[0].membership));
        prop_assert!(removed.iter().all(|id| nodes[0].membership.of(*id).is_none()));
    }
}
