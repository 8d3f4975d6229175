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
    let (committed, may_truncate) = (state.high_watermark(), !state.config().mesh);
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
    let rolls = headers.is_ok_and(|all| all.iter().any(|header| header.first_in_segment));
    match chained {
        Err(Code::Diverged) => Place::Diverged(run.first.previous().unwrap_or_default()),
        Err(code) => Place::Refuse(code),
        Ok(()) if place == Place::Next && rolls && log.is_full() => Place::Refuse(Code::NoSpace),
        Ok(()) => place,
    }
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
    Hints {
        next,
        epoch,
        first: log.first_of_epoch(epoch).unwrap_or(log.log_start()),
    }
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
#[path = "admit_tests.rs"]
mod tests;
