//! The client for programs without an async runtime.
//!
//! Each [`Producer`] and [`Reader`] has one background thread for its sockets and timers. Calls run
//! on the caller's thread and sleep only if they must wait for the network. They also work inside a
//! tokio runtime, where they block the current worker. Settings, records and errors are the same as
//! for the tokio client.
//!
//! The thread runs the tokio driver, so both interfaces behave the same.

mod asking;
mod background;
mod streams;

#[doc(hidden)]
pub use asking::Client;
pub use streams::Streams;

use super::addresses::{Addresses, seeds};
use super::error::Error;
use super::handle::{Call, Stopper};
use super::tokio as driver;
use super::{
    Ack, Cursor, CursorSetting, CursorsConfig, Expect, Message, ProducerConfig, ReaderConfig,
};
use crate::{
    Begin, Bookmark, Bulk, Ends, Failure, NewRecord, RecordBatch, RecordRef, Records, Start,
};
use background::{Background, wait, wait_until};
use millrace_wire::body::MetadataOk;
use millrace_wire::types::{Epoch, Offset, ShardId};
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The future outcome of one record. Dropping it does not cancel the append, and a failure then
/// goes to [`ProducerConfig::on_failure`].
#[derive(Debug)]
pub struct Pending(Mutex<Option<driver::Pending>>);

impl Pending {
    fn new(pending: driver::Pending) -> Pending {
        Pending(Mutex::new(Some(pending)))
    }

    /// Waits for the outcome, at most for the producer's timeout. If [`Pending::poll`] has already
    /// returned the outcome, this call reports it as unknown.
    pub fn wait(self) -> Result<Ack, Error> {
        let pending = self.0.into_inner().unwrap_or_else(PoisonError::into_inner);
        let mut pending = pending.ok_or(Failure::Unknown)?;
        pending.take().unwrap_or_else(|| wait(pending))
    }

    /// Returns the outcome if it has arrived, and only once.
    pub fn poll(&self) -> Option<Result<Ack, Error>> {
        let mut pending = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let outcome = pending.as_mut()?.take()?;
        *pending = None;
        Some(outcome)
    }
}

/// The future outcome of many records. [`super::tokio::PendingBulk`] says what its errors mean.
#[derive(Debug)]
pub struct PendingBulk(driver::PendingBulk);

impl PendingBulk {
    /// Waits for all outcomes. Returns the ack of each record, in the order of sending.
    pub fn wait(self) -> Result<Vec<Ack>, Error> {
        wait(self.0)
    }

    /// See [`super::tokio::PendingBulk::into_parts`].
    pub fn into_parts(self) -> impl ExactSizeIterator<Item = (usize, Pending)> {
        let parts = self.0.into_parts();
        parts.map(|(records, first)| (records, Pending::new(first)))
    }
}

/// Appends records.
///
/// The records of a shard reach the log in the order of `send`, each once.
///
/// Clones are cheap, and share connections, batches and limits. Dropping the last clone waits until
/// every record has its outcome. End with [`finish`](Producer::finish) to learn whether one of them
/// failed.
#[derive(Clone)]
#[doc(alias("Client", "Publisher"))]
pub struct Producer {
    inner: driver::Producer,
    _closer: Arc<Closer>,
}

/// Flushes when a producer's last clone is dropped, and then ends the background thread.
struct Closer {
    producer: driver::Producer,
    _background: Background,
}

impl Producer {
    /// Connects to a cluster through any of the [`Addresses`], such as `"a:7200,b:7200"`.
    pub fn connect<A>(
        addresses: impl Addresses<A>,
        config: &ProducerConfig,
    ) -> Result<Producer, Error> {
        let seeds = seeds(addresses)?;
        let (inner, _background) =
            Background::start(&seeds, driver::Producer::connect(&seeds, config))?;
        let producer = inner.clone();
        let _closer = Arc::new(Closer {
            producer,
            _background,
        });
        Ok(Producer { inner, _closer })
    }

    /// The cluster's metadata.
    pub fn cluster(&self) -> MetadataOk {
        self.inner.cluster()
    }

    /// Adds a record to its batch. Waits while the producer's buffer (`max_held_bytes`) is full. An
    /// error means that the record was not sent.
    pub fn send(&self, record: NewRecord) -> Result<Pending, Error> {
        self.send_ref(&record)
    }

