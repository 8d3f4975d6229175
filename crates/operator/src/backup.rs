//! `millrace backup`: copies and verifies the committed blocks of every log of a running cluster.
//!
//! This file has `--verify`. `backup/run.rs` finds the nodes and judges the result, and
//! `backup/copying.rs` copies one log. Read `node/src/offline/backup.rs` for the files.

mod copying;
mod run;
mod source;

use crate::{Failure, World};
use millrace_node::offline::backup::{Backup, Held, LastRun};
use millrace_node::offline::salvage::Damage;
use millrace_wire::types::LogId;
pub use run::{Request, copy};
pub(crate) use source::is_later;
pub use source::{Connect, Source};
use std::path::Path;

/// What to do about a damaged log, while its cluster lives.
const DAMAGE_FIX: &str = "take another copy of this backup, or begin a new one in an empty \
                          directory; `millrace dump` still prints the intact records";

/// Reads all of a backup. Returns false if anything in it is damaged or missing.
pub fn verify(world: &mut dyn World, directory: &Path) -> Result<bool, Failure> {
    let backup = Backup::open(directory)?;
    let mut is_sound = true;
    for log in backup.logs()? {
        let fault = match backup.verify(log)? {
            Err(damage) => {
                print_losses(world, &backup, log)?;
                format!("{}; fix: {DAMAGE_FIX}", damaged(&damage))
            }
            Ok(held) => {
                let Some(why) = backup.shortfall(&held) else {
                    print(world, &backup, &held, "sound")?;
                    continue;
                };
                format!("{why}; fix: take another copy of this backup, or run `millrace backup`")
            }
        };
        is_sound = false;
        note!(world, "{}: {fault}", backup.last_owner(log)?)?;
    }
    for list in backup.damaged_lists() {
        is_sound = false;
        note!(
            world,
            "{} is damaged or missing, which costs no record; fix: run `millrace backup`",
            list.display()
        )?;
    }
    if backup.last_run() == LastRun::NoneComplete {
        let text = "the backup is incomplete: every run was interrupted or failed; fix: run \
                    `millrace backup` until it exits with 0";
        return Err(Failure::new(text.to_owned()));
    }
    if is_sound {
        print_age(world, &backup)?;
    }
    Ok(is_sound)
}

/// Prints up to which time a backup without shortfalls is complete.
pub fn print_age(world: &mut dyn World, backup: &Backup) -> Result<(), Failure> {
    match backup.last_run() {
        LastRun::Complete(time) => Ok(say!(world, "the last complete run began at {time}")?),
        LastRun::NoneComplete => Ok(()),
        _ => Ok(say!(
            world,
            "a release before 0.2 wrote this backup, and did not record whether a run was \
             complete; the next `millrace backup` records that"
        )?),
    }
}

/// Where a backup is damaged.
pub(crate) fn damaged(damage: &Damage) -> String {
    format!(
        "{} is damaged at {}, block {}: {}",
        damage.file.display(),
        damage.position,
        damage.block,
        damage.rule
    )
}

/// Prints which offsets a damaged log lacks.
pub(crate) fn print_losses(
    world: &mut dyn World,
    backup: &Backup,
    log: LogId,
) -> Result<(), Failure> {
    for loss in backup.losses(log)? {
        note!(world, "{loss}")?;
    }
    Ok(())
}

/// Prints what a log holds, and which offsets it lacks.
pub(crate) fn print(
    world: &mut dyn World,
    backup: &Backup,
    held: &Held,
    what: &str,
) -> Result<(), Failure> {
    let (log, owner) = (held.log, backup.owner(held)?);
    let (start, end) = (held.start.offset.0, held.end.offset.0);
    // The free logs of a pool would hide the others.
    if owner.shard().is_none() && start == end && held.before.is_empty() {
        return Ok(());
    }
    say!(world, "{owner}: {}, {what}", owner.offsets(start, end))?;
    if owner.needs_no_history() {
        return Ok(());
    }
    for &(from, to) in &held.before {
        let range = owner.offsets(from, to);
        say!(
            world,
            "{owner}: {range} are kept separately in {log}.offsets-{from}-{to}, for `millrace dump`"
        )?;
    }
    for (from, to) in held.missing() {
        let range = owner.offsets(from, to);
        say!(
            world,
            "{owner}: {range} are missing: the cluster trimmed them before they were copied"
        )?;
    }
    Ok(())
}
