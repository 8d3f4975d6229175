//! `millrace scrub`: shows the damage on a node's disk and the state of its repair.
//!
//! A node scrubs and repairs its logs by itself. `--now` and `--repair` start that work at once,
//! through the node's HTTP port, and wait for the result.

use crate::stage::{self, PAUSE};
use crate::{Ended, Failure, Next, Order, Step, Survey, World};
use millrace_node::status_json::{Log, Role};
use std::time::Duration;

/// Time between two progress lines.
const PROGRESS: Duration = Duration::from_secs(2);
/// How long to wait for repairs after a finished pass or a repair request.
const REPAIR: Duration = Duration::from_secs(30);

/// Handles one node at a time, and fails only if all of them fail. Returns false if a scrub or a
/// repair was ordered, and a node is not known to be sound.
pub fn run(
    world: &mut dyn World,
    addresses: &[String],
    now: bool,
    repair: bool,
) -> Result<bool, Failure> {
    let (mut sound, mut errors) = (0, Vec::new());
    for address in addresses {
        if addresses.len() > 1 {
            say!(world, "{address}:")?;
        }
        match Ended::sift(at_node(world, address, now, repair))? {
            Ok(is_sound) => sound += usize::from(is_sound),
            Err(why) => errors.push(why.text),
        }
    }
    if errors.len() == addresses.len() {
        return Err(Failure::new(errors.join("; ")));
    }
    stage::note_all(world, errors)?;
    Ok(!(now || repair) || sound == addresses.len())
}

/// Shows the damage of the node at `address`, after a pass if `now`, and after a `repair`. Returns
/// false if damage remains, or a log could not be checked.
fn at_node(world: &mut dyn World, address: &str, now: bool, repair: bool) -> Result<bool, Failure> {
    let node = stage::once(world, |it| it.node(address))?;
    let (to, mut logs) = (node.recipient(), node.status.shards);
    if now {
        // A pass in progress goes on, and has read its first part before this command began.
        for _ in 0..=u8::from(logs.iter().any(is_running)) {
            stage::order_aloud(world, &to, &Order::Scrub)?;
            let mut said_at = Duration::ZERO;
            logs = stage::run(world, |it| await_pass(it, address, &logs, &mut said_at))?;
        }
    }
    if repair {
        stage::order_aloud(world, &to, &Order::Repair)?;
    }
    if now || repair {
        let mut said_at = Duration::ZERO;
        logs = stage::run(world, |it| await_repair(it, address, &mut said_at))?;
    }
    print(world, &logs)?;
    let is_skipped = |log: &Log| !log.damage.scrubbed && log.role != Role::Idle;
    let is_unchecked = |log: &Log| !log.failed.is_empty() || now && is_skipped(log);
    Ok(!logs.iter().any(|it| is_damaged(it) || is_unchecked(it)))
}

/// Waits until every log that is scrubbed has ended one more pass than `before`.
fn await_pass(
    survey: &Survey,
    address: &str,
    before: &[Log],
    said_at: &mut Duration,
) -> Next<Vec<Log>> {
    let logs = survey.node(address)?.status.shards;
    let mut scrubbed = logs.iter().zip(before).filter(|(it, _)| it.damage.scrubbed);
    if scrubbed.all(|(now, before)| now.counters.scrubs > before.counters.scrubs) {
        return Ok(Step::Done(logs));
    }
    Ok(wait(survey, logs.into_iter().filter(is_running), said_at))
}

fn await_repair(survey: &Survey, address: &str, said_at: &mut Duration) -> Next<Vec<Log>> {
    let logs = survey.node(address)?.status.shards;
    let awaits_repair = |log: &Log| is_damaged(log) && !log.damage.beyond_repair;
    if !logs.iter().any(awaits_repair) || survey.elapsed > REPAIR {
        return Ok(Step::Done(logs));
    }
    Ok(wait(survey, logs.into_iter().filter(is_damaged), said_at))
}

/// Waits for these logs, and shows them now and then.
fn wait<T>(survey: &Survey, logs: impl Iterator<Item = Log>, said_at: &mut Duration) -> Step<T> {
    if survey.elapsed - *said_at < PROGRESS {
        return Step::wait(PAUSE);
    }
    *said_at = survey.elapsed;
    Step::Again {
        lines: logs.map(|it| line(&it)).collect(),
        orders: Vec::new(),
        pause: PAUSE,
    }
}

fn is_running(log: &Log) -> bool {
    log.damage.running.is_some()
}

fn is_damaged(log: &Log) -> bool {
    !log.damage.faulty.is_empty()
}

/// Prints the logs, except for free ones that are sound.
fn print(world: &mut dyn World, logs: &[Log]) -> Result<(), Ended> {
    let is_sound =
        |log: &Log| log.failed.is_empty() && !is_damaged(log) && log.role != Role::Recovering;
    let mut shown = logs.iter().filter(|it| !it.is_light() || !is_sound(it));
    shown.try_for_each(|log| say!(world, "{}", line(log)))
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
        parts.push("not scrubbed by this node's version".to_owned());
    }
    if let Some(pass) = damage.running {
        let (read, all) = (pass.bytes, pass.total_bytes);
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
        _ if damage.beyond_repair => "no other node holds them; see `millrace status`",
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
    format!("{}: {}", log.title(), parts.join("; "))
}
