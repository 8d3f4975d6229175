//! Tests of the contents and order of the frames between a leader and its follower.

use crate::replica::test_kit::{Frame, Net};
use millrace_wire::body::{Body, PauseReason, Ping, Position, ReplicateOk, Resume};
use millrace_wire::types::{BlockNo, NodeId};

/// What a node sent since the frame with this number.
fn said(net: &Net, node: u32, since: usize) -> Vec<Frame> {
    let frames = net.sent[since..].iter();
    let of = frames.filter(|frame| frame.from == NodeId(node));
    of.cloned().collect()
}

fn acks(frames: &[Frame]) -> Vec<ReplicateOk> {
    let ack = |frame: &Frame| match &frame.body {
        Body::ReplicateOk(ok) => Some(ok.clone()),
        _ => None,
    };
    frames.iter().filter_map(ack).collect()
}

/// The leader sends blocks in a `Replicate`. The follower acks them with a `ReplicateOk` once they
/// are durable. That frame also returns the credit that the blocks used.
#[test]
fn a_block_is_sent_written_and_then_acked() {
    let mut net = Net::founded(2);
    net.node(2).hold_durable = true;
    let before = acks(&said(&net, 2, 0))
        .pop()
        .expect("the first block's ack");
    let since = net.sent.len();
    net.append(1, &[10, 20]);
    net.run();
    let runs: Vec<Frame> = said(&net, 1, since);
    let sent: Vec<(BlockNo, u32)> = runs
        .iter()
        .filter_map(|frame| match &frame.body {
            Body::Replicate(run) => Some((run.first, run.records)),
            _ => None,
        })
        .collect();
    assert_eq!(sent, [(BlockNo(1), 30)], "one run of two blocks");
    assert_eq!(net.node(2).log.blocks.len(), 3, "written");
    let early = acks(&said(&net, 2, since));
    assert!(
        early.iter().all(|ok| ok.durable_end == BlockNo(1)),
        "{early:?}"
    );

    net.make_durable(2, 3);
    net.run();
    let ok = acks(&said(&net, 2, since)).pop().expect("an ack");
    assert_eq!((ok.durable_end, ok.durable_offset.0), (BlockNo(3), 30));
    assert_eq!(ok.limits.records, before.limits.records + 30);
    assert_eq!(ok.limits.bytes, before.limits.bytes + 2 * 4096);
}

/// An overloaded follower sends `Pause`, and later `Resume` with the first block that it needs.
#[test]
fn a_follower_says_pause_and_resume() {
    let mut net = Net::founded(2);
    let since = net.sent.len();
    let it = net.node(2);
    it.replica.set_pause(Some(PauseReason::HighLoad), &it.log);
    net.run();
    net.append(1, &[1, 1]);
    net.run();
    let asked = said(&net, 2, since);
    let pauses = asked.iter().filter(
        |frame| matches!(&frame.body, Body::Pause(pause) if pause.reason == PauseReason::HighLoad),
    );
    assert_eq!(pauses.count(), 1);
    assert_eq!(net.node(2).log.blocks.len(), 1, "nothing came");

    let since = net.sent.len();
    let it = net.node(2);
    it.replica.set_pause(None, &it.log);
    net.run();
    let resume = said(&net, 2, since)
        .into_iter()
        .find_map(|frame| match frame.body {
            Body::Resume(Resume { next }) => Some(next),
            _ => None,
        });
    assert_eq!(
        resume,
        Some(BlockNo(1)),
        "it holds block 0 and wants block 1"
    );
    net.assert_converged();
}

/// A leader requests the follower's position before it sends anything else.
#[test]
fn where_asks_and_position_answers() {
    let mut net = Net::founded(2);
    net.append(1, &[1, 1]);
    net.run();
    let since = net.sent.len();
    net.restart(2);
    net.advance(3_000_000);
    let kinds: Vec<&str> = net.sent[since..].iter().map(|f| f.body.name()).collect();
    let first = |name| kinds.iter().position(|kind| *kind == name).expect(name);
    assert!(first("Where") < first("Position"));
    assert!(first("Position") < first("Replicate"));
    let position = said(&net, 2, since)
        .into_iter()
        .find_map(|frame| match frame.body {
            Body::Position(position) => Some(position),
            _ => None,
        });
    let Position {
        next, durable_end, ..
    } = position.expect("a position");
    assert_eq!(
        (next, durable_end),
        (BlockNo(3), BlockNo(3)),
        "blocks 0 to 2 are held"
    );
}

/// A heartbeat carries the leader's log end, regardless of how much was sent. The follower's lag is
/// the difference between that end and its own.
#[test]
fn a_follower_can_tell_its_own_lag() {
    let mut net = Net::founded(2);
    let it = net.node(2);
    it.replica.set_pause(Some(PauseReason::SlowDisk), &it.log);
    net.run();
    net.append(1, &[1, 1, 1]);
    let since = net.sent.len();
    net.advance(300_000);
    let ping = said(&net, 1, since)
        .into_iter()
        .find_map(|frame| match frame.body {
            Body::Ping(ping) => Some(ping),
            _ => None,
        });
    let Ping { log_end, .. } = ping.expect("a heartbeat");
    let own = net.node(2).log.durable_end;
    assert_eq!(
        (log_end, own),
        (BlockNo(4), BlockNo(1)),
        "three blocks behind"
    );
}