    /// Like [`send`](Producer::send), for a record that borrows its bytes.
    pub fn send_ref<'a>(&self, record: impl Into<RecordRef<'a>>) -> Result<Pending, Error> {
        let record = record.into();
        match self.inner.send_at_once(&record) {
            Some(pending) => Ok(Pending::new(pending)),
            None => wait(self.inner.send_ref(record)).map(Pending::new),
        }
    }

    /// Sends many records in one call, which is the fastest way. It takes references to text, bytes
    /// or [`NewRecord`]s, or [`RecordRef`]s. They get the same shards and order as with `send`, and
    /// they are no transaction. An error means that none of them was sent.
    pub fn send_many<'a>(
        &self,
        records: impl IntoIterator<Item: Into<RecordRef<'a>>>,
    ) -> Result<PendingBulk, Error> {
        wait(self.inner.send_many(records)).map(PendingBulk)
    }

    /// An empty [`Bulk`], for records that are made one after another.
    pub fn bulk(&self) -> Bulk {
        self.inner.bulk()
    }

    /// Like [`send_many`](Producer::send_many), for the records of a bulk. It empties the bulk,
    /// unless it fails. It waits while the producer's buffer is full, and then takes all records.
    pub fn send_bulk(&self, bulk: &mut Bulk) -> Result<PendingBulk, Error> {
        wait(self.inner.send_bulk(bulk)).map(PendingBulk)
    }

    /// Changes the labels of the earlier record that has the same key and time as `labels`. An
    /// empty label value removes that label. Waits and fails like [`Producer::send`].
    pub fn update(&self, labels: NewRecord) -> Result<Pending, Error> {
        wait(self.inner.update(labels)).map(Pending::new)
    }

    /// Deletes a key from a compacted stream. Waits and fails like [`Producer::send`].
    pub fn delete(&self, key: impl Into<Vec<u8>>) -> Result<Pending, Error> {
        wait(self.inner.delete(key)).map(Pending::new)
    }

    /// Starts a transaction on a shard.
    pub fn transaction(&self, shard: u16) -> Transaction<'_> {
        Transaction(self.inner.transaction(shard))
    }

    /// Sends all open batches now, and waits until every record sent so far has an outcome. The
    /// producer's timeout limits the wait.
    ///
    /// It fails if a record of any clone has failed since the last `flush`, unless its [`Pending`]
    /// has returned that failure. The producer stays usable.
    pub fn flush(&self) -> Result<(), Error> {
        wait(self.inner.flush())
    }

    /// Sends all open batches now, and waits at most `most`. Returns whether every record has its
    /// outcome; a later [`flush`](Producer::flush) returns the failures. The others stay queued.
    pub fn flush_within(&self, most: Duration) -> bool {
        let outcomes = self.inner.wait_for_outcomes();
        wait_until(outcomes, Instant::now().checked_add(most)).is_some()
    }

    /// How many records have no outcome yet. A transaction counts as one.
    pub fn held_records(&self) -> usize {
        self.inner.held_records()
    }

    /// Like [`flush`](Producer::flush), and closes the connections if this is the last clone.
    pub fn close(self) -> Result<(), Error> {
        self.flush()
    }

    /// Like [`close`](Producer::close), but returns the first failure since `connect`.
    ///
    /// `Ok` means that every record sent so far, by any clone, is acknowledged. It makes no
    /// difference whether a record's [`Pending`] was waited for or dropped. An error that `send`
    /// itself returned is not repeated.
    pub fn finish(self) -> Result<(), Error> {
        wait(self.inner.finish())
    }

    /// Like [`finish`](Producer::finish), but waits at most `most`. Then all records without an
    /// outcome time out, also those of other clones.
    pub fn finish_within(self, most: Duration) -> Result<(), Error> {
        if !self.flush_within(most) {
            self.inner.time_out();
        }
        self.inner.first_failure()
    }
}

impl fmt::Debug for Producer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

impl Drop for Closer {
    fn drop(&mut self) {
        wait(self.producer.wait_for_outcomes());
    }
}

/// Records that are appended to one shard as one batch: all or none, once, at consecutive offsets.
/// Nothing is sent before `commit` or `send`, so dropping a transaction aborts it.
#[must_use = "a transaction sends nothing until `commit` or `send`"]
#[derive(Debug)]
pub struct Transaction<'a>(driver::Transaction<'a>);

impl Transaction<'_> {
    /// Adds a record. The limits of a batch are checked when the transaction is sent.
    pub fn push(&mut self, record: NewRecord) {
        self.0.push(record);
    }

    /// Sends the records and waits for their outcome. The ack is that of the first record.
    pub fn commit(self) -> Result<Ack, Error> {
        wait(self.0.commit())
    }

    /// Queues the records without waiting for their outcome. Waits only while the producer's buffer
    /// is full. An error means that nothing was sent: for example, the transaction is empty or does
    /// not fit one batch.
    pub fn send(self) -> Result<Pending, Error> {
        wait(self.0.send()).map(Pending::new)
    }

    /// Like [`commit`](Self::commit), but only if the log ends where `expect` says. Otherwise the
    /// error's kind is `WrongOffset` or `Truncated`. The ack level is at least the cluster's
    /// default.
    pub fn commit_if(self, expect: Expect) -> Result<Ack, Error> {
        wait(self.0.commit_if(expect))
    }

    /// Like [`commit_if`](Self::commit_if), without waiting. The producer must have
    /// `stop_at_failure`: after a failed batch, another writer's records could meet this condition.
    pub fn send_if(self, expect: Expect) -> Result<Pending, Error> {
        wait(self.0.send_if(expect)).map(Pending::new)
    }
}

