//! `millrace append`: appends each line of standard input as one record, in order and only once.
//!
//! A batch closes when it is full or no line arrives within the linger time. A shard's offsets
//! follow the order of the lines, without gaps: after the first failed or unknown line nothing more
//! is sent, and the remaining input counts as failed. A signal stops the reading and gives batches
//! in flight a moment to finish. The client library does the batching and retries; `lines.rs` reads
//! the input, and `lines/json.rs` parses it for `--format json`. `progress.rs` finds where a second
//! run goes on.

mod progress;

use super::credentials::credentials;
use super::lines::{Line, Lines, Next};
use super::nodes::Nodes;
use super::times::milliseconds;
use super::{Failure, MS_MOST};
use clap::{Args, ValueEnum};
use millrace::client::driver::blocking::{Pending, Producer};
use millrace::client::driver::{Ack, ClientError, Expect, ProducerConfig};
use millrace::client::json;
use millrace::client::{Codec, Failure as Refused, NewRecord, RecordRef, shard_of_key, text};
use millrace::limits::EPOCH_MAX;
use millrace::types::{Epoch, Level, ShardId, whole};
use millrace::wire::record::BATCH_MAX;
use millrace::wire::streams::DEFAULT;
use progress::{Place, Prefix, Progress};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread;
use std::time::{Duration, Instant};

/// How often the command asks its producers for the number of shards.
const COUNT_EVERY: Duration = Duration::from_millis(500);
/// Poll interval for outcomes while no input arrives.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How often a signal is looked for while nothing is in flight.
const IDLE: Duration = Duration::from_millis(50);
/// How long in-flight appends may take after a signal.
const GRACE: Duration = Duration::from_secs(2);
/// Exit code of an interrupted command, by shell convention.
pub(super) const INTERRUPTED_CODE: u8 = 130;
/// How long unsent lines are counted. The input may never end.
const REST: Duration = Duration::from_secs(1);

/// Arguments of `append`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    #[command(flatten)]
    nodes: Nodes,
    /// The stream; default: the stream that a line of JSON names, or else `default`.
    #[arg(long, value_name = "NAME", value_parser = super::stream::name)]
    stream: Option<String>,
    /// The shard of all records; default: the shard of a record's key, or 0 without a key.
    #[arg(long, value_parser = whole(0, u16::MAX))]
    shard: Option<u16>,
    /// Let the key choose the shard, even if a line of JSON names one. Use it to copy records into
    /// a stream with another number of shards.
    #[arg(long, conflicts_with = "shard")]
    by_key: bool,
    /// What a line holds.
    #[arg(long, value_enum, ignore_case = true, default_value_t = Format::Raw)]
    format: Format,
    /// Take the input as text in UTF-8, or in UTF-16 with a byte order mark, for example from
    /// Windows: store UTF-8 without byte order marks and carriage returns. Without it, every byte
    /// is kept.
    #[arg(long)]
    text: bool,
    /// The key of all records that have none of their own. Its hash selects the shard.
    #[arg(long, conflicts_with = "shard")]
    key: Option<String>,
    /// A label for all records; repeat the option for each label.
    #[arg(long = "label", value_name = "NAME=VALUE", value_parser = label)]
    labels: Vec<(String, String)>,
    /// Append all of the input as one batch, and only if its first record gets this offset.
    #[arg(long, value_name = "OFFSET", requires = "shard", value_parser = whole(0, u64::MAX))]
    #[arg(conflicts_with = "key")]
    if_offset: Option<u64>,
    /// With --if-offset: the epoch that the record before that offset must have.
    #[arg(long, value_name = "EPOCH", requires = "if_offset", value_parser = whole(0, EPOCH_MAX))]
    if_epoch: Option<u32>,
    /// Go on after a failed or interrupted run, which prints this value. Pass the same input and
    /// flags again: the lines that were appended are skipped.
    #[arg(long, value_name = "PLACE", conflicts_with = "if_offset")]
    resume: Option<Place>,
    /// When a batch is acknowledged: local, leader or quorum; default: the cluster's default.
    #[arg(long)]
    level: Option<String>,
    /// How long one batch may take, milliseconds.
    #[arg(long, default_value_t = 10_000, value_parser = milliseconds(1, u32::MAX.into()))]
    timeout_ms: u64,
    /// How batches are compressed.
    #[arg(long, value_enum, ignore_case = true, default_value_t = Stored::None)]
    codec: Stored,
    /// Maximum records in a batch.
    #[arg(long, default_value_t = 1000, value_parser = whole(1_u32, u32::MAX))]
    batch_records: u32,
    /// How long a batch waits for further lines, milliseconds.
    #[arg(long, default_value_t = 1, value_parser = milliseconds(0, MS_MOST))]
    linger_ms: u64,
    /// Maximum batches in flight; never more than 5 for one shard.
    #[arg(long, default_value_t = 8, value_parser = whole(1_u32, 64))]
    in_flight: u32,
}

