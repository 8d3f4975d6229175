//! `millrace replace NODE`: replaces a node's lost disk with a blank one.
//!
//! Run it on the new machine, with the replaced node's configuration. It asks every peer first.
//! Then it sends the new disk id and the node's address to every peer. Each peer stores them and
//! refuses the old disk from then on. The command then waits until the new node has caught up, and
//! until its star, if any, lists the new address. It is safe to repeat.
//!
//! The configuration may name only some of the nodes, and a blank disk has no list. So the peers
//! and the majority come from the lists that the peers send back.

use super::nodes::{status, statuses};
use super::resize::{ask_newest, patiently};
use super::times::seconds;
use super::{ConfigArguments, Failure, say};
use clap::Args;
use millrace::config::{Config, NodeList};
use millrace::datadir::identity;
use millrace::membership::{Irreplaceable, may_replace, needed_to_replace};
use millrace::runtime::replace;
use millrace::security::{RENEW, Security};
use millrace::status::cluster::LogKey;
use millrace::status_json::{Log, Role, Status};
use millrace::types::NodeId;
use millrace::wire::disks::Standing;
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// How long to retry a peer that refuses the new disk. The nodes may have to reconnect first.
const ORDER: Duration = Duration::from_secs(10);
/// How long the new node may take to answer.
const ANSWER: Duration = Duration::from_secs(10);
/// How long a star may take to list the new address. Its primary may have to elect a leader first.
const LISTED: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const BOTH_HOSTS: &str = ". This node's certificate must name both its old and its new host";

/// How long to wait for a new node's records.
#[derive(Clone, Copy)]
pub(super) enum Patience {
    /// The node may also not be started yet.
    InAll(Duration),
    WithoutProgress(Duration),
}

/// Arguments of `replace`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// The id of the node that is replaced; the configuration must be that node's.
    node: u32,
    #[command(flatten)]
    config: ConfigArguments,
    /// Seconds to wait until the new node has all records.
    #[arg(long, value_name = "SECONDS", default_value_t = 3600)]
    #[arg(value_parser = seconds(0, u64::MAX))]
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
    let list = identity::node_list(&config);
    if !list.has_peers() && config.cluster.join {
        return Err(Failure::Failed(format!(
            "replace: the configuration names no other node; fix: at its old address the node is \
             accepted by itself; elsewhere, use `millrace init --join HOST:PORT --node-id {node}`"
        )));
    }
    if !list.has_peers() {
        let text = "replace: a cluster of one node has no other node to copy from; fix: restore a \
                    backup; in a star, start a secondary empty and give its new address to \
                    `millrace star apply`, or promote a secondary if this was the primary";
        return Err(Failure::Failed(text.to_owned()));
    }
    let security = super::credentials::act_as_node(&config)?;
    let standing = replace::standing(&config)?;
    // The peers may still be connected to a machine that has just lost its power.
    patiently(|| ask_peers(&config, &security, standing.disk))?;
    let list = announce_disk(&config, &security, &standing)?;
    security.set_members(&list);
    let peers = Vec::from_iter(list.peers().map(|(_, address)| address.to_owned()));
    let logs = config
        .cluster
        .logs()
        .map(|it| (it.origin.0, it.shard.0))
        .collect();
    let patience = Patience::InAll(Duration::from_secs(arguments.wait));
    wait_for_records(node.0, &config.node.public_address, &peers, &logs, patience)?;
    Ok(ExitCode::SUCCESS)
}

