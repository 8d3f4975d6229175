//! A deposed leader and a limit that was raised behind its back, frame by frame.

use super::confirming::judge;
use super::lockstep::Lockstep;
use super::streams::stream;
use crate::set::tenants::{label, limited};
use millrace::wire::body::Body;
use millrace::wire::membership::facts::TrimLimits;

const KEEPS_25_S: TrimLimits = TrimLimits {
    bytes: None,
    age_s: Some(25),
};

/// Another node takes over from node 1, and removes all limits.
fn raise_behind_node_1(set: &mut Lockstep) {
    let leader = set.depose_node_1();
    let raise = set.order_at(leader, 5, label(1, None));
    set.run_for(500_000);
    assert!(matches!(set.answer(raise), Some(Body::TagOk(ok)) if ok.is_accepted));
}

fn all_keep_everything(mut set: Lockstep) {
    set.held.clear();
    set.node(1).is_clock_stopped = false;
    set.run_for(2_000_000);
    judge(
        (1..=3).all(|it| set.status(it).log_start_offset.0 == 0),
        "records are gone",
    );
}

#[test]
fn a_paused_leader_does_not_trim_by_a_limit_that_was_raised() {
    let mut set = stream();
    set.order(2, limited(1, KEEPS_25_S));
    for _ in 0..16 {
        set.append_value(1, &vec![0; 600_000], None);
        set.settle();
    }
    raise_behind_node_1(&mut set);
    set.resume_after(1, 30_000_000);
    all_keep_everything(set);
}

#[test]
fn a_deposed_leader_with_a_full_disk_does_not_trim_by_a_late_order() {
    let mut set = stream();
    set.overfill(&[1], 4, 1);
    raise_behind_node_1(&mut set);
    set.order(2, label(1, Some(1)));
    set.settle();
    all_keep_everything(set);
}
