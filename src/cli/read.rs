//! `millrace read`: the records of all shards or of one, one line each.
//!
//! It starts at the given position or time. It stops at `--to`, after `--count` records, or without
//! `--follow` at the log's end. It reads at the leaders, unless a single node is named: then it
//! reads that node's copy of one shard, or its copies of all shards if the level accepts a stale
//! end. On a follower it waits for all records that were committed when the command began
//! (`committed.rs`). `read/output.rs` prints and commits.

mod output;
mod sink;

use super::append::{INTERRUPTED_CODE, catch_signals, is_interrupted};
use super::committed::{behind, committed_end, readable_end};
use super::credentials::credentials;
use super::cursor;
use super::nodes::Nodes;
use super::print::Format;
use super::times::{milliseconds, time_us};
use super::{Failure, MS_MOST};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};
use millrace::client::Failure::{NotTaken, OutOfRange};
use millrace::client::driver::blocking::{Cursors, Reader, Streams};
use millrace::client::driver::{
    ClientError, CursorsConfig, ErrorKind, ReaderConfig, StreamsConfig,
};
use millrace::client::{Begin, Ends, Records, Start};
use millrace::types::{Offset, OriginId, ReadLevel, whole};
use millrace::wire::body::MetadataOk;
use millrace::wire::code::Code;
use millrace::wire::streams::DEFAULT;
use output::Output;
use std::process::ExitCode;
use std::time::Duration;

/// How often a waiting read looks for a signal, and whether its node is cut off.
const WAKE_EVERY: Duration = Duration::from_millis(250);
/// The flags that only a read of a shard takes. clap waives `requires` beside a flag that excludes
/// the required one, so whatever requires `--entry` must exclude them too.
const OF_SHARD: [&str; 13] = [
    "exec",
    "skip_missed",
    "stream",
    "all",
    "group",
    "shard",
    "origin",
    "from",
    "to",
    "count",
    "follow",
    "level",
    "cursor",
];

/// Arguments of `read`.
#[derive(Args, Clone, Debug)]
pub(super) struct Arguments {
    #[command(flatten)]
    nodes: Nodes,
    /// The stream; default: `default`.
    #[arg(long, value_name = "NAME", value_parser = super::stream::name)]
    stream: Option<String>,
    /// Only this shard; default: all shards, in turns. Order holds within each shard.
    #[arg(long, value_parser = whole(0, u16::MAX))]
    shard: Option<u16>,
    /// Read all shards, even with a cursor that only shard 0 has so far.
    #[arg(long, conflicts_with = "shard")]
    all: bool,
    /// No shard is named, but the stream has only one.
    #[arg(skip)]
    is_only_shard: bool,
    /// Divide all shards with the other readers of this group, and commit as with --cursor.
    #[arg(long, value_name = "NAME", value_parser = cursor::name)]
    #[arg(conflicts_with_all = ["shard", "cursor"])]
    group: Option<String>,
    /// In a mesh, the id of the node at which the records were appended; default: the node being
    /// read. Not needed in a set, which has only one log per shard.
    #[arg(long, value_parser = whole(0, u32::MAX))]
    origin: Option<u32>,
    /// Where to begin: `start` (the oldest record kept), `end` (only new records), -N (the last N
    /// records of each shard), or an offset of one shard.
    #[arg(long, default_value = "start", allow_negative_numbers = true, value_parser = position)]
    from: Position,
    /// Begin at the first record at or after this time: a date such as 2026-12-24T18:00:00Z, an
    /// age such as 1h30m, now, or a number since 1970 with its unit (s, ms, us, ns).
    #[arg(long, value_name = "TIME", conflicts_with = "from", value_parser = time_us)]
    #[arg(allow_hyphen_values = true)]
    from_time: Option<u64>,
    /// Begin at the cursor of this name, and move it past the printed records; in a pipe, once the
    /// next program has read them. A new cursor begins at --from or --from-time.
    #[arg(long, value_name = "NAME", value_parser = cursor::name)]
    cursor: Option<String>,
    /// Run this shell command for each list of records, with their lines as its input. The cursor
    /// or group moves past a list only if the command exits with 0. Otherwise `read` fails.
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new())]
    exec: Option<String>,
    /// Print only the records with this key (an entry of the node's bucket), in time order, with
    /// their current labels. Needs node.admin.
    #[arg(long, value_name = "NAME", conflicts_with_all = OF_SHARD)]
    entry: Option<String>,
    /// With --entry, the end of the time range, inclusive.
    #[arg(long, value_name = "TIME", requires = "entry", value_parser = time_us)]
    #[arg(allow_hyphen_values = true, conflicts_with_all = OF_SHARD)]
    to_time: Option<u64>,
    /// Stop before this offset; default: the current end of the log. Without --follow, fails if the
    /// log ends earlier.
    #[arg(long, value_parser = whole(0, u64::MAX))]
    to: Option<u64>,
    /// Stop after this many records. Without --follow, the log may end earlier.
    #[arg(long, value_parser = whole(0, u64::MAX))]
    count: Option<u64>,
    /// Wait for more when the end is reached.
    #[arg(long)]
    follow: bool,
    /// If retention overtakes the read, go on at the oldest record, and say how many are missing.
    #[arg(long)]
    skip_missed: bool,
    /// Which records may be returned. By default, the read fails after its records unless the
    /// leader confirms the end.
    #[arg(long, value_enum, ignore_case = true)]
    level: Option<At>,
    /// How a record is printed.
    #[arg(long, value_enum, ignore_case = true, default_value_t = Format::Raw)]
    format: Format,
    /// Timeout for connecting and for each request, milliseconds. With --follow, an idle log never
    /// times out.
    #[arg(long, default_value_t = 10_000, value_parser = milliseconds(1, MS_MOST))]
    timeout_ms: u64,
}

