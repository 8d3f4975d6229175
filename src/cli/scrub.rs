//! `millrace scrub`: shows the damage on a node's disk and the state of its repair.
//!
//! A node scrubs and repairs its logs by itself. `--now` and `--repair` start that work at once,
//! through the node's HTTP port, and wait for the result.

use super::http::{admin_port, order};
use super::nodes::{Nodes, status};
use super::{Failure, say};
use clap::Args;
use millrace::status_json::{Log, Role};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Poll interval.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time between two progress lines.
const PROGRESS: Duration = Duration::from_secs(2);
/// How long to wait for repairs after a finished pass or a repair request.
const REPAIR: Duration = Duration::from_secs(30);

/// Show what is damaged on a node's disk. For each log, print the last scrub pass, the pass in
/// progress, and the damaged block ranges that are not repaired yet.
///
/// A node scrubs by itself (log.scrub_bytes_per_s, log.scrub_interval_s). When any read finds
/// damage, the node repairs it at once from the other nodes that hold the log. --now only starts
/// the next pass early. --repair only retries a repair that is waiting for another node. Both need
/// node.admin and node.admin_control. Several nodes are handled one at a time.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// Scrub every log of the node now and wait for the result; exit code 1 unless every log of
    /// every named node was read and is sound.
    #[arg(long)]
    now: bool,
    /// Retry the repair from the other nodes now and wait for it; exit code 1 if damage remains.
    #[arg(long)]
    repair: bool,
    #[command(flatten)]
    nodes: Nodes,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let nodes = &arguments.nodes;
    let mut sound = 0;
    nodes.each(|node| {
        if nodes.addresses.len() > 1 {
            say(format_args!("{node}:"))?;
        }
        sound += usize::from(!scrub(arguments, node)?);
        Ok(())
    })?;
    let only_shows = !arguments.now && !arguments.repair;
    let is_done = only_shows || sound == nodes.addresses.len();
    Ok(ExitCode::from(u8::from(!is_done)))
}

/// Sends the `--now` and `--repair` requests to one node and shows its damage. Returns whether
/// damage remains, or a log could not be checked.
fn scrub(arguments: &Arguments, node: &str) -> Result<bool, Failure> {
    let Arguments { now, repair, .. } = arguments;
    if !now && !repair {
        print(&shards(node)?)?;
        return Ok(false);
    }
    let address = admin_port(node)?;
    if *now {
        // A pass in progress goes on, and has read its first part before this command began.
        let is_running = shards(node)?.iter().any(|it| it.damage.running.is_some());
        for _ in 0..=u8::from(is_running) {
            let before: Vec<u64> = shards(node)?.iter().map(passes).collect();
            order(&address, "/scrub/now")?;
            follow(node, &before)?;
        }
    }
    if *repair {
        order(&address, "/scrub/repair")?;
    }
    let until = Instant::now() + REPAIR;
    let mut printed_at = Instant::now();
    loop {
        let shards = shards(node)?;
        if printed_at.elapsed() >= PROGRESS {
            printed_at = Instant::now();
            for shard in shards.iter().filter(|shard| is_damaged(shard)) {
                say(format_args!("{}", line(shard)))?;
            }
        }
        let open = shards.iter().any(is_damaged);
        if !open || Instant::now() > until {
            print(&shards)?;
            let is_skipped = |log: &Log| !log.damage.scrubbed && log.role != Role::Idle;
            let is_unchecked = |log: &Log| !log.failed.is_empty() || *now && is_skipped(log);
            return Ok(open || shards.iter().any(is_unchecked));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Waits until every log that is scrubbed has ended one more pass than before.
fn follow(node: &str, before: &[u64]) -> Result<(), Failure> {
    let mut printed_at = Instant::now();
    loop {
        std::thread::sleep(POLL_INTERVAL);
        let shards = shards(node)?;
        let mut all = shards
            .iter()
            .zip(before)
            .filter(|(shard, _)| shard.damage.scrubbed);
        if all.all(|(shard, before)| passes(shard) > *before) {
            return Ok(());
        }
        if printed_at.elapsed() >= PROGRESS {
            printed_at = Instant::now();
            let running = shards.iter().filter(|one| one.damage.running.is_some());
            for shard in running {
                say(format_args!("{}", line(shard)))?;
            }
        }
    }
}

fn shards(node: &str) -> Result<Vec<Log>, Failure> {
    Ok(status(node).map_err(Failure::Failed)?.shards)
}

fn passes(log: &Log) -> u64 {
    log.counters.scrubs
}

fn is_damaged(log: &Log) -> bool {
    !log.damage.faulty.is_empty()
}

/// Prints the logs, except for free ones that are sound.
fn print(logs: &[Log]) -> std::io::Result<()> {
    let is_sound =
        |log: &Log| log.failed.is_empty() && !is_damaged(log) && log.role != Role::Recovering;
    let mut shown = logs.iter().filter(|it| !it.is_light() || !is_sound(it));
    shown.try_for_each(|log| say(format_args!("{}", line(log))))
}

/// One log on one line.
fn line(log: &Log) -> String {
    let (damage, counters) = (&log.damage, &log.counters);
    let seconds = |us: u64| us as f64 / 1e6;
    let mut parts = Vec::new();
    if let Some(stream) = &log.stream {
        parts.push(format!("shard {} of stream {}", stream.shard, stream.name));
    }
    if !log.failed.is_empty() {
        parts.push(format!("closed: {}", log.failed));
    } else if log.role == Role::Recovering {
        parts.push("not scrubbed yet: the node is starting".to_owned());
    } else if log.role == Role::Idle {
        parts.push("this node holds no copy".to_owned());
    } else if !damage.scrubbed {
        let text =
            "not scrubbed: no other node holds it (`millrace salvage` checks a stopped node)";
        parts.push(text.to_owned());
    }
    if let Some(pass) = damage.running {
        let (read, all) = (pass.bytes, pass.total_bytes.unwrap_or(damage.bytes));
        let percent = (read * 100).checked_div(all).unwrap_or(100).min(100);
        parts.push(format!("reading: {read} of {all} bytes ({percent} %)"));
    }
    match damage.last {
        Some(pass) => parts.push(format!(
            "last read {:.0} s ago: {} bytes in {:.1} s, {} damaged",
            seconds(pass.since_us),
            pass.bytes,
            seconds(pass.lasted_us),
            pass.found,
        )),
        None if damage.scrubbed => parts.push("not read since the start".to_owned()),
        None => {}
    }
    parts.push(format!(
        "since the start: {} found, {} blocks repaired, {} rewritten",
        counters.damage_found, counters.blocks_repaired, counters.rewritten,
    ));
    let why = match damage.waits_for.as_str() {
        "" => "being looked into",
        waits_for => waits_for,
    };
    for range in &damage.faulty {
        parts.push(format!(
            "DAMAGED: blocks {} up to {} for {:.0} s ({why})",
            range.from,
            range.end,
            seconds(range.since_us),
        ));
    }
    format!("log {}-{}: {}", log.origin, log.shard, parts.join("; "))
}
