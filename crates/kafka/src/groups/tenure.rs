//! One coordinator's time in office: it loads the log of the groups, and then writes it in rounds.
//!
//! The shell asks for the next [`Call`], carries it out and reports the [`Outcome`]. One call is
//! under way at a time. Every append names the offset and the epoch at which this coordinator has
//! left the log. So it fails if any other coordinator has written since, and the tenure ends.
//!
//! A round writes what has changed, or else confirms that the log has not grown. Then the answers
//! leave that were decided before the round began.
//!
//! Now and then a round writes all entries. A marked cursor then moves to where that round began:
//! loading starts there, and the log is trimmed up to it.

use super::stored::{Change, Record};
use super::table::{Surroundings, Table};
use super::{Answer, Request, Ticket};
use crate::errors::Error;
use crate::limits::REWRITE_BYTES;
use millrace_wire::limits::BATCH_HEADER;
use millrace_wire::record::HEADER;
use std::collections::{BTreeMap, VecDeque};

/// The offset after a record, and that record's epoch; 0 for any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    pub offset: u64,
    pub epoch: u32,
}

/// What the shell must do with the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// Find the marked cursor, or else the log's start.
    FindStart,
    /// Read committed records from this offset on.
    Read(u64),
    /// Append one batch, only if the log ends at this position.
    Append(Position, Vec<Record>),
    /// Find the end of the log by a confirmed read.
    FindEnd,
    /// Move the marked cursor.
    Mark(u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Of `FindStart` and `FindEnd`.
    Found(u64),
    /// No records mean the end of the log.
    Read(Vec<Record>, Position),
    Appended(Position),
    Marked,
    /// The call was refused, or its outcome is unknown.
    Failed,
}

/// Why a tenure is over. Requests without an answer get `NOT_COORDINATOR`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    Failed,
    /// The log holds a record that no coordinator of this version has written.
    ForeignRecords,
}

#[derive(Debug, Default)]
struct Round {
    batches: VecDeque<Vec<Record>>,
    answers: Vec<(Ticket, Answer)>,
    /// Where it began, if it writes all entries.
    rewrite_from: Option<u64>,
}

#[derive(Debug)]
enum Step {
    FindStart,
    Load,
    /// The first append fences the appends that earlier coordinators may still have under way.
    Begin,
    Idle,
    Round(Round),
    Mark(u64),
}

/// See the module.
#[derive(Debug)]
pub struct Tenure {
    step: Step,
    is_calling: bool,
    position: Position,
    /// While it loads: the newest change of each key.
    found: BTreeMap<Vec<u8>, Change>,
    table: Option<Table>,
    around: Surroundings,
    /// The bytes of records since the last rewrite began, without that rewrite.
    changed_bytes: usize,
    needs_rewrite: bool,
    answers: Vec<(Ticket, Answer)>,
}

fn size(record: &Record) -> usize {
    HEADER + record.key.len() + record.value.len()
}

impl Tenure {
    pub fn new(around: Surroundings) -> Tenure {
        Tenure {
            step: Step::FindStart,
            is_calling: false,
            position: Position::default(),
            found: BTreeMap::new(),
            table: None,
            // The star may have gained a site while no coordinator ran.
            needs_rewrite: around.sites > 1,
            around,
            changed_bytes: 0,
            answers: Vec::new(),
        }
    }

    /// The groups, once they are loaded.
    pub fn table(&self) -> Option<&Table> {
        self.table.as_ref()
    }

    pub fn set_surroundings(&mut self, around: Surroundings) {
        // A site that mirrors only new records must get all entries too.
        self.needs_rewrite |= around.sites > self.around.sites.max(1);
        if let Some(table) = &mut self.table {
            table.set_surroundings(around.clone());
        }
        self.around = around;
    }

    pub fn handle(&mut self, now_ms: u64, ticket: Ticket, group: &str, request: Request) {
        match &mut self.table {
            Some(table) => table.handle(now_ms, ticket, group, request),
            None => self
                .answers
                .push((ticket, Err(Error::CoordinatorLoadInProgress))),
        }
    }

    /// Call it about ten times a second.
    pub fn on_time(&mut self, now_ms: u64) {
        self.table.iter_mut().for_each(|it| it.on_time(now_ms));
    }

