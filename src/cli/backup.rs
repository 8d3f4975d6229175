//! `millrace backup`: copies and verifies the committed blocks of every log of a running cluster.
//!
//! This file has the flags and `--verify`. `backup/run.rs` finds the nodes and judges the result,
//! and `backup/copying.rs` copies one log. Read `offline/backup.rs` for the files.

mod copying;
mod run;

use super::{Failure, node_address, say};
use clap::Args;
pub(super) use copying::is_later;
use millrace::limits::CATCH_UP_BYTES_PER_S;
use millrace::offline::backup::{Backup, Held, LastRun};
use millrace::offline::salvage::Damage;
use millrace::types::{Offset, whole};
use run::Run;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Arguments of `backup`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// A node of the cluster. To name several, separate them with commas or repeat the option. The
    /// other nodes are discovered automatically.
    #[arg(long, visible_alias = "nodes", value_name = "HOST:PORT", value_parser = node_address)]
    #[arg(
        env = "MILLRACE_NODES",
        value_delimiter = ',',
        required_unless_present = "verify"
    )]
    node: Vec<String>,
    /// The backup directory: a new one, or an existing backup to extend.
    #[arg(long, value_name = "DIR", required_unless_present = "verify")]
    to: Option<PathBuf>,
    /// Maximum bytes per second to copy; 0 for no limit.
    #[arg(long, value_name = "BYTES", default_value_t = CATCH_UP_BYTES_PER_S)]
    #[arg(value_parser = whole(0, u64::MAX))]
    bytes_per_s: u64,
    /// Read a backup from end to end, and compare it with its checksums and with its last complete
    /// run. Asks no node.
    #[arg(long, value_name = "DIR", conflicts_with = "to")]
    verify: Option<PathBuf>,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    match (&arguments.verify, &arguments.to) {
        (Some(directory), _) => verify(directory),
        (None, Some(directory)) => Run::new(arguments, directory).copy(),
        (None, None) => Err(Failure::Input("--to DIR is missing".to_owned())),
    }
}

/// Reads all of a backup; exit code 1 if anything in it is damaged or missing.
fn verify(directory: &Path) -> Result<ExitCode, Failure> {
    let backup = Backup::open(directory)?;
    let mut is_sound = true;
    for log in backup.logs()? {
        let fault = match backup.verify(log)? {
            Err(damage) => damaged(&damage),
            Ok(held) => {
                let Some(why) = backup.shortfall(&held) else {
                    print(&backup, &held, "sound")?;
                    continue;
                };
                format!("{why}; fix: take another copy of this backup, or run `millrace backup`")
            }
        };
        is_sound = false;
        eprintln!("millrace: log {log}: {fault}");
    }
    if backup.last_run() == LastRun::NoneComplete {
        let text = "the backup is incomplete: every run was interrupted or failed; fix: run \
                    `millrace backup` until it exits with 0";
        return Err(Failure::Failed(text.to_owned()));
    }
    if is_sound {
        print_age(&backup)?;
    }
    Ok(ExitCode::from(u8::from(!is_sound)))
}

/// Prints up to which time a backup without shortfalls is complete.
pub(super) fn print_age(backup: &Backup) -> std::io::Result<()> {
    match backup.last_run() {
        LastRun::Complete(time) => say(format_args!("the last complete run began at {time}")),
        _ => say(format_args!(
            "an older version wrote this backup, and did not record whether a run was complete; \
             the next `millrace backup` records that"
        )),
    }
}

/// Where a backup is damaged, and what to do.
pub(super) fn damaged(damage: &Damage) -> String {
    format!(
        "{} is damaged at {}, block {}: {}; fix: take another copy of this backup, or begin a \
         new one in an empty directory",
        damage.file.display(),
        damage.position,
        damage.block,
        damage.rule
    )
}

/// Prints what a log holds, and which offsets it lacks.
pub(super) fn print(backup: &Backup, held: &Held, what: &str) -> std::io::Result<()> {
    let Held {
        log, start, end, ..
    } = held;
    // The free logs of a pool would hide the others.
    if log.shard.0 >= backup.shards() && start.offset == end.offset && held.before.is_empty() {
        return Ok(());
    }
    let tag = backup.tag(held)?;
    let owner = match tag.label {
        Some(label) => format!(" (shard {} of stream {})", label.shard, label.name),
        None if log.shard.0 == backup.shards() => " (list of streams)".to_owned(),
        None => String::new(),
    };
    // Clients count from the start of their stream, which may not be the log's first.
    let offsets = |from: u64, to: u64| {
        if from < to && to <= tag.start.offset.0 {
            return format!("offsets {from} to {to} of deleted streams");
        }
        let [from, to] = [from, to].map(|it| tag.start.shown_offset(Offset(it)));
        format!("offsets {from} to {to}")
    };
    let range = offsets(start.offset.0, end.offset.0);
    say(format_args!(
        "log {log}: blocks {} to {}, {range}, {what}{owner}",
        start.block, end.block
    ))?;
    for &(from, to) in &held.before {
        let range = offsets(from, to);
        say(format_args!(
            "log {log}: {range} are kept separately in {log}.offsets-{from}-{to}"
        ))?;
    }
    for (from, to) in held.missing() {
        let range = offsets(from, to);
        say(format_args!(
            "log {log}: {range} are missing: the cluster trimmed them before they were copied"
        ))?;
    }
    Ok(())
}
