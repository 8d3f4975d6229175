//! Decides where a *run* (consecutive blocks from a peer) belongs in the local log.
//!
//! Followers use these rules, and so does a new leader that copies missing blocks. A run is checked
//! for: CRCs, a failed log, its sender, its epoch, its place, its header chain and disk space, in
//! that order. This file has the last three checks, as pure functions. A run that is not admitted
//! always gets an error code. Start at [`judge`]; [`place`] has the decision table.

use super::{LogView, State};
use crate::faults::{Fault, active};
use millrace_wire::block::BlockHeader;
use millrace_wire::body::{CreditLimits, FetchOk, Nack, Position, Replicate};
use millrace_wire::checkpoint::LogStart;
use millrace_wire::code::Code;
use millrace_wire::types::{BlockNo, Epoch, LogId, Offset};

/// A run of blocks, as the body of its frame describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    /// The leader's epoch.
    pub epoch: Epoch,
    /// The number of the run's first block.
    pub first: BlockNo,
    /// Epoch of the block before it; 0 if there is none.
    pub prev_epoch: Epoch,
    /// `header_crc` of the block before it; 0 if unknown.
    pub prev_crc: u32,
    /// How many blocks the frame claims to carry.
    pub count: u32,
    /// How many records they hold. A `FetchOk` does not say.
    pub records: Option<u32>,
    /// The bytes that the blocks take on disk, with their padding.
    pub padded_len: u32,
}

impl Run {
    /// The run of a `Replicate`.
    pub fn replicated(body: &Replicate) -> Run {
        Run {
            epoch: body.epoch,
            first: body.first,
            prev_epoch: body.prev_epoch,
            prev_crc: body.prev_crc,
            count: body.count,
            records: Some(body.records),
            padded_len: body.padded_len,
        }
    }

    /// The run of a `FetchOk`.
    pub fn fetched(body: &FetchOk) -> Run {
        Run {
            epoch: body.epoch,
            first: body.first,
            prev_epoch: body.prev_epoch,
            prev_crc: 0,
            count: body.count,
            records: None,
            padded_len: body.padded_len,
        }
    }

    /// One past the last block.
    pub fn end(&self) -> BlockNo {
        BlockNo(self.first.0.saturating_add(u64::from(self.count)))
    }

    /// The credit that the run uses.
    pub fn weight(&self) -> CreditLimits {
        CreditLimits {
            records: u64::from(self.records.unwrap_or_default()),
            bytes: u64::from(self.padded_len),
        }
    }
}

/// Describes one block of a replica, so that its peer can find where their logs differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hints {
    /// One past the block.
    pub next: BlockNo,
    /// Epoch of the block before `next`; 0 if there is none.
    pub epoch: Epoch,
    /// First block of that epoch.
    pub first: BlockNo,
}

impl Hints {
    /// The hints of a refusal.
    pub fn of_nack(nack: &Nack) -> Hints {
        Hints {
            next: nack.next,
            epoch: nack.hint_epoch,
            first: nack.hint_first,
        }
    }

    /// The hints of a position, which does not say where its last epoch starts.
    pub fn of_position(position: &Position) -> Hints {
        Hints {
            next: position.next,
            epoch: position.last_epoch,
            first: BlockNo(u64::MAX),
        }
    }
}

/// Where a run belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// It continues the log.
    Next,
    /// It continues the log after a truncation at this block.
    Truncate(BlockNo),
    /// The log already holds all of the run.
    Held,
    /// The logs differ at this block, which is committed or has the same epoch in both.
    Diverged(BlockNo),
    /// The log must be discarded and restarted here. The run then continues it.
    Reset(LogStart),
    /// The run neither continues the log nor is already in it.
    OutOfSync(Hints),
    /// It is corrupt, or cannot be admitted now.
    Refuse(Code),
}

