//! Writes the checkpoint: both copies, one after the other.
//!
//! A save is done when both copies are durable. Changes made during a write share the next write.
//! The older or damaged copy is written first, so one sound copy always holds every finished save.
//! The format is in `wire/src/checkpoint.rs`.

use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use crate::wal::disk::{Disk, Purpose};
use crate::wal::job::reader::ReadableFile;
use crate::wal::op::CHECKPOINT_FILE;
use crate::wal::output::{Output, SaveId};
use millrace_wire::checkpoint::{self, Checkpoint, LogStart};
use millrace_wire::limits::CHECKPOINT_COPY;
use millrace_wire::types::{BlockNo, BufferId};

/// The whole checkpoint file, with both copies.
pub(crate) const CHECKPOINT: ReadableFile = ReadableFile {
    file: CHECKPOINT_FILE,
    len: 2 * CHECKPOINT_COPY as u64,
    base: BlockNo(0),
};

#[derive(Debug, Default)]
pub(crate) struct Saver {
    /// What the next save will write.
    checkpoint: Checkpoint,
    wanted: SaveId,
    saved: SaveId,
    /// Which copy is written first: the older or damaged one.
    first_copy: u64,
    writing: Option<Writing>,
    /// [`recorded_end`] of the last save that is done.
    recorded_end: BlockNo,
}

#[derive(Debug)]
struct Writing {
    id: SaveId,
    buffer: BufferId,
    copies_done: u64,
    recorded_end: BlockNo,
    in_flight: bool,
}

impl Saver {
    pub(crate) fn new(checkpoint: Checkpoint, first_copy: u64) -> Saver {
        Saver {
            checkpoint,
            first_copy,
            ..Saver::default()
        }
    }

    /// The checkpoint with all changes, saved or not.
    pub(crate) fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    pub(crate) fn save(&mut self, change: impl FnOnce(&mut Checkpoint)) -> SaveId {
        change(&mut self.checkpoint);
        self.wanted.0 += 1;
        self.wanted
    }

    /// Saves a checkpoint that no longer refers to any block from `from` on.
    pub(crate) fn lower(&mut self, from: BlockNo) -> SaveId {
        self.save(|saved| {
            saved.scan_from = saved.scan_from.min(from);
            saved.high_watermark = saved.high_watermark.min(from);
            saved.faulty.retain(|(first, _)| *first < from);
            for (_, end) in &mut saved.faulty {
                *end = from.min(*end);
            }
        })
    }

    /// Saves the checkpoint of an empty log that starts at `start`.
    pub(crate) fn restart_at(&mut self, start: LogStart) -> SaveId {
        self.save(|saved| {
            saved.log_start = start;
            (saved.scan_from, saved.high_watermark) = (start.block, start.block);
            saved.faulty.clear();
            saved.deleting = false;
        })
    }

    /// The checkpoint on the disk says that the blocks below this one are durable and committed.
    pub(crate) fn recorded_end(&self) -> BlockNo {
        self.recorded_end.min(recorded_end(&self.checkpoint))
    }

    pub(crate) fn last_wanted(&self) -> SaveId {
        self.wanted
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.writing.is_none() && self.wanted == self.saved
    }

    pub(crate) fn is_saved(&self, id: SaveId) -> bool {
        self.saved >= id
    }

    pub(crate) fn poll(&mut self, disk: &mut Disk, buffers: &mut dyn Buffers) -> Option<()> {
        if self.writing.is_none() && self.wanted > self.saved {
            let buffer = disk.take(CHECKPOINT_COPY, buffers)?;
            self.checkpoint.sequence += 1;
            checkpoint::write(buffers.bytes_mut(buffer), &self.checkpoint);
            self.writing = Some(Writing {
                id: self.wanted,
                buffer,
                copies_done: 0,
                recorded_end: recorded_end(&self.checkpoint),
                in_flight: false,
            });
        }
        let writing = self.writing.as_mut().filter(|writing| !writing.in_flight)?;
        writing.in_flight = true;
        let copy = (self.first_copy + writing.copies_done) % 2;
        let (position, buffer) = (copy * CHECKPOINT_COPY as u64, writing.buffer);
        let bytes = 0..CHECKPOINT_COPY;
        disk.write(Purpose::Save, CHECKPOINT_FILE, position, buffer, bytes);
        Some(())
    }

    /// One copy is durable.
    pub(crate) fn on_written(&mut self, disk: &mut Disk) {
        let writing = self.writing.as_mut().expect("a copy was being written");
        assert!(
            writing.in_flight,
            "the two copies are written one after the other"
        );
        writing.in_flight = false;
        writing.copies_done += 1;
        if writing.copies_done == 2 || faults::active(Fault::OneCheckpointCopy) {
            self.saved = writing.id;
            self.recorded_end = writing.recorded_end;
            disk.release(self.release());
            disk.say(Output::Saved(self.saved));
        }
    }

    /// Ends the current write, if any, and returns its buffer.
    pub(crate) fn release(&mut self) -> Option<BufferId> {
        self.writing.take().map(|writing| writing.buffer)
    }
}

fn recorded_end(checkpoint: &Checkpoint) -> BlockNo {
    checkpoint.scan_from.min(checkpoint.high_watermark)
}

/// Returns the newer valid copy, and which copy to write first. `None` if neither is valid.
pub(crate) fn read_copies(bytes: &[u8]) -> Option<(Checkpoint, u64)> {
    let (first, second) = bytes[..2 * CHECKPOINT_COPY].split_at(CHECKPOINT_COPY);
    match (checkpoint::read(first), checkpoint::read(second)) {
        (Some(one), Some(other)) if other.sequence > one.sequence => Some((other, 0)),
        (Some(one), Some(other)) if other.sequence == one.sequence => Some((one, 0)),
        (Some(one), _) => Some((one, 1)),
        (None, other) => Some((other?, 0)),
    }
}
