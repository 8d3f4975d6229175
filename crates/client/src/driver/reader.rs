//! The application's handle of a reader, on tokio. `handle.rs` waits for its session.

use super::addresses::Addresses;
use super::error::Error;
use super::handle::{Call, Handle, Stopper};
use super::setup::message_of;
use super::{Message, ReaderConfig, ReaderStream};
use crate::consuming::Consuming;
use crate::{Begin, Bookmark, Ends, RecordBatch, Records, Start};
use millrace_wire::body::MetadataOk;
use millrace_wire::types::{Epoch, Offset, ShardId};
use std::fmt;
use std::time::Duration;

/// Reads one shard or [all shards](ReaderConfig::all) of a stream, on tokio.
///
/// Call [`receive`](Self::receive) and [`done`](Self::done) in a loop, and end with
/// [`finish`](Self::finish). Cancelling a read loses no record.
#[doc(alias("Consumer", "Subscriber"))]
pub struct Reader {
    pub(super) handle: Handle,
    /// `seek` was called on a reader of all shards, which the next read reports.
    has_sought: bool,
}

impl Reader {
    /// Connects to a cluster through any of the [`Addresses`], such as `"a:7200,b:7200"`. One sound
    /// shard is enough; the others follow when they answer.
    pub async fn connect<A>(
        addresses: impl Addresses<A>,
        config: &ReaderConfig,
    ) -> Result<Reader, Error> {
        let handle = Handle::open(addresses, config, None).await?;
        handle.started().await?;
        Ok(Reader {
            handle,
            has_sought: false,
        })
    }

    /// The cluster's metadata. Its shards are those of the reader's stream.
    pub fn cluster(&self) -> MetadataOk {
        self.handle.cluster()
    }

    /// The shards that it reads now. Those of a group's worker change as workers come and go.
    pub fn shards(&self) -> Vec<ShardId> {
        self.handle.peek(Consuming::shards)
    }

    /// The records that have arrived, of any shards. It waits only for the first.
    ///
    /// It returns `None` once it is [stopped](Self::stopper), or without `follow` at the end. A
    /// following reader waits an outage out, and reports it as a [notice](ReaderConfig::on_notice).
    /// After an error of one shard, further calls go on with the others.
    pub async fn receive(&mut self) -> Result<Option<Records>, Error> {
        self.refuse_seek()?;
        self.handle
            .receive(Call {
                is_receive: true,
                goes_on: false,
            })
            .await
    }

    /// Says that all returned records are handled. It does not wait: a cursor or a group is
    /// committed in the background, at most every 100 ms. An error is that of an earlier commit.
    pub fn done(&self) -> Result<(), Error> {
        self.handle.done(None)
    }

    /// As [`done`](Self::done), for one shard's records up to and including the one at `offset`.
    pub fn done_through(&self, shard: ShardId, offset: Offset) -> Result<(), Error> {
        self.handle.done(Some((shard, offset)))
    }

    /// Says that this one record is handled, for handlers that run side by side. Commits stop at a
    /// shard's first unhandled record, and the shard waits once it is 10,000 records ahead of that.
    #[doc(alias("ack", "acknowledge"))]
    pub fn handled(&self, shard: ShardId, offset: Offset) -> Result<(), Error> {
        self.handle.handled(shard, offset)
    }

    /// As [`rewind`](Self::rewind) for one shard, which then returns nothing for `time`. The other
    /// shards go on. A later call replaces the time, and a shard's next worker does not wait.
    pub fn pause(&mut self, shard: ShardId, time: Duration) -> Result<(), Error> {
        self.handle.pause(shard, time)
    }

    /// Gives back all returned records that are not done, handled or committed. They come again.
    pub fn rewind(&mut self) {
        self.handle.call(Consuming::rewind);
    }

    /// Goes on elsewhere in one of its [`shards`](Self::shards). A cursor never moves backwards.
    pub fn seek_shard(&mut self, shard: ShardId, begin: Begin) -> Result<(), Error> {
        self.handle.seek_shard(shard, &begin)
    }

    /// Where its shards go on after the returned records. Pass it to [`Begin::At`].
    pub fn bookmark(&self) -> Bookmark {
        self.handle.peek(Consuming::bookmark)
    }

    /// Lets another task or thread end `receive`.
    pub fn stopper(&self) -> Stopper {
        self.handle.stopper()
    }

    /// Commits what is done, and hands a worker's shards back. `Ok` promises the same as from
    /// [`commit`](Reader::commit).
    pub async fn finish(self) -> Result<(), Error> {
        self.handle.close(true).await
    }

