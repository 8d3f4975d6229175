//! The sender's state for the pending records of one entry.
//!
//! A record may have several references: its write and its label updates. They are sent as one,
//! because the target refuses a request that names a time twice. To *ask* is to query which records
//! the target lists. A record is *doubtful* after a 409: the target may hold only part of it. The
//! states of a record:
//!
//! ```text
//! ready --sent--> answered: settled, lost, or ready again
//!   ^        +--> no answer: ask --listed--> settled
//!   |                         |  +-> not listed --> ready; a 409 now is doubtful
//!   |                         +<---- 5 s later ---- doubtful
//!   +--- ready for ENTRY/resent <--- not listed a second time
//! ```
//!
//! A record that fails alone again and again is *set aside* for a while: it stays pending, and
//! later records go first.
//!
//! `sender.rs` chooses the entry and owns the link.

use super::super::http::{Answer, Attempt, RECORDS_MOST};
use super::super::verdict::{Fate, Link, Loss, judge};
use super::{Counts, Kind, Lost, Reference};
use millrace_engine::link::Backoff;
use std::collections::{BTreeMap, BTreeSet};

const SECOND: u64 = 1_000_000;
/// After this time a target has either finished a record or never will.
const UNFINISHED_AFTER: u64 = 5 * SECOND;
const FIRST_RETRY: u64 = SECOND;
const LONGEST_RETRY: u64 = 60 * SECOND;
const TRIES: u32 = 3;
/// How long a record is set aside. It exceeds the longest pause, so that others get their turn.
const ASIDE: u64 = 2 * LONGEST_RETRY;
/// Maximum nesting of `/resent` entries. The second level is needed only if the server is killed
/// during a resend.
const RESENT_MOST: u32 = 3;
/// If a reference was sent before this sender started, this many later ones may have been sent too.
/// A sender sees 80 at a time, and another 80 may have gone to `/resent`.
const SENT_AHEAD: u64 = 2 * RECORDS_MOST as u64;

/// Retry backoff. It has jitter because many devices may lose the same target.
#[derive(Debug)]
pub(super) struct Pause {
    backoff: Backoff,
    pub(super) until: u64,
}

impl Default for Pause {
    fn default() -> Pause {
        Pause {
            backoff: Backoff::new(FIRST_RETRY),
            until: 0,
        }
    }
}

impl Pause {
    /// `factor` in thousandths.
    pub(super) fn fail(&mut self, now: u64, factor: u64) {
        self.until = now + self.backoff.failed(LONGEST_RETRY) * factor / 1000;
    }

    pub(super) fn clear(&mut self) {
        *self = Pause::default();
    }

    pub(super) fn clear_unless(&mut self, failed: bool, now: u64, factor: u64) {
        if failed {
            self.fail(now, factor);
        } else {
            self.clear();
        }
    }
}

/// What is known of one record.
#[derive(Debug, Default)]
struct Record {
    /// To be written, not only updated.
    whole: bool,
    /// An earlier attempt to write it had no clear answer.
    unknown: bool,
    /// When to query the target. The record is not written before that. Updates need no query.
    ask_at: Option<u64>,
    /// The target answered 409, and its copy has not been compared with ours yet.
    doubtful: bool,
    tries: u32,
    /// `Sent::arrived` when the target last failed on this record. Other records go first.
    failed_at: Option<u64>,
    /// Requests with only this record that found the target full or got no clear answer.
    stalls: u32,
    /// Until this time the record is sent only if there is no other.
    aside_until: u64,
    /// The number of `/resent` suffixes on the entry name.
    resent: u32,
}

/// What the answer to a request changed.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) settled: Vec<u64>,
    /// The times of the records or updates that the target has now.
    pub(super) arrived: Vec<u64>,
    pub(super) counts: Counts,
    pub(super) lost: Vec<Lost>,
    pub(super) link: Link,
    pub(super) cause: String,
    /// The target refused the whole request because of one record: halve the next request.
    pub(super) half: bool,
    /// The target failed on a record.
    pub(super) failed: bool,
}

impl Outcome {
    pub(super) fn fail(&mut self, link: Link, answer: &Answer) {
        (self.link, self.cause) = (link, words(answer.status, &answer.message));
    }
}

