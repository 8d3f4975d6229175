//! Tests of opening an epoch: who may lead, the preconditions, and the effect of a lost history.

use crate::replica::Role;
use crate::replica::test_kit::{Net, TestLog};
use millrace_wire::body::{Body, Channel, Pong, ReplicaHistory};
use millrace_wire::code::Code;
use millrace_wire::types::{BlockNo, Epoch, NodeId, Tick};

fn blank(net: &mut Net, node: u32) {
    let it = net.node(node);
    it.log = TestLog::default();
    it.promise.epoch = Epoch(0);
    it.promise.history = ReplicaHistory::Blank;
}

fn lost(net: &mut Net, node: u32) {
    net.node(node).promise.history = ReplicaHistory::Lost;
}

/// Without `--new-member`, a log counts as new only if every member reports it as new.
#[test]
fn a_log_is_founded_by_all_members() {
    let mut net = Net::new(3);
    net.start(1, 0);
    net.start(2, 0);
    net.run();
    net.advance(5_000_000);
    assert_eq!(net.node(1).replica.role(), Role::Opening);
    assert!(
        net.node(1)
            .notices
            .iter()
            .any(|text| text.contains("others: 2, answered: 1"))
    );
    net.start(3, 0);
    net.advance(2_000_000);
    assert_eq!(net.node(1).replica.role(), Role::Leader);
    net.assert_converged();
}

/// With `--new-member`, a majority is enough to start a new log.
#[test]
fn new_members_need_a_majority_only() {
    let mut net = Net::new(3);
    for node in 1..=2 {
        net.node(node).config.new_member = true;
    }
    net.rebuild();
    net.start(1, 0);
    net.start(2, 0);
    net.advance(2_000_000);
    assert_eq!(net.node(1).replica.role(), Role::Leader);
    assert_eq!(net.node(1).promise.history, ReplicaHistory::Whole);
}

/// More nodes use `--new-member` than a majority needs, including the preferred leader. The member
/// that still holds blocks starts its election first, so its blocks survive.
#[test]
fn new_members_stand_after_one_that_holds_blocks() {
    let mut net = Net::new(3);
    for node in 1..=3 {
        net.node(node).config.electing = true;
        net.node(node).config.new_member = node != 2;
    }
    net.rebuild();
    net.holds(2, &[1, 1, 1], 1);
    for node in [1, 3, 2] {
        net.start(node, 0);
    }
    net.advance(4_000_000);
    assert_eq!(net.node(2).replica.role(), Role::Leader);
    assert!(
        net.node(1).log.blocks.len() > 3,
        "brought up from what is left"
    );
}

/// A candidate's last blocks are damaged. It waits while a member that has not answered may hold
/// them. Once it knows that no other member does, it truncates them and leads.
#[test]
fn a_damaged_end_that_nobody_else_can_hold_is_cut() {
    let mut net = Net::new(3);
    for node in 1..=3 {
        net.node(node).config.electing = true;
    }
    net.rebuild();
    net.holds(1, &[1; 8], 1);
    net.holds(2, &[1; 4], 1);
    net.holds(3, &[1; 4], 1);
    net.node(1).log.damaged_from = Some(BlockNo(6));
    net.start(1, 3);
    net.start(2, 3);
    net.advance(4_000_000);
    assert_eq!(net.node(1).replica.role(), Role::Opening);
    assert_eq!(net.node(1).log.list(), [1; 8], "node 3 may hold them");
    net.start(3, 3);
    net.advance(4_000_000);
    assert_eq!(net.node(1).replica.role(), Role::Leader);
    let list = net.node(1).log.list();
    assert_eq!(&list[..6], [1; 6]);
    assert!(list.len() == 7 && list[6] > 1, "{list:?}");
    net.assert_converged();
}

