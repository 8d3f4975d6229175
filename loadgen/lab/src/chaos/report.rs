//! The final report of a chaos run: faults, figures and verdict.
//!
//! `mod.rs` gathers the data. A gap is the time between two acks of one shard, from any producer.
//! `checker.rs` checks the records.

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::ops::Range;

use loadgen::Failure;
use loadgen::output::grouped;

use super::faults::{Event, Kind, Missing};
use super::history::{End, History};
use super::{ACKED_PERCENT, Seen};
use crate::accounts;

/// How long after its end a disturbance may still cost time.
const AFTERMATH_US: u64 = 5_000_000;

/// When each shard had its acks, in order.
pub struct Acks(Vec<Vec<u64>>);

impl Acks {
    /// The load's start and end count as acks, so a shard that never acks again has a gap up to the
    /// end.
    pub fn of(history: &History, shards: u16, lasted_us: u64) -> Acks {
        let mut shards = vec![vec![0, lasted_us]; usize::from(shards)];
        for append in history.appends() {
            if let End::Acked(_) = append.end {
                shards[usize::from(append.shard)].push(append.ended_us);
            }
        }
        shards.iter_mut().for_each(|acks| acks.sort_unstable());
        Acks(shards)
    }

    /// A shard's longest gap between acks that overlaps this span, in milliseconds. Time before
    /// `from_us` is excluded, because it has another cause.
    pub fn longest_ms(&self, shard: u16, from_us: u64, to_us: u64) -> u64 {
        let gaps = self.gaps_us(shard, from_us, to_us);
        let lengths = gaps.map(|gap| gap.end.saturating_sub(gap.start));
        lengths.max().unwrap_or(0) / 1000
    }

    /// A shard's gaps that overlap this span, without their time before it.
    fn gaps_us(&self, shard: u16, from_us: u64, to_us: u64) -> impl Iterator<Item = Range<u64>> {
        let acks = self
            .0
            .get(usize::from(shard))
            .map_or(&[][..], Vec::as_slice);
        let first = acks.partition_point(|at| *at < from_us).saturating_sub(1);
        let pairs = acks[first..].windows(2);
        let touching = pairs.take_while(move |pair| pair[0] < to_us);
        touching.map(move |pair| pair[0].max(from_us)..pair[1])
    }

    /// The longest of any shard while this was done, and shortly after.
    fn worst_ms(&self, event: &Event) -> u64 {
        let shards = 0..self.0.len() as u16;
        let to_us = event.to_us + AFTERMATH_US;
        let gaps = shards.map(|shard| self.longest_ms(shard, event.from_us, to_us));
        gaps.max().unwrap_or(0)
    }

    /// The longest that the shards of a killed leader were without an ack. Time from the next of
    /// the `events` on is excluded, because that fault may be its cause.
    fn without_leader_ms(&self, kill: &Event, events: &[Event]) -> u64 {
        let mut starts = events.iter().map(|event| event.from_us);
        let next_us = starts.find(|it| *it > kill.from_us).unwrap_or(u64::MAX);
        let to_us = next_us.min(kill.from_us + AFTERMATH_US);
        let shards = kill.led.iter();
        let gaps = shards.flat_map(|shard| self.gaps_us(*shard, kill.from_us, to_us));
        let gaps = gaps.map(|gap| gap.end.min(next_us).saturating_sub(gap.start));
        gaps.max().unwrap_or(0) / 1000
    }
}

/// One sentence for each failed check.
#[derive(Debug, Default)]
struct Findings {
    /// Records and answers that contradict each other. The checker lists them.
    wrong: u64,
    /// Targets of time or rate that were missed, as can happen on a busy machine.
    slow: Vec<String>,
    /// Other failures, of a node or of the run itself.
    failed: Vec<String>,
}

impl Findings {
    /// The last line's first word, and its counts.
    fn summary(&self) -> (&'static str, String) {
        let (wrong, slow, failed) = (self.wrong, self.slow.len(), self.failed.len());
        let word = match (wrong, slow, failed) {
            (0, 0, 0) => "ok",
            (0, _, 0) => "TOO SLOW",
            _ => "NOT OK",
        };
        (word, format!("{wrong} wrong, {slow} slow, {failed} failed"))
    }
}

/// One sentence for each failed check.
pub(super) fn failures(seen: &Seen) -> Vec<String> {
    let findings = findings(seen);
    let wrong = "the logs contradict the answers to clients, see above";
    let wrong = (findings.wrong > 0).then(|| wrong.to_owned());
    let others = findings.failed.into_iter().chain(findings.slow);
    wrong.into_iter().chain(others).collect()
}

