//! `loadgen run`: from flags to a ledger and a report.
//!
//! It checks the flags against the cluster's metadata and runs the load (`driver/mod.rs`). Then it
//! collects each node's status, waits for the followers to catch up, and writes the ledger durably.
//! Without a ledger and a stream, the load goes to a stream of `scratch.rs`. `limit.rs` judges the
//! result, and `report.rs` prints it.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use clap::builder::ArgPredicate;
use clap::{Args, ValueEnum};
use millrace_client::codec::Codec;
use millrace_wire::body::MetadataOk;
use millrace_wire::limits::{
    BATCH_HEADER, CLIENT_IN_FLIGHT, HANDOVER_MS, MAX_BUFFER_BYTES, MAX_SHARDS,
};
use millrace_wire::record;
use millrace_wire::types::{Level, LogId, OriginId, ShardId, whole};
use rustix::fs::{Access, access};
use rustix::io::Errno;

use crate::Failure;
use crate::load::driver::library::{self, Library};
use crate::load::driver::{self, Plan};
use crate::load::limit::Limit;
use crate::load::readers::{ReadFrom, ReadPlan, Readers};
use crate::load::report::{NodeReport, Report, SECONDS_LEAST};
use crate::load::schedule::Rate;
use crate::load::scratch::Scratch;
use crate::load::stream;
use crate::measure::progress::Progress;
use crate::measure::usage::{Observer, Subject};
use crate::measure::window::Meter;
use crate::net::exchange;
use crate::net::nodes::{self, Lag, LinkReport, NodeStatus, Process};
use crate::output::{note, print};
use crate::records::keys::{KEY_BYTES, KEYS_MAX, KeyChoice, Keys};
use crate::records::ledger::{Entry, Ledger};
use crate::records::payload::Payload;
use crate::signals::{INTERRUPTED, catch_hangup, catch_signals};

/// Most connections of the generator's own sender.
const CONNECTIONS_MAX: u32 = 4096;
/// Most library producers. Each takes a socket and a read buffer for every node that it uses.
const PRODUCERS_MAX: u32 = 20_000;
/// Most unanswered records of one library producer: more than its own buffer holds.
const UNANSWERED_MAX: usize = 1 << 22;

/// A log that lost its preferred leader repeatedly waits longer, but a run does not.
const HANDOVER_PATIENCE: Duration = Duration::from_millis(2 * HANDOVER_MS);

/// The heading of the flags that only experiments and proofs need.
const LAB: &str = "For the lab";

