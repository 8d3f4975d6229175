//! The stream and the workers of the everyday cases.
//!
//! Three workers of one group each run the loop of `docs/clients/streams.md` on a thread: receive,
//! handle, done. A record counts as handled at `done`, and a failed commit fails the run. The
//! measured time begins one warm-up after the time of the oldest record, as the load's own does.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use hdrhistogram::Histogram;
use loadgen::Failure;
use loadgen::measure::progress::wall_us;
use loadgen::measure::stats::{Latency, histogram};
use loadgen::net::{exchange, nodes};
use millrace_client::driver::blocking::{Reader, Streams};
use millrace_client::driver::{ClientError, ReaderConfig, Retention, StreamsConfig};

use super::figures::Figure::*;
use super::figures::Figures;
use crate::cluster::Cluster;

/// The name of the stream.
pub const STREAM: &str = "orders";
const SHARDS: u16 = 12;
const GROUP: &str = "billing";
const WORKERS: usize = 3;
/// How long a worker waits for records before it checks whether the run is over.
const WAIT: Duration = Duration::from_millis(200);
/// How long the founder may take to hand the logs of the pool to their leaders.
const HANDOVER: Duration = Duration::from_secs(60);

/// Creates the stream as the operator, once the leaders of the pool are spread over the nodes.
pub fn create_stream(cluster: &Cluster, retention: Retention) -> Result<(), Failure> {
    if !nodes::wait_for_preferred_leaders(cluster.seeds(), HANDOVER) {
        let text = format!("the pool's leaders are not spread after {HANDOVER:?}");
        return Err(Failure::Failed(text));
    }
    let operator = cluster.tls()?.token_file(cluster.token_file());
    let config = StreamsConfig::new().credentials(operator.map_err(Failure::failed)?);
    let streams = Streams::connect(cluster.seeds(), &config).map_err(Failure::failed)?;
    let created = streams.create(STREAM, SHARDS, retention);
    created.map(drop).map_err(Failure::failed)
}

/// The bytes of the stream's blocks on a node, in the mean: with commits and the padding of
/// unpacked segments, but without prepared files.
pub fn kept_bytes(cluster: &Cluster) -> Result<f64, Failure> {
    let mut bytes = 0;
    for address in cluster.seeds() {
        let status = exchange::status(address).map_err(Failure::failed)?;
        for log in status.shards.iter().filter(|it| it.stream_name() == STREAM) {
            let unknown = || Failure::Failed(format!("{address} gives no size of a log"));
            bytes += log.stored_bytes().ok_or_else(unknown)?;
        }
    }
    Ok(bytes as f64 / cluster.seeds().len() as f64)
}

/// Workers that run until they are finished or dropped.
pub struct Workers {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<Result<Tally, ClientError>>>,
}

struct Shared {
    warmup_us: u64,
    measured_us: u64,
    /// The time of the oldest record so far, in microseconds since 1970.
    began_us: AtomicU64,
    is_over: AtomicBool,
}

/// What a worker has handled.
struct Tally {
    /// Records of the measured time.
    measured: u64,
    /// Records until the end of the measured time, the warm-up included.
    in_time: u64,
    latency_us: Histogram<u64>,
}

impl Workers {
    /// Starts the workers, or one reader without a cursor. The load may begin later.
    pub fn start(
        cluster: &Cluster,
        is_group: bool,
        warmup_s: f64,
        seconds: f64,
    ) -> Result<Workers, Failure> {
        let mut workers = Workers {
            shared: Arc::new(Shared {
                warmup_us: (warmup_s * 1e6) as u64,
                measured_us: (seconds * 1e6) as u64,
                began_us: AtomicU64::new(u64::MAX),
                is_over: AtomicBool::new(false),
            }),
            threads: Vec::new(),
        };
        let config = ReaderConfig::all().stream(STREAM).follow();
        let (config, count) = if is_group {
            (config.group(GROUP), WORKERS)
        } else {
            (config, 1)
        };
        for _ in 0..count {
            let reader = Reader::connect(cluster.seeds(), &config).map_err(Failure::failed)?;
            let shared = workers.shared.clone();
            let thread = thread::spawn(move || work(reader, &shared));
            workers.threads.push(thread);
        }
        Ok(workers)
    }

    /// Stops the workers after a load that has acknowledged so many records.
    pub fn finish(mut self, acked: u64) -> Result<Figures, Failure> {
        self.shared.is_over.store(true, Ordering::Relaxed);
        let (mut measured, mut in_time, mut latency_us) = (0, 0, histogram());
        for thread in std::mem::take(&mut self.threads) {
            let tally = thread.join().expect("a panic ends the process");
            let tally = tally.map_err(|it| Failure::Failed(format!("a worker failed: {it}")))?;
            if tally.measured == 0 {
                return Err(Failure::failed("a worker has handled no record"));
            }
            measured += tally.measured;
            in_time += tally.in_time;
            latency_us += tally.latency_us;
        }
        let seconds = self.shared.measured_us as f64 / 1e6;
        let latency_us = Latency::from(&latency_us);
        Ok(Figures::from([
            (HandledPerS, measured as f64 / seconds),
            (HandledP50Ms, latency_us.p50 as f64 / 1000.0),
            (HandledP99Ms, latency_us.p99 as f64 / 1000.0),
            (BehindRecords, acked.saturating_sub(in_time) as f64),
        ]))
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
    }
}

fn work(mut reader: Reader, shared: &Shared) -> Result<Tally, ClientError> {
    let mut tally = Tally {
        measured: 0,
        in_time: 0,
        latency_us: histogram(),
    };
    let mut times_us = Vec::new();
    while !shared.is_over.load(Ordering::Relaxed) {
        let Some(records) = reader.receive_within(WAIT)?.filter(|it| !it.is_empty()) else {
            continue;
        };
        let read_us = wall_us();
        times_us.clear();
        times_us.extend(records.iter().map(|(_, _, record)| record.timestamp));
        reader.done()?;
        let oldest_us = times_us.first().copied().unwrap_or(read_us);
        let began_us = shared.began_us.fetch_min(oldest_us, Ordering::Relaxed);
        let from_us = began_us.min(oldest_us) + shared.warmup_us;
        let done_us = wall_us();
        if done_us >= from_us + shared.measured_us {
            continue;
        }
        tally.in_time += times_us.len() as u64;
        if done_us >= from_us {
            tally.measured += times_us.len() as u64;
            for sent_us in &times_us {
                let latency_us = read_us.saturating_sub(*sent_us);
                tally.latency_us.saturating_record(latency_us);
            }
        }
    }
    reader.finish()?;
    Ok(tally)
}
