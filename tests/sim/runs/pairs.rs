//! Counts how often each feature met each fault, because a pair that never met proves nothing.
//!
//! A run is cut into slices of virtual time. A fault meets the features that were used in its slice
//! or in the one before. Both are counted where they take effect, not where they are drawn.

use super::report::{KINDS, OUTCOMES};
use core::fmt;
use std::collections::{BTreeMap, BTreeSet};

/// The length of a slice, microseconds.
pub const SLICE_US: u64 = 500_000;

pub const FEATURES: [&str; 19] = [
    "retries",
    "cursors",
    "marks",
    "conditions",
    "confirmed",
    "retention",
    "reused_files",
    "packing",
    "late_files",
    "resting_logs",
    "moves",
    "replace",
    "restores",
    "mirrors",
    "switches",
    "promotions",
    "streams",
    "groups",
    "mesh",
];

/// The pairs that cannot happen: feature, fault and reason.
const IMPOSSIBLE: [(&str, &str, &str); 1] =
    [("mesh", "handover", "the origin of a log always leads it")];

#[derive(Clone, Debug, Default)]
pub struct Pairs {
    /// What was counted in the present slice, and in the one before.
    slices: [BTreeSet<&'static str>; 2],
    /// Slices by feature and fault.
    met: BTreeMap<(&'static str, &'static str), u64>,
}

fn faults() -> impl Iterator<Item = &'static str> {
    KINDS.into_iter().filter(|kind| !OUTCOMES.contains(kind))
}

fn is_impossible(feature: &str, fault: &str) -> bool {
    IMPOSSIBLE.iter().any(|it| (it.0, it.1) == (feature, fault))
}

impl Pairs {
    pub fn note(&mut self, kind: &'static str) {
        self.slices[0].insert(kind);
    }

    pub fn end_slice(&mut self) {
        let was_used = |feature: &&str| self.slices.iter().any(|it| it.contains(feature));
        for feature in FEATURES.into_iter().filter(was_used) {
            for fault in faults().filter(|it| self.slices[0].contains(it)) {
                *self.met.entry((feature, fault)).or_default() += 1;
            }
        }
        self.slices[1] = std::mem::take(&mut self.slices[0]);
    }

    pub fn add(&mut self, other: &Pairs) {
        for (pair, times) in &other.met {
            *self.met.entry(*pair).or_default() += times;
        }
    }

    /// Checks that exactly the possible pairs have met.
    pub fn check(&self) -> Result<(), String> {
        let all = FEATURES
            .into_iter()
            .flat_map(|it| faults().map(move |fault| (it, fault)));
        let wrong = all.filter(|pair| self.met.contains_key(pair) == is_impossible(pair.0, pair.1));
        let (met, missing): (Vec<_>, Vec<_>) = wrong.partition(|it| self.met.contains_key(it));
        match (&missing[..], &met[..]) {
            ([], []) => Ok(()),
            (_, []) => Err(format!("these pairs never met: {missing:?}")),
            _ => Err(format!(
                "these pairs met, and are listed as impossible: {met:?}"
            )),
        }
    }
}

impl fmt::Display for Pairs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<20}", "half seconds with")?;
        for feature in FEATURES {
            write!(f, " {feature:>6}")?;
        }
        for fault in faults() {
            write!(f, "\n{fault:<20}")?;
            for feature in FEATURES {
                let cell = match self.met.get(&(feature, fault)) {
                    None if is_impossible(feature, fault) => "-".to_owned(),
                    times => times.unwrap_or(&0).to_string(),
                };
                write!(f, " {cell:>0$}", feature.len().max(6))?;
            }
        }
        for (feature, fault, reason) in IMPOSSIBLE {
            write!(f, "\n{feature} cannot meet {fault}: {reason}")?;
        }
        Ok(())
    }
}

#[test]
fn a_fault_meets_only_recent_features() {
    let mut pairs = Pairs::default();
    pairs.note("marks");
    for fault in ["kill", "pause", "cut"] {
        pairs.note(fault);
        pairs.end_slice();
    }
    let met = Vec::from_iter(pairs.met.keys().copied());
    assert_eq!(met, [("marks", "kill"), ("marks", "pause")]);
}

#[test]
fn a_pair_that_never_met_fails_the_swarm() {
    let mut pairs = Pairs::default();
    for feature in FEATURES {
        let possible = faults().filter(|fault| !is_impossible(feature, fault));
        pairs
            .met
            .extend(possible.map(|fault| ((feature, fault), 1)));
    }
    assert_eq!(pairs.check(), Ok(()));
    pairs.met.remove(&("cursors", "full_disk"));
    let error = pairs.check().expect_err("a pair is missing");
    assert!(error.ends_with(r#"[("cursors", "full_disk")]"#), "{error}");
}
