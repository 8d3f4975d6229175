//! Apache Kafka as a side of a case: three brokers that stay warm for all runs.
//!
//! The JVM needs minutes of load to compile a broker, so one cluster and one client serve every
//! run, each on a new topic. Between runs they are suspended, and take no CPU from millrace. A run
//! ends only when its topic's files are gone and the file system has nothing left to write.
//! `kafka/java.rs` owns the processes, and `Load.java` makes the load.

mod java;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use loadgen::Failure;
use loadgen::net::nodes::Process;
use loadgen::records::payload::{Payload, PayloadMaker, Texts};
use serde::Deserialize;

use super::cases::{Case, KafkaLoad, NODES};
use super::figures::Figure::*;
use super::figures::Figures;
use super::limits::{device_bytes, flush};
use crate::cluster::Cluster;
use crate::{require, retry, say};
use java::{Broker, Client, Java};

/// The longest load of the brokers' warm-up.
const WARMING_S: f64 = 21.0;
/// A load still gains from the warm-up if its p50 falls below this part of its lowest one so far.
const GAINS_BELOW: f64 = 0.9;
/// The warm-up ends at so many times its least time, even if a load still gains.
const WARMUP_MOST: f64 = 3.0;
/// The most warm-up of one run. The processes are warm, and a topic prepares no files.
const RUN_WARMUP_S: f64 = 2.0;
/// Bytes of the values that the client sends in turn: as many as loadgen's own texts have.
const VALUES_BYTES: usize = 1 << 20;
/// Time limit for the brokers to delete a topic's files.
const DELETION: Duration = Duration::from_secs(120);

/// Refuses a machine without Java, or a folder without the jars. Returns that folder's whole path.
pub fn check(jars: Option<&Path>) -> Result<PathBuf, Failure> {
    let Some(jars) = jars else {
        let text = "the cases of kafka need --kafka FOLDER; scripts/bench passes it";
        return Err(Failure::BadInput(text.to_owned()));
    };
    java::jar(jars, "kafka_")?;
    for program in ["java", "javac"] {
        if let Err(error) = Command::new(program).arg("--version").output() {
            let fix = "install a JDK of Java 25 or later";
            return Err(Failure::Failed(format!("{program}: {error}; fix: {fix}")));
        }
    }
    fs::canonicalize(jars).map_err(|error| Failure::at(jars, error))
}

/// The client's answer to a load.
#[derive(Debug, Default, Deserialize)]
struct Answer {
    /// Records of the whole run, as `failed` are.
    acked: u64,
    failed: u64,
    /// The measured time.
    seconds: f64,
    measured_acked: u64,
    measured_read: u64,
    /// Records that the consumer lacked at its end.
    behind: u64,
    p50_us: u64,
    p99_us: u64,
    p999_us: u64,
    late_p99_us: u64,
}

impl Answer {
    fn figures(&self, load: &KafkaLoad) -> Figures {
        let ms = |us: u64| us as f64 / 1000.0;
        let records_per_s = self.measured_acked as f64 / self.seconds;
        let mut figures = Figures::from([
            (RecordsPerS, records_per_s),
            (MbPerS, records_per_s * load.record_bytes as f64 / 1e6),
            (P50Ms, ms(self.p50_us)),
            (P99Ms, ms(self.p99_us)),
            (P999Ms, ms(self.p999_us)),
            (Failed, self.failed as f64),
            (ReadRecordsPerS, self.measured_read as f64 / self.seconds),
            (BehindRecords, self.behind as f64),
        ]);
        figures.extend(load.rate.map(|_| (LateP99Ms, ms(self.late_p99_us))));
        figures
    }
}

/// Removes a folder when it is dropped.
struct Folder(PathBuf);

