//! A follower with a full disk refuses runs, grants no credit, stays connected and later resumes.

use crate::link::LinkStatus;
use crate::replica::test_kit::Net;
use millrace_wire::code::Code;
use millrace_wire::types::BlockNo;

#[test]
fn a_follower_without_space_keeps_its_link_and_goes_on_by_itself() {
    let mut net = Net::founded(3);
    net.append(1, &[1]);
    net.run();
    net.node(3).full = true;
    let connection = net.data_to(3);
    for _ in 0..5 {
        net.append(1, &[1]);
        net.run();
    }
    assert_eq!(
        net.nacks_of(3),
        [Code::NoSpace],
        "refused once, then nothing is sent"
    );
    let link = net.link(3);
    assert_eq!(link.status, LinkStatus::WaitingForCredit);
    assert_eq!(link.cause, "the follower's disk is full");
    // The other nodes form a majority. The follower still learns which of its blocks are committed.
    assert_eq!(net.node(1).replica.high_watermark(), BlockNo(7));
    assert_eq!(net.node(3).log.blocks.len(), 2);
    net.advance(12_000_000);
    // The leader retries after each rpc_timeout, in case the follower forgot that it owes a grant.
    assert_eq!(net.nacks_of(3), [Code::NoSpace; 3]);
    assert_eq!(net.link(3).status, LinkStatus::WaitingForCredit);
    assert_eq!(net.data_to(3), connection, "the link was kept");
    let it = net.node(3);
    it.full = false;
    it.replica.has_space();
    net.run();
    assert_eq!(net.link(3).status, LinkStatus::Replicating);
    net.assert_converged();
}

/// Without credit, the leader could send no second run whose refusal would tell it again.
#[test]
fn a_late_ack_of_earlier_blocks_does_not_hide_a_full_disk() {
    let mut net = Net::founded(3);
    net.node(3).hold_durable = true;
    for is_full in [false, true] {
        net.node(3).full = is_full;
        net.append(1, &[1]);
        net.run();
    }
    net.make_durable(3, 2);
    net.run();
    assert_eq!(net.link(3).matched, BlockNo(2));
    assert_eq!(net.link(3).cause, "the follower's disk is full");
    assert_eq!(net.nacks_of(3), [Code::NoSpace]);
}

/// Nothing is granted on a new connection either while the disk is full.
#[test]
fn a_full_follower_grants_nothing_on_a_new_connection() {
    let mut net = Net::founded(2);
    net.node(2).full = true;
    net.append(1, &[1]);
    net.run();
    net.disconnect(2, None);
    net.advance(3_000_000);
    let link = net.link(2);
    assert_eq!((link.credit_records, link.credit_bytes), (0, 0));
    assert_eq!(link.status, LinkStatus::WaitingForCredit);
    let it = net.node(2);
    it.full = false;
    it.replica.has_space();
    net.run();
    net.assert_converged();
}

/// A pause requested while the disk was full continues after space is freed.
#[test]
fn space_does_not_end_a_pause() {
    let mut net = Net::founded(2);
    net.node(2).full = true;
    net.append(1, &[1]);
    net.run();
    let it = net.node(2);
    it.replica
        .set_pause(Some(millrace_wire::body::PauseReason::Manual), &it.log);
    it.full = false;
    it.replica.has_space();
    net.run();
    assert_eq!(net.link(2).status, LinkStatus::Paused);
    let it = net.node(2);
    it.replica.set_pause(None, &it.log);
    net.run();
    net.assert_converged();
}

/// A truncation can reveal that the last block differs from the leader's. The next run is then
/// refused as diverged, and its credit comes back.
#[test]
fn a_run_that_does_not_continue_the_cut_log_is_a_contradiction() {
    let mut net = Net::founded(2);
    net.append(1, &[1]);
    net.run();
    let credit = net.link(2).credit_bytes;
    net.node(2).log.blocks[1].header_crc ^= 1;
    net.append(1, &[1]);
    net.run();
    assert_eq!(net.nacks_of(2), [Code::Diverged]);
    let link = net.link(2);
    assert_eq!(link.status, LinkStatus::Paused);
    assert!(link.cause.contains("diverged"), "{}", link.cause);
    assert_eq!(link.credit_bytes, credit, "nothing of it is held any more");
}
