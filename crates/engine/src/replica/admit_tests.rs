//! Tests of each row of the table in `admit.rs`, and of where a sender retries after a refusal.

use super::super::test_kit::{LOG, TestLog};
use super::super::view::LogView;
use super::{Hints, Place, Run, agree, check_chain, hints_at, place, place_at_start, step_back};
use millrace_wire::block::BlockHeader;
use millrace_wire::checkpoint::LogStart;
use millrace_wire::code::Code;
use millrace_wire::types::{BlockNo, Epoch, LogId, Offset, Tick};

/// Builds a log with one block per number. The last digit is the epoch and the tens select the
/// contents: 3 and 13 are both in epoch 3, but have different bytes.
fn log(blocks: &[u32]) -> TestLog {
    let mut log = TestLog::default();
    for block in blocks {
        log.seal(Epoch(block % 10), 1, block / 10, Tick(0));
    }
    log.durable_end = log.log_end();
    log
}

/// The run `first..end` of a sender's log, as the sender would describe it.
fn run_of(sender: &TestLog, first: u64, end: u64) -> (Run, Vec<BlockHeader>) {
    let headers = sender.range(first, end).to_vec();
    let previous = first.checked_sub(1).map(BlockNo);
    let (prev_epoch, prev_crc) = previous.and_then(|at| sender.held(at)).unwrap_or_default();
    let run = Run {
        epoch: Epoch(9),
        first: BlockNo(first),
        prev_epoch,
        prev_crc,
        count: headers.len() as u32,
        records: Some(headers.iter().map(|header| header.record_count).sum()),
        padded_len: headers
            .iter()
            .map(|header| header.padded_len() as u32)
            .sum(),
    };
    (run, headers)
}

fn out_of_sync(next: u64, epoch: u32, first: u64) -> Place {
    Place::OutOfSync(Hints {
        next: BlockNo(next),
        epoch: Epoch(epoch),
        first: BlockNo(first),
    })
}

struct Case {
    row: &'static str,
    held: &'static [u32],
    sender: &'static [u32],
    run: (u64, u64),
    high_watermark: u64,
    place: Place,
}

fn case(
    row: &'static str,
    held: &'static [u32],
    sender: &'static [u32],
    run: (u64, u64),
    high_watermark: u64,
    place: Place,
) -> Case {
    Case {
        row,
        held,
        sender,
        run,
        high_watermark,
        place,
    }
}

fn cases() -> Vec<Case> {
    let mut cases = cases_by_position();
    cases.extend(cases_by_previous());
    cases.extend(cases_of_conflicts());
    cases
}

fn cases_by_position() -> Vec<Case> {
    const HELD: &[u32] = &[1, 1, 1, 1, 1];
    const MORE: &[u32] = &[1, 1, 1, 1, 1, 1, 1, 1];
    vec![
        case("continues", HELD, MORE, (5, 7), 0, Place::Next),
        case("continues an empty log", &[], MORE, (0, 3), 0, Place::Next),
        case("asks at the end", HELD, MORE, (5, 5), 0, Place::Next),
        case("gap", HELD, MORE, (6, 8), 0, out_of_sync(5, 1, 0)),
        case(
            "gap before an empty log",
            &[],
            MORE,
            (2, 3),
            0,
            out_of_sync(0, 0, 0),
        ),
        case(
            "whole run held, ends at next",
            HELD,
            MORE,
            (3, 5),
            5,
            Place::Held,
        ),
        case("whole run held inside", HELD, MORE, (1, 3), 5, Place::Held),
        case("asks inside", HELD, MORE, (2, 2), 5, Place::Held),
        case(
            "next inside the run",
            HELD,
            MORE,
            (3, 7),
            0,
            out_of_sync(5, 1, 0),
        ),
        case(
            "starts at the last block",
            HELD,
            MORE,
            (4, 7),
            0,
            out_of_sync(5, 1, 0),
        ),
        case(
            "whole log again and more",
            HELD,
            MORE,
            (0, 8),
            0,
            out_of_sync(5, 1, 0),
        ),
    ]
}

