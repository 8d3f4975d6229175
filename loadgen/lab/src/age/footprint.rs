//! The memory and the descriptors of the primary's nodes under a fixed load.
//!
//! The load has the kinds of work that the years have: small blocks, a mirror that catches up, and
//! more bytes than a node's memory budget. Each kind grows even a new node's heap and caches.
//!
//! A node keeps each segment open ("Open files" in `docs/operating/disks.md`). That cost follows
//! from the stored bytes and not from age, so it is shown but not compared.

use std::fs;
use std::io;
use std::path::Path;

use loadgen::Failure;
use loadgen::net::nodes::Process;
use loadgen::verify::walk;
use millrace_client::NewRecord;
use millrace_client::driver::blocking::{Producer, Reader};
use millrace_client::driver::{ProducerConfig, ReaderConfig};

use super::PATIENCE;
use super::machines::{MEMORY_BYTES, MIRROR, Machines};
use super::operator::Operator;
use crate::experiment::Check;
use crate::{go_on, median, say};

const STREAM: &str = "load";
const SHARDS: u16 = 3;
const RECORD_BYTES: usize = 4 << 10;
/// The records that are appended together, and then read.
const BURST: usize = 256;
/// The bursts that fill the caches, and the bursts after them, which are measured.
const WARMUP: usize = MEMORY_BYTES / (BURST * RECORD_BYTES);
const SAMPLES: usize = 9;
/// How many times a new cluster's figures an old cluster may need.
const GROWTH: f64 = 1.5;

/// Each figure is that of the node with the most.
#[derive(Clone, Copy, Debug, Default)]
pub struct Footprint {
    resident_mib: f64,
    descriptors: f64,
    /// The descriptors beyond one for each segment on the disk.
    other_descriptors: f64,
}

impl Footprint {
    /// Loads a scratch stream, and returns the medians of several samples.
    pub fn measure(
        machines: &mut Machines,
        operator: &Operator,
        small_blocks: u32,
    ) -> Result<Footprint, Failure> {
        operator.run("stream create", &[STREAM, &format!("--shards={SHARDS}")])?;
        let config = ProducerConfig::new().stream(STREAM).timeout(PATIENCE);
        let producer = Producer::connect(operator.address(), &config).map_err(Failure::failed)?;
        machines.stop(MIRROR, libc::SIGTERM)?;
        let small_rounds = small_blocks / u32::from(SHARDS);
        for _ in 0..small_rounds {
            go_on()?;
            let records = Vec::from_iter((0..SHARDS).map(|it| NewRecord::new("small").shard(it)));
            append(&producer, &records)?;
        }
        machines.start(MIRROR)?;
        operator.wait_until_mirrored()?;
        let config = ReaderConfig::all().stream(STREAM).follow();
        let mut reader = Reader::connect(operator.address(), &config).map_err(Failure::failed)?;
        read(&mut reader, small_rounds as usize * usize::from(SHARDS))?;
        let record = |key: usize| NewRecord::new(vec![b'x'; RECORD_BYTES]).key(key.to_string());
        let burst = Vec::from_iter((0..BURST).map(record));
        let mut samples = Vec::new();
        for round in 0..WARMUP + SAMPLES {
            go_on()?;
            append(&producer, &burst)?;
            read(&mut reader, BURST)?;
            if round >= WARMUP {
                samples.push(Footprint::sample(machines).map_err(Failure::failed)?);
            }
        }
        drop((producer, reader));
        operator.run("stream delete", &[STREAM, "--yes"])?;
        let middle = |of: fn(&Footprint) -> f64| median(&Vec::from_iter(samples.iter().map(of)));
        let resident_mib = middle(|it| it.resident_mib);
        say(&format!(
            "the largest node has {resident_mib:.0} MiB under the load"
        ));
        Ok(Footprint {
            resident_mib,
            descriptors: middle(|it| it.descriptors),
            other_descriptors: middle(|it| it.other_descriptors),
        })
    }

    /// Whether memory and descriptors have grown no more than allowed.
    pub fn compare(&self, new: &Footprint) -> [Check; 2] {
        let within = |name: &str, old: f64, new: f64| {
            let ratio = old / new;
            let text =
                format!("{name}: {old:.0}, when new {new:.0}: {ratio:.2} times (at most {GROWTH})");
            (ratio <= GROWTH, text)
        };
        let memory = within("memory in MiB", self.resident_mib, new.resident_mib);
        let name = "descriptors without segments";
        let (holds, text) = within(name, self.other_descriptors, new.other_descriptors);
        let (old, new) = (self.descriptors, new.descriptors);
        [
            memory,
            (holds, format!("{text}; with them {old}, when new {new}")),
        ]
    }

    fn sample(machines: &Machines) -> io::Result<Footprint> {
        let mut most = Footprint::default();
        for (pid, home) in machines.members() {
            let resident_mib = Process::read(pid)?.rss as f64 / f64::from(1 << 20);
            let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))?.count() as f64;
            let others = descriptors - segments(&home.data)? as f64;
            most.resident_mib = most.resident_mib.max(resident_mib);
            most.descriptors = most.descriptors.max(descriptors);
            most.other_descriptors = most.other_descriptors.max(others);
        }
        Ok(most)
    }
}

fn segments(data: &Path) -> io::Result<usize> {
    let logs = walk::logs(data)?.into_values();
    logs.map(|log| walk::segment_bases(&log).map(|it| it.len()))
        .sum()
}

fn append(producer: &Producer, records: &[NewRecord]) -> Result<(), Failure> {
    let acks = producer.send_many(records).and_then(|it| it.wait());
    acks.map(drop).map_err(Failure::failed)
}

fn read(reader: &mut Reader, records: usize) -> Result<(), Failure> {
    let mut read = 0;
    while read < records {
        let batch = reader
            .next_batch_within(PATIENCE)
            .map_err(Failure::failed)?;
        let batch = batch.ok_or_else(|| Failure::failed("the load's reader gets no records"))?;
        read += batch.records().count();
    }
    Ok(())
}
