//! The calls of all clients, and what a log and a cursor may answer if calls come one at a time.
//!
//! The two are judged apart, which is sound because linearizability is local. A call that failed is
//! left out, so any trace of it is illegal. A call with an unknown outcome never returns.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use todc_utils::{Action, Specification, WGLChecker};

/// The kinds of calls that a good history has, as [`History::counts`] names them.
pub const KINDS: [&str; 10] = [
    "Append", "AppendIf", "Unmet", "Read", "End", "Set", "Get", "Open", "Commit", "Delete",
];
/// The checker has no timeout, and each legal step takes a few KiB.
const STEPS_MOST: u64 = 200_000;

/// A prefix of the log: its length, and a hash of its records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Prefix(u64, u64);

impl Prefix {
    pub fn of(records: &[u64]) -> Prefix {
        records
            .iter()
            .copied()
            .fold(Prefix::default(), Prefix::with)
    }

    fn with(self, record: u64) -> Prefix {
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        Prefix(self.0 + 1, hasher.hash_one((self.1, record)))
    }
}

/// A call about the log, with its answer. An `offset` of none is unknown.
#[derive(Clone, Copy, Debug)]
pub enum LogCall {
    Append {
        record: u64,
        offset: Option<u64>,
    },
    AppendIf {
        record: u64,
        expected: u64,
        offset: Option<u64>,
    },
    Unmet {
        expected: u64,
        end: u64,
    },
    Read(Prefix),
    End(u64),
}

/// A call about the cursor, with its answer. A `reader` is a number of its own for each `Open`.
#[derive(Clone, Copy, Debug)]
pub enum CursorCall {
    Set(u64),
    Get(Option<u64>),
    /// An `offset` of none is unknown.
    Open {
        reader: u64,
        offset: Option<u64>,
    },
    Commit {
        reader: u64,
        offset: u64,
    },
    /// The commit took effect only if the reader still held the cursor.
    MaybeCommit {
        reader: u64,
        offset: u64,
    },
    NotHolder {
        reader: u64,
    },
    Delete,
}

struct Log;

impl Specification for Log {
    type State = Prefix;
    type Operation = LogCall;

    fn init() -> Prefix {
        Prefix::default()
    }

