//! Gives the space of deleted segment files back in small steps.
//!
//! A file system frees a file when its last descriptor closes. If it also discards the blocks, a
//! whole segment at once can hold up all writes for 300 ms. So a thread first shrinks the file, at
//! the node's pace (`pace.rs`). The file has no name by then, so a crash leaves nothing behind.
//! Where space may be needed soon, a file goes at once.
//!
//! What a discard costs differs by a factor of hundreds between disks. So the thread also rests
//! after each step, in proportion to the time that the step took.

use super::pace::Pace;
use millrace_wire::limits::{
    BACKGROUND_SLICE, FREEING_FILES, FREEING_PATIENCE_S, FREEING_REST, FREEING_REST_MS,
    FREEING_ROOM, FREEING_STEP,
};
use rustix::process::{Resource, getrlimit};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The deleted files that wait to be shrunk, each with the time of its deletion.
#[derive(Debug)]
pub(crate) struct Freeing {
    sender: SyncSender<(File, Instant)>,
    waiting: Mutex<Receiver<(File, Instant)>>,
}

impl Freeing {
    pub(super) fn new() -> Freeing {
        let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let (sender, waiting) = sync_channel(FREEING_FILES.min(descriptors as usize / 64));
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
            let _ = self.sender.try_send((file, Instant::now()));
        }
    }

    /// The freeing thread.
    pub(crate) fn run(&self, pace: &Pace) {
        let waiting = self.waiting.lock().expect("a panic aborts the process");
        for (file, deleted) in waiting.iter() {
            // After an error, closing the file frees the rest.
            let _ = shrink(&file, |took| {
                pace.rest(rest_after(took, deleted.elapsed()));
                pace.wait_for_work(BACKGROUND_SLICE);
            });
        }
    }
}

/// The rest after a step that `took` so long, in a file that has `waited` so long.
fn rest_after(took: Duration, waited: Duration) -> Duration {
    match waited.as_secs() {
        FREEING_PATIENCE_S.. => Duration::ZERO,
        _ => (took * FREEING_REST).min(Duration::from_millis(FREEING_REST_MS)),
    }
}

/// Streams are refused from a twentieth of the disk on, so they never wait for a file in the queue.
fn has_room(file: &File) -> io::Result<bool> {
    let disk = rustix::fs::fstatvfs(file)?;
    let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    Ok(free_bytes >= FREEING_ROOM && disk.f_bavail >= disk.f_blocks / 10)
}

/// A file that still has a name is a spare, or somebody's hard link.
fn may_shrink(file: &File) -> io::Result<bool> {
    let found = file.metadata()?;
    let is_large = found.len().min(found.blocks() * 512) > FREEING_STEP;
    Ok(found.nlink() == 0 && is_large && has_room(file)?)
}

/// After each step, `wait` gets the time that it took.
fn shrink(file: &File, mut wait: impl FnMut(Duration)) -> io::Result<()> {
    while may_shrink(file)? {
        let began = Instant::now();
        file.set_len(file.metadata()?.len().saturating_sub(FREEING_STEP))?;
        wait(began.elapsed());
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
        freeing
            .waiting
            .lock()
            .unwrap()
            .try_recv()
            .ok()
            .map(|it| it.0)
    }

    #[test]
    fn a_deleted_file_shrinks_by_one_step_for_each_turn() {
        let (freeing, (folder, file)) = (Freeing::new(), written());
        delete(folder.path());
        let has_room = has_room(&file).unwrap();
        freeing.close(file);
        let Some(file) = queued(&freeing) else {
            return assert!(!has_room, "only a nearly full disk frees it at once");
        };
        let mut steps = Vec::new();
        let note = |_| steps.push(file.metadata().unwrap().len() / FREEING_STEP);
        shrink(&file, note).unwrap();
        assert_eq!(steps[..3], [3, 2, 1]);
    }

    #[test]
    fn slow_discards_take_a_tenth_of_the_time_but_always_end() {
        let (ms, s) = (Duration::from_millis, Duration::from_secs);
        assert_eq!(rest_after(ms(2), s(0)), ms(18));
        assert_eq!(rest_after(s(1), s(0)), ms(FREEING_REST_MS));
        assert_eq!(rest_after(ms(2), s(FREEING_PATIENCE_S)), ms(0));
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
