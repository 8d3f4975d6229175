//! `millrace cursor`: lists, sets and deletes cursors.

mod list;

use super::credentials::credentials;
use super::nodes::Nodes;
use super::read::{Position, position};
use super::table::age;
use super::times::{self, milliseconds, time_us};
use super::{Failure, MS_MOST, say};
use clap::{Args, Subcommand};
use millrace::client::driver::blocking::Cursors;
use millrace::client::driver::{ClientError, CursorSetting, CursorsConfig, ErrorKind};
use millrace::limits::{ATTEND_MS, WORKER_LEASE_MS};
use millrace::types::whole;
use millrace::wire::cursors::Name;
use millrace::wire::streams::DEFAULT;
use std::ops::Range;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

/// How often `delete` asks whether the workers have gone.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Arguments of `cursor`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show the cursors, and how many records each has still to read.
    List(List),
    /// Create or move a cursor. Its reader's next commit fails.
    Set(Set),
    /// Delete a cursor. Refused while workers of its group run.
    Delete(One),
}

#[derive(Args, Clone, Debug)]
struct Place {
    #[command(flatten)]
    nodes: Nodes,
    /// The stream; default: `default`, and for `list` without --shard, all streams.
    #[arg(long, value_name = "NAME", value_parser = super::stream::name)]
    stream: Option<String>,
    /// In a mesh, the id of the node at which the records were appended.
    #[arg(long, value_parser = whole(0, u32::MAX))]
    origin: Option<u32>,
    /// Timeout for connecting and for each request, milliseconds.
    #[arg(long, default_value_t = 10_000, value_parser = milliseconds(1, MS_MOST))]
    timeout_ms: u64,
}

#[derive(Args, Debug)]
struct List {
    #[command(flatten)]
    place: Place,
    /// Only this shard; default: all that the caller may read.
    #[arg(long, value_parser = whole(0, u16::MAX))]
    shard: Option<u16>,
    /// Print one line of JSON for each cursor.
    #[arg(long)]
    json: bool,
}

#[derive(Args, Debug)]
struct One {
    /// The cursor's name: up to 64 letters, digits, _ and -.
    #[arg(value_parser = name)]
    name: String,
    #[command(flatten)]
    place: Place,
    /// Only this shard; default: all shards.
    #[arg(long, value_parser = whole(0, u16::MAX))]
    shard: Option<u16>,
    /// All shards, even if only shard 0 has this cursor so far.
    #[arg(long, conflicts_with = "shard")]
    all: bool,
}

#[derive(Args, Debug)]
struct Set {
    #[command(flatten)]
    one: One,
    /// The next record to read: `start`, `end`, -N (N records before the end of each shard), or an
    /// offset of one shard.
    #[arg(long, allow_negative_numbers = true, value_parser = position)]
    #[arg(required_unless_present = "from_time")]
    from: Option<Position>,
    /// The first record at or after this time, as for `read`.
    #[arg(long, value_name = "TIME", conflicts_with = "from", value_parser = time_us)]
    #[arg(allow_hyphen_values = true)]
    from_time: Option<u64>,
    /// Mark the cursor: DELETE segments that every marked cursor has passed, once they have this
    /// age, such as 0s, 1h30m or 7d. The mark stays when the cursor moves. Needs
    /// node.admin_control.
    #[arg(long, value_name = "AGE", value_parser = times::age)]
    trim_after: Option<Duration>,
    /// Remove the cursor's mark.
    #[arg(long, conflicts_with = "trim_after")]
    no_trim: bool,
}

/// A cursor's name as a flag gives it.
pub(super) fn name(text: &str) -> Result<String, &'static str> {
    Name::new(text)
        .map(|name| name.to_string())
        .ok_or(Name::RULE)
}

impl Place {
    fn stream(&self) -> &str {
        self.stream.as_deref().unwrap_or(DEFAULT)
    }

    /// Connects, and refuses a shard or an origin that the cluster does not have.
    fn connect(&self, origin: Option<u32>, shard: Option<u16>) -> Result<Cursors, Failure> {
        let patience = Duration::from_millis(self.timeout_ms);
        let config = CursorsConfig::new()
            .stream(self.stream())
            .credentials(credentials());
        let config = config.timeout(patience).connect_timeout(patience);
        let config = origin.into_iter().fold(config, CursorsConfig::origin);
        let cursors = match (Cursors::connect(&self.nodes.addresses, &config), origin) {
            (Err(error), Some(origin))
                if matches!(error, millrace::Error::Failed(_))
                    && error.kind() == ErrorKind::NotFound =>
            {
                return Err(Failure::Input(format!(
                    "--origin {origin}: the cluster has no such logs; fix: name a node of the \
                     mesh, or leave it out in a set"
                )));
            }
            (connected, _) => connected?,
        };
        let shards = cursors.cluster().leaders.len();
        match shard.filter(|shard| usize::from(*shard) >= shards) {
            Some(shard) => Err(Failure::Input(format!(
                "--shard {shard}: must be below {shards}; fix: choose another one"
            ))),
            None => Ok(cursors),
        }
    }
}

impl One {
    fn shards(&self, cursors: &Cursors) -> Range<u16> {
        match self.shard {
            Some(shard) => shard..shard + 1,
            None => 0..cursors.cluster().leaders.len() as u16,
        }
    }

