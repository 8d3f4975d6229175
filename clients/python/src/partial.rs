//! The outcome of each record of a `send_many`, if some records failed.
//!
//! `result` raises one error for the whole list. If that is `UnknownOutcome`, it hides the causes
//! of the refused records, so `ledger.rs` still reports those. `outcomes` shows every failure.

use crate::ledger::Ledger;
use crate::problem::Problem;
use crate::values::Ack;
use millrace::{Error, Failure, PendingBulk};
use pyo3::prelude::*;
use pyo3::types::PyList;
use std::sync::Arc;

pub struct FailedBulk {
    /// The refusals that `whole` hides.
    pub hidden: Vec<Problem>,
    /// Records that share an outcome: their number, and the outcome of the first.
    runs: Vec<(usize, Result<millrace::Ack, Problem>)>,
    /// What `result` raises. It is dropped last, so that `close` raises a cause instead.
    pub whole: Problem,
}

impl FailedBulk {
    /// Never waits, because all outcomes must have arrived.
    pub async fn new(pending: PendingBulk, ledger: &Arc<Ledger>) -> FailedBulk {
        let mut parts = Vec::new();
        for (records, first) in pending.into_parts() {
            parts.push((records, first.await));
        }
        let errors = || parts.iter().map(|(_, outcome)| outcome.as_ref().err());
        let may_be_in = errors().any(|error| error.is_none_or(Error::is_unknown));
        let failure = match errors().flatten().find_map(Error::failure) {
            Some(first) if !may_be_in => first.clone(),
            _ => Failure::Unknown,
        };
        let records = parts.iter().map(|(records, _)| records).sum();
        let whole = Problem::watched(Error::from(failure), Arc::clone(ledger), records);
        let (mut hidden, mut runs) = (Vec::new(), Vec::new());
        for (records, outcome) in parts {
            let outcome = outcome.map_err(|error| {
                if !may_be_in || error.is_unknown() {
                    return Problem::from(error);
                }
                let problem = Problem::watched(error, Arc::clone(ledger), records);
                hidden.push(problem.clone());
                problem
            });
            runs.push((records, outcome));
        }
        FailedBulk {
            hidden,
            runs,
            whole,
        }
    }
}

/// Becomes a list with an `Ack` or an exception for each record. The failures then count as seen.
pub enum Outcomes {
    Acknowledged(Arc<[Ack]>),
    Failed(Arc<FailedBulk>),
}

impl<'py> IntoPyObject<'py> for Outcomes {
    type Target = PyList;
    type Output = Bound<'py, PyList>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        let bulk = match self {
            Outcomes::Acknowledged(acks) => return PyList::new(py, acks.iter().copied()),
            Outcomes::Failed(bulk) => bulk,
        };
        let list = PyList::empty(py);
        for (records, outcome) in &bulk.runs {
            match outcome.clone() {
                Ok(mut ack) => {
                    for _ in 0..*records {
                        list.append(Ack::from(ack))?;
                        ack.offset.0 += 1;
                    }
                }
                Err(problem) => {
                    let exception = problem.exception(py)?;
                    (0..*records).try_for_each(|_| list.append(&exception))?;
                }
            }
        }
        // This marks it as seen.
        bulk.whole.clone().exception(py)?;
        Ok(list)
    }
}
