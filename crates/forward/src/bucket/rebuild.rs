//! Adopts the existing ring files after the index was rebuilt from the logs.
//!
//! A ring file queues references to the records that one task has to send for one entry. The
//! rebuild rereads the logs from their start, so queuing as usual would repeat records that the
//! task has already queued or sent. The indexer therefore skips tasks that have ring files.
//! Afterwards `finish` keeps each ring, and requeues the records after its newest reference. If
//! older records were waiting to be requeued (`marks.rs`), it starts with those.
//!
//! For a task without ring files, the indexer queues all records from the task's start on.

use super::index::RecordPosition;
use super::indexer::Indexer;
use super::rings::{Adopted, path_of};
use super::store::{Base, Store, Trouble, lock, paths};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Adopts the rings and puts the new index in place. Call it once every record is indexed.
pub(super) fn finish(indexer: &mut Indexer<'_>) -> Result<(), Trouble> {
    let store = indexer.store;
    let entries = entries(store)?;
    for place in 0..store.base.tasks.len() {
        // For a task without ring files, the indexer has queued every record already.
        if !indexer.had_rings[place] {
            continue;
        }
        let name = &store.base.tasks[place].config.name;
        let has_ring = |entry: &&Arc<str>| path_of(&store.base.folder, entry, name).exists();
        for entry in &entries {
            let shard = store.shard_of(entry);
            let oldest = store.start(place, shard).min(indexer.next_of(shard));
            let adopted = if has_ring(&entry) {
                lock(&store.rings[place]).adopt(entry, oldest)?
            } else {
                Adopted::Empty
            };
            let offset = match adopted {
                Adopted::UpTo(newest) => {
                    let time = newest.time_us;
                    let rows = store
                        .index(|index| index.snapshot()?.rows(entry, time, time, usize::MAX))?;
                    // The reference may stand for any of several updates, so assume the first.
                    // Requeuing the later updates is harmless.
                    let mut rows = rows.iter();
                    let row = rows.find(|row| row.operation == newest.operation);
                    row.map_or(0, |row| row.place.offset + 1)
                }
                // An entry may have got its first record just before the index was lost.
                Adopted::Empty | Adopted::Damaged => 0,
            };
            let queued_to = RecordPosition { shard, offset };
            let from = lock(&store.marks).requeue_from(name, entry, queued_to);
            store.open_gap(place, entry, from, indexer.next_of(shard));
        }
    }
    indexer.commit_durably()?;
    let [whole, _] = paths(&store.base.folder);
    let renamed = store.index(|index| Ok(index.rename(&whole)))?;
    renamed.map_err(|error| Trouble::Io(whole, error))?;
    store.rebuilds.store(false, Ordering::Release);
    tracing::info!(
        entries = entries.len(),
        "the index of the bucket is complete"
    );
    Ok(())
}

/// Which tasks have ring files.
pub(super) fn had_rings(base: &Base) -> Result<Vec<bool>, Trouble> {
    let entries = entries_with_folders(base)?;
    let tasks = base.tasks.iter().map(|task| {
        let path = |entry| path_of(&base.folder, entry, &task.config.name);
        entries.iter().any(|entry| path(entry).exists())
    });
    Ok(tasks.collect())
}

fn entries_with_folders(base: &Base) -> Result<Vec<Arc<str>>, Trouble> {
    let mut found = Vec::new();
    let folder = &base.folder;
    folders(folder, folder, &mut found).map_err(|error| Trouble::Io(folder.clone(), error))?;
    Ok(found)
}

/// Every entry that the index has, or that has a folder.
fn entries(store: &Store) -> Result<Vec<Arc<str>>, Trouble> {
    let mut found = entries_with_folders(&store.base)?;
    let mut behind: Arc<str> = "".into();
    while let Some(next) = store.index(|index| index.snapshot()?.next_entry(&behind))? {
        found.push(next.clone());
        behind = next;
    }
    found.sort_unstable();
    found.dedup();
    Ok(found)
}

fn folders(root: &Path, folder: &PathBuf, found: &mut Vec<Arc<str>>) -> io::Result<()> {
    for inner in fs::read_dir(folder)? {
        let inner = inner?;
        if !inner.file_type()?.is_dir() {
            continue;
        }
        let path = inner.path();
        let name = path.strip_prefix(root).ok().and_then(Path::to_str);
        if let Some(name) = name.filter(|name| super::is_entry(name)) {
            found.push(name.into());
            folders(root, &path, found)?;
        }
    }
    Ok(())
}
