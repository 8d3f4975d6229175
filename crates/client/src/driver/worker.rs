//! Runs one worker of a group: sends its claims, and adds and removes its reader's shards.
//!
//! `group.rs` decides. Each claim has a task of its own, so a shard without a leader delays no
//! other shard's lease.

use super::ReaderConfig;
use super::cursors::{Named, wrong_answer};
use super::engine::Engine;
use super::error::{Error, ErrorKind};
use super::setup::random_id;
use crate::ReadingAll;
use crate::group::{Step, Tenure, Worker};
use millrace_wire::body::{Body, Claim};
use millrace_wire::cursors::{ClaimKind, Operation};
use millrace_wire::limits::WORKER_IDLE_MS;
use millrace_wire::types::{Offset, ShardId, Time};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};

/// How long a closing worker tries to release its shards. Their leases end anyway.
const LEAVE_US: u64 = 2_000_000;

struct State {
    worker: Worker,
    claims_in_flight: usize,
    /// The application's calls that have not returned, and when the last one did.
    calls: usize,
    called_at: Time,
    /// The reader is closed, and the task ends by this time.
    ends_at: Option<Time>,
}

struct Shared {
    id: u64,
    engine: Arc<Engine<ReadingAll>>,
    cursor: Named,
    config: Arc<ReaderConfig>,
    state: Mutex<State>,
    changed: Notify,
    /// Has no permits, and is closed when the task ends.
    running: Semaphore,
}

/// A reader's place in its group. Dropping it leaves the group in the background.
pub(super) struct Membership(Arc<Shared>);

/// A call of the application that has not returned.
pub(super) struct Calling<'a>(&'a Shared);

impl Membership {
    /// Attends once, so that a missing right or an older node fails the connect.
    pub(super) async fn join(
        engine: Arc<Engine<ReadingAll>>,
        cursor: Named,
        config: Arc<ReaderConfig>,
    ) -> Result<Membership, Error> {
        let id = random_id();
        let state = State {
            worker: Worker::new(id, engine.cluster().leaders.len() as u16),
            claims_in_flight: 0,
            calls: 0,
            called_at: engine.clock.now(),
            ends_at: None,
        };
        engine.lock().session.expect_more(true);
        let shared = Arc::new(Shared {
            id,
            engine,
            cursor,
            config,
            state: Mutex::new(state),
            changed: Notify::new(),
            running: Semaphore::new(0),
        });
        shared.send(ClaimKind::Attend, ShardId(0), 0).await?;
        tokio::spawn(shared.clone().run());
        Ok(Membership(shared))
    }

    pub(super) fn held(&self) -> Vec<ShardId> {
        self.0.state().worker.held()
    }

    pub(super) fn begin_call(&self) -> Calling<'_> {
        self.0.state().calls += 1;
        Calling(&self.0)
    }

    /// A commit has passed, or without an offset has found another holder.
    pub(super) fn committed(&self, shard: ShardId, holder: u64, offset: Option<Offset>) {
        match offset {
            Some(offset) => self.0.state().worker.committed(shard, holder, offset),
            None => self.0.state().worker.lost(shard, holder),
        }
        self.0.changed.notify_one();
    }

    /// Releases all shards, and waits for that.
    pub(super) async fn leave(&self) {
        self.0.end();
        let _ = self.0.running.acquire().await;
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.0.end();
    }
}

impl Drop for Calling<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        (state.calls, state.called_at) = (state.calls - 1, self.0.engine.clock.now());
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn end(&self) {
        let at = self.engine.clock.now().plus_us(LEAVE_US);
        self.state().ends_at.get_or_insert(at);
        self.changed.notify_one();
    }

    async fn run(self: Arc<Self>) {
        while let Some(pause) = self.take_steps() {
            let _ = tokio::time::timeout(pause, self.changed.notified()).await;
        }
        self.running.close();
    }

    /// Starts all steps. Returns how long to wait for the next ones; none at the end.
    fn take_steps(self: &Arc<Self>) -> Option<Duration> {
        let (now, state) = (self.engine.clock.now(), &mut *self.state());
        let is_idle = state.calls == 0 && now.since_us(state.called_at) >= WORKER_IDLE_MS * 1000;
        state.worker.set_left(is_idle || state.ends_at.is_some());
        while let Some(step) = state.worker.poll_step(now) {
            match step {
                Step::Claim(kind, tenure) => {
                    state.claims_in_flight += 1;
                    tokio::spawn(self.clone().claim(kind, tenure));
                }
                Step::Stop(shard) => {
                    let returned = self
                        .engine
                        .call_if_open(|session, now| session.remove(now, shard));
                    state.worker.stopped(shard, returned.flatten());
                }
            }
        }
        self.engine
            .call_if_open(|session, _| session.expect_more(!state.worker.has_its_share()));
        if state
            .ends_at
            .is_some_and(|at| at <= now || state.claims_in_flight == 0)
        {
            return None;
        }
        Some(Duration::from_micros(
            state.worker.poll_timeout().since_us(now),
        ))
    }

    async fn send(&self, kind: ClaimKind, shard: ShardId, holder: u64) -> Result<Body, Error> {
        let (worker, request) = (self.id, self.cursor.request(Operation::Open, holder));
        let claim = Claim {
            kind,
            worker,
            request,
        };
        Ok(self.cursor.cursors.ask(shard.0, claim.into()).await.0?)
    }

    async fn claim(self: Arc<Self>, kind: ClaimKind, tenure: Tenure) {
        let outcome = match kind {
            ClaimKind::Take => self.take(tenure).await,
            ClaimKind::Attend => self.attend(tenure).await,
            ClaimKind::Release | ClaimKind::Leave => {
                // If this fails, the lease runs out.
                let _ = self.send(kind, tenure.shard, tenure.holder).await;
                if kind == ClaimKind::Release {
                    self.state().worker.released(tenure.shard);
                }
                Ok(())
            }
        };
        if let Err(error) = outcome
            && error.kind() != ErrorKind::CursorTaken
            && let Some(failure) = error.failure()
        {
            self.engine
                .call_if_open(|session, _| session.fail(tenure.shard, failure.clone()));
        }
        self.state().claims_in_flight -= 1;
        self.changed.notify_one();
    }

    async fn attend(&self, tenure: Tenure) -> Result<(), Error> {
        let answer = match self
            .send(ClaimKind::Attend, tenure.shard, tenure.holder)
            .await
        {
            Ok(Body::ClaimOk(ok)) => Ok(ok),
            Ok(_) => Err(wrong_answer()),
            Err(error) => Err(error),
        };
        self.state().worker.attended(tenure, answer.as_ref().ok());
        answer.map(drop)
    }

    async fn take(&self, Tenure { shard, holder }: Tenure) -> Result<(), Error> {
        let (kind, worker) = (ClaimKind::Take, self.id);
        let frame = move |request| {
            Claim {
                kind,
                worker,
                request,
            }
            .into()
        };
        let opened = self.cursor.open(shard, holder, &self.config, frame).await;
        // The lock keeps a `Stop` from coming between these two.
        let mut state = self.state();
        state.worker.taken(shard, opened.is_ok());
        let it = opened?;
        self.engine.call_if_open(|session, now| {
            session.add(now, shard, it.start, Some(it.cursor.epoch), holder)
        });
        Ok(())
    }
}
