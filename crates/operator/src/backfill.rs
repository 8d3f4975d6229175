//! `millrace forward backfill`: queues records of the log again, and waits until they are sent.

use crate::{Failure, Next, Order, Recipient, Reply, Step, Survey, World, stage};
use millrace_node::status::BackfillProgress;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The time between two questions about the progress.
const PAUSE: Duration = Duration::from_millis(500);

/// The records to send.
#[derive(Clone, Debug)]
pub struct Request {
    /// The task that sends them.
    pub task: String,
    /// Their times.
    pub times_us: RangeInclusive<u64>,
    /// Patterns of their entries; empty for those of the task.
    pub entries: String,
}

/// Returns how many records the task has lost meanwhile.
pub fn run(world: &mut dyn World, seeds: &[String], request: &Request) -> Result<u64, Failure> {
    let (to, name) = (stage::first(world, seeds)?.recipient(), &request.task);
    world.order(&to, &Order::Backfill(request.clone()))??;
    let mut progress = stage::run(world, |it| next(it, &to, name, ""))?;
    while !progress.done {
        let waits = progress.waits;
        note!(world, "waiting for {name}, which is {waits}")?;
        progress = stage::run(world, |it| next(it, &to, name, &waits))?;
    }
    let BackfillProgress {
        queued, seen, lost, ..
    } = progress;
    let outcome = match lost {
        0 => "the target has them, 0 were lost meanwhile".to_owned(),
        _ => format!("{lost} were lost meanwhile, see `millrace forward list`"),
    };
    say!(world, "queued {queued} of {seen} records; {outcome}")?;
    Ok(lost)
}

/// Waits until the backfill is done, or waits for another reason than the one that was `said`.
fn next(survey: &Survey, to: &Recipient, name: &str, said: &str) -> Next<BackfillProgress> {
    let ask = vec![(to.clone(), Order::BackfillProgress(name.to_owned()))];
    let progress = match survey.given.first() {
        None => return Ok(Step::give(ask, Duration::ZERO)),
        Some((_, Ok(Reply::Backfill(progress)))) => progress,
        Some((_, Ok(_))) => unreachable!("the world gives each order its kind of reply"),
        Some((_, Err(why))) => return Err(why.clone().into()),
    };
    if progress.paused && !progress.done {
        let text = format!(
            "{name} is paused, so the backfill waits at the node; fix: `millrace forward resume \
             {name}`"
        );
        Err(text.into())
    } else if progress.done || !["", said].contains(&progress.waits.as_str()) {
        Ok(Step::Done(progress.clone()))
    } else {
        Ok(Step::wait(PAUSE))
    }
}
