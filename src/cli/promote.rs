//! `millrace promote SHARD NODE`: hands the leadership of a shard to another node.
//!
//! It sends the request to the current leader's HTTP port and waits until that node reports the new
//! leader. The old leader holds appends back meanwhile, so none fails. The move is temporary: the
//! shard later returns to its preferred leader, which the configuration determines.

use super::http::{admin_port, order};
use super::nodes::Nodes;
use super::{Failure, say};
use clap::Args;
use millrace::status_json::Status;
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
    #[command(flatten)]
    nodes: Nodes,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let Arguments { shard, to, nodes } = arguments;
    order(
        &leaders_port(nodes, *shard)?,
        &format!("/shards/{shard}/promote/{to}"),
    )?;
    let until = Instant::now() + PATIENCE;
    while Instant::now() < until {
        if leader(&nodes.first()?.status, *shard) == Some(*to) {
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
