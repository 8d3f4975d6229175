//! Directed runs of cursors together with retention, full disks and late requests.
//!
//! One client plays the consumer or the operator, a request at a time. Each run ends with the usual
//! checks. Read `mod.rs` first.

use super::{FIRST, LEADER, SECOND, Traced, small_blocks, world};
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::runs::report::Report;
use crate::runs::{runs_exactly, scaled};
use crate::set::client::{ClientRequest, Waiting};
use crate::set::options::Options;
use crate::set::world::World;
use millrace::shard::Role;
use millrace::types::{Epoch, Offset};
use millrace::wire::body::{Body, Cursor};
use millrace::wire::code::Code;
use millrace::wire::cursors::{self, Entry, Marking, Operation, Position, Stamp};

/// The client that has no producer.
const CONSUMER: usize = 2;
const SEGMENT: u64 = 64 << 10;

fn request(operation: Operation, offset: u64, holder: u64) -> Cursor {
    Cursor {
        operation,
        name: match operation {
            Operation::List => None,
            _ => cursors::Name::new("a"),
        },
        position: Position::Offset,
        offset: Offset(offset),
        epoch: Epoch(0),
        holder,
        marking: Marking::Keep,
        trim_after_s: None,
        timeout_ms: 5_000,
    }
}

fn marking(age_s: u32) -> Cursor {
    Cursor {
        marking: Marking::Replace,
        trim_after_s: Some(age_s),
        ..request(Operation::Set, 0, 0)
    }
}

fn code_of(answer: &Body) -> Option<Code> {
    match answer {
        Body::Error(error) => Code::from_number(error.code),
        _ => None,
    }
}

/// Options for a set whose leader may hold changes of cursors.
fn holding() -> Options {
    let mut options = small_blocks();
    options.large_append = crate::parts::rng::Chance::NEVER;
    options.bookkeeping_allowance = Some(1 << 30);
    options
}

impl World {
    fn send_to_leader(&mut self, body: &Cursor, stamp: Option<Stamp>) -> Checked {
        self.hang_up(CONSUMER)?;
        self.connect(CONSUMER, LEADER);
        self.last_cursor_answer = None;
        let request = ClientRequest::Cursor(body.clone(), stamp);
        self.request(CONSUMER, request, Waiting::Cursor, body.timeout_ms);
        Ok(())
    }

    /// Sends a request until its outcome is known.
    fn ask_leader(&mut self, body: &Cursor, stamp: Option<Stamp>) -> Result<Body, Verdict> {
        for _ in 0..3 {
            self.send_to_leader(body, stamp)?;
            self.wait_for("an answer", |it| Ok(it.last_cursor_answer.is_some()))?;
            let answer = self.last_cursor_answer.take().expect("it came");
            if !matches!(code_of(&answer), Some(Code::Unknown | Code::NotReady)) {
                return Ok(answer);
            }
        }
        ensure(false, Name::Stuck, || format!("{body:?} gets no answer"))?;
        unreachable!("the check has failed")
    }

    /// Sends a request that must succeed.
    fn order_cursor(&mut self, body: &Cursor, stamp: Option<Stamp>) -> Checked {
        let answer = self.ask_leader(body, stamp)?;
        ensure(matches!(answer, Body::CursorOk(_)), Name::Stuck, || {
            format!("{body:?} gets {answer:?}")
        })
    }

    fn the_cursor(&mut self) -> Result<Option<Entry>, Verdict> {
        match self.ask_leader(&request(Operation::List, 0, 0), None)? {
            Body::CursorOk(ok) => Ok(ok.entries.first().copied()),
            other => panic!("a list gets {other:?}"),
        }
    }

    fn fresh_stamp(&mut self) -> Result<Option<Stamp>, Verdict> {
        let asking = request(Operation::Set, 0, 0);
        match self.ask_leader(&asking, Some(Stamp::NONE))? {
            Body::Error(it) if it.code == Code::CursorChanged.number() => {
                Ok(Some(Stamp::from_details([it.detail, it.detail_two])))
            }
            other => panic!("a request without a stamp gets {other:?}"),
        }
    }

