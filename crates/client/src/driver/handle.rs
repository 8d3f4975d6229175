//! Lets callers wait for a reader's session. `consuming.rs` makes all decisions.
//!
//! `reader.rs` is the handle that applications get. The gateway, the command and the Python package
//! use this one too: its calls may overlap, and each chooses how it takes the records.

use super::addresses::{Addresses, seeds};
use super::engine::{Engine, Machine};
use super::error::Error;
use super::reader_config::{OnNotice, ReaderConfig};
use super::setup::{random_id, us};
use crate::consuming::{Consuming, Mark, Misuse, Outcome, Ready};
use crate::{Begin, Failure, RecordBatch, Records};
use millrace_wire::body::MetadataOk;
use millrace_wire::record::Record;
use millrace_wire::types::{Offset, ShardId, Time};
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Semaphore;

impl Machine for Consuming {
    fn is_idle(&self) -> bool {
        self.poll_closed().is_some()
    }
}

/// Ends a reader's `receive`, from any thread.
pub struct Stopper {
    is_stopped: Arc<AtomicBool>,
    engine: AssertUnwindSafe<Weak<Engine<Consuming>>>,
}

impl Stopper {
    /// From now on, `receive` returns `None`. `done` and `finish` still work. Do not call it inside
    /// a raw signal handler; use a thread that waits for the signal.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        self.engine.upgrade().inspect(|it| it.wake_callers());
    }
}

impl Clone for Stopper {
    fn clone(&self) -> Stopper {
        Stopper {
            is_stopped: self.is_stopped.clone(),
            engine: AssertUnwindSafe(self.engine.0.clone()),
        }
    }
}

impl fmt::Debug for Stopper {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stopper").finish_non_exhaustive()
    }
}

/// How a read call behaves.
#[derive(Clone, Copy, Debug, Default)]
pub struct Call {
    /// It can be stopped, and waits out the trouble that may pass.
    pub is_receive: bool,
    /// It continues a call that the caller interrupted without returning.
    pub goes_on: bool,
}

/// Tells the session that a call is over, also if it was cancelled.
struct AtEnd<F: FnMut()>(F);

impl<F: FnMut()> Drop for AtEnd<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

/// See the module. Dropping it closes the reader in the background.
pub struct Handle {
    engine: Arc<Engine<Consuming>>,
    is_all: bool,
    is_stopped: Arc<AtomicBool>,
    on_notice: OnNotice,
}

impl Handle {
    /// Finds the cluster, and begins the read. With `turns`, the reader receives records only with
    /// a permit, and keeps it until those records' batches are dropped.
    pub async fn open<A>(
        addresses: impl Addresses<A>,
        config: &ReaderConfig,
        turns: Option<Arc<Semaphore>>,
    ) -> Result<Handle, Error> {
        let (seeds, mut plan) = (seeds(addresses)?, config.plan()?);
        plan.is_sparing = turns.is_some();
        let (timeout, credentials) = (config.connect_timeout, &config.credentials);
        let scope = config.stream.find(&seeds, timeout, credentials).await?;
        let (names, is_all) = (seeds.join(", "), plan.is_all);
        let engine = Engine::start(
            Consuming::new(seeds, scope, plan),
            &names,
            timeout,
            credentials,
        )
        .await?;
        if let Some(turns) = turns {
            engine.turns.get_or_init(|| turns);
        }
        engine.follow_growth();
        let handle = Handle {
            engine,
            is_all,
            is_stopped: Arc::default(),
            on_notice: config.on_notice.clone(),
        };
        handle.call(|it, now| it.start(now, random_id()))?;
        Ok(handle)
    }

    /// Begins another read of the same kind, after [`Consuming::rest`].
    pub fn reopen(&mut self, config: &ReaderConfig) -> Result<(), Error> {
        let mut plan = config.plan()?;
        plan.is_sparing = self.engine.turns.get().is_some();
        assert_eq!(plan.is_all, self.is_all, "a reader keeps its kind");
        self.call(|it, now| it.replan(now, plan));
        Ok(self.call(|it, now| it.start(now, random_id()))?)
    }

    /// Waits until the shards know where they begin.
    pub async fn started(&self) -> Result<(), Error> {
        self.result(self.until(Consuming::poll_started).await)
    }

