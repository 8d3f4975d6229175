//! The stream that lives through the whole run: its producers, their ledger, and its readers.
//!
//! The stream has a size limit that its records never reach, so retention must keep them all. The
//! checker of `chaos` compares each read with the ledger: every acknowledged record must be there
//! once, at its offset, with its key and value.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use loadgen::Failure;
use loadgen::net::exchange;
use loadgen::output::grouped;
use millrace_client::driver::blocking::{Producer, Reader};
use millrace_client::driver::{ClientError, ProducerConfig, ReaderConfig};
use millrace_client::{NewRecord, shard_of_key};
use millrace_wire::types::Level;

use super::operator::Operator;
use super::{PATIENCE, check};
use crate::chaos::checker;
use crate::chaos::history::{self, Append, Content, End, History, Readback};
use crate::experiment::Check;
use crate::{go_on, kcat, require, retry};

/// The stream's name.
pub const ORDERS: &str = "orders";
const SHARDS: usize = 2;
/// A shard gets at most 200 MiB, padding included. Retention may trim to two segments (128 MiB)
/// below the limit.
const LIMIT: &str = "--retention-bytes=384MiB";
/// The most records of one producer, so that a slow run stays below that limit.
const MOST_RECORDS: u32 = 60_000;
/// Records before the sleep begins.
const FIRST_RECORDS: u32 = 50;
const SLEEPING_GROUP: &str = "sleeping";
const KAFKA_GROUP: &str = "dozing";
/// A majority always runs, so nearly every append must succeed.
const ACKED_PERCENT: u64 = 99;

/// The records that a reader got from each shard, with their offsets.
pub type Shards = [Vec<(u64, Content)>; SHARDS];

/// Creates the stream with its first records.
pub fn create(operator: &Operator, ledger: &Ledger) -> Result<(), Failure> {
    operator.run(
        "stream create",
        &[ORDERS, &format!("--shards={SHARDS}"), LIMIT],
    )?;
    ledger
        .produce(operator, |sent| sent < FIRST_RECORDS)
        .map(drop)
}

/// The outcome of every append.
pub struct Ledger {
    began: Instant,
    next_producer: AtomicU32,
    history: Mutex<History>,
}

impl Ledger {
    /// An empty ledger.
    pub fn new() -> Ledger {
        Ledger {
            began: Instant::now(),
            next_producer: AtomicU32::new(1),
            history: Mutex::default(),
        }
    }

    /// Runs a new producer, which awaits each record. Before each, `goes_on` gets the number of
    /// records so far. Returns how many were acknowledged.
    pub fn produce(
        &self,
        site: &Operator,
        goes_on: impl Fn(u32) -> bool,
    ) -> Result<usize, Failure> {
        let config = ProducerConfig::new().stream(ORDERS);
        let client = site.insist("connect", || {
            Producer::connect(site.address(), &config).map_err(Failure::failed)
        })?;
        let number = self.next_producer.fetch_add(1, Ordering::Relaxed);
        let sequences = (0..MOST_RECORDS).take_while(|it| goes_on(*it));
        let appends = Vec::from_iter(sequences.map(|it| self.append(&client, number, it)));
        let acked = appends
            .iter()
            .filter(|it| matches!(it.end, End::Acked(_)))
            .count();
        self.history()
            .producers
            .push(history::Producer { number, appends });
        Ok(acked)
    }

    fn append(&self, client: &Producer, producer: u32, sequence: u32) -> Append {
        let key = format!("customer-{}", (producer + sequence) % 1_000);
        let value = format!("{producer} {sequence:0100}");
        let invoked_us = self.began.elapsed().as_micros() as u64;
        let sent = client.send(NewRecord::new(value.as_str()).key(key.as_str()));
        let end = match sent.and_then(|it| it.wait()) {
            Ok(ack) => End::Acked(ack.offset.0),
            Err(error) if error.is_unknown() => End::Unknown,
            Err(_) => End::Failed,
        };
        Append {
            shard: shard_of_key(key.as_bytes(), SHARDS).0,
            sequence,
            digest: content(key.as_bytes(), value.as_bytes()).digest,
            level: Level::Quorum,
            invoked_us,
            ended_us: self.began.elapsed().as_micros() as u64,
            end,
        }
    }

    /// Whether enough appends were acknowledged.
    pub fn check_outcomes(&self) -> Check {
        let history = self.history();
        let [all, acked, failed, unknown] = history.counts();
        let longest_us = history
            .appends()
            .map(|it| it.ended_us - it.invoked_us)
            .max();
        let text = format!(
            "appends: {} acked (at least {ACKED_PERCENT} percent), {failed} failed, {unknown} \
             unknown; the slowest took {} ms",
            grouped(acked),
            grouped(longest_us.unwrap_or(0) / 1_000),
        );
        (acked * 100 >= all * ACKED_PERCENT, text)
    }

    /// Lets the two sleeping groups read and commit the records so far.
    pub fn read_before_sleep(&self, site: &Operator) -> Result<[Shards; 2], Failure> {
        let [native, kafka] = self.read_in_groups(site, Default::default());
        Ok([native?, kafka?])
    }

