//! Reads and replaces the checkpoint of a log that is not open. These functions block.

use super::hard_links::open_unshared;
use super::unreadable::read_at;
use millrace_wire::checkpoint::{self, Checkpoint, Journalled};
use millrace_wire::limits::CHECKPOINT_COPY;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

fn copies(directory: &Path) -> io::Result<Vec<Option<Checkpoint>>> {
    let file = File::open(directory.join("checkpoint"))?;
    let len = file.metadata()?.len().min(2 * CHECKPOINT_COPY as u64);
    let mut bytes = vec![0; len as usize];
    read_at(&file, &mut bytes, 0)?;
    Ok(Vec::from_iter(
        bytes.chunks(CHECKPOINT_COPY).map(checkpoint::read),
    ))
}

/// The newer sound copy.
pub(crate) fn read_checkpoint(directory: &Path) -> io::Result<Option<Checkpoint>> {
    let sound = copies(directory)?.into_iter().flatten();
    Ok(sound.max_by_key(|known| known.sequence))
}

/// Writes both copies, the older or damaged one first. So a crash always leaves a sound one.
pub(crate) fn write_checkpoint(directory: &Path, known: &Checkpoint) -> io::Result<()> {
    if let Some(Journalled::In(number)) = known.journal {
        // The next replay would undo the change that this checkpoint records.
        let why = format!("{number}.journal is not replayed; fix: start the node, and see its log");
        return Err(io::Error::other(why));
    }
    let old = copies(directory)?;
    let mut order = [0, 1];
    order.sort_by_key(|at| old.get(*at)?.as_ref().map(|it| it.sequence));
    let file = open_unshared(&directory.join("checkpoint"))?;
    let mut bytes = vec![0; CHECKPOINT_COPY];
    checkpoint::write(&mut bytes, known);
    for copy in order {
        file.write_all_at(&bytes, (copy * CHECKPOINT_COPY) as u64)?;
        file.sync_all()?;
    }
    Ok(())
}
