//! Decides which segments a leader trims, by bytes, by age and by marked cursors. Followers trim
//! what it trimmed.
//!
//! Only whole, committed segments are trimmed, and only the bytes of records count against a limit
//! (`bookkeeping.rs`). Each node measures a segment's age itself, from the moment when the next
//! segment began on that node. Neither ticks nor record times count, because they come from other
//! clocks.
//!
//! Running time is monotonic, so it always counts. Only the wall clock can tell how long a node was
//! stopped, and a step of that clock looks like a stop. So the two longest stops never count: the
//! clock may have been behind when the segment was sealed, and may be ahead now. Errors in between
//! cancel out. `summary.rs` carries the ages over a restart.

pub(super) mod bookkeeping;
pub(super) mod ends;
pub(super) mod sizes;
pub(super) mod summary;

#[cfg(test)]
mod age_tests;
#[cfg(test)]
mod tests;

use super::files::Files;
use super::write::cursors::Mark;
use super::write::segments::Segment;
use crate::faults::{self, Fault};

use millrace_wire::limits::{MIRROR_SEGMENTS, SEGMENTS_PER_AGE};
use millrace_wire::types::{BlockNo, Time};

/// What a log keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Bytes of records in segment files above which the oldest are trimmed.
    pub trim_bytes: Option<u64>,
    /// Bytes of records in segment files at which appends are refused.
    pub refuse_bytes: Option<u64>,
    /// A segment is trimmed when its last block reaches this age, microseconds.
    pub age_us: Option<u64>,
}

impl Retention {
    /// The limit in bytes, of either kind.
    pub fn limit_bytes(&self) -> Option<u64> {
        self.trim_bytes.or(self.refuse_bytes)
    }
}

/// A lower bound for the age of a sealed segment. All times are by this node's clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Age {
    pub(crate) sealed_at: Time,
    /// Running time before `since`.
    pub(crate) ran_us: u64,
    /// The start of this process, or the moment of sealing if that is later.
    pub(crate) since: Time,
    /// The two longest stops since `sealed_at`, the longer one first.
    pub(crate) stops_us: [u64; 2],
}

impl Age {
    /// The age of a segment that is sealed now.
    pub(crate) fn new(now: Time) -> Age {
        Age {
            sealed_at: now,
            ran_us: 0,
            since: now,
            stops_us: [0; 2],
        }
    }

    /// The same age after a time that only the wall clock has measured.
    pub(crate) fn after_stop(mut self, stop_us: u64) -> Age {
        let [longest, second] = self.stops_us;
        self.stops_us = [longest.max(stop_us), second.max(longest.min(stop_us))];
        self
    }

    pub(crate) fn running_us(&self, now: Time) -> u64 {
        self.ran_us.saturating_add(now.since_us(self.since))
    }

    /// The moment from which the wall clock counts.
    fn counted_from(&self) -> Time {
        let [longest, second] = self.stops_us;
        self.sealed_at.plus_us(longest).plus_us(second)
    }

    fn at_least_us(&self, now: Time) -> u64 {
        self.running_us(now).max(now.since_us(self.counted_from()))
    }

    /// When the segment reaches the age `age_us`.
    fn due(&self, age_us: u64) -> Time {
        let by_running = self.since.plus_us(age_us.saturating_sub(self.ran_us));
        by_running.min(self.counted_from().plus_us(age_us))
    }
}

/// When the segment before `next` is too old.
fn due(next: &Segment, files: &Files) -> Option<Time> {
    let age_us = files.config.retention.age_us?;
    if faults::active(Fault::TrimByTick) && files.index.tail().tick.0 >= next.first_tick.0 + age_us
    {
        return Some(Time(0));
    }
    Some(next.age_before.due(age_us))
}

/// When the segment before `next` goes: by its age, or because the marked cursors have passed it.
fn first_due(next: &Segment, mark: Option<Mark>, files: &Files) -> Option<Time> {
    let mark = mark.filter(|mark| next.header.base_offset <= mark.offset);
    let released = mark.map(|mark| next.age_before.due(mark.age_us));
    due(next, files).into_iter().chain(released).min()
}

/// See `Log::retention_point`.
pub(crate) fn point(
    now: Time,
    mark: Option<Mark>,
    needed: Option<BlockNo>,
    files: &Files,
) -> Option<BlockNo> {
    // The blocks before a committed change of stream belong to nobody, not even to a mirror.
    let stream_start = files.producers.tag().map(|it| it.start.block);
    let stream_start = stream_start.filter(|it| *it < files.committed_end());
    if stream_start > Some(files.index.start().block) {
        return stream_start;
    }
    let point = trim_point(now, mark, files)?;
    Some(needed.map_or(point, |needed| spare(point, needed, files)))
}