/// Flags of `run`.
#[derive(Args, Clone, Debug)]
pub struct RunArgs {
    /// Base addresses of nodes, host:port, separated by commas. Set: any node. Mesh: every node
    /// that should take load [default: the node of millrace.toml, else of /etc/millrace/node.toml]
    #[arg(long, alias = "node", required = true, value_delimiter = ',')]
    #[arg(env = "MILLRACE_NODES", hide_env_values = true)]
    pub nodes: Vec<String>,
    /// Seconds to measure
    #[arg(long, default_value_t = 20.0)]
    pub seconds: f64,
    /// Seconds of load before measuring
    #[arg(long, default_value_t = 5.0)]
    pub warmup: f64,
    /// Seconds to wait for the readers, and then for the followers, to catch up after the load
    #[arg(long, default_value_t = 60, value_parser = whole(0_u64, 3600))]
    pub settle: u64,
    /// When an append is acknowledged: local, leader or quorum [default: quorum in a set, leader in
    /// a mesh]
    #[arg(long)]
    pub level: Option<String>,
    /// Bytes of a record's value: at least 96 for json, 16 for other payloads
    #[arg(long, default_value_t = 100, value_parser = whole(0, MAX_BUFFER_BYTES))]
    pub record_bytes: usize,
    /// Records in a batch. With --library: records that are sent together and give one latency;
    /// the library forms its own batches
    #[arg(long, default_value_t = 100, value_parser = whole(0, u32::MAX))]
    pub batch_records: u32,
    /// What the values look like
    #[arg(long, value_enum, default_value_t)]
    pub payload: Payload,
    /// How the generator compresses batches; nodes never do
    #[arg(long, value_enum, default_value_t)]
    pub codec: CodecName,
    /// Give every record one of this many keys, on the shard crc32(key) % shards [default: no keys]
    #[arg(long, value_parser = whole(0, u32::MAX))]
    pub key_count: Option<u32>,
    /// Which of its shard's keys a record gets
    #[arg(long, value_enum, default_value_t)]
    pub key_choice: KeyChoice,
    /// Give each batch a random record time of the last day instead of the current time
    #[arg(long)]
    pub random_times: bool,
    /// Connections, spread over the logs [default: 16, or the number of logs if it is larger].
    /// With --library: producers, at most 20,000 [default: 16]
    #[arg(long, value_parser = whole(0, u32::MAX))]
    pub connections: Option<u32>,
    /// Maximum batches in flight per connection. A library producer has at most this times
    /// --batch-records records unanswered
    #[arg(long, default_value_t = 8, value_parser = whole(0, usize::MAX))]
    pub in_flight: usize,
    /// Records a second over all connections (open loop), or max (closed loop)
    #[arg(long, default_value = "max")]
    pub rate: Rate,
    /// Load this stream, which must exist and keeps the records. It implies --library [default: a
    /// scratch stream; with --ledger, the stream `default`]
    #[arg(long, conflicts_with_all = ["turns", "max_bytes", "acks"])]
    pub stream: Option<String>,
    /// Shards of the scratch stream [default: one for each core of the cluster, if they fit]
    #[arg(long, value_parser = whole(1, MAX_SHARDS as u16))]
    #[arg(conflicts_with_all = ["stream", "ledger"])]
    pub scratch_shards: Option<u16>,
    /// Shards to write to, separated by commas [default: all]
    #[arg(long, value_delimiter = ',', value_parser = whole(0, u16::MAX))]
    pub shards: Vec<u16>,
    /// Append timeout, milliseconds; after it the node reports the outcome as unknown [default:
    /// 10000, or the library's own]
    #[arg(long, value_parser = whole(0, u32::MAX))]
    pub timeout_ms: Option<u32>,
    /// Send through the client library with its default settings, one record a call. Without
    /// --key-count and --shards the library chooses the shards
    #[arg(long, conflicts_with_all = ["turns", "max_bytes", "acks"])]
    #[arg(default_value_if("stream", ArgPredicate::IsPresent, "true"))]
    pub library: bool,
    /// With --library: send --batch-records records in one call, instead of one call for each. A
    /// scratch stream gets --library --bulk unless you pass --library alone
    #[arg(long)]
    pub bulk: bool,
    /// With --library: how long a batch that is not full waits for more records, milliseconds
    /// [default: until the last batches to its leader are answered]
    #[arg(long, value_parser = whole(0_u32, 1000))]
    pub linger_ms: Option<u32>,
    /// With --library: the most bytes in a batch [default: the cluster's limit]
    #[arg(long, value_parser = whole(1024, MAX_BUFFER_BYTES))]
    pub max_batch_bytes: Option<usize>,
    /// With --library: the most batches that a producer has in flight [default: 32]
    #[arg(long, value_parser = whole(1, MAX_SHARDS))]
    pub max_in_flight: Option<usize>,
    /// Library readers for each log that is written, on a thread of their own
    #[arg(long, value_parser = whole(1_u32, 1000), conflicts_with_all = ["turns", "random_times"])]
    pub readers: Option<u32>,
    /// Where the readers begin
    #[arg(long, value_enum, default_value_t, requires = "readers")]
    pub read_from: ReadFrom,
    /// Where to write the outcome of every batch, for `verify`. The records then stay in the stream
    #[arg(long, help_heading = LAB)]
    pub ledger: Option<PathBuf>,
    /// Where to write the report
    #[arg(long)]
    pub json: Option<PathBuf>,
    /// Compare this run with the report that an earlier one wrote with --json
    #[arg(long, value_name = "FILE")]
    pub compare: Option<PathBuf>,
    /// Where to write progress ten times a second: the time (milliseconds since 1970) and the acked
    /// records of each log, by origin and shard
    #[arg(long, requires = "ledger", help_heading = LAB)]
    pub acks: Option<PathBuf>,
    /// Seed of the payloads' texts
    #[arg(long, default_value_t = 1, value_parser = whole(0, u64::MAX), help_heading = LAB)]
    pub seed: u64,
    /// A directory on the nodes' disk: stop the load before that disk is full
    #[arg(long, help_heading = LAB)]
    pub disk: Option<PathBuf>,
    /// Stop the load once it has sent this many bytes of batches, warm-up included
    #[arg(long, value_parser = whole(1, u64::MAX), requires = "ledger", help_heading = LAB)]
    pub max_bytes: Option<u64>,
    /// CPU to pin the executor to
    #[arg(long, value_parser = whole(0, usize::MAX))]
    pub cpu: Option<usize>,
    /// Processes of the nodes, id=pid separated by commas, for CPU time, memory and bytes written
    #[arg(long, value_delimiter = ',', value_parser = parse_pid, help_heading = LAB)]
    pub pids: Vec<(u64, u32)>,
    /// Also report what the nodes and the machine use in the measured time alone
    #[arg(long, requires = "pids", help_heading = LAB)]
    pub window: bool,
    /// Take turns of 30 ms with another closed loop that names the same folder. The time of the
    /// window is then only that of this load's turns
    #[arg(long, requires_all = ["window", "ledger"], value_name = "FOLDER", help_heading = LAB)]
    pub turns: Option<PathBuf>,
}

