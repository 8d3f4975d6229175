//! A client that notes each of its calls, with the answer, in the history.
//!
//! It uses the library as a program would, with its retries. An error that the manual does not
//! allow under these faults fails the test.

use super::model::{CursorCall, History, LogCall, Prefix};
use crate::support::text;
use millrace::blocking::{Cursors, Producer, Reader};
use millrace::{
    CursorSetting, CursorsConfig, Error, ErrorKind, Expect, Level, ProducerConfig, ReaderConfig,
};

/// The log begins with so many records, and the cursor is set among them.
pub const FIRST_RECORDS: u64 = 20;
const CURSOR: &str = "history";

/// How clients append and read.
#[derive(Clone, Copy)]
pub struct Modes {
    pub level: Level,
    pub confirms: bool,
}

pub struct Client<'a> {
    nodes: Vec<String>,
    history: &'a History,
    producer: Producer,
    cursors: Cursors,
    reader: Reader,
    /// What `reader` has returned.
    records: Vec<u64>,
    /// The last end of the log that this client has heard of.
    end: u64,
}

#[track_caller]
fn assert_unavailable(error: &Error) {
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
}

fn is_loss(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::CursorTaken | ErrorKind::NotFound)
}

impl<'a> Client<'a> {
    pub fn connect(nodes: Vec<String>, history: &'a History, modes: Modes) -> Client<'a> {
        let config = match modes.confirms {
            true => ReaderConfig::new(0).confirmed(),
            false => ReaderConfig::new(0).level(millrace::ReadLevel::Committed),
        };
        Client {
            producer: Producer::connect(&nodes, &ProducerConfig::new().level(modes.level)).unwrap(),
            cursors: Cursors::connect(&nodes, &CursorsConfig::new()).unwrap(),
            reader: Reader::connect(&nodes, &config).unwrap(),
            records: Vec::new(),
            end: 0,
            nodes,
            history,
        }
    }

    pub fn records(&self) -> &[u64] {
        &self.records
    }

    /// `random` is the state of a linear congruential generator.
    pub fn call_at_random(&mut self, random: &mut u64) {
        *random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        match (*random >> 33) % 20 {
            0..3 => self.append(None),
            3..7 => {
                self.ask_end();
                self.append(Some(self.end));
            }
            7 => self.append(Some(self.end)),
            8..12 => _ = self.read(),
            12..14 => self.set_cursor((*random >> 48) % FIRST_RECORDS),
            14..17 => self.get_cursor(),
            17..19 => self.open_and_commit(),
            _ => self.delete_cursor(),
        }
    }

    pub fn append(&mut self, expected: Option<u64>) {
        let record = self.history.tick();
        let mut transaction = self.producer.transaction(0);
        transaction.push(record.to_string().as_str().into());
        let outcome = match expected {
            Some(offset) => transaction.commit_if(Expect::offset(offset)),
            None => transaction.commit(),
        };
        let offset = outcome.as_ref().ok().map(|ack| ack.offset.0);
        let call = match (outcome, expected) {
            (Err(error), Some(expected)) if let Some(end) = error.log_end() => {
                LogCall::Unmet { expected, end }
            }
            (Err(error), _) if !error.is_unknown() => return assert_unavailable(&error),
            (_, Some(expected)) => LogCall::AppendIf {
                record,
                expected,
                offset,
            },
            (_, None) => LogCall::Append { record, offset },
        };
        self.history.note_log(record, call);
    }

    /// Reads on to the end of the log. Returns whether it got there.
    pub fn read(&mut self) -> bool {
        loop {
            // The call that finds the end answers for the whole log.
            let start = self.history.tick();
            match self.reader.next_record() {
                Ok(Some(message)) => self.records.push(text(&message.value).parse().unwrap()),
                Ok(None) => {
                    let prefix = Prefix::of(&self.records);
                    self.history.note_log(start, LogCall::Read(prefix));
                    return true;
                }
                Err(error) => {
                    assert_unavailable(&error);
                    return false;
                }
            }
        }
    }

    pub fn ask_end(&mut self) {
        let start = self.history.tick();
        match self.cursors.offsets(0) {
            Ok(offsets) => {
                self.end = offsets.end;
                self.history.note_log(start, LogCall::End(offsets.end));
            }
            Err(error) => assert_unavailable(&error),
        }
    }

    /// Notes a call that changes the cursor, unless it is known to have failed.
    fn note_change(&self, start: u64, error: Option<Error>, call: CursorCall) {
        match error {
            Some(error) if !error.is_unknown() => assert_unavailable(&error),
            error => self.history.note_cursor(start, error.is_none(), call),
        }
    }

    pub fn set_cursor(&mut self, offset: u64) {
        let start = self.history.tick();
        let outcome = self.cursors.set(0, CURSOR, CursorSetting::offset(offset));
        self.note_change(start, outcome.err(), CursorCall::Set(offset));
    }

    pub fn get_cursor(&mut self) {
        let start = self.history.tick();
        let offset = match self.cursors.get(0, CURSOR) {
            Ok(cursor) => Some(cursor.offset.0),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return assert_unavailable(&error),
        };
        self.history
            .note_cursor(start, true, CursorCall::Get(offset));
    }

    fn delete_cursor(&mut self) {
        let start = self.history.tick();
        match self.cursors.delete(0, CURSOR) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.history.note_cursor(start, true, CursorCall::Get(None));
            }
            outcome => self.note_change(start, outcome.err(), CursorCall::Delete),
        }
    }

    fn open_and_commit(&mut self) {
        let reader = self.history.tick();
        let config = ReaderConfig::new(0).cursor(CURSOR).confirmed();
        let mut opened = match Reader::connect(&self.nodes, &config) {
            Ok(opened) => opened,
            Err(error) => {
                let call = CursorCall::Open {
                    reader,
                    offset: None,
                };
                return self.note_change(reader, Some(error), call);
            }
        };
        let offset = opened.position().map(|(offset, _)| offset.0);
        self.note_change(reader, None, CursorCall::Open { reader, offset });
        let offset = match opened.next_record() {
            Ok(message) => message.map_or(offset.expect("a position"), |it| it.offset.0 + 1),
            Err(error) => return assert_unavailable(&error),
        };
        let (start, maybe) = (
            self.history.tick(),
            CursorCall::MaybeCommit { reader, offset },
        );
        let mut outcome = opened.commit();
        if let Err(unknown) = &outcome
            && unknown.is_unknown()
        {
            // Once the next commit has its answer, this one can change nothing more.
            outcome = opened.commit();
            let is_settled = outcome.as_ref().err().is_none_or(is_loss);
            self.history.note_cursor(start, is_settled, maybe);
        }
        match outcome {
            Ok(()) => self.note_change(start, None, CursorCall::Commit { reader, offset }),
            Err(error) if is_loss(&error) => {
                self.note_change(start, None, CursorCall::NotHolder { reader })
            }
            Err(error) => self.note_change(start, Some(error), maybe),
        }
    }
}
