//! What the gateway has seen of each shard, so that a shard without a leader harms no other.
//!
//! A batch cannot be taken back from the producer. So a large one goes there only if its shard has
//! just answered, and each shard has a share of the memory. A shard is *stuck* if it has owed an
//! answer for a second. Its bodies then give way to those of other shards, and records without a
//! key avoid it. All callers of a stream share this knowledge, and the memory.

use super::HttpError;
use millrace_client::Scope;
use millrace_client::driver::tokio::Pending;
use millrace_client::driver::{Cursors, ErrorKind};
use millrace_wire::limits::{
    GATEWAY_BATCHES_BYTES, GATEWAY_OPENING_READS, GATEWAY_SHARD_BYTES, GATEWAY_SMALL_BYTES,
};
use millrace_wire::types::{Epoch, Offset};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

/// How long an answer shows that a shard works, and how long a working shard may owe one.
const FRESH: Duration = Duration::from_secs(1);
/// How often a waiting request checks the clock.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// What a batch costs beside its records, with the task that waits for it.
const BATCH_COST_BYTES: usize = 1024;

/// The shards of a stream, for one caller.
pub(super) struct Shards {
    cursors: Cursors,
    /// How long a request waits for a shard that acknowledges nothing.
    patience: Duration,
    common: Arc<Common>,
    /// Never held while the common table is being locked.
    denials: Mutex<Vec<Denials>>,
}

/// What one shard has denied to one caller.
#[derive(Clone, Copy, Default)]
struct Denials {
    /// The caller has no right to read, so it cannot probe.
    is_unreadable: bool,
    /// When the last batch was denied.
    append: Option<Instant>,
}

/// The [`Common`] of each stream that has clients, by its id and its number of shards.
#[derive(Default)]
pub(super) struct Tables(Mutex<BTreeMap<(u64, usize), Weak<Common>>>);

impl Tables {
    pub(super) fn of(&self, scope: &Scope, count: usize) -> Arc<Common> {
        let key = match scope {
            Scope::Stream(entry) => (entry.key.id, count),
            _ => (0, count),
        };
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(common) = all.get(&key).and_then(Weak::upgrade) {
            return common;
        }
        let common = Arc::new(Common {
            table: Mutex::new(Table {
                shards: vec![Shard::default(); count],
                ..Table::default()
            }),
            changed: Notify::new(),
            opening: Vec::from_iter((0..count).map(|_| Semaphore::new(GATEWAY_OPENING_READS))),
        });
        all.retain(|_, it| it.strong_count() > 0);
        all.insert(key, Arc::downgrade(&common));
        common
    }
}

/// What all callers of a stream share.
pub(super) struct Common {
    table: Mutex<Table>,
    changed: Notify,
    /// Places for the reads of each shard that wait for their first answer.
    opening: Vec<Semaphore>,
}

#[derive(Default)]
struct Table {
    shards: Vec<Shard>,
    /// Bytes of all batches without an outcome.
    out_bytes: usize,
    /// The shard for the next records without a key.
    turn: usize,
    /// The shard of each body that waits for memory, if it is known.
    waiting_bodies: Vec<Option<u16>>,
}

#[derive(Clone, Default)]
struct Shard {
    /// The last answer to a batch or a probe.
    heard: Option<Instant>,
    acked: Option<Instant>,
    /// When the last batch failed for a reason that may pass.
    failed: Option<Instant>,
    /// Since when no batch has ended, while some are out.
    batches_since: Option<Instant>,
    /// Since when probes have had no answer.
    probes_since: Option<Instant>,
    is_probed: bool,
    out_bytes: usize,
    /// The highest epoch that the shard is known to have had.
    epoch: Epoch,
}

fn is_within(time: Option<Instant>, age: Duration) -> bool {
    time.is_some_and(|time| time.elapsed() < age)
}

impl Shard {
    fn is_stuck(&self) -> bool {
        let owed = [self.batches_since, self.probes_since];
        owed.iter().flatten().any(|it| it.elapsed() >= FRESH)
    }
}

impl Table {
    /// Whether a batch of a body with `bytes` of records may go to the producer.
    fn admits(&self, shard: &Shard, is_fresh: bool, bytes: usize) -> bool {
        if bytes <= GATEWAY_SMALL_BYTES {
            return true;
        }
        // The second half is kept for shards that have nothing out.
        let has_share = self.out_bytes < GATEWAY_BATCHES_BYTES / 2;
        let has_share = has_share && shard.out_bytes < GATEWAY_SHARD_BYTES;
        is_fresh && (has_share || shard.out_bytes == 0)
    }

    /// Whether `shard` is stuck, and a body for a working shard waits for memory.
    fn is_in_the_way(&self, shard: u16) -> bool {
        let works = |shard: &Option<u16>| match shard {
            Some(shard) => !self.shards[usize::from(*shard)].is_stuck(),
            None => !self.shards.iter().all(Shard::is_stuck),
        };
        !works(&Some(shard)) && self.waiting_bodies.iter().any(works)
    }
}

