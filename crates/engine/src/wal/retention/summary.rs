//! Carries over a restart what a log knows of its sealed segments: their ages (`retention.rs`),
//! their ends (`ends.rs`), their bookkeeping (`bookkeeping.rs`), and their latest record times,
//! which spare a search by time from reading them. It also has the scrub's position, and the epoch
//! of the last trimmed record.
//!
//! The shell stores the summary in a file of its own, and nothing waits for that. An entry counts
//! only for the very blocks that it was made of. Without it, trims by age are later, the first
//! search is slower, and bookkeeping is estimated. The format is in `wire/src/summary.rs`.

use super::Age;
use super::{bookkeeping, ends};
use crate::faults::{self, Fault};
use crate::wal::files::Files;
use crate::wal::write::segments::Segment;
use core::ops::Range;
use millrace_wire::limits::{SUMMARY_EVERY_MS, SUMMARY_MS_PER_SEGMENT};
use millrace_wire::summary::{Entry, Summary};
use millrace_wire::types::{BlockNo, Tick, Time};

/// A summary is renewed this many times within `log.retention_age_s`, so that a crash loses little
/// running time.
const SAVES_PER_AGE: u64 = 16;

/// The scrub's progress is saved this many times less often than a new segment.
const SCRUB_SAVES_RARER: u64 = 16;

/// Decides when the summary is saved.
#[derive(Debug)]
pub(crate) struct Summaries {
    started: Time,
    /// What the last process left. Recovery consumes it.
    found: Option<Summary>,
    is_restored: bool,
    /// When this process last saved, and the state at that time.
    saved: Option<(Time, Contents, Range<BlockNo>)>,
}

/// What calls for a save soon, when it changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Contents {
    start: BlockNo,
    newest: BlockNo,
    known_times: usize,
    unknown_ends: usize,
}

impl Summaries {
    pub(crate) fn new(started: Time) -> Summaries {
        Summaries {
            started,
            found: None,
            is_restored: false,
            saved: None,
        }
    }

    pub(crate) fn set_found(&mut self, summary: Summary) {
        self.found = Some(summary);
    }

    /// Gives the recovered segments their ages and record times. Returns what the scrub has left.
    pub(crate) fn restore(&mut self, files: &mut Files) -> Range<BlockNo> {
        self.is_restored = true;
        let scrub = self.found.as_ref().map(|it| it.scrub.clone());
        if let Some(found) = &self.found
            && found.start_crc == files.index.start().prev_crc
        {
            files.index.trimmed_epoch = found.trimmed_epoch;
        }
        ends::restore(files, |one, next| {
            let entry = entry_for(one, next, self.found.as_ref()?)?;
            (entry.used_bytes > 0).then_some(entry.used_bytes)
        });
        let ages = match self.found.take() {
            Some(summary) => self.ages_from(&summary, files),
            None => self.ages_from_ticks(files),
        };
        files.segments.restore(ages, self.started);
        files.measure();
        files.index.cap_ticks(Tick(self.started.0));
        scrub.unwrap_or_default()
    }

    fn ages_from(&self, summary: &Summary, files: &mut Files) -> Vec<Age> {
        let stop_us = self.started.since_us(summary.saved_at);
        let mut ages = Vec::new();
        for (one, next) in files.segments.sealed() {
            let Some(entry) = entry_for(one, next, summary) else {
                ages.push(Age::new(self.started));
                continue;
            };
            if entry.max_timestamp < u64::MAX {
                files.index.note_latest(one.base(), entry.max_timestamp);
            }
            if entry.bookkeeping_bytes < u64::MAX {
                let whole = match entry.used_bytes {
                    0 => one.file_len(),
                    used => used,
                };
                bookkeeping::set(one, entry.bookkeeping_bytes, whole, &mut files.index);
            }
            let age = Age {
                sealed_at: entry.sealed_at,
                ran_us: entry.running_us,
                since: self.started,
                stops_us: entry.stops_us,
            };
            ages.push(age.after_stop(stop_us));
        }
        ages
    }

    /// For a log without a summary, as after a restore. A clock may have stepped between any two
    /// ticks, so each time from one segment to the next is treated like a stop.
    fn ages_from_ticks(&self, files: &Files) -> Vec<Age> {
        let ticks = files.segments.sealed().map(|(_, next)| next.first_tick);
        let ticks: Vec<Tick> = ticks.collect();
        let mut age = Age::new(self.started);
        let older = |tick: &Tick| {
            // The tick of a damaged first block is 0.
            if tick.0 > 0 {
                age = age.after_stop(age.sealed_at.since_us(Time(tick.0)));
                age.sealed_at = Time(tick.0);
            }
            age
        };
        let mut ages: Vec<Age> = ticks.iter().rev().map(older).collect();
        ages.reverse();
        ages
    }

    /// See `Log::poll_summary`.
    pub(crate) fn poll(
        &mut self,
        now: Time,
        is_last: bool,
        scrub: Range<BlockNo>,
        files: &Files,
    ) -> Option<Summary> {
        let ((newest, sealed), start) = (files.segments.newest()?, files.index.start());
        let is_former = faults::active(Fault::StartMatchesAll);
        if !self.is_restored || sealed == 0 && (start.offset.0 == 0 || is_former) {
            return None;
        }
        let contents = Contents {
            start: if is_former { newest } else { start.block },
            newest,
            known_times: files.index.known_latest(),
            unknown_ends: files.sizes.unknown(),
        };
        if let Some((at, saved, saved_scrub)) = &self.saved {
            let (least_ms, most_ms) = (*SUMMARY_EVERY_MS.start(), *SUMMARY_EVERY_MS.end());
            let cost_ms = sealed as u64 * SUMMARY_MS_PER_SEGMENT;
            let age_ms = files.config.retention.age_us.unwrap_or(u64::MAX) / 1000;
            let pause_ms = if *saved != contents {
                cost_ms
            } else if *saved_scrub != scrub {
                cost_ms * SCRUB_SAVES_RARER
            } else if is_last || sealed == 0 {
                return None;
            } else {
                (age_ms / SAVES_PER_AGE).min(most_ms).max(cost_ms)
            };
            if !is_last && now < at.plus_us(pause_ms.max(least_ms) * 1000) {
                return None;
            }
        }
        self.saved = Some((now, contents, scrub.clone()));
        let entry = |(one, next): (&Segment, &Segment)| Entry {
            base: one.base(),
            end: next.base(),
            last_crc: next.header.prev_crc,
            max_timestamp: files.index.latest(one.base()),
            sealed_at: next.age_before.sealed_at,
            running_us: next.age_before.running_us(now),
            stops_us: next.age_before.stops_us,
            bookkeeping_bytes: files.index.empty_bytes(one.base()).unwrap_or(u64::MAX),
            used_bytes: if one.is_end_known { one.end } else { 0 },
        };
        Some(Summary {
            saved_at: now,
            scrub,
            start_crc: start.prev_crc,
            trimmed_epoch: files.index.trimmed_epoch,
            segments: files.segments.sealed().map(entry).collect(),
        })
    }
}

/// The entry of the segment `one`, unless the summary was made of other blocks.
fn entry_for<'a>(one: &Segment, next: &Segment, summary: &'a Summary) -> Option<&'a Entry> {
    let at = summary.segments.partition_point(|it| it.base < one.base());
    let blocks = (one.base(), next.base(), next.header.prev_crc);
    let entry = summary.segments.get(at)?;
    ((entry.base, entry.end, entry.last_crc) == blocks).then_some(entry)
}