impl Arguments {
    fn reads_all(&self) -> bool {
        self.shard.is_none() && !self.is_only_shard
    }

    /// Asks whether the stream has only one shard, whose offsets then need no `--shard`.
    fn with_shards_counted(&self) -> Result<Arguments, Failure> {
        let mut arguments = self.clone();
        let may_read_one = self.names_offset() || !self.all && self.stream.is_none();
        if may_read_one && self.shard.is_none() && self.group.is_none() {
            let cursors = Cursors::connect(&self.nodes.addresses, &self.cursors())?;
            arguments.is_only_shard = cursors.cluster().leaders.len() == 1;
        }
        Ok(arguments)
    }

    fn names_offset(&self) -> bool {
        self.to.is_some() || matches!(self.from, Position::Offset(_))
    }

    fn shard(&self) -> u16 {
        self.shard.unwrap_or(0)
    }

    fn cursor(&self) -> Option<&String> {
        self.group.as_ref().or(self.cursor.as_ref())
    }

    fn stream(&self) -> &str {
        self.stream.as_deref().unwrap_or(DEFAULT)
    }

    fn warn_if_diverged(&self, cluster: &MetadataOk) {
        let (nodes, shard) = (
            &self.nodes.addresses,
            (!self.reads_all()).then(|| self.shard()),
        );
        super::star::diverged::warn_if_diverged(nodes, cluster, self.stream(), shard, self.follow);
    }

    /// The stream and its shards, without other settings.
    fn place(&self) -> ReaderConfig {
        let shards = if self.reads_all() {
            ReaderConfig::all()
        } else {
            ReaderConfig::new(self.shard())
        };
        shards.stream(self.stream())
    }