    /// Lets the clients append until so many blocks are committed, and stops them.
    fn fill_to(&mut self, blocks: u64) -> Checked {
        self.clients_active = true;
        self.wait_for("the log to grow", |world| {
            Ok(world.observe(LEADER)?.high_watermark.0 >= blocks)
        })?;
        self.clients_active = false;
        self.run_for(100_000)
    }

    /// Opens the cursor, and commits each committed record. Returns their end.
    fn commit_each(&mut self) -> Result<u64, Verdict> {
        let end = self.observe(LEADER)?.committed_offset.0;
        self.order_cursor(&request(Operation::Open, 0, 7), None)?;
        for offset in 1..=end {
            self.order_cursor(&request(Operation::Commit, offset, 7), None)?;
        }
        Ok(end)
    }

    fn restart_leader(&mut self) -> Checked {
        self.crash_node(LEADER, false);
        self.start_node(LEADER)?;
        self.wait_for_leader()?;
        self.run_for(100_000)
    }

    /// Lets the clients append until these disks have no space for the next file.
    fn fill_disks(&mut self, nodes: &[usize]) -> Checked {
        for node in nodes {
            self.nodes[*node].disk.options_mut().full = true;
        }
        self.clients_active = true;
        self.wait_for("a full disk", |world| Ok(world.observe(nodes[0])?.is_full))?;
        self.clients_active = false;
        Ok(())
    }
}

/// A consumer commits each record of a log that is within its limit. The commits would take
/// several times that limit.
fn commits_of_each_record(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let (limit, allowance) = (5 * SEGMENT, 4 * SEGMENT);
    let mut options = holding();
    options.max_block_records = 1000;
    options.disk.latency_us = (10_000, 12_000);
    (options.client_every_us, options.client_window) = (1_000, 8);
    (options.value_bytes, options.batch_timeout_us) = (20, 50_000);
    options.bookkeeping_allowance = Some(allowance);
    match seed % 2 {
        0 => options.retention.trim_bytes = Some(limit),
        _ => options.retention.refuse_bytes = Some(limit),
    }
    let mut world = world(seed, options, trace)?;
    world.wait_for_leader()?;
    world.fill_to(12)?;
    let before = world.observe(LEADER)?;
    let end = world.commit_each()?;
    assert!(end * 4096 > 3 * allowance, "{end} records are too few");
    let after = world.observe(LEADER)?;
    ensure(after.log_start_offset.0 == 0, Name::TrimmedEarly, || {
        format!("commits have pushed {} records out", after.log_start_offset)
    })?;
    let counted = [&before, &after].map(|it| it.size.record_bytes);
    ensure(counted[1] <= counted[0], Name::TrimmedEarly, || {
        format!("commits have raised the bytes that count against the limit: {counted:?}")
    })?;
    let grown = after.damage.bytes - before.damage.bytes;
    ensure(grown <= 2 * allowance + SEGMENT, Name::Stuck, || {
        format!("commits take {grown} bytes, and their allowance is {allowance}")
    })?;
    // Commits are held now. A step back must outlive the leader all the same.
    world.order_cursor(&request(Operation::Set, end, 0), None)?;
    world.order_cursor(&request(Operation::Set, 3, 0), None)?;
    world.restart_leader()?;
    let cursor = world.the_cursor()?;
    let is_back = cursor.is_some_and(|it| it.offset.0 == 3);
    ensure(is_back, Name::AckedLost, || {
        format!("the cursor was set to 3, and is {cursor:?}")
    })?;
    let start = world.observe(LEADER)?.log_start_offset;
    ensure(start.0 == 0, Name::TrimmedEarly, || {
        format!("a restart has pushed {start} records out")
    })?;
    world.come_to_rest()?;
    Ok(world.finish())
}

