//! Accepted appends that wait for their ack level.
//!
//! Each append is answered exactly once: when it reaches its level, when its outcome becomes
//! unknown (deadline or lost leadership), or when the log fails. A retried batch waits separately,
//! at its own level, for the block that holds the first copy.

use millrace_wire::code::Code;
use millrace_wire::limits::PENDING_APPENDS;
use millrace_wire::types::{BlockNo, ConnectionId, Level, RingMap, Time};
use std::collections::{BTreeSet, VecDeque};

/// Accepted appends that wait for their level; `T` says where the answer goes.
#[derive(Debug)]
pub struct Pending<T> {
    waiting: RingMap<u64, Waiting<T>>,
    durable: RingMap<(BlockNo, u64), ()>,
    committed: RingMap<(BlockNo, u64), ()>,
    deadlines: RingMap<(Time, u64), ()>,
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
            waiting: RingMap::default(),
            durable: RingMap::default(),
            committed: RingMap::default(),
            deadlines: RingMap::default(),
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
        self.by_level(level).insert((block, id), ());
        self.deadlines.insert((deadline, id), ());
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
        while let Some((_, id)) = self.durable.first().filter(|(b, _)| *b < end) {
            self.answer(id, Ok(()));
        }
    }

    /// Blocks below `end` are committed.
    pub fn committed(&mut self, end: BlockNo) {
        self.committed_end = end;
        while let Some((_, id)) = self.committed.first().filter(|(b, _)| *b < end) {
            self.answer(id, Ok(()));
        }
    }

    /// No append that waits for a quorum times out before `until`. Returns their connections.
    pub fn postpone_quorum(&mut self, until: Time) -> BTreeSet<ConnectionId> {
        let mut connections = BTreeSet::new();
        for ((_, id), ()) in self.committed.sorted() {
            let waiting = self.waiting.get_mut(id).expect("an id in a set waits");
            if waiting.deadline < until {
                self.deadlines.remove((waiting.deadline, id));
                self.deadlines.insert((until, id), ());
                waiting.deadline = until;
            }
            connections.insert(waiting.connection);
        }
        connections
    }

    /// Answers `Unknown` to every append whose deadline has passed.
    pub fn on_time(&mut self, now: Time) {
        while let Some((_, id)) = self.deadlines.first().filter(|(at, _)| *at <= now) {
            self.answer(id, Err(Code::Unknown));
        }
    }

    /// Answers every append with `code`: `Unknown` on stepping down, `LogFailed` on a disk error.
    pub fn end_all(&mut self, code: Code) {
        self.end_some(code, |_| true);
    }

    /// Answers the appends that `is_meant` picks with `code`.
    pub fn end_some(&mut self, code: Code, is_meant: impl Fn(&T) -> bool) {
        for id in self.ids(|it| is_meant(&it.token)) {
            self.answer(id, Err(code));
        }
    }

    /// Forgets the appends of a closed connection.
    pub fn drop_connection(&mut self, connection: ConnectionId) {
        for id in self.ids(|it| it.connection == connection) {
            self.remove(id);
        }
    }

    /// The next answer.
    pub fn poll(&mut self) -> Option<(T, Result<(), Code>)> {
        self.answers.pop_front()
    }

    /// When the next deadline is.
    pub fn poll_timeout(&self) -> Option<Time> {
        self.deadlines.first().map(|(at, _)| at)
    }

    fn ids(&self, is_meant: impl Fn(&Waiting<T>) -> bool) -> Vec<u64> {
        let all = self.waiting.sorted().into_iter();
        all.filter_map(|(id, it)| is_meant(it).then_some(id))
            .collect()
    }

    fn by_level(&mut self, level: Level) -> &mut RingMap<(BlockNo, u64), ()> {
        match level {
            Level::Local | Level::Leader => &mut self.durable,
            Level::Quorum => &mut self.committed,
        }
    }

    fn remove(&mut self, id: u64) -> T {
        let waiting = self.waiting.remove(id).expect("an id in a set waits");
        self.by_level(waiting.level).remove((waiting.block, id));
        self.deadlines.remove((waiting.deadline, id));
        waiting.token
    }

    fn answer(&mut self, id: u64, result: Result<(), Code>) {
        let token = self.remove(id);
        self.answers.push_back((token, result));
    }
}

