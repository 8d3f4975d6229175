//! The application's handle of a reader, on tokio. `engine.rs` runs its session.

use super::addresses::{Addresses, seeds};
use super::cursors::{Held, checked_name};
use super::engine::{Engine, Machine};
use super::error::Error;
use super::setup::pop_message;
use super::{Message, ReaderConfig, ReaderStream};
use crate::{Ends, Next, Reading, RecordBatch, Start};
use millrace_wire::body::MetadataOk;
use millrace_wire::types::{Epoch, Offset};
use std::fmt;
use std::sync::Arc;
use tokio::sync::Semaphore;

impl Machine for Reading {
    fn is_idle(&self) -> bool {
        true
    }
}

/// Reads one shard, forward only, on tokio.
#[doc(alias("Consumer", "Subscriber"))]
pub struct Reader {
    engine: Arc<Engine<Reading>>,
    /// The rest of the batch that `next_record` has begun.
    unread: Option<RecordBatch>,
    cursor: Option<Held>,
    /// The offset after the last record that the application got, and that record's epoch.
    returned: Option<(Offset, Epoch)>,
}

impl Reader {
    /// Connects to a cluster through any of the [`Addresses`], such as `"a:7200,b:7200"`.
    pub async fn connect<A>(
        addresses: impl Addresses<A>,
        config: &ReaderConfig,
    ) -> Result<Reader, Error> {
        let seeds = seeds(addresses)?;
        let names = seeds.join(", ");
        let name = config.cursor.as_deref().map(checked_name).transpose()?;
        let session = config.session(seeds.clone())?;
        let engine =
            Engine::start(session, &names, config.connect_timeout, &config.credentials).await?;
        let mut reader = Reader {
            engine,
            unread: None,
            cursor: None,
            returned: None,
        };
        if let Some(name) = name {
            let origin = config.options.origin.unwrap_or(reader.cluster().origin);
            let (held, cursor) = Held::open(seeds, config, name, origin).await?;
            if !held.is_at_time {
                let session = &mut reader.engine.lock().session;
                session.resume(cursor.offset, cursor.epoch);
            }
            (reader.cursor, reader.returned) = (Some(held), Some((cursor.offset, cursor.epoch)));
        }
        Ok(reader)
    }

    /// The cluster's metadata.
    pub fn cluster(&self) -> MetadataOk {
        self.engine.cluster()
    }

    /// The next batch. At the end of the log, a reader with `follow` set waits. Any other reader
    /// returns `None`, and a later call continues from there. Cancelling a call loses no batch. Do
    /// not mix with `next_record`, which buffers the rest of its batch.
    pub async fn next_batch(&mut self) -> Result<Option<RecordBatch>, Error> {
        let batch = self.fetch().await?;
        let end = batch.as_ref().map(|batch| (batch.end, batch.epoch));
        self.returned = end.or(self.returned);
        Ok(batch)
    }

    async fn fetch(&mut self) -> Result<Option<RecordBatch>, Error> {
        let engine = &self.engine;
        {
            let mut core = engine.lock();
            core.session.want(engine.clock.now());
            engine.act_quietly(&mut core);
        }
        let next = engine.until(|core| {
            let next = core.session.take(engine.clock.now());
            if next.is_some() {
                engine.act_quietly(core);
            }
            next
        });
        match next.await {
            Next::Batch(batch) => Ok(Some(batch)),
            Next::End => Ok(None),
            Next::Failed(failure) => Err(failure.into()),
        }
    }

    /// The next record. At the end of the log, waits if `follow` is set, and else returns `None`.
    #[doc(alias("next", "recv"))]
    pub async fn next_record(&mut self) -> Result<Option<Message>, Error> {
        loop {
            if let Some(message) = self.next_unread() {
                return Ok(Some(message));
            }
            // Frees the last answer's buffer for the next one.
            self.unread = None;
            match self.fetch().await? {
                Some(batch) => self.unread = Some(batch),
                None => return Ok(None),
            }
        }
    }