fn cases_by_previous() -> Vec<Case> {
    const HELD: &[u32] = &[1, 1, 1, 1, 1];
    vec![
        case(
            "previous of another epoch",
            &[1, 1, 2, 2, 2],
            &[1, 1, 3, 3, 3, 3],
            (5, 6),
            0,
            out_of_sync(5, 2, 2),
        ),
        case(
            "previous of the same epoch, other bytes",
            HELD,
            &[1, 1, 1, 1, 11, 1],
            (5, 6),
            0,
            Place::Diverged(BlockNo(4)),
        ),
    ]
}

fn cases_of_conflicts() -> Vec<Case> {
    const HELD: &[u32] = &[1, 1, 1, 1, 1];
    vec![
        case(
            "first of another epoch, uncommitted",
            &[1, 1, 2, 2, 2],
            &[1, 1, 3, 3],
            (2, 4),
            2,
            Place::Truncate(BlockNo(2)),
        ),
        case(
            "first of another epoch, uncommitted, run ends past the log",
            &[1, 1, 2],
            &[1, 1, 3, 3, 3],
            (2, 5),
            2,
            Place::Truncate(BlockNo(2)),
        ),
        case(
            "first of another epoch, committed",
            &[1, 1, 2, 2, 2],
            &[1, 1, 3, 3],
            (2, 4),
            3,
            Place::Diverged(BlockNo(2)),
        ),
        case(
            "first of the same epoch, other bytes",
            HELD,
            &[1, 1, 1, 11, 1],
            (3, 5),
            0,
            Place::Diverged(BlockNo(3)),
        ),
        case(
            "a later one of the same epoch, other bytes",
            HELD,
            &[1, 1, 1, 11, 1],
            (1, 5),
            0,
            Place::Diverged(BlockNo(3)),
        ),
        case(
            "a later one of another epoch, uncommitted",
            &[1, 1, 2, 2, 2],
            &[1, 1, 3, 3],
            (1, 4),
            2,
            out_of_sync(3, 2, 2),
        ),
        case(
            "a later one of another epoch, committed",
            &[1, 1, 2, 2, 2],
            &[1, 1, 3, 3],
            (1, 4),
            3,
            Place::Diverged(BlockNo(2)),
        ),
    ]
}

/// Covers every row of the decision table, including both partial overlaps with a log that holds
/// 10-19. The run 15-25 ends past the log, and every block of 15-19 is already held. The comparison
/// uses blocks, not offsets, so a run cannot begin inside a held block.
#[test]
fn every_row_of_the_table() {
    for case in cases() {
        let (held, sender) = (log(case.held), log(case.sender));
        let (run, headers) = run_of(&sender, case.run.0, case.run.1);
        let hwm = BlockNo(case.high_watermark);
        let found = place(&run, Ok(&headers), &held, hwm, true);
        assert_eq!(found, case.place, "{}", case.row);
    }
}

/// A mesh log never changes its leader, so a conflict is never resolved by truncation.
#[test]
fn mesh_follower_never_truncates() {
    for case in cases() {
        let (held, sender) = (log(case.held), log(case.sender));
        let (run, headers) = run_of(&sender, case.run.0, case.run.1);
        let found = place(
            &run,
            Ok(&headers),
            &held,
            BlockNo(case.high_watermark),
            false,
        );
        assert!(!matches!(found, Place::Truncate(_)), "{}", case.row);
        if let Place::Truncate(at) = case.place {
            assert_eq!(found, Place::Diverged(at), "{}", case.row);
        }
    }
}

#[test]
fn same_epoch_other_bytes_is_diverged() {
    let held = log(&[1, 2, 2]);
    let sender = log(&[1, 2, 12, 2]);
    let (run, headers) = run_of(&sender, 2, 4);
    let found = place(&run, Ok(&headers), &held, BlockNo(0), true);
    assert_eq!(found, Place::Diverged(BlockNo(2)));
    // If the body omits the previous block's CRC, the run's first header still carries it.
    let (mut run, headers) = run_of(&sender, 3, 4);
    run.prev_crc = 0;
    assert_eq!(
        place(&run, Ok(&headers), &held, BlockNo(0), true),
        Place::Next
    );
    assert_eq!(check_chain(&run, &headers, &held), Err(Code::Diverged));
}

