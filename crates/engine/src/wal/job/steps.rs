//! Background changes to the files of a log, carried out one after the other.
//!
//! Recovery, truncation, trimming and repair queue their changes here. A step starts only when the
//! step before is durable, so a crash leaves a prefix of the queue done.
//!
//! A packed file is unpacked before the first step that writes to it. Read `truncate.rs` next.

use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use crate::wal::disk::{Disk, Purpose, Work};
use crate::wal::op::{DiskOp, Kept};
use crate::wal::output::SaveId;
use crate::wal::write::saver::Saver;
use millrace_wire::limits::SEGMENT_HEADER;
use millrace_wire::segment::{self, SegmentHeader};
use millrace_wire::types::{BlockNo, BufferId, FileId};
use std::collections::VecDeque;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    /// Wait until both copies of the checkpoint hold this save.
    Saved(SaveId),
    /// Write zeros: file, position, length.
    Zero(FileId, u64, usize),
    /// Write a buffer, then release it: file, position, buffer, length.
    Write(FileId, u64, BufferId, usize),
    Header(FileId, SegmentHeader),
    /// Write a segment's first block, and keep its buffer: file, buffer, length.
    FirstBlock(FileId, BufferId, usize),
    Keep {
        kept: Kept,
        is_forced: bool,
    },
    Unkeep(Kept),
    Create(FileId, SegmentHeader),
    /// Unpack a file, if it is packed.
    Unpack(FileId),
    Name(FileId, BlockNo),
    Free(FileId),
    /// Free a file that may be reused as it is.
    Recycle(FileId),
    Sync(FileId),
    SyncDirectory,
}

/// The steps that have not started yet.
#[derive(Debug, Default)]
pub(crate) struct Steps(VecDeque<(Work, Step)>);

impl Steps {
    pub(crate) fn push(&mut self, work: Work, steps: impl IntoIterator<Item = Step>) {
        self.0.extend(steps.into_iter().map(|step| (work, step)));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether other work may go before all steps. A trim can free thousands of files, and no
    /// change of a file in use depends on that.
    pub(crate) fn may_be_overtaken(&self) -> bool {
        let is_trim =
            |(work, _): &(Work, Step)| *work == Work::Trim && !faults::active(Fault::WaitForTrim);
        self.0.iter().all(is_trim)
    }

    /// Frees an unused file as soon as possible.
    pub(crate) fn free_soon(&mut self, file: FileId) {
        let at = if self.may_be_overtaken() {
            0
        } else {
            self.0.len()
        };
        self.0.insert(at, (Work::Trim, Step::Free(file)));
    }

    /// Whether the file that was given to `free_soon` may still be there.
    pub(crate) fn is_freeing(&self, file: FileId, disk: &Disk) -> bool {
        if faults::active(Fault::WaitForTrim) {
            return !self.is_empty() || disk.has_background_op();
        }
        let is_queued = |(_, step): &(Work, Step)| matches!(step, Step::Free(it) if *it == file);
        disk.is_freeing(file) || self.0.iter().any(is_queued)
    }

    /// Starts the next step. None if there is no step, or it waits for a save, a read or a buffer.
    pub(crate) fn start_next(
        &mut self,
        disk: &mut Disk,
        saver: &Saver,
        buffers: &mut dyn Buffers,
    ) -> Option<()> {
        // A file cannot be freed while a load reads it. Later steps may overtake that one.
        let is_read = |step: &Step| match step {
            Step::Free(file) | Step::Recycle(file) => disk.is_using(*file),
            _ => false,
        };
        let at = self.0.iter().position(|(_, step)| !is_read(step))?;
        let (work, step) = self.0[at];
        let purpose = Purpose::Background(work);
        if let Step::Unpack(file)
        | Step::Zero(file, ..)
        | Step::Write(file, ..)
        | Step::Header(file, _) = step
            && disk.is_packed(file)
            && !faults::active(Fault::WriteToPacked)
        {
            disk.unpack(purpose, file);
            return Some(());
        }
        match step {
            Step::Unpack(_) => {}
            Step::Saved(id) if saver.is_saved(id) => {}
            Step::Saved(_) => return None,
            Step::Zero(file, position, len) => {
                let buffer = disk.take(len, buffers)?;
                buffers.bytes_mut(buffer)[..len].fill(0);
                disk.write(purpose, file, position, buffer, 0..len);
            }
            Step::Write(file, at, buffer, len) => disk.write(purpose, file, at, buffer, 0..len),
            Step::FirstBlock(file, buffer, len) => {
                disk.write(purpose, file, SEGMENT_HEADER as u64, buffer, 0..len);
            }
            Step::Keep { kept, is_forced } => disk.submit(purpose, |ticket| DiskOp::Keep {
                ticket,
                kept,
                is_forced,
            }),
            Step::Unkeep(kept) => disk.submit(purpose, |ticket| DiskOp::Unkeep { ticket, kept }),
            Step::Create(file, header) => disk.submit(purpose, |ticket| DiskOp::Create {
                ticket,
                file,
                header,
            }),
            Step::Header(file, header) => {
                let buffer = disk.take(SEGMENT_HEADER, buffers)?;
                segment::write(buffers.bytes_mut(buffer), &header);
                disk.write(purpose, file, 0, buffer, 0..SEGMENT_HEADER);
            }
            Step::Name(file, base) => {
                disk.submit(purpose, |ticket| DiskOp::Name { ticket, file, base });
            }
            Step::Free(file) | Step::Recycle(file) => disk.submit(purpose, |ticket| DiskOp::Free {
                ticket,
                file,
                is_reusable: matches!(step, Step::Recycle(_)),
            }),
            Step::Sync(file) => disk.submit(purpose, |ticket| DiskOp::Sync { ticket, file }),
            Step::SyncDirectory => disk.submit(purpose, |ticket| DiskOp::SyncDirectory { ticket }),
        }
        self.0.remove(at).map(drop)
    }

    /// Drops the first step of `work`, whose file found no room to be unpacked.
    pub(crate) fn give_up(&mut self, work: Work, disk: &mut Disk) {
        let at = self
            .0
            .iter()
            .position(|(own, _)| *own == work)
            .expect("it waits for its file");
        if let Some((_, Step::Write(_, _, buffer, _))) = self.0.remove(at) {
            disk.release([buffer]);
        }
    }

    pub(crate) fn close(&mut self, disk: &mut Disk) {
        for (_, step) in self.0.drain(..) {
            if let Step::Write(_, _, buffer, _) = step {
                disk.release([buffer]);
            }
        }
    }
}
