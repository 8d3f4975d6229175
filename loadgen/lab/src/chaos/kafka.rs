//! An idempotent producer and a group of two at the Kafka port, for a whole chaos run.
//!
//! Both are librdkafka. The producer sends numbers, and must get them all acknowledged. The ledger
//! then follows from the promise: each shard has the numbers of its keys once and in order, at the
//! acknowledged offsets. A native reader must find just that, and the group must miss none.
//! After a forced promotion, only the records that `rejoin` names may be missing. librdkafka then
//! meets a gap in its sequence, and ends, as after an unclean election in Kafka.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use loadgen::Failure;
use millrace_client::driver::blocking::{Reader, Streams};
use millrace_client::driver::{ClientError, ReaderConfig, Retention, StreamsConfig};
use millrace_client::shard_of_key;

use super::REST;
use super::load::Setting;
use super::net::{Net, PORT};
use crate::local::process::{Process, last_lines};
use crate::star::disaster::Tail;
use crate::{Paths, kcat, require, retry};

const TOPIC: &str = "payments";
const SHARDS: u16 = 2;
/// The logs of the pool that the topic and the groups take.
pub const LOGS: u16 = SHARDS + 1;
const MEMBERS: [&str; 2] = ["member-1", "member-2"];
/// How librdkafka says that it has ended at a gap in its sequence.
const SEQUENCE_GAP: &str = "Fatal error: Broker: Broker received an out of order sequence number";
/// What librdkafka reports if it concludes from a later batch's ack that a record is stored.
const NO_OFFSET: i64 = -1001;
const ROUND: Duration = Duration::from_millis(50);
const RECORDS_EACH_ROUND: u64 = 20;

/// The numbers of each shard, by offset.
type Ledger = [Vec<u64>; SHARDS as usize];

/// Where a node serves Kafka's clients.
pub fn address(node: u16) -> String {
    format!("{}:{}", Net::host(node), PORT + kcat::PORT_ABOVE)
}

/// The topic and its clients.
#[derive(Clone)]
pub struct Clients {
    setting: Setting,
    work: PathBuf,
}

/// The clients at work.
pub struct Running {
    clients: Clients,
    producer: JoinHandle<Result<(Ledger, String), Failure>>,
    _members: Vec<Process>,
}

impl Running {
    /// Waits until both members read, so that the faults meet a group at work.
    pub fn wait_for_group(&self) -> Result<(), Failure> {
        let reads = |name: &&str| !self.clients.text(name).is_empty();
        let problem = || {
            self.clients
                .with_complaints("a Kafka consumer reads nothing")
        };
        retry(REST, || require(MEMBERS.iter().all(reads), problem))
    }

    /// Call it once the load is over. Waits for the group, and returns a line for the report.
    pub fn finish(self, tail: Option<&Tail>) -> Result<String, Failure> {
        let (sent, reports) = self.producer.join().expect("a panic ends the process")?;
        let named = tail.iter().flat_map(|it| it.values_of(TOPIC));
        let named = BTreeSet::from_iter(named.filter_map(|it| it.parse().ok()));
        let clients = &self.clients;
        let kept = retry(REST, || clients.read().map_err(Failure::failed))?;
        check_acks(&sent, &reports, &kept, &named).map_err(Failure::Failed)?;
        let repeats = retry(REST, || {
            let printed = MEMBERS.map(|it| clients.text(it)).join("\n");
            let failed = |why: String| Failure::Failed(clients.with_complaints(&why));
            check_group(&kept, &named, &printed).map_err(failed)
        })?;
        let (sent, kept) = (sent.concat().len(), kept.concat().len());
        Ok(format!(
            "kafka       {kept} of {sent} records, each once and in order; the group read \
             {repeats} again\n"
        ))
    }
}

impl Clients {
    /// Creates the topic, and starts its clients.
    pub fn start(setting: Setting, paths: &Paths) -> Result<Running, Failure> {
        kcat::check()?;
        let streams = Streams::connect(&setting.addresses, &StreamsConfig::new());
        let created = streams.and_then(|it| it.create(TOPIC, SHARDS, Retention::new()));
        created.map_err(Failure::failed)?;
        let work = paths.work.clone();
        Clients { setting, work }.run()
    }

