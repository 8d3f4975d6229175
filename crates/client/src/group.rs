//! Decides which shards one worker of a group takes and gives up. It is pure.
//!
//! Each second the worker attends at shard 0, which answers with the number of workers and this
//! one's rank. From these follows its *quota* of shards. Below the quota, it tries to take shards.
//! Above it, it stops reading a shard, and releases it once the application has committed what it
//! got. A new leader's incomplete list only raises quotas, so an election moves nothing.
//!
//! The logs decide every take and commit (`engine/src/shard/groups.rs`), so a wrong decision here
//! costs balance and never a record. `driver/worker.rs` carries the steps out.

use millrace_wire::body::ClaimOk;
use millrace_wire::cursors::ClaimKind;
use millrace_wire::limits::{ATTEND_MS, WORKER_LEASE_MS};
use millrace_wire::types::{Offset, ShardId, Time};
use std::collections::VecDeque;

/// One time that a worker holds a shard, or tries to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tenure {
    /// The shard.
    pub shard: ShardId,
    /// The id in the cursor. A commit of an earlier tenure so never passes in a later one.
    pub holder: u64,
}

/// What the driver is to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// Send this claim, and report its end with `attended`, `taken` or `released`.
    Claim(ClaimKind, Tenure),
    /// Stop reading the shard, and report that with `stopped`.
    Stop(ShardId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Another worker may hold it. The flag says that a take has failed in this round.
    Foreign {
        is_tried: bool,
    },
    Taking,
    Held,
    /// It is released once `end` is committed, or at `until`.
    Draining {
        end: Offset,
        until: Time,
    },
    Releasing,
}

#[derive(Clone, Copy, Debug)]
struct Shard {
    tenure: Tenure,
    state: State,
    committed: Offset,
    is_attending: bool,
}

impl Shard {
    fn is_own(&self) -> bool {
        matches!(self.state, State::Held | State::Draining { .. })
    }

    fn end_tenure(&mut self) {
        self.tenure.holder = self.tenure.holder.wrapping_add(1).max(1);
        (self.state, self.committed) = (State::Foreign { is_tried: true }, Offset(0));
    }
}

/// See the module.
#[derive(Debug)]
pub struct Worker {
    shards: Vec<Shard>,
    /// None until shard 0 has answered.
    quota: Option<usize>,
    round_at: Time,
    has_left: bool,
    steps: VecDeque<Step>,
}

impl Worker {
    /// A worker for a stream with so many shards. `id` is random, and not 0.
    pub fn new(id: u64, shards: u16) -> Worker {
        let shard = |shard| Shard {
            tenure: Tenure {
                shard: ShardId(shard),
                holder: id,
            },
            state: State::Foreign { is_tried: false },
            committed: Offset(0),
            is_attending: false,
        };
        Worker {
            shards: (0..shards).map(shard).collect(),
            quota: None,
            round_at: Time(0),
            has_left: false,
            steps: VecDeque::new(),
        }
    }

    /// The next thing to do.
    pub fn poll_step(&mut self, now: Time) -> Option<Step> {
        if self.steps.is_empty() {
            self.decide(now);
        }
        self.steps.pop_front()
    }

    /// When to poll again.
    pub fn poll_timeout(&self) -> Time {
        self.round_at
    }

    /// Whether the worker reads as many shards as it should.
    pub fn has_its_share(&self) -> bool {
        self.quota.is_some_and(|it| self.count(State::Held) >= it)
    }

    /// The shards that it reads.
    pub fn held(&self) -> Vec<ShardId> {
        let held = self.shards.iter().filter(|it| it.state == State::Held);
        held.map(|it| it.tenure.shard).collect()
    }

    /// Releases all shards at once and stops attending, or begins again.
    pub fn set_left(&mut self, has_left: bool) {
        if std::mem::replace(&mut self.has_left, has_left) == has_left {
            return;
        }
        (self.quota, self.round_at) = (None, Time(0));
        if has_left {
            self.steps
                .push_back(Step::Claim(ClaimKind::Leave, self.shards[0].tenure));
        }
    }