impl Arguments {
    fn stream(&self) -> &str {
        self.stream.as_deref().unwrap_or(DEFAULT)
    }

    /// A line without what `--text` drops.
    fn cleaned<'a>(&self, line: &'a [u8]) -> Result<&'a [u8], &'static str> {
        if self.text {
            return text::clean_line(line);
        }
        Ok(line)
    }

    /// The record of an input line. A blank line of JSON has none.
    fn record(&self, line: &[u8]) -> Result<Option<NewRecord>, String> {
        let line = self.cleaned(line)?;
        let record = match self.format {
            Format::Raw => Some(NewRecord::new(line)),
            Format::Json => {
                json::parse_for(line, self.stream()).map_err(|error| error.to_string())?
            }
        };
        Ok(record.map(|record| self.completed(record)))
    }

    /// Adds the key, the labels and the shard that the flags give.
    fn completed(&self, mut record: NewRecord) -> NewRecord {
        if let Some(key) = &self.key
            && record.key.is_empty()
        {
            record = record.key(key.as_bytes());
        }
        for (name, value) in &self.labels {
            record = record.label(name.as_bytes(), value.as_bytes());
        }
        let unkeyed = record.key.is_empty().then_some(ShardId(0));
        record.shard = self.shard.map(ShardId).or(record.shard).or(unkeyed);
        record
    }
}

/// Sends each line to its stream and shard.
struct Router<'a> {
    arguments: &'a Arguments,
    /// A raw line becomes its value uncopied.
    template: NewRecord,
    /// The stream of the flags, and the other streams that lines have named.
    own: Target,
    others: BTreeMap<String, Target>,
    has_warned: bool,
}

struct Target {
    producer: Producer,
    /// The command divides keys among so many shards.
    shards: usize,
    counted_at: Instant,
}

impl Target {
    fn connect(arguments: &Arguments, stream: &str) -> Result<Target, Failure> {
        let config = config(arguments)?.stream(stream);
        let producer = Producer::connect(arguments.nodes.addresses.clone(), &config)?;
        let shards = producer.cluster().leaders.len();
        Ok(Target {
            producer,
            shards,
            counted_at: Instant::now(),
        })
    }

    /// Takes the shards that the stream has gained. All earlier lines get their outcome first, so
    /// that `--resume` can tell each shard's lines by one division of the keys.
    fn follow_growth(&mut self) {
        if self.counted_at.elapsed() >= COUNT_EVERY {
            let shards = self.producer.cluster().leaders.len();
            if shards > self.shards {
                self.producer.flush_within(Duration::MAX);
            }
            (self.shards, self.counted_at) = (shards, Instant::now());
        }
    }
}

/// The shard of a record that `Arguments::completed` has returned, among so many.
fn shard_of(record: &NewRecord, shards: usize) -> u16 {
    let of_key = || shard_of_key(&record.key, shards);
    record.shard.unwrap_or_else(of_key).0
}

/// A line that waits for its outcome.
struct Sent {
    pending: Pending,
    before: Prefix,
    goal: Goal,
}

/// The stream that a line names, if any, and the number of its stream's shards.
type Goal = (Option<String>, usize);

/// What the producer said to a line. A blank line of JSON is not sent, and neither is a line that
/// an earlier run has appended.
type Offered = Option<(Result<Pending, ClientError>, Goal)>;

