//! Loses the primary of a star under load, promotes the secondary, and brings the old primary back.
//!
//! The line fails shortly before the primary does, so the primary always has a tail that was not
//! mirrored. `millrace star rejoin` dumps that tail. [`Tail::write_off`] then changes the clients'
//! history so that a checker accepts the loss of exactly those records.

use std::collections::BTreeSet;
use std::fs;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use loadgen::Failure;
use millrace_node::status_json::{CauseCode, Mirror, MirrorState};
use serde::Deserialize;

use super::{Offsets, PATIENCE, Star, nodes_of, other, require, retry};
use crate::chaos::history::{Content, End, History};
use crate::{rest, say};

/// A delete between `rejoin` and the start needs another one, once for each log of the pool.
const REJOINS_MOST: usize = 3;

/// A line of `millrace star rejoin --dump`.
#[derive(Deserialize)]
struct Dumped {
    stream: Option<String>,
    shard: u16,
    offset: u64,
    /// `None` if the value is not text.
    value: Option<String>,
}

/// Ends and starts the nodes of a star.
pub trait Processes {
    /// Signals the nodes, and waits until they have ended.
    fn end(&mut self, nodes: RangeInclusive<u16>, signal: libc::c_int) -> Result<(), Failure>;
    /// Starts a node that has ended.
    fn restart(&mut self, node: u16) -> Result<(), Failure>;
}

/// The records that `rejoin` named as not mirrored, on any node.
pub struct Tail {
    /// Shard, offset and content.
    records: BTreeSet<(u16, u64, Content)>,
    /// Stream and value of the records of other streams than `default`.
    of_streams: BTreeSet<(String, String)>,
    /// The primary's committed offsets before the line failed. No earlier record may be lost.
    safe: Offsets,
    /// When the promotion was ordered. Later acks come from the new primary.
    pub promoted_us: u64,
}

impl Tail {
    /// Goes through the disaster. The load has the id `run` and began at `start`.
    pub fn of_disaster(
        star: &Star,
        nodes: &mut impl Processes,
        run: u32,
        start: Instant,
    ) -> Result<Tail, Failure> {
        let (old, safe) = star.catch_up(PATIENCE)?;
        let new = other(old);
        say(&format!("== cutting the line, then killing cluster {old}"));
        star.line.set_severed(true);
        rest(Duration::from_millis(200))?;
        star.wait_for_appends(old)?;
        nodes.end(nodes_of(old), libc::SIGKILL)?;
        star.line.set_severed(false);
        // The producers record the old primary's last acks meanwhile.
        rest(Duration::from_secs(1))?;
        let ordered = start.elapsed();
        star.order(&["star", "promote", "--force", "--node", &star.seeds(new)])?;
        let took_ms = (start.elapsed() - ordered).as_millis();
        say(&format!(
            "== promoted cluster {new} by force in {took_ms} ms"
        ));
        star.wait_for_appends(new)?;
        say(&format!("== starting cluster {old} again"));
        restart(star, nodes, old)?;
        let mut tail = Tail {
            records: BTreeSet::new(),
            of_streams: BTreeSet::new(),
            safe,
            promoted_us: ordered.as_micros() as u64,
        };
        for _ in 0..REJOINS_MOST {
            nodes.end(nodes_of(old), libc::SIGTERM)?;
            nodes_of(old).try_for_each(|node| tail.rejoin(star, node, new, run))?;
            if !restart(star, nodes, old)? {
                break;
            }
        }
        star.catch_up(PATIENCE)?;
        Ok(tail)
    }

    fn rejoin(&mut self, star: &Star, node: u16, primary: u16, run: u32) -> Result<(), Failure> {
        let (config, dump) = (format!("node-{node}.toml"), format!("node-{node}.jsonl"));
        let seeds = star.seeds(primary);
        // `rejoin` overwrites no earlier dump.
        _ = fs::remove_file(star.dir.join(&dump));
        let said = star.order(&[
            "star", "rejoin", "--config", &config, "--node", &seeds, "--dump", &dump,
        ])?;
        say(&format!("== rejoining node {node}\n{}", said.trim_end()));
        // A node without a tail may write no dump.
        let text = fs::read_to_string(star.dir.join(dump)).unwrap_or_default();
        for line in text.lines() {
            let Dumped {
                stream,
                shard,
                offset,
                value,
            } = serde_json::from_str(line).map_err(Failure::failed)?;
            // The load goes to `default`.
            if let Some(stream) = stream {
                self.of_streams.insert((stream, value.unwrap_or_default()));
                continue;
            }
            let content = Content::of(run, value.unwrap_or_default().as_bytes());
            let is_late = self
                .safe
                .get(usize::from(shard))
                .is_some_and(|safe| offset >= *safe);
            require(is_late && content.producer > 0, || {
                format!("node {node} dumped a record that was mirrored or never sent: {line}")
            })?;
            self.records.insert((shard, offset, content));
        }
        Ok(())
    }