/// The pending references of one entry.
#[derive(Debug)]
pub(super) struct Queue {
    references: BTreeMap<u64, Reference>,
    records: BTreeMap<u64, Record>,
    pub(super) pause: Pause,
    /// Times of records that are being queued again, and whose first copy at the target is broken.
    /// That copy is not another device's record.
    pub(super) broken: BTreeSet<u64>,
    /// When a request to write was last left without an answer; initially the sender's start.
    failed_at: u64,
    /// References before this sequence may have been sent before this sender started.
    ask_before: u64,
    /// References from this sequence on were queued after this sender started.
    new_from: u64,
}

impl Queue {
    /// `references` were pending when the sender started, so they may already have been sent.
    pub(super) fn new(started: u64, references: &[Reference]) -> Queue {
        let new_from = match references.last() {
            Some(last) if references.len() < RECORDS_MOST => last.sequence + 1,
            // A full view may hide further pending references, so none is known to be new.
            _ => u64::MAX,
        };
        Queue {
            references: BTreeMap::new(),
            records: BTreeMap::new(),
            pause: Pause::default(),
            broken: BTreeSet::new(),
            failed_at: started,
            ask_before: references
                .first()
                .map_or(0, |first| first.sequence + SENT_AHEAD),
            new_from,
        }
    }

    /// The references that are pending now, oldest first.
    pub(super) fn offer(&mut self, references: &[Reference]) {
        let known = std::mem::take(&mut self.references);
        let old = self.ask_before.min(self.new_from);
        for reference in references.iter().take(RECORDS_MOST) {
            let record = self.records.entry(reference.time).or_default();
            record.whole |= !reference.update;
            record.unknown |= !reference.update && self.broken.remove(&reference.time);
            if reference.sequence < old && !known.contains_key(&reference.sequence) {
                record.unknown = true;
                record.ask_at = Some(0);
            }
            self.references.insert(reference.sequence, *reference);
        }
        let times: BTreeSet<u64> = self.references.values().map(|known| known.time).collect();
        self.records.retain(|time, _| times.contains(time));
    }

    /// Sequence of the newest reference. A request sent now must not settle later references.
    pub(super) fn newest(&self) -> u64 {
        self.references
            .last_key_value()
            .map_or(0, |(sequence, _)| *sequence)
    }

    /// The next request: its kind, the number of `/resent` suffixes, and up to `size` record times.
    /// Updates go first.
    pub(super) fn next(&self, now: u64, size: usize) -> Option<(Kind, u32, Vec<u64>)> {
        if now < self.pause.until {
            return None;
        }
        let asks = |record: &Record| record.whole && record.ask_at.is_some_and(|at| at <= now);
        let fresh = |record: &Record| record.failed_at.is_none() && record.aside_until <= now;
        self.pick(Kind::Update, size, |record| !record.whole && fresh(record))
            .or_else(|| self.pick(Kind::Ask, RECORDS_MOST, asks))
            .or_else(|| {
                self.pick(Kind::Write, size, |record| {
                    record.whole && record.ask_at.is_none() && fresh(record)
                })
            })
            .or_else(|| self.failed_first())
    }

    /// Retries the record that failed first. It goes alone, because it may make other records fail.
    fn failed_first(&self) -> Option<(Kind, u32, Vec<u64>)> {
        let records = self.records.iter();
        let ready = records.filter(|(_, record)| !record.whole || record.ask_at.is_none());
        let failed = ready.map(|(time, record)| (record.aside_until, record.failed_at, *time));
        let (_, _, time) = failed.min()?;
        let record = &self.records[&time];
        let kind = if record.whole {
            Kind::Write
        } else {
            Kind::Update
        };
        Some((kind, record.resent, vec![time]))
    }

    /// The oldest records of a kind that go to the same entry of the target.
    fn pick(
        &self,
        kind: Kind,
        most: usize,
        wanted: impl Fn(&Record) -> bool,
    ) -> Option<(Kind, u32, Vec<u64>)> {
        let (mut resent, mut times) = (None, BTreeSet::new());
        for time in self.references.values().map(|reference| reference.time) {
            let record = &self.records[&time];
            if !wanted(record) || *resent.get_or_insert(record.resent) != record.resent {
                continue;
            }
            times.insert(time);
            // A broken connection cannot corrupt a single-record request.
            if times.len() == most || (kind == Kind::Write && record.resent > 0) {
                break;
            }
        }
        resent.map(|resent| (kind, resent, times.into_iter().collect()))
    }

