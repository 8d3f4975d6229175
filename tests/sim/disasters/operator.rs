//! An operator who reads `millrace status`, does what it says, and knows nothing else.
//!
//! Commands are killed at random. Advice that comes back after it was followed to its end several
//! times leads in a circle, and fails the run.

use super::site::Site;
use super::terminal::{Terminal, address};
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use millrace::operator::{Failure, Kind, node, recover, stage};
use millrace::shard::Event;
use millrace::status::problems::{Problem, cluster::problems};
use std::collections::BTreeMap;
use std::time::Duration;

/// How often the same advice may be followed: a disk that returns late may need it again.
const REPEATS: u32 = 3;
const ROUNDS: u32 = 40;
const WAIT: Duration = Duration::from_secs(20);

/// What a line tells the operator to do, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Advice {
    Empty { node: usize, keeps: bool },
    Resolve(usize),
    Replace(usize),
    Recover,
    Start(usize),
}

fn advice(problem: &Problem) -> Option<Advice> {
    let text = problem.to_string();
    let says = |words| text.contains(words);
    let node = || {
        let (_, rest) = text.split_once("node ")?;
        Some(rest.split(' ').next()?.parse::<usize>().ok()? - 1)
    };
    Some(match problem {
        Problem::LinkDiverged { to, .. } => Advice::Resolve(*to as usize - 1),
        _ if says("does not answer:") => Advice::Start(node()?),
        _ if says("with an empty one") => Advice::Empty {
            node: node()?,
            keeps: says("keep its data directory") || says("aside"),
        },
        _ if says("run `millrace node replace") => Advice::Replace(node()?),
        _ if says("`millrace recover`") => Advice::Recover,
        _ => return None,
    })
}

/// Follows all advice, until the cluster takes appends. Returns whether it has run `recover`.
pub fn attend(site: &mut Site) -> Result<bool, Verdict> {
    let (mut followed, mut lines) = (BTreeMap::<Advice, u32>::new(), Vec::new());
    let mut was_well = false;
    for _ in 0..ROUNDS {
        site.world.run_for(3_000_000)?;
        let found = status(site)?;
        lines = Vec::from_iter(found.iter().map(Problem::to_string));
        site.world.note(format_args!("status says {lines:?}"));
        let Some(next) = found.iter().filter_map(advice).min() else {
            // A machine without power seems connected until TCP's keepalive has missed it.
            let is_unclear = |it| matches!(it, &Problem::NodeUnreachable { .. });
            let is_well = site.append(5)? && !found.iter().any(is_unclear);
            if is_well && was_well {
                return Ok(followed.contains_key(&Advice::Recover));
            }
            was_well = is_well;
            site.tell_all(|| Event::Scrub { read: true })?;
            continue;
        };
        was_well = false;
        let times = followed.entry(next).or_default();
        ensure(*times < REPEATS, Name::Stuck, || {
            format!("{next:?} leads in a circle: {lines:?}")
        })?;
        *times += u32::from(follow(site, next)?);
    }
    let details = format!("no advice helps: {lines:?}");
    Err(Verdict {
        name: Name::Stuck,
        details,
    })
}

fn seeds(site: &Site) -> Vec<String> {
    site.world.machines().map(address).collect()
}

fn status(site: &mut Site) -> Result<Vec<Problem>, Verdict> {
    let seeds = seeds(site);
    let cluster = Terminal::run(&mut site.world, u64::MAX, |terminal| {
        stage::once(terminal, |survey| Ok(survey.cluster(&seeds)??))
    })?;
    Ok(problems(&cluster.expect("a node runs")))
}

/// Returns false if the command was killed.
fn follow(site: &mut Site, advice: Advice) -> Result<bool, Verdict> {
    site.world
        .note(format_args!("the operator follows {advice:?}"));
    let steps = if site.rng.flip() {
        site.rng.below(30)
    } else {
        u64::MAX
    };
    let outcome = match advice {
        Advice::Start(node) => return site.world.start_node(node).map(|()| true),
        Advice::Empty { node, keeps } => {
            let (old, _) = site.empty(node);
            site.aside.extend(keeps.then_some(old));
            return site.world.start_node(node).map(|()| true);
        }
        Advice::Resolve(node) => return resolve(site, node).map(|()| true),
        Advice::Recover => run_recover(site, steps)?,
        Advice::Replace(node) => {
            let request = node::Request {
                seeds: seeds(site),
                leaving: vec![node as u32 + 1],
                new: vec![address(node)],
                wait: WAIT,
                ..Default::default()
            };
            Terminal::run(&mut site.world, steps, |it| node::run(it, &request))?
        }
    };
    site.world
        .note(format_args!("the command ends with {outcome:?}"));
    Ok(!outcome.is_err_and(|it| it.kind == Kind::Ended))
}

/// `diverge resolve` needs real files. Here it keeps the whole log, and not only its end.
fn resolve(site: &mut Site, node: usize) -> Checked {
    let (old, membership) = site.empty(node);
    site.aside.push(old);
    site.world.nodes[node].membership = membership;
    site.world.start_node(node)
}

/// Also follows the fixes that the command prints.
fn run_recover(site: &mut Site, steps: u64) -> Result<Result<(), Failure>, Verdict> {
    let mut request = recover::Request {
        seeds: seeds(site),
        yes: true,
        wait: WAIT,
        ..Default::default()
    };
    loop {
        request.random = site.rng.next_u64().max(1);
        let outcome = Terminal::run(&mut site.world, steps, |it| recover::run(it, &request))?;
        let says = |words| outcome.as_ref().is_err_and(|it| it.text.contains(words));
        if says("--without-backup") && !request.without_backup {
            request.without_backup = true;
            continue;
        } else if says("start the silent ones") {
            site.world.start_machines(site.world.machines())?;
        } else if outcome.is_ok() {
            site.world.report.count("recoveries", 1);
            site.settle()?;
            ensure(site.append(20)?, Name::Stuck, || {
                "`recover` has succeeded, and appends fail".to_owned()
            })?;
        }
        return Ok(outcome);
    }
}
