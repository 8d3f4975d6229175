//! One trial: it carries out a plan on a new set of three, and judges the result.
//!
//! The trial keeps its own account of the acks, the damage and the times. It asks the nodes only
//! for their records, and whether an operator must act.

use super::damage::{Damage, Harm, stamp};
use crate::support::{Cluster, PATIENCE, wait_until, wait_up_to};
use millrace::blocking::{Producer, Reader};
use millrace::limits::GATHER_MS;
use millrace::wire::checkpoint::{self, History};
use millrace::{Level, NewRecord, ProducerConfig, ReaderConfig};
use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

const ELECTION_TIMEOUT: Duration = Duration::from_millis(400);
/// After an unclean start, an election waits so long for all nodes.
const GATHER: Duration = Duration::from_millis(GATHER_MS);
/// A log saves its hints within 1 s. The rest is for a busy machine.
const HINTS_SAVED: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    Crash,
    Stop,
}

#[derive(Debug)]
pub struct Plan {
    pub name: String,
    /// The node that ends early.
    pub behind: usize,
    /// One of the two others.
    pub damaged: usize,
    /// Appends before `behind` ends, and after it. Each is one record in a block of its own.
    pub blocks_of_all: usize,
    pub blocks_of_two: usize,
    pub record_bytes: usize,
    /// Whether the two nodes get the time to save their hints.
    pub rests: bool,
    /// By node.
    pub ends: [End; 3],
    pub damage: Damage,
    pub order: [usize; 3],
    /// Whether the first two nodes get the time to elect a leader and take appends.
    pub is_last_late: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Healed,
    Rebuilt,
    Undecidable,
}

impl Outcome {
    pub fn words(self) -> &'static str {
        match self {
            Outcome::Healed => "all records on all nodes",
            Outcome::Rebuilt => "all records on all nodes, after a closed log was rebuilt",
            Outcome::Undecidable => "undecidable: recent writes left no trace, and a node was late",
        }
    }
}

struct Acked {
    offset: u64,
    value: Vec<u8>,
    at: Instant,
}

struct Trial<'a> {
    plan: &'a Plan,
    set: Cluster,
    acked: Vec<Acked>,
}

/// Panics if a record is lost without an excuse, or if the set does not heal.
pub fn run(plan: &Plan) -> Outcome {
    let settings = format!(
        "cluster.election_timeout_ms = {}
         node.memory_bytes = 33554432
         log.segment_bytes = 1048576
         log.max_block_bytes = 65536",
        ELECTION_TIMEOUT.as_millis()
    );
    let set = Cluster::new(3).shards(1).with(&settings).started();
    let acked = Vec::new();
    let mut trial = Trial { plan, set, acked };
    let ended = trial.write_and_end();
    let log = trial.set.data(plan.damaged).join("7-0");
    let traceless_from = plan.damage.inflict(&log);
    let was_late = trial.start_again();
    trial.append(1);

    // Case 2 of "What no node can decide" in docs/concepts/guarantees.md: "The last writes vanish
    // from a disk without a trace, and the other holder is late."
    let has_crashed = plan.ends[plan.damaged - 1] == End::Crash;
    let is_excused = |record: &Acked| {
        let is_traceless = traceless_from.is_some_and(|from| record.offset >= from);
        let is_recent = record.at < ended && ended - record.at < HINTS_SAVED;
        is_traceless && has_crashed && is_recent && was_late
    };
    let lost = trial.lost(&ReaderConfig::new(0));
    let (count, first) = (lost.len(), lost.first().map(|record| record.offset));
    assert!(
        lost.into_iter().all(is_excused),
        "{}: LOST {count} from {first:?}; no trace from {traceless_from:?}; late: {was_late}",
        plan.name
    );
    if count > 0 {
        return Outcome::Undecidable;
    }
    trial.heal()
}