/// A single member has no peer to recover its lost history from. It reports the problem and the
/// fix, and continues once the operator passes `--new-member`.
#[test]
fn a_member_that_is_alone_and_lost_takes_the_operators_word() {
    let mut net = Net::founded(1);
    net.append(1, &[1, 1]);
    net.run();
    net.kill(1);
    lost(&mut net, 1);
    net.node(1).promise.epoch = Epoch(0);
    let before = net.node(1).log.blocks.len();
    net.restart(1);
    net.advance(5_000_000);
    assert_eq!(net.node(1).replica.role(), Role::Opening);
    assert_eq!(
        net.node(1).replica.waits_for(),
        Some(&crate::trouble::EpochWait::Lost)
    );
    net.kill(1);
    net.node(1).config.new_member = true;
    net.restart(1);
    net.advance(2_000_000);
    let it = net.node(1);
    assert_eq!(it.replica.role(), Role::Leader);
    assert_eq!(it.replica.waits_for(), None);
    assert_eq!(it.promise.history, ReplicaHistory::Whole);
    assert_eq!(it.log.blocks.len(), before + 1, "nothing is gone");
}

/// A node with a replaced disk votes and counts towards a quorum only after it has caught up.
#[test]
fn blank_disk_does_not_vote() {
    let mut net = Net::new(3);
    net.holds(1, &[1, 1, 1], 1);
    net.holds(3, &[1, 1, 1, 1], 1);
    net.start(1, 0);
    net.start(2, 0);
    net.advance(5_000_000);
    assert_eq!(
        net.node(1).replica.role(),
        Role::Opening,
        "one whole history of three"
    );
    net.start(3, 0);
    net.advance(3_000_000);
    assert_eq!(net.node(1).replica.role(), Role::Leader);
    assert_eq!(
        net.node(1).log.list(),
        [1, 1, 1, 1, 2],
        "and the longest log was copied"
    );
    assert_eq!(net.node(2).promise.history, ReplicaHistory::Whole);
    net.kill(3);
    net.append(1, &[1]);
    net.run();
    assert_eq!(
        net.node(1).replica.high_watermark(),
        BlockNo(6),
        "now it counts"
    );
}

/// Acks from a replica that lost its history commit nothing until it has caught up.
#[test]
fn acks_of_a_lost_memory_do_not_count() {
    let mut net = Net::founded(3);
    net.append(1, &[1, 1]);
    net.run();
    net.kill(2);
    blank(&mut net, 2);
    net.restart(2);
    net.node(2).hold_durable = true;
    net.advance(2_000_000);
    let before = net.node(1).replica.high_watermark();
    net.kill(3);
    net.append(1, &[1]);
    net.run();
    net.make_durable(2, 2);
    net.run();
    assert_eq!(net.node(1).replica.high_watermark(), before);
    let end = net.node(2).log.blocks.len() as u64;
    net.make_durable(2, end);
    net.run();
    assert_eq!(net.node(2).promise.history, ReplicaHistory::Whole);
    assert_eq!(net.node(1).replica.high_watermark(), BlockNo(end));
}

/// Only a current leader may catch up a replica that lost its history. The other members must first
/// confirm that it is still the leader.
#[test]
fn a_lost_memory_waits_for_the_rest_of_the_set() {
    let mut net = Net::founded(3);
    net.append(1, &[1]);
    net.run();
    net.kill(3);
    net.kill(2);
    blank(&mut net, 2);
    net.restart(2);
    net.advance(3_000_000);
    assert_eq!(
        net.node(2).promise.history,
        ReplicaHistory::Blank,
        "node 3 might know better"
    );
    let cause = net.link(2).cause;
    assert!(cause.contains("majority of the others"), "{cause}");
    net.restart(3);
    net.advance(3_000_000);
    assert_eq!(net.node(2).promise.history, ReplicaHistory::Whole);
    net.assert_converged();
}

/// In a set of two, the leader needs no confirmation to catch up a follower with a new disk.
#[test]
fn a_set_of_two_replaces_its_follower() {
    let mut net = Net::founded(2);
    net.append(1, &[1, 1]);
    net.run();
    net.kill(2);
    blank(&mut net, 2);
    net.restart(2);
    net.advance(3_000_000);
    assert_eq!(net.node(2).promise.history, ReplicaHistory::Whole);
    net.assert_converged();
}