/// Refuses the replacement before any peer is told of it.
fn ask_peers(config: &Config, security: &Security, disk: u64) -> Result<(), Failure> {
    let (node, own) = (config.node.id.0, config.node.public_address.as_str());
    let addresses = identity::peer_addresses(config);
    let known = statuses(&addresses)
        .into_iter()
        .flatten()
        .filter(|it| it.cluster == config.cluster.id.0);
    security.add_members(known.flat_map(|it| it.members).map(|it| it.address));
    let hosts = match config.tls.node_ca_file {
        Some(_) => BOTH_HOSTS,
        None => "",
    };
    let cluster =
        ask_newest(&addresses).map_err(|(Failure::Failed(why) | Failure::Input(why))| {
            Failure::Failed(format!(
                "nothing was changed: no other node answers: {why}{hosts}"
            ))
        })?;
    let answers = Vec::from_iter(cluster.answering().map(|(_, it)| it));
    for status in &answers {
        status
            .check_pool(config.cluster.stream_shards)
            .map_err(Failure::Failed)?;
    }
    let moves = cluster.listed(node).is_some_and(|it| it.address != own);
    if moves && security.names_other_host() {
        return Err(Failure::Failed(format!(
            "nothing was changed: clients would refuse tls.cert_file at {own}; fix: {RENEW}"
        )));
    }
    let has_list = answers
        .iter()
        .any(|it| it.members.iter().any(|it| it.disk.is_some()));
    let counts = |it: &&Status| !has_list || it.members.iter().any(|it| it.disk.is_some());
    check_replacement(
        node,
        disk,
        cluster.members.len(),
        &Vec::from_iter(answers.into_iter().filter(counts)),
    )
}

/// Refuses to give `node` this `disk` if its old one runs, or if too few of the `all` nodes answer.
pub(super) fn check_replacement(
    node: u32,
    disk: u64,
    all: usize,
    answers: &[&Status],
) -> Result<(), Failure> {
    let reaches = |peer: &Status| {
        peer.member(node)
            .is_some_and(|it| it.connected && ![0, disk].contains(&it.disk_number()))
    };
    let peers = answers.iter().filter(|it| it.node != node);
    let peers = Vec::from_iter(peers.map(|it| (NodeId(it.node), reaches(it))));
    let why = match may_replace(all, &peers) {
        Ok(()) => return Ok(()),
        Err(Irreplaceable::ReachedBy(peer)) => format!(
            "node {node} runs, and node {peer} is connected to it; fix: make the new node with the \
             id of the lost one, or stop node {node}"
        ),
        Err(Irreplaceable::TooFew) => format!(
            "{} other nodes answer, {} are needed; fix: start the others, or if they are lost too, \
             see `millrace recover`",
            peers.len(),
            needed_to_replace(all)
        ),
    };
    Err(Failure::Failed(format!("nothing was changed: {why}")))
}