/// Reads one shard or [all shards](ReaderConfig::all) of a stream.
///
/// Call [`receive`](Self::receive) and [`done`](Self::done) in a loop, and end with
/// [`finish`](Self::finish). Dropping a reader tries the same as `finish`, for at most 2 s.
#[doc(alias("Consumer", "Subscriber"))]
pub struct Reader {
    inner: driver::Reader,
    _background: Background,
}

impl Reader {
    /// Connects to a cluster through any of the [`Addresses`], such as `"a:7200,b:7200"`.
    pub fn connect<A>(
        addresses: impl Addresses<A>,
        config: &ReaderConfig,
    ) -> Result<Reader, Error> {
        let seeds = seeds(addresses)?;
        let (inner, _background) =
            Background::start(&seeds, driver::Reader::connect(&seeds, config))?;
        Ok(Reader { inner, _background })
    }

    /// The cluster's metadata.
    pub fn cluster(&self) -> MetadataOk {
        self.inner.cluster()
    }

    /// The shards that it reads now. Those of a group's worker change as workers come and go.
    pub fn shards(&self) -> Vec<ShardId> {
        self.inner.shards()
    }

    /// The records that have arrived. See [`super::tokio::Reader::receive`].
    pub fn receive(&mut self) -> Result<Option<Records>, Error> {
        wait(self.inner.receive())
    }

    /// As `receive`, but returns an empty list if no record arrives within `most`.
    pub fn receive_within(&mut self, most: Duration) -> Result<Option<Records>, Error> {
        let received = wait_until(self.inner.receive(), Instant::now().checked_add(most));
        received.unwrap_or_else(|| Ok(Some(Records::default())))
    }

    /// As `receive_within`, for a caller that only wakes up and goes on. An outage is an error.
    #[doc(hidden)]
    pub fn poll_list(&mut self, most: Duration) -> Result<Option<Records>, Error> {
        let call = Call {
            is_receive: false,
            goes_on: true,
        };
        let received = wait_until(
            self.inner.handle.receive(call),
            Instant::now().checked_add(most),
        );
        received.unwrap_or_else(|| Ok(Some(Records::default())))
    }

    /// Says that all returned records are handled. See [`super::tokio::Reader::done`].
    pub fn done(&self) -> Result<(), Error> {
        self.inner.done()
    }

    /// As [`done`](Self::done), for one shard's records up to and including the one at `offset`.
    pub fn done_through(&self, shard: ShardId, offset: Offset) -> Result<(), Error> {
        self.inner.done_through(shard, offset)
    }

    /// Says that this one record is handled. See [`super::tokio::Reader::handled`].
    pub fn handled(&self, shard: ShardId, offset: Offset) -> Result<(), Error> {
        self.inner.handled(shard, offset)
    }

    /// Rewinds one shard, and lets it wait. See [`super::tokio::Reader::pause`].
    pub fn pause(&mut self, shard: ShardId, time: Duration) -> Result<(), Error> {
        self.inner.pause(shard, time)
    }

    /// Gives back all returned records that are not done, handled or committed. They come again.
    pub fn rewind(&mut self) {
        self.inner.rewind();
    }

    /// Goes on elsewhere in one of its [`shards`](Self::shards). A cursor never moves backwards.
    pub fn seek_shard(&mut self, shard: ShardId, begin: Begin) -> Result<(), Error> {
        self.inner.seek_shard(shard, begin)
    }

    /// Where its shards go on after the returned records. Pass it to [`Begin::At`].
    pub fn bookmark(&self) -> Bookmark {
        self.inner.bookmark()
    }

    /// Lets another thread end `receive`.
    pub fn stopper(&self) -> Stopper {
        self.inner.stopper()
    }

    /// Commits what is done, and hands a worker's shards back. `Ok` means that the commits are
    /// durable.
    pub fn finish(self) -> Result<(), Error> {
        wait(self.inner.handle.close(true))
    }

    /// The next batch. At the end of the log, a reader with `follow` set waits. Any other reader
    /// returns `None`, and a later call continues from there.
    pub fn next_batch(&mut self) -> Result<Option<RecordBatch>, Error> {
        wait(self.inner.next_batch())
    }

