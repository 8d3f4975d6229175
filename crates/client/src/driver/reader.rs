//! The application's handle of a reader, on tokio. `engine.rs` runs its session.

use super::addresses::{Addresses, seeds};
use super::cursors::{Cursors, Named, checked_name};
use super::engine::{Engine, Machine};
use super::error::Error;
use super::many::{Many, needs_one_shard, no_cursor};
use super::setup::{pop_message, random_id};
use super::{Message, ReaderConfig, ReaderStream};
use crate::{Ends, Failure, Next, Reading, ReadingAll, RecordBatch, Scope, Start};
use millrace_wire::body::MetadataOk;
use millrace_wire::types::{Epoch, Offset, ShardId};
use std::fmt;
use std::sync::Arc;
use tokio::sync::Semaphore;

impl Machine for Reading {
    fn is_idle(&self) -> bool {
        true
    }
}

/// The session of a reader of one shard, and its cursor with the holder's id.
struct One {
    engine: Arc<Engine<Reading>>,
    shard: ShardId,
    cursor: Option<(Named, u64)>,
}

enum Source {
    One(One),
    Many(Box<Many>),
}

/// Reads one shard or [all shards](ReaderConfig::all) of a stream, forward only, on tokio.
#[doc(alias("Consumer", "Subscriber"))]
pub struct Reader {
    source: Source,
    /// The rest of the batch that `next_record` has begun.
    unread: Option<RecordBatch>,
    /// The offset after the last record that the application got, and that record's epoch. With
    /// several shards, it covers only the last batch.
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
        config.check()?;
        let (timeout, credentials) = (config.connect_timeout, &config.credentials);
        let scope = config.stream.find(&seeds, timeout, credentials).await?;
        let source = if config.is_all {
            let session =
                ReadingAll::new(seeds.clone(), config.options.clone(), config.is_confirmed);
            let engine = Engine::start(session.within(scope.clone()), &names, timeout, credentials);
            Source::Many(Box::new(Many::new(engine.await?)))
        } else {
            let session = config.session(seeds.clone()).within(scope.clone());
            let engine = Engine::start(session, &names, timeout, credentials).await?;
            Source::One(One {
                engine,
                shard: config.options.shard,
                cursor: None,
            })
        };
        let mut reader = Reader {
            source,
            unread: None,
            returned: None,
        };
        let (cluster, shard) = (reader.cluster(), config.options.shard.0);
        let shards = cluster.leaders.len();
        if scope != Scope::Default && usize::from(shard) >= shards {
            return Err(Failure::NoSuchShard { shard, shards }.into());
        }
        let mut cursor = None;
        if let Some(name) = name {
            let origin = config.options.origin.or(Some(cluster.origin));
            let cursors = Cursors::start(seeds, config, origin, scope).await?;
            cursor = Some(Named { cursors, name });
        }
        match (&mut reader.source, cursor) {
            (Source::Many(many), cursor) => many.begin(config, cursor).await?,
            (Source::One(one), Some(cursor)) => {
                reader.returned = Some(one.open(config, cursor).await?)
            }
            (Source::One(_), None) => {}
        }
        Ok(reader)
    }

    /// The cluster's metadata. Its shards are those of the reader's stream.
    pub fn cluster(&self) -> MetadataOk {
        match &self.source {
            Source::One(one) => one.engine.cluster(),
            Source::Many(many) => many.engine.cluster(),
        }
    }

    /// The shards that it reads now. Those of a group's worker change as workers come and go.
    pub fn shards(&self) -> Vec<ShardId> {
        match &self.source {
            Source::One(one) => vec![one.shard],
            Source::Many(many) => many.shards(),
        }
    }

    /// Ends the reader without a commit. A group's worker first hands its shards back, for at most
    /// 2 s. Dropping a reader does so in the background, which ends with the runtime.
    pub async fn close(self) {
        self.leave().await;
    }

    /// As `close`, for a caller that drops the reader next.
    #[doc(hidden)]
    pub async fn leave(&self) {
        if let Source::Many(many) = &self.source {
            many.leave().await;
        }
    }

    fn one(&self) -> Option<&Arc<Engine<Reading>>> {
        match &self.source {
            Source::One(one) => Some(&one.engine),
            Source::Many(_) => None,
        }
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
        let engine = match &mut self.source {
            Source::One(one) => &one.engine,
            Source::Many(many) => {
                many.note(self.returned.take());
                return many.fetch().await;
            }
        };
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
    /// `CursorTaken`. A group's worker has then lost one shard, and goes on with its others.
    pub async fn commit(&self) -> Result<(), Error> {
        if let Source::Many(many) = &self.source {
            many.note(self.returned);
            return many.commit().await;
        }
        let (offset, epoch) = self.returned.unwrap_or_default();
        self.commit_at(offset, epoch).await
    }

    /// Like [`commit`](Self::commit), but only up to `offset`. `epoch` is that of the record before
    /// it. A cursor never moves backwards by a commit. It needs a reader of one shard.
    pub async fn commit_at(&self, offset: Offset, epoch: Epoch) -> Result<(), Error> {
        let Source::One(one) = &self.source else {
            return Err(needs_one_shard("commit_at"));
        };
        let (cursor, holder) = one.cursor.as_ref().ok_or_else(no_cursor)?;
        if self.returned.is_none_or(|(end, _)| offset > end) {
            let rule = "the reader has not returned the records before this offset";
            return Err(Error::Setting("commit", rule, "read them first"));
        }
        cursor.commit(one.shard, *holder, offset, epoch).await
    }

    /// The offset after the last record returned, and that record's epoch. Before the first record
    /// it is the position of the reader's cursor, or none. A reader of all shards has none.
    pub fn position(&self) -> Option<(Offset, Epoch)> {
        self.one().and(self.returned)
    }

    /// Says that the application has got the last batch only up to `offset`, or nothing of it.
    #[doc(hidden)]
    pub fn set_returned(&mut self, position: Option<(Offset, Epoch)>) {
        self.returned = position;
    }

    /// From now on, waits for new records at the end of the log.
    pub fn follow(&mut self) {
        match &self.source {
            Source::One(one) => one.engine.lock().session.follow(),
            Source::Many(many) => many.engine.call(ReadingAll::follow),
        }
    }

    /// The remaining records as a `Stream`.
    pub fn into_stream(mut self) -> ReaderStream {
        ReaderStream::new(self.unread.take(), self)
    }

    /// Where the log ended when the reader last reached its end. None before that, or if the node
    /// does not report it.
    pub fn ends(&self) -> Option<Ends> {
        self.one()?.lock().session.ends()
    }

    /// Whether this following reader waits at a node that gets no new records, such as a follower
    /// without a leader. Silence then does not mean that the log is idle. A reader that is not tied
    /// to its node goes on at the leader, once it can reach one.
    pub fn is_cut_off(&self) -> bool {
        match &self.source {
            Source::One(one) => one.engine.lock().session.is_cut_off(),
            Source::Many(many) => many.engine.lock().session.is_cut_off(),
        }
    }

    /// Continues from another position. Call it after `Truncated` and `OutOfRange`. A reader of all
    /// shards stays where it is, and its next read fails with `InvalidInput`.
    pub fn seek(&mut self, start: Start) {
        match &mut self.source {
            Source::One(one) => {
                self.unread = None;
                one.engine.lock().session.seek(start);
            }
            Source::Many(many) => many.has_sought = true,
        }
    }
}