/// Counts a body as waiting for memory.
pub(super) struct WaitingBody<'a>(&'a Shards, Option<u16>);

impl Drop for WaitingBody<'_> {
    fn drop(&mut self) {
        let bodies = &mut self.0.lock().waiting_bodies;
        let place = bodies.iter().position(|shard| *shard == self.1);
        bodies.swap_remove(place.expect("it was counted"));
    }
}

/// The refusal for a shard that does not answer.
pub(super) fn silent(shard: u16) -> HttpError {
    HttpError::unavailable(format!(
        "shard {shard} has no leader that answers; fix: try again, and see `millrace status`"
    ))
}

impl Shards {
    pub(super) fn new(cursors: Cursors, common: Arc<Common>, patience: Duration) -> Shards {
        Shards {
            cursors,
            patience,
            denials: Mutex::new(vec![Denials::default(); common.opening.len()]),
            common,
        }
    }

    pub(super) fn count(&self) -> usize {
        self.common.opening.len()
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.common
            .table
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn denials(&self) -> MutexGuard<'_, Vec<Denials>> {
        self.denials.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the shard has just answered, or the caller cannot find out.
    fn is_fresh(&self, table: &Table, number: usize) -> bool {
        is_within(table.shards[number].heard, FRESH) || self.denials()[number].is_unreadable
    }

    /// Waits until `there` returns a value.
    async fn until<V>(&self, mut there: impl FnMut(&mut Table) -> Option<V>) -> V {
        loop {
            // Made before the check, so that it sees a change by another thread right after it.
            let changed = self.common.changed.notified();
            if let Some(value) = there(&mut self.lock()) {
                return value;
            }
            let _ = timeout(POLL_INTERVAL, changed).await;
        }
    }

    /// Asks a shard's leader for a sign of life, unless there is a recent one.
    fn probe(self: &Arc<Self>, table: &mut Table, number: u16) {
        let is_fresh = self.is_fresh(table, number.into());
        let shard = &mut table.shards[usize::from(number)];
        if is_fresh || shard.is_probed {
            return;
        }
        shard.is_probed = true;
        shard.probes_since.get_or_insert_with(Instant::now);
        let this = self.clone();
        tokio::spawn(async move {
            let kind = this.cursors.offsets(number).await.err().map(|it| it.kind());
            if kind == Some(ErrorKind::Unavailable) {
                sleep(POLL_INTERVAL).await;
            }
            let shard = &mut this.lock().shards[usize::from(number)];
            shard.is_probed = false;
            match kind {
                Some(ErrorKind::Unavailable) => {}
                // Any node may have said so, and not only the leader.
                Some(ErrorKind::PermissionDenied | ErrorKind::Unauthenticated) => {
                    this.denials()[usize::from(number)].is_unreadable = true;
                    shard.probes_since = None;
                }
                _ => (shard.heard, shard.probes_since) = (Some(Instant::now()), None),
            }
            this.common.changed.notify_waiters();
        });
    }

    /// Waits until a shard has just answered.
    pub(super) async fn until_heard(self: &Arc<Self>, shard: u16) -> Result<(), HttpError> {
        let heard = self.until(|table| {
            self.probe(table, shard);
            self.is_fresh(table, shard.into()).then_some(())
        });
        timeout(self.patience, heard)
            .await
            .map_err(|_| silent(shard))
    }

    /// The next shard in turn that works, for records without a key.
    pub(super) async fn choose(self: &Arc<Self>) -> Result<u16, HttpError> {
        let began = Instant::now();
        let chosen = self.until(|table| {
            let (count, turn) = (table.shards.len(), table.turn);
            let is_refusing = |table: &Table, number: usize| {
                let shard = &table.shards[number];
                let failed = shard.failed.max(self.denials()[number].append);
                shard.is_stuck() || is_within(failed, self.patience)
            };
            // Then the append shall meet the cause itself.
            let all_refuse = (0..count).all(|number| is_refusing(table, number));
            for number in (turn..count).chain(0..turn) {
                self.probe(table, number as u16);
                let shard = &table.shards[number];
                if is_refusing(table, number) && !all_refuse {
                    continue;
                }
                if self.is_fresh(table, number) {
                    table.turn = (number + 1) % count;
                    return Some(number as u16);
                }
                // A working shard answers its probe at once, and keeps its turn.
                if began.elapsed() < FRESH / 2 && !shard.is_stuck() {
                    break;
                }
            }
            None
        });
        timeout(self.patience, chosen).await.map_err(|_| {
            let text = "no shard has a leader that answers; fix: see `millrace status`";
            HttpError::unavailable(text)
        })
    }

    /// Waits until each shard may take a batch of a body with `bytes` of records. Returns the
    /// shards that may not.
    pub(super) async fn admit(self: &Arc<Self>, mut waiting: Vec<u16>, bytes: usize) -> Vec<u16> {
        let (began, mut refused, all) = (Instant::now(), Vec::new(), waiting.clone());
        // Small bodies never wait behind large ones.
        let is_small = bytes <= GATEWAY_SMALL_BYTES;
        let most = GATEWAY_BATCHES_BYTES + if is_small { GATEWAY_SHARD_BYTES } else { 0 };
        let admitted = self.until(|table| {
            waiting.retain(|&number| {
                let shard = &table.shards[usize::from(number)];
                if table.admits(shard, self.is_fresh(table, number.into()), bytes) {
                    return false;
                }
                let since = shard.acked.unwrap_or(began).max(began);
                if since.elapsed() >= self.patience || table.is_in_the_way(number) {
                    refused.push(number);
                    return false;
                }
                self.probe(table, number);
                true
            });
            // Every batch ends within its timeout, so this wait does too.
            let has_room = table.out_bytes < most || refused.len() == all.len();
            (waiting.is_empty() && has_room).then_some(())
        });
        admitted.await;
        refused
    }

    /// Counts a batch until its outcome, even if its request is gone by then. The outcome is the
    /// offset of its first record.
    pub(super) fn watch(
        self: &Arc<Self>,
        number: u16,
        bytes: usize,
        pending: Pending,
    ) -> JoinHandle<Result<u64, HttpError>> {
        let (this, bytes, mut table) = (self.clone(), bytes + BATCH_COST_BYTES, self.lock());
        table.out_bytes += bytes;
        let shard = &mut table.shards[usize::from(number)];
        shard.out_bytes += bytes;
        shard.batches_since.get_or_insert_with(Instant::now);
        tokio::spawn(async move {
            let outcome = pending
                .await
                .map(|ack| ack.offset.0)
                .map_err(HttpError::from);
            let (now, mut table) = (Some(Instant::now()), this.lock());
            table.out_bytes -= bytes;
            let shard = &mut table.shards[usize::from(number)];
            shard.out_bytes -= bytes;
            match &outcome {
                Ok(_) => {
                    (shard.heard, shard.acked, shard.batches_since) = (now, now, now);
                    (shard.failed, shard.probes_since) = (None, None);
                    this.denials()[usize::from(number)].append = None;
                }
                Err(refusal) if refusal.status == 403 => {
                    this.denials()[usize::from(number)].append = now;
                }
                // For example, the shard is full.
                Err(refusal) if refusal.status == 503 => shard.failed = now,
                Err(_) => shard.batches_since = now,
            }
            if shard.out_bytes == 0 {
                shard.batches_since = None;
            }
            this.common.changed.notify_waiters();
            outcome
        })
    }

    /// Ends when the bodies of this shard must give their memory to others.
    pub(super) async fn until_in_the_way(&self, shard: u16) {
        self.until(|table| table.is_in_the_way(shard).then_some(()))
            .await;
    }

    pub(super) fn wait_for_memory(&self, shard: Option<u16>) -> WaitingBody<'_> {
        self.lock().waiting_bodies.push(shard);
        self.common.changed.notify_waiters();
        WaitingBody(self, shard)
    }