/// A committed block below the log start can be neither compared nor truncated.
#[test]
fn trimmed_blocks_count_as_held() {
    let sender = log(&[1, 1, 1, 1, 1]);
    let mut held = Trimmed(log(&[1, 1, 1, 1]));
    let (run, headers) = run_of(&sender, 0, 2);
    assert_eq!(
        place(&run, Ok(&headers), &held, BlockNo(4), true),
        Place::Held
    );
    let (run, headers) = run_of(&sender, 1, 4);
    assert_eq!(
        place(&run, Ok(&headers), &held, BlockNo(4), true),
        Place::Held
    );
    let (mut run, headers) = run_of(&sender, 2, 4);
    assert_eq!(
        place(&run, Ok(&headers), &held, BlockNo(4), true),
        Place::Held
    );
    run.prev_epoch = Epoch(2);
    let found = place(&run, Ok(&headers), &held, BlockNo(4), true);
    assert_eq!(found, Place::Diverged(BlockNo(1)));
    held.0.truncate(BlockNo(3));
    let (run, headers) = run_of(&sender, 1, 5);
    let found = place(&run, Ok(&headers), &held, BlockNo(3), true);
    assert_eq!(found, out_of_sync(3, 1, 2));
}

/// A log of which blocks 0 and 1 are trimmed.
struct Trimmed(TestLog);

impl LogView for Trimmed {
    fn log_start(&self) -> BlockNo {
        BlockNo(2)
    }
    fn log_end(&self) -> BlockNo {
        self.0.log_end()
    }
    fn durable_end(&self) -> BlockNo {
        self.0.durable_end()
    }
    fn held(&self, block: BlockNo) -> Option<(Epoch, u32)> {
        if block.0 == 0 {
            return None;
        }
        self.0.held(block)
    }
    fn epoch_of(&self, block: BlockNo) -> Option<Epoch> {
        if block.0 == 0 {
            return None;
        }
        self.0.epoch_of(block)
    }
    fn first_of_epoch(&self, epoch: Epoch) -> Option<BlockNo> {
        self.0
            .first_of_epoch(epoch)
            .map(|first| first.max(BlockNo(2)))
    }
    fn end_offset_of(&self, end: BlockNo) -> Option<Offset> {
        self.0.end_offset_of(end)
    }
    fn rest_from(&self, from: BlockNo) -> Option<(u64, Tick)> {
        self.0.rest_from(from)
    }
}

/// A run's position is checked first. Corrupt headers matter only if the decision needs them.
#[test]
fn damaged_headers_are_refused_after_the_position() {
    let held = log(&[1, 1, 1]);
    let sender = log(&[1, 1, 1, 1, 1]);
    let damaged = Err(Code::BadCrc);
    let place_of = |first, end| {
        let (run, _) = run_of(&sender, first, end);
        place(&run, damaged, &held, BlockNo(0), true)
    };
    assert_eq!(place_of(4, 5), out_of_sync(3, 1, 0));
    assert_eq!(place_of(3, 5), Place::Next);
    assert_eq!(place_of(1, 2), Place::Refuse(Code::BadCrc));
    assert_eq!(place_of(1, 5), Place::Refuse(Code::BadCrc));
}

/// The counts in a frame's body must match the headers of its blocks.
#[test]
fn body_and_headers_must_agree() {
    let sender = log(&[1, 1, 1, 1]);
    let (run, headers) = run_of(&sender, 1, 3);
    assert!(agree(&run, Some(&headers), LOG).is_ok());
    assert_eq!(agree(&run, None, LOG), Err(Code::BadCrc));
    let bad = |change: fn(&mut Run)| {
        let mut run = run;
        change(&mut run);
        agree(&run, Some(&headers), LOG).err()
    };
    assert_eq!(bad(|run| run.first = BlockNo(0)), Some(Code::BadFrame));
    assert_eq!(bad(|run| run.count = 1), Some(Code::BadFrame));
    assert_eq!(bad(|run| run.records = Some(9)), Some(Code::BadFrame));
    assert_eq!(bad(|run| run.padded_len += 1), Some(Code::BadFrame));
    assert_eq!(bad(|run| run.epoch = Epoch(0)), Some(Code::BadFrame));
    let other = LogId::default();
    assert_eq!(agree(&run, Some(&headers), other), Err(Code::BadFrame));
}