    /// Takes out the references of a record up to `newest`, and returns their sequences.
    fn settle(&mut self, time: u64, newest: u64, keep_updates: bool) -> Vec<u64> {
        let of_record = self
            .references
            .values()
            .filter(|reference| reference.time == time);
        let (settled, rest): (Vec<&Reference>, Vec<&Reference>) = of_record
            .partition(|known| known.sequence <= newest && !(keep_updates && known.update));
        let whole = rest.iter().any(|reference| !reference.update);
        let more = !rest.is_empty();
        let settled: Vec<u64> = settled.iter().map(|reference| reference.sequence).collect();
        let record = self.records.remove(&time).unwrap_or_default();
        if more {
            let tries = record.tries;
            let record = Record {
                whole,
                tries,
                ..Record::default()
            };
            self.records.insert(time, record);
        }
        self.references
            .retain(|sequence, _| !settled.contains(sequence));
        settled
    }

    /// Settles a record that the target already had. The target's labels may be stale.
    fn found(&mut self, time: u64, newest: u64) -> Vec<u64> {
        let resent = self
            .records
            .get(&time)
            .is_some_and(|record| record.resent > 0);
        self.settle(time, newest, !resent)
    }

    /// A record that will never be delivered.
    pub(super) fn lose(&mut self, lost: Lost, newest: u64, outcome: &mut Outcome) {
        outcome
            .settled
            .extend(self.settle(lost.time, newest, false));
        outcome.lost.push(lost);
    }

    /// Applies the target's answer to a query for the record times in `asked`. The target has our
    /// value at the times in `same`, and a different value at the times in `others`.
    pub(super) fn listed(
        &mut self,
        asked: &[u64],
        [same, others]: [&BTreeSet<u64>; 2],
        newest: u64,
        outcome: &mut Outcome,
    ) {
        for time in asked {
            let Some(record) = self.records.get_mut(time) else {
                continue;
            };
            // No write by this process had an unknown outcome, so another device wrote first.
            let is_conflict = others.contains(time) && record.doubtful && !record.unknown;
            let is_there = is_conflict || same.contains(time);
            if !is_there {
                if record.doubtful {
                    record.resent = (record.resent + 1).min(RESENT_MOST);
                }
                (record.ask_at, record.doubtful) = (None, false);
                continue;
            }
            if is_conflict {
                outcome.counts.conflicts += 1;
            } else {
                outcome.arrived.push(*time);
                outcome.counts.delivered += 1;
                outcome.counts.resent += u64::from(record.resent > 0);
            }
            let settled = self.found(*time, newest);
            let old = settled
                .iter()
                .filter(|sequence| **sequence < self.ask_before)
                .max();
            let ask_before = old.map_or(0, |sequence| sequence + SENT_AHEAD);
            self.ask_before = self.ask_before.max(ask_before);
            outcome.settled.extend(settled);
        }
    }

    /// Applies the target's answer to the records in `sent`. `answer` is `None` if none arrived.
    pub(super) fn answered(
        &mut self,
        now: u64,
        sent: &Sent<'_>,
        answer: Option<&Answer>,
        outcome: &mut Outcome,
    ) {
        let status = answer.map(|answer| answer.status);
        for time in sent.times.iter().copied() {
            if !self.records.contains_key(&time) {
                continue;
            }
            let error = answer.and_then(|answer| answer.errors.get(&time));
            let (mut fate, link) = judge(status, error, sent.attempt);
            if fate == Fate::Doubtful && sent.trust_409 {
                fate = Fate::Delivered;
            }
            if outcome.link == Link::Open && (link != Link::Open || fate == Fate::ThreeTries) {
                (outcome.link, outcome.cause) = (link, cause(answer, time));
            }
            if sent.times.len() == 1 && (fate == Fate::Unknown || link == Link::Full) {
                self.stalled(now, time);
            }
            let lost = match fate {
                Fate::Delivered => {
                    self.delivered(time, sent, outcome);
                    false
                }
                Fate::Half => {
                    outcome.half = true;
                    sent.times.len() == 1
                }
                Fate::ThreeTries => {
                    outcome.failed = true;
                    // If every record fails, the target is at fault. The failure then uses up one
                    // of a record's tries only if that record was sent alone.
                    let errors = answer.map_or(0, |answer| answer.errors.len());
                    let a_try = sent.times.len() == 1 || errors < sent.times.len();
                    self.failed(time, sent, a_try)
                }
                Fate::Refused => true,
                Fate::Doubtful | Fate::Unknown | Fate::Stays | Fate::Whole => {
                    self.keep(now, time, fate, sent)
                }
            };
            if lost {
                let (cause, why) = (Loss::Refused, cause(answer, time));
                self.lose(Lost { time, cause, why }, sent.newest, outcome);
            }
        }
    }

