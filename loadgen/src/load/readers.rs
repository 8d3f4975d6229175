//! Readers of the public client library, on a thread of their own.
//!
//! Each reader follows one log, visits every record, and checks that the offsets are contiguous.
//! With readers, a record's time is the time when it was due. So the latency from append to read
//! starts where the append's own latency starts. It is sampled once for each due time that a reader
//! sees. After the load the readers get some time to reach the end of their logs.
//! `readers/command.rs` runs them without a load.

pub mod command;

use std::cell::{Cell, RefCell};
use std::fmt::Write as _;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use clap::ValueEnum;
use hdrhistogram::Histogram;
use millrace_client::RecordBatch;
use millrace_client::driver::tokio::Reader;
use millrace_client::driver::{ClientError as Error, ReaderConfig};
use millrace_wire::types::LogId;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::task::{LocalSet, spawn_local, yield_now};
use tokio::time::sleep;

use crate::Failure;
use crate::measure::progress::Progress;
use crate::measure::stats::Latency;
use crate::measure::stats::histogram;
use crate::net::credentials;
use crate::net::nodes;
use crate::output::grouped;
use crate::signals::INTERRUPTED;

/// Between two looks while waiting for the start or for the readers.
const POLL: Duration = Duration::from_millis(1);
/// Records that a reader visits before it lets the other readers and the sockets run.
const TURN_RECORDS: u64 = 4096;

/// Where readers begin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum ReadFrom {
    /// At the end of the log: only new records
    #[default]
    End,
    /// At the oldest record of the log
    Start,
}

/// What to read.
#[derive(Clone, Debug)]
pub struct ReadPlan {
    /// The stream.
    pub stream: String,
    /// Whether one reader reads all logs, from their start.
    pub is_all: bool,
    /// Each log with the addresses to connect to.
    pub logs: Vec<(LogId, Vec<String>)>,
    /// Readers of each log.
    pub each: u32,
    /// Where they begin.
    pub from: ReadFrom,
    /// Whether they read at the first address that answers instead of the leader.
    pub at_seed: bool,
    /// Before measuring.
    pub warmup: Duration,
    /// Without a load: readers stop at the end of their log, or after this time.
    pub stops_after: Option<Duration>,
}

/// What the readers got. Counts and rates are sums over all readers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReadReport {
    /// Readers of all logs.
    pub readers: u64,
    /// Records read, the warm-up and the time after the load included.
    pub records: u64,
    /// From the end of the warm-up to the end of the load.
    pub seconds: f64,
    /// Records read a second in that time; none if the load ended in the warm-up.
    pub records_per_s: Option<f64>,
    /// Value bytes / 10^6 a second.
    pub mb_per_s: Option<f64>,
    /// Records that the readers lacked when the load ended.
    pub behind_records: u64,
    /// Records that they still lacked after the time to catch up.
    pub unread_records: u64,
    /// From a record's due time to its reader; none if no measured record was read.
    pub latency_us: Option<Latency>,
    /// Bytes that the nodes read from their disks in the measured time, if that was measured.
    pub disk_read_bytes: Option<u64>,
    /// The first failure of a reader.
    pub failure: Option<String>,
}

impl ReadReport {
    /// The lines for people.
    pub fn text(&self) -> String {
        let mut out = format!("read        {} readers", self.readers);
        if let (Some(records), Some(mb)) = (self.records_per_s, self.mb_per_s) {
            let records = grouped(records.round() as u64);
            let _ = write!(out, "  {records} records/s  {mb:.2} MB/s");
        }
        let [all, behind, unread] =
            [self.records, self.behind_records, self.unread_records].map(grouped);
        let _ = writeln!(
            out,
            "\nread        {all} records, {behind} behind at the end, {unread} never read"
        );
        if let Some(latency) = self.latency_us {
            let [p50, p99] = [latency.p50, latency.p99].map(|us| us as f64 / 1000.0);
            let _ = writeln!(
                out,
                "read        p50 {p50:.3} ms  p99 {p99:.3} ms  (from append to read)"
            );
        }
        let disk = self
            .disk_read_bytes
            .map(|bytes| format!("{:.1} MB", bytes as f64 / 1e6));
        let disk = disk.unwrap_or_else(|| "not measured".to_owned());
        let _ = writeln!(out, "read        from the nodes' disks: {disk}");
        out
    }
}

/// Readers at work. They begin to read when the load begins.
pub struct Readers {
    load_ended: Cell<Option<oneshot::Sender<()>>>,
    settle: oneshot::Sender<Duration>,
    thread: JoinHandle<Option<ReadReport>>,
}