impl Router<'_> {
    fn new(arguments: &Arguments, own: Target) -> Router<'_> {
        Router {
            arguments,
            template: arguments.completed(NewRecord::default()),
            own,
            others: BTreeMap::new(),
            has_warned: false,
        }
    }

    fn send(&mut self, number: u64, line: &[u8], progress: &Progress) -> Result<Offered, String> {
        let arguments = self.arguments;
        let line = arguments.cleaned(line)?;
        if arguments.format == Format::Raw {
            if progress.has(arguments.stream(), |of| shard_of(&self.template, of.into())) {
                return Ok(None);
            }
            self.own.follow_growth();
            let (shards, record) = (self.own.shards, RecordRef::from(&self.template).value(line));
            let record = record.shard(shard_of(&self.template, shards));
            return Ok(Some((self.own.producer.send_ref(record), (None, shards))));
        }
        let Some(parsed) = json::parse_any(line).map_err(|error| error.to_string())? else {
            return Ok(None);
        };
        if let Some(stream) = &arguments.stream {
            parsed.check_stream(stream).map_err(|it| it.to_string())?;
        }
        let (mut record, stream) = (arguments.completed(parsed.record), parsed.stream);
        let name = stream.as_deref().unwrap_or(arguments.stream());
        let shard_among = |of: u16| match arguments.by_key {
            true => {
                let mut routed = record.clone();
                json::route_by_key(&mut routed, of.into());
                shard_of(&routed, of.into())
            }
            false => shard_of(&record, of.into()),
        };
        if progress.has(name, shard_among) {
            return Ok(None);
        }
        let target = self.target(stream.as_deref())?;
        target.follow_growth();
        let shards = target.shards;
        if arguments.by_key {
            json::route_by_key(&mut record, shards);
        } else if arguments.shard.is_none() {
            self.check_shard(number, &record, shards)?;
        }
        record.shard = Some(ShardId(shard_of(&record, shards)));
        let target = self.target(stream.as_deref())?;
        let sent = if parsed.is_update {
            target.producer.update(record)
        } else {
            target.producer.send_ref(&record)
        };
        Ok(Some((sent, (stream, shards))))
    }

    /// Notices lines that come from a stream with another number of shards.
    fn check_shard(
        &mut self,
        number: u64,
        record: &NewRecord,
        shards: usize,
    ) -> Result<(), String> {
        if let Some(shard) = record.shard.filter(|it| usize::from(it.0) >= shards) {
            return Err(format!(
                "shard {shard} is not below {shards}, the stream's number of shards; fix: pass \
                 --by-key"
            ));
        }
        if !self.has_warned && json::splits_key(record, shards) {
            self.has_warned = true;
            eprintln!(
                "millrace: warning: line {number} goes to the shard that it names, but producers \
                 send its key to another of the {shards} shards; fix: to keep each key in one \
                 shard, pass --by-key"
            );
        }
        Ok(())
    }

    fn target(&mut self, stream: Option<&str>) -> Result<&mut Target, String> {
        let Some(stream) = stream.filter(|it| *it != self.arguments.stream()) else {
            return Ok(&mut self.own);
        };
        if !self.others.contains_key(stream) {
            let target = Target::connect(self.arguments, stream)
                .map_err(|(Failure::Failed(why) | Failure::Input(why))| why)?;
            self.others.insert(stream.to_owned(), target);
        }
        Ok(self.others.get_mut(stream).expect("it is connected"))
    }

    /// Closes the producers, which resolves all pending appends.
    fn close(self) -> thread::JoinHandle<()> {
        let all = self.others.into_values().chain([self.own]);
        // The caller counts each record's outcome.
        thread::spawn(move || all.for_each(|it| _ = it.producer.close()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    /// The value of a record.
    Raw,
    /// An object as `read --format json` prints it: value, and optionally key, labels, timestamp,
    /// shard and stream.
    Json,
}

impl Format {
    /// A longer line has no record for a batch of this size, so it need not be read in full.
    fn max_line_bytes(self, batch_bytes: usize) -> usize {
        match self {
            Format::Raw => batch_bytes,
            Format::Json => json::max_line_bytes(batch_bytes),
        }
    }
}

fn label(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("must be NAME=VALUE".to_owned()),
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Stored {
    /// Uncompressed, except for a record that fits no batch otherwise.
    None,
    /// Compressed.
    Zstd,
    /// Compressed with a faster setting, and only while the records shrink enough.
    Auto,
}

impl From<Stored> for Codec {
    fn from(stored: Stored) -> Codec {
        match stored {
            Stored::None => Codec::None,
            Stored::Zstd => Codec::Zstd,
            Stored::Auto => Codec::Auto,
        }
    }
}

/// The value of `--level`.
pub(super) fn level(name: &str) -> Result<Level, Failure> {
    Level::from_name(name).ok_or_else(|| {
        Failure::Input(format!(
            "--level {name}: must be local, leader or quorum; fix: name one"
        ))
    })
}

/// Outcome counts of all records.
#[derive(Debug, Default)]
struct Counts {
    records: u64,
    failed: u64,
    unknown: u64,
    why: Option<String>,
    /// The stream of the flags.
    stream: String,
    progress: Progress,
}

impl Counts {
    /// Counts the outcome of the line after `before`.
    fn take(&mut self, before: Prefix, (stream, shards): &Goal, outcome: Result<Ack, ClientError>) {
        match outcome {
            Ok(ack) => {
                self.records += 1;
                let stream = stream.as_ref().unwrap_or(&self.stream);
                let part = (ack.shard.0, *shards as u16);
                self.progress.appended(before, stream, part);
                if ack.offset == ack.batch {
                    self.print(&ack);
                }
            }
            Err(error) => {
                let count = if error.is_unknown() {
                    &mut self.unknown
                } else {
                    &mut self.failed
                };
                *count += 1;
                self.progress.missing(before);
                // The earlier record's failure is more informative than "not sent".
                let behind = matches!(error, ClientError::Failed(Refused::Stopped));
                if !behind {
                    self.why.get_or_insert(error.to_string());
                }
            }
        }
    }

    fn print(&mut self, ack: &Ack) {
        match writeln!(io::stdout(), "{} {}", ack.shard, ack.offset) {
            Ok(()) => {}
            // Fail the command, because its list of offsets is now incomplete.
            Err(error) => {
                self.why.get_or_insert(format!("standard output: {error}"));
            }
        }
    }

    /// Counts the outcomes that have arrived, in the order of the lines.
    fn take_arrived(&mut self, waiting: &mut VecDeque<Sent>) {
        while let Some(outcome) = waiting.front().and_then(|it| it.pending.poll()) {
            let sent = waiting.pop_front().expect("it has an outcome");
            self.take(sent.before, &sent.goal, outcome);
        }
    }

    /// Counts the line after `before`, which was not sent.
    fn refuse(&mut self, before: Prefix, why: String) {
        self.failed += 1;
        self.progress.missing(before);
        self.why.get_or_insert(why);
    }

    fn any_bad(&self) -> bool {
        self.failed + self.unknown > 0 || self.why.is_some()
    }

    /// A summary, and how to go on. `rest` describes the uncounted lines.
    fn told(&self, rest: &str) -> String {
        let Counts {
            records,
            failed,
            unknown,
            why,
            ..
        } = self;
        let why = why.as_deref().unwrap_or("see above");
        let mut told =
            format!("{records} records appended, {failed} failed{rest}, {unknown} unknown: {why}");
        if let Some(place) = self.progress.place() {
            told += &format!(
                "\nTo skip the lines that are appended, pass the same input again with --resume \
                 {place}"
            );
            if *unknown > 0 {
                told += "\nThat sends the unknown records again, so they may be stored twice.";
            }
        }
        told
    }
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    for (name, value) in &arguments.labels {
        if text::has_more_labels(value.as_bytes()) {
            eprintln!(
                "millrace: warning: the one label {name} gets the value {value:?}; fix: for \
                 several labels, repeat the option: --label a=1 --label b=2"
            );
        }
    }
    let target = Target::connect(arguments, arguments.stream())?;
    let (producer, shards) = (&target.producer, target.shards);
    if let Some(shard) = arguments.shard
        && usize::from(shard) >= shards
    {
        let text = format!("--shard {shard}: must be below {shards}; fix: choose another one");
        return Err(Failure::Input(text));
    }
    let format = arguments.format;
    let lines = |bytes| Lines::new(io::stdin(), format.max_line_bytes(bytes), arguments.text);
    if let Some(offset) = arguments.if_offset {
        let mut lines = lines(producer.cluster().max_batch_bytes as usize);
        return append_if(arguments, producer, &mut lines, offset);
    }
    // A record above the cluster's limit may fit once it is compressed.
    let mut lines = lines(BATCH_MAX);
    let mut counts = Counts {
        stream: arguments.stream().to_owned(),
        progress: Progress::new(arguments.stream(), arguments.shard),
        ..Counts::default()
    };
    if let Some(place) = &arguments.resume {
        skip_to(place, &mut lines, &mut counts.progress)?;
    }
    catch_signals();
    let mut router = Router::new(arguments, target);
    let waiting = send_lines(&mut router, &mut lines, &mut counts);
    let closing = router.close();
    wait_for_rest(waiting, &mut counts);
    if is_interrupted() {
        counts.why.get_or_insert("interrupted".to_owned());
        let rest = " (the remaining input was not sent)";
        eprintln!("millrace: {}", counts.told(rest));
        return Ok(ExitCode::from(INTERRUPTED_CODE));
    }
    let mut rest = "";
    // Even if all batches succeeded, a line may have been skipped or an offset not printed.
    if counts.any_bad() && !count_rest(arguments.format, &mut lines, &mut counts) {
        rest = " (plus any further input)";
    }
    if counts.any_bad() {
        return Err(Failure::Failed(counts.told(rest)));
    }
    // All outcomes have arrived, so this only waits for the connections to close.
    let _ = closing.join();
    Ok(ExitCode::SUCCESS)
}

static INTERRUPTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

pub(super) fn is_interrupted() -> bool {
    INTERRUPTED.load(Ordering::Relaxed)
}

/// Installs handlers: the first SIGINT or SIGTERM requests a stop, the second kills the process.
pub(super) fn catch_signals() {
    for signal in [SIGINT, SIGTERM] {
        // Register the killing handler first. It acts only if the flag is already set, so it must
        // run before the handler that sets the flag.
        flag::register_conditional_default(signal, INTERRUPTED.clone())
            .and_then(|_| flag::register(signal, INTERRUPTED.clone()))
            .expect("these signals can be caught");
    }
}

/// Collects the pending outcomes. After a signal it waits only briefly.
fn wait_for_rest(mut waiting: VecDeque<Sent>, counts: &mut Counts) {
    let mut until = None;
    loop {
        counts.take_arrived(&mut waiting);
        if waiting.is_empty()
            || is_interrupted() && *until.get_or_insert(Instant::now() + GRACE) <= Instant::now()
        {
            break;
        }
        thread::sleep(POLL_INTERVAL);
    }
    // Other shards may have gone on while the first line waited.
    for sent in waiting {
        if let Some(outcome) = sent.pending.poll() {
            counts.take(sent.before, &sent.goal, outcome);
        } else {
            counts.unknown += 1;
            counts.progress.missing(sent.before);
        }
    }
}

/// Skips the first lines, which an earlier run has appended.
fn skip_to(place: &Place, lines: &mut Lines, progress: &mut Progress) -> Result<(), Failure> {
    while progress.is_before(place) {
        match lines.next(IDLE) {
            Next::Line(Line::Whole(line)) => progress.read(line),
            Next::Line(Line::Failed(error)) => {
                let text = format!("nothing was appended: standard input: {error}");
                return Err(Failure::Failed(text));
            }
            Next::Line(Line::TooLong { .. }) | Next::End => break,
            Next::Waiting => {}
        }
    }
    if progress.resume(place) {
        return Ok(());
    }
    Err(Failure::Input(format!(
        "nothing was appended: the input does not begin with the lines of the run that printed \
         --resume {place}; fix: pass all of that input again with the same flags, and change only \
         the line that failed"
    )))
}

fn config(arguments: &Arguments) -> Result<ProducerConfig, Failure> {
    let timeout = Duration::from_millis(arguments.timeout_ms);
    let config = ProducerConfig::new()
        .credentials(credentials())
        .timeout(timeout)
        .connect_timeout(timeout)
        .linger(Duration::from_millis(arguments.linger_ms))
        .max_batch_records(arguments.batch_records)
        .max_in_flight(arguments.in_flight as usize)
        .codec(arguments.codec.into())
        // The command counts and prints its failures itself.
        .on_failure(|_, _| {})
        .stop_at_failure();
    let level = arguments.level.as_deref().map(level).transpose()?;
    Ok(level.into_iter().fold(config, ProducerConfig::level))
}

/// Appends all of the input as one transaction, if the log ends at `offset`.
fn append_if(
    arguments: &Arguments,
    producer: &Producer,
    lines: &mut Lines,
    offset: u64,
) -> Result<ExitCode, Failure> {
    let refuse = |why: String| Failure::Failed(format!("nothing was appended: {why}"));
    let mut transaction = producer.transaction(arguments.shard.unwrap_or_default());
    let (most, mut bytes, mut number) = (producer.cluster().max_batch_bytes as usize, 0, 0);
    while bytes <= most {
        let line = match lines.next(IDLE) {
            Next::Line(Line::Whole(line)) => line,
            Next::Line(Line::TooLong { .. }) => break,
            Next::Line(Line::Failed(error)) => {
                return Err(refuse(format!("standard input: {error}")));
            }
            Next::Waiting => continue,
            Next::End if bytes == 0 => {
                return Err(refuse(
                    "the input has no record; fix: pass at least one line".into(),
                ));
            }
            Next::End => {
                let epoch = Epoch(arguments.if_epoch.unwrap_or(0));
                let ack = transaction.commit_if(Expect::offset(offset).epoch(epoch))?;
                super::say(format_args!("{} {}", ack.shard, ack.offset))?;
                return Ok(ExitCode::SUCCESS);
            }
        };
        number += 1;
        let record = arguments.record(line);
        if let Some(record) = record.map_err(|why| refuse(format!("line {number}: {why}")))? {
            bytes += record.encoded_len();
            transaction.push(record);
        }
    }
    Err(refuse(format!(
        "with --if-offset, the input must fit one batch of {most} bytes; fix: append it in parts"
    )))
}

/// Sends lines until the input ends or something fails. Returns the pending appends.
fn send_lines(router: &mut Router<'_>, lines: &mut Lines, counts: &mut Counts) -> VecDeque<Sent> {
    let mut waiting = VecDeque::new();
    loop {
        counts.take_arrived(&mut waiting);
        if counts.any_bad() || is_interrupted() {
            return waiting;
        }
        let before = counts.progress.prefix();
        let number = before.next_line();
        let line = match lines.next(if waiting.is_empty() {
            IDLE
        } else {
            POLL_INTERVAL
        }) {
            Next::Line(Line::Whole(line)) => line,
            Next::Line(Line::TooLong { most }) => {
                let why = format!(
                    "line {number} has more than {most} bytes and does not fit into a batch; fix: \
                     make it smaller"
                );
                counts.refuse(before, why);
                return waiting;
            }
            Next::Line(Line::Failed(error)) => {
                counts.why.get_or_insert(format!("standard input: {error}"));
                return waiting;
            }
            Next::Waiting => continue,
            Next::End => return waiting,
        };
        counts.progress.read(line);
        let (sent, goal) = match router.send(number, line, &counts.progress) {
            Ok(Some(offered)) => offered,
            Ok(None) => continue,
            Err(error) => {
                counts.refuse(before, format!("line {number}: {error}"));
                return waiting;
            }
        };
        match sent {
            Ok(pending) => waiting.push_back(Sent {
                pending,
                before,
                goal,
            }),
            Err(error @ ClientError::Failed(Refused::TooLarge { .. })) => {
                let len = line.len();
                counts.refuse(before, format!("line {number} has {len} bytes: {error}"));
            }
            Err(ClientError::Failed(
                failure @ (Refused::FieldTooLong | Refused::NoSuchShard { .. }),
            )) => counts.refuse(before, format!("line {number}: {failure}")),
            Err(error @ ClientError::Setting(..)) => {
                counts.refuse(before, format!("line {number}: {error}"));
            }
            Err(error) => counts.take(before, &goal, Err(error)),
        }
    }
}

/// Counts the lines that were not sent. Returns false if the input does not end within `REST`.
fn count_rest(format: Format, lines: &mut Lines, counts: &mut Counts) -> bool {
    let until = Instant::now() + REST;
    while Instant::now() < until && !is_interrupted() {
        match lines.next(IDLE) {
            Next::Line(Line::Whole(line)) if format == Format::Json && json::is_blank(line) => {}
            Next::Line(line) => counts.failed += u64::from(!matches!(line, Line::Failed(_))),
            Next::End => return true,
            Next::Waiting => {}
        }
    }
    false
}