#[test]
fn headers_must_chain() {
    let held = log(&[1, 2]);
    let sender = log(&[1, 2, 2, 3, 3]);
    let (run, headers) = run_of(&sender, 2, 5);
    assert_eq!(check_chain(&run, &headers, &held), Ok(()));
    let bad = |change: fn(&mut [BlockHeader])| {
        let mut headers = headers.clone();
        change(&mut headers);
        check_chain(&run, &headers, &held).err()
    };
    assert_eq!(bad(|h| h[1].prev_header_crc ^= 1), Some(Code::BadCrc));
    assert_eq!(bad(|h| h[2].epoch = Epoch(2)), Some(Code::BadCrc));
    assert_eq!(bad(|h| h[0].epoch = Epoch(1)), Some(Code::BadCrc));
    assert_eq!(bad(|h| h[0].base_offset = Offset(9)), Some(Code::BadCrc));
    assert_eq!(bad(|h| h[2].base_offset = Offset(9)), Some(Code::BadCrc));
    assert_eq!(bad(|h| h[0].prev_header_crc ^= 1), Some(Code::Diverged));
}

/// After any refusal, leader and follower converge within a bounded number of frames, whichever two
/// histories they start with. Only blocks above the high watermark are truncated.
#[test]
fn any_two_histories_converge() {
    let histories = histories();
    for leader in &histories {
        for follower in &histories {
            for start in 0..=leader.len() as u64 {
                converge(leader, follower, start);
            }
        }
    }
}

/// All non-decreasing sequences of epochs 1 to 3 with up to five blocks. Each epoch has one leader,
/// so two logs with the same epoch at a block also share all earlier blocks.
fn histories() -> Vec<Vec<u32>> {
    let mut all = vec![Vec::new()];
    let mut at = 0;
    while at < all.len() {
        let list: Vec<u32> = all[at].clone();
        at += 1;
        if list.len() == 5 {
            continue;
        }
        for epoch in list.last().copied().unwrap_or(1)..=3 {
            let mut longer = list.clone();
            longer.push(epoch);
            all.push(longer);
        }
    }
    all
}

fn converge(leader: &[u32], follower: &[u32], start: u64) {
    let mut sender = log(leader);
    sender.seal(Epoch(4), 1, 0, Tick(0));
    let mut held = log(follower);
    // Skip pairs that no single leader of an epoch could have written.
    let forked = (0..leader.len().min(follower.len())).any(|at| {
        let same_epoch = leader[at] == follower[at];
        same_epoch && sender.blocks[at].header_crc != held.blocks[at].header_crc
    });
    if forked {
        return;
    }
    let mut next = BlockNo(start);
    for _ in 0..24 {
        if held.log_end() == sender.log_end() && held.blocks == sender.blocks {
            return;
        }
        let end = (next.0 + 2).min(sender.log_end().0);
        let (run, headers) = run_of(&sender, next.0, end);
        match place(&run, Ok(&headers), &held, BlockNo(0), true) {
            found @ (Place::Next | Place::Truncate(_)) => {
                if let Place::Truncate(from) = found {
                    held.truncate(from);
                }
                assert_eq!(check_chain(&run, &headers, &held), Ok(()));
                headers.iter().for_each(|header| held.push(header));
                next = run.end();
            }
            Place::Held => next = run.end(),
            Place::OutOfSync(hints) => next = step_back(&sender, hints),
            other => panic!("{leader:?} {follower:?}: {other:?}"),
        }
    }
    panic!("{leader:?} {follower:?} from {start}: no end");
}

