//! The arguments of `millrace star`. `operator/src/star.rs` has the procedures.

pub(super) mod diverged;
mod rejoin;
mod show;

use super::nodes::Nodes;
use super::sockets::Sockets;
use super::{Failure, node_address, plan_file};
use clap::{Args, Subcommand};
use millrace::operator::{stage, star};
use millrace::plans;
use millrace::star::change::OrderError;
use millrace::types::{OriginId, whole};
use std::path::PathBuf;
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
    Add(Add),
    /// Add and remove secondaries, and change addresses, so that the star matches a file.
    Apply(Apply),
    /// Show the topology and every log of every cluster. Exits with 1 if any has a problem.
    Show(show::Arguments),
    /// Make a secondary the primary without losing a record.
    Switch(Switch),
    /// Make the given nodes' cluster the primary after the primary has failed.
    Promote(Promote),
    /// Move aside the records of a stopped node that the current primary does not have.
    Rejoin(rejoin::Arguments),
}

#[derive(Args, Debug)]
struct Add {
    /// Any node of the site that `millrace init --mirror-of` has made.
    #[arg(value_name = "HOST:PORT", value_parser = node_address)]
    site: String,
    #[command(flatten)]
    nodes: Nodes,
    /// Skip the records that were written so far.
    #[arg(long)]
    from_now: bool,
    /// Make the change. Without this flag nothing is changed.
    #[arg(long)]
    yes: bool,
}

#[derive(Args, Debug)]
struct Apply {
    /// The star file: the primary, and every cluster with the addresses of its nodes.
    file: PathBuf,
    /// Make the change. Without this flag nothing is changed.
    #[arg(long)]
    yes: bool,
}

#[derive(Args, Debug)]
struct Switch {
    /// The id of the new primary.
    #[arg(value_parser = whole(1, u32::MAX))]
    cluster: u32,
    #[command(flatten)]
    nodes: Nodes,
    /// Make the change. Without this flag nothing is changed.
    #[arg(long)]
    yes: bool,
}

#[derive(Args, Debug)]
struct Promote {
    /// Accept that the log loses the records which this cluster has not mirrored.
    #[arg(long, required = true)]
    force: bool,
    #[command(flatten)]
    nodes: Nodes,
    /// Make the change. Without this flag nothing is changed.
    #[arg(long)]
    yes: bool,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let world = &mut Sockets::new();
    match &arguments.action {
        Action::Add(it) => star::add(world, &it.nodes.addresses, &it.site, it.from_now, it.yes)?,
        Action::Apply(it) => {
            let plan = plan_file::read(&it.file, plans::star::parse)?;
            star::apply(world, plan, it.yes)?;
        }
        Action::Show(it) => return show::run(it),
        Action::Switch(it) => {
            star::switch(world, &it.nodes.addresses, OriginId(it.cluster), it.yes)?
        }
        Action::Promote(it) => star::promote(world, &it.nodes.addresses, it.yes)?,
        Action::Rejoin(it) => rejoin::run(it)?,
    }
    Ok(ExitCode::SUCCESS)
}

impl From<OrderError> for Failure {
    fn from(refusal: OrderError) -> Failure {
        Failure::Failed(refusal.to_string())
    }
}

pub(super) fn end_preview() -> Result<(), Failure> {
    Ok(stage::end_preview(&mut Sockets::new())?)
}