/// For the gateway, which runs many readers in bounded memory, and uses each again.
impl Reader {
    fn single(&self) -> &Arc<Engine<Reading>> {
        self.one()
            .expect("these calls are for a reader of one shard")
    }

    /// From now on, receives records only with a permit of `turns`. It keeps the permit until those
    /// records' batches are dropped, so drop each batch before asking for the next.
    #[doc(hidden)]
    pub fn take_turns(&mut self, turns: Arc<Semaphore>) {
        self.single().turns.get_or_init(|| turns);
        self.single().lock().session.spare();
    }

    /// The offset after the last record fetched, or where the log had no more.
    #[doc(hidden)]
    pub fn asks_for(&self) -> Option<Offset> {
        self.one()?.lock().session.position()
    }

    /// Drops what it has fetched, and goes on after a record that it has returned.
    #[doc(hidden)]
    pub fn resume(&mut self, offset: Offset, epoch: Epoch) {
        let session = &mut self.single().lock().session;
        session.rest();
        session.resume(offset, epoch);
    }

    /// Ends the read, but keeps the connections.
    #[doc(hidden)]
    pub fn rest(&mut self) {
        self.single().lock().session.rest();
    }

    /// Begins another read after `rest`. Only the position and the options of `config` count.
    #[doc(hidden)]
    pub fn restart(&mut self, config: &ReaderConfig) {
        let (options, epoch) = (config.options.clone(), config.last_epoch);
        self.single()
            .call(|session, now| session.restart(now, options, epoch));
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seeds = match &self.source {
            Source::One(one) => &one.engine.seeds,
            Source::Many(many) => &many.engine.seeds,
        };
        f.debug_struct("Reader")
            .field("addresses", seeds)
            .finish_non_exhaustive()
    }
}

impl One {
    /// Takes the cursor over, and returns its position.
    async fn open(
        &mut self,
        config: &ReaderConfig,
        named: Named,
    ) -> Result<(Offset, Epoch), Error> {
        let holder = random_id();
        let opened = named.open(self.shard, holder, config, Into::into).await?;
        if let Start::Offset(offset) = opened.start {
            self.engine
                .lock()
                .session
                .resume(offset, opened.cursor.epoch);
        }
        self.cursor = Some((named, holder));
        Ok((opened.cursor.offset, opened.cursor.epoch))
    }
}

impl Drop for One {
    fn drop(&mut self) {
        self.engine.close();
    }
}
