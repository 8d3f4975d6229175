//! Tests of a full disk. Work that needs a new file waits, no durable data is lost, and the log
//! resumes automatically once there is space.

use crate::wal::op::{DiskError, DiskOp};
use crate::wal::rig::{EPOCH, Rig, config};
use crate::wal::{AppendRefusal, From, Output, State};
use millrace_wire::types::{BlockNo, Time};

const VALUE: usize = 15_000;

fn value(number: usize) -> Vec<u8> {
    let mut value = number.to_le_bytes().to_vec();
    value.resize(VALUE, number as u8);
    value
}

fn place_of(rig: &Rig, wanted: impl Fn(&DiskOp) -> bool) -> Option<usize> {
    rig.pending.iter().position(|pending| wanted(&pending.op))
}

fn is_provide(op: &DiskOp) -> bool {
    matches!(op, DiskOp::Provide { .. })
}

/// Completes everything, with no space for any file.
fn run_full(rig: &mut Rig) {
    rig.drain();
    while !rig.pending.is_empty() {
        match place_of(rig, is_provide) {
            Some(at) => rig.complete_with(at, Err(DiskError::NoSpace)),
            None => rig.complete(0),
        }
    }
}

/// A log with one block in its newest segment. It has already failed to get a next file.
fn full_log() -> Rig {
    let mut rig = Rig::created(config());
    rig.append(&value(0)).expect("room");
    // Provide the first segment file, but not the second.
    while place_of(&rig, is_provide).is_none() || rig.log.durable_end() == BlockNo(0) {
        rig.complete(0);
    }
    run_full(&mut rig);
    assert_eq!(rig.log.state(), State::Open, "a full disk closes nothing");
    assert!(rig.log.is_full());
    assert!(rig.outputs.contains(&Output::Space { full: true }));
    rig
}

/// Lets time pass until the log asks for its file again.
fn until_asked(rig: &mut Rig) {
    for _ in 0..10 {
        let at = rig.log.poll_timeout().expect("it wants to ask again");
        rig.now = rig.now.max(at);
        rig.log.on_time(rig.now, &mut rig.pool);
        rig.drain();
        if place_of(rig, is_provide).is_some() {
            return;
        }
    }
    panic!("it does not ask for a file again");
}

#[test]
fn a_full_disk_refuses_no_block_of_the_nodes_own_and_comes_back() {
    let mut rig = full_log();
    let mut kept = 1;
    while rig.append(&value(kept)).is_ok() {
        kept += 1;
        run_full(&mut rig);
        assert!(kept < 10, "a segment has an end");
    }
    assert_eq!(rig.append(&value(kept)), Err(AppendRefusal::Full));
    // Accepted batches that no longer fit wait in the open block. An epoch can still be opened.
    rig.log.discard_open();
    rig.drain();
    let durable = rig.log.durable_end();
    for _ in 0..2 {
        let pool = &mut rig.pool;
        let block = rig.log.append_local(rig.now, EPOCH, pool);
        assert!(block.is_ok(), "{block:?}");
        run_full(&mut rig);
    }
    assert_eq!(rig.log.durable_end(), BlockNo(durable.0 + 2));
    let before = rig.values();
    rig.outputs.clear();
    until_asked(&mut rig);
    rig.run();
    assert!(!rig.log.is_full());
    assert_eq!(rig.outputs, [Output::Space { full: false }]);
    rig.append_durably(&value(99));
    assert_eq!(rig.values()[..before.len()], before);
    let count = rig.log.durable_offset();
    let mut rig = rig.restart();
    assert_eq!(rig.values().len() as u64, count.0);
}

#[test]
fn a_full_disk_is_asked_less_and_less_often() {
    let mut rig = full_log();
    let mut pauses = Vec::new();
    for _ in 0..8 {
        let before = rig.now;
        until_asked(&mut rig);
        pauses.push(rig.now.since_us(before));
        run_full(&mut rig);
    }
    assert!(pauses.is_sorted(), "{pauses:?}");
    assert_eq!(pauses.last(), Some(&2_000_000));
    assert_eq!(times_told(&rig), 1);
}

/// How many times the log reported that the disk is full or has space again.
fn times_told(rig: &Rig) -> usize {
    let told = rig.outputs.iter();
    let told = told.filter(|output| matches!(output, Output::Space { .. }));
    told.count()
}

