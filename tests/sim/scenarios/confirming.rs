//! Answers that a majority must confirm: what they cost, and that no deposed leader gives them.
//!
//! The tests drive their sets frame by frame (`lockstep.rs`).

use super::lockstep::Lockstep;
use crate::checks::verdict::{self, ensure};
use millrace::shard::{CursorOrder, Event, Request, Role};
use millrace::types::{Epoch, Level, NodeId, Offset, ReadLevel};
use millrace::wire::body::{Body, Cursor};
use millrace::wire::code::{CUT_OFF, Code};
use millrace::wire::cursors::{Marking, Name, Operation, Position};
use millrace::wire::membership::roster::{ClusterNodes, Group, Step};
use millrace::wire::record::{BatchBuilder, Record};
use std::collections::BTreeMap;

/// Fails with a verdict, which `scripts/mutants` tells from any other panic.
#[track_caller]
pub fn judge(is_right: bool, details: &str) {
    if let Err(verdict) = ensure(is_right, verdict::Name::ReadWrong, || details.to_owned()) {
        panic!("{verdict}");
    }
}

/// A set in which node 1 leads, and has committed one record.
fn set_of(count: u32) -> Lockstep {
    let mut set = Lockstep::new(count);
    set.run_until("node 1 leads", |set| set.status(1).role == Role::Leader);
    set.run_for(500_000);
    set.commit_record(1);
    set
}

impl Lockstep {
    pub fn append(&mut self, id: u32, expected: Option<u64>) -> Request {
        self.append_value(id, b"record", expected)
    }

    pub fn append_value(&mut self, id: u32, value: &[u8], expected: Option<u64>) -> Request {
        let mut builder = BatchBuilder::new();
        builder.push(&Record::new(1, value));
        let batch = builder.finish();
        let buffer = self.node(id).buffers.put(&batch).expect("room");
        self.ask(id, |request| Event::Append {
            request,
            level: Level::Quorum,
            timeout_ms: 60_000,
            buffer,
            start: 0,
            len: batch.len(),
            condition: expected.map(|offset| (Offset(offset), Epoch(0))),
            attempt: Default::default(),
        })
    }

    pub fn commit_record(&mut self, id: u32) {
        let append = self.append(id, None);
        self.settle();
        assert!(matches!(self.answer(append), Some(Body::AppendOk(_))));
    }

    fn read_confirmed(&mut self, id: u32, offset: u64) -> Request {
        self.ask(id, |request| Event::ConfirmedRead {
            request,
            offset: Offset(offset),
            max_bytes: 1 << 20,
            wait_ms: 0,
            last_epoch: Epoch(0),
        })
    }

    pub fn read_committed(&mut self, id: u32, offset: u64, wait_ms: u32) -> Request {
        self.ask(id, |request| Event::Read {
            request,
            offset: Offset(offset),
            max_bytes: 1 << 20,
            wait_ms,
            level: ReadLevel::Committed,
            last_epoch: Epoch(0),
        })
    }

    fn ask_cursor(&mut self, id: u32, operation: Operation, position: Position) -> Request {
        let body = Cursor {
            operation,
            name: match operation {
                Operation::List => None,
                _ => Name::new("a"),
            },
            position,
            offset: Offset(0),
            epoch: Epoch(0),
            holder: 1,
            marking: Marking::Keep,
            trim_after_s: None,
            timeout_ms: 60_000,
        };
        self.ask(id, |request| {
            Event::Cursor(Box::new(CursorOrder {
                claim: None,
                request,
                body,
                stamp: None,
                may_mark: false,
            }))
        })
    }

    pub fn refusal(&self, request: Request) -> Option<(Code, [u64; 2])> {
        let Body::Error(error) = self.answer(request)? else {
            return None;
        };
        let details = [error.detail, error.detail_two];
        Some((Code::from_number(error.code)?, details))
    }

    /// The end of the log, as the answer to a read names it.
    fn end_in(&self, read: Request) -> Option<u64> {
        match (self.answer(read)?, self.refusal(read)) {
            (Body::ReadOk(ok), _) => Some(ok.high_watermark.0),
            (_, Some((Code::Timeout, [end, _]) | (Code::OutOfRange, [_, end]))) => Some(end),
            (other, _) => panic!("a read is answered with {other:?}"),
        }
    }

    /// Cuts node 1 off and stops its clock, so that it never doubts its leadership. Returns its
    /// successor, as soon as that node has opened its epoch.
    pub fn depose_node_1(&mut self) -> u32 {
        self.cut_off(1);
        self.node(1).is_clock_stopped = true;
        let successor = |set: &Lockstep| (2..=3).find(|id| set.status(*id).role == Role::Leader);
        self.run_until("another node leads", |set| successor(set).is_some());
        assert_eq!(self.status(1).role, Role::Leader);
        successor(self).expect("waited for")
    }