    fn cursors(&self) -> CursorsConfig {
        let patience = Duration::from_millis(self.timeout_ms);
        let config = CursorsConfig::new()
            .stream(self.stream())
            .credentials(credentials());
        config.timeout(patience).connect_timeout(patience)
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum At {
    /// What the node knows to be committed. Its end may be stale.
    Committed,
    /// All records that the node holds, including uncommitted ones.
    Local,
    /// Committed records, including all that were acknowledged at quorum before the command began
    /// (linearizable). Reads at the leader, which a majority confirms.
    Confirmed,
}

/// A value of `--from`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Position {
    Start,
    Offset(u64),
    /// So many offsets before the end of the readable records, or the log start if that is later.
    BeforeEnd(u64),
}

impl Position {
    /// The offset if it is given as a number, else 0.
    fn offset(self) -> u64 {
        match self {
            Position::Offset(offset) => offset,
            Position::Start | Position::BeforeEnd(_) => 0,
        }
    }
}

pub(super) fn position(text: &str) -> Result<Position, String> {
    let position = match (&*text.to_ascii_lowercase(), text.strip_prefix('-')) {
        ("start", _) => Ok(Position::Start),
        ("end", _) => Ok(Position::BeforeEnd(0)),
        (_, Some(records)) => records.parse().map(Position::BeforeEnd),
        (_, None) => text.parse().map(Position::Offset),
    };
    position.map_err(|_| {
        let most = u64::MAX;
        format!(
            "must be start, end, -N for the last N records, or an offset from 0 to {most}; for \
             a time, use --from-time"
        )
    })
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    if let Some(entry) = &arguments.entry {
        let from = arguments.from_time.unwrap_or(0);
        let to = arguments.to_time.unwrap_or(u64::MAX);
        let patience = Duration::from_millis(arguments.timeout_ms);
        return super::entry::read(
            &arguments.nodes,
            entry,
            from,
            to,
            arguments.format,
            patience,
        );
    }
    let arguments = &arguments.with_shards_counted()?;
    let mut config = config(arguments);
    if arguments.follow {
        config = config.follow();
    } else if arguments.to.is_none() {
        config = config.to_current_end();
    }
    if arguments.skip_missed {
        config = config.skip_missed();
    }
    let open = if arguments.reads_all() {
        open_all
    } else {
        open_one
    };
    let (mut reader, first) = open(arguments, config)?;
    if arguments.cursor().is_some() || arguments.exec.is_some() {
        catch_signals();
        // SAFETY: sets no handler. A closed pipe must not end a worker that still holds shards.
        unsafe { libc::signal(libc::SIGPIPE, libc::SIG_IGN) };
    }
    let mut output = Output::new(arguments)?;
    let ended = print_all(arguments, first, &mut reader, &mut output);
    // What was read before a failure is printed too.
    let flushed = output.flush();
    let finished = match reader.finish() {
        Err(error) if error.kind() == ErrorKind::CursorTaken && arguments.group.is_some() => {
            eprintln!(
                "millrace: {}",
                millrace::Notice::Lost(error.shard().unwrap_or_default())
            );
            Ok(())
        }
        finished => finished,
    };
    if output.is_closed {
        // SAFETY: ends the process as the closed pipe would have.
        unsafe {
            libc::signal(libc::SIGPIPE, libc::SIG_DFL);
            libc::raise(libc::SIGPIPE);
        }
    }
    let code = ended?;
    flushed?;
    finished?;
    Ok(code)
}

/// A reader, and a lower bound of its first offset.
type Opened = (Reader, u64);

fn open_all(arguments: &Arguments, config: ReaderConfig) -> Result<Opened, Failure> {
    if arguments.names_offset() {
        let fix = match arguments.group {
            Some(_) => "use --from-time and --count, or move the group with `millrace cursor set`",
            None => "name it with --shard, or use --from-time and --count",
        };
        let text = format!("an offset in --from or --to belongs to one shard; fix: {fix}");
        return Err(Failure::Input(text));
    }
    if let Some(name) = &arguments.cursor
        && !arguments.all
        && arguments.stream() == DEFAULT
    {
        let config = arguments.cursors();
        let config = match arguments.origin {
            Some(origin) => config.origin(origin),
            None => config,
        };
        let cursors = Cursors::connect(&arguments.nodes.addresses, &config)?;
        cursor::refuse_if_only_on_first_shard(&cursors, name)?;
    }
    let config = config.begin(match (arguments.from_time, arguments.from) {
        (Some(time_us), _) => Begin::Time(time_us),
        (None, Position::BeforeEnd(records)) => Begin::Last(records),
        (None, _) => Begin::First,
    });
    let config = match (&arguments.group, &arguments.cursor) {
        (Some(name), _) => config.group(name),
        (_, Some(name)) => config.cursor(name),
        _ => config,
    };
    let reader = Reader::connect(&arguments.nodes.addresses, &config)?;
    refuse_unknown_origin(arguments, &reader.cluster().origins)?;
    arguments.warn_if_diverged(&reader.cluster());
    Ok((reader, 0))
}

fn open_one(arguments: &Arguments, config: ReaderConfig) -> Result<Opened, Failure> {
    let nodes = &arguments.nodes.addresses;
    let mut reader = Reader::connect(nodes, &config)?;
    let cluster = reader.cluster();
    refuse_bad_range(arguments, cluster.leaders.len())?;
    refuse_unknown_origin(arguments, &cluster.origins)?;
    arguments.warn_if_diverged(&cluster);
    let first = begin(arguments, &cluster, &mut reader)?;
    let first = match &arguments.cursor {
        Some(name) => {
            let config = match (arguments.from_time, arguments.from) {
                (Some(time_us), _) => config.from_time_us(time_us),
                (None, Position::Start) => config,
                (None, _) => config.from_offset(first),
            };
            let origin = arguments.origin.unwrap_or(cluster.origin.0);
            refuse_before_taking(arguments, name, origin, first, &mut reader)?;
            reader = Reader::connect(nodes, &config.origin(origin).cursor(name))?;
            reader.position().map_or(first, |(offset, _)| offset.0)
        }
        None => first,
    };
    Ok((reader, first))
}

/// Refuses what the read would refuse once it holds the cursor. Opening a cursor takes it from its
/// reader, or creates it. `reader` is at the place where a new cursor begins, `first` or later.
fn refuse_before_taking(
    arguments: &Arguments,
    name: &str,
    origin: u32,
    first: u64,
    reader: &mut Reader,
) -> Result<(), Failure> {
    let patience = Duration::from_millis(arguments.timeout_ms);
    let config = arguments.cursors().origin(origin);
    let cursors = Cursors::connect(&arguments.nodes.addresses, &config)?;
    let first = match cursors.get(arguments.shard(), name) {
        Ok(it) if it.missed > 0 && !arguments.skip_missed => {
            let offset = it.offset.0;
            return Err(missed(
                arguments,
                name,
                arguments.shard(),
                offset,
                offset + it.missed,
            ));
        }
        Ok(cursor) => Some(cursor.offset.0),
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error.into()),
        Err(_) if arguments.from_time.is_some() && arguments.to.is_some() => {
            let batch = reader.next_batch_within(patience / 10)?;
            batch.map(|it| it.first().0)
        }
        Err(_) => Some(first),
    };
    if arguments.to.is_none() {
        return Ok(());
    }
    let held = cursors.offsets(arguments.shard())?;
    refuse_late_start(arguments, first.unwrap_or(held.end).max(held.start))
}