/// The new log start that retention calls for, or `None` if there is nothing to trim.
fn trim_point(now: Time, mark: Option<Mark>, files: &Files) -> Option<BlockNo> {
    let retention = files.config.retention;
    if retention.limit_bytes().or(retention.age_us).is_none() && mark.is_none() {
        return None;
    }
    let mut bytes = files.sizes.counted().all + files.segments.last()?.len;
    let mut record_bytes = files.record_bytes();
    let mut point = None;
    for (one, next) in trimmable(files) {
        let is_young = first_due(next, mark, files).is_none_or(|due| due > now);
        let is_over = retention.limit_bytes().is_some_and(|most| bytes > most);
        let counted = files.sizes.of_one(one, next, files);
        let records = counted.all - counted.bookkeeping;
        // A segment from a node with larger ones may hold more than the whole limit. It stays until
        // the rest is as close to the limit as after any other trim.
        let spared = if faults::active(Fault::TrimLargeSegment) {
            0
        } else {
            records.saturating_sub(files.config.segment_bytes)
        };
        let is_pushed_out = |most: u64| record_bytes.saturating_sub(spared) > most;
        let may_go = one.header.base_offset == next.header.base_offset
            || retention.trim_bytes.is_some_and(is_pushed_out);
        if is_young && !(is_over && may_go) {
            break;
        }
        // While `ends.rs` searches, the sums still lack the segments that it has found.
        bytes = bytes.saturating_sub(counted.all);
        record_bytes = record_bytes.saturating_sub(records);
        point = Some(next.base());
    }
    point
}

/// Moves a trim `point` back by up to [`MIRROR_SEGMENTS`] segments, to keep a `needed` block.
fn spare(point: BlockNo, needed: BlockNo, files: &Files) -> BlockNo {
    let earlier = |at, _| files.segments.before(at).map_or(at, |it| it.base());
    needed.clamp((0..MIRROR_SEGMENTS).fold(point, earlier), point)
}

/// When the newest segment must end, so that an age limit can remove its records. This may go by a
/// tick, because an early end removes nothing early.
pub(crate) fn segment_due(files: &Files) -> Option<Time> {
    let lasts_us = segment_lasts_us(files)?;
    let newest = files.segments.last()?;
    let has_records = newest.header.base_offset < files.index.tail().end_offset;
    has_records.then(|| Time(newest.first_tick.0).plus_us(lasts_us))
}

/// When the oldest segment becomes too old.
pub(crate) fn timeout(mark: Option<Mark>, files: &Files) -> Option<Time> {
    files.config.retention.age_us.or(mark.map(|it| it.age_us))?;
    first_due(trimmable(files).next()?.1, mark, files)
}

/// The age of the newest segment below `end` that is too old, if there is one.
pub(crate) fn expired_us(now: Time, end: BlockNo, files: &Files) -> Option<u64> {
    let is_old = |next: &Segment| due(next, files).is_some_and(|due| due <= now);
    let old = trimmable(files).take_while(|(_, next)| next.base() <= end && is_old(next));
    Some(old.last()?.1.age_before.at_least_us(now))
}

/// Each sealed and committed segment, with the segment after it.
fn trimmable(files: &Files) -> impl Iterator<Item = (&Segment, &Segment)> {
    let pairs = files.segments.sealed();
    pairs.take_while(|(_, next)| next.named && next.base() <= files.trim_end())
}

fn segment_lasts_us(files: &Files) -> Option<u64> {
    let part_us = files.config.retention.age_us? / SEGMENTS_PER_AGE;
    Some(part_us.max(files.config.shortest_segment_us))
}

/// How far leftovers may reach by now, in a newest segment that will end by age. After a quarter of
/// the segment's time, the bound falls evenly from the end of the file to the expected last block.
pub(crate) fn leftovers_bound(files: &Files) -> Option<u64> {
    let lasts_us = segment_lasts_us(files)?;
    let left_us = segment_due(files)?.since_us(files.disk.clock());
    let (newest, falling_us) = (files.segments.last()?, lasts_us - lasts_us / 4);
    if left_us >= falling_us || faults::active(Fault::ZeroOnlyAtRoll) {
        return None;
    }
    let scaled = |bytes, by, per| (u128::from(bytes) * u128::from(by) / u128::from(per)) as u64;
    let expected = scaled(newest.end, lasts_us, lasts_us - left_us);
    Some(expected + scaled(newest.len.saturating_sub(expected), left_us, falling_us))
}