/// Applies all rules to a run from a sender whose log starts at `sender_start`.
pub fn judge(
    run: &Run,
    headers: Option<&[BlockHeader]>,
    sender_start: BlockNo,
    state: &State,
    log: &dyn LogView,
) -> Place {
    if log.is_truncating() {
        return Place::Refuse(Code::Overloaded);
    }
    let headers = agree(run, headers, state.config().log);
    // After a reset, the high watermark may still lie below the log's start.
    let committed = state.high_watermark().max(log.log_start());
    let may_truncate = !state.config().mesh;
    let at_start = match headers {
        _ if run.first != sender_start => None,
        // The sender has no earlier block, so after `OutOfSync` it would resend this run forever.
        Err(code) => Some(Place::Refuse(code)),
        Ok(_) => place_at_start(run, headers, log, committed, may_truncate),
    };
    let place = at_start.unwrap_or_else(|| place(run, headers, log, committed, may_truncate));
    let chained = match place {
        Place::Reset(_) => headers.and_then(|all| check_links(run, all, None)),
        Place::Next | Place::Truncate(_) => headers.and_then(|all| check_chain(run, all, log)),
        _ => return place,
    };
    let is_full = headers.is_ok_and(|all| lacks_space(all, log));
    match chained {
        Err(Code::Diverged) => Place::Diverged(run.first.previous().unwrap_or_default()),
        Err(code) => Place::Refuse(code),
        Ok(()) if place == Place::Next && is_full => Place::Refuse(Code::NoSpace),
        Ok(()) => place,
    }
}

/// Whether these blocks would have to wait for a file. The refusal tells the leader so.
fn lacks_space(headers: &[BlockHeader], log: &dyn LogView) -> bool {
    let mut rolls = headers.iter().filter(|it| it.first_in_segment).peekable();
    if rolls.peek().is_none() {
        return !headers.is_empty() && log.waits_for_space();
    }
    // In the pool, a block without records may be the delete that ends a full disk.
    log.is_full() && rolls.any(|it| it.record_count > 0 || !log.is_in_pool())
}

/// Checks that the headers match the frame's body. `headers` is none for a corrupt payload.
pub fn agree<'a>(
    run: &Run,
    headers: Option<&'a [BlockHeader]>,
    log: LogId,
) -> Result<&'a [BlockHeader], Code> {
    let headers = headers.ok_or(Code::BadCrc)?;
    let records: u64 = headers.iter().map(|h| u64::from(h.record_count)).sum();
    let bytes: u64 = headers.iter().map(|h| h.padded_len() as u64).sum();
    let same = headers.len() == run.count as usize
        && bytes == u64::from(run.padded_len)
        && run.records.is_none_or(|said| u64::from(said) == records)
        && (run.first.0..).zip(headers).all(|(number, header)| {
            header.block == BlockNo(number) && header.log == log && header.epoch <= run.epoch
        });
    if same {
        Ok(headers)
    } else {
        Err(Code::BadFrame)
    }
}

/// Where `run` belongs in `log`. The first row that fits decides.
///
/// | block | compared with this log | place |
/// |---|---|---|
/// | before the run | past the log end | out of sync |
/// | before the run | other epoch, below the log start | diverged |
/// | before the run | other epoch | out of sync |
/// | before or in the run | same epoch, other bytes | diverged |
/// | before or in the run | hidden by damage, not committed | refused for now |
/// | in the run | other epoch, committed or in a mesh | diverged |
/// | first of the run | other epoch | truncate |
/// | later in the run | other epoch | out of sync |
/// | first of the run | at the log end | next |
/// | all of the run | equal | held |
/// | last of the run | past the log end | out of sync |
///
/// Trimmed blocks were committed, and count as equal. "Other bytes" means another `header_crc`.
/// Each header includes the previous header's CRC, so that CRC also covers all earlier blocks.
pub fn place(
    run: &Run,
    headers: Result<&[BlockHeader], Code>,
    log: &dyn LogView,
    high_watermark: BlockNo,
    may_truncate: bool,
) -> Place {
    let next = log.log_end();
    if run.first > next {
        return Place::OutOfSync(hints_at(log, next));
    }
    if let Some(place) = place_by_previous(run, log, high_watermark) {
        return place;
    }
    if run.first == next {
        return Place::Next;
    }
    if run.count == 0 {
        return Place::Held;
    }
    let headers = match headers {
        Ok(headers) => headers,
        Err(code) => return Place::Refuse(code),
    };
    for header in headers.iter().filter(|header| header.block < next) {
        let at = header.block;
        match same(log, at, header.epoch, header.header_crc) {
            Same::Yes => {}
            Same::Unknown if at < high_watermark.max(log.log_start()) => {}
            Same::Unknown => return Place::Refuse(Code::BlocksDamaged),
            Same::OtherBytes => return Place::Diverged(at),
            Same::OtherEpoch => {
                let free = at >= high_watermark || active(Fault::TruncateBelowCommit);
                return if !free || !may_truncate {
                    Place::Diverged(at)
                } else if at == run.first {
                    Place::Truncate(at)
                } else {
                    Place::OutOfSync(hints_at(log, at.next()))
                };
            }
        }
    }
    if run.end() <= next {
        Place::Held
    } else {
        Place::OutOfSync(hints_at(log, next))
    }
}

