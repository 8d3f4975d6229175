//! An idempotent producer and a group of two at the Kafka port, for a whole chaos run.
//!
//! Both are librdkafka. The producer sends numbers, and must get them all acknowledged. The ledger
//! then follows from the promise: each shard has the numbers of its keys once and in order, at the
//! acknowledged offsets. A native reader must find just that, and the group must miss none.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use loadgen::Failure;
use millrace_client::driver::blocking::{Reader, Streams};
use millrace_client::driver::{ClientError, ReaderConfig, Retention, StreamsConfig};
use millrace_client::shard_of_key;

use super::REST;
use super::load::Setting;
use super::net::{Net, PORT};
use super::tenants::POOL;
use crate::local::process::{Process, last_lines};
use crate::{Paths, kcat, require, retry};

const TOPIC: &str = "orders.v1";
/// The groups take one log of the pool.
const SHARDS: u16 = POOL - 1;
const ROUND: Duration = Duration::from_millis(50);
const RECORDS_EACH_ROUND: u64 = 50;

/// The numbers of each shard, by offset.
type Ledger = [Vec<u64>; SHARDS as usize];

/// Where a node serves Kafka's clients.
pub fn address(node: u16) -> String {
    format!("{}:{}", Net::host(node), PORT + kcat::PORT_ABOVE)
}

/// The topic and its clients.
pub struct Clients {
    setting: Setting,
    work: PathBuf,
}

impl Clients {
    /// Creates the topic.
    pub fn new(setting: Setting, paths: &Paths) -> Result<Clients, Failure> {
        kcat::check()?;
        let streams = Streams::connect(&setting.addresses, &StreamsConfig::new());
        let created = streams.and_then(|it| it.create(TOPIC, SHARDS, Retention::new()));
        created.map_err(Failure::failed)?;
        let work = paths.work.clone();
        Ok(Clients { setting, work })
    }

    fn file(&self, name: &str) -> Result<File, Failure> {
        File::create(self.work.join(name)).map_err(Failure::failed)
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.work.join(name)).unwrap_or_default()
    }

    /// The flags with which `kcat` uses TLS and the operator's token.
    fn login(&self) -> String {
        let (ca, token) = (self.work.join("ca.pem"), self.text("operator.token"));
        format!(
            "-X security.protocol=SASL_SSL -X ssl.ca.location={} -X sasl.mechanism=PLAIN \
             -X sasl.username=any -X sasl.password={}",
            ca.display(),
            token.trim()
        )
    }

    /// Works until the load is over and the group has caught up. Returns a line for the report.
    pub fn run(self) -> Result<String, Failure> {
        let nodes = 1..=self.setting.addresses.len() as u16;
        let (brokers, mut members) = (Vec::from_iter(nodes.map(address)).join(","), Vec::new());
        for name in ["member-1", "member-2"] {
            let mut member =
                kcat::member(&brokers, "billing", &format!("{} {TOPIC}", self.login()));
            member
                .stdout(self.file(name)?)
                .stderr(self.file(&format!("{name}.err"))?);
            members.push(Process::start(&mut member)?);
        }
        let (ledger, reports) = self.produce(&brokers)?;
        check_acks(&ledger, &reports).map_err(Failure::Failed)?;
        let kept = retry(REST, || self.read().map_err(Failure::failed))?;
        require(kept == ledger, || {
            "the topic differs from the Kafka producer's ledger".to_owned()
        })?;
        let repeats = retry(REST, || {
            let printed = self.text("member-1") + "\n" + &self.text("member-2");
            check_group(&ledger, &printed).map_err(Failure::Failed)
        })?;
        Ok(format!(
            "kafka       {} records, each once and in order; the group read {repeats} again\n",
            ledger.concat().len()
        ))
    }

    /// Returns the ledger, and the producer's reports.
    fn produce(&self, brokers: &str) -> Result<(Ledger, String), Failure> {
        let words = format!(
            "-P -t {TOPIC} -K: -vv -X enable.idempotence=true {}",
            self.login()
        );
        let mut command = kcat::command(brokers, &words);
        let (mut producer, mut input, _) =
            Process::start_piped(command.stderr(self.file("acks")?))?;
        let (mut ledger, mut number) = (Ledger::default(), 0);
        while !self.setting.is_over() && producer.ended().is_none() {
            for _ in 0..RECORDS_EACH_ROUND {
                // librdkafka hashes a key as we do.
                let shard = shard_of_key(number.to_string().as_bytes(), SHARDS.into());
                ledger[usize::from(shard.0)].push(number);
                // A producer that has ended says why.
                let _ = input.write_all(format!("{number}:{number}\n").as_bytes());
                number += 1;
            }
            thread::sleep(ROUND);
        }
        drop(input);
        let (status, reports) = (producer.wait(REST), self.text("acks"));
        require(status.is_some_and(|it| it.success()), || {
            format!(
                "the Kafka producer ends with {status:?}: {}",
                last_lines(&reports, 5)
            )
        })?;
        Ok((ledger, reports))
    }

    fn read(&self) -> Result<Ledger, ClientError> {
        let config = ReaderConfig::all().stream(TOPIC).confirmed();
        let (mut reader, mut kept) = (
            Reader::connect(&self.setting.addresses, &config)?,
            Ledger::default(),
        );
        while let Some(records) = reader.receive()? {
            for (shard, _, record) in &records {
                let number = String::from_utf8_lossy(record.value).parse();
                kept[usize::from(shard.0)].push(number.unwrap_or(u64::MAX));
            }
        }
        Ok(kept)
    }
}

