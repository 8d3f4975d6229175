//! Runs the rows of a table in a world without sockets, and checks what each command did.

use crate::scene::Scene;
use millrace_node::status::cluster::NoStatus;
use millrace_node::status_json::Status;
use millrace_operator::{Answer, Ended, Failure, Kind, Line, Order, Outcome, Recipient, World};
use serde::Deserialize;
use std::time::Duration;

/// Words of the transcript, and the edit that must lead to them. ` .. ` stands for any text.
///
/// The transcript has the command's lines, its orders as `11 <- Scrub`, and its end. That is
/// `done`, or a failure such as `Final after 0 s: TEXT`.
pub type Row = (&'static str, fn(&mut Scene) -> &mut Scene);

pub trait Command: Fn(&mut dyn World) -> Result<(), Failure> {}
impl<T: Fn(&mut dyn World) -> Result<(), Failure>> Command for T {}

struct Stage {
    scene: Scene,
    now: Duration,
    transcript: String,
    has_changed: bool,
    /// The command is killed in the last of these calls.
    calls_left: usize,
}

fn number(address: &str) -> u32 {
    address[1..3].parse().unwrap()
}

impl Stage {
    fn new(scene: &Scene, calls_left: usize) -> Stage {
        Stage {
            scene: scene.clone(),
            now: Duration::ZERO,
            transcript: String::new(),
            has_changed: false,
            calls_left,
        }
    }

    fn call(&mut self) -> Result<(), Ended> {
        assert!(self.calls_left > 0, "a killed command goes on");
        self.calls_left -= 1;
        match self.calls_left {
            0 => Err(Ended("killed".to_owned())),
            _ => Ok(()),
        }
    }
}

impl World for Stage {
    fn statuses(&mut self, addresses: &[String]) -> Result<Vec<Answer>, Ended> {
        self.call()?;
        let answer = |address: &String| match self.scene.nodes.get(&number(address)) {
            Some(status) => Ok(Status::deserialize(status).unwrap()),
            None => Err(NoStatus {
                why: format!("{address}: no status"),
                is_refusal: self.scene.refusing.contains(&number(address)),
            }),
        };
        Ok(addresses.iter().map(answer).collect())
    }

    fn poll(&mut self, addresses: &[String]) -> Result<Vec<Option<Answer>>, Ended> {
        let answers = self.statuses(addresses)?.into_iter().zip(addresses);
        let is_due = |at: &str| self.scene.slow.get(&number(at)) <= Some(&self.now);
        Ok(answers.map(|(it, at)| is_due(at).then_some(it)).collect())
    }

    fn order(&mut self, to: &Recipient, order: &Order) -> Result<Outcome, Ended> {
        self.call()?;
        self.has_changed |= match order {
            Order::Trial | Order::FindPort | Order::Greet(..) | Order::FindBatch(..) => false,
            Order::Replace(it) => !it.checks_only,
            Order::Tokens(entries) => !entries.is_empty(),
            _ => true,
        };
        let at = number(&to.address);
        self.transcript += &format!("{at} <- {order:?}\n");
        Ok((self.scene.react)(&mut self.scene, at, order))
    }

    fn say(&mut self, line: Line) -> Result<(), Ended> {
        self.transcript += &format!("{line:?}\n").replace('"', "");
        self.call()
    }

    fn now(&self) -> Duration {
        self.now
    }

    fn pause(&mut self, time: Duration) -> Result<(), Ended> {
        self.now += time;
        self.call()
    }
}

#[track_caller]
fn check(scene: &Scene, command: impl Command, rows: &[Row], must_refuse: bool) {
    let mut wrong = String::new();
    for (words, edit) in rows {
        let mut world = Stage::new(edit(&mut scene.clone()), 5_000);
        let result = command(&mut world);
        let end = match &result {
            Ok(()) => "done".to_owned(),
            Err(why) => format!("{:?} after {} s: {why}", why.kind, world.now.as_secs()),
        };
        let all = world.transcript + &end;
        let rest = words
            .split(" .. ")
            .try_fold(&all[..], |rest, part| Some(rest.split_once(part)?.1));
        if rest.is_none() || must_refuse && (result.is_ok() || world.has_changed) {
            wrong += &format!("\nROW {words}\n{all:.900}\nEND {end}\n");
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
}

/// In each row the command fails, and gives no order that changes anything.
#[track_caller]
pub fn refuses(scene: &Scene, command: impl Command, rows: &[Row]) {
    check(scene, command, rows, true);
}

#[track_caller]
pub fn does(scene: &Scene, command: impl Command, rows: &[Row]) {
    check(scene, command, rows, false);
}

/// Kills a command that would succeed, in each of its calls in turn.
pub fn ends_when_killed(scene: &Scene, command: impl Command) {
    for calls in 1.. {
        let mut world = Stage::new(scene, calls);
        let result = command(&mut world);
        if world.calls_left > 0 {
            return assert_eq!(result, Ok(()));
        }
        assert_eq!(result.unwrap_err().kind, Kind::Ended);
    }
}
