//! The one loop in which commands wait: survey the nodes, decide, give orders, pause.
//!
//! A stage decides from its [`Survey`] alone. If the survey lacks an address, `?` passes an [`Ask`]
//! up, and the loop calls the stage again with that answer added. So a stage reads all that it
//! needs before it changes its own state. After each pause the survey begins empty.

use crate::survey::no_answer;
use crate::{Ask, Ended, Failure, Line, Order, Orders, Recipient, Reply, Running, Survey, World};
use std::time::Duration;

/// The usual time between two surveys. Cores publish their status twice as often.
pub(crate) const PAUSE: Duration = Duration::from_millis(200);
/// The time between two surveys while clients may be waiting.
pub const SHORT_PAUSE: Duration = Duration::from_millis(100);
/// How long a node may take from its start until it answers, or a shard until it has a leader.
pub(crate) const STARTING: Duration = Duration::from_secs(10);

/// What a stage decides.
pub type Next<T> = Result<Step<T>, Stop>;

/// What the loop does next.
#[derive(Debug)]
pub enum Step<T> {
    /// Ends the stage with this result.
    Done(T),
    /// Acts, and then takes a new survey.
    Again {
        /// Said first.
        lines: Vec<String>,
        /// Given next. The new survey has their outcomes.
        orders: Orders,
        /// The time until the new survey.
        pause: Duration,
    },
}

impl<T> Step<T> {
    /// Only waits.
    pub fn wait(pause: Duration) -> Step<T> {
        Step::give(Orders::new(), pause)
    }

    pub(crate) fn give(orders: Orders, pause: Duration) -> Step<T> {
        Step::Again {
            lines: Vec::new(),
            orders,
            pause,
        }
    }
}

/// Why a stage has no step.
#[derive(Debug)]
pub enum Stop {
    /// It needs more answers.
    Ask(Ask),
    /// It refuses, or gives up.
    Failed(Failure),
}

impl From<Ask> for Stop {
    fn from(ask: Ask) -> Stop {
        Stop::Ask(ask)
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

/// A bare text is a final refusal.
impl From<String> for Stop {
    fn from(text: String) -> Stop {
        Failure::new(text).into()
    }
}

/// Runs a stage. It retries a temporary failure until that has lasted for `patience`.
pub fn retrying<T>(
    world: &mut dyn World,
    patience: Duration,
    mut next: impl FnMut(&Survey) -> Next<T>,
) -> Result<T, Failure> {
    let (began, mut survey) = (world.now(), Survey::default());
    let mut stepped_at = began;
    loop {
        survey.elapsed = world.now() - began;
        let pause = match next(&survey) {
            Ok(Step::Done(result)) => return Ok(result),
            Ok(Step::Again {
                lines,
                orders,
                pause,
            }) => {
                for line in lines {
                    world.say(Line::Text(line))?;
                }
                let outcomes = world.orders(&orders)?;
                assert_eq!(outcomes.len(), orders.len(), "each order has an outcome");
                survey.given = orders.into_iter().zip(outcomes).collect();
                stepped_at = world.now();
                pause
            }
            Err(Stop::Ask(ask)) => {
                survey.extend(world, ask)?;
                continue;
            }
            Err(Stop::Failed(why)) if why.is_temporary() && world.now() - stepped_at < patience => {
                PAUSE
            }
            Err(Stop::Failed(why)) => return Err(why),
        };
        world.pause(pause)?;
        survey.forget_answers();
    }
}

/// Runs a stage until it is done, or fails for the first time.
pub fn run<T>(world: &mut dyn World, next: impl FnMut(&Survey) -> Next<T>) -> Result<T, Failure> {
    retrying(world, Duration::ZERO, next)
}

/// Decides from one survey.
pub fn once<T>(
    world: &mut dyn World,
    decide: impl Fn(&Survey) -> Result<T, Stop>,
) -> Result<T, Failure> {
    run(world, |survey| decide(survey).map(Step::Done))
}

/// Like [`once`], but gives nodes that have just been started the time to get ready.
pub(crate) fn patiently<T>(
    world: &mut dyn World,
    decide: impl Fn(&Survey) -> Result<T, Stop>,
) -> Result<T, Failure> {
    retrying(world, STARTING, |it| decide(it).map(Step::Done))
}

/// Gives an order, and repeats it for `patience` while its failure is temporary.
pub(crate) fn insist(
    world: &mut dyn World,
    patience: Duration,
    order: &(Recipient, Order),
) -> Result<(), Failure> {
    run(world, |survey| match survey.given.first() {
        None => Ok(Step::give(vec![order.clone()], Duration::ZERO)),
        Some((_, Ok(_))) => Ok(Step::Done(())),
        Some((_, Err(why))) if why.is_temporary() && survey.elapsed < patience => {
            Ok(Step::give(vec![order.clone()], SHORT_PAUSE))
        }
        Some((_, Err(why))) => Err(why.clone().into()),
    })
}

/// The first of these nodes that answers. A dead host costs little while another node answers.
pub fn first(world: &mut dyn World, seeds: &[String]) -> Result<Running, Failure> {
    let (mut open, mut errors) = (seeds.to_vec(), Vec::new());
    run(world, |survey| {
        for (address, answer) in survey.arrived(&open)? {
            open.retain(|it| *it != address);
            match answer {
                Ok(status) => return Ok(Step::Done(Running { address, status })),
                error => errors.push(error),
            }
        }
        if open.is_empty() {
            return Err(no_answer(errors.drain(..)).into());
        }
        Ok(Step::wait(SHORT_PAUSE))
    })
}

/// Gives an order once, and says the node's reply.
pub(crate) fn order_aloud(
    world: &mut dyn World,
    to: &Recipient,
    order: &Order,
) -> Result<(), Failure> {
    if let Reply::Text(text) = world.order(to, order)?? {
        world.say(Line::Text(text))?;
    }
    Ok(())
}

/// Makes each of these remarks.
pub(crate) fn note_all(world: &mut dyn World, notes: Vec<String>) -> Result<(), Ended> {
    notes
        .into_iter()
        .try_for_each(|it| world.say(Line::Note(it)))
}

/// Ends a command that lacks `--yes`.
pub fn end_preview(world: &mut dyn World) -> Result<(), Failure> {
    Ok(say!(world, "nothing was changed: pass --yes to do it")?)
}
