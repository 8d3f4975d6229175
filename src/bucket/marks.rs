//! Keeps a second copy of the facts in the index that a rebuild cannot get from the logs.
//!
//! For each task, `tasks.json` in the bucket's folder says when the task was first configured, and
//! from which offset each entry still has to be queued again. Without these marks, a lost index
//! would lose the records that are waiting outside the rings. `rebuild.rs` uses them.

use super::index::RecordPosition;
use super::store::{Store, Trouble, lock};
use crate::atomic_file;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

const FILE: &str = "tasks.json";

/// The marks of all tasks, by task name.
#[derive(Debug, Default, PartialEq, Deserialize, Serialize)]
pub(super) struct Marks(BTreeMap<String, TaskMarks>);

#[derive(Debug, Default, PartialEq, Deserialize, Serialize)]
struct TaskMarks {
    since_us: u64,
    /// The first offset of each entry's gap. The ends are left out, because they move all the time.
    gaps: BTreeMap<String, u64>,
    /// Where each truncated shard now has other records. Kept until the index is rebuilt.
    truncated: BTreeMap<u16, u64>,
}

impl Marks {
    /// Reads the file. A missing or damaged file has no marks, and the next save replaces it.
    pub(super) fn read(folder: &Path) -> Marks {
        let path = folder.join(FILE);
        let read = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        read.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(id = "BucketMarks", path = %path.display(), %error,
                    "this file is damaged and will be rewritten; fix: if the index was lost too, \
                     run `millrace forward backfill` for each task");
            }
            Marks::default()
        })
    }

    /// When a task was first configured, microseconds since the Unix epoch.
    pub(super) fn since_us(&self, task: &str) -> Option<u64> {
        Some(self.0.get(task)?.since_us)
    }

    /// The first offset that a task still has to queue again for an entry.
    pub(super) fn gap(&self, task: &str, entry: &str, shard: u16) -> Option<u64> {
        let marks = self.0.get(task)?;
        let firsts = [marks.gaps.get(entry), marks.truncated.get(&shard)];
        firsts.into_iter().flatten().min().copied()
    }

    /// Durably notes that all tasks must queue the records from these places on again.
    pub(super) fn save_truncation(
        &mut self,
        store: &Store,
        places: &[RecordPosition],
    ) -> Result<(), Trouble> {
        for marks in self.0.values_mut() {
            for from in places {
                let first = marks.truncated.entry(from.shard).or_insert(from.offset);
                *first = from.offset.min(*first);
            }
        }
        self.write(store)
    }

    /// Durably replaces the file with the store's current marks, if they have changed.
    pub(super) fn save(&mut self, store: &Store) -> Result<(), Trouble> {
        let current = Marks::of(store);
        if current != *self {
            current.write(store)?;
            *self = current;
        }
        Ok(())
    }

    fn write(&self, store: &Store) -> Result<(), Trouble> {
        let path = store.base.folder.join(FILE);
        let fill = |file: &mut File| file.write_all(&serde_json::to_vec(self)?);
        let replaced = atomic_file::replace(&path, &path.with_extension("new"), fill);
        replaced.map_err(|error| Trouble::Io(path, error))
    }

    fn of(store: &Store) -> Marks {
        let mut tasks = BTreeMap::new();
        for (task, &since_us) in store.base.tasks.iter().zip(&store.since_us) {
            let marks = TaskMarks {
                since_us,
                ..TaskMarks::default()
            };
            tasks.insert(task.config.name.clone(), marks);
        }
        for gap in lock(&store.gaps).iter() {
            if let Some(task) = tasks.get_mut(&*gap.task) {
                task.gaps.insert(gap.entry.to_string(), gap.first.offset);
            }
        }
        Marks(tasks)
    }
}
