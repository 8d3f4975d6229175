//! The application's handle of a producer, on tokio.
//!
//! `engine.rs` runs its session, and `pending.rs` carries the outcomes back. A single record is
//! encoded under the session's lock, and a bulk or a transaction before it.

use super::addresses::{Addresses, seeds};
use super::engine::{Core, Engine, Machine};
use super::error::Error;
use super::pending::{Outcomes, Pending, PendingBulk, Token};
use super::setup::{check_update, wall_clock_us};
use super::{Ack, Expect, ProducerConfig};
use crate::producing::batching::What;
use crate::{Bulk, Failure, NewRecord, Producing, RecordRef};
use millrace_wire::body::MetadataOk;
use millrace_wire::limits::HELD_RECORD_BYTES;
use millrace_wire::types::{ShardId, Time};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

type Locked = Core<Producing<Token>>;

impl Machine for Producing<Token> {
    fn settle(&mut self, outcomes: &mut Outcomes) {
        outcomes.deliver(std::iter::from_fn(|| self.poll_done()));
    }

    fn give_up(&mut self) {
        self.time_out();
    }

    fn is_idle(&self) -> bool {
        self.held_bytes() == 0
    }
}

/// Appends records, on tokio.
///
/// The records of a shard reach the log in the order of `send`, each once.
///
/// Clones are cheap, and share connections, batches and limits. After the last clone is dropped,
/// the producer runs in the background until every record has its outcome. If the runtime shuts
/// down first, the other records fail. So end with [`finish`](Producer::finish), which waits for
/// the outcomes.
#[derive(Clone)]
#[doc(alias("Client", "Publisher"))]
pub struct Producer {
    engine: Arc<Engine<Producing<Token>>>,
    _closer: Arc<Closer>,
}

/// Closes a producer's session when its last clone is dropped.
struct Closer(Arc<Engine<Producing<Token>>>);

impl Producer {
    /// Connects to a cluster through any of the [`Addresses`], such as `"a:7200,b:7200"`.
    pub async fn connect<A>(
        addresses: impl Addresses<A>,
        config: &ProducerConfig,
    ) -> Result<Producer, Error> {
        let seeds = seeds(addresses)?;
        let names = seeds.join(", ");
        let options = config.options()?;
        let scope = config
            .stream
            .find(&seeds, config.connect_timeout, &config.credentials)
            .await?;
        let mut session = Producing::new(seeds, options).within(scope);
        if config.is_eager {
            session = session.eager();
        }
        let engine =
            Engine::start(session, &names, config.connect_timeout, &config.credentials).await?;
        if let Some(handler) = &config.on_failure {
            engine.lock().outcomes.handler = handler.clone();
        }
        if config.stream.is_named() {
            engine.follow_growth();
        }
        let _closer = Arc::new(Closer(Arc::clone(&engine)));
        Ok(Producer { engine, _closer })
    }

    /// The cluster's metadata.
    pub fn cluster(&self) -> MetadataOk {
        self.engine.cluster()
    }

    /// Adds a record to its batch. Waits while the producer's buffer (`max_held_bytes`) is full. An
    /// error means that the record was not sent. Await the [`Pending`] for the record's [`Ack`].
    #[inline]
    pub async fn send(&self, record: NewRecord) -> Result<Pending, Error> {
        match self.send_at_once(&(&record).into()) {
            Some(pending) => Ok(pending),
            None => self.send_in_turn((&record).into(), What::Records).await,
        }
    }

