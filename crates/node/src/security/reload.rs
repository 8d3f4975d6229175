//! A value made of files, which follows their changes.
//!
//! Contents are compared, not times, so a rename, a new link and an edit in place all count. New
//! contents take effect once two reads in a row agree. So a file that is being written, or a key
//! whose certificate is about to follow, is rarely judged too early. Unusable contents change
//! nothing, and are reported until they are fixed.

use crate::config::ConfigError;
use millrace_client::transport::pem::{self, Unusable};
use millrace_wire::message::Message;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Files, each with its configuration key, and their bytes at one time.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Contents(Vec<(&'static str, PathBuf, Bytes)>);

type Bytes = Result<Vec<u8>, Unusable>;

impl Contents {
    pub(super) fn read<'a>(files: impl Iterator<Item = (&'static str, &'a Path)>) -> Contents {
        let read = |path: &Path| {
            // Opening a FIFO would block.
            if path.metadata().is_ok_and(|found| !found.is_file()) {
                return Err(Unusable::new("it is not a regular file", "name a file"));
            }
            pem::read(path)
        };
        let all = files.map(|(key, path)| (key, path.to_owned(), read(path)));
        Contents(all.collect())
    }

    fn again(&self) -> Contents {
        Contents::read(self.0.iter().map(|(key, path, _)| (*key, path.as_path())))
    }

    /// Parses the file of a key; `None` if the key is not set.
    pub(super) fn parse<T>(
        &self,
        key: &str,
        parse: impl FnOnce(&[u8]) -> Result<T, Unusable>,
    ) -> Result<Option<T>, ConfigError> {
        let Some((_, path, bytes)) = self.0.iter().find(|(known, ..)| *known == key) else {
            return Ok(None);
        };
        let parsed = bytes.as_deref().map_err(Clone::clone).and_then(parse);
        let refused = |it: Unusable| ConfigError::new(key, path.display(), it.why, it.fix);
        parsed.map(Some).map_err(refused)
    }
}

/// The last usable value of some files, and why their current contents are not in force.
pub(super) struct Followed<T> {
    /// Locked only to copy or replace the pointer, so a core never waits for a file.
    value: Mutex<Arc<T>>,
    problem: Mutex<Option<String>>,
    /// The contents that were judged last, and those of the last read.
    contents: Mutex<[Contents; 2]>,
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<T> Followed<T> {
    pub(super) fn new(
        contents: Contents,
        make: impl FnOnce(&Contents) -> Result<T, ConfigError>,
    ) -> Result<Followed<T>, ConfigError> {
        Ok(Followed {
            value: Mutex::new(Arc::new(make(&contents)?)),
            problem: Mutex::default(),
            contents: Mutex::new([contents.clone(), contents]),
        })
    }

    pub(super) fn get(&self) -> Arc<T> {
        lock(&self.value).clone()
    }

    /// Why the current contents of the files are not in force.
    pub(super) fn problem(&self) -> Option<String> {
        lock(&self.problem).clone()
    }

    /// Reads the files. Returns whether there is a new value. `what` names it in the log. With
    /// `retries`, unusable contents are judged at every read.
    pub(super) fn reload(
        &self,
        what: &str,
        retries: bool,
        make: impl FnOnce(&Contents) -> Result<T, ConfigError>,
    ) -> bool {
        let [judged, seen] = &mut *lock(&self.contents);
        let before = std::mem::replace(seen, seen.again());
        let is_new = seen != judged;
        let is_due = is_new || retries && self.problem().is_some();
        if *seen != before || !is_due {
            return false;
        }
        *judged = before;
        let made = make(seen).map(Arc::new);
        *lock(&self.problem) = made.as_ref().err().map(ToString::to_string);
        match made {
            Ok(value) => {
                *lock(&self.value) = value;
                tracing::info!(id = Message::Reloaded.name(), "new {what} are in force");
                true
            }
            Err(_) if !is_new => false,
            Err(error) => {
                let id = Message::NotReloaded.name();
                tracing::error!(id, "the earlier {what} stay in force: {error}");
                false
            }
        }
    }
}