impl Readers {
    /// Returns once every reader is connected.
    pub fn start(plan: ReadPlan, progress: Arc<Progress>) -> Result<Readers, Failure> {
        nodes::raise_open_files();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime.map_err(Failure::failed)?;
        let (connected, has_connected) = mpsc::channel();
        let (load_ended, load_ends) = oneshot::channel();
        let (settle, settles) = oneshot::channel();
        let work = async move || {
            let readers = connect(&plan).await;
            // The receiver waits for this message.
            let _ = connected.send(readers.as_ref().err().cloned());
            supervise(&plan, readers.ok()?, &progress, load_ends, settles).await
        };
        let thread = thread::Builder::new().name("readers".to_owned());
        let thread = thread.spawn(move || LocalSet::new().block_on(&runtime, work()));
        let thread = thread.map_err(Failure::failed)?;
        if let Some(failure) = has_connected.recv().map_err(Failure::failed)? {
            return Err(Failure::Failed(failure));
        }
        Ok(Readers {
            load_ended: Cell::new(Some(load_ended)),
            settle,
            thread,
        })
    }

    /// The load has ended, and with it the measured time.
    pub fn end_measuring(&self) {
        // Dropping the sender is the signal.
        self.load_ended.take();
    }

    /// Gives the readers `settle` to reach the end of their logs, and stops them.
    pub fn finish(self, settle: Duration) -> ReadReport {
        self.end_measuring();
        // The send fails only after a panic, which the join reports.
        let _ = self.settle.send(settle);
        self.thread
            .join()
            .ok()
            .flatten()
            .unwrap_or_else(|| ReadReport {
                failure: Some("the readers failed: see the panic above".to_owned()),
                ..ReadReport::default()
            })
    }
}

impl ReadPlan {
    fn config(&self, log: LogId) -> ReaderConfig {
        self.completed(ReaderConfig::new(log.shard.0).origin(log.origin.0))
    }

    fn completed(&self, config: ReaderConfig) -> ReaderConfig {
        let config = config
            .stream(&self.stream)
            .credentials(credentials::current());
        if self.at_seed {
            config.at_seed()
        } else {
            config
        }
    }

    /// The first offset and the end of each log. A node names both when it refuses an offset.
    async fn ranges(&self) -> Result<Vec<[u64; 2]>, String> {
        let mut ranges = Vec::new();
        for (log, seeds) in &self.logs {
            let config = self.config(*log).from_offset(u64::MAX);
            let read = async {
                Reader::connect(seeds.clone(), &config)
                    .await?
                    .next_batch()
                    .await
            };
            match read.await {
                Err(Error::Failed(millrace_client::Failure::OutOfRange { start, end, .. })) => {
                    ranges.push([start, end]);
                }
                Err(error) => return Err(format!("cannot find the end of log {log}: {error}")),
                Ok(_) => return Err(format!("log {log}: a read past its end was not refused")),
            }
        }
        Ok(ranges)
    }
}

/// The readers, log by log, and the first offset of each in each of its logs.
type Connected = (Vec<Reader>, Vec<u64>);

async fn connect(plan: &ReadPlan) -> Result<Connected, String> {
    if plan.is_all {
        let firsts = plan
            .ranges()
            .await?
            .iter()
            .map(|[start, _]| *start)
            .collect();
        let reader = Reader::connect(&plan.logs[0].1, &plan.completed(ReaderConfig::all())).await;
        return Ok((vec![reader.map_err(|error| error.to_string())?], firsts));
    }
    let mut readers = Vec::new();
    for ((log, seeds), [start, end]) in plan.logs.iter().zip(plan.ranges().await?) {
        let first = if plan.from == ReadFrom::End {
            end
        } else {
            start
        };
        let mut config = plan.config(*log).from_offset(first);
        if plan.stops_after.is_none() {
            config = config.follow();
        }
        for _ in 0..plan.each {
            let reader = Reader::connect(seeds.clone(), &config).await;
            let failed = |error| format!("a reader of log {log} cannot connect: {error}");
            readers.push((reader.map_err(failed)?, first));
        }
    }
    Ok(readers.into_iter().unzip())
}

/// What all readers have seen. Times are microseconds since the start of the load.
struct Tally {
    start: Instant,
    start_us: u64,
    from_us: u64,
    /// The next offset of each reader.
    positions: Vec<u64>,
    records: u64,
    /// Records and value bytes read after the warm-up.
    measured: [u64; 2],
    latency_us: Histogram<u64>,
    /// Readers that have not ended, and when the last one ended.
    running: usize,
    ended_us: u64,
    failure: Option<String>,
}

impl Tally {
    fn now_us(&self) -> u64 {
        self.start.elapsed().as_micros() as u64
    }

    /// Enters a batch of a reader; returns its number of records.
    fn enter(&mut self, reader: usize, batch: &RecordBatch) -> Result<u64, String> {
        let now_us = self.now_us();
        let first = self.positions[reader];
        let (mut next, mut bytes, mut last_time) = (first, 0, 0);
        for (offset, record) in batch.records() {
            if offset.0 != next {
                return Err(format!("got offset {offset} instead of {next}"));
            }
            next += 1;
            bytes += record.value.len() as u64;
            if record.timestamp != last_time {
                last_time = record.timestamp;
                // The time of an older run's record is before the start.
                let due_us = record.timestamp.checked_sub(self.start_us);
                if let Some(due_us) = due_us.filter(|due_us| *due_us >= self.from_us) {
                    self.latency_us
                        .saturating_record(now_us.saturating_sub(due_us));
                }
            }
        }
        self.positions[reader] = next;
        self.records += next - first;
        if now_us >= self.from_us {
            self.measured[0] += next - first;
            self.measured[1] += bytes;
        }
        Ok(next - first)
    }
}

