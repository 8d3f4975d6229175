//! Gives the space of deleted segment files back in small steps.
//!
//! A file system frees a file when its last descriptor closes. If it also discards the blocks, a
//! whole segment at once can hold up all writes for 200 ms. So a thread first shrinks the file, at
//! the node's pace (`pace.rs`). The file has no name by then, so a crash leaves nothing behind.
//! Where space may be needed soon, a file goes at once.

use super::pace::Pace;
use millrace_wire::limits::{BACKGROUND_SLICE, FREEING_FILES, FREEING_ROOM, FREEING_STEP};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};

/// The deleted files that wait to be shrunk.
#[derive(Debug)]
pub(crate) struct Freeing {
    sender: SyncSender<File>,
    waiting: Mutex<Receiver<File>>,
}

impl Freeing {
    pub(super) fn new() -> Freeing {
        let (sender, waiting) = sync_channel(FREEING_FILES);
        Freeing {
            sender,
            waiting: Mutex::new(waiting),
        }
    }

    /// Closes a file that has left its log. It may block.
    pub(crate) fn close(&self, file: Arc<File>) {
        // A read that is still under way needs the whole file, and closes it later.
        if let Some(file) = Arc::into_inner(file)
            && may_shrink(&file).is_ok_and(|it| it)
        {
            // If too many files wait, this one goes at once.
            let _ = self.sender.try_send(file);
        }
    }

    /// The freeing thread.
    pub(crate) fn run(&self, pace: &Pace) {
        let waiting = self.waiting.lock().expect("a panic aborts the process");
        for file in waiting.iter() {
            // After an error, closing the file frees the rest.
            let _ = shrink(&file, || pace.wait_for_work(BACKGROUND_SLICE));
        }
    }
}

/// A file that still has a name is a spare, or somebody's hard link.
fn may_shrink(file: &File) -> io::Result<bool> {
    let (found, disk) = (file.metadata()?, rustix::fs::fstatvfs(file)?);
    let has_room = disk.f_bavail.saturating_mul(disk.f_frsize) >= FREEING_ROOM;
    Ok(found.nlink() == 0 && found.len().min(found.blocks() * 512) > FREEING_STEP && has_room)
}

fn shrink(file: &File, mut wait: impl FnMut()) -> io::Result<()> {
    while may_shrink(file)? {
        wait();
        file.set_len(file.metadata()?.len().saturating_sub(FREEING_STEP))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::path::Path;

    const LEN: u64 = 4 * FREEING_STEP;

    /// A folder on the disk of the build, and a written file in it.
    fn written() -> (tempfile::TempDir, Arc<File>) {
        let executable = std::env::current_exe().unwrap();
        let folder = tempfile::tempdir_in(executable.parent().unwrap()).unwrap();
        let path = folder.path().join("segment");
        fs::write(&path, vec![7; LEN as usize]).unwrap();
        let file = File::options().write(true).open(path).unwrap();
        file.sync_all().unwrap();
        (folder, Arc::new(file))
    }

    fn delete(folder: &Path) {
        fs::remove_file(folder.join("segment")).unwrap();
    }

    fn queued(freeing: &Freeing) -> Option<File> {
        freeing.waiting.lock().unwrap().try_recv().ok()
    }

    #[test]
    fn a_deleted_file_shrinks_by_one_step_for_each_turn() {
        let (freeing, (folder, file)) = (Freeing::new(), written());
        delete(folder.path());
        let disk = rustix::fs::fstatvfs(&file).unwrap();
        let has_room = disk.f_bavail * disk.f_frsize >= FREEING_ROOM;
        freeing.close(file);
        let Some(file) = queued(&freeing) else {
            return assert!(!has_room, "only a nearly full disk frees it at once");
        };
        let mut steps = Vec::new();
        let note = || steps.push(file.metadata().unwrap().len() / FREEING_STEP);
        shrink(&file, note).unwrap();
        assert_eq!(steps[..3], [4, 3, 2]);
    }

    #[test]
    fn a_file_that_is_read_or_has_a_hard_link_stays_whole() {
        let (freeing, (folder, file)) = (Freeing::new(), written());
        fs::hard_link(folder.path().join("segment"), folder.path().join("link")).unwrap();
        delete(folder.path());
        freeing.close(file);
        assert!(queued(&freeing).is_none());

        let (folder, file) = written();
        delete(folder.path());
        let reader = file.clone();
        freeing.close(file);
        assert!(queued(&freeing).is_none());
        assert_eq!(reader.metadata().unwrap().len(), LEN);
    }
}