    /// The values of the named records of a stream.
    pub fn values_of<'a>(&'a self, stream: &'a str) -> impl Iterator<Item = &'a str> {
        let own = self.of_streams.iter().filter(move |it| it.0 == stream);
        own.map(|it| it.1.as_str())
    }

    /// Marks the named records that the old primary acked as failed, so they must be in no log.
    /// Returns their number. A reader that saw a named record may also have seen a truncation.
    pub fn write_off(&self, history: &mut History) -> u64 {
        let mut lost = 0;
        for producer in &mut history.producers {
            for append in &mut producer.appends {
                let content = Content {
                    producer: producer.number,
                    sequence: append.sequence,
                    digest: append.digest,
                };
                if let End::Acked(offset) = append.end
                    && append.ended_us < self.promoted_us
                    && self.records.contains(&(append.shard, offset, content))
                {
                    append.end = End::Failed;
                    lost += 1;
                }
            }
        }
        for reads in &mut history.reads {
            let (shard, before) = (reads.shard, reads.records.len());
            reads
                .records
                .retain(|&(offset, content)| !self.records.contains(&(shard, offset, content)));
            if reads.records.len() < before {
                reads.refusals.clear();
            }
        }
        lost
    }

    /// A line for the report, with the result of [`Tail::write_off`].
    pub fn line(&self, lost: u64) -> String {
        format!(
            "rejoin      names {} records as not mirrored; {lost} were acked, and count as refused \
             here\n",
            self.records.len()
        )
    }
}

/// Starts the old primary. Returns whether a log has a gap.
fn restart(star: &Star, nodes: &mut impl Processes, old: u16) -> Result<bool, Failure> {
    nodes_of(old).try_for_each(|node| nodes.restart(node))?;
    retry(PATIENCE, || {
        nodes_of(old).try_fold(false, |found, node| Ok(has_gap(star, node)? || found))
    })
}

/// Fails until each log of a returned node has compared itself with the new primary.
fn has_gap(star: &Star, node: u16) -> Result<bool, Failure> {
    let status = star.status(node)?;
    let logs = status.shards.iter();
    let states: Vec<_> = logs.map(|log| log.mirror()).collect();
    let knows = |mirror: &Option<&Mirror>| {
        mirror.is_some_and(|it| match it.state {
            MirrorState::Diverged | MirrorState::Replicating => true,
            // The new primary has deleted a stream meanwhile.
            MirrorState::Gap => it.code() == CauseCode::NeedsRejoin,
            _ => false,
        })
    };
    require(!states.is_empty() && states.iter().all(knows), || {
        format!("node {node} has not found the new primary; its mirrors: {states:?}")
    })?;
    Ok(states
        .iter()
        .flatten()
        .any(|it| it.state == MirrorState::Gap))
}

#[cfg(test)]
mod tests {
    use super::super::load::history_of;
    use super::*;
    use crate::chaos::{checker, history::Readback};

    /// Records 0 to 2 are acked before the promotion, and record 3 after it, at offset 1.
    fn holds(named: &[(u64, u32)], log: &[u32]) -> bool {
        let content = |sequence| Content {
            producer: 1,
            sequence,
            digest: 0,
        };
        let mut history = history_of(&[(0, 0, 1), (0, 1, 2), (0, 2, 3), (0, 1, 9)]);
        let records = (0..).zip(log.iter().copied().map(content)).collect();
        history.readbacks.push(Readback {
            records,
            ..Readback::default()
        });
        let records = named.iter().map(|&(offset, it)| (0, offset, content(it)));
        let tail = Tail {
            of_streams: BTreeSet::new(),
            records: records.collect(),
            safe: [0; 3],
            promoted_us: 5_000,
        };
        tail.write_off(&mut history);
        checker::check(&history).holds()
    }

    #[test]
    fn exactly_the_named_records_may_be_missing() {
        assert!(holds(&[(1, 1), (2, 2)], &[0, 3]));
        assert!(holds(&[(1, 1), (2, 2), (3, 3)], &[0, 3]), "a retry");
        assert!(!holds(&[(1, 1)], &[0, 3]), "lost and not named");
        assert!(!holds(&[(0, 0), (1, 1), (2, 2)], &[0, 3]), "not lost");
        assert!(!holds(&[(1, 1), (2, 2), (1, 3)], &[0]), "a later ack");
    }
}