fn missed(arguments: &Arguments, name: &str, shard: u16, offset: u64, start: u64) -> Failure {
    let stream = arguments
        .stream
        .as_ref()
        .map(|it| format!(" --stream {it}"))
        .unwrap_or_default();
    Failure::Failed(format!(
        "cursor {name} has missed {} records: it is at offset {offset}, and the log now starts at \
         {start}; fix: to go on without them, run `millrace cursor set {name}{stream} --shard \
         {shard} --from start`, or add --skip-missed",
        start - offset
    ))
}

/// Which log to read, where, and at which level.
fn config(arguments: &Arguments) -> ReaderConfig {
    let patience = Duration::from_millis(arguments.timeout_ms);
    let mut config = arguments
        .place()
        .credentials(credentials())
        .timeout(patience)
        .connect_timeout(patience);
    // Whoever accepts a stale end may have to read while the leaders are down.
    let takes_any_copy = matches!(arguments.level, Some(At::Committed | At::Local));
    let is_at_node = !arguments.reads_all() || takes_any_copy && arguments.cursor().is_none();
    if arguments.nodes.addresses.len() == 1 && is_at_node {
        config = config.at_seed_or_leader();
    }
    if let Some(origin) = arguments.origin {
        config = config.origin(origin);
    }
    match arguments.level {
        Some(At::Committed) => config.level(ReadLevel::Committed),
        Some(At::Local) => config.level(ReadLevel::Local),
        Some(At::Confirmed) => config.confirmed(),
        None => config,
    }
}

/// Moves the reader to its start. Returns a lower bound of the first offset.
fn begin(arguments: &Arguments, cluster: &MetadataOk, reader: &mut Reader) -> Result<u64, Failure> {
    let (nodes, shard) = (arguments.nodes.addresses.clone(), arguments.place());
    let patience = Duration::from_millis(arguments.timeout_ms);
    let first = match arguments.from {
        // A follower's own end may be stale, so count back from the leader's.
        Position::BeforeEnd(records) if may_be_behind(arguments, cluster) => {
            committed_end(nodes, shard, patience)?.saturating_sub(records)
        }
        Position::BeforeEnd(records) => {
            let config = match ReadLevel::from_number(cluster.default_read_level) {
                Some(level) if arguments.level.is_none() => config(arguments).level(level),
                _ => config(arguments),
            };
            readable_end(nodes, config)?.saturating_sub(records)
        }
        from => from.offset(),
    };
    reader.seek(match (arguments.from_time, arguments.from) {
        (Some(time_us), _) => Start::Time(time_us),
        (None, Position::Start) => Start::First,
        (None, _) => Start::Offset(Offset(first)),
    });
    Ok(first)
}

