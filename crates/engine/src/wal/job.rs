//! A log's background job: recovery or a truncation. The scrub runs only while there is none.
//!
//! Only one runs at a time, so that none sees another's unfinished changes.

pub(super) mod reader;
pub(super) mod search;
pub(super) mod steps;
pub(super) mod truncate;
pub(super) mod walk;

#[cfg(test)]
mod truncate_tests;

use super::disk::Work;
use super::files::Files;
use super::output::{Recovered, RecoveryError};
use super::recovery::arrange::{ALONE_FIX, DAMAGE_FIX};
use super::recovery::{Halt, Recovery};
use crate::buffers::Buffers;
use truncate::{Obstacle, Truncation};

#[derive(Debug)]
pub(crate) enum Job {
    Recover(Box<Recovery>),
    Truncate(Box<Truncation>),
    Idle,
}

/// How far a job has come.
pub(crate) enum Progress {
    /// There is no job.
    Idle,
    Waits(Work),
    Recovered(Recovered),
    Refused(RecoveryError),
    /// A truncation has ended. It is not done if it met an obstacle.
    Truncated {
        is_done: bool,
    },
}

impl Job {
    /// Runs a recovery or a truncation until it must wait.
    pub(crate) fn run(&mut self, files: &mut Files, buffers: &dyn Buffers) -> Progress {
        match self {
            Job::Idle => Progress::Idle,
            Job::Recover(recovery) => match recovery.run(files, buffers) {
                Ok(recovered) => Progress::Recovered(recovered),
                Err(Halt::Wait) => Progress::Waits(Work::Recover),
                Err(Halt::Refused(mut refusal)) => {
                    if !files.config.repairs && refusal.fix == DAMAGE_FIX {
                        refusal.fix = ALONE_FIX;
                    }
                    Progress::Refused(refusal)
                }
            },
            Job::Truncate(truncation) => {
                let Some(result) = truncation.run(files, buffers) else {
                    return Progress::Waits(Work::Truncate);
                };
                match result {
                    Ok(()) => {}
                    Err(Obstacle::NoRoom) => files.drop_block_after_gap(),
                    Err(Obstacle::Damage(block)) if files.config.repairs => files.suspect(block),
                    Err(Obstacle::Damage(block)) => {
                        files.fail(format!("truncating the log: block {block} is damaged"))
                    }
                }
                let is_done = result.is_ok();
                Progress::Truncated { is_done }
            }
        }
    }

    pub(crate) fn truncation(&self) -> Option<&Truncation> {
        match self {
            Job::Truncate(truncation) => Some(truncation),
            _ => None,
        }
    }
}
