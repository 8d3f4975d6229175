//! Reads and writes the summary of a log, `summaries/<log>` in the data directory.
//!
//! These functions block. A log works without its summary (`wal/retention/summary.rs`), so an
//! unusable file is only a warning.

use super::files::sync_directory;
use crate::atomic_file;
use millrace_wire::summary::{self, Summary};
use millrace_wire::types::LogId;
use std::io::{self, ErrorKind};
use std::path::Path;

const FOLDER: &str = "summaries";

/// The summary that the last process left, if it is sound.
pub(crate) fn read(data_dir: &Path, log: LogId) -> Option<Summary> {
    let path = data_dir.join(FOLDER).join(log.to_string());
    let error = match std::fs::read(&path).map(|bytes| summary::decode(&bytes)) {
        Ok(Some(summary)) => return Some(summary),
        Ok(None) => "it is damaged".to_owned(),
        Err(error) if error.kind() == ErrorKind::NotFound => return None,
        Err(error) => error.to_string(),
    };
    let path = path.display();
    tracing::warn!(%path, %error, "cannot use the summary of a log: retention by age may trim \
        late, and the first read by time is slow; fix: none, the node writes a new summary");
    None
}

/// Durably replaces the summary.
pub(crate) fn write(data_dir: &Path, log: LogId, summary: &Summary) -> io::Result<()> {
    let folder = data_dir.join(FOLDER);
    // Not `create_dir_all`: a data directory that was moved away must not come back.
    match std::fs::create_dir(&folder) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        created => created.and_then(|()| sync_directory(data_dir))?,
    }
    atomic_file::write(&folder.join(log.to_string()), &summary::encode(summary))
}