impl RunArgs {
    fn stream(&self) -> &str {
        self.stream
            .as_deref()
            .unwrap_or(millrace_wire::streams::DEFAULT)
    }
}

/// A codec by its name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum CodecName {
    /// No compression
    #[default]
    None,
    /// zstd; a batch that does not shrink is sent uncompressed
    Zstd,
    /// zstd at a faster setting, and only while batches shrink enough
    Auto,
}

impl CodecName {
    fn codec(self) -> Codec {
        match self {
            CodecName::None => Codec::None,
            CodecName::Zstd => Codec::Zstd,
            CodecName::Auto => Codec::Auto,
        }
    }

    fn name(self) -> &'static str {
        match self {
            CodecName::None => "none",
            CodecName::Zstd => "zstd",
            CodecName::Auto => "auto",
        }
    }
}

pub(crate) fn parse_pid(text: &str) -> Result<(u64, u32), String> {
    let pair = text.split_once('=');
    let pair = pair.and_then(|(id, pid)| Some((id.parse().ok()?, pid.parse().ok()?)));
    pair.ok_or_else(|| "not id=pid".to_owned())
}

/// Runs the load; returns whether there is a rate, so whether it got as far as it was to measure.
pub fn run(args: &RunArgs) -> Result<bool, Failure> {
    args.json.as_deref().map_or(Ok(()), check_report_path)?;
    let earlier = args.compare.as_deref().map(earlier_report).transpose()?;
    check_status_right(&args.nodes)?;
    if args.ledger.is_none() && args.stream.is_none() {
        return run_on_scratch(args, earlier.as_ref());
    }
    let of_library = [
        ("--linger-ms", args.linger_ms.is_some()),
        ("--max-batch-bytes", args.max_batch_bytes.is_some()),
        ("--max-in-flight", args.max_in_flight.is_some()),
        ("--bulk", args.bulk),
    ];
    if let Some((flag, _)) = of_library.iter().find(|it| it.1 && !args.library) {
        let text = format!("{flag}: only the client library has this; add --library");
        return Err(Failure::BadInput(text));
    }
    conclude(args, measure(args, new_run())?, earlier.as_ref())
}

/// Reads the report of `--compare`.
fn earlier_report(path: &Path) -> Result<Report, Failure> {
    Report::read(path).map_err(|error| {
        let fix = "name a file that `run --json` wrote";
        Failure::BadInput(format!("--compare {}: {error}; fix: {fix}", path.display()))
    })
}

/// A report needs the status of the nodes.
pub(super) fn check_status_right(nodes: &[String]) -> Result<(), Failure> {
    match exchange::status(&nodes[0]) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            Err(Failure::failed(error))
        }
        _ => Ok(()),
    }
}

/// Refuses a place for the report before the load. It leaves an earlier report as it is.
fn check_report_path(path: &Path) -> Result<(), Failure> {
    let folder = path.parent().filter(|it| *it != Path::new(""));
    let written = if path.exists() {
        path
    } else {
        folder.unwrap_or(Path::new("."))
    };
    let allowed = match path.is_dir() {
        true => Err(Errno::ISDIR),
        false => access(written, Access::WRITE_OK),
    };
    allowed.map_err(|error| {
        let fix = "name a file in a folder that you can write";
        Failure::BadInput(format!("--json {}: {error}; fix: {fix}", path.display()))
    })
}

