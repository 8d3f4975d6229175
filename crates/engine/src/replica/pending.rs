//! Accepted appends that wait for their ack level.
//!
//! Each append is answered exactly once: when it reaches its level, when its outcome becomes
//! unknown (deadline or lost leadership), or when the log fails. A retried batch waits separately,
//! at its own level, for the block that holds the first copy.

use millrace_wire::code::Code;
use millrace_wire::limits::PENDING_APPENDS;
use millrace_wire::types::{BlockNo, ConnectionId, Level, Time};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Accepted appends that wait for their level; `T` says where the answer goes.
#[derive(Debug)]
pub struct Pending<T> {
    waiting: BTreeMap<u64, Waiting<T>>,
    durable: BTreeSet<(BlockNo, u64)>,
    committed: BTreeSet<(BlockNo, u64)>,
    deadlines: BTreeSet<(Time, u64)>,
    durable_end: BlockNo,
    committed_end: BlockNo,
    next_id: u64,
    answers: VecDeque<(T, Result<(), Code>)>,
}

#[derive(Debug)]
struct Waiting<T> {
    token: T,
    connection: ConnectionId,
    block: BlockNo,
    level: Level,
    deadline: Time,
}

impl<T> Default for Pending<T> {
    fn default() -> Pending<T> {
        Pending {
            waiting: BTreeMap::new(),
            durable: BTreeSet::new(),
            committed: BTreeSet::new(),
            deadlines: BTreeSet::new(),
            durable_end: BlockNo(0),
            committed_end: BlockNo(0),
            next_id: 0,
            answers: VecDeque::new(),
        }
    }
}

impl<T> Pending<T> {
    /// Appends that wait.
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Whether no append waits.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Tracks an append whose batch is in `block`. The answer is `Ok` once the block reaches
    /// `level`, or `Unknown` at `deadline`.
    ///
    /// # Panics
    /// If `PENDING_APPENDS` appends already wait. The caller must check [`Pending::len`] first.
    pub fn accept(
        &mut self,
        token: T,
        connection: ConnectionId,
        block: BlockNo,
        level: Level,
        deadline: Time,
    ) {
        assert!(
            self.len() < PENDING_APPENDS,
            "pending appends are bounded by their caller"
        );
        let reached = match level {
            Level::Local => true,
            Level::Leader => block < self.durable_end,
            Level::Quorum => block < self.committed_end,
        };
        if reached {
            self.answers.push_back((token, Ok(())));
            return;
        }
        let id = self.next_id;
        self.next_id += 1;
        self.by_level(level).insert((block, id));
        self.deadlines.insert((deadline, id));
        let waiting = Waiting {
            token,
            connection,
            block,
            level,
            deadline,
        };
        self.waiting.insert(id, waiting);
    }

    /// Blocks below `end` are durable on this leader.
    pub fn durable(&mut self, end: BlockNo) {
        self.durable_end = end;
        while let Some((_, id)) = self.durable.first().filter(|(b, _)| *b < end).copied() {
            self.answer(id, Ok(()));
        }
    }

    /// Blocks below `end` are committed.
    pub fn committed(&mut self, end: BlockNo) {
        self.committed_end = end;
        while let Some((_, id)) = self.committed.first().filter(|(b, _)| *b < end).copied() {
            self.answer(id, Ok(()));
        }
    }

    /// No append that waits for a quorum times out before `until`. Returns their connections.
    pub fn postpone_quorum(&mut self, until: Time) -> BTreeSet<ConnectionId> {
        let mut connections = BTreeSet::new();
        for (_, id) in &self.committed {
            let waiting = self.waiting.get_mut(id).expect("an id in a set waits");
            self.deadlines.remove(&(waiting.deadline, *id));
            waiting.deadline = waiting.deadline.max(until);
            self.deadlines.insert((waiting.deadline, *id));
            connections.insert(waiting.connection);
        }
        connections
    }

    /// Answers `Unknown` to every append whose deadline has passed.
    pub fn on_time(&mut self, now: Time) {
        while let Some((_, id)) = self.deadlines.first().filter(|(at, _)| *at <= now).copied() {
            self.answer(id, Err(Code::Unknown));
        }
    }

    /// Answers every append with `code`: `Unknown` on stepping down, `LogFailed` on a disk error.
    pub fn end_all(&mut self, code: Code) {
        self.end_some(code, |_| true);
    }

    /// Answers the appends that `is_meant` picks with `code`.
    pub fn end_some(&mut self, code: Code, is_meant: impl Fn(&T) -> bool) {
        let meant = self.waiting.iter().filter(|(_, it)| is_meant(&it.token));
        for id in meant.map(|(id, _)| *id).collect::<Vec<u64>>() {
            self.answer(id, Err(code));
        }
    }

    /// Forgets the appends of a closed connection.
    pub fn drop_connection(&mut self, connection: ConnectionId) {
        let gone: Vec<u64> = self
            .waiting
            .iter()
            .filter(|(_, waiting)| waiting.connection == connection)
            .map(|(id, _)| *id)
            .collect();
        for id in gone {
            self.remove(id);
        }
    }

    /// The next answer.
    pub fn poll(&mut self) -> Option<(T, Result<(), Code>)> {
        self.answers.pop_front()
    }

    /// When the next deadline is.
    pub fn poll_timeout(&self) -> Option<Time> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    fn by_level(&mut self, level: Level) -> &mut BTreeSet<(BlockNo, u64)> {
        match level {
            Level::Local | Level::Leader => &mut self.durable,
            Level::Quorum => &mut self.committed,
        }
    }

    fn remove(&mut self, id: u64) -> T {
        let waiting = self.waiting.remove(&id).expect("an id in a set waits");
        self.by_level(waiting.level).remove(&(waiting.block, id));
        self.deadlines.remove(&(waiting.deadline, id));
        waiting.token
    }

    fn answer(&mut self, id: u64, result: Result<(), Code>) {
        let token = self.remove(id);
        self.answers.push_back((token, result));
    }
}

#[cfg(test)]
#[path = "pending_tests.rs"]
mod tests;
