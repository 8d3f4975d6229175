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
//!
//! If the log has no space, its round is *parked* until there is some. Members still join and read
//! their offsets meanwhile. A commit counts at this coordinator, but its outcome is called unknown.

use super::pieces::{self, Joiner};
use super::stored::{Change, Record};
use super::table::{Loader, Surroundings, Table};
use super::{Answer, Reply, Request, Ticket};
use crate::errors::Error;
use millrace_wire::limits::{BATCH_HEADER, DISK_ALIGNMENT};
use millrace_wire::record::HEADER;
use std::collections::VecDeque;
use std::ops::Bound;

/// How often a parked round is tried again while no answer waits, milliseconds.
const PARKED_MS: u64 = 1_000;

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
    /// These records were not appended, because the disk is full.
    NoSpace(Vec<Record>),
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
    /// Each fits into a batch.
    records: VecDeque<Record>,
    answers: Vec<(Ticket, Answer)>,
    /// Where it began, if it writes all entries.
    rewrite_from: Option<u64>,
    /// Where the groups begin that it has yet to copy. It takes them a batch at a time.
    uncopied: Option<Bound<String>>,
}

impl Round {
    fn add(&mut self, records: Vec<Record>, batch_bytes: usize) -> usize {
        let (before, most) = (self.records.len(), batch_bytes - BATCH_HEADER - HEADER);
        let pieces = records.into_iter().flat_map(|it| pieces::split(it, most));
        self.records.extend(pieces);
        self.records.range(before..).map(size).sum()
    }

    /// Copies the next group, unless records are left.
    fn refill(&mut self, table: &mut Table, batch_bytes: usize) {
        if self.records.is_empty()
            && let Some(after) = self.uncopied.take()
            && let Some((name, records)) = table.take_group(after.as_ref().map(String::as_str))
        {
            self.uncopied = Some(Bound::Excluded(name));
            self.add(records, batch_bytes);
        }
    }

    fn take_batch(&mut self, table: &mut Table, batch_bytes: usize) -> Vec<Record> {
        let (mut batch, mut room) = (Vec::new(), batch_bytes - BATCH_HEADER);
        loop {
            self.refill(table, batch_bytes);
            let fits = |it: &mut Record| batch.is_empty() || size(it) <= room;
            let Some(record) = self.records.pop_front_if(fits) else {
                return batch;
            };
            room = room.saturating_sub(size(&record));
            batch.push(record);
        }
    }
}

#[derive(Debug)]
enum Step {
    FindStart,
    Load,
    /// The first append fences the appends that earlier coordinators may still have under way.
    Begin,
    Idle,
    Round(Round),
    /// The log has no space. These answers leave once it is confirmed that the log has not grown.
    Confirm(Vec<(Ticket, Answer)>),
    Mark(u64),
}

/// See the module.
#[derive(Debug)]
pub struct Tenure {
    step: Step,
    is_calling: bool,
    position: Position,
    loading: (Joiner, Loader),
    table: Option<Table>,
    around: Surroundings,
    /// The bytes of blocks since the last rewrite began, without that rewrite.
    changed_bytes: usize,
    needs_rewrite: bool,
    /// With the time at which it is tried again.
    parked: Option<(Round, u64)>,
    now_ms: u64,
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
            loading: Default::default(),
            table: None,
            // A site that release 0.4 has added with `--from-now` may lack earlier entries.
            needs_rewrite: around.is_mirrored,
            parked: None,
            now_ms: 0,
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
        self.now_ms = now_ms;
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
            Step::Round(round) => {
                let table = self.table.as_mut().expect("it is loaded");
                match round.take_batch(table, self.around.batch_bytes) {
                    batch if batch.is_empty() => Call::FindEnd,
                    batch => Call::Append(self.position, batch),
                }
            }
            Step::Confirm(_) => Call::FindEnd,
            Step::Mark(offset) => Call::Mark(*offset),
            Step::Idle => unreachable!("a round has begun"),
        })
    }

    fn next_round(&mut self) -> Option<Round> {
        let table = self.table.as_mut().expect("it is loaded");
        if let Some((_, due_ms)) = self.parked {
            let is_due = self.now_ms >= due_ms || !table.answers.held.is_empty();
            return self.parked.take_if(|_| is_due).map(|(round, _)| round);
        }
        let mut round = Round {
            answers: std::mem::take(&mut table.answers.held),
            ..Round::default()
        };
        let bytes = round.add(table.take_changes(), self.around.batch_bytes);
        let has_grown = self.changed_bytes > self.around.rewrite_bytes.max(table.bytes());
        if std::mem::take(&mut self.needs_rewrite) || has_grown {
            self.changed_bytes = 0;
            round.rewrite_from = Some(self.position.offset);
            round.uncopied = Some(Bound::Unbounded);
        } else if bytes > 0 {
            self.changed_bytes += (BATCH_HEADER + bytes).next_multiple_of(DISK_ALIGNMENT);
        } else if round.answers.is_empty() {
            return None;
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
                self.open(now_ms)
            }
            // If an earlier coordinator's append still lands, the next round fails.
            (Step::Begin, Outcome::NoSpace(_)) => self.open(now_ms),
            (Step::Round(round), Outcome::NoSpace(batch)) => self.park(round, batch, now_ms),
            (Step::Confirm(answers), Outcome::Found(end)) if end == self.position.offset => {
                let unstored = |(ticket, answer)| match answer {
                    Ok(Reply::Done | Reply::Each(_)) => (ticket, Err(Error::RequestTimedOut)),
                    other => (ticket, other),
                };
                self.answers.extend(answers.into_iter().map(unstored));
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
        let (joiner, loader) = &mut self.loading;
        for record in records {
            self.changed_bytes += size(&record);
            if let Some(whole) = joiner.push(record)? {
                loader.apply(Change::decode(&whole).ok_or(End::ForeignRecords)?);
            }
        }
        Ok(())
    }

    fn open(&mut self, now_ms: u64) -> Step {
        let (_, loader) = std::mem::take(&mut self.loading);
        self.table = Some(loader.finish(self.around.clone(), now_ms));
        Step::Idle
    }

    fn park(&mut self, mut round: Round, batch: Vec<Record>, now_ms: u64) -> Step {
        let table = self.table.as_mut().expect("it is loaded");
        let mut answers = std::mem::take(&mut round.answers);
        answers.append(&mut table.answers.held);
        round.records = batch.into_iter().chain(round.records).collect();
        self.parked = Some((round, now_ms + PARKED_MS));
        Step::Confirm(answers)
    }

    fn continue_round(&mut self, mut round: Round) -> Step {
        let table = self.table.as_mut().expect("it is loaded");
        round.refill(table, self.around.batch_bytes);
        if !round.records.is_empty() {
            return Step::Round(round);
        }
        self.answers.extend(round.answers);
        round.rewrite_from.map_or(Step::Idle, Step::Mark)
    }
}