/// A partition's reports come in the order of its records.
fn check_acks(ledger: &Ledger, reports: &str) -> Result<(), String> {
    for (shard, numbers) in ledger.iter().enumerate() {
        let start = format!("% Message delivered to partition {shard} (offset ");
        let acked = reports
            .lines()
            .filter_map(|it| it.strip_prefix(&start)?.split_once(')'));
        let acked = Vec::from_iter(acked.map(|it| it.0.parse::<usize>().ok()));
        if acked.len() != numbers.len() {
            let (acked, sent) = (acked.len(), numbers.len());
            return Err(format!(
                "partition {shard} has {acked} acks for {sent} records"
            ));
        }
        if let Some((offset, ack)) = (0..).zip(acked).find(|(offset, ack)| *ack != Some(*offset)) {
            return Err(format!("the record {shard}:{offset} was acked at {ack:?}"));
        }
    }
    Ok(())
}

/// Returns how many records the group has read again.
fn check_group(ledger: &Ledger, printed: &str) -> Result<usize, String> {
    let (mut read, mut repeats) = (BTreeSet::new(), 0);
    for (shard, offset, _, value) in kcat::records(printed) {
        let number = ledger[usize::from(shard)].get(offset as usize);
        if number.is_none_or(|it| it.to_string() != value) {
            return Err(format!(
                "the Kafka group has read {value} at {shard}:{offset}"
            ));
        }
        repeats += usize::from(!read.insert(value));
    }
    match ledger.concat().len() - read.len() {
        0 => Ok(repeats),
        lacking => Err(format!("the Kafka group lacks {lacking} records")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_ack_and_a_missed_or_misplaced_record_are_found() {
        let ledger = [vec![7, 9], vec![]];
        let acks = |offsets: &[u64]| {
            let line =
                |it| format!("% Message delivered to partition 0 (offset {it}) on broker 1\n");
            check_acks(&ledger, &String::from_iter(offsets.iter().map(line))).is_ok()
        };
        assert_eq!([&[0, 1][..], &[0], &[0, 2]].map(acks), [true, false, false]);
        let group = |printed| check_group(&ledger, printed).ok();
        assert_eq!(group("0|0|7|7\n0|1|9|9\n0|1|9|9\n"), Some(1));
        assert_eq!(group("0|0|7|7\n0|1|9|9"), None);
        assert_eq!(group("0|1|7|7\n0|0|9|9\n"), None);
    }
}
