//! Finds the logs of the stream that a bucket covers, and notices when they change.
//!
//! The index counts shards and offsets as the stream's clients do. A stream that has gained shards
//! keeps its index. A later stream of the same name gets a new one, and is sent from its start.

use super::follow::News;
use super::marks::{self, Marks};
use super::store::{Base, Store, Trouble};
use crate::rules::names::Spread;
use millrace_client::Scope;
use millrace_client::driver::blocking::Streams;
use millrace_client::driver::{ErrorKind, StreamsConfig};
use millrace_client::streams::default_entry;
use millrace_engine::shard::LogStatus;
use millrace_node::atomic_file;
use millrace_wire::catalog::Entry;
use millrace_wire::streams::{DEFAULT, DEFAULT_ID};
use millrace_wire::types::{BlockNo, ShardId};
use std::fs;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::SyncSender;
use std::thread;
use std::time::Duration;

/// Names the stream and the logs that the other files of the folder are about.
const FILE: &str = "stream.json";
/// How often the catalog is looked at.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Shorter than the time for which a stop waits.
const PATIENCE: Duration = Duration::from_secs(3);

/// A stream with its shown shards.
#[derive(Debug)]
pub(super) struct Layout(Entry);

impl Layout {
    pub(super) fn of_default(shards: u16) -> Layout {
        Layout(default_entry(shards))
    }

    pub(super) fn shards(&self) -> u16 {
        self.0.shown_shards()
    }

    pub(super) fn is_default(&self) -> bool {
        self.0.key.id == DEFAULT_ID
    }

    pub(super) fn spread(&self) -> Spread {
        Spread {
            first_shards: self.0.growth().first_shards,
            may_grow: !self.is_default(),
        }
    }

    pub(super) fn scope(&self) -> Scope {
        match self.is_default() {
            true => Scope::Default,
            false => Scope::Stream(self.0.clone().into()),
        }
    }

    fn logs(&self) -> &[Option<u16>] {
        &self.0.logs[..self.shards().into()]
    }

    /// A log's status as the stream's clients count; none if the log is not one of its shards.
    pub(super) fn show(&self, log: &LogStatus) -> Option<LogStatus> {
        if self.is_default() {
            return (log.log.shard.0 < self.shards()).then(|| log.clone());
        }
        let label = log.stream().filter(|it| it.id == self.0.key.id)?;
        let listed = self.logs().get(usize::from(label.shard));
        let start = log
            .tag
            .filter(|_| listed == Some(&Some(log.log.shard.0)))?
            .start;
        let mut shown = log.clone();
        shown.log.shard = ShardId(label.shard);
        shown.log_start_offset = start.shown_offset(log.log_start_offset);
        shown.committed_offset = start.shown_offset(log.committed_offset);
        shown.recovered_end = (log.recovered_end)
            .map(|(end, epoch)| (start.shown_offset(end), start.shown_epoch(epoch)));
        Some(shown)
    }
}

/// Asks the catalog for the bucket's stream.
fn look_up(base: &Base) -> Result<Layout, Trouble> {
    let config = StreamsConfig::new().credentials(base.credentials.clone());
    let config = config
        .only_lists()
        .timeout(PATIENCE)
        .connect_timeout(PATIENCE);
    match Streams::connect(&base.node, &config)?.scope(base.stream.as_str()) {
        Ok(Scope::Stream(entry)) => Ok(Layout(*entry)),
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
        _ => Err(Trouble::NoStream),
    }
}

/// Rises with every change of the list of streams.
pub(super) fn catalog_end(base: &Base) -> Option<BlockNo> {
    let glance = base.board.glance();
    let mut logs = glance.logs.iter().flat_map(|it| it.iter());
    Some(
        logs.find(|it| it.log.shard.0 == base.catalog)?
            .high_watermark,
    )
}

/// Finds the stream, and makes the folder fit it. The index must be closed.
pub(super) fn settle(base: &Base) -> Result<(), Trouble> {
    if base.stream.as_str() == DEFAULT {
        return Ok(());
    }
    let (layout, path) = (look_up(base)?, base.folder.join(FILE));
    let io = |error| Trouble::Io(base.folder.clone(), error);
    fs::create_dir_all(&base.folder).map_err(io)?;
    let stored = fs::read(&path).ok();
    let known = stored
        .as_ref()
        .and_then(|it| serde_json::from_slice(it).ok());
    let is_same =
        |(id, logs): (u64, Vec<_>)| id == layout.0.key.id && layout.logs().starts_with(&logs);
    if stored.is_some() && !known.is_some_and(is_same) {
        tracing::warn!(id = "BucketIndex", stream = %base.stream,
            "the stream was made anew, so its tasks drop their queues, and send the new one");
        count_unsent(base);
        clear(base).map_err(io)?;
        let mut marks = Marks::read(&base.folder, None);
        marks.forget_places();
        marks.save()?;
        base.run.forget_logs();
    }
    let text = serde_json::json!([layout.0.key.id, layout.logs()]).to_string();
    if stored.as_deref() != Some(text.as_bytes()) {
        atomic_file::write(&path, text.as_bytes()).map_err(io)?;
    }
    base.set_layout(layout);
    Ok(())
}

/// The stream is gone, and with it the records that its tasks had queued.
pub(super) fn count_unsent(base: &Base) {
    if let records @ 1.. = base.unsent.swap(0, Relaxed) {
        base.removed.fetch_add(records, Relaxed);
        tracing::warn!(id = "BucketIndex", stream = %base.stream, records,
            "the stream was deleted before its tasks had sent all records");
    }
}

/// Deletes the index and the queues.
fn clear(base: &Base) -> io::Result<()> {
    for found in fs::read_dir(&base.folder)? {
        let path = found?.path();
        if path.is_dir() {
            fs::remove_dir_all(path)?;
        } else if !path.ends_with(FILE) && !path.ends_with(marks::FILE) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Has the store opened again once its stream is gone or has other shards.
pub(super) fn watch(store: &Store, news: &SyncSender<News>) {
    let (base, layout, mut seen) = (&store.base, store.base.layout(), None);
    while !store.is_closed() {
        thread::sleep(LOOK_EVERY);
        let end = catalog_end(base);
        if end == seen {
            continue;
        }
        match look_up(base) {
            Ok(now) if (now.0.key.id, now.logs()) == (layout.0.key.id, layout.logs()) => seen = end,
            Err(Trouble::Node(_)) => {}
            // Without a receiver the store is closed already.
            _ => return drop(news.send(News::Failed(Trouble::OtherStream))),
        }
    }
}
