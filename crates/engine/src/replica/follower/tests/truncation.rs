//! A follower truncates its log: for a conflicting run, or before a block that cannot be repaired.

use super::*;
use crate::link::LinkStatus;
use crate::replica::test_kit::Net;
use crate::replica::{Damaged, RepairResult};

#[test]
fn the_leader_resends_a_run_once_the_truncation_ends() {
    let mut net = Net::new(3);
    net.holds(1, &[1, 2], 2);
    net.holds(2, &[1, 1, 1], 2);
    net.holds(3, &[1, 2], 2);
    net.node(2).hold_truncation = true;
    net.start_all();
    net.advance(1_000_000);
    assert_eq!(net.node(2).log.list(), [1]);
    assert_eq!(net.nacks_of(2), [Code::Overloaded]);
    assert_eq!(net.link(2).status, LinkStatus::WaitingForCredit);
    assert_eq!(
        net.link(2).cause,
        "the follower is truncating or repairing its log"
    );

    net.advance(5_000_000);
    assert_eq!(net.nacks_of(2), [Code::Overloaded; 2], "one retry");
    assert_eq!(net.node(2).log.list(), [1]);

    net.node(2).log.truncating = false;
    net.node(2).replica.truncated();
    net.run();
    assert_eq!(net.node(2).log.list(), [1, 2, 3], "without a timeout");
    let link = net.link(2);
    assert_eq!(
        (link.status, link.connections),
        (LinkStatus::Replicating, 1)
    );
    assert_eq!(link.credit_bytes, net.link(3).credit_bytes);
}

/// The repair needs the connection, so damage that blocks a run must not end it.
#[test]
fn a_run_blocked_by_damage_waits_for_the_repair_on_the_same_connection() {
    // A follower that is sent a run, and a new leader that copies one.
    for (damaged, hidden) in [(2, (0, 4)), (1, (0, 1))] {
        let mut net = Net::new(3);
        for node in 1..=3 {
            let epochs: &[_] = if node == damaged {
                &[1; 5]
            } else {
                &[1, 1, 1, 2]
            };
            net.holds(node, epochs, 2);
        }
        net.node(damaged).log.hidden = Some(hidden);
        net.start_all();
        net.advance(1_000_000);
        assert_eq!(net.node(damaged).log.list(), [1; 5]);
        net.node(damaged).log.hidden = None;
        net.node(damaged).replica.truncated();
        net.advance(1_000_000);
        assert_eq!(net.node(damaged).log.list(), [1, 1, 1, 2, 3]);
        assert_eq!([net.link(2).connections, net.link(3).connections], [1, 1]);
    }
}

#[test]
fn a_corrupt_run_at_the_leaders_log_start_is_refused_as_corrupt() {
    let mut lone = Lone::holding(&[1]);
    lone.adopt(1);
    let leader = TestLog::of(&[1; 5]);
    let mut body = frame(&leader, 1, 3, leader.range(3, 5));
    body.log_start = BlockNo(3);
    assert_eq!(nack(&lone.push_frame(DATA, body, None).1).0, Code::BadCrc);
}

/// A follower that has asked for its damaged block 2. The leader's epoch is open if it has
/// reported a log start.
fn repairing(mesh: bool, leader_start: Option<u64>) -> Lone {
    let Lone { replica, log, .. } = Lone::holding(&[1; 4]);
    let config = Config {
        mesh,
        ..config(2, 3)
    };
    let mut lone = Lone::with(config, log, replica.promise());
    lone.log.damaged_from = Some(BlockNo(2));
    lone.adopt(1);
    if let Some(start) = leader_start {
        let mut body = frame(&lone.log, 1, 4, &[]);
        body.log_start = BlockNo(start);
        lone.push_frame(DATA, body, Some(Vec::new()));
    }
    let damaged = Damaged {
        first: BlockNo(2),
        prev_epoch: Epoch(1),
        max_bytes: 4096,
    };
    lone.replica.repair(NOW, &[damaged], &[], &lone.log);
    lone.act();
    assert!(matches!(lone.sent.pop(), Some(Body::Fetch(_))));
    lone
}

#[test]
fn a_follower_gives_up_a_block_that_its_leader_cannot_replace() {
    let cases = [(0, RepairResult::Unproven), (3, RepairResult::Useless)];
    let cases = [false, true].map(|mesh| cases.map(|case| (mesh, case)));
    for (mesh, (leader_start, result)) in cases.into_iter().flatten() {
        let mut lone = repairing(mesh, Some(leader_start));
        lone.replica.repair_ended(result, &lone.log);
        assert_eq!(lone.replica.promise().history, ReplicaHistory::Lost);
        lone.act();
        assert_eq!(lone.saves[0].1.history, ReplicaHistory::Lost);
        lone.save();
        assert_eq!(lone.log.list(), [1, 1]);
        assert_eq!(lone.replica.verified_end(), BlockNo(2));
        assert_eq!(lone.closed, [Code::Replaced]);
        assert!(lone.saves.is_empty(), "the history stays lost");
    }
}

#[test]
fn a_follower_keeps_a_damaged_block_in_all_other_cases() {
    let keeps = |mut lone: Lone, result, case: &str| {
        lone.replica.repair_ended(result, &lone.log);
        lone.act();
        assert_eq!(lone.log.list(), [1; 4], "{case}");
        assert_eq!(lone.replica.promise().history, ReplicaHistory::Whole);
    };
    keeps(
        repairing(false, Some(2)),
        RepairResult::Useless,
        "not trimmed",
    );
    keeps(repairing(false, Some(3)), RepairResult::Taken, "repaired");
    keeps(
        repairing(false, None),
        RepairResult::Unproven,
        "epoch not open",
    );
    let mut lone = repairing(true, Some(3));
    lone.replica.follower.forget_from(BlockNo(3));
    keeps(lone, RepairResult::Unproven, "the origin may lack block 3");
    let mut lone = repairing(false, Some(3));
    lone.log.damaged_from = None;
    keeps(lone, RepairResult::Unproven, "committed");
    let mut lone = repairing(false, Some(3));
    lone.log.truncating = true;
    keeps(lone, RepairResult::Unproven, "truncating");
    let mut lone = repairing(false, Some(3));
    lone.ask(DATA, 2);
    keeps(lone, RepairResult::Unproven, "saving a promise");
}
