//! Watches for a disk that hangs or is full, and tells operators and `replica`.
//!
//! A hanging disk reports no error, so only time reveals it. The disk counts as hanging once an
//! operation that appends or elections wait for is older than `LinkConfig::disk_hangs_us`. That
//! includes a write that waits for space. The node does not lead while its disk hangs.
//!
//! Clients whose load waits that long for one operation are refused, so they can try another node.

use super::Context;
use super::Refusal;
use millrace_wire::code::Code;
use millrace_wire::message::Message;
use millrace_wire::types::Time;

/// A second check after this delay confirms a hang. Operations also look overdue after the process
/// was paused, but then they complete at once.
const AGAIN_US: u64 = 100_000;

/// A disk must have space for this long before that is logged. A nearly full disk alternates
/// between full and not full with every file that is created or deleted.
const CALM_US: u64 = 5_000_000;

#[derive(Debug, Default)]
pub(super) struct DiskWatch {
    hang: Hang,
    space: Space,
}

impl DiskWatch {
    /// Checks whether the disk has started or stopped hanging.
    pub fn check(&mut self, cx: &mut Context, now: Time) {
        let seconds = |since| now.since_us(since) as f64 / 1e6;
        let before = self.hang;
        self.hang = before.after(now, cx.log.owed_since(), cx.config.link.disk_hangs_us);
        match (before, self.hang) {
            (Hang::Yes(_), Hang::Yes(_)) => {}
            (_, Hang::Yes(since)) => {
                let full = cx.log.is_full();
                let what = if full { "been full" } else { "not responded" };
                let text = format!(
                    "the disk has {what} for {:.1} s: this node will not lead until it recovers",
                    seconds(since)
                );
                cx.notice(Message::DiskHangs, text);
                cx.replica.disk_hangs(true);
            }
            (Hang::Yes(since), _) => {
                let text = format!("the disk responds again after {:.1} s", seconds(since));
                cx.notice(Message::DiskAnswers, text);
                cx.replica.disk_hangs(false);
            }
            _ => {}
        }
        if cx.stopping && matches!(self.hang, Hang::Yes(_)) {
            let text = "the disk does not answer, so the log could not be stopped cleanly";
            cx.log.latch(text.to_owned());
        }
    }

    pub fn on_space(&mut self, cx: &mut Context, now: Time, full: bool) {
        if self.space.note(now, full) {
            let text = "the disk is full: appends are refused until there is space for a segment";
            cx.notice(Message::DiskFull, text.to_owned());
        }
        if !full {
            cx.replica.has_space();
        }
    }

    pub fn on_time(&mut self, cx: &mut Context, now: Time) {
        if loads_overdue_at(cx).is_some_and(|at| at <= now) {
            for request in cx.loads.abandon(&mut cx.log) {
                cx.refuse(request, Refusal::Plain(Code::NotReady));
            }
        }
        if self.space.is_calm(now) {
            cx.notice(Message::DiskHasSpace, "the disk has space again".to_owned());
        }
    }

    pub fn poll_timeout(&self, cx: &Context) -> Option<Time> {
        let hangs_us = cx.config.link.disk_hangs_us;
        let hang = self.hang.timeout(cx.log.owed_since(), hangs_us);
        Time::earliest(&[hang, self.space.calm_at, loads_overdue_at(cx)])
    }
}