#[cfg(test)]
mod tests {
    //! Tests that each pending append is answered exactly once, with the right result.

    use super::Pending;
    use millrace_wire::code::Code;
    use millrace_wire::types::{BlockNo, ConnectionId, Level, Time};

    const A: ConnectionId = ConnectionId(1);
    const B: ConnectionId = ConnectionId(2);

    fn accept(pending: &mut Pending<u32>, token: u32, block: u64, level: Level) {
        pending.accept(token, A, BlockNo(block), level, Time(1000));
    }

    fn answers(pending: &mut Pending<u32>) -> Vec<(u32, Result<(), Code>)> {
        core::iter::from_fn(|| pending.poll()).collect()
    }

    #[test]
    fn each_level_at_its_own_end() {
        let mut pending = Pending::default();
        accept(&mut pending, 1, 5, Level::Local);
        assert_eq!(answers(&mut pending), [(1, Ok(()))]);
        accept(&mut pending, 2, 5, Level::Quorum);
        accept(&mut pending, 3, 5, Level::Leader);
        pending.durable(BlockNo(5));
        assert_eq!(answers(&mut pending), []);
        pending.durable(BlockNo(6));
        assert_eq!(answers(&mut pending), [(3, Ok(()))]);
        pending.committed(BlockNo(6));
        assert_eq!(answers(&mut pending), [(2, Ok(()))]);
        assert!(pending.is_empty());
    }

    /// A retry waits until the first copy's block reaches the retry's level. Later blocks are
    /// ignored.
    #[test]
    fn retry_waits_for_its_own_level() {
        let mut pending = Pending::default();
        accept(&mut pending, 1, 7, Level::Leader);
        accept(&mut pending, 2, 9, Level::Quorum);
        pending.durable(BlockNo(8));
        assert_eq!(answers(&mut pending), [(1, Ok(()))]);
        accept(&mut pending, 3, 7, Level::Quorum);
        accept(&mut pending, 4, 7, Level::Leader);
        assert_eq!(answers(&mut pending), [(4, Ok(()))]);
        pending.committed(BlockNo(8));
        assert_eq!(answers(&mut pending), [(3, Ok(()))]);
        assert_eq!(pending.len(), 1);
    }

    #[test]
    fn deadlines_and_fences_are_unknown_outcomes() {
        let mut pending = Pending::default();
        accept(&mut pending, 1, 1, Level::Quorum);
        pending.accept(2, A, BlockNo(1), Level::Leader, Time(500));
        assert_eq!(pending.poll_timeout(), Some(Time(500)));
        pending.on_time(Time(499));
        assert_eq!(answers(&mut pending), []);
        pending.on_time(Time(500));
        assert_eq!(answers(&mut pending), [(2, Err(Code::Unknown))]);
        pending.end_all(Code::Unknown);
        assert_eq!(answers(&mut pending), [(1, Err(Code::Unknown))]);
        pending.committed(BlockNo(9));
        assert_eq!(answers(&mut pending), []);
        assert_eq!(pending.poll_timeout(), None);
    }

    #[test]
    fn a_gone_connection_is_answered_no_more() {
        let mut pending = Pending::default();
        accept(&mut pending, 1, 1, Level::Quorum);
        pending.accept(2, B, BlockNo(1), Level::Quorum, Time(500));
        pending.drop_connection(A);
        pending.committed(BlockNo(2));
        assert_eq!(answers(&mut pending), [(2, Ok(()))]);
    }
}