    fn file(&self, name: &str) -> Result<File, Failure> {
        File::create(self.work.join(name)).map_err(Failure::failed)
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.work.join(name)).unwrap_or_default()
    }

    /// Adds what the members have last said.
    fn with_complaints(&self, problem: &str) -> String {
        let said = MEMBERS.map(|it| last_lines(&self.text(&format!("{it}.err")), 5));
        format!("{problem}; the members say: {}", said.join("\n"))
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

    fn run(self) -> Result<Running, Failure> {
        let nodes = 1..=self.setting.addresses.len() as u16;
        let (brokers, mut members) = (Vec::from_iter(nodes.map(address)).join(","), Vec::new());
        for name in MEMBERS {
            let mut member =
                kcat::member(&brokers, "billing", &format!("{} {TOPIC}", self.login()));
            member
                .stdout(self.file(name)?)
                .stderr(self.file(&format!("{name}.err"))?);
            members.push(Process::start(&mut member)?);
        }
        Ok(Running {
            clients: self.clone(),
            producer: thread::spawn(move || self.produce(&brokers)),
            _members: members,
        })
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
        let met_gap = reports.contains(SEQUENCE_GAP);
        require(met_gap || status.is_some_and(|it| it.success()), || {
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

/// Each record must be kept at its acknowledged offset, or be `named` as lost. A partition's
/// reports come in the order of its records.
fn check_acks(
    sent: &Ledger,
    reports: &str,
    kept: &Ledger,
    named: &BTreeSet<u64>,
) -> Result<(), String> {
    let may_have_ended = !named.is_empty() && reports.contains(SEQUENCE_GAP);
    for (shard, (numbers, kept)) in sent.iter().zip(kept).enumerate() {
        let start = format!("% Message delivered to partition {shard} (offset ");
        let acked = reports
            .lines()
            .filter_map(|it| it.strip_prefix(&start)?.split_once(')'));
        let acked = Vec::from_iter(acked.map(|it| it.0.parse::<i64>().ok()));
        if acked.len() > numbers.len() || acked.len() < numbers.len() && !may_have_ended {
            let (acked, sent) = (acked.len(), numbers.len());
            return Err(format!(
                "partition {shard} has {acked} acks for {sent} records"
            ));
        }
        let (mut offset, unanswered) = (0, &numbers[acked.len()..]);
        for (number, ack) in numbers.iter().zip(acked) {
            let found = kept.get(offset);
            let fits = ack == Some(offset as i64) || ack == Some(NO_OFFSET);
            if found == Some(number) && fits {
                offset += 1;
            } else if found == Some(number) || !named.contains(number) {
                return Err(format!(
                    "Kafka's {number} was acked at {ack:?}, and {shard}:{offset} is {found:?}"
                ));
            }
        }
        for number in unanswered {
            offset += usize::from(kept.get(offset) == Some(number));
        }
        if let Some(number) = kept.get(offset) {
            return Err(format!("{shard}:{offset} has the surplus record {number}"));
        }
    }
    Ok(())
}

/// Returns how many records the group has read again.
fn check_group(kept: &Ledger, named: &BTreeSet<u64>, printed: &str) -> Result<usize, String> {
    let (mut read, mut repeats) = (BTreeSet::new(), 0);
    for (shard, offset, _, value) in kcat::records(printed) {
        let number = kept[usize::from(shard)].get(offset as usize);
        if number.is_some_and(|it| it.to_string() == value) {
            repeats += usize::from(!read.insert(value));
        } else if !value.parse().is_ok_and(|it| named.contains(&it)) {
            return Err(format!(
                "the Kafka group has read {value} at {shard}:{offset}"
            ));
        }
    }
    match kept.concat().len() - read.len() {
        0 => Ok(repeats),
        lacking => Err(format!("the Kafka group lacks {lacking} records")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the records 7 and 9 may be acked at these offsets, with this result.
    fn may_be(offsets: &[i64], kept: &[u64], named: &[u64]) -> bool {
        let line = |it| format!("% Message delivered to partition 0 (offset {it}) on broker 1\n");
        let reports = String::from_iter(offsets.iter().map(line));
        let (sent, kept) = ([vec![7, 9], vec![]], [kept.to_vec(), vec![]]);
        check_acks(&sent, &reports, &kept, &named.iter().copied().collect()).is_ok()
    }

    #[test]
    fn a_wrong_ack_and_a_lost_or_doubled_record_are_found() {
        assert!(may_be(&[0, 1], &[7, 9], &[]));
        assert!(!may_be(&[0], &[7, 9], &[]));
        assert!(may_be(&[NO_OFFSET, 1], &[7, 9], &[]));
        assert!(!may_be(&[NO_OFFSET, 0], &[9], &[]));
        assert!(!may_be(&[0, 2], &[7, 9], &[]));
        assert!(!may_be(&[0, 1], &[7, 9, 9], &[]));
        assert!(!may_be(&[0, 0], &[9], &[]));
        assert!(may_be(&[0, 0], &[9], &[7]));
    }

    #[test]
    fn a_missed_or_misplaced_record_is_found() {
        let (kept, named) = ([vec![7, 9], vec![]], BTreeSet::from([8]));
        let group = |printed| check_group(&kept, &named, printed).ok();
        assert_eq!(group("0|0|7|7\n0|1|9|9\n0|1|9|9\n"), Some(1));
        assert_eq!(group("0|0|7|7\n0|1|8|8\n0|1|9|9\n"), Some(0));
        assert_eq!(group("0|0|7|7\n0|1|8|8\n"), None);
        assert_eq!(group("0|0|7|7\n0|1|9|9"), None);
        assert_eq!(group("0|1|7|7\n0|0|9|9\n"), None);
    }
}