    fn connect(&self) -> Result<Cursors, Failure> {
        let cursors = self.place.connect(self.place.origin, self.shard)?;
        let is_unclear = self.place.origin.is_none() && self.place.nodes.addresses.len() > 1;
        if is_unclear && cursors.cluster().origins.len() > 1 {
            let text = "every node of a mesh has its own logs; fix: name one with --origin";
            return Err(Failure::Input(text.to_owned()));
        }
        Ok(cursors)
    }
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    match &arguments.action {
        Action::List(arguments) => list::run(arguments)?,
        Action::Set(arguments) => set(arguments)?,
        Action::Delete(one) => delete(one)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// The library's text for an unknown outcome is about records.
fn failure(error: ClientError) -> Failure {
    if error.kind() != ErrorKind::UnknownOutcome {
        return error.into();
    }
    let text = "the outcome is not known: the request may take effect, at most once; fix: see \
        `millrace cursor list`, and repeat the command if it is still needed";
    Failure::Failed(text.to_owned())
}

/// A worker that was killed still counts for one lease.
fn refuse_while_workers_run(one: &One, cursors: &Cursors) -> Result<(), Failure> {
    let until = Instant::now() + Duration::from_millis(WORKER_LEASE_MS + ATTEND_MS);
    // Shard 0 hears every worker, and any other shard its holder.
    let (name, shard) = (&one.name, one.shard.unwrap_or(0));
    while let workers @ 1.. = cursors.workers(shard, name)? {
        if Instant::now() >= until {
            return Err(Failure::Failed(format!(
                "group {name} has {workers} running worker(s), so nothing was deleted; fix: stop \
                 them, and repeat the command once their leases have ended"
            )));
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Fails for a missing cursor only if no shard has it, so that it can finish an earlier run.
fn delete(one: &One) -> Result<(), Failure> {
    let (cursors, name) = (one.connect()?, &one.name);
    refuse_while_workers_run(one, &cursors)?;
    let mut left = one.shards(&cursors).len();
    for shard in one.shards(&cursors) {
        match cursors.delete(shard, name) {
            Ok(_) => say(format_args!("cursor {name} of shard {shard} is deleted"))?,
            Err(error) if error.kind() == ErrorKind::NotFound && left > 1 => left -= 1,
            Err(error) => return Err(failure(error)),
        }
    }
    Ok(())
}

fn set(arguments: &Set) -> Result<(), Failure> {
    let one = &arguments.one;
    let cursors = one.connect()?;
    let mut shards = one.shards(&cursors);
    if shards.len() > 1 && matches!(arguments.from, Some(Position::Offset(_))) {
        let text = "an offset in --from belongs to one shard; fix: name it with --shard";
        return Err(Failure::Input(text.to_owned()));
    }
    if shards.len() > 1 && !one.all && one.place.stream() == DEFAULT {
        refuse_if_only_on_first_shard(&cursors, &one.name)?;
    }
    shards.try_for_each(|shard| set_at(arguments, &cursors, shard))
}

/// For a stream of several shards. The owner of such a cursor may know of no other shard, and would
/// get all their old records, or let them be trimmed.
pub(super) fn refuse_if_only_on_first_shard(cursors: &Cursors, name: &str) -> Result<(), Failure> {
    let is_on = |shard| match cursors.get(shard, name) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        found => found.map(|_| true),
    };
    if !is_on(0)? {
        return Ok(());
    }
    let shards = cursors.cluster().leaders.len() as u16;
    for shard in 1..shards {
        if is_on(shard)? {
            return Ok(());
        }
    }
    Err(Failure::Input(format!(
        "cursor {name} exists only on shard 0, but the stream has {shards} shards; fix: add \
         --shard 0 to stay with that shard, or --all to extend the cursor to all shards"
    )))
}

fn set_at(arguments: &Set, cursors: &Cursors, shard: u16) -> Result<(), Failure> {
    let one = &arguments.one;
    let mut setting = match (arguments.from, arguments.from_time) {
        (_, Some(time_us)) => CursorSetting::time_us(time_us),
        (Some(Position::Offset(offset)), _) => CursorSetting::offset(offset),
        (Some(Position::BeforeEnd(0)), _) => CursorSetting::end(),
        (Some(Position::BeforeEnd(records)), _) => {
            let held = cursors.offsets(shard)?;
            CursorSetting::offset(held.end.saturating_sub(records).max(held.start))
        }
        (Some(Position::Start) | None, _) => CursorSetting::start(),
    };
    if arguments.no_trim {
        setting = setting.no_trim();
    }
    let setting = arguments
        .trim_after
        .into_iter()
        .fold(setting, CursorSetting::trim_after);
    let cursor = cursors.set(shard, &one.name, setting).map_err(failure)?;
    let trims = cursor.trim_after.map(|after| {
        format!(
            "; it lets earlier segments be deleted at an age of {}",
            span(after)
        )
    });
    Ok(say(format_args!(
        "cursor {} of shard {} is at offset {}{}",
        one.name,
        shard,
        cursor.offset,
        trims.unwrap_or_default()
    ))?)
}

fn span(duration: Duration) -> String {
    match duration.as_secs() {
        0 => "0 s".to_owned(),
        seconds => age(seconds * 1000),
    }
}