/// Checks that the headers chain to the block before the run, and to one another.
pub fn check_chain(run: &Run, headers: &[BlockHeader], log: &dyn LogView) -> Result<(), Code> {
    let Some(first) = headers.first() else {
        return Ok(());
    };
    let before = run.first.previous();
    let known = before.map_or(Some((Epoch(0), 0)), |block| log.held(block));
    if known.is_some_and(|(_, crc)| crc != first.prev_header_crc) {
        return Err(Code::Diverged);
    }
    // For an old block, CRC and offset are not in memory. Its matching epoch is proof enough.
    check_links(run, headers, log.end_offset_of(run.first))
}

/// Checks that the headers chain to one another, starting at `known_offset`.
pub fn check_links(
    run: &Run,
    headers: &[BlockHeader],
    known_offset: Option<Offset>,
) -> Result<(), Code> {
    let Some(first) = headers.first() else {
        return Ok(());
    };
    let mut offset = known_offset.unwrap_or(first.base_offset);
    let mut epoch = run.prev_epoch;
    let mut previous_crc = first.prev_header_crc;
    for header in headers {
        let chained = header.prev_header_crc == previous_crc
            && header.epoch >= epoch
            && header.epoch.0 > 0
            && header.base_offset == offset;
        if !chained {
            return Err(Code::BadCrc);
        }
        (epoch, offset, previous_crc) = (header.epoch, header.end_offset, header.header_crc);
    }
    Ok(())
}

/// Places a run that begins at the sender's log start. On `None`, [`place`] decides instead. The
/// receiver resets (discards) its own log if that log ends before the run, or may differ from the
/// sender's where the run begins. It does not truncate: a truncation can require the repair of
/// earlier blocks, and the sender has trimmed those.
pub fn place_at_start(
    run: &Run,
    headers: Result<&[BlockHeader], Code>,
    log: &dyn LogView,
    high_watermark: BlockNo,
    may_truncate: bool,
) -> Option<Place> {
    let previous = run.first.previous()?;
    let first = headers
        .ok()?
        .first()
        .filter(|first| first.first_in_segment)?;
    if run.first <= log.log_end() {
        let differs = |block, epoch| log.epoch_of(block).is_some_and(|held| held != epoch);
        let parts = previous >= log.log_start() && differs(previous, run.prev_epoch);
        let unknown = previous >= high_watermark && log.epoch_of(previous).is_none();
        let stale = run.first >= high_watermark && differs(run.first, first.epoch);
        // If damage hides the epoch of `previous`, reset only if no block follows it: this replica
        // may have acknowledged such a block.
        let resets = may_truncate && (stale || unknown && run.first == log.log_end());
        if !parts && !resets {
            return None;
        }
        if parts && (previous < high_watermark || !may_truncate) {
            return Some(Place::Diverged(previous));
        }
    }
    Some(Place::Reset(LogStart {
        block: run.first,
        offset: first.base_offset,
        prev_epoch: run.prev_epoch,
        prev_crc: first.prev_header_crc,
    }))
}