/// A marked cursor frees segments on every node, whichever disks are full.
fn queue_on_full_disks(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut options = holding();
    // With elections, a leader that alone is full hands over.
    options.electing = seed % 3 < 2 && (seed / 6).is_multiple_of(2);
    let mut world = world(seed, options, trace)?;
    world.wait_for_leader()?;
    world.order_cursor(&marking(0), None)?;
    world.fill_to(40)?;
    let full = [&[LEADER, FIRST, SECOND][..], &[FIRST, SECOND], &[LEADER]];
    world.fill_disks(full[seed as usize % 3])?;
    // A leader with space runs ahead of its followers meanwhile.
    world.clients_active = true;
    world.run_for(seed / 3 % 2 * 300_000 + 1)?;
    world.clients_active = false;
    let end = world.commit_each()?;
    for node in [LEADER, FIRST, SECOND] {
        world.wait_for("a trim", |world| Ok(world.observe(node)?.log_start.0 >= 24))?;
        let start = world.observe(node)?.log_start_offset.0;
        ensure(start <= end, Name::TrimmedEarly, || {
            format!("node {node} starts at {start}, and the cursor is at {end}")
        })?;
    }
    // With space, the leader writes what it has held.
    world.heal()?;
    world.wait_for("all lags to reach 0", World::at_rest)?;
    world.restart_leader()?;
    let cursor = world.the_cursor()?.map(|it| it.offset.0);
    ensure(cursor == Some(end), Name::AckedLost, || {
        format!("the cursor was at {end}, and is at {cursor:?} after a restart")
    })?;
    world.come_to_rest()?;
    Ok(world.finish())
}

/// A consumer drains full disks while one follower is away. Then the leader dies.
fn drained_then_leader_lost(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut options = holding();
    options.electing = true;
    let mut world = world(seed, options, trace)?;
    world.wait_for_leader()?;
    // The mark's age keeps the disks full.
    world.order_cursor(&marking(3600), None)?;
    world.fill_to(20)?;
    world.fill_disks(&[LEADER, FIRST, SECOND])?;
    world.run_for(300_000)?;
    let (away, other) = [(FIRST, SECOND), (SECOND, FIRST)][seed as usize % 2];
    world.cut_off(away, true);
    let end = world.commit_each()?;
    world.crash_node(LEADER, false);
    if seed % 4 >= 2 {
        world.crash_node(other, false);
        world.start_node(other)?;
    }
    world.cut_off(away, false);
    let leads = |world: &mut World, node| world.observe(node).map(|it| it.role == Role::Leader);
    world.wait_for("another leader", |it| {
        Ok(leads(it, away)? || leads(it, other)?)
    })?;
    let leader = if leads(&mut world, away)? {
        away
    } else {
        other
    };
    let cursor = world.observe(leader)?.cursors[0];
    ensure(
        (cursor.offset.0, cursor.holder) == (end, 7),
        Name::AckedLost,
        || format!("the cursor was at {end}, and the next leader has {cursor:?}"),
    )?;
    world.come_to_rest()?;
    Ok(world.finish())
}

/// A consumer commits records that only the leader has, because the other disks are full.
fn commit_past_the_majority(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut world = world(seed, holding(), trace)?;
    world.wait_for_leader()?;
    world.order_cursor(&request(Operation::Open, 0, 7), None)?;
    world.fill_to(20)?;
    world.fill_disks(&[FIRST, SECOND])?;
    world.clients_active = true;
    world.run_for(300_000)?;
    world.clients_active = false;
    world.run_for(100_000)?;
    let status = world.observe(LEADER)?;
    let (committed, own) = (status.committed_offset.0, status.durable_offset.0);
    assert!(committed < own, "the leader is not ahead");
    let answer = world.ask_leader(&request(Operation::Commit, own, 7), None)?;
    let is_refused = code_of(&answer) == Some(Code::NoSpace);
    ensure(is_refused, Name::AckedBeforeDurable, || {
        format!("a majority has {committed} records, and a commit of {own} gets {answer:?}")
    })?;
    world.order_cursor(&request(Operation::Commit, committed, 7), None)?;
    world.come_to_rest()?;
    Ok(world.finish())
}

/// A held commit is still in the checkpoints when the cursor is set back in the log.
fn set_back_after_a_held_commit(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut world = world(seed, holding(), trace)?;
    world.wait_for_leader()?;
    world.order_cursor(&marking(3600), None)?;
    world.fill_to(20)?;
    world.fill_disks(&[LEADER, FIRST, SECOND])?;
    world.commit_each()?;
    world.heal()?;
    world.wait_for("all lags to reach 0", World::at_rest)?;
    world.order_cursor(&request(Operation::Set, 2, 0), None)?;
    let before = world.the_cursor()?;
    world.restart_leader()?;
    let after = world.the_cursor()?;
    ensure(before == after, Name::AckedLost, || {
        format!("a restart has turned {before:?} into {after:?}")
    })?;
    world.come_to_rest()?;
    Ok(world.finish())
}