/// Runs the load on a stream that is deleted afterwards, however the load ends.
fn run_on_scratch(args: &RunArgs, earlier: Option<&Report>) -> Result<bool, Failure> {
    let mut args = RunArgs {
        library: true,
        bulk: args.bulk || !args.library,
        ..args.clone()
    };
    let run = new_run();
    let scratch = create_scratch(&args, run, Duration::ZERO)?;
    args.stream = Some(scratch.name.clone());
    let report = measure(&args, run);
    let deleted = scratch.delete();
    match &deleted {
        Ok(()) => note("deleted the scratch stream"),
        Err(failure) => note(failure),
    }
    let has_rate = conclude(&args, report?, earlier)?;
    Ok(has_rate && deleted.is_ok())
}

/// Checks the flags, and creates a stream for their load and for `further` time.
pub(super) fn create_scratch(
    args: &RunArgs,
    run: u32,
    further: Duration,
) -> Result<Scratch, Failure> {
    let cluster = stream::metadata(&args.nodes, args.stream())?;
    // Only these two flags cannot be checked before the stream exists.
    let for_any_stream = RunArgs {
        shards: Vec::new(),
        key_count: None,
        ..args.clone()
    };
    plan(&for_any_stream, &cluster, 0)?;
    let statuses = statuses(&addresses(&cluster));
    if statuses.iter().any(NodeStatus::owes_handover) {
        note("waiting until the nodes have shared the leaders evenly");
        if !nodes::wait_for_preferred_leaders(&addresses(&cluster), HANDOVER_PATIENCE) {
            note("they have not, so the load may be uneven");
        }
    }
    let statuses = Vec::from_iter(statuses.into_iter().map(|it| it.0));
    // The run waits for the readers, and then for the followers.
    let lasts = Duration::from_secs_f64(args.warmup + args.seconds) + 2 * settle_time(args);
    catch_signals();
    catch_hangup();
    Scratch::create(
        &args.nodes,
        &statuses,
        args.scratch_shards,
        run,
        lasts + further,
    )
}

/// Runs the load, and writes the ledger.
pub(super) fn measure(args: &RunArgs, run: u32) -> Result<Report, Failure> {
    let metadata = stream::metadata(&args.nodes, args.stream())?;
    let plan = plan(args, &metadata, run)?;
    // Before the load: a place that cannot be written is a bad flag, not a lost run.
    for path in args.ledger.iter().chain(&args.acks) {
        std::fs::File::create(path)
            .map_err(|error| Failure::BadInput(format!("{}: {error}", path.display())))?;
    }
    let before = processes(args)?;
    let addresses = addresses(&metadata);
    let earlier = statuses(&addresses);
    if args.payload == Payload::Constant {
        note("loadgen: --payload constant: figures of compression mean nothing with it");
    }
    catch_signals();
    let (mut report, mut entries) = load(args, &plan, &metadata, &addresses)?;
    report.lag_us = slowest(&statuses(&addresses), &earlier, args.stream());
    // Only a ledger is worth the wait for a node that is down: `verify` compares all nodes.
    let is_down = |address: &String| exchange::status(address).is_err();
    let waits = args.ledger.is_some() || !addresses.iter().any(is_down);
    report.settled = waits && settle(args, &addresses);
    let later = statuses(&addresses);
    report.nodes = node_reports(args, &later, &before, &earlier);
    if args.turns.is_none() {
        let ids = Vec::from_iter(metadata.nodes.iter().map(|it| it.node.0));
        report.limit = Some(Limit::of(&report, &ids));
    }
    report.silent_nodes = silent_nodes(&metadata, &later);
    if let Some(path) = &args.ledger {
        stream::to_stored(&args.nodes, &later, args.stream(), &mut entries)?;
        write_ledger(path, args, &plan, &metadata, entries)?;
    }
    Ok(report)
}

fn write_ledger(
    path: &Path,
    args: &RunArgs,
    plan: &Plan,
    metadata: &MetadataOk,
    entries: Vec<Entry>,
) -> Result<(), Failure> {
    let ledger = Ledger {
        run: plan.run,
        shards: metadata.leaders.len() as u32,
        record_bytes: plan.record_bytes as u32,
        payload: plan.payload,
        key_count: args.key_count.unwrap_or(0),
        by_record: args.library,
        entries,
    };
    ledger.write(path).map_err(|error| Failure::at(path, error))
}