    /// Calls into the session, and carries out what follows.
    pub fn call<V>(&self, call: impl FnOnce(&mut Consuming, Time) -> V) -> V {
        self.engine.call(call)
    }

    /// Asks the session.
    pub fn peek<V>(&self, ask: impl FnOnce(&Consuming) -> V) -> V {
        ask(&self.engine.lock().session)
    }

    /// Waits until `there` returns a value. Calls it after every event.
    pub async fn until<V>(&self, mut there: impl FnMut(&mut Consuming, Time) -> Option<V>) -> V {
        let engine = &self.engine;
        let waiting = engine.until(|core| {
            let value = there(&mut core.session, engine.clock.now());
            engine.act_quietly(core);
            value
        });
        waiting.await
    }

    /// The cluster's metadata.
    pub fn cluster(&self) -> MetadataOk {
        self.engine.cluster()
    }

    /// Only a reader of all shards names the shard.
    pub fn error(&self, shard: ShardId, failure: Failure) -> Error {
        let error = Error::from(failure);
        if self.is_all {
            error.in_shard(shard)
        } else {
            error
        }
    }

    fn result(&self, outcome: Outcome) -> Result<(), Error> {
        outcome.map_err(|(shard, failure)| self.error(shard, failure))
    }

    /// The handler may use the reader's stopper, so it runs outside the lock.
    fn tell_notices(&self) {
        let notices = self.engine.lock().session.take_notices();
        notices.iter().for_each(|it| self.on_notice.tell(it));
    }

    /// Waits until records are ready, and lets `take` have them. None at the end.
    pub async fn read<V>(
        &self,
        call: Call,
        mut take: impl FnMut(&mut Consuming, Time) -> Option<V>,
    ) -> Result<Option<V>, Error> {
        let (engine, clock) = (&self.engine, &self.engine.clock);
        engine.lock().session.begin_call(clock.now(), call.goes_on);
        let _at_end = AtEnd(|| engine.lock().session.end_call(clock.now()));
        loop {
            // Without an outcome, there are notices.
            let outcome = self.until(|session, now| {
                if call.is_receive && self.is_stopped() || session.poll_closed().is_some() {
                    return Some(Some(Ok(None)));
                }
                session.keep_asking(now);
                let outcome = match session.poll(now, call.is_receive) {
                    Some(Ready::Records) => take(session, now).map(|it| Ok(Some(it))),
                    Some(Ready::End) => Some(Ok(None)),
                    Some(Ready::Failed(shard, failure)) => Some(Err(self.error(shard, failure))),
                    None => None,
                };
                (outcome.is_some() || session.has_notices()).then_some(outcome)
            });
            let outcome = outcome.await;
            self.tell_notices();
            if let Some(outcome) = outcome {
                return outcome;
            }
        }
    }

    /// As `call`, for taking records. No other caller waits for that.
    fn give<V>(&self, take: impl FnOnce(&mut Consuming, Time) -> V) -> V {
        let mut core = self.engine.lock();
        let records = take(&mut core.session, self.engine.clock.now());
        self.engine.act_quietly(&mut core);
        records
    }

