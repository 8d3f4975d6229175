//! `millrace status`: an overview of the cluster and its problems.
//!
//! It asks every member and prints a row for each shard, a column for each node, and each problem
//! with its fix. It exits with 1 if there is a problem. `--detail` and `--json` print the given
//! nodes' status without checking it for problems. Problems in other clusters of a star are only
//! warnings: a script that restarts this cluster must not wait for them.

mod details;
mod lines;
mod overview;
mod screen;

use super::nodes::{Nodes, all_at_once, ask, status, status_text};
use super::sockets::Sockets;
use super::stream::in_force;
use super::times::seconds;
use super::{Failure, say};
use clap::Args;
use lines::lines;
use millrace::operator::health::{self, is_grave};
use millrace::operator::star::problems::of_other_clusters;
use millrace::operator::{self, Answer, Step, stage};
use millrace::status::cluster::{Cluster, NoStatus};
use millrace::status::problems::Problem;
use millrace::status::problems::cluster::{one_copy, problems, warnings};
use millrace::transport::connect;
use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::time::Duration;

/// Clears a terminal and goes to its first line.
const CLEAR: &str = "\x1b[2J\x1b[H";

/// Arguments of `status`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    #[command(flatten)]
    nodes: Nodes,
    /// Refresh every second until interrupted.
    #[arg(long)]
    watch: bool,
    /// Wait up to this many seconds for the cluster to become healthy.
    #[arg(long, value_name = "SECONDS", conflicts_with = "watch")]
    #[arg(value_parser = seconds(0, u32::MAX.into()))]
    wait: Option<u64>,
    /// Print the full status of each given node as tables. The exit code says only whether they
    /// answer.
    #[arg(long, conflicts_with_all = ["watch", "wait"])]
    detail: bool,
    /// Print the status of each named node as the node sends it, one line of JSON a node. The exit
    /// code says only whether they answer.
    #[arg(long, conflicts_with_all = ["watch", "wait", "detail"])]
    json: bool,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let nodes = &arguments.nodes;
    if arguments.detail || arguments.json {
        return show_each(arguments);
    }
    if arguments.watch {
        return watch(nodes);
    }
    let wait = Duration::from_secs(arguments.wait.unwrap_or(0));
    let (cluster, further) =
        health::wait(&mut Sockets::new(), &nodes.addresses, wait, asked_further)?;
    Ok(ExitCode::from(u8::from(!show(&cluster, further)?)))
}

/// Shows the cluster again and again, until the process is interrupted.
fn watch(nodes: &Nodes) -> Result<ExitCode, Failure> {
    Ok(stage::run(&mut Sockets::new(), |survey| {
        refresh(survey.cluster(&nodes.addresses)?).map_err(operator::Failure::from)?;
        Ok(Step::wait(health::PAUSE))
    })?)
}

fn refresh(cluster: Result<Cluster, operator::Failure>) -> Result<(), Failure> {
    if std::io::stdout().is_terminal() {
        writeln!(std::io::stdout(), "{CLEAR}")?;
    }
    match cluster {
        Ok(cluster) => drop(show(&cluster, asked_further(&cluster))?),
        Err(why) => say(format_args!("! {why}"))?,
    }
    Ok(say(format_args!(""))?)
}

/// The problems that the status of the members does not show.
fn asked_further(cluster: &Cluster) -> Vec<Problem> {
    [
        in_force::of_cluster(cluster),
        health::after_restore(cluster, ask_old_nodes),
    ]
    .concat()
}

/// The old machines are usually gone, and must not delay every `status` for long.
fn ask_old_nodes(addresses: &[String]) -> Vec<Answer> {
    all_at_once(addresses, |address| {
        connect(address, Duration::from_millis(500))
            .map_err(|it| NoStatus::absent(it.to_string()))?;
        ask(address)
    })
}

/// Prints the cluster and its problems. Returns true if there are none.
fn show(cluster: &Cluster, further: Vec<Problem>) -> Result<bool, Failure> {
    overview::print(cluster)?;
    say(format_args!(""))?;
    let (grave, mild) = further.into_iter().partition(is_grave);
    let problems = lines(cluster, &[problems(cluster), grave].concat());
    let mut warnings = lines(cluster, &[warnings(cluster), mild].concat());
    let mut in_star = cluster.answering().filter(|(_, it)| it.star.is_some());
    if let Some((member, _)) = in_star.next() {
        let found = of_other_clusters(&mut Sockets::new(), std::slice::from_ref(&member.address));
        warnings.extend(found.map_err(operator::Failure::from)?);
    }
    if let Some(note) = one_copy(cluster) {
        say(format_args!("note: {note}"))?;
    }
    for warning in &warnings {
        say(format_args!("warning: {warning}"))?;
    }
    match (problems.len(), warnings.len()) {
        (0, 0) => say(format_args!("all is well"))?,
        (0, _) => say(format_args!("no problems, but see the warnings"))?,
        _ => {}
    }
    for problem in &problems {
        say(format_args!("! {problem}"))?;
    }
    Ok(problems.is_empty())
}

/// Prints the status of each node given on the command line. Fails if one does not answer.
fn show_each(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let mut errors = Vec::new();
    for address in &arguments.nodes.addresses {
        if arguments.json {
            match status_text(address) {
                Ok(text) => say(format_args!("{text}"))?,
                Err(error) => errors.push(error.why),
            }
            continue;
        }
        match status(address) {
            Ok(status) => details::print(&status)?,
            Err(why) => errors.push(why),
        }
    }
    if errors.is_empty() {
        Ok(ExitCode::SUCCESS)
    } else {
        Err(Failure::Failed(errors.join("; ")))
    }
}
