//! The clients of a chaos run: producers and readers of the client library, all of it recorded.
//!
//! A producer thread sends to all shards in turn, on a schedule, and records each outcome. A reader
//! thread follows a log, at the leader or at a fixed node, and records the committed records. Like
//! an application, they know nothing of the faults and keep going. Read `history.rs` next.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use loadgen::Failure;
use loadgen::random::Random;
use loadgen::records::payload::{Payload, PayloadMaker, Texts};
use millrace_client::driver::blocking::{self, Pending};
use millrace_client::driver::{ClientError, ProducerConfig, ReaderConfig};
use millrace_client::{Failure as ClientFailure, NewRecord, Start};
use millrace_wire::types::{Level, Offset, ReadLevel};

use super::history::{Append, Content, End, HeardEnd, Producer, Readback, Reads};
use crate::go_on;

/// Between two looks at the timetable and at what has ended.
const STEP: Duration = Duration::from_millis(4);
/// Records that a producer gives at once at most when it is late.
const BURST: u64 = 256;
/// Lengths of values.
const LEAST_BYTES: u64 = 64;
const MOST_BYTES: u64 = 400;
/// How long a reader waits for a node, and between two tries.
const PATIENCE: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(50);
/// How long the last reads of all may take to get an answer.
const LAST_PATIENCE: Duration = Duration::from_secs(20);

/// What all clients share.
#[derive(Clone, Debug)]
pub struct Setting {
    /// Addresses of all nodes.
    pub addresses: Vec<String>,
    /// Whether the nodes form a star. All appends then use `quorum`, and their values are text,
    /// which `millrace star rejoin` dumps unchanged.
    pub is_star: bool,
    /// Whether a node may lose a copy and get it again.
    pub moves_copies: bool,
    /// The node whose disk gets damaged.
    pub damaged: Option<u16>,
    /// Shards.
    pub shards: u16,
    /// The run's id, which every value carries.
    pub run: u32,
    /// Decides the values and the actions of each client.
    pub seed: u64,
    /// When the load began.
    pub start: Instant,
    /// Set when it is to end.
    pub over: Arc<AtomicBool>,
}

impl Setting {
    /// The addresses and settings with which a reader stays at one node.
    fn at_node(&self, node: u16, config: ReaderConfig) -> (Vec<String>, ReaderConfig) {
        if self.is_star {
            // Node ids repeat in each cluster.
            (
                vec![self.addresses[usize::from(node) - 1].clone()],
                config.at_seed(),
            )
        } else {
            (self.addresses.clone(), config.at_node(u32::from(node)))
        }
    }

    /// Microseconds since the load began.
    pub fn now_us(&self) -> u64 {
        self.start.elapsed().as_micros() as u64
    }

    /// Tells the clients to end.
    pub fn end(&self) {
        self.over.store(true, Ordering::Relaxed);
    }

    /// Whether the clients must end.
    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }
}

/// Clients at work.
pub struct Clients {
    producers: Vec<JoinHandle<Producer>>,
    readers: Vec<JoinHandle<Reads>>,
}

impl Clients {
    /// Starts `producers` producers that together append `rate` records a second. Every fourth uses
    /// level `leader`, the others `quorum`. Also starts two readers per shard: one with default
    /// settings, and one at a fixed node.
    pub fn start(setting: &Setting, producers: u32, rate: u64) -> Result<Clients, Failure> {
        // Some give up early: they leave appends with an unknown end.
        let timeouts_s = (1..=producers).map(|number| [30, 2, 8][number as usize % 3]);
        let mut clients = Clients::produce(setting, &timeouts_s.collect::<Vec<_>>(), rate)?;
        for shard in 0..setting.shards {
            let nodes = setting.addresses.len() as u16;
            for node in [None, Some((shard + 1) % nodes + 1)] {
                let setting = setting.clone();
                let reader = thread::spawn(move || follow(&setting, shard, node));
                clients.readers.push(reader);
            }
        }
        Ok(clients)
    }