/// Sends the new disk id to all other nodes. So many must accept it that the old disk can no longer
/// be part of a majority. The remaining nodes learn the id from the nodes that accepted it. Returns
/// the cluster's nodes.
fn announce_disk(
    config: &Config,
    security: &Security,
    standing: &Standing,
) -> Result<NodeList, Failure> {
    let until = Instant::now() + ORDER;
    let mut newest = standing.membership.clone();
    let mut accepted = BTreeSet::new();
    let mut refusals = BTreeMap::new();
    let list = loop {
        let list = NodeList::new(config, &newest);
        let open = Vec::from_iter(list.peers().filter(|(peer, _)| !accepted.contains(peer)));
        if open.iter().all(|(peer, _)| refusals.contains_key(peer)) {
            if open.is_empty() || Instant::now() >= until {
                break list;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        for (peer, address) in open {
            match replace::order(config, security, standing, (peer, address)) {
                Ok(theirs) => {
                    accepted.insert(peer);
                    if theirs.version() >= newest.version() {
                        newest = theirs;
                    }
                }
                Err(why) => {
                    refusals.insert(peer, why);
                }
            }
        }
    };
    let mut told = 0;
    for (peer, address) in list.peers() {
        if accepted.contains(&peer) {
            told += 1;
        } else {
            let why = &refusals[&peer];
            say(format_args!(
                "node {peer} ({address}) was not updated: {why}"
            ))?;
        }
    }
    let needed = needed_to_replace(list.ids().len());
    if told < needed {
        let hosts = match config.tls.node_ca_file {
            Some(_) => BOTH_HOSTS,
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
    Ok(list)
}

/// The highest high watermark of each log among the other nodes that answer.
fn committed_by_peers(peers: &[String]) -> BTreeMap<(u32, u16), u64> {
    let mut ends: BTreeMap<(u32, u16), u64> = BTreeMap::new();
    for peer in statuses(peers).into_iter().flatten() {
        let logs = peer.shards.into_iter();
        for log in logs.filter(|it| !matches!(it.role, Role::Recovering | Role::Failed)) {
            let most = ends.entry(log.id()).or_default();
            *most = log.high_watermark.max(*most);
        }
    }
    ends
}

/// Why the new node's log cannot be shown to be complete. `end` is its peers' high watermark. A
/// high watermark may be stale, so a follower also needs its leader's confirmation.
fn incomplete(log: Option<&Log>, end: Option<&u64>) -> Option<String> {
    let Some((log, end)) = log.zip(end) else {
        return Some("the nodes have not reported its end".to_owned());
    };
    let cause = log.following.as_ref().map_or("", |it| &it.cause);
    match log.role {
        Role::Idle if log.roster.is_some() => None,
        _ if log.high_watermark < *end => Some(format!("{} of {end} blocks", log.high_watermark)),
        Role::Leader | Role::Mirror => None,
        Role::Follower => (!cause.is_empty()).then(|| cause.to_owned()),
        _ => Some(format!("its role is {}", log.role)),
    }
}

/// The address under which the star lists the node, and whether the star follows its changes. It
/// does so if it lists some node of this cluster under that node's own address.
fn listed(status: &Status) -> Option<(&str, bool)> {
    let mut clusters = status.star.iter().flat_map(|it| &it.clusters);
    let cluster = clusters.find(|it| it.id == status.cluster && !it.removed)?;
    let is_listed = |address: &String| cluster.nodes.iter().any(|it| it.address == *address);
    let own = cluster.nodes.iter().find(|it| it.id == status.node)?;
    let follows = status.members.iter().any(|it| is_listed(&it.address));
    Some((&own.address, follows))
}

/// Waits until the star lists the node at its new address `own`. Warns if it does not.
fn wait_for_star(node: u32, own: &str, mut last: Status) -> std::io::Result<()> {
    let until = Instant::now() + LISTED;
    while let Some((address, follows)) = listed(&last) {
        if address == own {
            return say(format_args!("the star lists node {node} at {own}"));
        }
        if !follows || Instant::now() >= until {
            let fix = if follows {
                "it changes that once the primary has a leader and reaches this cluster"
            } else {
                "if other clusters no longer reach the node there, correct the file of `millrace \
                 star show --toml`, and give it to `millrace star apply`"
            };
            return say(format_args!(
                "warning: the star lists node {node} at {address}; {fix}"
            ));
        }
        std::thread::sleep(POLL_INTERVAL);
        last = status(own).unwrap_or(last);
    }
    Ok(())
}

/// Waits until the new node reaches the high watermarks that its peers had when the wait began.
pub(super) fn wait_for_records(
    node: u32,
    own: &str,
    peers: &[String],
    logs: &BTreeSet<LogKey>,
    patience: Patience,
) -> Result<(), Failure> {
    let (Patience::InAll(limit) | Patience::WithoutProgress(limit)) = patience;
    let (mut wanted, mut why) = (BTreeMap::new(), "it does not answer".to_owned());
    let (mut began, mut blocks) = (Instant::now(), 0);
    let mut answered = matches!(patience, Patience::WithoutProgress(_));
    while began.elapsed() < limit {
        if wanted.len() < logs.len() {
            wanted = committed_by_peers(peers);
        }
        let answer = status(own).ok();
        answered |= answer.is_some();
        if !answered && began.elapsed() >= ANSWER {
            say(format_args!(
                "node {node} does not run yet; start it: it gets all records by itself"
            ))?;
            return Ok(());
        }
        if let Some(answer) = answer {
            let copied: u64 = wanted
                .iter()
                .filter_map(|(id, end)| Some(answer.log(*id)?.log_end.min(*end)))
                .sum();
            if copied > blocks && matches!(patience, Patience::WithoutProgress(_)) {
                (began, blocks) = (Instant::now(), copied);
            }
            let lacks = logs.iter().find_map(|id @ (origin, shard)| {
                Some(format!(
                    "log {origin}-{shard}: {}",
                    incomplete(answer.log(*id), wanted.get(id))?
                ))
            });
            let Some(lacks) = lacks else {
                wait_for_star(node, own, answer)?;
                say(format_args!("node {node} has all records"))?;
                return Ok(());
            };
            why = lacks;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    let text = format!(
        "node {node} does not have all records after {} s ({why}); fix: see `millrace status \
         --node {own}`, then repeat the command",
        limit.as_secs()
    );
    Err(Failure::Failed(text))
}
