//! Limits the log lines that clients can cause.
//!
//! A disconnected client learns no cause, so its user looks in the node's log. A client that keeps
//! retrying must therefore not hide the cause of another one. Causes can quote a client's text, so
//! their number is limited too.

use crate::limits::{LOGGED_CAUSES, QUIET_TIME};
use std::collections::BTreeMap;
use std::time::Instant;

/// The kinds of lines, which are limited separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Closed,
    /// A refusal with this error code.
    Refused(i16),
    /// A refusal that `status` shows too.
    Trouble,
}

/// The causes that were logged lately, and when.
#[derive(Debug, Default)]
pub struct Throttle(BTreeMap<Kind, Vec<(String, Instant)>>);

impl Throttle {
    /// Whether this cause should be logged now. If so, it counts as logged.
    pub fn admits(&mut self, kind: Kind, why: &str, now: Instant) -> bool {
        let recent = self.0.entry(kind).or_default();
        recent.retain(|(_, at)| now < *at + QUIET_TIME);
        let is_due = recent.len() < LOGGED_CAUSES && recent.iter().all(|(it, _)| it != why);
        if is_due {
            recent.push((why.to_owned(), now));
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_cause_is_quiet_and_hides_no_other() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        let lines = (0..100).filter(|_| throttle.admits(Kind::Closed, "no token", now));
        assert_eq!(lines.count(), 1);
        assert!(throttle.admits(Kind::Closed, "no TLS", now));
        assert!(throttle.admits(Kind::Closed, "no token", now + QUIET_TIME));
    }

    #[test]
    fn a_flood_of_causes_is_limited_and_hides_no_other_kind() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        let lines = (0..100).filter(|it| throttle.admits(Kind::Refused(29), &it.to_string(), now));
        assert_eq!(lines.count(), LOGGED_CAUSES);
        assert!(throttle.admits(Kind::Closed, "no TLS", now));
    }
}