    /// Adds what a native group and a Kafka group have not read yet.
    fn read_in_groups(
        &self,
        site: &Operator,
        [native, mut kafka]: [Shards; 2],
    ) -> [Result<Shards, Failure>; 2] {
        let config = ReaderConfig::all().group(SLEEPING_GROUP);
        let native = self.read(site.address(), [config], native);
        let kafka = site
            .read_in_kafka_group(KAFKA_GROUP, ORDERS)
            .map(|printed| {
                for (shard, offset, key, value) in kcat::records(&printed) {
                    kafka[usize::from(shard)]
                        .push((offset, content(key.as_bytes(), value.as_bytes())));
                }
                kafka
            });
        [native, kafka]
    }

    /// Whether each sleeping group gets exactly the records that follow those `before` its sleep.
    pub fn check_resumed(&self, place: &str, site: &Operator, before: &[Shards; 2]) -> [Check; 2] {
        let [native, kafka] = self.read_in_groups(site, before.clone());
        [
            self.judge(&format!("{place}, the group that slept"), native),
            self.judge(&format!("{place}, the Kafka group that slept"), kafka),
        ]
    }

    /// Reads from the start with a reader, a new cursor and a new group.
    pub fn check_readers(&self, place: &str, site: &Operator) -> [Check; 3] {
        let (cursor, group) = (format!("cursor-{place}"), format!("group-{place}"));
        let readers = [
            ("a reader", ReaderConfig::all()),
            ("a cursor", ReaderConfig::all().cursor(&cursor)),
            ("a group", ReaderConfig::all().group(&group)),
        ];
        readers.map(|(name, config)| {
            let shards = self.read(site.address(), [config], Shards::default());
            self.judge(&format!("{place}, {name}"), shards)
        })
    }

    /// Reads one node's own copy.
    pub fn check_copy(&self, place: &str, address: &str) -> Check {
        let configs = (0..SHARDS as u16).map(|shard| ReaderConfig::new(shard).at_seed());
        let shards = self.read(address, configs, Shards::default());
        self.judge(&format!("{place}, the copy at {address}"), shards)
    }

    /// Waits until a node has the last acknowledged record of each shard.
    fn wait_for_copy(&self, address: &str) -> Result<(), Failure> {
        let mut ends = [0; SHARDS];
        for append in self.history().appends() {
            if let End::Acked(offset) = append.end {
                let end = &mut ends[usize::from(append.shard)];
                *end = (offset + 1).max(*end);
            }
        }
        retry(PATIENCE, || {
            let status = exchange::status(address).map_err(Failure::failed)?;
            let mut committed = [0; SHARDS];
            for log in &status.shards {
                if let Some(stream) = log.stream.as_ref().filter(|it| it.name == ORDERS) {
                    committed[usize::from(stream.shard)] = log.committed_offset;
                }
            }
            require((0..SHARDS).all(|it| committed[it] >= ends[it]), || {
                format!("the shards end at {committed:?}, but the acks at {ends:?}")
            })
        })
    }

    /// Runs readers to their ends, and adds their records to `shards`. No error is retried.
    fn read(
        &self,
        address: &str,
        configs: impl IntoIterator<Item = ReaderConfig>,
        mut shards: Shards,
    ) -> Result<Shards, Failure> {
        self.wait_for_copy(address)?;
        for config in configs {
            go_on()?;
            if let Err(error) = read_to_end(address, config, &mut shards) {
                let count: usize = shards.iter().map(Vec::len).sum();
                return Err(Failure::Failed(format!("after {count} records: {error}")));
            }
        }
        Ok(shards)
    }

    fn judge(&self, subject: &str, shards: Result<Shards, Failure>) -> Check {
        check(subject, shards.and_then(|it| self.compare(it)))
    }

    fn compare(&self, shards: Shards) -> Result<String, Failure> {
        for (shard, records) in shards.iter().enumerate() {
            let first = records.first().map_or(0, |it| it.0);
            require(first == 0, || {
                format!("shard {shard} has lost its first {first} records")
            })?;
        }
        let readback = |(shard, records)| Readback {
            node: 1,
            shard,
            level: "committed",
            records,
        };
        let mut history = self.history();
        history.readbacks = (0..).zip(shards).map(readback).collect();
        let verdict = checker::check(&history);
        require(verdict.holds(), || {
            format!(
                "differs from the ledger\n{}",
                verdict.to_string().trim_end()
            )
        })?;
        for (control, is_found) in checker::red(&history) {
            require(is_found, || format!("the checker overlooks {control}"))?;
        }
        Ok(format!(
            "all {} acked records, each once",
            grouped(verdict.proven)
        ))
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("a panic ends the process")
    }
}

fn read_to_end(
    address: &str,
    config: ReaderConfig,
    shards: &mut Shards,
) -> Result<(), ClientError> {
    let mut reader = Reader::connect(address, &config.stream(ORDERS))?;
    while let Some(records) = reader.receive()? {
        for (shard, offset, record) in &records {
            shards[usize::from(shard.0)].push((offset.0, content(record.key, record.value)));
        }
        reader.done()?;
    }
    reader.finish()
}

/// A value names its producer and its sequence. Any other value gets producer 0.
fn content(key: &[u8], value: &[u8]) -> Content {
    let mut hasher = DefaultHasher::new();
    (key, value).hash(&mut hasher);
    let text = String::from_utf8_lossy(value);
    let (producer, sequence) = text.split_once(' ').unwrap_or_default();
    Content {
        producer: producer.parse().unwrap_or(0),
        sequence: sequence.parse().unwrap_or(0),
        digest: hasher.finish(),
    }
}