/// A reader of all logs has no `index`.
async fn follow(
    mut reader: Reader,
    index: Option<usize>,
    tally: &RefCell<Tally>,
) -> Result<(), String> {
    let mut in_turn = 0;
    while let Some(batch) = reader
        .next_batch()
        .await
        .map_err(|error| error.to_string())?
    {
        in_turn += tally
            .borrow_mut()
            .enter(index.unwrap_or(batch.shard.0.into()), &batch)?;
        if in_turn >= TURN_RECORDS {
            in_turn = 0;
            yield_now().await;
        }
    }
    Ok(())
}

/// Waits until `holds`, a failure, a signal or the time limit.
async fn wait(tally: &RefCell<Tally>, limit: Duration, holds: impl Fn(&Tally) -> bool) {
    let until = Instant::now() + limit;
    let is_over = |tally: &Tally| holds(tally) || tally.failure.is_some();
    while !is_over(&tally.borrow())
        && Instant::now() < until
        && !INTERRUPTED.load(Ordering::Relaxed)
    {
        sleep(POLL).await;
    }
}

/// Runs the readers; none if the load never began.
async fn supervise(
    plan: &ReadPlan,
    (readers, positions): Connected,
    progress: &Progress,
    mut load_ends: oneshot::Receiver<()>,
    settles: oneshot::Receiver<Duration>,
) -> Option<ReadReport> {
    while progress.began().is_none()
        && load_ends.try_recv() == Err(oneshot::error::TryRecvError::Empty)
    {
        sleep(POLL).await;
    }
    let (start, start_us) = progress.began()?;
    let tally = Rc::new(RefCell::new(Tally {
        start,
        start_us,
        from_us: plan.warmup.as_micros() as u64,
        positions,
        records: 0,
        measured: [0; 2],
        latency_us: histogram(),
        running: readers.len(),
        ended_us: 0,
        failure: None,
    }));
    let mut tasks = Vec::new();
    for (index, reader) in readers.into_iter().enumerate() {
        let (tally, log) = (tally.clone(), plan.logs[index / plan.each as usize].0);
        let index = (!plan.is_all).then_some(index);
        tasks.push(spawn_local(async move {
            let result = follow(reader, index, &tally).await;
            let mut tally = tally.borrow_mut();
            tally.running -= 1;
            tally.ended_us = tally.now_us();
            if let Err(error) = result {
                let text = format!("a reader of log {log} failed: {error}");
                tally.failure.get_or_insert(text);
            }
        }));
    }
    if let Some(limit) = plan.stops_after {
        wait(&tally, limit, |tally| tally.running == 0).await;
        tasks.iter().for_each(|task| task.abort());
    } else if !load_ends.is_terminated() {
        // The sender is dropped, so this is always an error.
        let _ = load_ends.await;
    }
    Some(conclude(plan, &tally, settles).await)
}

/// Ends the measured time, and lets the readers catch up.
async fn conclude(
    plan: &ReadPlan,
    tally: &RefCell<Tally>,
    settles: oneshot::Receiver<Duration>,
) -> ReadReport {
    let (positions, [records, bytes], seconds) = {
        let tally = tally.borrow();
        let end_us = if tally.running == 0 {
            tally.ended_us
        } else {
            tally.now_us()
        };
        let seconds = end_us.saturating_sub(tally.from_us) as f64 / 1e6;
        (tally.positions.clone(), tally.measured, seconds)
    };
    let ranges = plan.ranges().await.unwrap_or_else(|failure| {
        tally.borrow_mut().failure.get_or_insert(failure);
        Vec::new()
    });
    let behind = |positions: &[u64]| -> u64 {
        let logs = positions.chunks(plan.each as usize).zip(&ranges);
        logs.flat_map(|(readers, [_, end])| readers.iter().map(|next| end.saturating_sub(*next)))
            .sum()
    };
    let settle = settles.await.unwrap_or_default();
    wait(tally, settle, |tally| behind(&tally.positions) == 0).await;
    let tally = tally.borrow();
    let per_s = |count: u64| (seconds > 0.0).then(|| count as f64 / seconds);
    ReadReport {
        readers: if plan.is_all {
            1
        } else {
            positions.len() as u64
        },
        records: tally.records,
        seconds,
        records_per_s: per_s(records).map(|rate| (rate * 10.0).round() / 10.0),
        mb_per_s: per_s(bytes).map(|rate| (rate / 1e4).round() / 100.0),
        behind_records: behind(&positions),
        unread_records: behind(&tally.positions),
        latency_us: (!tally.latency_us.is_empty()).then(|| Latency::from(&tally.latency_us)),
        disk_read_bytes: None,
        failure: tally.failure.clone(),
    }
}
