//! Runs the checks of `walk.rs` and `search.rs` on the files of a log that is not in service.
//!
//! Salvage and backup check blocks this way, so they accept exactly the blocks that recovery
//! accepts. Nothing is written. `offline/scan.rs` does the file I/O.

use super::disk::{Disk, Work};
use super::job::reader::{ReadableFile, Reader};
use super::job::search::Search;
use super::job::walk::{Seen, Walk, is_sound};
use super::op::{DiskError, DiskOp, DiskResult};
use super::read::index::Tail;
use crate::buffers::Buffers;
use millrace_wire::block::BlockHeader;
use millrace_wire::checkpoint::LogStart;
use millrace_wire::types::{BlockNo, FileId, LogId};

/// The I/O layer for offline checks: buffers, and synchronous disk operations.
pub trait Shell: Buffers {
    /// Carries out one operation.
    fn carry_out(&mut self, op: DiskOp) -> DiskResult;
}

/// One segment file.
pub struct Offline<S> {
    shell: S,
    log: LogId,
    place: ReadableFile,
    reader: Reader,
}

impl<S: Shell> Offline<S> {
    /// Reads a file of `len` bytes that the shell has open, and that begins with block `base`.
    pub fn new(shell: S, log: LogId, file: FileId, len: u64, base: BlockNo) -> Offline<S> {
        Offline {
            shell,
            log,
            place: ReadableFile { file, len, base },
            reader: Reader::default(),
        }
    }

    /// The block at `position`, if it is sound and continues `before`.
    pub fn block(
        &mut self,
        position: u64,
        before: &LogStart,
    ) -> Result<Option<BlockHeader>, DiskError> {
        let walk = Walk {
            log: self.log,
            place: self.place,
            position,
            tail: Tail::at_start(before),
        };
        self.run(|reader, buffers| match walk.block(reader, buffers)? {
            Seen::Block(header, _) => Some(Some(header)),
            Seen::Bad(_) => Some(None),
        })
    }

    /// All sound blocks numbered `from` or higher, from `position` to the end of the file.
    pub fn search(&mut self, position: u64, from: BlockNo) -> Result<Vec<BlockHeader>, DiskError> {
        let (place, mut found) = (self.place, Vec::new());
        let mut search = Search::new(self.log, from, [place].into(), position);
        self.run(|reader, buffers| search.run(reader, buffers))?;
        for mark in search.marks() {
            found.extend(self.run(|reader, buffers| {
                let bytes = reader.get(place, mark.position, mark.header.padded_len(), buffers)?;
                Some(is_sound(bytes, &mark.header).then_some(mark.header))
            })?);
        }
        Ok(found)
    }

    /// Repeats a step until the reader has all the bytes that it needs.
    fn run<T>(
        &mut self,
        mut step: impl FnMut(&mut Reader, &S) -> Option<T>,
    ) -> Result<T, DiskError> {
        loop {
            if let Some(done) = step(&mut self.reader, &self.shell) {
                return Ok(done);
            }
            let mut disk = Disk::default();
            self.reader
                .poll(Work::Recover, false, &mut disk, &mut self.shell);
            let read = disk.poll_op().expect("the shell never refuses a buffer");
            let count = self.shell.carry_out(read)?;
            self.reader.on_done(count, &mut self.shell);
        }
    }
}
