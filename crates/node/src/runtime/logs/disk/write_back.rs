//! Writes a generation of the journal back, on a blocking thread.
//!
//! Each file's blocks go into its dense part if that takes them, and else into the padded file,
//! which has the space for them. The writes are spread over a quarter of a generation, unless an
//! operation waits or the ring is filling. All files are synced at the end, so that they share the
//! file system's commit.

use crate::datadir::dense::{DensePart, DenseSize};
use crate::datadir::files::AlignedBytes;
use crate::datadir::journal::write_patch;
use crate::datadir::spares::Spares;
use millrace_engine::journal::{OpenFile, Patches};
use millrace_wire::journal::{Mark, Patch};
use millrace_wire::limits::{DISK_ALIGNMENT, JOURNAL_GENERATION_MS, JOURNAL_SLICE};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

const SPREAD: Duration = Duration::from_millis(JOURNAL_GENERATION_MS / 4);

/// The files of one segment.
pub(super) struct Target {
    pub(super) padded: Arc<File>,
    pub(super) dense: Option<Arc<DensePart>>,
}

pub(super) struct WriteBack {
    pub(super) patches: Arc<Patches>,
    /// One for each patch.
    pub(super) targets: Vec<Target>,
    pub(super) is_dense: bool,
    pub(super) mark: Mark,
    pub(super) journal: Arc<File>,
    /// Whether each write to a padded file or the journal is durable by itself.
    pub(super) dsync: bool,
    pub(super) is_urgent: Arc<AtomicBool>,
    pub(super) spares: Arc<Spares>,
}

/// How far a write-back has come, in padded bytes.
struct Progress {
    began: Instant,
    done: usize,
    all: usize,
}

impl WriteBack {
    /// Returns the size of each dense part.
    pub(super) fn carry_out(self) -> io::Result<Vec<(OpenFile, DenseSize)>> {
        let mut progress = Progress {
            began: Instant::now(),
            done: 0,
            all: self.patches.values().map(Patch::covered_bytes).sum(),
        };
        let mut slice = AlignedBytes::zeroed(JOURNAL_SLICE);
        let (mut steps, mut rest) = (Vec::new(), Vec::new());
        for (patch, target) in self.patches.values().zip(&self.targets) {
            let part = target.dense.as_ref().filter(|_| self.is_dense);
            self.wait_for_turn(&progress);
            match part.map(|it| (it, self.counted(0, || it.begin_step(patch)))) {
                Some((part, Ok(Some(step)))) => {
                    progress.done += patch.covered_bytes();
                    steps.push((part, step, (patch, target)));
                }
                _ => rest.push((patch, target)),
            }
        }
        for (part, step, work) in steps {
            if self.counted(0, || part.finish_step(step)).is_err() {
                rest.push(work);
            }
        }
        for (patch, target) in &rest {
            target.dense.iter().try_for_each(|it| it.undo_step())?;
            write_patch(patch, &target.padded, &mut slice, |len, write| {
                self.wait_for_turn(&progress);
                progress.done += len;
                self.counted(len, write)
            })?;
        }
        rest.iter().try_for_each(|(_, it)| self.sync(&it.padded))?;
        let page = &mut slice.bytes_mut()[..DISK_ALIGNMENT];
        self.mark.write(page);
        for position in self.mark.positions() {
            self.journal.write_all_at(page, position)?;
            self.sync(&self.journal)?;
        }
        let files = self.patches.keys().zip(&self.targets);
        let sizes = files.filter_map(|(file, it)| Some((*file, it.dense.as_ref()?.size())));
        Ok(sizes.collect())
    }

    fn wait_for_turn(&self, progress: &Progress) {
        let due = progress.began + SPREAD.mul_f64(progress.done as f64 / progress.all as f64);
        while Instant::now() < due && !self.is_urgent.load(Relaxed) {
            let left = due.saturating_duration_since(Instant::now());
            std::thread::sleep(left.min(SPREAD / 100));
        }
    }

    /// Does a write, which earns credit for so many bytes. A dense part needs no zeros or copy.
    fn counted<T>(&self, len: usize, write: impl FnOnce() -> T) -> T {
        self.spares.pace.write_begins(len);
        let written = write();
        self.spares.pace.write_ends();
        written
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        if self.dsync { Ok(()) } else { file.sync_data() }
    }
}
