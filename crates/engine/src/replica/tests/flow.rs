//! Tests of link flow: the order of steps, credit accounting across reconnects, heartbeats, and
//! pauses that a follower requests automatically.

use crate::link::Backoff;
use crate::link::LinkStatus;
use crate::replica::test_kit::{Net, credit};
use millrace_wire::body::{Body, Channel, PauseReason};
use millrace_wire::limits::{
    FIRST_RETRY_MS, INITIAL_CREDIT_BYTES, LINK_QUEUE_BYTES, RETRY_BACKOFF_MS, RPC_TIMEOUT_MS,
};
use millrace_wire::types::{BlockNo, NodeId};

const TIMEOUT_US: u64 = RPC_TIMEOUT_MS * 1000;

/// Positions of the frames to and from node 2 that `wanted` picks, in the order of sending.
fn places(net: &Net, wanted: impl Fn(&Body) -> bool) -> Vec<usize> {
    let frames = net.sent.iter().enumerate();
    let found = frames.filter(|(_, frame)| wanted(&frame.body));
    found.map(|(place, _)| place).collect()
}

/// Sent, written, acked: no ack leaves before the follower's disk holds the block.
#[test]
fn sent_then_durable_then_acked() {
    let mut net = Net::founded(2);
    net.node(2).hold_durable = true;
    net.append(1, &[1]);
    net.run();
    assert_eq!(net.node(2).log.list(), [1, 1], "it was written");
    let acks = |net: &Net| {
        let is = |body: &Body| matches!(body, Body::ReplicateOk(ok) if ok.durable_end.0 == 2);
        places(net, is)
    };
    assert!(acks(&net).is_empty());
    assert_eq!(net.link(2).matched, BlockNo(1));
    net.make_durable(2, 2);
    net.run();
    let sent = places(
        &net,
        |body| matches!(body, Body::Replicate(run) if run.count > 0 && run.first.0 == 1),
    );
    assert_eq!((sent.len(), acks(&net).len()), (1, 1));
    assert!(sent[0] < acks(&net)[0]);
    assert_eq!(net.link(2).matched, BlockNo(2));
}

/// The first retry comes soon. The delay then doubles up to `retry_backoff_ms`. An attempt that
/// leads to an ack resets the delay.
#[test]
fn pauses_between_attempts_double() {
    let mut backoff = Backoff::default();
    let mut pauses = || -> Vec<u64> {
        let longest_us = RETRY_BACKOFF_MS * 1000;
        let six = (0..6).map(|_| backoff.failed(longest_us) / 1000).collect();
        (0..1000).for_each(|_| assert_eq!(backoff.failed(longest_us), longest_us));
        backoff.succeeded();
        six
    };
    assert_eq!(pauses(), [50, 100, 200, 400, 800, 1000]);
    assert_eq!(pauses(), [50, 100, 200, 400, 800, 1000]);
    assert_eq!(Backoff::default().failed(7), 7, "never above the bound");
}

/// Followers restart one after another. Each is reconnected after the shortest backoff.
#[test]
fn a_follower_that_is_back_at_once_is_followed_at_once() {
    let mut net = Net::founded(3);
    for _ in 0..5 {
        for node in [2, 3] {
            net.append(1, &[1]);
            net.run();
            net.restart(node);
            net.advance(2 * FIRST_RETRY_MS * 1000);
            assert_eq!(net.link(node).status, LinkStatus::Replicating);
        }
    }
    net.assert_converged();
}

/// A link loses its connection a thousand times, mostly with frames in flight. After each
/// reconnect, sender and receiver agree on the credit, and no credit has leaked.
#[test]
fn a_thousand_reconnects_leave_equal_books() {
    let mut net = Net::new(2);
    for it in net.nodes.values_mut() {
        it.config.initial_credit = credit(40, 12 * 4096);
    }
    net.rebuild();
    net.start_all();
    for round in 0..1000_usize {
        net.hold_wire = true;
        net.append(1, &[5, 1, 3]);
        net.deliver_some(round % 11);
        net.disconnect(2, Some(Channel::Data));
        net.hold_wire = false;
        net.advance(2 * FIRST_RETRY_MS * 1000);
        let (sender, link) = (net.link(2).account, net.link(2));
        let receiver = net.node(2).replica.granted();
        assert_eq!((sender.used, sender.limit), (receiver.used, receiver.limit));
        assert_eq!(receiver.held, credit(0, 0), "round {round}");
        let room = (link.credit_records, link.credit_bytes);
        assert_eq!(room, (40, 12 * 4096), "round {round}");
    }
    assert!(net.link(2).connections > 1000);
    net.assert_converged();
}

/// A data connection that dies silently is detected, even if the control connection is alive and
/// nothing is in flight. This also holds while the follower has paused the link.
#[test]
fn a_half_open_connection_is_missed() {
    for pause in [false, true] {
        let mut net = Net::founded(2);
        if pause {
            let it = net.node(2);
            it.replica.set_pause(Some(PauseReason::Manual), &it.log);
            net.run();
            assert_eq!(net.link(2).status, LinkStatus::Paused);
        }
        let data = net.data_to(2);
        net.dead.insert(data);
        if pause {
            let it = net.node(2);
            it.replica.set_pause(None, &it.log);
        }
        net.run();
        net.advance(TIMEOUT_US + 500_000);
        assert_eq!(net.link(2).connections, 2, "pause: {pause}");
        net.append(1, &[1]);
        net.run();
        assert_eq!(net.link(2).status, LinkStatus::Replicating);
        net.assert_converged();
    }
}