    /// Like [`send`](Producer::send), for a record that borrows its bytes.
    pub async fn send_ref<'a>(&self, record: impl Into<RecordRef<'a>>) -> Result<Pending, Error> {
        let record = record.into();
        match self.send_at_once(&record) {
            Some(pending) => Ok(pending),
            None => self.send_in_turn(record, What::Records).await,
        }
    }

    /// Sends a record, unless it must wait for room or is refused. It leaves the cause to
    /// `send_in_turn`, because a large `Result` is slow to pass up.
    pub(super) fn send_at_once(&self, record: &RecordRef<'_>) -> Option<Pending> {
        let push = |core: &mut Locked, now| take(core, now, record, What::Records).ok();
        self.give(&mut self.engine.lock(), record.encoded_len(), push)?
    }

    async fn send_in_turn(&self, record: RecordRef<'_>, what: What) -> Result<Pending, Error> {
        let push = |core: &mut Locked, now| Ok(take(core, now, &record, what)?);
        let give = |core: &mut Locked| self.give(core, record.encoded_len(), push);
        self.engine.until(give).await
    }

    /// Sends many records in one call, which is the fastest way. It takes references to text, bytes
    /// or [`NewRecord`]s, or [`RecordRef`]s. They get the same shards and order as with `send`, and
    /// they are no transaction. An error means that none of them was sent.
    pub fn send_many<'a>(
        &self,
        records: impl IntoIterator<Item: Into<RecordRef<'a>>>,
    ) -> impl Future<Output = Result<PendingBulk, Error>> + Send {
        // Outside the future, so that the iterator need not be `Send`.
        let limits = self.engine.lock().session.limits();
        let bulk = Bulk::of(limits, records.into_iter().map(Into::into));
        async move { self.send_bulk(&mut bulk?).await }
    }

    /// An empty [`Bulk`], for records that are made one after another.
    pub fn bulk(&self) -> Bulk {
        self.engine.lock().session.bulk()
    }

    /// Like [`send_many`](Producer::send_many), for the records of a bulk. It empties the bulk,
    /// unless it fails. It waits while the producer's buffer is full, and then takes all records.
    pub async fn send_bulk(&self, bulk: &mut Bulk) -> Result<PendingBulk, Error> {
        let mut push = |core: &mut Locked, now| {
            if !core.session.can_route(bulk) {
                let rule = "it was made for a cluster with another number of shards";
                return Err(Error::Setting("bulk", rule, "get one from this producer"));
            }
            let mut pending = PendingBulk::default();
            pending.shards = core
                .session
                .push_piles(now, bulk, |shard, tokens, records| {
                    pending.add_pile(shard, core.outcomes.join(tokens, records));
                })?;
            core.session.push_bulk(now, bulk, |tokens, records| {
                pending.add(core.outcomes.join(tokens, records));
            })?;
            Ok(pending)
        };
        // A bulk has its memory already. If it waited for room for all of its bytes, single
        // records of other threads could keep it out for ever.
        self.engine.until(|it| self.give(it, 0, &mut push)).await
    }

    /// Sends the records of a bulk as a transaction, whichever shards they name.
    #[doc(hidden)]
    pub async fn send_batch(
        &self,
        shard: ShardId,
        mut bulk: Bulk,
        expect: Option<Expect>,
    ) -> Result<Pending, Error> {
        let condition = expect.map(|expect| (expect.offset, expect.epoch));
        let bytes = bulk.encoded_len();
        let mut push = |core: &mut Locked, now| {
            let (session, outcomes) = (&mut core.session, &mut core.outcomes);
            let join = |tokens: &mut _| outcomes.join(tokens, 1);
            Ok(session.push_batch(now, shard, &mut bulk, condition, join)?)
        };
        let give = |core: &mut Locked| self.give(core, bytes, &mut push);
        self.engine.until(give).await
    }

    /// Changes the labels of the earlier record that has the same key and time as `labels`. An
    /// empty label value removes that label. Waits and fails like [`Producer::send`].
    pub async fn update(&self, labels: NewRecord) -> Result<Pending, Error> {
        check_update(&labels)?;
        self.send_in_turn((&labels).into(), What::Updates).await
    }

    /// Deletes a key from a compacted stream. Waits and fails like [`Producer::send`].
    pub async fn delete(&self, key: impl Into<Vec<u8>>) -> Result<Pending, Error> {
        let record = NewRecord::delete(key);
        if record.key.is_empty() {
            return Err(Error::Setting("key", "a delete needs one", "name the key"));
        }
        self.send(record).await
    }

    /// Starts a transaction on a shard.
    pub fn transaction(&self, shard: u16) -> Transaction<'_> {
        Transaction {
            producer: self,
            shard: ShardId(shard),
            records: Vec::new(),
        }
    }

    /// Calls `push` if there is room for `bytes`.
    #[inline(always)]
    fn give<V>(
        &self,
        core: &mut Locked,
        bytes: usize,
        push: impl FnOnce(&mut Locked, Time) -> V,
    ) -> Option<V> {
        let beside = core.outcomes.held_records * HELD_RECORD_BYTES;
        if !core.session.has_room(bytes + beside) {
            return None;
        }
        let now = self.engine.clock.now();
        core.session.follow_clock(now, wall_clock_us);
        let pushed = push(core, now);
        if core.session.take_stirred() {
            self.engine.act(core);
        }
        Some(pushed)
    }

    /// Sends all open batches now, and waits until every record sent so far has an outcome. The
    /// producer's timeout limits the wait.
    ///
    /// It fails if a record of any clone has failed since the last `flush`, unless its [`Pending`]
    /// has returned that failure. The producer stays usable.
    pub async fn flush(&self) -> Result<(), Error> {
        self.wait_for_outcomes().await;
        let unreturned = std::mem::take(&mut self.engine.lock().outcomes.unreturned);
        unreturned.first().map_or(Ok(()), |it| Err(it.into()))
    }

    /// Like [`flush`](Producer::flush), but leaves the failures to a later call.
    #[doc(hidden)]
    pub async fn wait_for_outcomes(&self) {
        let flush = self.engine.call(Producing::flush);
        let flushed = |core: &mut Locked| core.session.is_flushed(flush).then_some(());
        self.engine.until(flushed).await;
    }

    /// Sends all open batches now, and waits at most `most`. Returns whether every record has its
    /// outcome; a later [`flush`](Producer::flush) returns the failures. The others stay queued.
    pub async fn flush_within(&self, most: Duration) -> bool {
        tokio::time::timeout(most, self.wait_for_outcomes())
            .await
            .is_ok()
    }

    /// How many records have no outcome yet. A transaction counts as one.
    pub fn held_records(&self) -> usize {
        self.engine.lock().outcomes.held_records
    }

    /// Like [`flush`](Producer::flush), and closes the connections if this is the last clone.
    pub async fn close(self) -> Result<(), Error> {
        self.flush().await
    }

    /// Like [`close`](Producer::close), but returns the first failure since `connect`.
    ///
    /// `Ok` means that every record sent so far, by any clone, is acknowledged. It makes no
    /// difference whether a record's [`Pending`] was awaited or dropped. An error that `send`
    /// itself returned is not repeated.
    pub async fn finish(self) -> Result<(), Error> {
        self.wait_for_outcomes().await;
        self.first_failure()
    }

    /// Like [`finish`](Producer::finish), but waits at most `most`. Then all records without an
    /// outcome time out, also those of other clones.
    pub async fn finish_within(self, most: Duration) -> Result<(), Error> {
        if !self.flush_within(most).await {
            self.time_out();
        }
        self.first_failure()
    }

    pub(super) fn time_out(&self) {
        self.engine.call(|session, _| session.time_out());
    }

    pub(super) fn first_failure(&self) -> Result<(), Error> {
        let failure = self.engine.lock().outcomes.first_failure.clone();
        failure.map_or(Ok(()), |failure| Err(failure.into()))
    }
}