impl Drop for Folder {
    fn drop(&mut self) {
        // After an error the files go with the work folder.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// The running brokers and their client. Dropping the value kills them, then removes their files.
pub struct Kafka {
    client: Client,
    brokers: Vec<Broker>,
    java: Java,
    topics: u32,
    /// Seconds of load before the first measurement.
    warmed_s: f64,
    _folder: Folder,
}

impl Kafka {
    /// Starts the processes in a new folder of `work`, and warms them up for these cases.
    pub fn start(
        jars: PathBuf,
        work: &Path,
        cases: &[Case],
        warmup_s: u32,
    ) -> Result<Kafka, Failure> {
        let dir = work.join("kafka");
        fs::create_dir(&dir).map_err(|error| Failure::at(&dir, error))?;
        let folder = Folder(dir.clone());
        let name = java::jar(&jars, "kafka_")?;
        let name = name.file_stem().unwrap_or_default().display();
        say(&format!("starting three brokers of {name}"));
        let java = Java { jars, dir };
        java.compile_client()?;
        let brokers = java.start_brokers()?;
        let mut kafka = Kafka {
            client: java.start_client(&brokers)?,
            brokers,
            java,
            topics: 0,
            warmed_s: 0.0,
            _folder: folder,
        };
        kafka.client.answer(0.0, &mut kafka.brokers)?;
        kafka.warm_up(cases, warmup_s.into())?;
        kafka.signal(libc::SIGSTOP);
        Ok(kafka)
    }

    /// Runs the loads in turn, so that the JVM compiles the code of each: for at least so many
    /// seconds, and then until no load's p50 falls any more.
    fn warm_up(&mut self, cases: &[Case], least_s: f64) -> Result<(), Failure> {
        let variants = cases.iter().flat_map(|case| &case.variants);
        let loads = variants.filter_map(|it| it.kafka_load().or(it.port_load()));
        let mut loads = Vec::from_iter(loads.map(|load| (load, f64::INFINITY)));
        // A case's port takes the same load as its brokers.
        loads.dedup();
        let (load_s, mut gains) = (WARMING_S.min(least_s), true);
        while self.warmed_s < least_s || gains && self.warmed_s < WARMUP_MOST * least_s {
            gains = false;
            for (load, lowest_ms) in &mut loads {
                let figures = self.load(load, 0.0, load_s)?;
                self.warmed_s += load_s;
                gains |= figures[&P50Ms] < GAINS_BELOW * *lowest_ms;
                *lowest_ms = lowest_ms.min(figures[&P50Ms]);
                let (so_far, line) = (self.warmed_s, line(&figures));
                say(&format!("warming Kafka, {so_far} s: {line}"));
            }
        }
        Ok(())
    }

    /// Measures a load for `seconds`.
    pub fn measure(
        &mut self,
        load: &KafkaLoad,
        warmup_s: f64,
        seconds: f64,
    ) -> Result<Figures, Failure> {
        self.signal(libc::SIGCONT);
        let figures = self.load(load, warmup_s.min(RUN_WARMUP_S), seconds);
        self.signal(libc::SIGSTOP);
        let mut figures = figures?;
        say(&format!("{:<12} {}", "", line(&figures)));
        figures.insert(KafkaWarmupS, self.warmed_s);
        Ok(figures)
    }

    /// Lets the warm client load the Kafka port of a new cluster. The brokers stay suspended.
    pub fn measure_port(
        &mut self,
        cluster: &Cluster,
        load: &KafkaLoad,
        warmup_s: f64,
        seconds: f64,
    ) -> Result<Figures, Failure> {
        self.java.write("values", values(load.record_bytes))?;
        let command = command(load, "bench", warmup_s, seconds);
        let command = format!("{command} brokers={}", cluster.kafka_addresses().join(","));
        self.client.process.signal(libc::SIGCONT);
        let answer = self.ask(&command, warmup_s + seconds);
        self.client.process.signal(libc::SIGSTOP);
        let answer: Answer = serde_json::from_str(&answer?).map_err(Failure::failed)?;
        let figures = answer.figures(load);
        say(&format!("{:<12} {}", "", line(&figures)));
        Ok(figures)
    }

    fn signal(&self, signal: libc::c_int) {
        self.client.process.signal(signal);
        self.brokers.iter().for_each(|it| it.process.signal(signal));
    }

    fn ask(&mut self, command: &str, seconds: f64) -> Result<String, Failure> {
        self.client.tell(command)?;
        self.client.answer(seconds, &mut self.brokers)
    }

    /// Loads a new topic, and deletes it. Costs cover the whole run, because Kafka's writes reach
    /// the disk at any later time.
    fn load(&mut self, load: &KafkaLoad, warmup_s: f64, seconds: f64) -> Result<Figures, Failure> {
        self.topics += 1;
        let topic = format!("bench{}", self.topics);
        self.java.write("values", values(load.record_bytes))?;
        flush(&self.java.dir);
        let (device_before, before) = (device_bytes(&self.java.dir), self.use_so_far()?);
        let command = command(load, &topic, warmup_s, seconds);
        let answer = self.ask(&command, warmup_s + seconds)?;
        let answer: Answer = serde_json::from_str(&answer).map_err(Failure::failed)?;
        let after = self.use_so_far()?;
        let kept = Kept::of(&self.folders_of(&topic));
        flush(&self.java.dir);
        let device = device_before.zip(device_bytes(&self.java.dir));

        let copies = NODES * answer.acked;
        let per_byte =
            |bytes: u64, records: u64| bytes as f64 / (records * load.record_bytes) as f64;
        let kept_copies = copies.saturating_sub(kept.trimmed_records);
        let mut figures = answer.figures(load);
        figures.extend([
            (
                CpuUsPerRecord,
                (after.0 - before.0) * 1e6 / answer.acked as f64,
            ),
            (WrittenPerByte, per_byte(after.1 - before.1, copies)),
            (KeptPerByte, per_byte(kept.bytes, kept_copies)),
        ]);
        figures.extend(device.map(|(was, is)| (DevicePerByte, per_byte(is - was, copies))));

        self.ask(&format!("delete topic={topic}"), 0.0)?;
        retry(DELETION, || {
            let is_gone = self.folders_of(&topic).is_empty();
            require(is_gone, || format!("Kafka keeps the files of {topic}"))
        })?;
        flush(&self.java.dir);
        Ok(figures)
    }

    /// The CPU seconds and the written bytes of all brokers.
    fn use_so_far(&mut self) -> Result<(f64, u64), Failure> {
        let (mut cpu_s, mut write_bytes) = (0.0, 0);
        for broker in &mut self.brokers {
            broker.check_alive()?;
            let process = Process::read(broker.process.pid()).map_err(Failure::failed)?;
            cpu_s += process.cpu_s;
            write_bytes += process.write_bytes;
        }
        Ok((cpu_s, write_bytes))
    }

    /// The folders of a topic's partitions on all brokers, also those that wait for deletion.
    fn folders_of(&self, topic: &str) -> Vec<PathBuf> {
        let start = format!("{topic}-");
        let all = self.brokers.iter().flat_map(|it| entries(&it.data));
        let found = all.filter(|it| it.file_name().to_string_lossy().starts_with(&start));
        found.map(|it| it.path()).collect()
    }
}

fn entries(folder: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten()
}

/// What the copies of some partitions keep, in sum.
#[derive(Debug, Default, PartialEq, Eq)]
struct Kept {
    /// The bytes of the segments, without their indexes.
    bytes: u64,
    trimmed_records: u64,
}

impl Kept {
    /// A segment's name is its first offset.
    fn of(folders: &[PathBuf]) -> Kept {
        let segment = |file: fs::DirEntry| {
            let name = file.file_name();
            let first: u64 = name.to_str()?.strip_suffix(".log")?.parse().ok()?;
            Some((first, file.metadata().ok()?.len()))
        };
        let mut kept = Kept::default();
        for folder in folders {
            let segments = Vec::from_iter(entries(folder).filter_map(segment));
            kept.bytes += segments.iter().map(|(_, bytes)| bytes).sum::<u64>();
            kept.trimmed_records += segments.iter().map(|(first, _)| *first).min().unwrap_or(0);
        }
        kept
    }
}

/// The command for `Load.java`. A rate of 0 is a closed loop.
fn command(load: &KafkaLoad, topic: &str, warmup_s: f64, seconds: f64) -> String {
    let mut command = format!(
        "load topic={topic} partitions={} record_bytes={} values=values key_count={} rate={} \
         warmup_s={warmup_s} seconds={seconds} producer.acks=all producer.enable.idempotence=true",
        load.partitions,
        load.record_bytes,
        load.key_count,
        load.rate.unwrap_or(0),
    );
    let flushing = load.is_flushed.then_some("topic.flush.messages=1");
    for setting in load.settings.split_whitespace().chain(flushing) {
        command.extend([" ", setting]);
    }
    command
}

/// Values like those of millrace's load, end to end.
fn values(record_bytes: u64) -> Vec<u8> {
    let bytes = record_bytes as usize;
    let mut maker = PayloadMaker::new(Payload::Json, Texts::new(1, bytes), 1, 0, bytes);
    let mut all = Vec::new();
    for sequence in 0..(VALUES_BYTES / bytes) as u32 {
        all.extend_from_slice(maker.make(sequence, b""));
    }
    all
}

/// One run in a line.
fn line(figures: &Figures) -> String {
    format!(
        "{:.0} records/s  {:.1} MB/s  p50 {:.2} ms  p99 {:.1} ms",
        figures[&RecordsPerS], figures[&MbPerS], figures[&P50Ms], figures[&P99Ms]
    )
}

#[cfg(test)]
#[path = "kafka_tests.rs"]
mod tests;