    /// The next record, if it has arrived.
    #[inline]
    pub fn try_record<V>(
        &self,
        convert: impl Fn(&RecordBatch, Offset, Record<'_>) -> V + Copy,
    ) -> Option<V> {
        self.try_record_quickly(convert)
            .or_else(|| self.give(|it, now| it.give_record(now, convert)))
    }

    /// As `try_record`, but none at least once in each batch.
    #[inline(always)]
    pub fn try_record_quickly<V>(
        &self,
        convert: impl FnOnce(&RecordBatch, Offset, Record<'_>) -> V,
    ) -> Option<V> {
        let engine = &self.engine;
        engine
            .lock()
            .session
            .give_record_quickly(|| engine.clock.now(), convert)
    }

    /// The next records of one batch, if they have arrived.
    pub fn try_batch(&self, max_records: u64) -> Option<RecordBatch> {
        self.give(|it, now| it.give_batch(now, max_records))
    }

    /// The rest of the next batch.
    pub async fn next_batch(&self, goes_on: bool) -> Result<Option<RecordBatch>, Error> {
        if let Some(batch) = self.try_batch(u64::MAX) {
            return Ok(Some(batch));
        }
        self.read(
            Call {
                is_receive: false,
                goes_on,
            },
            |it, now| it.give_batch(now, u64::MAX),
        )
        .await
    }

    /// What has arrived.
    pub async fn receive(&self, call: Call) -> Result<Option<Records>, Error> {
        self.read(call, |it, now| it.give_list(now, None)).await
    }

    /// See [`Consuming::done`].
    pub fn done(&self, through: Option<(ShardId, Offset)>) -> Result<(), Error> {
        let outcome = self.call(|it, now| it.done(now, through));
        self.tell_notices();
        self.result(outcome.map_err(|it| misused("done", it))?)
    }

    /// See [`Consuming::handled`].
    pub fn handled(&self, shard: ShardId, record: Offset) -> Result<(), Error> {
        let outcome = self.call(|it, now| it.handled(now, shard, record));
        self.tell_notices();
        self.result(outcome.map_err(|it| misused("handled", it))?)
    }

    /// See [`Consuming::pause`].
    pub fn pause(&self, shard: ShardId, time: Duration) -> Result<(), Error> {
        // No clock can name the end of a longer pause.
        let time_us = us(time.min(Duration::from_secs(u32::MAX.into())));
        self.call(|it, now| it.pause(now, shard, time_us))
            .map_err(|it| misused("pause", it))
    }

    /// See [`Consuming::commit`].
    pub async fn commit(&self, below: Option<(ShardId, Mark)>) -> Result<(), Error> {
        let ticket = self
            .call(|it, now| it.commit(now, below))
            .map_err(|it| misused("commit", it))?;
        let engine = &self.engine;
        let _at_end = AtEnd(|| engine.lock().session.end_commit(engine.clock.now(), ticket));
        self.outcome_of(|it| it.poll_commit(ticket)).await
    }

    /// Waits for an outcome. It is unknown if the session's runtime ends first.
    async fn outcome_of(&self, poll: impl Fn(&Consuming) -> Option<Outcome>) -> Result<(), Error> {
        let outcome = self.engine.until(|core| match poll(&core.session) {
            None if core.is_closed() => Some(Err(Failure::Unknown.into())),
            outcome => outcome.map(|it| self.result(it)),
        });
        outcome.await
    }

    /// See [`Consuming::seek_shard`].
    pub fn seek_shard(&self, shard: ShardId, begin: &Begin) -> Result<(), Error> {
        self.call(|it, now| it.seek_shard(now, shard, begin))
            .map_err(|it| misused("seek", it))
    }

    /// See [`Consuming::close`].
    pub async fn close(&self, is_patient: bool) -> Result<(), Error> {
        self.call(|it, now| it.close(now, is_patient));
        self.outcome_of(Consuming::poll_closed).await
    }

    /// As `close`. The connections end with it, also if the caller stops waiting.
    pub async fn end(&self, is_patient: bool) -> Result<(), Error> {
        self.engine.lock().dropped = true;
        self.close(is_patient).await
    }

    /// See [`Stopper`].
    pub fn stopper(&self) -> Stopper {
        Stopper {
            is_stopped: self.is_stopped.clone(),
            engine: AssertUnwindSafe(Arc::downgrade(&self.engine)),
        }
    }

    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::SeqCst)
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let mut core = self.engine.lock();
        if !core.is_closed() {
            core.dropped = true;
            core.session.close(self.engine.clock.now(), false);
            self.engine.act(&mut core);
        }
    }
}

impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader")
            .field("addresses", &self.engine.seeds)
            .finish_non_exhaustive()
    }
}

fn misused(call: &'static str, misuse: Misuse) -> Error {
    let (rule, fix) = match misuse {
        Misuse::NoCursor => (
            "the reader has no cursor",
            "name one with ReaderConfig::cursor",
        ),
        Misuse::NotGiven => (
            "the reader has not returned the records before this offset, or has taken them back",
            "read them first",
        ),
        Misuse::NotHeld => (
            "the reader does not hold this shard",
            "name one of its shards",
        ),
    };
    Error::Setting(call, rule, fix)
}