    /// Starts one producer for each timeout, and no readers.
    pub fn produce(setting: &Setting, timeouts_s: &[u64], rate: u64) -> Result<Clients, Failure> {
        let mut clients = Clients {
            producers: Vec::new(),
            readers: Vec::new(),
        };
        for (number, &timeout) in (1_u32..).zip(timeouts_s) {
            let level = if number.is_multiple_of(4) && !setting.is_star {
                Level::Leader
            } else {
                Level::Quorum
            };
            let config = ProducerConfig::new()
                .level(level)
                .timeout(Duration::from_secs(timeout));
            let client = blocking::Producer::connect(setting.addresses.clone(), &config);
            let maker = Maker {
                client: client.map_err(Failure::failed)?,
                setting: setting.clone(),
                number,
                level,
                interval_ns: 1_000_000_000 * timeouts_s.len() as u64 / rate,
                random: Random::new(setting.seed ^ u64::from(number)),
                appends: Vec::new(),
                waiting: (0..setting.shards).map(|_| VecDeque::new()).collect(),
            };
            clients.producers.push(thread::spawn(move || maker.work()));
        }
        Ok(clients)
    }

    /// Waits for all of them; they have been told that it is over.
    pub fn finish(self) -> (Vec<Producer>, Vec<Reads>) {
        let panicked = "a panic ends the process";
        let producers = self.producers.into_iter();
        let producers = producers
            .map(|thread| thread.join().expect(panicked))
            .collect();
        let readers = self.readers.into_iter();
        (
            producers,
            readers
                .map(|thread| thread.join().expect(panicked))
                .collect(),
        )
    }
}

/// A producer at work.
struct Maker {
    client: blocking::Producer,
    setting: Setting,
    number: u32,
    level: Level,
    interval_ns: u64,
    random: Random,
    appends: Vec<Append>,
    /// By shard: appends without an end, in order.
    waiting: Vec<VecDeque<(usize, Pending)>>,
}

impl Maker {
    fn work(mut self) -> Producer {
        let texts = Texts::new(self.setting.seed, MOST_BYTES as usize);
        let made = MOST_BYTES as usize;
        let (run, seed) = (self.setting.run, self.random.number());
        let payload = if self.setting.is_star {
            Payload::Json
        } else {
            Payload::Random
        };
        let makers = [
            payload.min_bytes().max(LEAST_BYTES as usize),
            made / 2,
            made,
        ];
        let mut makers =
            makers.map(|bytes| PayloadMaker::new(payload, texts.clone(), seed, run, bytes));
        for maker in &mut makers {
            maker.producer(self.number);
        }
        let start = Instant::now();
        while !self.setting.is_over() {
            let due = start.elapsed().as_nanos() as u64 / self.interval_ns;
            for _ in 0..due.saturating_sub(self.appends.len() as u64).min(BURST) {
                let length = self.random.below(3) as usize;
                self.append(&mut makers[length]);
            }
            self.collect();
            thread::sleep(STEP);
        }
        // `collect` notes each record's outcome.
        let _ = self.client.flush();
        self.collect();
        Producer {
            number: self.number,
            appends: self.appends,
        }
    }

    fn append(&mut self, maker: &mut PayloadMaker) {
        let index = self.appends.len();
        let sequence = index as u32;
        let shard = self.random.below(u64::from(self.setting.shards)) as u16;
        let value = maker.make(sequence, &[]);
        let digest = Content::of(self.setting.run, value).digest;
        let record = NewRecord::new(value).shard(shard);
        let invoked_us = self.setting.now_us();
        let sent = self.client.send(record);
        self.appends.push(Append {
            shard,
            sequence,
            digest,
            level: self.level,
            invoked_us,
            ended_us: 0,
            end: End::Unknown,
        });
        match sent {
            Ok(pending) => self.waiting[usize::from(shard)].push_back((index, pending)),
            Err(error) => self.ended(index, Err(error)),
        }
    }

    /// Enters what has ended; within a shard ends come in order, or nearly so.
    fn collect(&mut self) {
        for shard in 0..self.waiting.len() {
            while let Some((index, pending)) = self.waiting[shard].pop_front() {
                let Some(outcome) = pending.poll() else {
                    self.waiting[shard].push_front((index, pending));
                    break;
                };
                self.ended(index, outcome.map(|ack| ack.offset));
            }
        }
    }

    fn ended(&mut self, index: usize, outcome: Result<Offset, ClientError>) {
        let append = &mut self.appends[index];
        append.ended_us = self.setting.now_us();
        append.end = match outcome {
            Ok(offset) => End::Acked(offset.0),
            Err(error) if error.is_unknown() => End::Unknown,
            Err(_) => End::Failed,
        };
    }
}