fn findings(seen: &Seen) -> Findings {
    let (mut failed, mut slow) = (seen.failures.clone(), Vec::new());
    let acks = Acks::of(&seen.history, seen.shards, seen.lasted_us);
    for (what, is_found) in seen.red {
        if !is_found {
            failed.push(format!("the checker failed to detect {what}"));
        }
    }
    let [made, acked, ..] = seen.history.counts();
    if acked * 100 < made * ACKED_PERCENT {
        slow.push(format!(
            "{acked} of {made} appends were acked, below {ACKED_PERCENT} percent"
        ));
    }
    match seen.leader_changes {
        Some(asked) => changes(seen, &acks, asked, &mut slow),
        None => {
            for Missing { kind, times, least } in &seen.missing {
                let name = kind.name();
                failed.push(format!("{name} happened {times} times, not {least}"));
            }
            kills(seen, &acks, &mut slow);
        }
    }
    Findings {
        wrong: seen.verdict.wrong(),
        slow,
        failed,
    }
}

/// What the kill of a leader must not cost while other things are done as well.
fn kills(seen: &Seen, acks: &Acks, failures: &mut Vec<String>) {
    for event in &seen.events {
        let gap_ms = acks.without_leader_ms(event, &seen.events);
        if gap_ms > seen.gap_ms {
            let at = event.from_us as f64 / 1e6;
            failures.push(format!(
                "{gap_ms} ms without an ack after the kill of a leader at {at:.1} s, {}",
                event.text
            ));
        }
    }
}

/// What changes of leader alone must not cost.
fn changes(seen: &Seen, acks: &Acks, asked: u32, failures: &mut Vec<String>) {
    let done = seen.events.iter().filter(|event| event.is_done).count();
    if done < asked as usize {
        failures.push(format!("{done} of {asked} changes of leader happened"));
    }
    let [_, acked, ..] = seen.history.counts();
    let rate = acked * 1_000_000 / seen.lasted_us.max(1);
    let least = seen.rate * 5 / 6;
    if rate < least {
        failures.push(format!("{rate} appends/s were acked, {least} are needed"));
    }
    for shard in 0..acks.0.len() as u16 {
        let gap_ms = acks.longest_ms(shard, 0, u64::MAX);
        if gap_ms > seen.gap_ms {
            failures.push(format!("shard {shard} was without an ack for {gap_ms} ms"));
        }
    }
}

/// Prints it.
pub(super) fn show(seen: &Seen) -> Result<(), Failure> {
    let acks = Acks::of(&seen.history, seen.shards, seen.lasted_us);
    let mut out = done(seen, &acks);
    if seen.leader_changes.is_some() {
        out.push_str(&accounts::table(&seen.accounts));
        let shards = 0..acks.0.len() as u16;
        let gaps: Vec<u64> = shards
            .map(|shard| acks.longest_ms(shard, 0, u64::MAX))
            .collect();
        let _ = writeln!(out, "gaps        longest of each shard, ms: {gaps:?}");
    }
    out.push_str(&figures(seen));
    out.push_str(&seen.lines);
    for (what, is_found) in seen.red {
        let found = if is_found { "found" } else { "NOT FOUND" };
        let _ = writeln!(out, "checker     {what}: {found}");
    }
    let _ = write!(out, "{}", seen.verdict);
    let findings = findings(seen);
    for (word, lines) in [("FAILED", &findings.failed), ("SLOW", &findings.slow)] {
        for line in lines {
            let _ = writeln!(out, "{word:<11} {line}");
        }
    }
    let (word, counts) = findings.summary();
    let _ = writeln!(
        out,
        "{word:<11} {} acks, {} faults, {counts}; seed {}",
        grouped(seen.history.counts()[1]),
        seen.events.len(),
        seen.seed
    );
    io::stdout()
        .write_all(out.as_bytes())
        .map_err(Failure::failed)
}

/// The table of what was done, and what the kills of leaders cost.
fn done(seen: &Seen, acks: &Acks) -> String {
    let mut out = format!(
        "{:<18} {:>5} {:>27}\n",
        "fault", "times", "longest write gap, ms"
    );
    let drawn = |kind: &Kind| {
        seen.leader_changes.is_none() || matches!(kind, Kind::LeaderKill | Kind::Promotion)
    };
    for kind in seen.kinds.iter().copied().filter(drawn) {
        let events = || seen.events.iter().filter(move |event| event.kind == kind);
        let gap_ms = events().map(|event| acks.worst_ms(event)).max();
        let _ = writeln!(
            out,
            "{:<18} {:>5} {:>27}",
            kind.name(),
            events().filter(|event| event.is_done).count(),
            gap_ms.map_or("-".to_owned(), |ms| ms.to_string())
        );
    }
    let killed = seen.events.iter().filter(|event| !event.led.is_empty());
    let mut kills = Vec::from_iter(killed.map(|it| acks.without_leader_ms(it, &seen.events)));
    kills.sort_unstable();
    let _ = writeln!(
        out,
        "gaps        after each kill of a leader, ms: {kills:?}"
    );
    out
}