    /// The next record, if its batch is begun.
    #[inline]
    pub(super) fn next_unread(&mut self) -> Option<Message> {
        let message = pop_message(self.unread.as_mut()?)?;
        self.returned = Some((Offset(message.offset.0 + 1), message.epoch));
        Some(message)
    }

    /// Moves the reader's [cursor](ReaderConfig::cursor) past the records returned so far. It is
    /// durable when this returns. If a newer reader holds the cursor, the error's kind is
    /// `CursorTaken`.
    pub async fn commit(&self) -> Result<(), Error> {
        let (offset, epoch) = self.returned.unwrap_or_default();
        self.commit_at(offset, epoch).await
    }

    /// Like [`commit`](Self::commit), but only up to `offset`. `epoch` is that of the record before
    /// it. A cursor never moves backwards by a commit.
    pub async fn commit_at(&self, offset: Offset, epoch: Epoch) -> Result<(), Error> {
        let Some(cursor) = &self.cursor else {
            let fix = "name one with ReaderConfig::cursor";
            return Err(Error::Setting("commit", "the reader has no cursor", fix));
        };
        if self.returned.is_none_or(|(end, _)| offset > end) {
            let rule = "the reader has not returned the records before this offset";
            return Err(Error::Setting("commit", rule, "read them first"));
        }
        cursor.commit(offset, epoch).await
    }

    /// The offset after the last record returned, and that record's epoch. Before the first record
    /// it is the position of the reader's cursor, or none.
    pub fn position(&self) -> Option<(Offset, Epoch)> {
        self.returned
    }

    /// From now on, waits for new records at the end of the log.
    pub fn follow(&mut self) {
        self.engine.lock().session.follow();
    }

    /// The remaining records as a `Stream`.
    pub fn into_stream(mut self) -> ReaderStream {
        ReaderStream::new(self.unread.take(), self)
    }

    /// Where the log ended when the reader last reached its end. None before that, or if the node
    /// does not report it.
    pub fn ends(&self) -> Option<Ends> {
        self.engine.lock().session.ends()
    }

    /// Whether this following reader waits at a node that gets no new records, such as a follower
    /// without a leader. Silence then does not mean that the log is idle. A reader that is not tied
    /// to its node goes on at the leader, once it can reach one.
    pub fn is_cut_off(&self) -> bool {
        self.engine.lock().session.is_cut_off()
    }

    /// Continues from another position. Call it after `Truncated` and `OutOfRange`.
    pub fn seek(&mut self, start: Start) {
        self.unread = None;
        self.engine.lock().session.seek(start);
    }
}

/// For the gateway, which runs many readers in bounded memory, and uses each again.
impl Reader {
    /// From now on, receives records only with a permit of `turns`. It keeps the permit until those
    /// records' batches are dropped, so drop each batch before asking for the next.
    #[doc(hidden)]
    pub fn take_turns(&mut self, turns: Arc<Semaphore>) {
        self.engine.turns.get_or_init(|| turns);
        self.engine.lock().session.spare();
    }

    /// The offset after the last record fetched, or where the log had no more.
    #[doc(hidden)]
    pub fn asks_for(&self) -> Option<Offset> {
        self.engine.lock().session.position()
    }

    /// Drops what it has fetched, and goes on after a record that it has returned.
    #[doc(hidden)]
    pub fn resume(&mut self, offset: Offset, epoch: Epoch) {
        let session = &mut self.engine.lock().session;
        session.rest();
        session.resume(offset, epoch);
    }

    /// Ends the read, but keeps the connections.
    #[doc(hidden)]
    pub fn rest(&mut self) {
        self.engine.lock().session.rest();
    }

    /// Begins another read after `rest`. Only the position and the options of `config` count.
    #[doc(hidden)]
    pub fn restart(&mut self, config: &ReaderConfig) {
        let (options, epoch) = (config.options.clone(), config.last_epoch);
        self.engine
            .call(|session, now| session.restart(now, options, epoch));
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader")
            .field("addresses", &self.engine.seeds)
            .finish_non_exhaustive()
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.engine.close();
    }
}