/// The leader holds every committed block, so it needs no vote with a history.
#[test]
fn a_set_of_two_opens_an_epoch_with_one_whole_member() {
    for (emptied, is_other_lost) in [(1, false), (2, false), (1, true), (2, true)] {
        let mut net = Net::founded(2);
        net.append(1, &[1, 1]);
        net.run();
        net.kill(1);
        net.kill(2);
        blank(&mut net, emptied);
        if is_other_lost {
            lost(&mut net, 3 - emptied);
        }
        net.restart(1);
        net.restart(2);
        net.advance(5_000_000);
        assert_eq!(net.node(1).replica.role() == Role::Leader, !is_other_lost);
        if !is_other_lost {
            assert_eq!(net.node(emptied).promise.history, ReplicaHistory::Whole);
            net.assert_converged();
        }
    }
}

/// A leader that lost its history waits for a majority of the other members and copies their
/// blocks. Only then does its history count as complete.
#[test]
fn a_leader_without_memory_copies_from_the_others() {
    let mut net = Net::new(3);
    net.holds(1, &[1], 1);
    lost(&mut net, 1);
    net.holds(2, &[1, 1, 2], 2);
    net.holds(3, &[1, 1], 2);
    net.start(1, 0);
    net.start(2, 0);
    net.advance(5_000_000);
    assert_eq!(
        net.node(1).replica.role(),
        Role::Opening,
        "two others are needed"
    );
    net.start(3, 0);
    net.advance(2_000_000);
    assert_eq!(net.node(1).log.list(), [1, 1, 2, 3]);
    assert_eq!(net.node(1).promise.history, ReplicaHistory::Whole);
    net.assert_converged();
}

/// A configured leader that is behind copies the missing blocks before it opens its epoch. It
/// truncates its own uncommitted suffix from an older epoch. Within one epoch, the longer log wins.
#[test]
fn fixed_leader_behind_its_followers_copies_first() {
    for own in [&[][..], &[1], &[1, 1, 1, 1, 1, 1], &[1, 1, 2, 2]] {
        let mut net = Net::new(3);
        net.holds(1, own, 3);
        net.holds(2, &[1, 1, 2, 3, 3], 3);
        net.holds(3, &[1, 1, 2, 3], 3);
        net.start_all();
        net.assert_converged();
        assert_eq!(net.node(1).log.list(), [1, 1, 2, 3, 3, 4], "from {own:?}");
    }
    let mut net = Net::new(3);
    net.holds(1, &[1, 1, 3, 3], 3);
    net.holds(2, &[1, 1, 2, 2, 2, 2], 2);
    net.holds(3, &[1, 1, 3], 3);
    net.start_all();
    net.assert_converged();
    assert_eq!(net.node(1).log.list(), [1, 1, 3, 3, 4]);
}

/// A new epoch is above all known epochs, and is saved before any frame carries it.
#[test]
fn the_epoch_is_new_and_saved_first() {
    let mut net = Net::new(3);
    net.holds(1, &[1], 1);
    net.holds(2, &[1], 7);
    net.holds(3, &[1], 3);
    net.node(1).hold_saves = true;
    net.start_all();
    assert_eq!(net.node(1).saves[0].1.epoch, Epoch(8));
    let asked = |net: &Net| {
        let asks = |body: &Body| matches!(body, Body::Where(body) if body.epoch.0 > 0);
        net.sent.iter().any(|frame| asks(&frame.body))
    };
    assert!(!asked(&net));
    net.release_saves(1);
    net.run();
    assert!(asked(&net));
    assert_eq!(net.node(1).replica.epoch(), Epoch(8));
}