    /// As [`finish`](Self::finish), but tries for at most 2 s, and reports no failure. Dropping a
    /// reader does so in the background, which ends with the runtime.
    pub async fn close(self) {
        let _ = self.handle.close(false).await;
    }

    /// The next batch, or the rest of one that another call has begun. At the end of the log, a
    /// reader with `follow` set waits. Any other reader returns `None`, and a later call continues
    /// from there.
    pub async fn next_batch(&mut self) -> Result<Option<RecordBatch>, Error> {
        self.refuse_seek()?;
        self.handle.next_batch(false).await
    }

    /// The next record. At the end of the log, waits if `follow` is set, and else returns `None`.
    #[doc(alias("next", "recv"))]
    pub async fn next_record(&mut self) -> Result<Option<Message>, Error> {
        if let Some(message) = self.try_record_quickly() {
            return Ok(Some(message));
        }
        if let Some(message) = self.try_record() {
            return Ok(Some(message));
        }
        self.refuse_seek()?;
        self.handle
            .read(Call::default(), |it, now| it.give_record(now, message_of))
            .await
    }

    /// As `try_record`, but none at least once in each batch. It runs for nearly every record.
    #[inline(always)]
    #[expect(
        clippy::redundant_closure,
        reason = "the bare function is called, not inlined"
    )]
    pub(super) fn try_record_quickly(&self) -> Option<Message> {
        if self.has_sought {
            return None;
        }
        self.handle.try_record_quickly(
            #[inline(always)]
            |batch, offset, record| message_of(batch, offset, record),
        )
    }

    /// The next record, if it has arrived.
    #[inline(never)]
    pub(super) fn try_record(&self) -> Option<Message> {
        if self.has_sought {
            return None;
        }
        self.handle.try_record(message_of)
    }

    fn refuse_seek(&mut self) -> Result<(), Error> {
        if std::mem::take(&mut self.has_sought) {
            return Err(needs_one_shard("seek", "use seek_shard"));
        }
        Ok(())
    }

    /// Moves the reader's [cursor](ReaderConfig::cursor) past the records returned so far. It is
    /// durable when this returns, unless the log has no room: the leader then holds it in memory.
    ///
    /// If a newer reader holds the cursor, the error's kind is `CursorTaken`. A group's worker has
    /// then lost one shard, and goes on with its others.
    pub async fn commit(&self) -> Result<(), Error> {
        self.handle.commit(None).await
    }

    /// Like [`commit`](Self::commit), but only up to `offset`. `epoch` is that of the record before
    /// it. A cursor never moves backwards by a commit. It needs a reader of one shard.
    pub async fn commit_at(&self, offset: Offset, epoch: Epoch) -> Result<(), Error> {
        let shard = self.handle.peek(Consuming::only_shard);
        let shard = shard.ok_or(needs_one_shard("commit_at", "use done_through"))?;
        self.handle.commit(Some((shard, (offset, epoch)))).await
    }

    /// The offset after the last record returned, and that record's epoch. Before the first record
    /// it is the position of the reader's cursor, or none. A reader of all shards has none.
    pub fn position(&self) -> Option<(Offset, Epoch)> {
        self.handle.peek(|it| it.given(it.only_shard()?))
    }

    /// From now on, waits for new records at the end of the log.
    pub fn follow(&mut self) {
        self.handle.call(Consuming::follow);
    }

    /// The remaining records as a `Stream`.
    pub fn into_stream(self) -> ReaderStream {
        ReaderStream::new(self)
    }

    /// Where the log ended when the reader last reached its end. None before that, or if the node
    /// does not report it.
    pub fn ends(&self) -> Option<Ends> {
        self.handle.peek(|it| it.ends(it.only_shard()?))
    }

    /// Whether this following reader waits at a node that gets no new records, such as a follower
    /// without a leader. Silence then does not mean that the log is idle. A reader that is not tied
    /// to its node goes on at the leader, once it can reach one.
    pub fn is_cut_off(&self) -> bool {
        self.handle.peek(Consuming::is_cut_off)
    }

    /// Continues from another position. Call it after `Truncated` and `OutOfRange`. A reader of all
    /// shards stays where it is, and its next read fails with `InvalidInput`.
    pub fn seek(&mut self, start: Start) {
        match self.handle.peek(Consuming::only_shard) {
            Some(_) => self.handle.call(|it, _| it.seek(start)),
            None => self.has_sought = true,
        }
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.handle.fmt(f)
    }
}

fn needs_one_shard(call: &'static str, fix: &'static str) -> Error {
    Error::Setting(call, "each shard has its own offsets", fix)
}
