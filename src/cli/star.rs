//! `millrace star`: shows and changes a star, a primary cluster and the secondaries that mirror it.
//!
//! An *order* is a request to change the star's topology. A node checks an order against its own
//! log only. These commands add the checks that need the status of other nodes, send the order, and
//! wait until it has taken effect. Without `--yes` they stop after the checks. Read `star/watch.rs`
//! first, then the file of each subcommand.

mod add;
mod apply;
pub(super) mod diverged;
mod order;
pub(super) mod problems;
mod promote;
mod rejoin;
mod show;
mod switch;
mod watch;

pub(super) use watch::decode;

use super::{Failure, say};
use clap::{Args, Subcommand};
use millrace::star::change::OrderError;
use std::process::ExitCode;

/// Arguments of `star`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Add a secondary that `millrace init --mirror-of` has made.
    Add(add::Arguments),
    /// Add and remove secondaries, and change addresses, so that the star matches a file.
    Apply(apply::Arguments),
    /// Show the topology and every log of every cluster. Exits with 1 if any has a problem.
    Show(show::Arguments),
    /// Make a secondary the primary without losing a record.
    Switch(switch::Arguments),
    /// Make the given nodes' cluster the primary after the primary has failed.
    Promote(promote::Arguments),
    /// Move aside the records of a stopped node that the current primary does not have.
    Rejoin(rejoin::Arguments),
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    match &arguments.action {
        Action::Add(arguments) => add::run(arguments),
        Action::Apply(arguments) => apply::run(arguments),
        Action::Show(arguments) => return show::run(arguments),
        Action::Switch(arguments) => switch::run(arguments),
        Action::Promote(arguments) => promote::run(arguments),
        Action::Rejoin(arguments) => rejoin::run(arguments),
    }?;
    Ok(ExitCode::SUCCESS)
}

impl From<OrderError> for Failure {
    fn from(refusal: OrderError) -> Failure {
        Failure::Failed(refusal.to_string())
    }
}

pub(super) fn end_preview() -> Result<(), Failure> {
    Ok(say(format_args!(
        "nothing was changed: pass --yes to do it"
    ))?)
}
