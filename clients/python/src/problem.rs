//! Errors as plain Rust values, and their conversion to the exceptions of `_errors.py`.

use crate::ledger::Ledger;
use millrace::{Error, ErrorKind, Failure};
use pyo3::prelude::*;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Advice that names a flag or a call of Rust, and the same in Python.
const ADVICE: [(&str, &str); 6] = [
    ("(--ca-file", "(credentials=Credentials(ca_file=...)"),
    ("(--token-file", "(credentials=Credentials(token_file=...)"),
    ("make a token with --", "run millrace token new with --"),
    (
        "a token made with --",
        "a token from millrace token new with --",
    ),
    ("ReaderConfig::cursor", "cursor= or group="),
    ("at_node and at_seed", "node="),
];

#[derive(Clone)]
pub enum Problem {
    Client(Arc<Reported>),
    Invalid(String),
    Closed(&'static str),
}

/// An error of the Rust client.
pub struct Reported {
    error: Arc<Error>,
    was_raised: AtomicBool,
    /// `flush` or `close` has raised another failure in its place.
    is_covered: AtomicBool,
    /// Gets the error if Python never does.
    ledger: Option<Arc<Ledger>>,
    records: usize,
}

impl Reported {
    fn give_up(&self) {
        if let Some(ledger) = &self.ledger
            && !self.was_raised.swap(true, Ordering::Relaxed)
        {
            let error = Arc::clone(&self.error);
            if self.is_covered.load(Ordering::Relaxed) {
                ledger.post(error, self.records);
            } else {
                ledger.dropped(error, self.records);
            }
        }
    }
}

impl Drop for Reported {
    fn drop(&mut self) {
        self.give_up();
    }
}

impl Problem {
    fn client(error: Arc<Error>, ledger: Option<Arc<Ledger>>, records: usize) -> Problem {
        Problem::Client(Arc::new(Reported {
            error,
            was_raised: AtomicBool::new(false),
            is_covered: AtomicBool::new(false),
            ledger,
            records,
        }))
    }

    /// The failure of records in `ledger`.
    pub fn watched(error: impl Into<Arc<Error>>, ledger: Arc<Ledger>, records: usize) -> Problem {
        Problem::client(error.into(), Some(ledger), records)
    }

    /// Whether Python has raised neither this failure nor one that covers it.
    pub fn is_unseen(&self) -> bool {
        matches!(self, Problem::Client(it)
            if !it.was_raised.load(Ordering::Relaxed) && !it.is_covered.load(Ordering::Relaxed))
    }

    pub fn cover(&self) {
        if let Problem::Client(it) = self {
            it.is_covered.store(true, Ordering::Relaxed);
        }
    }

    /// Hands the failure to its ledger now, unless Python has raised it.
    pub fn give_up(&self) {
        if let Problem::Client(it) = self {
            it.give_up();
        }
    }

    pub fn exception(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        let errors = py.import("millrace._errors")?;
        let reported = match self {
            Problem::Invalid(text) => return errors.call_method1("InvalidInput", (text,)),
            Problem::Closed(text) => return errors.call_method1("Closed", (text,)),
            Problem::Client(reported) => reported,
        };
        reported.was_raised.store(true, Ordering::Relaxed);
        let error = &*reported.error;
        let exception = errors.call_method1(class_of(error.kind()), (text_of(error),))?;
        if let Some(log_end) = error.log_end() {
            exception.setattr("log_end", log_end)?;
        }
        if let Some(shard) = error.shard() {
            exception.setattr("shard", shard.0)?;
        }
        match error.failure() {
            Some(Failure::OutOfRange { start, end, .. }) => {
                exception.setattr("start", start)?;
                exception.setattr("end", end)?;
            }
            Some(Failure::Truncated { last_common }) => {
                exception.setattr("offset", last_common)?;
            }
            _ => {}
        }
        Ok(exception)
    }
}

fn text_of(error: &Error) -> String {
    let mut text = error.to_string();
    for (other, python) in ADVICE {
        text = text.replace(other, python);
    }
    if let Some(Failure::Truncated { last_common }) = error.failure() {
        let command = format!("millrace read --shard N --from {last_common}");
        text = text.replace(&command, &format!("seek({last_common}, shard=...)"));
    }
    text
}

pub fn class_of(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::Unavailable => "Unavailable",
        ErrorKind::UnknownOutcome => "UnknownOutcome",
        ErrorKind::InvalidInput => "InvalidInput",
        ErrorKind::TooLarge => "TooLarge",
        ErrorKind::NotFound => "NotFound",
        ErrorKind::Unauthenticated => "Unauthenticated",
        ErrorKind::PermissionDenied => "PermissionDenied",
        ErrorKind::LogFull => "LogFull",
        ErrorKind::OutOfRange => "OutOfRange",
        ErrorKind::Truncated => "Truncated",
        ErrorKind::Damaged => "Damaged",
        ErrorKind::Stopped => "Stopped",
        ErrorKind::Unsupported => "Unsupported",
        ErrorKind::WrongOffset => "WrongOffset",
        ErrorKind::CursorTaken => "CursorTaken",
        ErrorKind::AlreadyExists => "AlreadyExists",
        _ => "Failed",
    }
}

/// Bad input, in the form that the Rust client uses too.
pub fn invalid(name: &str, rule: &str, fix: &str) -> Problem {
    Problem::Invalid(format!("{name}: {rule}; fix: {fix}"))
}

impl From<Error> for Problem {
    fn from(error: Error) -> Problem {
        Arc::new(error).into()
    }
}

impl From<Arc<Error>> for Problem {
    fn from(error: Arc<Error>) -> Problem {
        Problem::client(error, None, 0)
    }
}

/// Futures return a `Problem`, so only a thread of Python gets here.
impl From<Problem> for PyErr {
    fn from(problem: Problem) -> PyErr {
        Python::attach(|py| match problem.exception(py) {
            Ok(exception) => PyErr::from_value(exception),
            Err(error) => error,
        })
    }
}