    /// An `Attend` has ended, with an answer or without.
    pub fn attended(&mut self, tenure: Tenure, answer: Option<&ClaimOk>) {
        self.shard(tenure.shard).is_attending = false;
        let Some(answer) = answer else {
            return;
        };
        if tenure.shard.0 == 0 && !self.has_left {
            let left = self.shards.len().saturating_sub(answer.rank.into());
            self.quota = Some(left.div_ceil(answer.workers.max(1).into()));
        }
        if !answer.holds {
            self.lost(tenure.shard, tenure.holder);
        }
    }

    /// A `Take` has ended. If it has failed, the next try has the same holder, and so finds the
    /// work of a take whose answer was lost.
    pub fn taken(&mut self, shard: ShardId, is_granted: bool) {
        self.shard(shard).state = if is_granted {
            State::Held
        } else {
            State::Foreign { is_tried: true }
        };
    }

    /// A `Release` has ended. If it has failed, the lease runs out.
    pub fn released(&mut self, shard: ShardId) {
        self.shard(shard).end_tenure();
    }

    /// The application got the shard's records below `returned`, and gets no more.
    pub fn stopped(&mut self, shard: ShardId, returned: Option<Offset>) {
        if let State::Draining { end, .. } = &mut self.shard(shard).state {
            *end = returned.unwrap_or_default();
        }
    }

    /// The application has committed up to `offset`.
    pub fn committed(&mut self, shard: ShardId, holder: u64, offset: Offset) {
        let one = self.shard(shard);
        if one.tenure.holder == holder {
            one.committed = one.committed.max(offset);
        }
    }

    /// The log says that this holder no longer has the cursor.
    pub fn lost(&mut self, shard: ShardId, holder: u64) {
        let one = self.shard(shard);
        if one.is_own() && one.tenure.holder == holder {
            one.end_tenure();
            self.steps.push_back(Step::Stop(shard));
        }
    }

    fn shard(&mut self, shard: ShardId) -> &mut Shard {
        &mut self.shards[usize::from(shard.0)]
    }

    fn count(&self, state: State) -> usize {
        self.shards.iter().filter(|it| it.state == state).count()
    }

    fn begin_round(&mut self) {
        for one in &mut self.shards {
            if let State::Foreign { is_tried } = &mut one.state {
                *is_tried = false;
            }
            if (one.is_own() || one.tenure.shard.0 == 0) && !one.is_attending {
                one.is_attending = true;
                // Without a holder, the answer cannot be taken for the loss of a later take.
                let holder = if one.is_own() { one.tenure.holder } else { 0 };
                let tenure = Tenure {
                    holder,
                    ..one.tenure
                };
                self.steps.push_back(Step::Claim(ClaimKind::Attend, tenure));
            }
        }
    }

    fn decide(&mut self, now: Time) {
        if now >= self.round_at {
            self.round_at = now.plus_us(ATTEND_MS * 1000);
            if !self.has_left {
                self.begin_round();
            }
        }
        let (quota, held) = (self.quota.unwrap_or(0), self.count(State::Held));
        let mut lacks = quota.saturating_sub(held + self.count(State::Taking));
        let mut excess = held.saturating_sub(quota);
        for one in &mut self.shards {
            let step = match one.state {
                State::Foreign { is_tried: false } if lacks > 0 => {
                    (one.state, lacks) = (State::Taking, lacks - 1);
                    Step::Claim(ClaimKind::Take, one.tenure)
                }
                State::Held if excess > 0 => {
                    let (end, until) = (Offset(u64::MAX), now.plus_us(WORKER_LEASE_MS * 1000));
                    (one.state, excess) = (State::Draining { end, until }, excess - 1);
                    Step::Stop(one.tenure.shard)
                }
                State::Draining { end, until }
                    if end <= one.committed || until <= now || self.has_left =>
                {
                    one.state = State::Releasing;
                    Step::Claim(ClaimKind::Release, one.tenure)
                }
                _ => continue,
            };
            self.steps.push_back(step);
        }
    }
}
