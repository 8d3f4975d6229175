//! One trial: it carries out a plan on a new set of three, and judges the result.
//!
//! The trial keeps its own account of the acks, the damage and the times. It asks the nodes only
//! for their records, and whether an operator must act.

use super::damage::{Damage, is_in_reused_file, reboot, stamp};
use crate::support::{Cluster, PATIENCE, finish, text, wait_until, wait_up_to};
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

/// What happens to the machines of the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Power {
    Stays,
    Fails,
    /// The same, with a `cluster.crash_wait_s` that a late node misses.
    FailsWithShortWait,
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
    pub power: Power,
    /// Whether retention has brought an old file back for the records.
    pub is_reused: bool,
    pub damage: Damage,
    pub order: [usize; 3],
    /// Whether the first two nodes get the time to elect a leader and take appends.
    pub is_last_late: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Healed,
    Kept,
    Diverged,
}

impl Outcome {
    pub fn words(self) -> &'static str {
        match self {
            Outcome::Healed => "all records on all nodes",
            Outcome::Kept => "writes left no trace, and the late holder has them in salvaged/",
            Outcome::Diverged => "writes left no trace, and the late holder shows as diverged",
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
    let mut set = Cluster::new(3).shards(1).with(&settings);
    if plan.is_reused {
        set.set("log = { retention = \"fifo\", retention_bytes = 3145728 }");
    }
    if plan.power == Power::FailsWithShortWait {
        set.set("cluster.crash_wait_s = 1");
    }
    set.start_all();
    let log = set.data(plan.damaged).join("7-0");
    if plan.is_reused {
        wait_until("a reused file", || {
            set.fill_mib("default", 1);
            set.wait_until_equal();
            is_in_reused_file(&log)
        });
    }
    let acked = Vec::new();
    let mut trial = Trial { plan, set, acked };
    let ended = trial.write_and_end();
    if plan.power != Power::Stays {
        trial
            .set
            .ids()
            .for_each(|node| reboot(&trial.set.data(node)));
    }
    let traceless_from = plan.damage.inflict(&log, plan.is_reused);
    trial.start_again();
    trial.append(1);

    // Case 2 of "What no node can decide" in docs/concepts/guarantees.md: "The last writes vanish
    // from a disk without a trace, and the other holder is late." On a busy machine, any node may
    // miss a wait of one second.
    let may_be_late = plan.power != Power::Fails;
    let has_crashed = plan.ends[plan.damaged - 1] == End::Crash;
    let is_excused = |record: &Acked| {
        let is_traceless = traceless_from.is_some_and(|from| record.offset >= from);
        let is_recent = record.at < ended && ended - record.at < HINTS_SAVED;
        is_traceless && has_crashed && is_recent && may_be_late
    };
    // Any other read may be stale: on a busy machine, the leader can change at any time.
    let lost = trial.lost(&ReaderConfig::new(0).confirmed());
    let (count, first) = (lost.len(), lost.first().map(|record| record.offset));
    assert!(
        lost.iter().copied().all(is_excused),
        "{}: LOST {count} from {first:?}; no trace from {traceless_from:?}",
        plan.name
    );
    if count > 0 {
        return trial.await_report(&lost);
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
        wait_until_all_vote(&self.set);
        self.end(&[self.plan.behind]);
        self.append(self.plan.blocks_of_two);
        if self.plan.rests {
            sleep(HINTS_SAVED);
        }
        let ended = Instant::now();
        self.end(&self.set.running());
        ended
    }

    fn start_again(&mut self) {
        for node in self.plan.order {
            if node == self.plan.order[2] && self.plan.is_last_late {
                self.append_if_led();
            }
            self.set.start_node(node);
        }
    }

    /// No loss is silent: `status` leads the operator to these records.
    fn await_report(&self, lost: &[&Acked]) -> Outcome {
        let mut said = String::new();
        wait_until(
            &format!("{}: `status` reports the loss", self.plan.name),
            || {
                said = text(&finish(self.set.command("status")).stdout);
                said.contains("hold different records") || said.contains("millrace dump")
            },
        );
        if said.contains("hold different records") {
            return Outcome::Diverged;
        }
        let kept = self.set.dump_kept("7-0");
        for record in lost {
            assert_eq!(kept.get(&record.offset), Some(&text(&record.value)));
        }
        Outcome::Kept
    }

    /// Gives two nodes the time for an election. If they elect a leader, it gets new records,
    /// unless it lacks a block that the third node must bring.
    fn append_if_led(&mut self) {
        let until = Instant::now() + GATHER + 4 * ELECTION_TIMEOUT;
        while Instant::now() < until {
            let mut running = self.set.running().into_iter();
            let is_sound = |node| self.set.logs(node)[0]["damage"]["faulty"][0].is_null();
            if running.any(|node| self.set.leads(node, 0) && is_sound(node)) {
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
        for node in self.set.ids() {
            let what = format!("{}: node {node} serves all records", self.plan.name);
            let config = ReaderConfig::new(0).at_node(node as u32);
            wait_up_to(PATIENCE, &what, || self.lost(&config).is_empty());
        }
        Outcome::Healed
    }
}

/// A node that has not joined would count as a second damaged disk.
pub fn wait_until_all_vote(set: &Cluster) {
    set.wait_until_equal();
    wait_until("all nodes have saved that they vote", || {
        set.ids().all(|node| has_joined(set, node))
    });
}

/// Whether both copies of the node's checkpoint say that it has its whole history.
fn has_joined(set: &Cluster, node: usize) -> bool {
    let path = set.data(node).join(format!("{}-0/checkpoint", set.id));
    let bytes = std::fs::read(path).unwrap_or_default();
    let is_whole = |copy| checkpoint::read(copy).is_some_and(|it| it.history == History::Whole);
    !bytes.is_empty() && bytes.chunks(4096).all(is_whole)
}
