//! `millrace promote SHARD NODE`: hands the leadership of a shard to another node.
//!
//! It sends the request to the current leader's HTTP port and waits until that node reports the new
//! leader. The old leader holds appends back meanwhile, so none fails. The move is temporary: the
//! shard later returns to its preferred leader, which the configuration determines.

use super::http::{admin_port, post};
use super::nodes::Nodes;
use super::{Failure, say};
use clap::Args;
use millrace::status_json::Status;
use millrace::wire::streams::DEFAULT;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// How long to wait for the new leader. Any successful hand-over takes less.
const PATIENCE: Duration = Duration::from_secs(10);
/// Poll interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Arguments of `promote`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// The shard.
    shard: u16,
    /// The id of the new leader.
    to: u32,
    /// The stream of the shard.
    #[arg(long, value_name = "NAME", default_value = DEFAULT, value_parser = super::stream::name)]
    stream: String,
    #[command(flatten)]
    nodes: Nodes,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let Arguments {
        shard,
        to,
        stream,
        nodes,
    } = arguments;
    let (log, shard) = if stream == DEFAULT {
        (*shard, shard.to_string())
    } else {
        (log_of(nodes, stream, *shard)?, format!("{stream}/{shard}"))
    };
    let (port, path) = (
        leaders_port(nodes, log)?,
        format!("/shards/{log}/promote/{to}"),
    );
    post(&port, &path, "").map_err(|(Failure::Failed(why) | Failure::Input(why))| {
        Failure::Failed(why.replace(&format!("shard {log}"), &format!("shard {shard}")))
    })?;
    say(format_args!(
        "shard {shard} is being handed over to node {to}"
    ))?;
    let until = Instant::now() + PATIENCE;
    while Instant::now() < until {
        if leader(&nodes.first()?.status, log) == Some(*to) {
            say(format_args!(
                "node {to} leads shard {shard}; where leaders are elected, the shard's preferred \
                 node gets it back once it has been caught up for 10 s"
            ))?;
            return Ok(ExitCode::SUCCESS);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    let text = format!(
        "node {to} did not take shard {shard} over; see the logs of both nodes, and try again"
    );
    Err(Failure::Failed(text))
}

fn log_of(nodes: &Nodes, stream: &str, shard: u16) -> Result<u16, Failure> {
    let cluster = super::cluster::ask(nodes)?;
    let is_it = |log: &_| {
        cluster
            .stream(*log)
            .is_some_and(|it| it.name == stream && it.shard == shard)
    };
    let missing = || {
        Failure::Failed(format!(
            "no node has shard {shard} of {stream}; fix: see `millrace stream list`"
        ))
    };
    Ok(cluster
        .logs()
        .into_iter()
        .find(is_it)
        .ok_or_else(missing)?
        .1)
}

/// The HTTP address of the shard's leader. If the answering node knows no leader, returns that
/// node's own address, so that it can explain the refusal.
fn leaders_port(nodes: &Nodes, shard: u16) -> Result<String, Failure> {
    let answer = nodes.first()?;
    let leader = leader(&answer.status, shard);
    let other = leader.filter(|leader| answer.status.node != *leader);
    let address = other.and_then(|leader| answer.status.address_of(leader));
    admin_port(address.unwrap_or(&answer.address))
}

/// The leader of a shard, as far as a node knows.
fn leader(status: &Status, shard: u16) -> Option<u32> {
    status.shard(shard)?.leader
}
