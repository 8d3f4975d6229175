//! Makes a sound log of a damaged one, for `restore --incomplete`.
//!
//! A log has no holes, and begins with a segment. Of the runs of intact blocks that do, the newest
//! is taken: it has the newest records, cursors and limits, and reuses the fewest offsets. Older
//! records then look trimmed. `dump` prints all the others.

use super::{Backup, Copy, Held, Refused};
use crate::datadir::checkpoint_file::read_checkpoint;
use crate::offline::intact::{Blocks, TAG_FILE};
use crate::offline::scan::{Segment, after};
use millrace_wire::block::BlockHeader;
use millrace_wire::checkpoint::LogStart;
use millrace_wire::types::LogId;
use std::io;
use std::ops::Range;
use std::path::Path;

/// Writes the newest run of a log into the empty folder `to`.
pub(in crate::offline) fn rescue(backup: &Backup, log: LogId, to: &Path) -> io::Result<Held> {
    let remains = backup.remains(log, &[])?;
    let known = read_checkpoint(&backup.folder(log)).ok().flatten();
    let first = known.map(|it| it.log_start).unwrap_or_default();
    let run = newest_run(remains.files(), log, first)?;
    let mut copy = Copy::empty(to, log, run.start, backup.is_packed());
    let numbers = run.start.block..run.end.block;
    for file in remains
        .files()
        .iter()
        .filter(|it| numbers.contains(&it.named))
    {
        let mut blocks = Blocks::open(file, log)?;
        while let Some((header, bytes)) = blocks.next()?
            && header.block < numbers.end
        {
            let mut padded = bytes.to_vec();
            padded.resize(header.padded_len(), 0);
            copy.add(&padded).map_err(|refused| match refused {
                Refused::Files(error) => error,
                Refused::Unsound(_) | Refused::Parted(_) => io::Error::other(format!(
                    "{} reads differently each time; fix: copy the backup to another disk",
                    file.path.display()
                )),
            })?;
        }
    }
    copy.save()?;
    // A node would not keep this file up to date.
    if to.join(TAG_FILE).try_exists()? {
        std::fs::remove_file(to.join(TAG_FILE))?;
    }
    Ok(copy.held)
}

/// `first` is where the log begins.
fn newest_run(files: &[Segment], log: LogId, first: LogStart) -> io::Result<Range<LogStart>> {
    let (mut run, mut before) = (Range::default(), first);
    for file in files {
        let mut blocks = Blocks::open(file, log)?;
        while let Some((header, _)) = blocks.next()? {
            // Only a segment's header or the block before it tells the previous epoch.
            let start = file.start.unwrap_or(before);
            before = after(&header);
            if continues(&header, &run.end) {
                run.end = before;
            } else if header.first_in_segment && continues(&header, &start) {
                run = start..before;
            }
        }
    }
    Ok(run)
}

fn continues(header: &BlockHeader, end: &LogStart) -> bool {
    header.block == end.block && header.prev_header_crc == end.prev_crc
}
