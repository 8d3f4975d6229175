//! Compares the answers that clients got with the final logs.
//!
//! The only input is a [`History`], so [`red`] and the tests can feed it false ones. The rules: an
//! append acknowledged at `quorum` is in the log once, whole, at its offset. An append acknowledged
//! at `leader` may be missing only if a node reported its truncation or a disk was damaged soon
//! after; it never moves or repeats. An unknown append is there at most once, a refused append
//! never. A producer's records keep their order. Records read as committed stay. All nodes hold the
//! same records. The trimmed part of a log is what its readers saw. A read with default settings
//! that reports the end has every record that was acknowledged at `quorum` before it began. Read
//! `history.rs` first.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use millrace_wire::types::Level;

use super::history::{Append, Content, Cut, End, History};

/// Findings that are spelled out, of each kind.
const TOLD: usize = 3;

/// A kind of broken guarantee.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// An acknowledged record is nowhere.
    Missing,
    /// A record is there more than once.
    Doubled,
    /// A record is at another offset than acknowledged.
    Displaced,
    /// Two records of one producer are in the wrong order.
    Reordered,
    /// A refused record is there.
    Refused,
    /// A record that nobody sent, or with other bytes than were sent.
    Stranger,
    /// A record that was read as committed has since been replaced.
    Contradicted,
    /// Two nodes, or the two levels of one, do not hold the same.
    Differing,
    /// A read reported the end before a record that was acknowledged earlier.
    StaleEnd,
}

impl Kind {
    /// The word in the report.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Missing => "missing",
            Kind::Doubled => "doubled",
            Kind::Displaced => "displaced",
            Kind::Reordered => "reordered",
            Kind::Refused => "refused and there",
            Kind::Stranger => "strange",
            Kind::Contradicted => "contradicted",
            Kind::Differing => "differing",
            Kind::StaleEnd => "stale ends",
        }
    }
}

/// The violations that the checker found.
#[derive(Clone, Debug, Default)]
pub struct Verdict {
    counts: BTreeMap<Kind, u64>,
    told: BTreeMap<Kind, Vec<String>>,
    /// Acknowledged appends that are proven: there once, whole, at their offset.
    pub proven: u64,
    /// Appends acknowledged at `leader` that a change of leader or damage has cut, as it may.
    pub cut: u64,
    /// Acknowledged appends that retention removed before a reader saw them.
    pub unread: u64,
    /// Appends with an unknown end that are there.
    pub unknown_there: u64,
    /// Records in the logs, counted once for all nodes.
    pub records: u64,
}

impl Verdict {
    /// Whether nothing is wrong.
    pub fn holds(&self) -> bool {
        self.counts.is_empty()
    }

    /// How many of all kinds.
    pub fn wrong(&self) -> u64 {
        self.counts.values().sum()
    }

    /// How many of this kind.
    pub fn count(&self, kind: Kind) -> u64 {
        self.counts.get(&kind).copied().unwrap_or(0)
    }