/// Writes and prints the report. Returns whether it has a rate.
fn conclude(args: &RunArgs, report: Report, earlier: Option<&Report>) -> Result<bool, Failure> {
    let write = |path| report.write(path).map_err(|error| Failure::at(path, error));
    let written = args.json.as_deref().map(write);
    let mut out = report.table();
    if !report.settled && report.silent_nodes.is_empty() && !INTERRUPTED.load(Ordering::Relaxed) {
        let seconds = args.settle;
        out.push_str(&format!(
            "behind      a follower lacked records after {seconds} s\n"
        ));
    }
    out.extend(earlier.map(|it| report.comparison(it)));
    print(&out)?;
    written.transpose()?;
    if let Some(failure) = report.read.and_then(|read| read.failure) {
        return Err(Failure::Failed(failure));
    }
    Ok(report.records_per_s.is_some())
}

fn addresses(metadata: &MetadataOk) -> Vec<String> {
    metadata.nodes.iter().map(|it| it.address.clone()).collect()
}

/// Waits until the followers have caught up, or a signal arrives. Returns whether they have.
fn settle(args: &RunArgs, addresses: &[String]) -> bool {
    let (began, mut is_noted) = (Instant::now(), false);
    loop {
        let left = settle_time(args).saturating_sub(began.elapsed());
        let is_equal = nodes::wait_until_equal(addresses, left.min(Duration::from_secs(1)));
        if is_equal || left.is_zero() {
            return is_equal;
        }
        if !is_noted {
            note(format_args!(
                "waiting up to {} s for all nodes to catch up",
                args.settle
            ));
            is_noted = true;
        }
    }
}

/// Runs the senders, the readers and the meter. Returns their part of the report, and the ledger's
/// entries.
fn load(
    args: &RunArgs,
    plan: &Plan,
    metadata: &MetadataOk,
    addresses: &[String],
) -> Result<(Report, Vec<Entry>), Failure> {
    let progress: Arc<Progress> = Arc::default();
    let read = |each| {
        let plan = ReadPlan {
            stream: args.stream().to_owned(),
            is_all: false,
            logs: plan.logs.iter().copied().zip(plan.nodes.clone()).collect(),
            each,
            from: args.read_from,
            at_seed: false,
            warmup: plan.warmup,
            stops_after: None,
        };
        Readers::start(plan, Arc::clone(&progress))
    };
    let readers = args.readers.map(read).transpose()?;
    let pids = args.pids.iter().map(|(_, pid)| *pid).collect();
    let start = || {
        Meter::start(
            plan.warmup,
            plan.seconds,
            Arc::clone(&progress),
            pids,
            addresses.to_vec(),
        )
    };
    let meter = args.window.then(start);
    let subject = Subject {
        nodes: addresses.to_vec(),
        stream: args.stream().to_owned(),
        is_quorum: plan.level == Level::Quorum,
        warmup: plan.warmup,
        seconds: plan.seconds,
    };
    // A load that takes turns is idle for half of the time, so its usage would mislead.
    let observe = || Observer::start(subject, Arc::clone(&progress));
    let observer = args.turns.is_none().then(observe);
    let outcome = if args.library {
        let library = Library {
            stream: args.stream().to_owned(),
            is_bulk: args.bulk,
            linger: args.linger_ms.map(|ms| Duration::from_millis(ms.into())),
            max_batch_bytes: args.max_batch_bytes,
            max_in_flight: args.max_in_flight,
            names_shards: !args.shards.is_empty(),
            timeout: args.timeout_ms.map(|ms| Duration::from_millis(ms.into())),
            metadata: metadata.clone(),
        };
        library::drive(plan.clone(), library, Arc::clone(&progress))
    } else {
        driver::drive(plan.clone(), Arc::clone(&progress))
    };
    let outcome = outcome.map_err(Failure::failed)?;
    let mut report = describe(args, plan);
    readers.iter().for_each(Readers::end_measuring);
    report.window = meter.and_then(Meter::finish);
    report.usage = observer.and_then(Observer::finish);
    report.read = readers.map(|readers| readers.finish(settle_time(args)));
    if let Some(read) = &mut report.read {
        read.disk_read_bytes = report.window.map(|window| window.read_bytes);
    }
    report.began_us = progress.began().map(|(_, wall_us)| wall_us);
    report.timeline = outcome.timeline;
    report.count(&outcome.stats, &plan.logs);
    Ok((report, outcome.entries))
}