    fn apply(call: &LogCall, log: &Prefix) -> (bool, Prefix) {
        counted(match *call {
            LogCall::Append { record, offset } => (offset == Some(log.0), log.with(record)),
            LogCall::AppendIf {
                record,
                expected,
                offset,
            } => (expected == log.0 && offset == Some(log.0), log.with(record)),
            LogCall::Unmet { expected, end } => (end == log.0 && expected != end, *log),
            LogCall::Read(prefix) => (prefix == *log, *log),
            LogCall::End(end) => (end == log.0, *log),
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Cursor {
    offset: u64,
    holder: Option<u64>,
}

impl Specification for Cursor {
    type State = Option<Cursor>;
    type Operation = CursorCall;

    fn init() -> Option<Cursor> {
        None
    }

    fn apply(call: &CursorCall, cursor: &Option<Cursor>) -> (bool, Option<Cursor>) {
        let at = |offset, holder| Some(Cursor { offset, holder });
        let holds = |reader| cursor.is_some_and(|it| it.holder == Some(reader));
        let current = cursor.map(|it| it.offset);
        counted(match *call {
            CursorCall::Set(offset) => (true, at(offset, None)),
            CursorCall::Get(offset) => (offset == current, *cursor),
            CursorCall::Open { reader, offset } => {
                let start = current.unwrap_or(0);
                (offset.is_none_or(|it| it == start), at(start, Some(reader)))
            }
            CursorCall::Commit { reader, offset } | CursorCall::MaybeCommit { reader, offset }
                if holds(reader) =>
            {
                (true, at(offset.max(current.unwrap_or(0)), Some(reader)))
            }
            CursorCall::Commit { .. } => (false, *cursor),
            CursorCall::MaybeCommit { .. } => (true, *cursor),
            CursorCall::NotHolder { reader } => (!holds(reader), *cursor),
            CursorCall::Delete => (true, None),
        })
    }
}

fn counted<T>(step: (bool, T)) -> (bool, T) {
    thread_local!(static STEPS: Cell<u64> = const { Cell::new(0) });
    STEPS.set(STEPS.get() + u64::from(step.0));
    assert!(STEPS.get() < STEPS_MOST, "the checker finds no legal order");
    step
}

/// A call with the ticks of its start and its return.
#[derive(Clone, Copy, Debug)]
struct Timed<T>(u64, u64, T);

/// Whether the calls about each have a legal order.
#[derive(Debug, PartialEq, Eq)]
pub struct Verdicts {
    pub log: bool,
    pub cursor: bool,
}

#[derive(Default)]
pub struct History {
    ticks: AtomicU64,
    log: Mutex<Vec<Timed<LogCall>>>,
    cursor: Mutex<Vec<Timed<CursorCall>>>,
}

impl History {
    /// A number above all earlier ones. It serves as a time, and as the name of a record or reader.
    pub fn tick(&self) -> u64 {
        self.ticks.fetch_add(1, Ordering::SeqCst)
    }

    pub fn note_log(&self, start: u64, call: LogCall) {
        self.log
            .lock()
            .unwrap()
            .push(Timed(start, self.tick(), call));
    }

    pub fn note_cursor(&self, start: u64, is_known: bool, call: CursorCall) {
        let end = if is_known { self.tick() } else { u64::MAX };
        self.cursor.lock().unwrap().push(Timed(start, end, call));
    }

    /// `records` is the log at the end. It settles the appends with an unknown outcome.
    pub fn judge(&self, records: &[u64]) -> Verdicts {
        let mut log = self.log.lock().unwrap().clone();
        log.retain_mut(|Timed(_, end, call)| match call {
            LogCall::Append { record, offset } | LogCall::AppendIf { record, offset, .. }
                if offset.is_none() =>
            {
                let place = records.iter().position(|it| it == record);
                (*end, *offset) = (u64::MAX, place.map(|it| it as u64));
                place.is_some()
            }
            _ => true,
        });
        Verdicts {
            log: is_linearizable::<Log>(&log),
            cursor: is_linearizable::<Cursor>(&self.cursor.lock().unwrap()),
        }
    }

    /// How many calls of each kind there are.
    pub fn counts(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for line in self.to_string().lines() {
            let mut words = line.split(|it: char| !it.is_alphabetic());
            let kind = words.find(|it| !it.is_empty()).expect("a name");
            *counts.entry(kind.to_owned()).or_default() += 1;
        }
        counts
    }
}

/// One call a line.
impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fn list<T: Debug>(calls: &[Timed<T>], f: &mut fmt::Formatter<'_>) -> fmt::Result {
            let mut calls = calls.iter();
            calls.try_for_each(|Timed(start, end, call)| writeln!(f, "{start}..{end} {call:?}"))
        }
        list(&self.log.lock().unwrap(), f)?;
        list(&self.cursor.lock().unwrap(), f)
    }
}

fn is_linearizable<S: Specification>(calls: &[Timed<S::Operation>]) -> bool {
    let mut actions = Vec::new();
    // Each call is a process of its own, because some never return.
    for (process, Timed(start, end, call)) in calls.iter().enumerate() {
        actions.push((*start, process, Action::Call(call.clone())));
        actions.push((*end, process, Action::Response(call.clone())));
    }
    actions.sort_by_key(|(tick, ..)| *tick);
    let actions = actions.into_iter().map(|(_, process, it)| (process, it));
    WGLChecker::<S>::is_linearizable(todc_utils::History::from_actions(actions.collect()))
}

/// The controls on real nodes show that the log's model can fail. These do it for the cursor's.
#[test]
fn a_stale_or_repeated_cursor_request_is_illegal() {
    use CursorCall::{Commit, Get, Open, Set};
    let is_legal = |calls: &[CursorCall]| {
        let timed = (0..).zip(calls).map(|(n, it)| Timed(2 * n, 2 * n + 1, *it));
        is_linearizable::<Cursor>(&Vec::from_iter(timed))
    };
    let open = |reader| Open {
        reader,
        offset: Some(0),
    };
    let commit = |reader| Commit { reader, offset: 1 };
    assert!(is_legal(&[Set(0), open(1), commit(1), Get(Some(1))]));
    assert!(!is_legal(&[Set(90), Set(10), Get(Some(90))]));
    assert!(!is_legal(&[open(1), open(2), commit(1)]));
}