/// Reads a log as it grows, what is committed of it.
fn follow(setting: &Setting, shard: u16, node: Option<u16>) -> Reads {
    let mut reads = Reads {
        shard,
        place: node.map_or("the leader".to_owned(), |node| format!("node {node}")),
        ..Reads::default()
    };
    let mut config = ReaderConfig::new(shard)
        .timeout(PATIENCE)
        .connect_timeout(PATIENCE);
    let mut addresses = setting.addresses.clone();
    if let Some(node) = node {
        (addresses, config) = setting.at_node(node, config.level(ReadLevel::Committed));
    }
    while !setting.is_over() {
        let from = reads.records.last().map_or(0, |(offset, _)| offset + 1);
        let config = config.clone().from_offset(from);
        let Ok(mut reader) = blocking::Reader::connect(addresses.clone(), &config) else {
            continue;
        };
        let mut trimmed_end = 0;
        while !setting.is_over() {
            let began_us = setting.now_us();
            match reader.next_batch() {
                Ok(Some(batch)) => {
                    let records = batch.records();
                    let seen = records
                        .map(|(offset, record)| (offset.0, Content::of(setting.run, record.value)));
                    reads.records.extend(seen);
                }
                Ok(None) => {
                    if node.is_none() {
                        let next = reads.records.last().map_or(0, |(offset, _)| offset + 1);
                        let offset = next.max(trimmed_end);
                        reads.ends.push(HeardEnd { began_us, offset });
                    }
                    thread::sleep(PAUSE);
                }
                // Retention does not wait for a reader.
                Err(ClientError::Failed(ClientFailure::OutOfRange { offset, start, .. }))
                    if offset < start =>
                {
                    trimmed_end = start;
                    reader.seek(Start::Offset(Offset(start)));
                }
                Err(error) => {
                    let next = reads.records.last().map_or(0, |(offset, _)| offset + 1);
                    let may_lose_copy =
                        setting.is_star || setting.moves_copies || node == setting.damaged;
                    refused(&mut reads, &error, may_lose_copy && node.is_some());
                    // Goes on all the same: what comes then is held against the log too. A seek
                    // after a mere timeout would make the reader forget its last batch.
                    if let ClientError::Failed(
                        ClientFailure::Truncated { .. } | ClientFailure::OutOfRange { .. },
                    ) = error
                    {
                        reader.seek(Start::Offset(Offset(next)));
                    }
                    thread::sleep(PAUSE);
                }
            }
        }
    }
    reads
}

/// A committed record that is truncated or past the log end contradicts an earlier read. The
/// exception is the end of a node that `may_lose_disk`: "a follower may be behind" while it copies
/// the log again ("Reads" in `docs/concepts/guarantees.md`).
fn refused(reads: &mut Reads, error: &ClientError, may_lose_disk: bool) {
    let cut = match error {
        ClientError::Failed(ClientFailure::Truncated { .. }) => true,
        ClientError::Failed(ClientFailure::OutOfRange { .. }) => !may_lose_disk,
        _ => false,
    };
    if cut {
        reads.refusals.push(error.to_string());
    }
}

/// All records of one log at one node, at one level.
pub fn read_back(
    setting: &Setting,
    node: u16,
    shard: u16,
    level: ReadLevel,
) -> Result<Readback, Failure> {
    let config = ReaderConfig::new(shard).level(level).timeout(LAST_PATIENCE);
    let (addresses, config) = setting.at_node(node, config);
    let named = |error: ClientError| {
        Failure::Failed(format!(
            "reading shard {shard} back at node {node}: {error}"
        ))
    };
    let reader = blocking::Reader::connect(addresses, &config);
    let mut reader = reader.map_err(named)?;
    let mut records = Vec::new();
    while let Some(batch) = reader.next_batch().map_err(named)? {
        go_on()?;
        let seen = batch
            .records()
            .map(|(offset, record)| (offset.0, Content::of(setting.run, record.value)));
        records.extend(seen);
    }
    Ok(Readback {
        node,
        shard,
        level: match level {
            ReadLevel::Committed => "committed",
            ReadLevel::Local => "local",
        },
        records,
    })
}