#[inline(always)]
fn take(
    core: &mut Locked,
    now: Time,
    record: &RecordRef<'_>,
    what: What,
) -> Result<Pending, Failure> {
    let join = |tokens: &mut _| core.outcomes.join(tokens, 1);
    core.session.take(now, record, what, join)
}

impl fmt::Debug for Producer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Producer")
            .field("addresses", &self.engine.seeds)
            .finish_non_exhaustive()
    }
}

impl Drop for Closer {
    fn drop(&mut self) {
        let engine = &self.0;
        let mut core = engine.lock();
        core.dropped = true;
        if core.session.is_idle() {
            engine.shut(&mut core);
        } else {
            core.session.flush(engine.clock.now());
            engine.act(&mut core);
        }
    }
}

/// Records that are appended to one shard as one batch: all or none, once, at consecutive offsets.
/// Nothing is sent before `commit` or `send`, so dropping a transaction aborts it.
#[must_use = "a transaction sends nothing until `commit` or `send`"]
#[derive(Debug)]
pub struct Transaction<'a> {
    producer: &'a Producer,
    shard: ShardId,
    records: Vec<NewRecord>,
}

impl Transaction<'_> {
    /// Adds a record. The limits of a batch are checked when the transaction is sent.
    pub fn push(&mut self, record: NewRecord) {
        self.records.push(record);
    }

    /// Sends the records and waits for their outcome. The ack is that of the first record.
    pub async fn commit(self) -> Result<Ack, Error> {
        self.send().await?.await
    }

    /// Queues the records without waiting for their outcome. Waits only while the producer's buffer
    /// is full. An error means that nothing was sent: for example, the transaction is empty or does
    /// not fit one batch.
    pub async fn send(self) -> Result<Pending, Error> {
        self.queue(None).await
    }

    /// Like [`commit`](Self::commit), but only if the log ends where `expect` says. Otherwise the
    /// error's kind is `WrongOffset` or `Truncated`. The ack level is at least the cluster's
    /// default.
    pub async fn commit_if(self, expect: Expect) -> Result<Ack, Error> {
        self.queue(Some(expect)).await?.await
    }

    /// Like [`commit_if`](Self::commit_if), without waiting. The producer must have
    /// `stop_at_failure`: after a failed batch, another writer's records could meet this condition.
    pub async fn send_if(self, expect: Expect) -> Result<Pending, Error> {
        if !self.producer.engine.lock().session.stops_at_failure() {
            let rule = "the producer must stop at the first failure";
            let fix = "set stop_at_failure, or wait for each batch with commit_if";
            return Err(Error::Setting("send_if", rule, fix));
        }
        self.queue(Some(expect)).await
    }

    async fn queue(self, expect: Option<Expect>) -> Result<Pending, Error> {
        let Transaction {
            producer,
            shard,
            records,
        } = self;
        if records.iter().any(|it| it.shard.unwrap_or(shard) != shard) {
            let rule = "one of its records names another shard";
            let fix = "use one transaction for each shard";
            return Err(Error::Setting("transaction", rule, fix));
        }
        let bytes = records.iter().map(NewRecord::encoded_len).sum();
        let limits = {
            let session = &producer.engine.lock().session;
            session.check_batch(shard, records.len(), bytes)?;
            session.limits()
        };
        let in_shard = |record| RecordRef::from(record).shard(shard.0);
        let bulk = Bulk::of(limits, records.iter().map(in_shard))?;
        drop(records);
        producer.send_batch(shard, bulk, expect).await
    }
}