    fn add(&mut self, kind: Kind, text: impl FnOnce() -> String) {
        *self.counts.entry(kind).or_default() += 1;
        let told = self.told.entry(kind).or_default();
        if told.len() < TOLD {
            told.push(text());
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (kind, count) in &self.counts {
            writeln!(f, "WRONG       {count} {}", kind.name())?;
            for text in &self.told[kind] {
                writeln!(f, "            {text}")?;
            }
        }
        Ok(())
    }
}

/// A log that all nodes agree on.
#[derive(Default)]
struct Log {
    /// By offset.
    records: BTreeMap<u64, Content>,
    /// The first offset that any node still holds.
    start: u64,
    /// Trimmed offsets whose record is known only from its ack at `quorum`.
    unread: BTreeSet<u64>,
}

impl Log {
    /// Whether retention has removed this offset, and nobody has said what it held.
    fn is_blank(&self, offset: u64) -> bool {
        offset < self.start && !self.records.contains_key(&offset)
    }
}

/// Judges a history.
pub fn check(history: &History) -> Verdict {
    let mut verdict = Verdict::default();
    let mut logs = agreed(history, &mut verdict);
    fill_trimmed(history, &mut logs);
    verdict.records = logs.values().map(|log| log.records.len() as u64).sum();
    let mut places = places(&logs);
    for producer in &history.producers {
        let mut last = BTreeMap::new();
        for append in &producer.appends {
            let key = (producer.number, append.sequence);
            let found = places.remove(&key).unwrap_or_default();
            let name = format!("record {} of producer {}", append.sequence, producer.number);
            one(append, &name, &found, &logs, history, &mut verdict);
            let Some(&(shard, offset)) = found.first() else {
                continue;
            };
            let before = last.insert(shard, offset);
            if let Some(before) = before.filter(|before| *before > offset) {
                verdict.add(Kind::Reordered, || {
                    format!("{name}: offset {offset} of shard {shard}, an earlier one at {before}")
                });
            }
        }
    }
    for ((producer, sequence), found) in places {
        let (shard, offset) = found[0];
        verdict.add(Kind::Stranger, || {
            format!(
                "offset {offset} of shard {shard}: record {sequence} of producer {producer} was \
                 never sent"
            )
        });
    }
    reads(history, &logs, &mut verdict);
    ends(history, &mut verdict);
    verdict
}

/// One log of each shard. The readbacks must end alike, and agree wherever they overlap.
fn agreed(history: &History, verdict: &mut Verdict) -> BTreeMap<u16, Log> {
    let mut logs: BTreeMap<u16, Log> = BTreeMap::new();
    for readback in &history.readbacks {
        let place = format!(
            "shard {} at node {}, read {}",
            readback.shard, readback.node, readback.level
        );
        let start = match readback.records.first() {
            Some((offset, _)) if history.trims => *offset,
            _ => 0,
        };
        let gap = readback.records.iter().zip(start..);
        if let Some(((offset, _), expected)) = { gap }.find(|((offset, _), at)| offset != at) {
            verdict.add(Kind::Differing, || {
                format!("{place}: got offset {offset}, expected {expected}")
            });
            continue;
        }
        let log = logs.entry(readback.shard).or_insert_with(|| Log {
            records: readback.records.iter().copied().collect(),
            start,
            ..Log::default()
        });
        let (end, agreed_end) = (
            start + readback.records.len() as u64,
            log.start + log.records.len() as u64,
        );
        let differs = |(offset, content): &&(u64, Content)| {
            log.records.get(offset).is_some_and(|it| it != content)
        };
        let other = readback.records.iter().find(differs);
        if other.is_some() || end != agreed_end {
            let same = other.map_or(end.min(agreed_end), |(offset, _)| *offset);
            verdict.add(Kind::Differing, || {
                format!(
                    "{place}: ends at {end}, the first node at {agreed_end}; \
                     equal up to offset {same}"
                )
            });
        } else if start < log.start {
            log.records.extend(readback.records.iter().copied());
            log.start = start;
        }
    }
    logs
}

/// Fills the trimmed part of each log: from the committed reads, and then from the acks at
/// `quorum`. A later claim to a filled offset is then a contradiction, as in the rest of the log.
fn fill_trimmed(history: &History, logs: &mut BTreeMap<u16, Log>) {
    for reads in &history.reads {
        let log = logs.entry(reads.shard).or_default();
        for (offset, content) in &reads.records {
            if log.is_blank(*offset) {
                log.records.insert(*offset, *content);
            }
        }
    }
    for producer in &history.producers {
        for append in producer
            .appends
            .iter()
            .filter(|it| it.level == Level::Quorum)
        {
            let log = logs.entry(append.shard).or_default();
            if let End::Acked(offset) = append.end
                && log.is_blank(offset)
            {
                let content = Content {
                    producer: producer.number,
                    sequence: append.sequence,
                    digest: append.digest,
                };
                log.records.insert(offset, content);
                log.unread.insert(offset);
            }
        }
    }
}

/// Where each record is, by producer and sequence.
fn places(logs: &BTreeMap<u16, Log>) -> BTreeMap<(u32, u32), Vec<(u16, u64)>> {
    let mut places: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (shard, log) in logs {
        for (&offset, content) in &log.records {
            let key = (content.producer, content.sequence);
            places.entry(key).or_default().push((*shard, offset));
        }
    }
    places
}

/// Holds one append against the places where its record is.
fn one(
    append: &Append,
    name: &str,
    found: &[(u16, u64)],
    logs: &BTreeMap<u16, Log>,
    history: &History,
    verdict: &mut Verdict,
) {
    if found.len() > 1 {
        verdict.add(Kind::Doubled, || {
            format!("{name}: at (shard, offset) {found:?}")
        });
    }
    for (shard, offset) in found {
        let digest = logs[shard].records[offset].digest;
        if digest != append.digest || *shard != append.shard {
            verdict.add(Kind::Stranger, || {
                format!("{name}: offset {offset} of shard {shard} differs from the bytes sent")
            });
        }
    }
    let log = logs.get(&append.shard);
    match (append.end, found.first()) {
        (End::Acked(offset), None) if log.is_some_and(|log| log.is_blank(offset)) => {
            verdict.unread += 1;
        }
        (End::Acked(offset), None) if may_be_cut(append, offset, history) => verdict.cut += 1,
        (End::Acked(offset), None) => {
            verdict.add(Kind::Missing, || {
                let (shard, ended_us, level) = (append.shard, append.ended_us, append.level.name());
                format!(
                    "{name}: acknowledged ({level}) at offset {offset} of shard {shard}, \
                     {ended_us} us"
                )
            });
        }
        (End::Acked(offset), Some(_)) if !found.contains(&(append.shard, offset)) => {
            verdict.add(Kind::Displaced, || {
                format!("{name}: acknowledged at offset {offset}, is at {found:?}")
            });
        }
        (End::Acked(offset), Some(_)) if log.is_some_and(|log| log.unread.contains(&offset)) => {
            verdict.unread += 1;
        }
        (End::Acked(_), Some(_)) => verdict.proven += 1,
        (End::Failed, Some(at)) => {
            verdict.add(Kind::Refused, || {
                format!("{name}: at (shard, offset) {at:?}")
            });
        }
        (End::Unknown, Some(_)) => verdict.unknown_there += 1,
        (End::Failed | End::Unknown, None) => {}
    }
}

/// "Levels" in `docs/concepts/guarantees.md`: an ack at `leader` holds "if the leader's disk
/// survives", and "records that only the old leader held are dropped, and a log line names them".
fn may_be_cut(append: &Append, offset: u64, history: &History) -> bool {
    let names_it = |cut: &Cut| cut.shard == append.shard && cut.offsets.contains(&offset);
    let mut damages = history.damages_us.iter();
    append.level != Level::Quorum
        && (history.cuts.iter().any(names_it) || damages.any(|it| it.contains(&append.ended_us)))
}

/// Holds what was read as committed against the logs.
fn reads(history: &History, logs: &BTreeMap<u16, Log>, verdict: &mut Verdict) {
    for reads in &history.reads {
        let log = &logs[&reads.shard].records;
        for refusal in &reads.refusals {
            verdict.add(Kind::Contradicted, || {
                format!("shard {} at {}: {refusal}", reads.shard, reads.place)
            });
        }
        for (offset, content) in &reads.records {
            if log.get(offset) != Some(content) {
                verdict.add(Kind::Contradicted, || {
                    let (shard, place) = (reads.shard, &reads.place);
                    format!("offset {offset} of shard {shard}, read as committed at {place}")
                });
            }
        }
    }
}

/// Holds the ends that readers heard against the acks at `quorum` that came before.
fn ends(history: &History, verdict: &mut Verdict) {
    for reads in &history.reads {
        let is_promised = |it: &&Append| it.shard == reads.shard && it.level == Level::Quorum;
        let promised = history.appends().filter(is_promised);
        let mut acks = Vec::from_iter(promised.filter_map(|it| match it.end {
            End::Acked(offset) => Some((it.ended_us, offset)),
            End::Failed | End::Unknown => None,
        }));
        acks.sort_unstable();
        let (mut acks, mut acked_end) = (acks.into_iter().peekable(), 0);
        for end in &reads.ends {
            while let Some((_, offset)) = acks.next_if(|(at_us, _)| *at_us < end.began_us) {
                acked_end = acked_end.max(offset + 1);
            }
            if end.offset < acked_end {
                verdict.add(Kind::StaleEnd, || {
                    format!(
                        "shard {} ended at {} for a read that began at {} us, but offset {} was \
                         acknowledged by then",
                        reads.shard,
                        end.offset,
                        end.began_us,
                        acked_end - 1
                    )
                });
            }
        }
    }
}

/// Whether the checker rejects two falsified copies of the history: one with an invented ack, and
/// one with an acknowledged record removed from every log.
pub fn red(history: &History) -> [(&'static str, bool); 2] {
    let mut invented = history.clone();
    let mut end = 0;
    if let Some(producer) = invented.producers.first_mut() {
        let shard = producer.appends.first().map_or(0, |append| append.shard);
        for readback in history.readbacks.iter().filter(|one| one.shard == shard) {
            end = end.max(readback.records.last().map_or(0, |(offset, _)| offset + 1));
        }
        let sequence = producer
            .appends
            .last()
            .map_or(0, |append| append.sequence + 1);
        producer.appends.push(Append {
            shard,
            sequence,
            digest: 0,
            level: Level::Quorum,
            invoked_us: 0,
            ended_us: 0,
            end: End::Acked(end),
        });
    }
    let before = check(history);
    let more = |changed: &History, kind| check(changed).count(kind) > before.count(kind);
    let invented = more(&invented, Kind::Missing);
    let mut removed = history.clone();
    let victims = removed
        .producers
        .iter()
        .flat_map(|producer| &producer.appends);
    let victims = victims.filter_map(|append| match append.end {
        End::Acked(offset) if append.level == Level::Quorum => Some((append.shard, offset)),
        _ => None,
    });
    // An earlier one may have been trimmed.
    let victim = victims.max_by_key(|(_, offset)| *offset);
    if let Some((shard, offset)) = victim {
        for readback in removed
            .readbacks
            .iter_mut()
            .filter(|one| one.shard == shard)
        {
            readback.records.retain(|(at, _)| *at != offset);
            // Renumber the later records to close the gap.
            for (place, _) in &mut readback.records {
                *place -= u64::from(*place > offset);
            }
        }
    }
    let removed = more(&removed, Kind::Missing);
    [("an invented ack", invented), ("a removed record", removed)]
}

#[cfg(test)]
#[path = "checker_tests.rs"]
mod tests;