fn settle_time(args: &RunArgs) -> Duration {
    let interrupted = INTERRUPTED.load(Ordering::Relaxed);
    Duration::from_secs(if interrupted { 0 } else { args.settle })
}

/// Holds the flags against each other and against what the cluster says of itself.
fn plan(args: &RunArgs, metadata: &MetadataOk, run: u32) -> Result<Plan, Failure> {
    let bad = |text: String| Err(Failure::BadInput(text));
    let level = match &args.level {
        Some(name) => Level::from_name(name),
        None => Level::from_number(metadata.default_level),
    };
    let Some(level) = level else {
        let name = args.level.as_deref().unwrap_or("(of the node)");
        return bad(format!("--level {name}: name local, leader or quorum"));
    };
    let least = args.payload.min_bytes();
    if args.record_bytes < least {
        return bad(format!(
            "--record-bytes {}: a record needs {least} bytes of {} to identify itself; raise it",
            args.record_bytes, args.payload
        ));
    }
    sizes(args, metadata)?;
    times(args)?;
    let places = places(&args.nodes, &args.shards, metadata)?;
    let (logs, nodes): (Vec<LogId>, Vec<_>) = places.into_iter().unzip();
    let connections = connections(args, &logs)?;
    Ok(Plan {
        keys: keys(args, &logs, metadata)?,
        random_times: args.random_times,
        due_times: args.readers.is_some(),
        logs,
        nodes,
        payload: args.payload,
        codec: args.codec.codec(),
        connections,
        in_flight: args.in_flight,
        batch_records: args.batch_records,
        record_bytes: args.record_bytes,
        level,
        timeout_ms: args.timeout_ms.unwrap_or(10_000),
        rate: args.rate,
        warmup: Duration::from_secs_f64(args.warmup),
        seconds: Duration::from_secs_f64(args.seconds),
        seed: args.seed,
        run,
        has_ledger: args.ledger.is_some(),
        cpu: args.cpu,
        acks: args.acks.clone(),
        disk: args.disk.clone(),
        max_bytes: args.max_bytes,
        turns: args.turns.clone(),
    })
}

/// Checks the size of a batch and how much may be in flight.
fn sizes(args: &RunArgs, metadata: &MetadataOk) -> Result<(), Failure> {
    let bad = |text: String| Err(Failure::BadInput(text));
    let key = args.key_count.map_or(0, |_| KEY_BYTES);
    let record = record::HEADER + key + args.record_bytes;
    let largest = metadata.max_batch_bytes as usize;
    let (records, in_flight) = (args.batch_records as usize, args.in_flight);
    if args.library {
        if BATCH_HEADER + record > largest {
            return bad(format!(
                "--record-bytes {}: the record does not fit a batch of {largest} bytes; lower it",
                args.record_bytes
            ));
        }
        if !(1..=UNANSWERED_MAX).contains(&records.saturating_mul(in_flight)) {
            return bad(format!(
                "--in-flight {in_flight}, --batch-records {records}: their product must be 1 to \
                 {UNANSWERED_MAX}"
            ));
        }
        return Ok(());
    }
    let batch = BATCH_HEADER + records * record;
    if records == 0 || batch > largest {
        return bad(format!(
            "--batch-records {records}: a batch of 1 to {largest} bytes is needed, this makes \
             {batch}; change it or --record-bytes"
        ));
    }
    if in_flight == 0 || in_flight > CLIENT_IN_FLIGHT {
        return bad(format!("--in-flight {in_flight}: 1 to {CLIENT_IN_FLIGHT}"));
    }
    Ok(())
}

/// A connection writes to one log, and a library producer to all logs of one origin.
fn connections(args: &RunArgs, logs: &[LogId]) -> Result<u32, Failure> {
    let (least, what, most) = if args.library {
        let origins = logs.chunk_by(|a, b| a.origin == b.origin).count();
        (origins as u32, "origins", PRODUCERS_MAX)
    } else {
        (logs.len() as u32, "logs", CONNECTIONS_MAX)
    };
    let connections = args.connections.unwrap_or(least.max(16));
    if (least..=most).contains(&connections) {
        return Ok(connections);
    }
    let why = match least {
        1 => String::new(),
        _ => format!(", because each of the {least} {what} needs one"),
    };
    Err(Failure::BadInput(format!(
        "--connections {connections}: pass {least} to {most}{why}"
    )))
}

