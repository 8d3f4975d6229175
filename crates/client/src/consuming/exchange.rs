//! One request of a worker that lives in a token, as the gateway's workers do.
//!
//! The session is restored and started before. The exchange waits for its commits and checks, then
//! for records, and then for those of the other shards. An answer that has taken a shard has no
//! records, so the previous token always holds the shards of the client's records.
//!
//! The client cannot seek. So a shard that fails is given up, or ends the worker with an error.

use super::{Consuming, Notice, Ready, Saved};
use crate::event::Failure;
use crate::reading::records::Records;
use millrace_wire::code::Code;
use millrace_wire::faults::{self, Fault};
use millrace_wire::types::{ShardId, Time};

/// How long a request waits for its commits and checks. A shard without a leader takes all of it.
const SETTLE_US: u64 = 500_000;
/// How long records wait for those of the other shards, and the shortest wait for any.
const GATHER_US: u64 = 200_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Settling,
    Waiting,
    /// A shard was taken or given up during the wait.
    SettlingAgain,
    Gathering,
    Over,
}

/// See the module.
#[derive(Debug)]
pub struct Exchange {
    stage: Stage,
    until: Time,
    wait_us: u64,
    has_given: bool,
    failure: Option<(ShardId, Failure)>,
}

/// What the client hears beside its records.
#[derive(Debug)]
#[non_exhaustive]
pub struct Reply {
    /// The next token. None if the request only renews.
    pub saved: Option<Saved>,
    /// Trouble that may pass.
    pub notices: Vec<Notice>,
    /// The last failure of a shard.
    pub failure: Option<(ShardId, Failure)>,
    /// The failure is the whole answer.
    pub is_refused: bool,
}

impl Exchange {
    /// It waits so long for the first record.
    pub fn new(now: Time, wait_us: u64) -> Exchange {
        Exchange {
            stage: Stage::Settling,
            until: now.plus_us(SETTLE_US),
            wait_us: wait_us.max(GATHER_US),
            has_given: false,
            failure: None,
        }
    }

    /// Call it after every event, and at the time that it returns. None once the answer is due.
    /// Unless it `may_gather`, the first records wait for no others.
    pub fn poll(&mut self, session: &mut Consuming, now: Time, may_gather: bool) -> Option<Time> {
        loop {
            let is_through = match self.stage {
                Stage::Settling | Stage::SettlingAgain => session.is_settled(),
                Stage::Waiting => {
                    self.has_records(session, now)
                        || withholds(session)
                        || session.has_notices()
                        || self.failure.is_some()
                }
                Stage::Gathering => !session.is_fetching() || !may_gather,
                Stage::Over => return None,
            };
            if !is_through && now < self.until {
                return Some(self.until);
            }
            let (stage, lasts_us) = match self.stage {
                Stage::Settling if !session.plan.only_renews && !withholds(session) => {
                    session.begin_call(now, false);
                    (Stage::Waiting, self.wait_us)
                }
                Stage::Waiting if session.has_changed() => (Stage::SettlingAgain, SETTLE_US),
                Stage::SettlingAgain if withholds(session) => (Stage::Over, 0),
                Stage::Waiting | Stage::SettlingAgain => (Stage::Gathering, GATHER_US),
                _ => (Stage::Over, 0),
            };
            (self.stage, self.until) = (stage, now.plus_us(lasts_us));
        }
    }

    /// Whether records are ready. Deals with the failures on the way to them.
    fn has_records(&mut self, session: &mut Consuming, now: Time) -> bool {
        loop {
            let (shard, failure) = match session.poll(now, true) {
                Some(Ready::Failed(shard, failure)) => (shard, failure),
                ready => return ready == Some(Ready::Records),
            };
            if self.failure.as_ref() == Some(&(shard, failure.clone())) {
                return false;
            }
            if !ends_worker(&failure)
                && !session.plan.only_renews
                && !faults::active(Fault::FailureIsOnlyNotice)
            {
                // After a rollback the group's cursor is sound, so this worker may go on there.
                let is_rollback = matches!(failure, Failure::Truncated { .. })
                    || failure.code() == Some(Code::Truncated);
                session.hold(now, |it, cx| it.abandon(cx, shard, !is_rollback));
            }
            if self.must_end() {
                return false;
            }
            self.failure = Some((shard, failure));
        }
    }

    fn must_end(&self) -> bool {
        self.failure.as_ref().is_some_and(|it| ends_worker(&it.1))
    }

    /// The records of the answer.
    pub fn give(&mut self, session: &mut Consuming, now: Time, bytes: usize) -> Option<Records> {
        if session.plan.only_renews
            || !self.has_records(session, now)
            || withholds(session)
            || self.must_end()
        {
            return None;
        }
        // No queue outlives the request, so the nearest leader's shard would always come first.
        session.reading.delivery.take_turns_by_offsets();
        let records = session.give_list(now, Some(bytes));
        self.has_given = records.is_some();
        records
    }

    /// Ends the request.
    pub fn finish(mut self, session: &mut Consuming, now: Time) -> Reply {
        self.has_records(session, now);
        let may_refuse = !self.has_given && !session.has_changed();
        Reply {
            saved: session.save(now).filter(|_| !session.plan.only_renews),
            notices: session.take_notices(),
            is_refused: self.failure.is_some() && may_refuse,
            failure: self.failure,
        }
    }
}

/// Whether the answer can have no records.
fn withholds(session: &Consuming) -> bool {
    session.has_taken() || session.has_changed() && faults::active(Fault::ReleaseEndsRequest)
}

/// Every worker of the group would meet this failure, until an operator decides.
fn ends_worker(failure: &Failure) -> bool {
    matches!(failure, Failure::OutOfRange { .. }) && !faults::active(Fault::FailureIsOnlyNotice)
}