    /// A place for a read until its first answer, so that a silent shard cannot take all places.
    pub(super) async fn open_read(&self, shard: u16) -> Result<SemaphorePermit<'_>, HttpError> {
        let place = timeout(
            self.patience,
            self.common.opening[usize::from(shard)].acquire(),
        )
        .await;
        place.ok().and_then(Result::ok).ok_or_else(|| silent(shard))
    }

    /// Refuses a position whose epoch the shard has never had. A node takes such an epoch as a sign
    /// that it is behind, so its client would retry until the timeout.
    pub(super) async fn check_epoch(
        &self,
        shard: u16,
        offset: u64,
        epoch: Epoch,
    ) -> Result<(), HttpError> {
        let place = usize::from(shard);
        if offset == 0 || epoch <= self.lock().shards[place].epoch {
            return Ok(());
        }
        let mut known = self.cursors.cluster().epochs.get(place).copied();
        if known < Some(epoch) {
            // Without an answer, the request itself meets the cause.
            let last = Offset(offset - 1);
            match timeout(self.patience / 2, self.cursors.batch_of(shard, last)).await {
                Ok(Ok(Some((found, _)))) if found == epoch => known = Some(found),
                Ok(Ok(Some(_))) => return Err(HttpError::truncated(last.0)),
                Ok(Err(error)) => {
                    let refusal = HttpError::from(error);
                    if refusal.log_end().is_some_and(|end| offset > end) {
                        return Err(refusal);
                    }
                }
                Ok(Ok(None)) | Err(_) => {}
            }
        }
        let highest = &mut self.lock().shards[place].epoch;
        *highest = known.unwrap_or_default().max(*highest);
        Ok(())
    }
}
