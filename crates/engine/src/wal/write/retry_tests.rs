//! Tests of disk errors that pass: EINTR, EAGAIN and ECANCELED.

use crate::wal::op::{DiskError, DiskOp};
use crate::wal::rig::{Rig, config, log_of, value};
use crate::wal::{Output, State};
use millrace_wire::limits::DISK_REPEAT_MS;

/// Fails the oldest operation, and lets its pause pass.
fn fail(rig: &mut Rig, errno: i32) {
    let ticket = rig.pending[0].op.ticket();
    rig.complete_with(0, Err(DiskError::Errno(errno)));
    assert!(rig.pending.iter().all(|it| it.op.ticket() != ticket));
    if let Some(at) = rig.log.poll_timeout() {
        assert!(at > rig.now, "it pauses");
        rig.now = at;
        rig.log.on_time(at, &mut rig.pool);
        rig.drain();
    }
}

/// Fails every other operation that can be repeated.
fn run_failing(rig: &mut Rig, errno: i32) {
    rig.drain();
    while let Some(first) = rig.pending.first() {
        if !matches!(first.op, DiskOp::Free { .. }) {
            fail(rig, errno);
        }
        rig.complete(rig.pending.len() - 1);
    }
}

#[test]
fn recovery_and_appends_outlast_passing_errors() {
    for errno in [4, 11, 125] {
        let mut rig = Rig::start(config(), log_of(3).disk);
        run_failing(&mut rig, errno);
        for number in 3..10 {
            rig.append(&value(number, 15_000)).expect("room");
            run_failing(&mut rig, errno);
            assert_eq!(rig.log.durable_end(), rig.log.log_end());
        }
        assert_eq!(rig.log.state(), State::Open);
        let is_space = |output: &Output| matches!(output, Output::Space { .. });
        assert!(!rig.outputs.iter().any(is_space), "the disk is not full");
        assert_eq!(rig.restart().values().len(), 10);
    }
}

#[test]
fn an_error_that_does_not_pass_closes_the_log_and_names_the_limit() {
    let mut rig = Rig::start(config(), log_of(1).disk);
    let (began, mut attempts) = (rig.now, 0);
    rig.drain();
    while rig.log.state() != State::Failed {
        fail(&mut rig, 125);
        attempts += 1;
        assert!(attempts < 100, "the pauses grow");
    }
    assert!(rig.now.since_us(began) >= DISK_REPEAT_MS * 1000);
    let Some(Output::Failed(text)) = rig.outputs.last() else {
        panic!("{:?}", rig.outputs);
    };
    assert!(text.contains("ulimit -u") && !text.contains("device"));
}
