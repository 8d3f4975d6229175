//! Tests of the disk-number rules: which node is refused, and that the exchange always ends.

use super::*;

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

fn blank(node: u32, disk: u64) -> Standing {
    Standing {
        node: NodeId(node),
        disk,
        is_new: true,
        membership: Membership::default(),
        proof: Proof::Checked,
    }
}

fn member(node: u32, generation: u32, disk: u64) -> Member {
    Member {
        node: NodeId(node),
        generation,
        disk,
        address: String::new(),
    }
}

/// Three nodes with disks 11, 12 and 13 of one cluster.
fn cluster(number: u64) -> [Standing; 3] {
    let entries = [1, 2, 3].map(|node| member(node, 0, 10 + u64::from(node)));
    let membership = Membership::found(number, entries);
    [1, 2, 3].map(|node| Standing {
        is_new: false,
        membership: membership.clone(),
        ..blank(node, 10 + u64::from(node))
    })
}

/// Runs the exchange of `runtime/meeting.rs` between two nodes. Returns the refusal, if any.
fn meet(one: &mut Standing, two: &mut Standing, at_home: bool) -> Result<(), Code> {
    for _ in 0..8 {
        let (first, second) = (one.says(), two.says());
        let outcomes = [
            one.meet(two.node, &second, &NODES, at_home),
            two.meet(one.node, &first, &NODES, at_home),
        ];
        if outcomes == [Outcome::Agree, Outcome::Agree] {
            return Ok(());
        }
        let mut refused = None;
        for (standing, outcome) in [&mut *one, &mut *two].into_iter().zip(outcomes) {
            match outcome {
                Outcome::Learn(list) => standing.membership = list,
                Outcome::Refuse(code, _) => refused = Some(code),
                Outcome::Agree => panic!("one node agrees alone"),
                Outcome::Again => {}
            }
        }
        if let Some(code) = refused {
            return Err(code);
        }
    }
    panic!("{one:?} and {two:?} never end");
}

#[test]
fn members_of_a_cluster_agree() {
    let [mut one, mut two, _] = cluster(7);
    assert_eq!(meet(&mut one, &mut two, false), Ok(()));
    let (mut three, mut four) = (blank(1, 1), blank(2, 2));
    assert_eq!(meet(&mut three, &mut four, false), Ok(()), "no list yet");
    assert!(three.membership.is_none());
}

#[test]
fn a_node_without_the_list_gets_it_from_any_member() {
    let [mut one, mut two, _] = cluster(7);
    two.membership = Membership::default();
    assert_eq!(meet(&mut two, &mut one, false), Ok(()));
    assert_eq!(one.membership, two.membership);
}

#[test]
fn a_disk_of_another_cluster_is_refused() {
    let [mut one, ..] = cluster(7);
    let [_, _, mut foreign] = cluster(8);
    assert_eq!(meet(&mut one, &mut foreign, true), Err(Code::ForeignDisk));
    // A directory of an older version has records, and no list yet.
    foreign.membership = Membership::default();
    foreign.disk = 99;
    assert_eq!(meet(&mut one, &mut foreign, true), Err(Code::WrongDisk));
    assert_eq!(one, cluster(7)[0]);
}

#[test]
fn an_emptied_disk_is_taken_at_its_address_only() {
    let [mut one, mut two, mut old] = cluster(7);
    let mut new = blank(3, 23);
    assert_eq!(meet(&mut one, &mut new, false), Err(Code::NotReplaced));
    assert_eq!(meet(&mut one, &mut new, true), Ok(()));
    assert_eq!(new.membership.of(NodeId(3)), Some(&member(3, 1, 23)));
    // The old disk comes back before node 2 has heard of the new one.
    assert_eq!(meet(&mut one, &mut old, true), Err(Code::WrongDisk));
    assert_eq!(meet(&mut old, &mut two, true), Err(Code::WrongDisk));
    assert_eq!(two.membership, one.membership, "it tells of its end itself");
}

#[test]
fn an_order_names_the_new_address() {
    let [mut one, ..] = cluster(7);
    let mut new = blank(3, 23);
    let mut said = new.says();
    said.replaces = 1;
    said.address = "n4:7100".to_owned();
    let Outcome::Learn(list) = one.meet(NodeId(3), &said, &NODES, false) else {
        panic!("the order is refused");
    };
    let entry = list.of(NodeId(3)).expect("it is a member").clone();
    assert_eq!((entry.disk, entry.address.as_str()), (23, "n4:7100"));
    one.membership = list;
    let again = one.meet(NodeId(3), &said, &NODES, false);
    assert_eq!(again, Outcome::Again, "the same order changes nothing");
    assert_eq!(meet(&mut one, &mut new, false), Ok(()));
    // A disk with records is never accepted as a replacement, even on an operator's request.
    said.disk = 33;
    said.is_new = 0;
    let refused = one.meet(NodeId(3), &said, &NODES, true);
    assert_eq!(refused, Outcome::Refuse(Code::WrongDisk, [23, 33]));
}

