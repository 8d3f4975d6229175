//! Finds the ends of a log, or the offset of a relative start, with a few ordinary requests.
//!
//! The caller sends each request, and handles the refusals that say nothing about the log.

use super::Ends;
use super::begin::Mark;
use crate::snapshots::{self, Lookup};
use crate::{Failure, codec};
use bytes::Bytes;
use millrace_wire::body::{Body, CONFIRMED, Find, Read};
use millrace_wire::code::Code;
use millrace_wire::types::{Epoch, Offset, ShardId};
use millrace_wire::{batch, record};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Reads far past the end. The refusal names the log's start and end.
    Bounds,
    /// Reads at that end. The refusal names where the readable records end.
    HeldEnd,
    /// Reads there. A new leader answers only once it knows its high watermark.
    ReadableEnd,
    /// Reads the record before the mark.
    Epoch,
    /// Asks for the batch of a time.
    Find(u64),
    /// Looks for an earlier record of that time in the snapshot.
    Snapshot(u64),
    /// Reads that batch.
    Batch(u64),
    Found,
}

/// See the module. The public fields hold once there is no further request.
#[derive(Clone, Debug)]
pub(crate) struct Locating {
    step: Step,
    lookup: Option<Box<Lookup>>,
    before_end: Option<u64>,
    pub log_start: Offset,
    pub ends: Ends,
    pub mark: Mark,
}

impl Locating {
    /// Finds the log's start and ends, and the mark so many records before the readable end.
    pub fn ends(before_end: Option<u64>) -> Locating {
        Locating {
            step: Step::Bounds,
            lookup: None,
            before_end,
            log_start: Offset(0),
            ends: Ends {
                readable: Offset(0),
                held: Offset(0),
            },
            mark: Mark::default(),
        }
    }

    /// Finds only the mark of the first record of at least this time, or else of the log's end.
    pub fn time(time_us: u64) -> Locating {
        Locating {
            step: Step::Find(time_us),
            ..Locating::ends(None)
        }
    }

    pub fn request(&self, level: u8) -> Option<Body> {
        let offset = match self.step {
            Step::Bounds => Offset(u64::MAX),
            Step::HeldEnd => self.ends.held,
            Step::ReadableEnd => self.ends.readable,
            Step::Epoch => Offset(self.mark.0.0 - 1),
            Step::Find(timestamp) => return Some(Find { timestamp }.into()),
            Step::Snapshot(_) => return Some(self.lookup.as_ref()?.request(level)),
            Step::Batch(_) => self.mark.0,
            Step::Found => return None,
        };
        Some(probe(offset, level))
    }

    /// Takes in the outcome of `requests.rs`.
    pub fn take_in(
        &mut self,
        level: u8,
        outcome: Result<Body, Failure>,
        payload: &Bytes,
    ) -> Result<(), Failure> {
        if let (Step::Snapshot(time_us), Some(lookup)) = (self.step, &mut self.lookup) {
            let step = lookup.take_in(outcome.map(|body| (body, payload.clone())))?;
            self.looked_up(time_us, step);
            return Ok(());
        }
        match &outcome {
            Ok(body) if self.answered(body, payload) => Ok(()),
            Err(Failure::Refused { code, details }) if self.refused(level, *code, *details) => {
                Ok(())
            }
            _ => Err(Failure::of(outcome)),
        }
    }

    fn looked_up(&mut self, time_us: u64, step: snapshots::Step) {
        let part = match step {
            snapshots::Step::Ask => return,
            snapshots::Step::Restart => return self.step = Step::Find(time_us),
            snapshots::Step::Found(part) => part,
        };
        (self.mark.0, self.step) = match part.batches.first() {
            Some(batch) => (batch.first, Step::Found),
            None => (self.mark.0.max(part.horizon.0), Step::Batch(time_us)),
        };
    }