    fn forget_costs(&mut self) {
        (self.frames, self.disk_operations) = (BTreeMap::new(), 0);
    }

    #[track_caller]
    fn assert_costs_only(&self, round_trips: usize) {
        let frames = [("Ping", round_trips), ("Pong", round_trips)];
        let frames = BTreeMap::from_iter(frames.into_iter().filter(|it| it.1 > 0));
        assert_eq!((&self.frames, self.disk_operations), (&frames, 0));
    }
}

#[test]
fn a_hundred_reads_share_one_round_trip_and_write_nothing() {
    for count in [2, 3, 5] {
        let mut set = set_of(count);
        set.forget_costs();
        let offsets = [0, 1, u64::MAX].into_iter().cycle().take(100);
        let reads = Vec::from_iter(offsets.map(|offset| set.read_confirmed(1, offset)));
        set.hop();
        assert!(reads.iter().all(|read| set.answer(*read).is_none()));
        set.hop();
        assert!(reads.iter().all(|read| set.end_in(*read) == Some(1)));
        set.settle();
        set.assert_costs_only(count as usize - 1);
    }
}

#[test]
fn reads_that_come_during_a_round_trip_share_the_next_one() {
    let mut set = set_of(3);
    set.forget_costs();
    let first = set.read_confirmed(1, 1);
    set.hop();
    let later = Vec::from_iter((0..50).map(|_| {
        let read = set.read_confirmed(1, 1);
        set.tell(1, Event::Timer);
        read
    }));
    set.hop();
    assert_eq!(set.end_in(first), Some(1));
    let do_wait = later.iter().all(|read| set.answer(*read).is_none());
    judge(do_wait, "the members answered before these reads came");
    set.settle();
    assert!(later.iter().all(|read| set.end_in(*read) == Some(1)));
    set.assert_costs_only(2 * 2);
}

#[test]
fn a_silent_member_delays_no_read_and_gets_no_more_frames() {
    let mut set = set_of(3);
    set.cut_off(3);
    set.forget_costs();
    for _ in 0..100 {
        let read = set.read_confirmed(1, 1);
        set.settle();
        assert_eq!(set.end_in(read), Some(1));
    }
    assert_eq!(set.frames["Ping"], 100 + 1);
}

#[test]
fn a_deposed_leader_confirms_no_read() {
    let mut set = set_of(3);
    let successor = set.depose_node_1();
    set.commit_record(successor);
    let stale = set.read_committed(1, 1, 0);
    let reads = [0, 1, u64::MAX].map(|offset| set.read_confirmed(1, offset));
    let current = set.read_confirmed(successor, 1);
    set.run_for(100_000);
    assert_eq!((set.end_in(stale), set.end_in(current)), (Some(1), Some(2)));
    let is_silent = reads.iter().all(|read| set.answer(*read).is_none());
    judge(is_silent, "a deposed leader confirms a read");
    set.held.clear();
    set.settle();
    assert_sent_on(&set, &reads);
}

#[test]
fn a_deposed_leader_answers_no_cursor_request_and_refuses_no_condition() {
    let mut set = set_of(3);
    set.ask_cursor(1, Operation::Set, Position::Start);
    set.settle();
    let successor = set.depose_node_1();
    set.commit_record(successor);
    set.ask_cursor(successor, Operation::Set, Position::End);
    set.ask_cursor(successor, Operation::Open, Position::End);
    set.settle();
    // By the stale log, the set changes nothing, the cursor has no holder, and the log ends at 1.
    let requests = [
        set.ask_cursor(1, Operation::List, Position::Offset),
        set.ask_cursor(1, Operation::Set, Position::Start),
        set.ask_cursor(1, Operation::Commit, Position::Offset),
        set.append(1, Some(2)),
    ];
    set.run_for(100_000);
    let is_silent = requests.iter().all(|it| set.answer(*it).is_none());
    judge(is_silent, "a deposed leader answers from its own table");
    set.held.clear();
    set.settle();
    assert_sent_on(&set, &requests);
}

#[track_caller]
fn assert_sent_on(set: &Lockstep, requests: &[Request]) {
    for request in requests {
        let code = set.refusal(*request).map(|(code, _)| code);
        let answer = set.answer(*request);
        assert!(
            matches!(code, Some(Code::NotLeader | Code::NotReady)),
            "{answer:?}"
        );
    }
}

#[test]
fn a_condition_fails_only_on_a_committed_record() {
    let mut set = set_of(3);
    set.node(1).is_disk_stalled = true;
    let [_, second] = [(); 2].map(|()| set.append(1, Some(1)));
    set.settle();
    assert_eq!(set.answer(second), None);
    set.node(1).is_disk_stalled = false;
    set.settle();
    assert_eq!(set.refusal(second), Some((Code::WrongOffset, [2, 1])));
}