#[test]
fn a_name_that_finds_no_space_is_given_later() {
    let mut rig = Rig::created(config());
    rig.append(b"first").expect("room");
    let is_name = |op: &DiskOp| matches!(op, DiskOp::Name { .. });
    while place_of(&rig, is_name).is_none() {
        rig.complete(0);
    }
    let at = place_of(&rig, is_name).expect("just seen");
    rig.complete_with(at, Err(DiskError::NoSpace));
    rig.run();
    assert!(rig.log.is_full());
    assert_eq!(
        rig.log.durable_end(),
        BlockNo(0),
        "without a name it does not count"
    );
    rig.now = Time(rig.now.0 + 1_000_000);
    rig.log.on_time(rig.now, &mut rig.pool);
    rig.run();
    assert_eq!(
        (rig.log.durable_end(), rig.log.is_full()),
        (BlockNo(1), false)
    );
}

/// A write that needs new disk space may fail or complete only in part.
#[test]
fn a_write_that_finds_no_space_is_done_again() {
    let is_write = |op: &DiskOp| matches!(op, DiskOp::Write { .. });
    for answer in [Err(DiskError::NoSpace), Ok(512)] {
        let mut rig = Rig::created(config());
        rig.append_durably(b"durable");
        rig.append(b"waits").expect("room");
        rig.append(b"too").expect("room");
        rig.outputs.clear();
        for _ in 0..3 {
            while let Some(at) = place_of(&rig, is_write) {
                rig.complete_with(at, answer);
            }
            assert!(rig.log.is_full());
            rig.now = rig.log.poll_timeout().expect("it wants to write again");
            rig.log.on_time(rig.now, &mut rig.pool);
            rig.drain();
        }
        assert_eq!(rig.log.durable_end(), BlockNo(1));
        assert_eq!(times_told(&rig), 1);
        rig.run();
        assert!(!rig.log.is_full());
        assert_eq!(rig.values(), [&b"durable"[..], b"waits", b"too"]);
        assert_eq!(rig.restart().values().len(), 3);
    }
}

/// A write that is waiting for space was never acknowledged, so a stop does not wait for it. The
/// next start checks the files as it would after a crash.
#[test]
fn a_stop_does_not_wait_for_the_space_of_a_write() {
    let is_write = |op: &DiskOp| matches!(op, DiskOp::Write { .. });
    let mut rig = Rig::created(config());
    rig.append_durably(b"durable");
    rig.append(b"waits").expect("room");
    let at = place_of(&rig, is_write).expect("under way");
    rig.complete_with(at, Err(DiskError::NoSpace));
    rig.log.stop(rig.now, &mut rig.pool);
    rig.now = rig.log.poll_timeout().expect("one last attempt");
    rig.log.on_time(rig.now, &mut rig.pool);
    rig.drain();
    let at = place_of(&rig, is_write).expect("the last attempt");
    rig.complete_with(at, Err(DiskError::NoSpace));
    assert_eq!(rig.log.state(), State::Failed);
    assert_eq!(rig.pool.out(), 0, "every buffer was given back");
    assert_eq!(rig.restart().values(), [b"durable"]);
}

#[test]
fn a_log_on_a_full_disk_stops_cleanly() {
    let mut rig = full_log();
    let mut kept = 1;
    while rig.append(&value(kept)).is_ok() {
        kept += 1;
        run_full(&mut rig);
    }
    let durable = rig.log.durable_offset();
    rig.log.stop(rig.now, &mut rig.pool);
    run_full(&mut rig);
    assert_eq!(rig.log.state(), State::Stopped);
    assert_eq!(rig.pool.out(), 0, "every buffer was given back");
    assert!(rig.log.checkpoint().clean);
    let mut rig = Rig::start(rig.config, rig.disk);
    run_full(&mut rig);
    assert_eq!(rig.log.state(), State::Open, "and starts on one");
    assert_eq!(rig.values().len() as u64, durable.0);
}

#[test]
fn a_follower_keeps_what_needs_a_file_until_there_is_one() {
    let mut leader = Rig::created(config());
    for number in 0..9 {
        leader.append_durably(&value(number));
    }
    let mut follower = Rig::created(config());
    for block in 0..9 {
        let blocks = leader.load(From::Block(BlockNo(block)), 1).expect("held");
        follower.write_run(&blocks);
        run_full_but_first(&mut follower);
    }
    assert!(follower.log.is_full());
    let durable = follower.log.durable_end();
    assert!(durable < follower.log.log_end(), "the second segment waits");
    let next = leader.load(From::Block(durable), 1).expect("held");
    assert!(next[0].0.first_in_segment, "it begins a segment");
    until_asked(&mut follower);
    follower.run();
    assert_eq!(follower.log.durable_end(), BlockNo(9));
    assert_eq!(follower.values(), leader.values());
}

