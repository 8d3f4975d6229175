//! Reads and writes the summary files of a core's logs, `summaries/<log>` in the data directory.
//!
//! The log decides when its summary is due (`wal/summary.rs`). No append waits for a summary, and a
//! log works without one, so a failure here is only a warning.

use super::driver::Core;
use crate::atomic_file;
use crate::datadir::files::sync_directory;
use crate::limits::SUMMARY_EVERY_MS;
use crate::reactor::local::Signal;
use crate::reactor::timer::sleep;
use crate::types::LogId;
use crate::wire::summary::{self, Summary};
use futures_lite::future::or;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

const FOLDER: &str = "summaries";

/// The summary that the last process left, if it is sound. This blocks.
pub(super) fn read(data_dir: &Path, log: LogId) -> Option<Summary> {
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

fn write(data_dir: &Path, log: LogId, summary: &Summary) -> io::Result<()> {
    let folder = data_dir.join(FOLDER);
    // Not `create_dir_all`: a data directory that was moved away must not come back.
    match std::fs::create_dir(&folder) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        created => created.and_then(|()| sync_directory(data_dir))?,
    }
    atomic_file::write(&folder.join(log.to_string()), &summary::encode(summary))
}

/// Saves the summaries that are due until `stopped` is signalled, and then the last ones.
pub(super) async fn keep(core: &Core, stopped: &Signal) {
    let (mut is_last, mut has_failed) = (false, false);
    while !is_last {
        let pause = async {
            sleep(Duration::from_millis(*SUMMARY_EVERY_MS.start())).await;
            false
        };
        let stop = async {
            stopped.wait().await;
            true
        };
        is_last = or(stop, pause).await;
        for (index, log) in core.logs().iter().copied().enumerate() {
            let Some(summary) = core.poll_summary(index, is_last) else {
                continue;
            };
            let data_dir = core.node.config.node.data_dir.clone();
            let job = move || write(&data_dir, log, &summary);
            let result = core.blocking().run(job).await;
            if let (Err(error), false) = (&result, has_failed) {
                tracing::warn!(%log, %error, "cannot save the summary of a log: after a restart, \
                    retention by age may trim late; fix: check the space and the permissions of \
                    node.data_dir");
            }
            has_failed = result.is_err();
        }
    }
}
