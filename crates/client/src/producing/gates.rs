//! Makes the small batches of one connection leave together, in *rounds*.
//!
//! Each batch costs a block and a write on every node. If every idle shard sent alone, a dozen
//! shards would keep the nodes busy with tiny blocks. So a round shuts its connection's *gate*, and
//! its last answer opens it. A gate only delays the sealing of batches that are not full, so it
//! changes no order, and holds back no retry, transaction or flush.

use millrace_wire::types::{ConnectionId, Time};
use std::collections::{BTreeMap, BTreeSet};

/// How long a round shuts its gate at most, and how much longer for each further batch. Rounds to
/// a distant node therefore overlap.
const FIRST_BATCH_US: u64 = 1_000;
const FURTHER_BATCH_US: u64 = 4_000;
const SHUT_MAX_US: u64 = 200_000;
/// During a fast stream, a gate stays shut after its round for so many times the round's duration.
const STREAM_REST: u64 = 3;

/// The gates that are shut.
#[derive(Debug)]
pub(super) struct Gates {
    shut: BTreeMap<ConnectionId, Gate>,
    longest_us: u64,
}

#[derive(Debug, Default)]
struct Gate {
    since: Time,
    batches: u64,
    /// The correlation ids whose answers end the round.
    awaited: Vec<u64>,
    /// Whether they are of shards that had nothing in flight. The round then waits for no others,
    /// so a stuck shard delays its neighbours once.
    awaits_idle: bool,
    answered_at: Option<Time>,
    /// The lanes that wait, each with the time at which its batch was opened.
    waiting: BTreeSet<(Time, usize)>,
}

impl Gates {
    /// The timeout runs from a batch's first record, so a gate must leave most of it.
    pub(super) fn new(timeout_us: u64) -> Gates {
        Gates {
            shut: BTreeMap::new(),
            longest_us: SHUT_MAX_US.min(timeout_us / 16),
        }
    }

    /// Lets a lane wait, if its batch was opened after the connection's round began. An older one
    /// belongs to that round: the limit of batches in flight may have kept it back.
    pub(super) fn hold(&mut self, connection: ConnectionId, place: usize, opened: Time) -> bool {
        let gate = self
            .shut
            .get_mut(&connection)
            .filter(|it| opened > it.since);
        gate.map(|it| it.waiting.insert((opened, place))).is_some()
    }

    /// A batch has passed the gate. `was_idle` says that its shard had nothing in flight.
    pub(super) fn sent(
        &mut self,
        now: Time,
        connection: ConnectionId,
        number: u64,
        was_idle: bool,
    ) {
        let gate = self.shut.entry(connection).or_insert_with(|| Gate {
            since: now,
            ..Gate::default()
        });
        gate.batches += 1;
        if was_idle && !std::mem::replace(&mut gate.awaits_idle, true) {
            gate.awaited.clear();
        }
        if was_idle == gate.awaits_idle {
            gate.awaited.push(number);
            gate.answered_at = None;
        }
    }

    /// A request was acknowledged, refused or lost.
    pub(super) fn answered(&mut self, now: Time, number: u64) {
        for gate in self.shut.values_mut() {
            gate.awaited.retain(|it| *it != number);
            if gate.awaited.is_empty() {
                gate.answered_at.get_or_insert(now);
            }
        }
    }

    /// Opens the gates that are due, and releases their lanes, the oldest batch first.
    pub(super) fn open(&mut self, now: Time, is_stream: bool, mut release: impl FnMut(usize)) {
        self.shut.retain(|_, gate| {
            let opens = gate.opens_at(is_stream, self.longest_us) <= now;
            if opens {
                gate.waiting.iter().for_each(|(_, place)| release(*place));
            }
            !opens
        });
    }

    /// When `open` has a lane to release.
    pub(super) fn due_at(&self, is_stream: bool) -> Option<Time> {
        let holding = self.shut.values().filter(|it| !it.waiting.is_empty());
        holding
            .map(|it| it.opens_at(is_stream, self.longest_us))
            .min()
    }
}

impl Gate {
    fn opens_at(&self, is_stream: bool, longest_us: u64) -> Time {
        let limit_us = FIRST_BATCH_US + FURTHER_BATCH_US * (self.batches - 1);
        let round_us = self
            .answered_at
            .map_or(limit_us, |at| at.since_us(self.since).min(limit_us));
        let rest_us = if is_stream { STREAM_REST * round_us } else { 0 };
        self.since.plus_us(longest_us.min(round_us + rest_us))
    }
}
