//! The facts about each task that a rebuild of the index cannot get from the logs.
//!
//! A task's *start* in a shard is the offset from which it forwards records: where the log ended
//! when the node first ran with the task. It is not a time, because a start with a wrong clock
//! would then skip or add records. The marks also say from which offset each entry still has to be
//! queued again.
//!
//! `tasks.json` in the bucket's folder holds the marks, with a checksum for each task, and the
//! index holds a copy. Either one restores the other. `follow.rs` sets the starts, and `rebuild.rs`
//! uses the rest.

use super::index::{Gap, RecordPosition};
use super::store::Trouble;
use millrace_node::atomic_file;
use millrace_wire::types::Epoch;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

pub(super) const FILE: &str = "tasks.json";
const VERSION: u32 = 2;
/// The `since_us` of a disabled task. It starts anew when it is enabled.
const NEVER: u64 = u64::MAX;

type Tasks = BTreeMap<String, TaskMarks>;

/// The marks of all configured tasks.
#[derive(Debug)]
pub(super) struct Marks {
    path: PathBuf,
    tasks: Tasks,
    /// Whether the file or its copy could be read.
    is_known: bool,
    /// What the file holds.
    saved: Vec<u8>,
}

/// Version 1 has only the first three fields, and ignores the others.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
struct TaskMarks {
    /// When the task was first configured. It stands in for a start that is missing.
    since_us: u64,
    /// The first offset of each entry's gap. The ends are left out, because they move all the time.
    gaps: BTreeMap<String, u64>,
    /// Where each truncated shard now has other records. Kept until the index is rebuilt.
    truncated: BTreeMap<u16, u64>,
    #[serde(default)]
    version: u32,
    /// The start in each shard, and the log's last epoch at that time.
    #[serde(default)]
    starts: BTreeMap<u16, (u64, u32)>,
    /// The first and last record time that any backfill has asked for.
    #[serde(default)]
    backfilled: Option<(u64, u64)>,
    /// Of the task's name and the other fields.
    #[serde(default)]
    crc: u32,
}

impl TaskMarks {
    fn sealed(&self, name: &str) -> TaskMarks {
        let mut sealed = TaskMarks {
            version: VERSION,
            crc: 0,
            ..self.clone()
        };
        sealed.crc = crc32fast::hash(&json(&(name, &sealed)));
        sealed
    }

    fn is_sound(&self, name: &str) -> bool {
        let is_version_1 = self.version == 0 && self.crc == 0 && self.starts.is_empty();
        is_version_1 || *self == self.sealed(name)
    }
}

fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("the keys are texts or numbers")
}

fn decode(bytes: &[u8]) -> io::Result<Tasks> {
    let tasks: Tasks = serde_json::from_slice(bytes)?;
    if tasks.iter().all(|(name, marks)| marks.is_sound(name)) {
        return Ok(tasks);
    }
    Err(io::Error::other("a checksum is wrong"))
}

impl Marks {
    /// Reads the file, or else the index's `copy`. The next save replaces a damaged file.
    pub(super) fn read(folder: &Path, copy: Option<&[u8]>) -> Marks {
        let path = folder.join(FILE);
        let read = fs::read(&path).and_then(|bytes| Ok((decode(&bytes)?, bytes)));
        let (tasks, saved) = match read {
            Ok((tasks, saved)) => (Some(tasks), saved),
            Err(error) => {
                if error.kind() != io::ErrorKind::NotFound {
                    tracing::warn!(id = "BucketMarks", path = %path.display(), %error,
                        "this file is damaged and will be rewritten; fix: if the index was lost \
                         too, run `millrace forward backfill` for each task");
                }
                (copy.and_then(|copy| decode(copy).ok()), Vec::new())
            }
        };
        Marks {
            path,
            is_known: tasks.is_some(),
            tasks: tasks.unwrap_or_default(),
            saved,
        }
    }

    /// Reads the file without a warning. `None` if it is damaged, or missing from a bucket that
    /// is not new.
    pub(super) fn read_if_sound(folder: &Path, is_new: bool) -> Option<Marks> {
        let is_sound = fs::read(folder.join(FILE)).is_ok_and(|bytes| decode(&bytes).is_ok());
        (is_new || is_sound).then(|| Marks::read(folder, None))
    }

    /// Whether a task without marks is certainly new.
    pub(super) fn is_known(&self) -> bool {
        self.is_known
    }

    /// Forgets the tasks that are not configured.
    pub(super) fn retain(&mut self, is_configured: impl Fn(&str) -> bool) {
        self.tasks.retain(|name, _| is_configured(name));
    }

