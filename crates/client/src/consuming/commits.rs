//! Decides when a reader's commits are sent, and who hears of their outcome.
//!
//! A call of `commit` sends its requests at once, and has a *ticket* to wait with. What is merely
//! *done* is committed in the background: one request at a time for each shard, with a pause.

use crate::event::Failure;
use millrace_wire::limits::COMMIT_EVERY_MS;
use millrace_wire::types::{ShardId, Time};
use std::collections::BTreeMap;

/// The first failure of a call, with its shard.
pub type Outcome = Result<(), (ShardId, Failure)>;

#[derive(Clone, Copy, Debug, Default)]
struct Shard {
    in_flight: usize,
    next_at: Time,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Commits {
    shards: BTreeMap<ShardId, Shard>,
    /// The requests in flight for each ticket, and its outcome so far.
    tickets: BTreeMap<u64, (usize, Outcome)>,
    last_ticket: u64,
}

impl Commits {
    pub fn is_in_flight(&self, shard: ShardId) -> bool {
        self.shards.get(&shard).is_some_and(|it| it.in_flight > 0)
    }

    /// When the shard's next commit may go out in the background; none while one is in flight.
    pub fn next_at(&self, shard: ShardId) -> Option<Time> {
        let shard = self.shards.get(&shard).copied().unwrap_or_default();
        (shard.in_flight == 0).then_some(shard.next_at)
    }

    pub fn pause_from(&mut self, at: Time, shard: ShardId) {
        self.shards.entry(shard).or_default().next_at = at.plus_us(COMMIT_EVERY_MS * 1000);
    }

    pub fn sent(&mut self, now: Time, shard: ShardId) {
        self.shards.entry(shard).or_default().in_flight += 1;
        self.pause_from(now, shard);
    }

    pub fn ended(&mut self, shard: ShardId, ticket: Option<u64>, failure: Option<&Failure>) {
        self.shards
            .get_mut(&shard)
            .expect("a commit was sent")
            .in_flight -= 1;
        if let Some((left, outcome)) = ticket.and_then(|it| self.tickets.get_mut(&it)) {
            *left -= 1;
            if let (Ok(()), Some(failure)) = (&*outcome, failure) {
                *outcome = Err((shard, failure.clone()));
            }
        }
    }

    pub fn open_ticket(&mut self, requests: usize, outcome: Outcome) -> u64 {
        self.last_ticket += 1;
        self.tickets.insert(self.last_ticket, (requests, outcome));
        self.last_ticket
    }

    pub fn outcome(&self, ticket: u64) -> Option<Outcome> {
        let (left, outcome) = self.tickets.get(&ticket)?;
        (*left == 0).then(|| outcome.clone())
    }

    pub fn close_ticket(&mut self, ticket: u64) {
        self.tickets.remove(&ticket);
    }

    pub fn has_tickets(&self) -> bool {
        !self.tickets.is_empty()
    }
}
