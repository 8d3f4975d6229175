//! Tells a stage of a resize that advances from one that is stuck, and words its progress.
//!
//! Appends change what a move has left to copy, so that figure shows no progress. Only the blocks
//! that new holders have stored do, and a change in what the stage waits for.

use crate::Failure;
use crate::text::{age, bytes_to_move, size};
use millrace_node::status::cluster::Cluster;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The least time between two progress lines.
const LINE_EVERY: Duration = Duration::from_secs(2);

/// Something that a stage waits for.
pub(super) struct Wait {
    pub(super) text: String,
    /// A stage advances when it waits for a step that it has not waited for before.
    pub(super) step: String,
}

impl From<String> for Wait {
    fn from(text: String) -> Wait {
        Wait {
            step: text.clone(),
            text,
        }
    }
}

/// All times count from the start of the stage.
#[derive(Default)]
pub(super) struct Waiting {
    patience: Duration,
    advanced_at: Duration,
    said_at: Duration,
    steps: BTreeSet<String>,
    /// The most blocks that the slowest new holder of each shard has had.
    copied: BTreeMap<u16, u64>,
    bytes_left: u64,
    /// The most bytes that were ever left, and when.
    most_left: (u64, Duration),
}

impl Waiting {
    pub(super) fn new(patience: Duration) -> Waiting {
        Waiting {
            patience,
            ..Waiting::default()
        }
    }

    /// Notes how far the new holders have come.
    pub(super) fn measure(&mut self, cluster: &Cluster, now: Duration) {
        for log @ (_, shard) in cluster.logs() {
            let learners = cluster
                .members
                .iter()
                .filter(|it| !cluster.is_voter(log, it.id));
            let links = learners.filter_map(|it| cluster.link(log, it));
            let blocks = links.map(|it| it.matched).min().unwrap_or(0);
            let most = self.copied.entry(shard).or_default();
            if blocks > *most {
                (*most, self.advanced_at) = (blocks, now);
            }
        }
        self.bytes_left = bytes_to_move(cluster);
        self.most_left = self.most_left.max((self.bytes_left, now));
    }

    /// Returns the first of `waits` now and then. Fails once nothing has advanced for too long.
    pub(super) fn go_on(
        &mut self,
        waits: &[Wait],
        now: Duration,
    ) -> Result<Option<String>, Failure> {
        for wait in waits {
            if self.steps.insert(wait.step.clone()) {
                self.advanced_at = now;
            }
        }
        let line = match waits.len() {
            1 => waits[0].text.clone(),
            count => format!("{}; {} more", waits[0].text, count - 1),
        };
        if now - self.advanced_at > self.patience {
            return Err(Failure::new(format!(
                "no progress for {} s: {line}; fix: see `millrace status`, then repeat the \
                 command, or take a new node back with `millrace node remove`",
                self.patience.as_secs()
            )));
        }
        if now - self.said_at >= LINE_EVERY && self.advanced_at + LINE_EVERY > self.said_at {
            self.said_at = now;
            return Ok(Some(line + &self.rest(now)));
        }
        Ok(None)
    }

    /// What is left of all moves, and how long that takes at the pace so far.
    fn rest(&self, now: Duration) -> String {
        let ((most, since), left) = (self.most_left, self.bytes_left);
        if left == 0 || left == most {
            return String::new();
        }
        let ms = (now - since).as_millis() * u128::from(left) / u128::from(most - left);
        format!("; in all {} left, about {}", size(left), age(ms as u64))
    }
}