    /// Notes that a request with only this record failed. The record may be too large for the
    /// target's quota or the network. Both can change, so it is never dropped.
    fn stalled(&mut self, now: u64, time: u64) {
        let record = self.records.entry(time).or_default();
        record.stalls += 1;
        if record.stalls >= TRIES {
            record.aside_until = now + ASIDE;
        }
    }

    fn delivered(&mut self, time: u64, sent: &Sent<'_>, outcome: &mut Outcome) {
        // The cause that held up this record probably held up the others too.
        if self
            .records
            .get(&time)
            .is_some_and(|record| record.aside_until > 0)
        {
            self.records
                .values_mut()
                .for_each(|record| record.aside_until = 0);
        }
        outcome.arrived.push(time);
        let counts = &mut outcome.counts;
        match sent.attempt {
            Attempt::Write => counts.delivered += 1,
            Attempt::Update => counts.updated += 1,
        }
        let resent = self
            .records
            .get(&time)
            .is_some_and(|record| record.resent > 0);
        counts.resent += u64::from(resent);
        outcome
            .settled
            .extend(self.settle(time, sent.newest, false));
    }

    /// Notes that the target failed on this record. Returns true if the record has no tries left. A
    /// repeated failure counts only if the target accepted other records in between. Otherwise the
    /// fault may lie with the target rather than the record.
    fn failed(&mut self, time: u64, sent: &Sent<'_>, a_try: bool) -> bool {
        let record = self.records.entry(time).or_default();
        record.unknown |= sent.attempt == Attempt::Write;
        if a_try && record.failed_at != Some(sent.arrived) {
            record.tries += 1;
        }
        record.failed_at = Some(sent.arrived);
        record.tries >= TRIES
    }

    /// Notes what must happen before the record is resent. Returns true if the record is lost
    /// instead, because the target keeps reporting it as both missing and present.
    fn keep(&mut self, now: u64, time: u64, fate: Fate, sent: &Sent<'_>) -> bool {
        let record = self.records.entry(time).or_default();
        match fate {
            // Retry this update last. Updates normally go first, so it could block all writes.
            Fate::Unknown if sent.attempt == Attempt::Update => {
                record.failed_at = Some(sent.arrived);
            }
            Fate::Unknown => {
                self.failed_at = now;
                record.unknown = true;
                record.ask_at = Some(now);
            }
            Fate::Doubtful => {
                let since = if record.resent == 0 {
                    self.failed_at
                } else {
                    now
                };
                record.ask_at = Some(since + UNFINISHED_AFTER);
                record.doubtful = true;
            }
            Fate::Whole => {
                record.whole = true;
                record.tries += 1;
                return record.tries > TRIES;
            }
            _ => {}
        }
        false
    }
}

/// The records that a request carried.
pub(super) struct Sent<'a> {
    pub(super) attempt: Attempt,
    pub(super) times: &'a [u64],
    pub(super) newest: u64,
    /// The number of requests so far that delivered a record or found one at the target.
    pub(super) arrived: u64,
    pub(super) trust_409: bool,
}

/// What the target says of a record, or else of the whole request.
fn cause(answer: Option<&Answer>, time: u64) -> String {
    let Some(answer) = answer else {
        return String::new();
    };
    match answer.errors.get(&time) {
        Some(error) => words(error.code, &error.message),
        None => words(answer.status, &answer.message),
    }
}

fn words(status: u16, message: &str) -> String {
    format!("{status} {message}").trim_end().to_owned()
}