fn times(args: &RunArgs) -> Result<(), Failure> {
    if args.turns.is_some() && args.rate != Rate::Max {
        let text = "--turns: a timetable cannot pause; use --rate max";
        return Err(Failure::BadInput(text.to_owned()));
    }
    let valid = |seconds: f64| (0.0..1e6).contains(&seconds);
    if valid(args.warmup) && valid(args.seconds) && args.seconds >= SECONDS_LEAST {
        return Ok(());
    }
    Err(Failure::BadInput(format!(
        "--seconds {}, --warmup {}: both below 1,000,000 s, --seconds from {SECONDS_LEAST} s on",
        args.seconds, args.warmup
    )))
}

/// The keys of each log; none if none are asked for.
fn keys(args: &RunArgs, logs: &[LogId], metadata: &MetadataOk) -> Result<Vec<Keys>, Failure> {
    let Some(count) = args.key_count else {
        return Ok(Vec::new());
    };
    if count == 0 || count > KEYS_MAX {
        let text = format!("--key-count {count}: 1 to {KEYS_MAX}; leave it out for no keys");
        return Err(Failure::BadInput(text));
    }
    let all = metadata.leaders.len() as u32;
    let of = |LogId { shard, .. }: &LogId| {
        let keys = Keys::new(count, args.key_choice, *shard, all);
        let text = format!(
            "--key-count {count}: none of these keys belongs to shard {shard}; ask for more, or \
             name other --shards"
        );
        let some = !keys.is_empty();
        some.then_some(keys).ok_or(Failure::BadInput(text))
    };
    logs.iter().map(of).collect()
}

/// The logs to write to, each with the nodes that know its leader. In a set these are the shards.
/// In a mesh they are the logs of each listed node, because only a log's origin accepts appends.
pub(crate) fn places(
    listed: &[String],
    named: &[u16],
    metadata: &MetadataOk,
) -> Result<BTreeMap<LogId, Vec<String>>, Failure> {
    let mut nodes: BTreeMap<OriginId, Vec<String>> = BTreeMap::new();
    if metadata.origins.len() == 1 {
        nodes.insert(metadata.origin, listed.to_vec());
    } else {
        for address in listed {
            let alone = std::slice::from_ref(address);
            let answer = exchange::any_metadata(alone).map_err(|error| {
                let text = "every listed node of a mesh takes load; start this node or leave it \
                            out";
                Failure::Failed(format!("--nodes {address}: {error}; {text}"))
            })?;
            nodes
                .entry(answer.origin)
                .or_default()
                .push(address.clone());
        }
    }
    let shards = shards(named, metadata)?;
    let all = nodes.into_iter().flat_map(|(origin, nodes)| {
        let log = move |shard: &u16| LogId {
            origin,
            shard: ShardId(*shard),
        };
        let logs = shards.iter().map(log);
        logs.map(|log| (log, nodes.clone())).collect::<Vec<_>>()
    });
    Ok(all.collect())
}

/// The shards named, or all.
fn shards(named: &[u16], metadata: &MetadataOk) -> Result<Vec<u16>, Failure> {
    let all = metadata.leaders.len() as u16;
    let mut shards = named.to_vec();
    if shards.is_empty() {
        shards = (0..all).collect();
    }
    shards.sort_unstable();
    shards.dedup();
    match shards.iter().find(|shard| **shard >= all) {
        None => Ok(shards),
        Some(shard) => Err(Failure::BadInput(format!(
            "--shards {shard}: the stream has {all}, numbered from 0"
        ))),
    }
}

/// An id that no earlier run on this cluster had: from the clock and the process.
pub(super) fn new_run() -> u32 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&since.as_nanos().to_le_bytes());
    hasher.update(&std::process::id().to_le_bytes());
    hasher.finalize()
}

