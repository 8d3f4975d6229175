//! Takes over a bucket of a version before 0.5, and keeps the times that its targets have.
//!
//! Those versions indexed only the first record of each key and time. A record that they left out
//! must not take the time of a later record that they sent. So the index is rebuilt, and the *old*
//! part of each log is read twice: first for the records that keep their times, then as usual.
//!
//! `upgraded.json` says where the old part of each log ends, so every later rebuild does the same.
//! It holds these ends by shard, and their CRC-32.

use super::store::{Base, RECOVERY_POLL, Trouble, paths};
use millrace_node::atomic_file;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::{fs, io, thread};

const FILE: &str = "upgraded.json";

/// The first offset of each shard that no release before 0.5 can have forwarded.
#[derive(Debug, Default)]
pub(super) struct OldEnds(BTreeMap<u16, u64>);

impl OldEnds {
    /// A bucket that no release before 0.5 has used has no file.
    pub(super) fn read(folder: &Path) -> OldEnds {
        let path = folder.join(FILE);
        let read = fs::read(&path).and_then(|bytes| {
            let (ends, _): (_, u32) = serde_json::from_slice(&bytes)?;
            let ends = OldEnds(ends);
            if ends.encode() != bytes {
                return Err(io::Error::other("its checksum is wrong"));
            }
            Ok(ends)
        });
        read.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(id = "BucketMarks", path = %path.display(), %error,
                    "this file is damaged, so a rebuild of the index may change the times of \
                     records from before version 0.5; fix: restore it from a copy, or delete it");
            }
            OldEnds::default()
        })
    }

    pub(super) fn of(&self, shard: u16) -> u64 {
        self.0.get(&shard).copied().unwrap_or(0)
    }

    /// Durably notes that a log has lost its old records from offset `end` on.
    pub(super) fn lower(&mut self, folder: &Path, shard: u16, end: u64) -> Result<(), Trouble> {
        if end >= self.of(shard) {
            return Ok(());
        }
        self.0.insert(shard, end);
        self.save(folder)
    }

    fn encode(&self) -> Vec<u8> {
        let ends = serde_json::to_string(&self.0).expect("the keys are numbers");
        format!("[{ends},{}]", crc32fast::hash(ends.as_bytes())).into_bytes()
    }

    fn save(&self, folder: &Path) -> Result<(), Trouble> {
        let path = folder.join(FILE);
        atomic_file::write(&path, &self.encode()).map_err(|error| Trouble::Io(path, error))
    }
}

/// Notes where the logs ended when the node started, and then deletes the old index.
pub(super) fn retire_index(base: &Base) -> Result<(), Trouble> {
    let mut ends = OldEnds::default();
    for shard in 0..base.layout().shards() {
        let (end, _) = loop {
            if let Some(recovered) = base.recovered(shard) {
                break recovered;
            }
            if base.run.is_stopping.load(Ordering::Acquire) {
                return Err(Trouble::Stopped);
            }
            thread::sleep(RECOVERY_POLL);
        };
        ends.0.insert(shard, end);
    }
    ends.save(&base.folder)?;
    for path in paths(&base.folder).into_iter().filter(|path| path.exists()) {
        fs::remove_file(&path).map_err(|error| Trouble::Io(path, error))?;
    }
    tracing::warn!(
        id = "BucketIndex",
        "the index is of a release before 0.5, which left out some keys and times, and is made \
         anew from the logs; fix: to send those records, run `millrace forward backfill` for each \
         task"
    );
    Ok(())
}
