//! The gateway's readers, which keep their connections from one request to the next.
//!
//! A read takes an idle reader, and gives it back when it ends. So polling uses up no local ports.
//! All readers share a few *turns*: only a reader with a turn holds records in memory.

use super::HttpError;
use millrace_client::Scope;
use millrace_client::driver::ReaderConfig;
use millrace_client::driver::tokio::Reader;
use millrace_wire::limits::{GATEWAY_READS, GATEWAY_TURNS};
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

/// How long a reader is used again. A new one finds the best cluster of a star anew.
const LIFE: Duration = Duration::from_secs(60);

pub(super) struct Readers {
    places: Arc<Semaphore>,
    turns: Arc<Semaphore>,
    idle: Mutex<Vec<Pooled>>,
}

struct Pooled {
    reader: Reader,
    scope: Scope,
    shard: u16,
    is_confirmed: bool,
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
            turns: Arc::new(Semaphore::new(GATEWAY_TURNS)),
            idle: Mutex::default(),
        }
    }

    pub(super) fn lent(&self) -> usize {
        GATEWAY_READS - self.places.available_permits()
    }

    pub(super) fn has_free_turn(&self) -> bool {
        self.turns.available_permits() > 0
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Pooled>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A reader with `config`, which names `shard`. A new one connects to `nodes`.
    pub(super) async fn lend(
        self: &Arc<Self>,
        scope: &Scope,
        shard: u16,
        is_confirmed: bool,
        config: ReaderConfig,
        nodes: impl FnOnce() -> Vec<String>,
    ) -> Result<Lent, HttpError> {
        let place = self.places.clone().try_acquire_owned().map_err(|_| {
            let text =
                format!("{GATEWAY_READS} reads are running; fix: try again, or add a gateway");
            HttpError::new(503, "too_many_reads", text)
        })?;
        let config = if is_confirmed {
            config.confirmed()
        } else {
            config
        };
        let pooled = match self.take_idle(scope, shard, is_confirmed) {
            Some(mut pooled) => {
                pooled.reader.restart(&config);
                Pooled { shard, ..pooled }
            }
            None => {
                let mut reader = Reader::connect(&nodes(), &config).await?;
                reader.take_turns(self.turns.clone());
                Pooled {
                    reader,
                    scope: scope.clone(),
                    shard,
                    is_confirmed,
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
    fn take_idle(&self, scope: &Scope, shard: u16, is_confirmed: bool) -> Option<Pooled> {
        let mut idle = self.idle();
        let fits = |it: &Pooled| it.is_confirmed == is_confirmed && it.scope == *scope;
        let same = idle.iter().rposition(|it| fits(it) && it.shard == shard);
        if let Some(place) = same.or_else(|| idle.iter().rposition(fits)) {
            return Some(idle.remove(place));
        }
        // Make room for a new reader.
        idle.truncate(self.places.available_permits());
        None
    }

    /// Closes idle readers as they grow old. Never ends.
    pub(super) async fn retire(self: Arc<Self>) {
        loop {
            sleep(LIFE / 10).await;
            self.idle().retain(|it| it.made.elapsed() < LIFE);
        }
    }
}

impl Deref for Lent {
    type Target = Reader;

    fn deref(&self) -> &Reader {
        &self
            .pooled
            .as_ref()
            .expect("it is there until the drop")
            .reader
    }
}

impl DerefMut for Lent {
    fn deref_mut(&mut self) -> &mut Reader {
        &mut self
            .pooled
            .as_mut()
            .expect("it is there until the drop")
            .reader
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        if let Some(mut pooled) = self.pooled.take().filter(|it| it.made.elapsed() < LIFE) {
            pooled.reader.rest();
            self.readers.idle().push(pooled);
        }
    }
}