/// If received blocks wait too long for the disk, the follower requests a pause and gives that
/// reason. It stays connected for the whole pause and resumes automatically.
#[test]
fn a_slow_disk_asks_for_a_pause() {
    let mut net = Net::founded(2);
    net.node(2).hold_durable = true;
    net.append(1, &[1, 1]);
    net.run();
    net.advance(TIMEOUT_US / 2 - 100_000);
    assert_eq!(net.link(2).status, LinkStatus::Replicating);
    net.advance(500_000);
    let link = net.link(2);
    assert_eq!(link.status, LinkStatus::Paused);
    assert_eq!(link.cause, "follower: slow_disk");
    let sent = net.runs_to(2).len();
    net.append(1, &[1]);
    net.advance(3 * TIMEOUT_US);
    assert_eq!(net.runs_to(2).len(), sent);
    let link = net.link(2);
    assert_eq!((link.status, link.connections), (LinkStatus::Paused, 1));
    net.node(2).hold_durable = false;
    net.make_durable(2, 3);
    net.run();
    assert_eq!(net.link(2).matched, BlockNo(3), "acks count meanwhile");
    net.advance(TIMEOUT_US / 10);
    assert_eq!(net.link(2).status, LinkStatus::Replicating);
    net.assert_converged();
    let told = |text: &&String| text.contains("slow_disk") || text.contains("to resume");
    assert_eq!(net.node(2).notices.iter().filter(told).count(), 2);
}

/// A repair, rather than a write, may make the follower's waiting blocks durable. That also ends
/// the pause.
#[test]
fn a_pause_for_a_slow_disk_ends_without_a_write() {
    let mut net = Net::founded(2);
    net.node(2).hold_durable = true;
    net.append(1, &[1, 1]);
    net.run();
    net.advance(TIMEOUT_US);
    assert_eq!(net.link(2).status, LinkStatus::Paused);
    net.node(2).hold_durable = false;
    net.node(2).log.durable_end = BlockNo(3);
    net.sound(2);
    net.run();
    assert_eq!(
        net.link(2).matched,
        BlockNo(3),
        "what was repaired is acked"
    );
    net.advance(TIMEOUT_US / 5);
    let link = net.link(2);
    let same = (LinkStatus::Replicating, 1);
    assert_eq!((link.status, link.connections), same);
    net.assert_converged();
}

/// A follower requests a pause if its timer fires late twice in a row. One late timer may be a
/// clock step and is ignored. The follower resumes once it is on time again, unless an operator
/// paused the link.
#[test]
fn a_high_load_asks_for_a_pause() {
    let late = |net: &mut Net| {
        net.now = net.now.plus_us(TIMEOUT_US / 6);
        let now = net.now;
        let it = net.node(2);
        it.replica.on_time(now, &it.log);
        net.run();
    };
    let mut net = Net::founded(2);
    late(&mut net);
    net.advance(TIMEOUT_US / 10);
    assert_eq!(net.link(2).status, LinkStatus::Replicating);
    late(&mut net);
    late(&mut net);
    let link = net.link(2);
    assert_eq!(link.status, LinkStatus::Paused);
    assert_eq!(link.cause, "follower: high_load");
    net.advance(TIMEOUT_US / 10);
    assert_eq!(net.link(2).status, LinkStatus::Replicating);
    let it = net.node(2);
    it.replica.set_pause(Some(PauseReason::Manual), &it.log);
    late(&mut net);
    late(&mut net);
    net.advance(TIMEOUT_US);
    assert_eq!(net.link(2).cause, "follower: manual");
}

/// A link that never connected reports its status as dating from the leader's start, not 1970.
#[test]
fn a_link_that_never_connected_has_a_sensible_age() {
    let mut net = Net::new(2);
    assert_eq!(net.link(2).since_us, 0, "not started yet");
    net.start(1, 0);
    net.advance(700_000);
    let link = net.link(2);
    assert_eq!(link.status, LinkStatus::Disconnected);
    assert_eq!(link.since_us, 700_000);
}

/// A small block can pin a large buffer, so a link counts buffer sizes, not block sizes. With a
/// credit of 100 records, a link holds at most 10 MB for any block size.
#[test]
fn what_a_link_keeps_is_bounded_however_little_its_blocks_fill() {
    const MOST: usize = 10_000_000;
    for (records, buffer_bytes) in [
        (1, 0),
        (1, 4096),
        (1, 1 << 20),
        (100, 1 << 20),
        (1 << 18, 0),
    ] {
        let mut net = Net::new(3);
        for it in net.nodes.values_mut() {
            it.config.initial_credit = credit(100, INITIAL_CREDIT_BYTES);
        }
        net.rebuild();
        net.start_all();
        net.stuck.insert(NodeId(2));
        net.buffer_bytes = buffer_bytes;
        for _ in 0..110 {
            net.append(1, &[records]);
            net.run();
            let queued = net.link(2).queued_bytes;
            assert!(
                queued <= MOST,
                "{queued} bytes, {records} records in {buffer_bytes}"
            );
        }
        let queued = net.link(2).queued_bytes;
        assert!(queued > 0 && net.link(3).queued_bytes == 0);
        if (records, buffer_bytes) == (1, 1 << 20) {
            assert_eq!(queued, LINK_QUEUE_BYTES, "credit allowed a hundred buffers");
        }
        net.stuck.clear();
        let data = net.data_to(2);
        net.node(1).replica.payload_left(data, 64 << 20);
        net.run();
        assert_eq!(net.link(2).queued_bytes, 0);
        net.assert_converged();
    }
}