/// A restarted leader waits up to `gather_us` for all members. After that a majority is enough.
#[test]
fn a_starting_leader_gathers_for_a_while() {
    let mut net = Net::new(3);
    for node in 1..=3 {
        net.holds(node, &[1], 1);
    }
    net.start(1, 0);
    net.start(2, 0);
    net.run();
    net.advance(900_000);
    assert_eq!(net.node(1).replica.role(), Role::Opening);
    net.advance(200_000);
    assert_eq!(net.node(1).replica.role(), Role::Leader);
}

/// A leader that learns of a higher promise steps down, logs that once, and opens a higher epoch.
#[test]
fn a_higher_promise_ends_a_leadership() {
    let mut net = Net::founded(3);
    net.append(1, &[1]);
    net.run();
    let control = net.connect(NodeId(1), NodeId(2), Channel::Control);
    let now = net.now;
    let it = net.node(1);
    let pong = Body::Pong(Pong {
        promised: Epoch(6),
        durable_end: BlockNo(0),
        sent_at_us: 0,
    });
    it.replica.on_body(now, control, &pong, &it.log);
    assert_eq!(it.replica.role(), Role::Opening);
    let header = it.log.next_header(Epoch(1), 1, 0, Tick(0));
    let hwm = it.replica.high_watermark();
    it.log.push(&header);
    it.replica.sealed(now, &header, &it.log);
    it.log.durable_end = BlockNo(3);
    it.replica.durable(now, &it.log);
    assert_eq!(
        it.replica.high_watermark(),
        hwm,
        "a fenced leader commits nothing"
    );
    net.run();
    net.advance(3_000_000);
    assert_eq!(net.node(1).fenced, [Epoch(1)]);
    assert_eq!(net.node(1).replica.epoch(), Epoch(7));
    assert!(net.closed.contains(&(NodeId(1), Code::NotLeader)));
    net.assert_converged();
}

/// The most up-to-date member dies while the candidate copies its suffix. The election restarts in
/// a new epoch with the remaining members.
#[test]
fn a_lost_source_begins_the_opening_again() {
    let mut net = Net::new(3);
    net.holds(1, &[1], 1);
    net.holds(2, &[1, 1, 1, 1, 1, 1, 1, 1], 1);
    net.holds(3, &[1, 1], 1);
    net.hold_wire = true;
    for node in 1..=3 {
        net.start(node, 0);
    }
    let fetches = |net: &Net| {
        let fetch = |body: &Body| matches!(body, Body::FetchOk(_));
        net.sent.iter().any(|frame| fetch(&frame.body))
    };
    while !fetches(&net) {
        net.deliver_some(1);
    }
    net.kill(2);
    net.hold_wire = false;
    net.advance(5_000_000);
    assert_eq!(net.node(1).replica.role(), Role::Leader);
    net.restart(2);
    net.advance(2_000_000);
    net.assert_converged();
}

/// Committed blocks that differ end the opening with a message; nothing is deleted.
#[test]
fn committed_blocks_are_never_cut_to_lead() {
    let mut net = Net::new(2);
    net.holds(1, &[1, 1, 1], 1);
    net.holds(2, &[1, 2, 2, 2], 2);
    net.start(1, 3);
    net.start(2, 4);
    net.advance(3_000_000);
    assert_eq!(net.node(1).replica.role(), Role::Opening);
    assert_eq!(net.node(1).log.list(), [1, 1, 1]);
    assert_eq!(net.node(2).log.list(), [1, 2, 2, 2]);
    let told = net
        .node(1)
        .notices
        .iter()
        .any(|text| text.contains("other blocks at block 1"));
    assert!(told, "{:?}", net.node(1).notices);
}

/// Another log can free a turn at any moment, so a candidate must be polled in full.
#[test]
fn a_candidate_is_not_routine() {
    let mut net = Net::new(3);
    net.node(1).config.electing = true;
    net.rebuild();
    net.start(1, 0);
    net.advance(5_000_000);
    let replica = &net.node(1).replica;
    assert_eq!(replica.role(), Role::Follower);
    assert!(!replica.has_output() && !replica.is_routine());
}