/// The followers have not heard that the last record is committed.
#[test]
fn a_new_leader_names_no_end_before_its_first_commit() {
    let mut set = set_of(3);
    let successor = set.depose_node_1();
    set.node(successor).is_disk_stalled = true;
    assert_eq!(set.status(successor).committed_offset, Offset(0));
    let read = set.read_confirmed(successor, u64::MAX);
    let cursor = set.ask_cursor(successor, Operation::Set, Position::End);
    set.settle();
    set.node(successor).is_disk_stalled = false;
    set.settle();
    judge(
        set.end_in(read) == Some(1),
        "the end lacks a committed record",
    );
    let answer = set.answer(cursor);
    let is_at_end = matches!(answer, Some(Body::CursorOk(ok)) if ok.entries[0].offset.0 == 1);
    assert!(is_at_end, "{answer:?}");
}

#[test]
fn a_joint_step_confirms_with_both_halves() {
    let mut set = set_of(3);
    let listed = ClusterNodes::new([1, 2, 3].map(|id| (NodeId(id), "")), 3);
    (1..=3).for_each(|id| set.tell(id, Event::ClusterNodes(listed.clone())));
    set.run_for(500_000);
    let (nodes, leader) = (vec![NodeId(1), NodeId(2)], NodeId(1));
    set.tell(1, Event::Move(Group { nodes, leader }));
    let is_joint = |set: &Lockstep| matches!(set.status(1).roster.unwrap().step, Step::Joint(_));
    set.run_until("the joint step", is_joint);
    set.held.insert((2, 1));
    let read = set.read_confirmed(1, 1);
    set.run_for(200_000);
    assert!(is_joint(&set) && set.answer(read).is_none());
    set.held.clear();
    set.settle();
    assert_eq!(set.end_in(read), Some(1));
}

#[test]
fn pulses_confirm_no_read_and_the_log_rests_again() {
    let mut set = set_of(3);
    set.has_pulses = true;
    let assert_rests = |set: &mut Lockstep| {
        set.run_for(500_000);
        set.forget_costs();
        set.run_for(2_000_000);
        let pings = set.frames.get("Ping").copied().unwrap_or(0);
        assert!(pings <= 4, "{pings} heartbeats");
        assert_eq!(set.status(2).leader, Some(NodeId(1)));
    };
    assert_rests(&mut set);
    set.held.extend([(2, 1), (3, 1)]);
    let read = set.read_confirmed(1, 1);
    set.run_for(300_000);
    assert_eq!(set.answer(read), None);
    set.held.clear();
    set.settle();
    assert_eq!(set.end_in(read), Some(1));
    assert_rests(&mut set);
}

/// Node 2 may have voted for another leader with node 3's old disk, and would still send pulses.
#[test]
fn pulses_let_no_blank_node_catch_up() {
    let mut set = set_of(3);
    set.has_pulses = true;
    set.run_for(500_000);
    set.held.insert((2, 1));
    set.erase_last();
    set.run_for(900_000);
    judge(set.status(3).log_end.0 == 0, "it has caught up");
    set.held.clear();
    set.run_until("it catches up", |set| set.status(3).log_end.0 > 0);
}

#[test]
fn a_single_node_is_its_own_majority() {
    let mut set = set_of(1);
    set.forget_costs();
    let read = set.read_confirmed(1, 0);
    set.settle();
    assert_eq!(set.end_in(read), Some(1));
    set.assert_costs_only(0);
}

#[test]
fn half_of_a_pair_refuses_confirmed_reads_but_lists_cursors() {
    let mut set = set_of(2);
    set.cut_off(2);
    set.run_for(6_000_000);
    let read = set.read_confirmed(1, 0);
    let list = set.ask_cursor(1, Operation::List, Position::Offset);
    set.settle();
    assert_eq!(set.refusal(read), Some((Code::NoMajority, [0, 0])));
    assert!(matches!(set.answer(list), Some(Body::CursorOk(_))));
}

#[test]
fn a_follower_sends_confirmed_reads_on_and_says_when_it_is_cut_off() {
    let mut set = set_of(3);
    set.run_for(200_000);
    let (confirmed, idle) = (set.read_confirmed(2, 0), set.read_committed(2, 1, 1000));
    set.run_for(1_100_000);
    assert_eq!(set.refusal(confirmed), Some((Code::NotLeader, [1, 0])));
    assert_eq!(set.refusal(idle), Some((Code::Timeout, [1, 1])));
    set.cut_off(2);
    let cut_off = set.read_committed(2, 1, 1000);
    set.run_for(1_100_000);
    assert_eq!(set.refusal(cut_off), Some((Code::Timeout, CUT_OFF)));
}