    /// The answers that may leave now.
    pub fn take_answers(&mut self) -> Vec<(Ticket, Answer)> {
        let mut answers = std::mem::take(&mut self.answers);
        answers.extend(
            self.table
                .iter_mut()
                .flat_map(|it| it.answers.now.drain(..)),
        );
        answers
    }

    /// The next call, unless one is under way or none is needed.
    pub fn next_call(&mut self) -> Option<Call> {
        if self.is_calling {
            return None;
        }
        if matches!(self.step, Step::Idle) {
            self.step = Step::Round(self.next_round()?);
        }
        self.is_calling = true;
        Some(match &mut self.step {
            Step::FindStart => Call::FindStart,
            Step::Load => Call::Read(self.position.offset),
            Step::Begin => Call::Append(self.position, vec![Change::Begin.encode()]),
            Step::Round(round) => match round.batches.pop_front() {
                Some(batch) => Call::Append(self.position, batch),
                None => Call::FindEnd,
            },
            Step::Mark(offset) => Call::Mark(*offset),
            Step::Idle => unreachable!("a round has begun"),
        })
    }

    fn next_round(&mut self) -> Option<Round> {
        let table = self.table.as_mut().expect("it is loaded");
        let is_rewrite = std::mem::take(&mut self.needs_rewrite)
            || self.changed_bytes > REWRITE_BYTES.max(table.bytes());
        let records = if is_rewrite {
            table.take_all()
        } else {
            table.take_changes()
        };
        self.changed_bytes = match is_rewrite {
            true => 0,
            false => self.changed_bytes + BATCH_HEADER + records.iter().map(size).sum::<usize>(),
        };
        let mut round = Round {
            answers: std::mem::take(&mut table.answers.held),
            rewrite_from: is_rewrite.then_some(self.position.offset),
            ..Round::default()
        };
        if records.is_empty() && !is_rewrite {
            self.changed_bytes -= BATCH_HEADER;
            return (!round.answers.is_empty()).then_some(round);
        }
        let mut room = 0;
        for record in records {
            if size(&record) > room {
                room = self.around.batch_bytes - BATCH_HEADER;
                round.batches.push_back(Vec::new());
            }
            room = room.saturating_sub(size(&record));
            round.batches.back_mut().expect("one is begun").push(record);
        }
        Some(round)
    }

    pub fn on_outcome(&mut self, now_ms: u64, outcome: Outcome) -> Result<(), End> {
        assert!(std::mem::take(&mut self.is_calling), "a call was under way");
        let step = std::mem::replace(&mut self.step, Step::Idle);
        self.step = match (step, outcome) {
            (Step::FindStart, Outcome::Found(offset)) => {
                self.position = Position { offset, epoch: 0 };
                Step::Load
            }
            (Step::Load, Outcome::Read(records, _)) if records.is_empty() => Step::Begin,
            (Step::Load, Outcome::Read(records, position)) => {
                self.position = position;
                self.load(records)?;
                Step::Load
            }
            (Step::Begin, Outcome::Appended(position)) => {
                self.position = position;
                let entries = std::mem::take(&mut self.found).into_values();
                self.table = Some(Table::loaded(entries, self.around.clone(), now_ms));
                Step::Idle
            }
            (Step::Round(round), Outcome::Appended(position)) => {
                assert!(position.offset > self.position.offset, "the log grows");
                self.position = position;
                self.continue_round(round)
            }
            (Step::Round(round), Outcome::Found(end)) if end == self.position.offset => {
                self.continue_round(round)
            }
            // Without the cursor, loading only takes longer until the next rewrite.
            (Step::Mark(_), _) => Step::Idle,
            _ => return Err(End::Failed),
        };
        Ok(())
    }

    fn load(&mut self, records: Vec<Record>) -> Result<(), End> {
        for record in records {
            self.changed_bytes += size(&record);
            let change = Change::decode(&record).ok_or(End::ForeignRecords)?;
            if record.value.is_empty() {
                self.found.remove(&record.key);
            } else {
                self.found.insert(record.key, change);
            }
        }
        Ok(())
    }

    fn continue_round(&mut self, round: Round) -> Step {
        if !round.batches.is_empty() {
            return Step::Round(round);
        }
        self.answers.extend(round.answers);
        round.rewrite_from.map_or(Step::Idle, Step::Mark)
    }
}