/// Whether the node being read may lack records that the read must show.
fn may_be_behind(arguments: &Arguments, cluster: &MetadataOk) -> bool {
    let is_committed =
        arguments.level.is_none() && cluster.default_read_level == ReadLevel::Committed.number();
    let in_set = cluster.origins.len() == 1;
    let leader = cluster.leaders.get(usize::from(arguments.shard()));
    let is_one_node = arguments.nodes.addresses.len() == 1;
    is_committed && in_set && is_one_node && leader != Some(&cluster.node)
}

fn print_all(
    arguments: &Arguments,
    first: u64,
    reader: &mut Reader,
    output: &mut Output,
) -> Result<ExitCode, Failure> {
    refuse_late_start(arguments, first)?;
    let mut next = first;
    let (mut is_first, mut is_cut_off) = (!arguments.reads_all(), false);
    while !is_interrupted() {
        if output.left == 0 || arguments.to.is_some_and(|to| next >= to) {
            return Ok(ExitCode::SUCCESS);
        }
        let Some(records) = next_records(arguments, reader, is_first)? else {
            reader.done()?;
            return at_end(arguments, reader.ends(), next);
        };
        if !arguments.reads_all()
            && std::mem::replace(&mut is_cut_off, reader.is_cut_off()) != is_cut_off
        {
            tell_cut_off(arguments.shard(), is_cut_off);
        }
        if let Some(batch) = records.batches().first()
            && std::mem::take(&mut is_first)
        {
            let is_from_start = arguments.from == Position::Start && arguments.from_time.is_none();
            if is_from_start && arguments.cursor.is_none() {
                tell_start(arguments, batch.first().0)?;
            }
            if arguments.from_time.is_some() || matches!(arguments.from, Position::BeforeEnd(_)) {
                refuse_late_start(arguments, batch.first().0)?;
            }
        }
        output.print(&records, reader)?;
        next = records.batches().last().map_or(next, |it| it.end().0);
        if !arguments.reads_all() {
            // Offsets without a record may follow.
            next = next.max(reader.position().map_or(0, |it| it.0.0));
        }
    }
    Ok(ExitCode::from(INTERRUPTED_CODE))
}