/// Describes the block before `next` in `log`.
pub fn hints_at(log: &dyn LogView, next: BlockNo) -> Hints {
    let epoch = log.epoch_before(next);
    let mut first = log.first_of_epoch(epoch).unwrap_or(log.log_start());
    if next > log.log_start() {
        // Damage may hide where the epoch began. The sender must still step back.
        first = first.min(BlockNo(next.0 - 1));
    }
    Hints { next, epoch, first }
}

/// One past the last block that `log` can have in common with the peer that sent `hints`. Epochs
/// never decrease along a log, so local blocks with an epoch above `hints.epoch` cannot match. If
/// `log` has no block of that epoch, no block from `hints.first` on can match either. The result
/// may lie below the log start.
pub fn step_back(log: &dyn LogView, hints: Hints) -> BlockNo {
    let mut end = hints.next.min(log.log_end());
    while let Some(epoch) = end.previous().and_then(|last| log.epoch_of(last)) {
        if epoch == hints.epoch {
            return end;
        }
        if epoch < hints.epoch {
            return end.min(hints.first);
        }
        match log.first_of_epoch(epoch) {
            Some(first) if first < end => end = first,
            _ => return BlockNo(0),
        }
    }
    BlockNo(0)
}

enum Same {
    Yes,
    /// The local block is damaged or trimmed.
    Unknown,
    OtherEpoch,
    OtherBytes,
}

/// Compares a peer's block with the local one. A `header_crc` of 0 means unknown.
fn same(log: &dyn LogView, block: BlockNo, epoch: Epoch, header_crc: u32) -> Same {
    let Some(held_epoch) = log.epoch_of(block) else {
        return Same::Unknown;
    };
    if held_epoch != epoch {
        return Same::OtherEpoch;
    }
    let held_crc = log.held(block).map(|(_, crc)| crc);
    let comparable = header_crc != 0 && !active(Fault::CompareEpochsOnly);
    if comparable && held_crc.is_some_and(|held| held != header_crc) {
        Same::OtherBytes
    } else {
        Same::Yes
    }
}

fn place_by_previous(run: &Run, log: &dyn LogView, high_watermark: BlockNo) -> Option<Place> {
    let previous = run.first.previous()?;
    match same(log, previous, run.prev_epoch, run.prev_crc) {
        Same::Yes => None,
        Same::Unknown if previous < high_watermark.max(log.log_start()) => None,
        Same::Unknown => Some(Place::Refuse(Code::BlocksDamaged)),
        Same::OtherBytes => Some(Place::Diverged(previous)),
        Same::OtherEpoch if previous < log.log_start() => Some(Place::Diverged(previous)),
        Same::OtherEpoch => Some(Place::OutOfSync(hints_at(log, run.first))),
    }
}

#[cfg(test)]
mod tests {
    //! Tests of each row of the table in `admit.rs`, and of where a sender retries after a refusal.

    use super::super::test_kit::{LOG, TestLog};
    use super::super::view::LogView;
    use super::{
        Hints, Place, Run, agree, check_chain, hints_at, place, place_at_start, step_back,
    };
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

    /// Covers every row of the decision table, including both partial overlaps with a log that
    /// holds 10-19. The run 15-25 ends past the log, and every block of 15-19 is already held. The
    /// comparison uses blocks, not offsets, so a run cannot begin inside a held block.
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
    fn a_conflict_never_truncates_a_mesh_follower() {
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

    /// After any refusal, leader and follower converge within a bounded number of frames, whichever
    /// two histories they start with. Only blocks above the high watermark are truncated.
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

    /// All non-decreasing sequences of epochs 1 to 3 with up to five blocks. Each epoch has one
    /// leader, so two logs with the same epoch at a block also share all earlier blocks.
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

    /// A run begins at the sender's log start. The receiver's log ends or diverges before that
    /// block.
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

    /// A damaged, uncommitted block may differ from the sender's block. It does not count as held,
    /// and the next block is not accepted as its successor. Committed blocks count as equal.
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
}