impl Trial<'_> {
    fn append(&mut self, records: usize) {
        let config = ProducerConfig::new().level(Level::Quorum).timeout(PATIENCE);
        let running = self.set.running().into_iter();
        let addresses: Vec<String> = running.map(|node| self.set.address(node)).collect();
        let producer = Producer::connect(addresses, &config).expect("a node answers");
        for _ in 0..records {
            let mut value = stamp(self.acked.len()).into_bytes();
            value.resize(self.plan.record_bytes, b'x');
            let sent = producer.send(NewRecord::new(value.clone()).shard(0));
            let ack = sent.and_then(|pending| pending.wait());
            let ack = ack.unwrap_or_else(|error| panic!("{}: {error}", self.plan.name));
            let (offset, at) = (ack.offset.0, Instant::now());
            self.acked.push(Acked { offset, value, at });
        }
    }

    /// Ends the nodes at one instant.
    fn end(&mut self, nodes: &[usize]) {
        let ends = |node: &usize| (*node, self.plan.ends[node - 1]);
        let ends: Vec<_> = nodes.iter().map(ends).collect();
        for (node, end) in &ends {
            if *end == End::Crash {
                self.set.node(*node).signal(libc::SIGKILL);
            }
        }
        for (node, end) in ends {
            match end {
                End::Crash => self.set.kill(node),
                End::Stop => self.set.stop(node),
            }
        }
    }

    /// Returns when the last two nodes were told to end.
    fn write_and_end(&mut self) -> Instant {
        self.append(self.plan.blocks_of_all);
        // Each node must have joined. One that has not would count as a second damaged disk.
        self.set.wait_until_equal();
        wait_until("all nodes have saved that they vote", || {
            self.set.ids().all(|node| has_joined(&self.set, node))
        });
        self.end(&[self.plan.behind]);
        self.append(self.plan.blocks_of_two);
        if self.plan.rests {
            sleep(HINTS_SAVED);
        }
        let ended = Instant::now();
        self.end(&self.set.running());
        ended
    }

    /// Returns whether the node with the sound copy was late.
    fn start_again(&mut self) -> bool {
        let Plan { order, damaged, .. } = *self.plan;
        let (mut damaged_since, mut was_late) = (None::<Instant>, false);
        for node in order {
            if node == order[2] && self.plan.is_last_late {
                self.append_if_led();
            }
            if node == damaged {
                damaged_since = Some(Instant::now());
            }
            self.set.start_node(node);
            if node == order[2] && node != damaged && node != self.plan.behind {
                // The node still needs time to recover and to connect.
                was_late = damaged_since.is_some_and(|since| since.elapsed() > GATHER / 2);
            }
        }
        was_late
    }

    /// Gives two nodes the time for an election. If they elect a leader, it gets new records.
    fn append_if_led(&mut self) {
        let until = Instant::now() + GATHER + 4 * ELECTION_TIMEOUT;
        while Instant::now() < until {
            let mut running = self.set.running().into_iter();
            if running.any(|node| self.set.leads(node, 0)) {
                return self.append(2);
            }
            sleep(ELECTION_TIMEOUT / 4);
        }
    }

    /// The acknowledged records that a reader does not get. A failed read is repeated, because it
    /// may have met a block that is still being repaired.
    fn lost(&self, config: &ReaderConfig) -> Vec<&Acked> {
        let read = || {
            let mut reader = Reader::connect(self.set.addresses(), config)?;
            let mut records = BTreeMap::new();
            while let Some(message) = reader.next_record()? {
                records.insert(message.offset.0, message.value);
            }
            Ok::<_, millrace::Error>(records)
        };
        let mut records = None;
        wait_up_to(
            PATIENCE,
            &format!("{}: a whole read", self.plan.name),
            || {
                records = read().ok();
                records.is_some()
            },
        );
        let records = records.expect("waited for");
        let is_lost = |record: &&Acked| records.get(&record.offset) != Some(&record.value);
        self.acked.iter().filter(is_lost).collect()
    }

    /// Waits until every node serves every record.
    fn heal(&mut self) -> Outcome {
        let Plan {
            damaged, damage, ..
        } = *self.plan;
        wait_until("the damaged node has recovered", || {
            self.set.roles(damaged).iter().any(|it| it != "recovering")
        });
        // docs/concepts/guarantees.md: it heals "unless files are missing or too short".
        let may_close = matches!(damage.harm, Harm::Shortened(_) | Harm::Missing);
        let is_closed = self.set.roles(damaged) == ["failed"];
        if is_closed {
            assert!(may_close, "{}: the log is closed", self.plan.name);
            self.set.stop(damaged);
            let log = self.set.data(damaged).join("7-0");
            std::fs::rename(log, self.set.file("damaged")).expect("the folder is ours");
            self.set.start_node(damaged);
        }
        for node in self.set.ids() {
            let what = format!("{}: node {node} serves all records", self.plan.name);
            let config = ReaderConfig::new(0).at_node(node as u32);
            wait_up_to(PATIENCE, &what, || self.lost(&config).is_empty());
        }
        if is_closed {
            Outcome::Rebuilt
        } else {
            Outcome::Healed
        }
    }
}

/// Whether both copies of the node's checkpoint say that it has its whole history.
fn has_joined(set: &Cluster, node: usize) -> bool {
    let bytes = std::fs::read(set.data(node).join("7-0/checkpoint")).unwrap_or_default();
    let is_whole = |copy| checkpoint::read(copy).is_some_and(|it| it.history == History::Whole);
    !bytes.is_empty() && bytes.chunks(4096).all(is_whole)
}
