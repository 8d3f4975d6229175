//! `millrace replace NODE`: replaces a node's lost disk with a blank one.
//!
//! Run it on the new machine, with the replaced node's configuration. It sends the new disk id and
//! the node's address to every peer. Each peer stores them and refuses the old disk from then on.
//! The command then waits until the new node has caught up. It is safe to repeat.

use super::nodes::status;
use super::{ConfigArguments, Failure, say};
use clap::Args;
use millrace::config::Config;
use millrace::runtime::{replace, secret};
use millrace::security::{Security, member};
use millrace::status_json::Status;
use millrace::types::NodeId;
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long to retry a peer that refuses the new disk. The nodes may have to reconnect first.
const ORDER: Duration = Duration::from_secs(10);
/// How long the new node may take to answer.
const ANSWER: Duration = Duration::from_secs(10);
const LOOK: Duration = Duration::from_millis(200);

/// Arguments of `replace`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// The id of the node that is replaced; the configuration must be that node's.
    node: u32,
    #[command(flatten)]
    config: ConfigArguments,
    /// Seconds to wait until the new node has all records.
    #[arg(long, value_name = "SECONDS", default_value_t = 3600)]
    wait: u64,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let config = arguments.config.load()?;
    let node = config.node.id;
    if node.0 != arguments.node {
        let text = format!(
            "replace: the configuration is that of node {node}, not of node {}; fix: run it on \
             the new machine, with the configuration that its node starts with",
            arguments.node
        );
        return Err(Failure::Input(text));
    }
    let security = Arc::new(Security::load(&config, secret::read(&config)?)?);
    super::credentials::set(member::credentials(&security));
    announce_disk(&config, &security)?;
    wait_for_records(&config, Duration::from_secs(arguments.wait))
}

/// Sends the new disk id to all other nodes. So many must accept it that the old disk can no longer
/// be part of a majority. The remaining nodes learn the id from the nodes that accepted it.
fn announce_disk(config: &Config, security: &Security) -> Result<(), Failure> {
    let standing = replace::standing(config)?;
    let until = Instant::now() + ORDER;
    let nodes = config.cluster.nodes.iter();
    let others = nodes.filter(|other| other.id != config.node.id);
    let mut refused: BTreeMap<NodeId, (&str, String)> = others
        .map(|other| (other.id, (other.address.as_str(), String::new())))
        .collect();
    let all = config.cluster.nodes.len();
    while !refused.is_empty() {
        refused.retain(|other, (address, why)| {
            let told = replace::order(config, security, &standing, (*other, address));
            told.map_err(|error| *why = error).is_err()
        });
        if Instant::now() >= until {
            break;
        }
        std::thread::sleep(LOOK);
    }
    for (other, (address, why)) in &refused {
        say(format_args!(
            "node {other} ({address}) was not updated: {why}"
        ))?;
    }
    let (told, needed) = (all - 1 - refused.len(), (all / 2 + 1).min(all - 1));
    if told < needed {
        let hosts = match config.tls.node_ca_file {
            Some(_) => ". This node's certificate must name both its old and its new host",
            None => "",
        };
        let text = format!(
            "{told} nodes accept the new disk, {needed} are needed; fix: see above, then repeat \
             the command{hosts}"
        );
        return Err(Failure::Failed(text));
    }
    let (node, disk) = (config.node.id, standing.disk);
    say(format_args!(
        "{told} nodes accept disk {disk:016x} as node {node}; its former disk is refused"
    ))?;
    Ok(())
}

/// The high watermark of each log in a node's status.
fn committed(status: &Status) -> BTreeMap<(u32, u16), u64> {
    let logs = status.shards.iter();
    logs.map(|log| (log.id(), log.high_watermark)).collect()
}

/// Waits until the new node reaches the high watermarks that its peers had when the wait began.
fn wait_for_records(config: &Config, limit: Duration) -> Result<ExitCode, Failure> {
    let node = config.node.id;
    let own = config.cluster.address(node).unwrap_or_default();
    let mut wanted: BTreeMap<(u32, u16), u64> = BTreeMap::new();
    for other in config.cluster.nodes.iter().filter(|other| other.id != node) {
        for (log, end) in status(&other.address).iter().flat_map(committed) {
            let most = wanted.entry(log).or_default();
            *most = end.max(*most);
        }
    }
    let began = Instant::now();
    let mut answered = false;
    while began.elapsed() < limit {
        let answer = status(own).ok();
        answered |= answer.is_some();
        if !answered && began.elapsed() >= ANSWER {
            say(format_args!(
                "node {node} does not run yet; start it: it gets all records by itself"
            ))?;
            return Ok(ExitCode::SUCCESS);
        }
        let has = answer.as_ref().map(committed).unwrap_or_default();
        let behind = wanted.iter().filter(|(log, end)| has.get(log) < Some(end));
        if answer.is_some() && behind.count() == 0 {
            say(format_args!("node {node} has all records"))?;
            return Ok(ExitCode::SUCCESS);
        }
        std::thread::sleep(LOOK);
    }
    let text = format!(
        "node {node} does not have all records after {} s; it keeps catching up; see `millrace \
         status --node {own}`",
        limit.as_secs()
    );
    Err(Failure::Failed(text))
}