    /// As `next_batch`, but also returns none if no batch arrives within `most`.
    pub fn next_batch_within(&mut self, most: Duration) -> Result<Option<RecordBatch>, Error> {
        wait_until(self.inner.next_batch(), Instant::now().checked_add(most)).unwrap_or(Ok(None))
    }

    /// The next record. At the end of the log, waits if `follow` is set, and else returns `None`.
    #[doc(alias("next", "recv"))]
    #[inline]
    pub fn next_record(&mut self) -> Result<Option<Message>, Error> {
        if let Some(message) = self.inner.try_record_quickly() {
            return Ok(Some(message));
        }
        match self.inner.try_record() {
            Some(message) => Ok(Some(message)),
            None => wait(self.inner.next_record()),
        }
    }

    /// Moves the reader's [cursor](ReaderConfig::cursor) past the records returned so far. It is
    /// durable when this returns. If a newer reader holds the cursor, the error's kind is
    /// `CursorTaken`.
    pub fn commit(&self) -> Result<(), Error> {
        wait(self.inner.commit())
    }

    /// Like [`commit`](Self::commit), but only up to `offset`. `epoch` is that of the record before
    /// it. A cursor never moves backwards by a commit.
    pub fn commit_at(&self, offset: Offset, epoch: Epoch) -> Result<(), Error> {
        wait(self.inner.commit_at(offset, epoch))
    }

    /// The offset after the last record returned, and that record's epoch. Before the first record
    /// it is the position of the reader's cursor, or none.
    pub fn position(&self) -> Option<(Offset, Epoch)> {
        self.inner.position()
    }

    /// From now on, waits for new records at the end of the log.
    pub fn follow(&mut self) {
        self.inner.follow();
    }

    /// Where the log ended when the reader last reached its end. None before that, or if the node
    /// does not report it.
    pub fn ends(&self) -> Option<Ends> {
        self.inner.ends()
    }

    /// See [`super::tokio::Reader::is_cut_off`].
    pub fn is_cut_off(&self) -> bool {
        self.inner.is_cut_off()
    }

    /// Continues from another position. Call it after `Truncated` and `OutOfRange`.
    pub fn seek(&mut self, start: Start) {
        self.inner.seek(start);
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let _ = wait(self.inner.handle.close(false));
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

/// Lists, sets and deletes cursors. A reader needs none of this: see [`ReaderConfig::cursor`].
pub struct Cursors {
    inner: super::Cursors,
    _background: Background,
}

impl Cursors {
    /// Connects to a cluster through any of the [`Addresses`], such as `"a:7200,b:7200"`.
    pub fn connect<A>(
        addresses: impl Addresses<A>,
        config: &CursorsConfig,
    ) -> Result<Cursors, Error> {
        let seeds = seeds(addresses)?;
        let (inner, _background) =
            Background::start(&seeds, super::Cursors::connect(&seeds, config))?;
        Ok(Cursors { inner, _background })
    }

    /// The cluster's metadata.
    pub fn cluster(&self) -> MetadataOk {
        self.inner.cluster()
    }

    /// The cursors of a shard, by name.
    pub fn list(&self, shard: u16) -> Result<Vec<Cursor>, Error> {
        wait(self.inner.list(shard))
    }

    /// One cursor. If there is none of this name, the error's kind is `NotFound`.
    pub fn get(&self, shard: u16, name: &str) -> Result<Cursor, Error> {
        wait(self.inner.get(shard, name))
    }

    /// Creates or moves a cursor, also backwards. Its reader's next commit fails.
    pub fn set(&self, shard: u16, name: &str, to: CursorSetting) -> Result<Cursor, Error> {
        wait(self.inner.set(shard, name, to))
    }

    /// Deletes a cursor. If there is none of this name, the error's kind is `NotFound`.
    pub fn delete(&self, shard: u16, name: &str) -> Result<(), Error> {
        wait(self.inner.delete(shard, name))
    }

    /// See [`super::Cursors::workers`].
    #[doc(hidden)]
    pub fn workers(&self, shard: u16, name: &str) -> Result<u16, Error> {
        wait(self.inner.workers(shard, name))
    }

    /// See [`super::Cursors::confirmed_offsets`].
    pub fn confirmed_offsets(&self, shard: u16) -> Result<std::ops::Range<u64>, Error> {
        wait(self.inner.confirmed_offsets(shard))
    }

    /// The log start and the high watermark of a shard. See [`super::Cursors::offsets`].
    pub fn offsets(&self, shard: u16) -> Result<std::ops::Range<u64>, Error> {
        wait(self.inner.offsets(shard))
    }
}

impl fmt::Debug for Cursors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}