/// On a full disk, a cursor is set back before the segments that it had passed are old enough.
fn setback_on_a_full_disk(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut world = world(seed, holding(), trace)?;
    world.wait_for_leader()?;
    world.order_cursor(&marking(2), None)?;
    world.fill_to(20)?;
    world.fill_disks(&[LEADER])?;
    world.run_for(50_000)?;
    let end = world.observe(LEADER)?.committed_offset.0;
    // The answer to the retry counts like that to a held change.
    for _ in 0..2 {
        world.order_cursor(&request(Operation::Set, end, 0), None)?;
    }
    world.cut_off(LEADER, true);
    world.send_to_leader(&request(Operation::Set, 0, 0), None)?;
    world.run_for(3_000_000)?;
    world.cut_off(LEADER, false);
    world.wait_for("an answer", |it| Ok(it.last_cursor_answer.is_some()))?;
    let answer = world.last_cursor_answer.take();
    assert!(matches!(answer, Some(Body::CursorOk(_))), "{answer:?}");
    let start = world.observe(LEADER)?.log_start_offset;
    ensure(start.0 == 0, Name::TrimmedEarly, || {
        format!("the cursor is back at 0, and the log starts at {start}")
    })?;
    world.come_to_rest()?;
    Ok(world.finish())
}

/// A copy of each kind of request arrives after each kind of newer request, in the same epoch or
/// after a restart.
fn late_copies(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    use Operation::{Delete, Open, Set};
    let mut world = world(seed, small_blocks(), trace)?;
    world.wait_for_leader()?;
    world.fill_to(20)?;
    let mut ids = 1..;
    let mut next = |operation, offset| request(operation, offset, ids.next().expect("endless"));
    for (old, new) in [Open, Set, Delete]
        .into_iter()
        .flat_map(|old| [Open, Set, Delete].map(|new| (old, new)))
    {
        world.order_cursor(&next(Set, 5), None)?;
        let (late, stamp) = (next(old, 9), world.fresh_stamp()?);
        world.order_cursor(&late, stamp)?;
        if old != Delete {
            // A retry gets the first answer.
            world.order_cursor(&late, stamp)?;
        } else if new == Delete {
            continue;
        }
        let fresh = world.fresh_stamp()?;
        world.order_cursor(&next(new, 1), fresh)?;
        if seed % 2 == 1 {
            world.restart_leader()?;
        }
        let before = world.the_cursor()?;
        let answer = world.ask_leader(&late, stamp)?;
        let after = world.the_cursor()?;
        ensure(before == after, Name::AckedTwice, || {
            format!("a late {old:?} gets {answer:?}, and turns {before:?} into {after:?}")
        })?;
    }
    // A stamp outlives its leader while nothing happens to the cursor.
    world.order_cursor(&next(Set, 5), None)?;
    let stamp = world.fresh_stamp()?;
    world.restart_leader()?;
    world.order_cursor(&next(Set, 2), stamp)?;
    world.come_to_rest()?;
    Ok(world.finish())
}

#[test]
fn commits_push_no_record_out_and_their_space_is_bounded() {
    runs_exactly(commits_of_each_record, "commit_each", scaled(2, 6));
}

#[test]
fn a_queue_drains_on_full_disks() {
    runs_exactly(queue_on_full_disks, "queue_on_full_disks", scaled(6, 18));
}

#[test]
fn a_held_commit_outlives_its_leader() {
    runs_exactly(drained_then_leader_lost, "drained", scaled(4, 16));
}

#[test]
fn no_commit_is_held_past_the_records_of_a_majority() {
    runs_exactly(commit_past_the_majority, "commit_past", scaled(1, 4));
}

#[test]
fn a_held_commit_undoes_no_later_change() {
    runs_exactly(set_back_after_a_held_commit, "set_back", scaled(1, 4));
}

#[test]
fn a_setback_stops_the_trim_of_a_full_disk() {
    runs_exactly(setback_on_a_full_disk, "setback", scaled(1, 4));
}

#[test]
fn a_late_copy_of_a_request_changes_nothing() {
    runs_exactly(late_copies, "late_copies", scaled(2, 6));
}
