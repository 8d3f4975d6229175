//! `millrace backup`: copies and verifies the committed blocks of every log of a running cluster.
//!
//! This file has the flags and `--verify`. `backup/run.rs` finds the nodes and judges the result,
//! and `backup/copying.rs` copies one log. Read `offline/backup.rs` for the files.

mod copying;
mod run;

use super::{Failure, node_address, say};
use clap::Args;
pub(super) use copying::is_later;
use millrace::offline::backup::{Backup, Held, LastRun};
use millrace::offline::salvage::Damage;
use millrace::types::{LogId, whole};
use run::Run;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// What to do about a damaged log, while its cluster lives.
const DAMAGE_FIX: &str = "take another copy of this backup, or begin a new one in an empty \
                          directory; `millrace dump` still prints the intact records";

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
    /// Drop the records and streams that the cluster removed longer ago than this, such as 30d;
    /// default: keep them all.
    #[arg(long, value_name = "AGE", value_parser = super::times::age, conflicts_with = "verify")]
    keep: Option<Duration>,
    /// Maximum bytes per second to copy; 0 for no limit. Default: 64 MiB/s, or more to stay ahead
    /// of the appends.
    #[arg(long, value_name = "BYTES", value_parser = whole(0, u64::MAX))]
    bytes_per_s: Option<u64>,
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
            Err(damage) => {
                print_losses(&backup, log)?;
                format!("{}; fix: {DAMAGE_FIX}", damaged(&damage))
            }
            Ok(held) => {
                let Some(why) = backup.shortfall(&held) else {
                    print(&backup, &held, "sound")?;
                    continue;
                };
                format!("{why}; fix: take another copy of this backup, or run `millrace backup`")
            }
        };
        is_sound = false;
        eprintln!("millrace: {}: {fault}", backup.last_owner(log)?);
    }
    for list in backup.damaged_lists() {
        is_sound = false;
        eprintln!(
            "millrace: {} is damaged or missing, which costs no record; fix: run `millrace backup`",
            list.display()
        );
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
        LastRun::NoneComplete => Ok(()),
        _ => say(format_args!(
            "an older version wrote this backup, and did not record whether a run was complete; \
             the next `millrace backup` records that"
        )),
    }
}

/// Where a backup is damaged.
pub(super) fn damaged(damage: &Damage) -> String {
    format!(
        "{} is damaged at {}, block {}: {}",
        damage.file.display(),
        damage.position,
        damage.block,
        damage.rule
    )
}

/// Prints which offsets a damaged log lacks.
pub(super) fn print_losses(backup: &Backup, log: LogId) -> std::io::Result<()> {
    for loss in backup.losses(log)? {
        eprintln!("millrace: {loss}");
    }
    Ok(())
}

/// Prints what a log holds, and which offsets it lacks.
pub(super) fn print(backup: &Backup, held: &Held, what: &str) -> std::io::Result<()> {
    let (log, owner) = (held.log, backup.owner(held)?);
    let (start, end) = (held.start.offset.0, held.end.offset.0);
    // The free logs of a pool would hide the others.
    if owner.shard().is_none() && start == end && held.before.is_empty() {
        return Ok(());
    }
    say(format_args!(
        "{owner}: {}, {what}",
        owner.offsets(start, end)
    ))?;
    for &(from, to) in &held.before {
        let range = owner.offsets(from, to);
        say(format_args!(
            "{owner}: {range} are kept separately in {log}.offsets-{from}-{to}, for `millrace dump`"
        ))?;
    }
    for (from, to) in held.missing() {
        let range = owner.offsets(from, to);
        say(format_args!(
            "{owner}: {range} are missing: the cluster trimmed them before they were copied"
        ))?;
    }
    Ok(())
}