fn loads_overdue_at(cx: &Context) -> Option<Time> {
    if !cx.loads.has_client() {
        return None;
    }
    Some(
        cx.log
            .loads_wait_since()?
            .plus_us(cx.config.link.disk_hangs_us),
    )
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Hang {
    #[default]
    No,
    /// A check at this time found an overdue operation.
    Suspected(Time),
    /// The disk has hung since this time.
    Yes(Time),
}

impl Hang {
    /// The next state, given the start time of the oldest unfinished operation.
    fn after(self, now: Time, owes_since: Option<Time>, hangs_us: u64) -> Hang {
        let late = owes_since.filter(|since| now >= since.plus_us(hangs_us));
        match (late, self) {
            (None, _) => Hang::No,
            (Some(_), Hang::No) => Hang::Suspected(now),
            (Some(since), Hang::Suspected(at)) if now >= at.plus_us(AGAIN_US) => Hang::Yes(since),
            (Some(_), known) => known,
        }
    }

    fn timeout(self, owes_since: Option<Time>, hangs_us: u64) -> Option<Time> {
        match self {
            Hang::No => owes_since.map(|since| since.plus_us(hangs_us)),
            Hang::Suspected(at) => Some(at.plus_us(AGAIN_US)),
            Hang::Yes(_) => None,
        }
    }
}

/// Keeps the log lines about a full disk from flapping.
#[derive(Debug, Default)]
struct Space {
    /// The last log line said that the disk is full.
    full: bool,
    calm_at: Option<Time>,
}

impl Space {
    /// Records the state of the disk. Returns whether to log that it is full.
    fn note(&mut self, now: Time, full: bool) -> bool {
        self.calm_at = (!full && self.full).then(|| now.plus_us(CALM_US));
        full && !core::mem::replace(&mut self.full, true)
    }

    /// Whether to log now that the disk has space again.
    fn is_calm(&mut self, now: Time) -> bool {
        let calm = self.calm_at.is_some_and(|at| at <= now);
        if calm {
            *self = Space::default();
        }
        calm
    }
}

#[cfg(test)]
mod tests {
    //! Tests of when a disk counts as hanging, and when a full disk is logged.

    use super::*;

    const HANGS_US: u64 = 5_000_000;

    #[test]
    fn a_hang_is_confirmed_by_a_second_check() {
        let asked = Time(7);
        let late = asked.plus_us(HANGS_US);
        let hang = Hang::default();
        assert_eq!(hang.timeout(Some(asked), HANGS_US), Some(late));
        let early = hang.after(Time(late.0 - 1), Some(asked), HANGS_US);
        assert_eq!(early, Hang::No);
        let suspected = early.after(late, Some(asked), HANGS_US);
        let again = suspected
            .timeout(Some(asked), HANGS_US)
            .expect("it looks again");
        assert_eq!(
            suspected.after(Time(again.0 - 1), Some(asked), HANGS_US),
            suspected
        );
        let hangs = suspected.after(again, Some(asked), HANGS_US);
        assert_eq!(hangs, Hang::Yes(asked));
        assert_eq!(hangs.timeout(Some(asked), HANGS_US), None);
        assert_eq!(hangs.after(again, Some(again), HANGS_US), Hang::No);
    }

    #[test]
    fn a_paused_process_is_not_a_hanging_disk() {
        let woken = Time(1).plus_us(60_000_000);
        let suspected = Hang::No.after(woken, Some(Time(1)), HANGS_US);
        let answered = suspected.after(woken, None, HANGS_US);
        assert_eq!(
            (answered, answered.timeout(None, HANGS_US)),
            (Hang::No, None)
        );
    }

    #[test]
    fn flapping_space_is_logged_once() {
        let mut space = Space::default();
        assert!(!space.note(Time(0), false), "it never was full");
        assert_eq!(space.calm_at, None);
        assert!(space.note(Time(0), true));
        for round in 1..10 {
            let now = Time(round * CALM_US);
            assert!(!space.note(now, false));
            assert!(!space.is_calm(now.plus_us(CALM_US - 1)));
            assert!(
                !space.note(now.plus_us(CALM_US - 1), true),
                "logged already"
            );
            assert_eq!(space.calm_at, None);
        }
        space.note(Time(0), false);
        assert_eq!(space.calm_at, Some(Time(CALM_US)));
        assert!(space.is_calm(Time(CALM_US)));
        assert!(!space.is_calm(Time(2 * CALM_US)), "logged once");
        assert!(space.note(Time(2 * CALM_US), true), "logged again");
    }
}