/// The next records; `None` at the end of the log. While it waits, the list is empty.
fn next_records(
    arguments: &Arguments,
    reader: &mut Reader,
    is_first: bool,
) -> Result<Option<Records>, Failure> {
    let skips_trimmed = is_first && matches!(arguments.from, Position::BeforeEnd(_));
    loop {
        match reader.poll_list(WAKE_EVERY) {
            Ok(records) => return Ok(records),
            Err(error)
                if let Some(&OutOfRange { offset, start, .. }) = error.failure()
                    && offset < start
                    && let Some(name) = arguments.cursor() =>
            {
                let shard = error.shard().map_or(arguments.shard(), |it| it.0);
                return Err(missed(arguments, name, shard, offset, start));
            }
            Err(ClientError::Failed(OutOfRange { offset, start, .. }))
                if skips_trimmed && offset < start =>
            {
                reader.seek(Start::First);
            }
            Err(ClientError::Failed(OutOfRange { offset, start, end })) => {
                return Err(outside(offset, start, end));
            }
            Err(error)
                if let Some(NotTaken { code, .. }) = error.failure()
                    && *code == Some(Code::EndUnconfirmed)
                    && let Some(ends) = reader.ends().filter(|it| it.held > it.readable) =>
            {
                return Err(Failure::Failed(format!("{}; {error}", behind(ends))));
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// The failure for an offset that the log does not hold. The library's text names its own methods.
fn outside(offset: u64, start: u64, end: u64) -> Failure {
    let why = if offset < start {
        format!("earlier records were trimmed; fix: pass --from {start} or --from start")
    } else {
        format!("fix: pass --from with at most {end}, or --from end --follow for new records")
    };
    Failure::Failed(format!(
        "offset {offset} is not in the log, which holds {start} to {end}; {why}"
    ))
}

/// Refuses a `--to` below the offset where the read begins. Only the node knows that offset for
/// `--from -N` and `--from-time`.
fn refuse_late_start(arguments: &Arguments, first: u64) -> Result<(), Failure> {
    match arguments.to {
        Some(to) if to < first => Err(Failure::Input(format!(
            "--to {to}: must not be below {first}, the offset where this read begins; fix: name a \
             higher offset, or use --count for a number of records"
        ))),
        _ => Ok(()),
    }
}

/// Handles a log that ended before `--to`, or a read to the log end. `next` is the first unread
/// offset.
fn at_end(arguments: &Arguments, ends: Option<Ends>, next: u64) -> Result<ExitCode, Failure> {
    let (readable, held) = ends.map_or((next, next), |ends| (ends.readable.0, ends.held.0));
    let behind = ends.map(behind).unwrap_or_default();
    if arguments.from_time.is_some() && next == 0 {
        // No record is that late, so the read begins at the end.
        refuse_late_start(arguments, readable)?;
    }
    match arguments.to {
        Some(to) if to <= readable && next > 0 => Ok(ExitCode::SUCCESS),
        Some(to) if held > readable => Err(Failure::Failed(format!(
            "the readable records end at {readable}, before --to {to}: {behind}; fix: check this \
             node's link to its leader with `millrace status`, or wait with --follow"
        ))),
        Some(to) => Err(Failure::Failed(format!(
            "the readable records end at {readable}, before --to {to}; fix: --follow waits for \
             more"
        ))),
        None if held > readable => {
            eprintln!("millrace: {behind}");
            Ok(ExitCode::SUCCESS)
        }
        None => Ok(ExitCode::SUCCESS),
    }
}

/// Reports that silence no longer means an idle log, or that it does again.
fn tell_cut_off(shard: u16, is_cut_off: bool) {
    if is_cut_off {
        eprintln!(
            "millrace: the node being read is cut off from the leader of shard {shard}, so new \
             records may be missing; fix: if this lasts, see `millrace status`"
        );
    } else {
        eprintln!("millrace: new records of shard {shard} can arrive again");
    }
}

/// Reports that the log starts above 0, so earlier records cannot be printed.
fn tell_start(arguments: &Arguments, start: u64) -> Result<(), Failure> {
    // The first record of a compacted stream may have any offset.
    let is_compacted = || {
        let config = StreamsConfig::new().credentials(credentials()).only_lists();
        let streams = Streams::connect(&arguments.nodes.addresses, &config)?;
        streams.get(arguments.stream()).map(|it| it.is_compacted)
    };
    if start == 0 || arguments.stream() != DEFAULT && is_compacted().unwrap_or(false) {
        return Ok(());
    }
    match arguments.to {
        Some(to) if to <= start => Err(Failure::Failed(format!(
            "--to {to}: the log begins at {start}, earlier records were trimmed; fix: name a \
             higher one"
        ))),
        _ => {
            eprintln!("millrace: the log begins at {start}, earlier records were trimmed");
            Ok(())
        }
    }
}

/// Whether the node has logs of the origin that the flags name.
fn refuse_unknown_origin(arguments: &Arguments, known: &[OriginId]) -> Result<(), Failure> {
    let Some(origin) = arguments
        .origin
        .filter(|origin| !known.contains(&OriginId(*origin)))
    else {
        return Ok(());
    };
    let known: Vec<String> = known.iter().map(OriginId::to_string).collect();
    Err(Failure::Input(format!(
        "--origin {origin}: must be one of {}; fix: choose another one",
        known.join(", ")
    )))
}

/// Validates the shard against the cluster, and the range's bounds against each other.
fn refuse_bad_range(arguments: &Arguments, shards: usize) -> Result<(), Failure> {
    let (shard, from) = (arguments.shard(), arguments.from.offset());
    if usize::from(shard) >= shards {
        let text = format!("--shard {shard}: must be below {shards}; fix: choose another one");
        return Err(Failure::Input(text));
    }
    match arguments.to {
        Some(to) if to < from => Err(Failure::Input(format!(
            "--to {to}: must not be below --from {from}; fix: exchange them"
        ))),
        _ => Ok(()),
    }
}
