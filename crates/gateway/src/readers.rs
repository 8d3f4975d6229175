//! The gateway's readers, which keep their connections from one request to the next.
//!
//! A read takes an idle reader, and gives it back when it ends. So polling uses up no local ports.
//! They share a few *turns*: only a reader with a turn holds records in memory. A read of all
//! shards is not kept, and has a budget of its own.

use super::callers::CallerId;
use super::{Gateway, HttpError};
use millrace_client::Scope;
use millrace_client::consuming::Consuming;
use millrace_client::driver::ReaderConfig;
use millrace_client::driver::handle::Handle;
use millrace_wire::limits::{GATEWAY_READS, GATEWAY_TURNS, GATEWAY_WHOLE_READS};
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// How long a reader is used again. A new one finds the best cluster of a star anew.
const LIFE: Duration = Duration::from_secs(60);

pub(super) struct Readers {
    places: Arc<Semaphore>,
    whole_reads: Arc<Semaphore>,
    turns: Arc<Semaphore>,
    idle: Mutex<Vec<Pooled>>,
}

/// Only a read of the same kind can use a reader again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    One,
    Confirmed,
    All,
    Worker,
}

struct Pooled {
    reader: Handle,
    /// Its connections have this caller's rights.
    caller: CallerId,
    scope: Scope,
    shard: u16,
    kind: Kind,
    made: Instant,
}

/// A reader that a read has taken.
pub(super) struct Lent {
    pooled: Option<Pooled>,
    readers: Arc<Readers>,
    _place: OwnedSemaphorePermit,
}

impl Readers {
    pub(super) fn new() -> Readers {
        Readers {
            places: Arc::new(Semaphore::new(GATEWAY_READS)),
            whole_reads: Arc::new(Semaphore::new(GATEWAY_WHOLE_READS)),
            turns: Arc::new(Semaphore::new(GATEWAY_TURNS)),
            idle: Mutex::default(),
        }
    }

    pub(super) fn lent(&self) -> usize {
        let free = self.places.available_permits() + self.whole_reads.available_permits();
        GATEWAY_READS + GATEWAY_WHOLE_READS - free
    }

    pub(super) fn has_free_turn(&self) -> bool {
        self.turns.available_permits() > 0
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Pooled>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A reader with `config`, which names `shard`, for the caller and the stream of `gateway`.
    pub(super) async fn lend(
        self: &Arc<Self>,
        gateway: &Gateway,
        kind: Kind,
        shard: u16,
        config: &ReaderConfig,
    ) -> Result<Lent, HttpError> {
        let (places, most, what) = match kind {
            Kind::All => (
                &self.whole_reads,
                GATEWAY_WHOLE_READS,
                "reads of all shards are open",
            ),
            _ => (&self.places, GATEWAY_READS, "reads are running"),
        };
        let place = places.clone().try_acquire_owned().map_err(|_| {
            HttpError::new(
                503,
                "too_many_reads",
                format!("{most} {what}; fix: try again, or add a gateway"),
            )
        })?;
        let pooled = match self.take_idle(gateway, shard, kind) {
            Some(mut pooled) => {
                pooled.reader.reopen(config)?;
                Pooled { shard, ..pooled }
            }
            None => {
                let turns = (kind != Kind::All).then(|| self.turns.clone());
                let reader = Handle::open(&gateway.nodes(), config, turns).await?;
                Pooled {
                    reader,
                    caller: gateway.caller.id,
                    scope: gateway.scope.clone(),
                    shard,
                    kind,
                    made: Instant::now(),
                }
            }
        };
        Ok(Lent {
            pooled: Some(pooled),
            readers: self.clone(),
            _place: place,
        })
    }

    /// Prefers a reader of the same shard, which has the right connection.
    fn take_idle(&self, gateway: &Gateway, shard: u16, kind: Kind) -> Option<Pooled> {
        let mut idle = self.idle();
        let fits = |it: &Pooled| {
            it.kind == kind && it.caller == gateway.caller.id && it.scope == gateway.scope
        };
        let same = idle.iter().rposition(|it| fits(it) && it.shard == shard);
        if let Some(place) = same.or_else(|| idle.iter().rposition(fits)) {
            return Some(idle.remove(place));
        }
        // Make room for a new reader.
        idle.truncate(self.places.available_permits());
        None
    }

    /// Closes the idle readers that have grown old.
    pub(super) fn close_old(&self) {
        self.idle().retain(|it| it.made.elapsed() < LIFE);
    }
}

impl Deref for Lent {
    type Target = Handle;

    fn deref(&self) -> &Handle {
        &self
            .pooled
            .as_ref()
            .expect("it is there until the drop")
            .reader
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        let pooled = self.pooled.take().expect("it is there until the drop");
        // A worker keeps its shards for its next request.
        pooled.reader.call(Consuming::rest);
        if pooled.kind != Kind::All && pooled.made.elapsed() < LIFE {
            self.readers.idle().push(pooled);
        }
    }
}