#[test]
fn hints_name_the_epoch_and_its_first_block() {
    let held = log(&[1, 1, 2, 4, 4]);
    let hints = |next| {
        let hints = hints_at(&held, BlockNo(next));
        (hints.epoch.0, hints.first.0)
    };
    assert_eq!(hints(5), (4, 3));
    assert_eq!(hints(3), (2, 2));
    assert_eq!(hints(1), (1, 0));
    assert_eq!(hints(0), (0, 0));
}

/// A run begins at the sender's log start. The receiver's log ends or diverges before that block.
#[test]
fn a_run_at_the_senders_start_begins_a_log_anew() {
    let sender = TestLog::of(&[1, 1, 2, 2]);
    let mut headers = sender.range(2, 4).to_vec();
    headers[0].first_in_segment = true;
    let run = Run {
        epoch: Epoch(2),
        first: BlockNo(2),
        prev_epoch: Epoch(1),
        prev_crc: headers[0].prev_header_crc,
        count: 2,
        records: None,
        padded_len: 0,
    };
    let start = LogStart {
        block: BlockNo(2),
        offset: headers[0].base_offset,
        prev_epoch: Epoch(1),
        prev_crc: headers[0].prev_header_crc,
    };
    let at = |log: &TestLog, committed: u64| {
        place_at_start(&run, Ok(&headers), log, BlockNo(committed), true)
    };
    let shorter = TestLog::of(&[1]);
    assert_eq!(at(&shorter, 1), Some(Place::Reset(start)));
    assert_eq!(at(&TestLog::default(), 0), Some(Place::Reset(start)));
    let mut same = TestLog::of(&[1, 1]);
    assert_eq!(at(&same, 2), None, "it goes on as usual");
    same.hidden = Some((1, 2));
    assert_eq!(
        at(&same, 1),
        Some(Place::Reset(start)),
        "cannot be repaired"
    );
    same.seal(Epoch(2), 1, 0, Tick(0));
    assert_eq!(at(&same, 1), None, "block 2 may be acknowledged");
    let stale = TestLog::of(&[1, 1, 1]);
    assert_eq!(at(&stale, 2), Some(Place::Reset(start)));
    // The epoch differs just before the run: either an uncommitted suffix or divergence.
    let mut other = TestLog::of(&[1]);
    other.seal(Epoch(3), 1, 0, Tick(0));
    assert_eq!(at(&other, 1), Some(Place::Reset(start)));
    assert_eq!(at(&other, 2), Some(Place::Diverged(BlockNo(1))));
    let kept = place_at_start(&run, Ok(&headers), &other, BlockNo(1), false);
    assert_eq!(
        kept,
        Some(Place::Diverged(BlockNo(1))),
        "a mesh cuts nothing"
    );
    headers[0].first_in_segment = false;
    let place = place_at_start(&run, Ok(&headers), &shorter, BlockNo(1), true);
    assert_eq!(place, None, "a log begins with a segment");
}

/// A damaged, uncommitted block may differ from the sender's block. It does not count as held, and
/// the next block is not accepted as its successor. Committed blocks count as equal.
#[test]
fn damaged_blocks_of_an_unknown_epoch_are_not_held() {
    let mut held = log(&[1, 1, 3, 4, 4, 4]);
    held.hidden = Some((2, 4));
    let sender = log(&[1, 1, 3, 5, 5]);
    let place = |first, end, high_watermark| {
        let (run, headers) = run_of(&sender, first, end);
        place(&run, Ok(&headers), &held, BlockNo(high_watermark), true)
    };
    let refused = Place::Refuse(Code::BlocksDamaged);
    for run in [(2, 3), (2, 4), (3, 4), (4, 5), (1, 3), (4, 4)] {
        assert_eq!(place(run.0, run.1, 2), refused, "{run:?}");
    }
    assert_eq!(place(2, 3, 3), Place::Held);
    assert_eq!(place(3, 4, 3), refused);
    assert_eq!(place(4, 5, 4), Place::Truncate(BlockNo(4)));
    assert_eq!(place(1, 2, 2), Place::Held, "before the damage");
}
