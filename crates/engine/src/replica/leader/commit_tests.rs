//! Tests of the majority rule, as seen by the leader and by waiting appends.

use crate::replica::test_kit::Net;
use crate::replica::{Pending, Role};
use millrace_wire::code::Code;
use millrace_wire::types::{BlockNo, ConnectionId, Level, NodeId, Time};

/// An append is sent to every follower at once, and advances the published log end.
#[test]
fn an_append_wakes_every_link() {
    let mut net = Net::founded(3);
    net.hold_wire = true;
    net.append(1, &[1]);
    net.run();
    for node in 2..=3 {
        assert_eq!(net.runs_to(node).last(), Some(&(1, 1)));
        assert_eq!(net.link(node).lag_records, 1);
        assert_eq!(net.link(node).sent, BlockNo(2));
    }
}

/// Each link reports the bytes that it sent over the network, without padding.
#[test]
fn bytes_sent_are_counted_for_each_link() {
    let mut net = Net::founded(3);
    net.run();
    let before = [2, 3].map(|node| net.link(node).sent_bytes);
    net.append(1, &[1]);
    net.run();
    let sent = [2, 3].map(|node| net.link(node).sent_bytes);
    for (before, sent) in before.into_iter().zip(sent) {
        assert!((1..4096).contains(&(sent - before)), "{before} {sent}");
    }
    net.kill(3);
    net.append(1, &[1]);
    net.run();
    assert_eq!(
        net.link(3).sent_bytes,
        sent[1],
        "nothing goes to who is not there"
    );
    assert!(net.link(2).sent_bytes > sent[0]);
}

/// A set of three acks `quorum` once two copies are durable, and `leader` once the leader's copy is
/// durable. It answers `Unknown` on a timeout, but may still commit the batch later.
#[test]
fn a_quorum_is_two_durable_copies() {
    let mut net = Net::founded(3);
    for node in 1..=3 {
        net.node(node).hold_durable = true;
    }
    let mut pending = Pending::default();
    let client = ConnectionId(50);
    net.append(1, &[1]);
    net.run();
    for (token, level, until) in [
        (1, Level::Leader, 9_000_000),
        (2, Level::Quorum, 9_000_000),
        (3, Level::Quorum, 2_000_000),
    ] {
        pending.accept(token, client, BlockNo(1), level, Time(until));
    }
    let answers = |net: &Net, pending: &mut Pending<u32>| {
        let leader = &net.nodes[&NodeId(1)];
        pending.durable(leader.log.durable_end);
        pending.committed(leader.replica.high_watermark());
        core::iter::from_fn(|| pending.poll()).collect::<Vec<_>>()
    };
    assert_eq!(answers(&net, &mut pending), []);
    net.make_durable(1, 2);
    net.run();
    assert_eq!(answers(&net, &mut pending), [(1, Ok(()))]);
    pending.on_time(Time(2_000_000));
    assert_eq!(answers(&net, &mut pending), [(3, Err(Code::Unknown))]);
    net.make_durable(3, 2);
    net.run();
    assert_eq!(answers(&net, &mut pending), [(2, Ok(()))]);
    assert_eq!(net.node(1).replica.high_watermark(), BlockNo(2));
}

/// Blocks of earlier epochs commit only with a block of the current epoch (Raft, figure 8).
#[test]
fn older_epochs_commit_with_the_own_first_block() {
    let mut net = Net::new(3);
    for node in 1..=3 {
        net.holds(node, &[1, 1], 1);
        net.node(node).hold_durable = true;
    }
    net.start_all();
    assert_eq!(net.node(1).replica.role(), Role::Leader);
    assert_eq!(
        net.node(1).replica.high_watermark(),
        BlockNo(0),
        "both blocks are everywhere"
    );
    net.make_durable(2, 3);
    net.run();
    assert_eq!(
        net.node(1).replica.high_watermark(),
        BlockNo(0),
        "the leader's own disk counts"
    );
    net.make_durable(1, 3);
    net.run();
    assert_eq!(net.node(1).replica.high_watermark(), BlockNo(3));
}

/// The leader never commits past its own durable end, even if all followers hold more.
#[test]
fn the_leader_clamps_to_its_own_disk() {
    let mut net = Net::founded(3);
    net.node(1).hold_durable = true;
    net.append(1, &[1, 1]);
    net.run();
    assert_eq!(net.node(2).log.durable_end, BlockNo(3));
    assert_eq!(net.node(1).replica.high_watermark(), BlockNo(1));
    net.make_durable(1, 2);
    assert_eq!(net.node(1).replica.high_watermark(), BlockNo(2));
}
