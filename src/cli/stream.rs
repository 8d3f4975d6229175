//! `millrace stream`: creates, lists, grows, changes, deletes and repairs streams.
//!
//! The library does the work. A change that can delete records or move keys needs `--yes`.

pub(super) mod in_force;

use super::credentials::credentials;
use super::nodes::Nodes;
use super::sockets::Sockets;
use super::star::end_preview;
use super::table::{aligned, bytes, cell};
use super::times::{self, milliseconds};
use super::{Failure, MS_MOST, say};
use clap::{Args, Subcommand};
use in_force::Copies;
use millrace::blocking::Streams;
use millrace::client::streams::Raised;
use millrace::config::size;
use millrace::limits::MAX_SHARDS;
use millrace::operator;
use millrace::types::whole;
use millrace::wire::membership::facts::TrimLimits;
use millrace::wire::names::StreamName;
use millrace::wire::streams::DEFAULT;
use millrace::{Error, Retention, StreamInfo, StreamsConfig};
use std::process::ExitCode;
use std::time::Duration;

/// Each unit with its size, the largest first.
const SECONDS: &[(&str, u64)] = &[("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1)];

/// Arguments of `stream`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create a stream. Repeating the command is safe.
    Create(Create),
    /// Show all streams and sizes, the shards whose limits differ, and how many more shards fit.
    List {
        #[command(flatten)]
        place: Place,
        /// Print one line of JSON for each stream.
        #[arg(long)]
        json: bool,
    },
    /// Add shards to a stream. Most keys then go to another shard.
    Grow(Grow),
    /// Change what a stream keeps. For `default`, this overrules the nodes' files from now on.
    Set(Set),
    /// Delete a stream with its records and cursors.
    Delete(Change),
    /// List every stream again that has records, after a restore or a forced promotion.
    Repair(Place),
}

#[derive(Args, Debug)]
struct Place {
    #[command(flatten)]
    nodes: Nodes,
    /// Timeout for connecting and for each request, milliseconds.
    #[arg(long, default_value_t = 10_000, value_parser = milliseconds(1, MS_MOST))]
    timeout_ms: u64,
}

/// A limit as a flag gives it; `None` is the word `none`.
#[derive(Clone, Copy, Debug)]
struct Limit<T>(Option<T>);

#[derive(Args, Debug)]
struct Limits {
    /// Trim each shard to this size, such as 10GiB, or `none`. It keeps at least two segments.
    #[arg(long, value_name = "SIZE", value_parser = size_limit)]
    retention_bytes: Option<Limit<u64>>,
    /// Trim segments of this age, such as 7d, or `none`.
    #[arg(long, value_name = "AGE", value_parser = age_limit)]
    retention_age: Option<Limit<Duration>>,
}

#[derive(Args, Debug)]
struct Create {
    /// Its name: up to 249 letters, digits, dots, _ and -.
    #[arg(value_parser = name)]
    name: String,
    #[command(flatten)]
    place: Place,
    /// Its number of shards. That many workers of a group can share the stream.
    #[arg(long, default_value_t = 1, value_parser = whole(1, MAX_SHARDS as u16))]
    shards: u16,
    /// Keep the newest record of each key for ever, and remove the older ones in the background.
    #[arg(long, conflicts_with_all = ["retention_bytes", "retention_age"])]
    compact: bool,
    #[command(flatten)]
    limits: Limits,
}

#[derive(Args, Debug)]
struct Grow {
    #[command(flatten)]
    stream: Change,
    /// How many shards it is to have in all.
    #[arg(long, value_parser = whole(1, MAX_SHARDS as u16))]
    shards: u16,
}

#[derive(Args, Debug)]
struct Set {
    #[command(flatten)]
    stream: Change,
    #[command(flatten)]
    limits: Limits,
}

#[derive(Args, Debug)]
struct Change {
    /// The stream.
    #[arg(value_parser = name)]
    name: String,
    #[command(flatten)]
    place: Place,
    /// Make the change. Without this flag nothing is changed.
    #[arg(long)]
    yes: bool,
}

/// A stream's name as a flag gives it.
pub(super) fn name(text: &str) -> Result<String, &'static str> {
    StreamName::new(text)
        .map(|it| it.to_string())
        .ok_or(StreamName::RULE)
}

fn size_limit(text: &str) -> Result<Limit<u64>, &'static str> {
    if text.eq_ignore_ascii_case("none") {
        return Ok(Limit(None));
    }
    let bytes = size::parse(text).ok();
    let rule = "must be a whole number above 0, as in 1000000, 500MB or 10GiB, or `none`";
    bytes.filter(|it| *it > 0).map(Some).map(Limit).ok_or(rule)
}

fn age_limit(text: &str) -> Result<Limit<Duration>, &'static str> {
    if text.eq_ignore_ascii_case("none") {
        return Ok(Limit(None));
    }
    times::age(text).map(Some).map(Limit)
}

