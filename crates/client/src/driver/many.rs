//! What a reader of all shards does beyond a reader of one: it opens and commits a cursor on each.
//!
//! `reader.rs` is the application's handle, and `worker.rs` changes the shards of a group's reader.

use super::ReaderConfig;
use super::cursors::Named;
use super::engine::{Engine, Machine};
use super::error::{Error, ErrorKind};
use super::setup::random_id;
use super::worker::Membership;
use crate::{Failure, ReadingAll, RecordBatch, Start, Taken};
use millrace_wire::types::{Epoch, Offset, ShardId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::task::JoinSet;

impl Machine for ReadingAll {
    fn is_idle(&self) -> bool {
        true
    }
}

/// How far the application has got in one shard, under the cursor's holder of that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Returned {
    holder: u64,
    offset: Offset,
    epoch: Epoch,
    needs_commit: bool,
}

/// See the module.
pub(super) struct Many {
    pub(super) engine: Arc<Engine<ReadingAll>>,
    cursor: Option<Named>,
    group: Option<Membership>,
    /// The shard of the last batch, and the holder of its cursor.
    current: (ShardId, u64),
    returned: Mutex<BTreeMap<ShardId, Returned>>,
    /// `seek` was called, which the next read reports.
    pub(super) has_sought: bool,
}

impl Many {
    pub(super) fn new(engine: Arc<Engine<ReadingAll>>) -> Many {
        Many {
            engine,
            cursor: None,
            group: None,
            current: (ShardId(0), 0),
            returned: Mutex::default(),
            has_sought: false,
        }
    }

    /// Gives the session its shards, or joins the group.
    pub(super) async fn begin(
        &mut self,
        config: &ReaderConfig,
        cursor: Option<Named>,
    ) -> Result<(), Error> {
        let (shards, config) = (
            self.engine.cluster().leaders.len(),
            Arc::new(config.clone()),
        );
        if let Some(&ShardId(shard)) = config.resumed.keys().find(|it| usize::from(it.0) >= shards)
        {
            return Err(Failure::NoSuchShard { shard, shards }.into());
        }
        self.cursor.clone_from(&cursor);
        let Some(cursor) = cursor else {
            for shard in self.shards() {
                let (start, epoch) = config.start_of(shard);
                self.add(shard, start, (epoch.0 > 0).then_some(epoch), 0);
            }
            return Ok(());
        };
        if config.is_group {
            self.group = Some(Membership::join(self.engine.clone(), cursor, config).await?);
            return Ok(());
        }
        let (holder, mut opening) = (random_id(), JoinSet::new());
        for shard in self.shards() {
            let (cursor, config) = (cursor.clone(), config.clone());
            opening.spawn(async move {
                let opened = cursor.open(shard, holder, &config, Into::into).await;
                opened.map_err(|error| error.in_shard(shard))
            });
        }
        for opened in opening.join_all().await {
            let opened = opened?;
            self.add(
                opened.cursor.shard,
                opened.start,
                Some(opened.cursor.epoch),
                holder,
            );
        }
        Ok(())
    }

    fn add(&self, shard: ShardId, start: Start, cursor: Option<Epoch>, holder: u64) {
        self.engine
            .call(|session, now| session.add(now, shard, start, cursor, holder));
    }

    /// The shards that the reader reads now.
    pub(super) fn shards(&self) -> Vec<ShardId> {
        match &self.group {
            Some(group) => group.held(),
            None => (0..self.engine.cluster().leaders.len() as u16)
                .map(ShardId)
                .collect(),
        }
    }

    fn returned(&self) -> MutexGuard<'_, BTreeMap<ShardId, Returned>> {
        self.returned.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes how far the application has got in the last batch.
    pub(super) fn note(&self, position: Option<(Offset, Epoch)>) {
        let (Some((offset, epoch)), Some(_)) = (position, &self.cursor) else {
            return;
        };
        let ((shard, holder), mut returned) = (self.current, self.returned());
        if returned
            .get(&shard)
            .is_none_or(|it| (it.holder, it.offset) != (holder, offset))
        {
            returned.insert(
                shard,
                Returned {
                    holder,
                    offset,
                    epoch,
                    needs_commit: true,
                },
            );
        }
    }

    pub(super) async fn fetch(&mut self) -> Result<Option<RecordBatch>, Error> {
        if std::mem::take(&mut self.has_sought) {
            return Err(needs_one_shard("seek"));
        }
        let _calling = self.group.as_ref().map(Membership::begin_call);
        let engine = &self.engine;
        engine.lock().session.want(engine.clock.now());
        let taken = engine.until(|core| {
            let taken = core.session.take(engine.clock.now());
            engine.act_quietly(core);
            taken
        });
        match taken.await {
            Taken::Batch(batch, holder) => {
                self.current = (batch.shard, holder);
                Ok(Some(batch))
            }
            Taken::End => Ok(None),
            Taken::Failed(shard, failure) => Err(Error::from(failure).in_shard(shard)),
        }
    }

    /// Commits all shards at once. Returns the first error, after all have ended.
    pub(super) async fn commit(&self) -> Result<(), Error> {
        let cursor = self.cursor.as_ref().ok_or_else(no_cursor)?;
        let _calling = self.group.as_ref().map(Membership::begin_call);
        let mut sent = Vec::new();
        for (shard, it) in self.returned().iter().filter(|(_, it)| it.needs_commit) {
            sent.push((
                *shard,
                *it,
                cursor.commit(*shard, it.holder, it.offset, it.epoch),
            ));
        }
        let mut result = Ok(());
        for (shard, it, commit) in sent {
            let outcome = commit.await;
            let kind = outcome.as_ref().err().map(Error::kind);
            // A worker goes on with its other shards. Any other reader has lost them all.
            let is_lost = self.group.is_some()
                && matches!(kind, Some(ErrorKind::CursorTaken | ErrorKind::NotFound));
            if outcome.is_ok() || is_lost {
                self.returned().insert(
                    shard,
                    Returned {
                        needs_commit: false,
                        ..it
                    },
                );
                if let Some(group) = &self.group {
                    group.committed(shard, it.holder, outcome.is_ok().then_some(it.offset));
                }
            }
            result = result.and(outcome.map_err(|error| error.in_shard(shard)));
        }
        result
    }

    /// Releases a worker's shards.
    pub(super) async fn leave(&self) {
        if let Some(group) = &self.group {
            group.leave().await;
        }
    }
}

impl Drop for Many {
    fn drop(&mut self) {
        self.engine.close();
    }
}

pub(super) fn needs_one_shard(call: &'static str) -> Error {
    let fix = "use a reader of one shard, or move a cursor with `millrace cursor set`";
    Error::Setting(call, "each shard has its own offsets", fix)
}

pub(super) fn no_cursor() -> Error {
    let fix = "name one with ReaderConfig::cursor";
    Error::Setting("commit", "the reader has no cursor", fix)
}