fn describe(args: &RunArgs, plan: &Plan) -> Report {
    Report {
        record_bytes: plan.record_bytes as u64,
        batch_records: u64::from(plan.batch_records),
        level: plan.level.name().to_owned(),
        rate: plan.rate.to_string(),
        payload: plan.payload,
        codec: args.codec.name().to_owned(),
        key_count: u64::from(args.key_count.unwrap_or(0)),
        key_choice: args
            .key_count
            .map_or("none", |_| match args.key_choice {
                KeyChoice::Uniform => "uniform",
                KeyChoice::Zipf => "zipf",
            })
            .to_owned(),
        library: args.library,
        bulk: args.bulk,
        warmup_s: args.warmup,
        asked_s: args.seconds,
        connections: u64::from(plan.connections),
        in_flight: plan.in_flight as u64,
        run: format!("{:08x}", plan.run),
        ..Report::default()
    }
}

fn processes(args: &RunArgs) -> Result<Vec<Process>, Failure> {
    let read = |(_, pid): &(u64, u32)| {
        Process::read(*pid).map_err(|error| Failure::BadInput(format!("--pids: {error}")))
    };
    args.pids.iter().map(read).collect()
}

/// The status of each node that answers.
fn statuses(addresses: &[String]) -> Vec<NodeStatus> {
    let ask = |address: &String| NodeStatus::ask(address).ok();
    addresses.iter().filter_map(ask).collect()
}

/// The nodes that have given no status. Prints why.
fn silent_nodes(metadata: &MetadataOk, statuses: &[NodeStatus]) -> Vec<u32> {
    let mut silent = Vec::new();
    for node in &metadata.nodes {
        if statuses.iter().all(|it| it.0.node != node.node.0) {
            silent.push(node.node.0);
            if let Err(error) = NodeStatus::ask(&node.address) {
                note(format_args!("no status of node {}: {error}", node.node));
            }
        }
    }
    silent
}

/// What each link of a node that leads sent since the load began, without those of free logs.
fn link_reports(status: &NodeStatus, earlier: Option<&NodeStatus>) -> Vec<LinkReport> {
    let earlier: Vec<LinkReport> = earlier.iter().flat_map(|status| status.links()).collect();
    let since = |link: LinkReport| {
        let same = |other: &&LinkReport| (other.shard, other.peer) == (link.shard, link.peer);
        let before = earlier
            .iter()
            .find(same)
            .map_or(0, |other| other.sent_bytes);
        LinkReport {
            // A node that was started again counts from 0.
            sent_bytes: link
                .sent_bytes
                .checked_sub(before)
                .unwrap_or(link.sent_bytes),
            ..link
        }
    };
    let is_of_stream = |link: &LinkReport| {
        let log = status.0.shard(link.shard as u16);
        log.is_some_and(|it| !it.is_light())
    };
    let links = status.links().into_iter().filter(is_of_stream);
    links.map(since).collect()
}

/// The lag of the stream's link with the highest p99, since the load began.
fn slowest(statuses: &[NodeStatus], earlier: &[NodeStatus], stream: &str) -> Lag {
    let links = statuses.iter().flat_map(|status| {
        let earlier = earlier.iter().find(|it| it.node() == status.node());
        status.lags(stream, earlier)
    });
    links.max_by_key(|lag| lag.p99).unwrap_or_default()
}

fn node_reports(
    args: &RunArgs,
    statuses: &[NodeStatus],
    before: &[Process],
    earlier: &[NodeStatus],
) -> Vec<NodeReport> {
    let report = |status: &NodeStatus| {
        let id = status.node();
        let index = args.pids.iter().position(|(of, _)| *of == id);
        // A node that was started again meanwhile has another process: then its bytes are its own.
        let processes =
            index.and_then(|index| Some((before[index], Process::read(args.pids[index].1).ok()?)));
        let cpu_s = |(was, is): (Process, Process)| is.cpu_s - was.cpu_s;
        let written =
            |(was, is): (Process, Process)| is.write_bytes.saturating_sub(was.write_bytes);
        NodeReport {
            id,
            cpu_s: processes.map(|both| (cpu_s(both) * 100.0).round() / 100.0),
            write_bytes: processes.map(written),
            rss_max: processes.map(|(_, is)| is.rss_max),
            records_encoded: status.0.counters.records_encoded,
            crc_failures: status.0.counters.crc_failures,
            links: link_reports(status, earlier.iter().find(|other| other.node() == id)),
        }
    };
    statuses.iter().map(report).collect()
}