    /// Notes a configured task. If it is new or was disabled, it is configured as of `since_us`.
    /// `None` means that it is disabled now.
    pub(super) fn configure(&mut self, task: &str, since_us: Option<u64>) {
        let new = TaskMarks {
            since_us: NEVER,
            ..TaskMarks::default()
        };
        let marks = self.tasks.entry(task.to_owned()).or_insert(new);
        if marks.since_us == NEVER || since_us.is_none() {
            marks.since_us = since_us.unwrap_or(NEVER);
            marks.starts.clear();
        }
    }

    /// Forgets all offsets. Each task then starts with the records from its first time on.
    pub(super) fn forget_places(&mut self) {
        for marks in self.tasks.values_mut() {
            *marks = TaskMarks {
                since_us: marks.since_us,
                ..TaskMarks::default()
            };
        }
    }

    /// When a task was first configured, if it needs a start in this shard and has none yet.
    pub(super) fn lacks_start(&self, task: &str, shard: u16) -> Option<u64> {
        let marks = self.tasks.get(task)?;
        let lacks = marks.since_us != NEVER && !marks.starts.contains_key(&shard);
        lacks.then_some(marks.since_us)
    }

    pub(super) fn set_start(&mut self, task: &str, start: RecordPosition, epoch: Epoch) {
        if let Some(marks) = self.tasks.get_mut(task) {
            marks.starts.insert(start.shard, (start.offset, epoch.0));
        }
    }

    /// The first offset of a shard that a task forwards. A disabled task has none.
    pub(super) fn start(&self, task: &str, shard: u16) -> Option<u64> {
        Some(self.tasks.get(task)?.starts.get(&shard)?.0)
    }

    /// Notes that the log has records of `epoch` from `first` on. If the log was shorter than a
    /// task's start meanwhile, they are new although they lie below it.
    pub(super) fn lower_starts(&mut self, first: RecordPosition, epoch: Epoch) {
        let tasks = self.tasks.values_mut();
        for (offset, last) in tasks.filter_map(|marks| marks.starts.get_mut(&first.shard)) {
            if epoch.0 > *last {
                *offset = first.offset.min(*offset);
            }
        }
    }

    /// Notes that a backfill may send the older records with these times.
    pub(super) fn backfill(&mut self, task: &str, from: u64, to: u64) {
        if let Some(marks) = self.tasks.get_mut(task) {
            let (first, last) = marks.backfilled.unwrap_or((from, to));
            marks.backfilled = Some((first.min(from), last.max(to)));
        }
    }

    /// Whether a backfill may have sent a record with this time.
    pub(super) fn is_backfilled(&self, task: &str, time: u64) -> bool {
        let times = self.tasks.get(task).and_then(|marks| marks.backfilled);
        times.is_some_and(|(from, to)| (from..=to).contains(&time))
    }

    /// The first offset that a task has to queue again for an entry after a rebuild, given that the
    /// entry's ring accounts for the records below `queued_to`.
    pub(super) fn requeue_from(&self, task: &str, entry: &str, queued_to: RecordPosition) -> u64 {
        let RecordPosition { shard, offset } = queued_to;
        let Some(marks) = self.tasks.get(task) else {
            return u64::MAX;
        };
        let cut = marks
            .truncated
            .get(&shard)
            .map_or(offset, |cut| offset.min(*cut));
        let from = cut.max(self.start(task, shard).unwrap_or(u64::MAX));
        marks.gaps.get(entry).map_or(from, |gap| from.min(*gap))
    }

    /// Whether a truncation still waits for its rebuild.
    pub(super) fn has_truncation(&self) -> bool {
        self.tasks.values().any(|marks| !marks.truncated.is_empty())
    }

    /// Notes that all tasks must queue the records from these places on again.
    pub(super) fn truncate(&mut self, places: &[RecordPosition]) {
        for marks in self.tasks.values_mut() {
            for from in places {
                let first = marks.truncated.entry(from.shard).or_insert(from.offset);
                *first = from.offset.min(*first);
            }
        }
    }

    /// Replaces what is to be queued again, truncations included.
    pub(super) fn set_gaps(&mut self, gaps: &[Gap]) {
        for (name, marks) in &mut self.tasks {
            let own = gaps.iter().filter(|gap| *gap.task == **name);
            let own = own.map(|gap| (gap.entry.to_string(), gap.first.offset));
            marks.gaps = own.collect();
            marks.truncated.clear();
        }
    }

    /// Durably replaces the file if the marks have changed. Returns its contents.
    pub(super) fn save(&mut self) -> Result<&[u8], Trouble> {
        let tasks = self.tasks.iter();
        let tasks = tasks.map(|(name, marks)| (name, marks.sealed(name)));
        let bytes = json(&tasks.collect::<BTreeMap<_, _>>());
        if bytes != self.saved {
            let written = atomic_file::write(&self.path, &bytes);
            written.map_err(|error| Trouble::Io(self.path.clone(), error))?;
            self.saved = bytes;
        }
        Ok(&self.saved)
    }
}

#[cfg(test)]
#[path = "marks_tests.rs"]
mod tests;