#[test]
fn of_two_orders_at_once_one_wins_everywhere() {
    let [mut one, mut two, _] = cluster(7);
    let (mut new, mut newer) = (blank(3, 23), blank(3, 33));
    assert_eq!(meet(&mut one, &mut new, true), Ok(()));
    assert_eq!(meet(&mut two, &mut newer, true), Ok(()));
    assert_eq!(meet(&mut one, &mut two, true), Ok(()));
    assert_eq!(one.membership, two.membership);
    assert_eq!(meet(&mut one, &mut newer, true), Ok(()));
    assert_eq!(meet(&mut two, &mut new, true), Err(Code::WrongDisk));
}

#[test]
fn lists_of_other_nodes_are_refused() {
    let [one, mut two, _] = cluster(7);
    two.membership.members.pop();
    let outcome = one.meet(NodeId(2), &two.says(), &NODES, true);
    assert_eq!(outcome, Outcome::Refuse(Code::BadFrame, [0, 0]));
    two.membership = cluster(7)[1].membership.clone();
    two.membership.members[0].address = "a".repeat(ADDRESS_MAX + 1);
    let outcome = one.meet(NodeId(2), &two.says(), &NODES, true);
    assert_eq!(outcome, Outcome::Refuse(Code::BadFrame, [0, 0]));
}

/// Node 3 with a list from a release without checksums, once for each number that can be wrong.
fn with_one_wrong_number(sound: &Standing) -> Vec<Standing> {
    let changes: [fn(&mut Member); 5] = [
        |it| it.disk += 8,
        |it| it.disk -= 8,
        |it| it.generation ^= 1,
        |it| it.generation += 4,
        |it| it.address.push('1'),
    ];
    let wrong = |at: usize, change: fn(&mut Member)| {
        let mut standing = sound.clone();
        standing.proof = Proof::Unchecked;
        change(&mut standing.membership.members[at]);
        standing
    };
    (0..3)
        .flat_map(|at| changes.map(|it| wrong(at, it)))
        .collect()
}

#[test]
fn a_wrong_number_in_an_unchecked_list_never_spreads() {
    for generation in [0, 1] {
        let mut nodes = cluster(7);
        let entries = nodes.iter_mut().flat_map(|it| &mut it.membership.members);
        entries.for_each(|entry| entry.generation = generation);
        let [sound, _, three] = nodes;
        for mut wrong in with_one_wrong_number(&three) {
            let (mut one, before) = (sound.clone(), wrong.clone());
            one.proof = Proof::Unchecked;
            assert_eq!(meet(&mut one, &mut wrong, true), Err(Code::DisksUnknown));
            assert_eq!((&one.membership, &wrong), (&sound.membership, &before));
            // Node 2 has confirmed the list of node 1.
            one.proof = Proof::Checked;
            assert_eq!(meet(&mut one, &mut wrong, true), Ok(()), "{before:?}");
            assert_eq!((&one, &wrong.membership), (&sound, &sound.membership));
        }
    }
}

#[test]
fn checked_lists_with_different_first_disks_are_not_merged() {
    let [mut one, _, mut three] = cluster(7);
    three.membership.members[0].disk += 1;
    assert_eq!(meet(&mut one, &mut three, true), Err(Code::DisksUnknown));
    assert_eq!(one, cluster(7)[0]);
}

#[test]
fn a_lost_list_needs_every_peer_that_may_know_of_a_replacement() {
    let [mut one, mut two, old] = cluster(7);
    assert_eq!(meet(&mut two, &mut blank(3, 23), true), Ok(()));
    (one.membership, one.proof) = (Membership::default(), Proof::Lost(BTreeSet::new()));
    for _ in 0..2 {
        one = one.recall(old.node, &old.says(), &NODES);
        assert!(one.is_lost(), "it would accept the replaced disk");
        assert_eq!(one.says().cluster, 0, "it passes nothing on");
    }
    one = one.recall(two.node, &two.says(), &NODES);
    assert_eq!(
        (one.proof, one.membership),
        (Proof::Checked, two.membership)
    );
}