    /// Takes an answer in. False if it does not fit the request.
    pub fn answered(&mut self, body: &Body, payload: &[u8]) -> bool {
        match (self.step, body) {
            (Step::HeldEnd | Step::ReadableEnd, Body::ReadOk(ok)) => {
                let end = ok.high_watermark.max(ok.next);
                self.ends = Ends {
                    readable: end,
                    held: end,
                };
                self.found_ends();
            }
            (Step::Epoch, Body::ReadOk(ok)) => {
                self.mark.1 = ok.last_epoch;
                self.step = Step::Found;
            }
            (Step::Find(time_us), Body::FindOk(ok)) => {
                self.mark.0 = ok.offset;
                self.step = Step::Batch(time_us);
            }
            (Step::Batch(time_us), Body::ReadOk(_)) => {
                let earlier = records_before(payload, time_us).unwrap_or(0);
                self.mark.0.0 = self.mark.0.0.saturating_add(earlier);
                self.step = Step::Found;
            }
            _ => return false,
        }
        true
    }

    /// Takes a refusal in. False if it says nothing about the log.
    pub fn refused(&mut self, level: u8, code: Option<Code>, details: [u64; 2]) -> bool {
        let [one, two] = details.map(Offset);
        match (self.step, code) {
            (Step::Bounds | Step::HeldEnd | Step::ReadableEnd, Some(Code::OutOfRange)) => {
                self.log_start = one;
                self.ends = Ends {
                    readable: two,
                    held: two,
                };
                self.step = Step::HeldEnd;
                if level == CONFIRMED {
                    self.found_ends();
                }
            }
            (Step::HeldEnd | Step::ReadableEnd, Some(Code::Timeout)) => {
                self.ends = Ends {
                    readable: one.max(self.log_start),
                    held: two,
                };
                if one == two || self.step == Step::ReadableEnd {
                    self.found_ends();
                } else {
                    self.step = Step::ReadableEnd;
                }
            }
            (Step::Epoch, Some(Code::OutOfRange | Code::Timeout | Code::BlocksDamaged))
            | (Step::Batch(_), Some(Code::Timeout)) => self.step = Step::Found,
            (Step::Epoch, Some(Code::Compacted)) => self.step = Step::Found,
            (Step::HeldEnd | Step::ReadableEnd, Some(Code::Compacted)) => self.step = Step::Bounds,
            (Step::Find(time_us), Some(Code::Compacted)) => {
                let lookup = Lookup::new(ShardId(0), details, Mark::default(), Some(time_us));
                (self.mark.0, self.step) = (one, Step::Snapshot(time_us));
                self.lookup = Some(lookup.into());
            }
            // The batch was trimmed meanwhile.
            (Step::Batch(time_us), Some(Code::OutOfRange | Code::Compacted))
                if self.mark.0 < one =>
            {
                self.step = Step::Find(time_us);
            }
            _ => return false,
        }
        true
    }

    fn found_ends(&mut self) {
        self.step = Step::Found;
        if let Some(records) = self.before_end {
            self.mark.0 = Offset(self.ends.readable.0.saturating_sub(records)).max(self.log_start);
            if self.mark.0 > self.log_start {
                self.step = Step::Epoch;
            }
        }
    }
}

/// Asks for the one batch that holds `offset`, without a wait or a check of the epoch.
pub(super) fn probe(offset: Offset, level: u8) -> Body {
    Body::from(Read {
        offset,
        max_bytes: 1,
        wait_ms: 0,
        level,
        last_epoch: Epoch(0),
    })
}

/// How many records of a batch come before the first one of at least this time.
fn records_before(bytes: &[u8], time_us: u64) -> Option<u64> {
    let prefix = batch::check(bytes).ok()?;
    let half = batch::client_half(bytes);
    let body = bytes.get(usize::from(prefix.header_len)..prefix.total_len())?;
    let body = codec::decompress(&half, body).ok()?;
    let mut records = record::read_body(&half, &body).map_while(Result::ok);
    let place = records.position(|record| record.timestamp >= time_us)?;
    Some(place as u64)
}