impl Limits {
    fn retention(&self) -> Retention {
        let all = Retention::new();
        let all = self.retention_bytes.map_or(all, |it| all.bytes(it.0));
        self.retention_age.map_or(all, |it| all.age(it.0))
    }
}

impl Place {
    fn connect(&self, config: StreamsConfig) -> Result<Streams, Failure> {
        let patience = Duration::from_millis(self.timeout_ms);
        let config = config
            .credentials(credentials())
            .timeout(patience)
            .connect_timeout(patience);
        Ok(Streams::connect(&self.nodes.addresses, &config)?)
    }
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    match &arguments.action {
        Action::Create(it) => {
            let streams = it.place.connect(StreamsConfig::new())?;
            let retention = match it.compact {
                true => Retention::new().compacted(),
                false => it.limits.retention(),
            };
            let made = streams
                .create(&it.name, it.shards, retention)
                .map_err(unfinished)?;
            say(format_args!(
                "stream {} has {} and keeps {}",
                made.name,
                shards(&made),
                keeps(&made)
            ))?;
            if retention == Retention::new() {
                let (world, seeds) = (&mut Sockets::new(), &it.place.nodes.addresses);
                operator::streams::warn_of_node_retention(world, seeds, &made.name)?;
            }
        }
        Action::List { place, json: true } => list_as_json(place)?,
        Action::List { place, json: false } => {
            let streams = place.connect(StreamsConfig::new().only_lists())?;
            let copies = list(&streams, place)?;
            let patience = Duration::from_millis(place.timeout_ms);
            for problem in in_force::of_nodes(&streams, copies, &place.nodes.addresses, patience) {
                say(format_args!("{problem}"))?;
            }
        }
        Action::Grow(it) => grow(&it.stream, it.shards)?,
        Action::Set(it) => set(&it.stream, &it.limits)?,
        Action::Delete(it) => delete(it)?,
        Action::Repair(place) => {
            let streams = place.connect(StreamsConfig::new())?;
            tell_raised(&streams.repair_and_report().map_err(unfinished)?)?;
            drop(list(&streams, place)?);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Repairs the streams of a cluster that has just lost the ends of its logs.
pub(super) fn repair_at(nodes: &[String]) -> Result<(), Failure> {
    let config = StreamsConfig::new().credentials(credentials());
    let raised = Streams::connect(nodes.to_vec(), &config)
        .and_then(|it| it.repair_and_report())
        .map_err(|error| {
            Failure::Failed(format!(
                "the cluster takes appends, but its streams are not repaired: {error}; then run \
                 `millrace stream repair`"
            ))
        })?;
    tell_raised(&raised)?;
    Ok(say(format_args!(
        "the streams are repaired: see `millrace stream list`"
    ))?)
}

/// Prints what a repair has raised.
fn tell_raised(raised: &[Raised]) -> Result<(), Failure> {
    for it in raised {
        let (name, from, to) = (it.name, limits_text(it.from), limits_text(it.to));
        say(format_args!(
            "raised what stream {name} keeps from {from} to {to}"
        ))?;
    }
    Ok(())
}

fn unfinished(error: Error) -> Failure {
    match error.failure() {
        None if matches!(error, Error::Setting(..)) => Failure::Input(error.to_string()),
        None | Some(millrace::Failure::Refused { .. }) => error.into(),
        Some(_) => Failure::Failed(format!(
            "{error}; then repeat this command, which may be half done"
        )),
    }
}

fn grow(Change { name, place, yes }: &Change, wanted: u16) -> Result<(), Failure> {
    let streams = place.connect(StreamsConfig::new())?;
    if *yes {
        let grown = shards(&streams.grow(name, wanted).map_err(unfinished)?);
        return Ok(say(format_args!(
            "stream {name} has {grown}\nclients of millrace 0.4 or older need a restart to see them"
        ))?);
    }
    let now = streams.check_growth(name, wanted).map_err(unfinished)?;
    if now.shards == wanted {
        return Ok(say(format_args!("stream {name} has {}", shards(&now)))?);
    }
    say(format_args!(
        "stream {name} has {}, and would have {wanted} for good\nmost keys would move, so a key's \
         new records may be read before its older ones",
        shards(&now)
    ))?;
    end_preview()
}

fn set(Change { name, place, yes }: &Change, limits: &Limits) -> Result<(), Failure> {
    if limits.retention() == Retention::new() {
        let text = "nothing to set; fix: pass --retention-bytes or --retention-age";
        return Err(Failure::Input(text.to_owned()));
    }
    let streams = place.connect(StreamsConfig::new())?;
    if *yes {
        let changed = streams.set(name, limits.retention()).map_err(unfinished)?;
        return Ok(say(format_args!(
            "stream {name} keeps {}",
            keeps(&changed)
        ))?);
    }
    let mut stream = streams.get(name)?;
    limits.retention().check_for(&stream).map_err(unfinished)?;
    let before = keeps(&stream);
    stream.has_known_limits = true;
    stream.retention_bytes = limits
        .retention_bytes
        .map_or(stream.retention_bytes, |it| it.0);
    stream.retention_age = limits.retention_age.map_or(stream.retention_age, |it| it.0);
    let after = keeps(&stream);
    say(format_args!(
        "stream {name} keeps {before}, and would keep {after}"
    ))?;
    end_preview()
}

fn delete(Change { name, place, yes }: &Change) -> Result<(), Failure> {
    let streams = place.connect(StreamsConfig::new())?;
    if *yes || name == DEFAULT {
        streams.delete(name).map_err(unfinished)?;
        return Ok(say(format_args!("stream {name} is deleted"))?);
    }
    let shards = shards(&streams.get(name)?);
    say(format_args!(
        "stream {name} would lose its {shards}, with all records and cursors"
    ))?;
    end_preview()
}

/// Prints the streams. Returns the copies that gave their sizes.
fn list(streams: &Streams, place: &Place) -> Result<Result<Copies, String>, Failure> {
    let all = streams.list()?;
    let copies = in_force::ask(
        &place.nodes.addresses,
        Duration::from_millis(place.timeout_ms),
    );
    let mut lines = vec![
        ["stream", "shards", "keeps", "size", "disk"]
            .map(str::to_owned)
            .to_vec(),
    ];
    for it in &all {
        let known = copies.as_ref().ok();
        let shown = |size: Option<u64>| size.map_or("?".to_owned(), bytes);
        lines.push(vec![
            cell(&it.name),
            cell(it.shards),
            keeps(it),
            shown(known.and_then(|copies| copies.size(&it.logs))),
            shown(known.and_then(|copies| copies.disk_bytes(&it.logs))),
        ]);
    }
    aligned(&lines)?;
    for StreamInfo {
        name,
        shards,
        is_deleting,
        logs,
        ..
    } in &all
    {
        if *is_deleting {
            say(format_args!(
                "{name} is half deleted; fix: millrace stream delete {name} --yes"
            ))?;
        } else if usize::from(*shards) < logs.len() {
            let fix = format!("millrace stream grow {name} --shards {} --yes", logs.len());
            say(format_args!("{name} is half grown; fix: {fix}"))?;
        } else if let Some(shard) = logs.iter().position(Option::is_none) {
            let fix = "start all nodes or delete a stream, then `millrace stream repair`";
            say(format_args!(
                "{name}/{shard} is lost, and not made again yet; fix: {fix}"
            ))?;
        }
    }
    Ok(copies)
}

fn list_as_json(place: &Place) -> Result<(), Failure> {
    let all = place.connect(StreamsConfig::new().only_lists())?.list()?;
    let copies = in_force::ask(
        &place.nodes.addresses,
        Duration::from_millis(place.timeout_ms),
    )
    .ok();
    for it in &all {
        let line = serde_json::json!({
            "stream": it.name,
            "shards": it.shards,
            "has_own_retention": it.has_own_retention,
            "retention_bytes": it.retention_bytes,
            "retention_age_s": it.retention_age.map(|it| it.as_secs()),
            "bytes": copies.as_ref().and_then(|copies| copies.size(&it.logs)),
            "disk_bytes": copies.as_ref().and_then(|copies| copies.disk_bytes(&it.logs)),
            "compact": it.is_compacted,
            "is_deleting": it.is_deleting,
        });
        say(format_args!("{line}"))?;
    }
    Ok(())
}

fn shards(stream: &StreamInfo) -> String {
    match stream.shards {
        1 => "1 shard".to_owned(),
        count => format!("{count} shards"),
    }
}

fn keeps(stream: &StreamInfo) -> String {
    if !stream.has_known_limits {
        return "what the nodes' files say".to_owned();
    }
    if stream.is_compacted {
        return "the newest of each key".to_owned();
    }
    limits_text(TrimLimits {
        bytes: stream.retention_bytes,
        age_s: stream.retention_age.map(|it| it.as_secs()),
    })
}

fn limits_text(limits: TrimLimits) -> String {
    let bytes = limits.bytes.map(|it| in_units(it, size::UNITS));
    match (limits.age_s.map(|it| in_units(it, SECONDS)), bytes) {
        (None, None) => "everything".to_owned(),
        (Some(age), None) => age,
        (None, Some(bytes)) => format!("{bytes} a shard"),
        (Some(age), Some(bytes)) => format!("{age}, at most {bytes} a shard"),
    }
}

/// A number in the largest unit that divides it.
fn in_units(number: u64, units: &[(&str, u64)]) -> String {
    let found = units.iter().find(|(_, size)| number.is_multiple_of(*size));
    let (name, size) = found.expect("the last unit is 1");
    format!("{}{name}", number / size)
}