#[test]
fn a_follower_that_waits_for_a_file_trims_older_segments() {
    let (mut leader, mut follower) = (Rig::created(config()), Rig::created(config()));
    for number in 0..12 {
        leader.append_durably(&value(number));
        let blocks = leader
            .load(From::Block(BlockNo(number as u64)), 1)
            .expect("held");
        follower.write_run(&blocks);
        if number < 3 {
            follower.run();
        } else {
            run_full_but_first(&mut follower);
        }
    }
    let files = follower.disk.segments();
    assert!(follower.log.is_full() && files.len() > 1, "{files:?}");
    follower.log.note_committed(BlockNo(12));
    follower.log.trim(BlockNo(12));
    assert_eq!(Some(&follower.log.log_start().block.0), files.last());
}

/// Completes all operations, with disk space for only the given number of files.
fn run_with_files(rig: &mut Rig, files: usize) {
    rig.drain();
    while !rig.pending.is_empty() {
        let full = rig.disk.segments().len() >= files;
        match place_of(rig, is_provide) {
            Some(at) if full => rig.complete_with(at, Err(DiskError::NoSpace)),
            _ => rig.complete(0),
        }
    }
}

fn run_full_but_first(rig: &mut Rig) {
    run_with_files(rig, 1);
}

/// A follower with three segments of three blocks, but two files: the last segment waits for one.
fn waiting_follower() -> Rig {
    let mut leader = Rig::created(config());
    for number in 0..9 {
        leader.append_durably(&value(number));
    }
    let mut follower = Rig::created(config());
    for block in 0..9 {
        let blocks = leader.load(From::Block(BlockNo(block)), 1).expect("held");
        follower.write_run(&blocks);
        run_with_files(&mut follower, 2);
    }
    assert!(follower.log.is_full());
    assert_eq!(follower.log.durable_end(), BlockNo(6));
    follower.outputs.clear();
    follower
}

fn cut_done(rig: &Rig) -> bool {
    let done = |output: &Output| matches!(output, Output::Truncated);
    rig.outputs.iter().any(done)
}

#[test]
fn a_cut_needs_no_file_for_blocks_that_go() {
    for from in [5, 6] {
        let mut rig = waiting_follower();
        rig.log.truncate(BlockNo(from));
        run_with_files(&mut rig, 2);
        assert!(cut_done(&rig), "{:?}", rig.outputs);
        let ends = (rig.log.log_end(), rig.log.durable_end());
        assert_eq!(ends, (BlockNo(from), BlockNo(from)));
        assert_eq!(rig.values().len() as u64, from);
        let mut rig = rig.restart();
        assert_eq!(rig.values().len() as u64, from);
    }
}

/// A block that is kept waits for its file. A trim frees space, and the truncation continues.
#[test]
fn a_cut_that_waits_for_a_file_lets_trims_go_first() {
    let mut rig = waiting_follower();
    rig.log.truncate(BlockNo(7));
    run_with_files(&mut rig, 2);
    assert!(!cut_done(&rig) && rig.log.is_truncating());
    rig.log.note_committed(BlockNo(6));
    rig.log.trim(BlockNo(3));
    run_with_files(&mut rig, 2);
    assert!(cut_done(&rig), "{:?}", rig.outputs);
    assert_eq!(rig.log.log_start().block, BlockNo(3));
    assert_eq!(rig.log.durable_end(), BlockNo(7));
    assert_eq!(rig.disk.segments(), [3, 6]);
    let mut rig = rig.restart();
    assert_eq!(rig.values().len(), 4);
}

#[test]
fn a_log_stops_on_a_full_disk_though_a_cut_waits() {
    let mut rig = waiting_follower();
    rig.log.truncate(BlockNo(7));
    rig.log.stop(rig.now, &mut rig.pool);
    run_with_files(&mut rig, 2);
    assert_eq!(rig.log.state(), State::Stopped);
    assert_eq!(rig.pool.out(), 0, "every buffer was given back");
    let mut rig = Rig::start(rig.config, rig.disk);
    run_with_files(&mut rig, 2);
    assert_eq!(rig.log.state(), State::Open);
    assert_eq!(rig.values().len(), 6, "what was durable");
}

#[test]
fn the_oldest_operation_under_way_has_a_time() {
    let mut rig = Rig::created(config());
    rig.run();
    assert_eq!(rig.log.owed_since(), None, "the disk owes nothing");
    let start = rig.now.plus_us(1_000);
    for write in 0..2 {
        rig.now = start.plus_us(write);
        rig.log.advance_time(rig.now);
        rig.append(&value(0)).expect("room");
        rig.drain();
    }
    assert_eq!(rig.log.owed_since(), Some(start));
    rig.run();
    assert_eq!(rig.log.owed_since(), None);
}
