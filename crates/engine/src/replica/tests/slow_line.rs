//! A frame that takes longer than every timeout, and a line that stops in the middle of one.

use crate::link::LinkStatus;
use crate::replica::test_kit::Net;
use crate::replica::{Damaged, Role};
use millrace_wire::body::Body;
use millrace_wire::types::{BlockNo, ConnectionId, Epoch, NodeId};

const REPORT_US: u64 = 200_000;

fn electing() -> Net {
    let mut net = Net::new(3);
    for it in net.nodes.values_mut() {
        it.config.electing = true;
    }
    net.rebuild();
    net.start_all();
    net.advance(200_000);
    assert_eq!(net.node(1).replica.role(), Role::Leader);
    net
}

/// The data connection on which node 1 sends blocks to `node`.
fn data(net: &Net, node: u32) -> ConnectionId {
    let mut sent = net.sent.iter().rev();
    let run = sent.find(|it| it.to == NodeId(node) && matches!(it.body, Body::Replicate(_)));
    run.expect("the epoch's first block").connection
}

/// For `us`, no frame of `from` is complete, not even a heartbeat. Bytes reach the `moving` ends.
/// Afterwards the frames are delivered.
fn crawl(net: &mut Net, from: u32, moving: &[(u32, ConnectionId)], us: u64) {
    let mut held = Vec::new();
    net.hold_wire = true;
    for _ in 0..us / REPORT_US {
        net.advance(REPORT_US);
        for (node, connection) in moving {
            let now = net.now;
            let it = net.node(*node);
            it.replica.receiving(now, *connection, &it.log);
        }
        net.run();
        while let Some(frame) = net.wire.front() {
            if frame.from == NodeId(from) {
                held.extend(net.wire.pop_front());
            } else {
                net.deliver_some(1);
                net.run();
            }
        }
    }
    net.wire.extend(held);
    net.hold_wire = false;
}

#[test]
fn a_leader_behind_a_slow_line_keeps_its_links_and_its_epoch() {
    let mut net = electing();
    let moving = [2, 3].map(|node| (node, data(&net, node)));
    net.append(1, &[1]);
    crawl(&mut net, 1, &moving, 60_000_000);
    assert_eq!(net.closed, []);
    assert!(net.node(1).commit_nears > 250, "appends keep waiting");
    net.run();
    let leader = &net.node(1).replica;
    assert_eq!(
        (leader.role(), leader.epoch(), leader.high_watermark()),
        (Role::Leader, Epoch(1), BlockNo(2))
    );
}

#[test]
fn a_line_that_stops_within_a_frame_times_out_as_a_silent_one_does() {
    let mut net = Net::founded(3);
    let moving = [2, 3].map(|node| (node, data(&net, node)));
    net.append(1, &[1]);
    crawl(&mut net, 1, &moving, 20_000_000);
    let reports = net.node(1).commit_nears;
    net.hold_wire = true;
    net.advance(4_900_000);
    assert_eq!(net.link(2).status, LinkStatus::Replicating);
    net.advance(200_000);
    assert_eq!(net.link(2).status, LinkStatus::Disconnected);
    assert_eq!(net.node(1).commit_nears, reports);
}

#[test]
fn a_slow_minority_does_not_keep_appends_waiting() {
    let mut net = Net::founded(5);
    let moving = [(2, data(&net, 2))];
    net.append(1, &[1]);
    crawl(&mut net, 1, &moving, 20_000_000);
    assert_eq!(net.link(2).status, LinkStatus::Replicating);
    assert_eq!(net.node(1).commit_nears, 0);
}

#[test]
fn a_repair_waits_for_an_answer_that_is_arriving() {
    let mut net = Net::founded(2);
    let moving = [(2, data(&net, 2))];
    let damaged = [Damaged {
        first: BlockNo(0),
        prev_epoch: Epoch(0),
        max_bytes: 1 << 20,
    }];
    let repair = |net: &mut Net| {
        let now = net.now;
        let it = net.node(2);
        it.replica.repair(now, &damaged, &[], &it.log);
        it.replica.repair_status()
    };
    assert_eq!(repair(&mut net), "fetching from node 1");
    crawl(&mut net, 1, &moving, 60_000_000);
    assert_eq!(repair(&mut net), "fetching from node 1");
    assert_eq!(net.closed, []);
}

#[test]
fn a_new_leader_waits_for_the_blocks_that_it_fetches() {
    let mut net = Net::new(2);
    net.holds(1, &[1], 1);
    net.holds(2, &[1, 1, 1], 1);
    net.hold_wire = true;
    net.start_all();
    let is_fetch = |net: &Net| net.sent.iter().any(|it| matches!(it.body, Body::Fetch(_)));
    for _ in 0..100 {
        if !is_fetch(&net) {
            net.deliver_some(1);
            net.run();
        }
    }
    let fetch = net.sent.iter().find(|it| matches!(it.body, Body::Fetch(_)));
    let moving = [(1, fetch.expect("node 2 is ahead").connection)];
    crawl(&mut net, 2, &moving, 60_000_000);
    assert_eq!(net.closed, []);
    net.run();
    assert_eq!(net.node(1).replica.role(), Role::Leader);
}