/// The counts of appended, read and compared records, as text.
fn figures(seen: &Seen) -> String {
    let [made, acked, failed, unknown] = seen.history.counts();
    let verdict = &seen.verdict;
    let reads = seen.history.reads.iter();
    let ends: usize = reads.clone().map(|reads| reads.ends.len()).sum();
    let reads: usize = reads.map(|reads| reads.records.len()).sum();
    format!(
        "appends     {} in {:.0} s: acked {} ({:.1} percent), refused {}, \
         unknown {} of which {} are there\n\
         logs        {} records, {} acks proven, {} acks at `leader` cut as allowed; {} \
         committed reads; {} ends checked; {} bytes of segments compared; {} bytes changed on the \
         way\n\
         retention   {} files reused, {} packed; {} acks trimmed before a reader saw them\n",
        grouped(made),
        seen.lasted_us as f64 / 1e6,
        grouped(acked),
        100.0 * acked as f64 / made.max(1) as f64,
        grouped(failed),
        grouped(unknown),
        grouped(verdict.unknown_there),
        grouped(verdict.records),
        grouped(verdict.proven),
        grouped(verdict.cut),
        grouped(reads as u64),
        grouped(ends as u64),
        grouped(seen.compared_bytes),
        grouped(seen.flips),
        grouped(seen.reused),
        grouped(seen.packed),
        grouped(verdict.unread)
    )
}

#[cfg(test)]
mod tests {
    use super::super::history::{Append, Producer};
    use super::*;
    use millrace_wire::types::Level;

    #[test]
    fn the_summary_tells_slow_from_wrong() {
        let mut findings = Findings::default();
        assert_eq!(findings.summary().0, "ok");
        findings.slow.push("3289 ms without an ack".to_owned());
        let counts = "0 wrong, 1 slow, 0 failed".to_owned();
        assert_eq!(findings.summary(), ("TOO SLOW", counts));
        findings.wrong = 2;
        let counts = "2 wrong, 1 slow, 0 failed".to_owned();
        assert_eq!(findings.summary(), ("NOT OK", counts));
    }

    #[test]
    fn a_gap_counts_from_what_was_done_on() {
        let acks = Acks(vec![vec![1_000_000, 5_000_000, 5_100_000, 9_000_000]]);
        // The gap from 1 s to 5 s was there before; of it the last second counts.
        assert_eq!(acks.longest_ms(0, 4_000_000, 5_050_000), 1_000);
        assert_eq!(acks.longest_ms(0, 4_000_000, 6_000_000), 3_900);
        assert_eq!(acks.longest_ms(0, 0, u64::MAX), 4_000);
        assert_eq!(acks.longest_ms(7, 0, u64::MAX), 0);
    }

    #[test]
    fn a_kill_is_not_blamed_for_the_next_fault() {
        let event = |kind, from_us, led: &[u16]| Event {
            kind,
            text: String::new(),
            from_us,
            to_us: from_us,
            led: led.to_vec(),
            is_done: true,
        };
        let events = [
            event(Kind::LeaderKill, 1_000_000, &[0]),
            event(Kind::Blackout, 5_200_000, &[]),
        ];
        let gap_ms = |acks: &[u64], events: &[Event]| {
            Acks(vec![acks.to_vec()]).without_leader_ms(&events[0], events)
        };
        let recovers = [900_000, 2_500_000, 3_900_000, 5_190_000, 12_000_000];
        assert_eq!(gap_ms(&recovers, &events), 1_500);
        let stays_down = [900_000, 12_000_000];
        assert_eq!(gap_ms(&stays_down, &events), 4_200);
        assert_eq!(gap_ms(&stays_down, &events[..1]), 11_000);
    }

    #[test]
    fn a_shard_that_is_acked_no_more_has_a_gap_up_to_the_end() {
        let append = |ended_us| Append {
            shard: 0,
            sequence: 0,
            digest: 0,
            level: Level::Quorum,
            invoked_us: 0,
            ended_us,
            end: End::Acked(0),
        };
        let mut history = History::default();
        let mut producer = Producer::default();
        producer
            .appends
            .extend([append(1_000_000), append(2_000_000)]);
        history.producers.push(producer);
        let acks = Acks::of(&history, 2, 9_000_000);
        assert_eq!(acks.longest_ms(0, 2_500_000, 3_000_000), 6_500);
        assert_eq!(acks.longest_ms(1, 2_500_000, 3_000_000), 6_500);
    }
}
