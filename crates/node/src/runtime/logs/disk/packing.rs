//! Runs a core's operations on packed segments and dense parts on other threads.
//!
//! Acknowledgements wait for the core's file threads, so these operations have threads of their
//! own. One makes the packed copies, which takes long. The others read and swap. A read fetches its
//! frames into memory outside the pool, so it never waits for a buffer, and the core expands them.
//! `datadir/packed.rs` has the file operations.

use super::{Done, Log, OpenFile};
use crate::datadir::files::{AlignedBytes, disk_error, is_out_of_descriptors};
use crate::datadir::packed::{PackedCopy, Pages, unpack};
use crate::datadir::spares::Spares;
use crate::reactor::buffers::Pool;
use crate::reactor::local::Signal;
use millrace_engine::shard::{DiskError, DiskOp};
use millrace_wire::journal::Patch;
use millrace_wire::packed::{Fetched, Table};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::Poll;

/// What an operation has brought about.
enum Made {
    Frames(Arc<Table>, Fetched),
    /// What a read of a dense part has found, and its length.
    Bytes(AlignedBytes, usize),
    Copy(Option<PackedCopy>),
    File(OpenFile),
    /// A swap has failed, and hands back the old file.
    Unswapped(OpenFile, io::Error),
}

type Work = Box<dyn FnOnce() -> io::Result<Made> + Send>;

/// An operation that waits for a thread.
pub(crate) struct Errand {
    log: usize,
    op: DiskOp,
    work: Work,
}

pub(crate) struct Finished {
    pub(super) log: usize,
    op: DiskOp,
    made: io::Result<Made>,
}

impl Errand {
    /// Blocks the calling thread.
    pub(crate) fn carry_out(self) -> Finished {
        Finished {
            log: self.log,
            op: self.op,
            made: (self.work)(),
        }
    }
}

#[derive(Default)]
pub(crate) struct Queue {
    errands: RefCell<VecDeque<Errand>>,
    signal: Signal,
}

impl Queue {
    pub(crate) async fn next(&self) -> Errand {
        poll_fn(|context| {
            let Some(errand) = self.errands.borrow_mut().pop_front() else {
                self.signal.register(context.waker());
                return Poll::Pending;
            };
            Poll::Ready(errand)
        })
        .await
    }
}

#[derive(Default)]
pub(crate) struct Errands {
    pub(crate) copies: Queue,
    pub(crate) others: Queue,
}

impl Errands {
    /// Queues an operation of the log with this index. The buffer of a read must be held, and
    /// `patch` is what the journal has for it.
    pub(super) fn start(
        &self,
        index: usize,
        log: &mut Log,
        op: DiskOp,
        patch: Patch,
        spares: Arc<Spares>,
    ) {
        let queue = if let DiskOp::Pack { .. } = op {
            &self.copies
        } else {
            &self.others
        };
        let work = match op {
            DiskOp::Read {
                file,
                position,
                len,
                ..
            } => read(log.files[&file].clone(), position, len, patch),
            _ => work_of(op, log, spares),
        };
        queue.errands.borrow_mut().push_back(Errand {
            log: index,
            op,
            work,
        });
        queue.signal.notify();
    }
}

fn read(open: OpenFile, position: u64, len: usize, patch: Patch) -> Work {
    Box::new(move || {
        if let Some(table) = open.table {
            let fetched = table.fetch(&Pages::of(&open.file), position, len)?;
            return Ok(Made::Frames(table, fetched));
        }
        let part = open.dense.expect("the file has a dense part");
        let mut bytes = AlignedBytes::zeroed(len);
        let len = part.read(position, bytes.bytes_mut())?;
        patch.apply(position, &mut bytes.bytes_mut()[..len]);
        Ok(Made::Bytes(bytes, len))
    })
}

fn work_of(op: DiskOp, log: &mut Log, spares: Arc<Spares>) -> Work {
    match op {
        DiskOp::Pack {
            file, header, next, ..
        } => {
            // A file that is freed while this waits in the queue must give its space back.
            let from = Arc::downgrade(&log.files[&file].file);
            let part = log.files[&file].dense.as_ref().map(Arc::downgrade);
            Box::new(move || {
                let Some(from) = from.upgrade() else {
                    return Ok(Made::Copy(None));
                };
                let part = part.and_then(|it| it.upgrade());
                PackedCopy::of(&from, part.as_deref(), &header, &next, &spares).map(Made::Copy)
            })
        }
        DiskOp::Swap {
            file, is_reusable, ..
        } => {
            let copy = log.copy.take().expect("a swap follows its copy");
            // Closing a deleted file takes long, so the other thread does it.
            let old = log.files.remove(&file).expect("the file is open");
            let path = log.log_dir.path(old.name);
            Box::new(move || {
                Ok(match copy.swap(&path, &old.file, is_reusable, &spares) {
                    Ok((new, table)) => {
                        drop(old.dense);
                        spares.freeing.close(old.file);
                        Made::File(OpenFile::new(new, old.name, 0, Some(table)))
                    }
                    Err(error) => Made::Unswapped(old, error),
                })
            })
        }
        DiskOp::Discard { .. } => {
            let copy = log.copy.take();
            Box::new(move || {
                drop(copy);
                Ok(Made::Copy(None))
            })
        }
        DiskOp::Unpack { file, header, .. } => {
            let (old, log_dir) = (log.files[&file].clone(), log.log_dir.clone());
            let table = old.table.expect("the file is packed");
            Box::new(move || {
                let new = unpack(&log_dir, &old.file, &table, &header, &spares)?;
                let settled = log_dir.settled(&new);
                Ok(Made::File(OpenFile::new(new, old.name, settled, None)))
            })
        }
        _ => panic!("{op:?} is no operation on a packed file"),
    }
}

impl Finished {
    pub(super) fn apply(self, log: &mut Log, pool: &mut Pool) -> Done {
        let op = self.op;
        let result = self.made.and_then(|made| match (made, op) {
            (Made::Frames(table, fetched), DiskOp::Read { buffer, len, .. }) => {
                table.expand(&fetched, &mut pool.held_bytes_mut(buffer)[..len]);
                Ok(len)
            }
            (Made::Bytes(bytes, len), DiskOp::Read { buffer, .. }) => {
                pool.held_bytes_mut(buffer)[..len].copy_from_slice(&bytes.bytes()[..len]);
                Ok(len)
            }
            (Made::Copy(copy), _) => {
                log.copy = copy;
                Ok(log.copy.as_ref().map_or(0, PackedCopy::file_bytes) as usize)
            }
            (Made::File(open), DiskOp::Swap { file, .. } | DiskOp::Unpack { file, .. }) => {
                log.files.insert(file, open);
                Ok(0)
            }
            (Made::Unswapped(old, error), DiskOp::Swap { file, .. }) => {
                log.files.insert(file, old);
                Err(error)
            }
            _ => panic!("{op:?} ends as another operation"),
        });
        if let DiskOp::Read { buffer, .. } = op {
            pool.unhold(buffer);
        }
        let result = result.map_err(|error| match disk_error(&error) {
            _ if is_out_of_descriptors(&error) => DiskError::NoSpace,
            DiskError::NoSpace => DiskError::NoSpace,
            failed => {
                let directory = log.log_dir.directory.display();
                tracing::warn!(%error, %directory, "an operation on a packed segment failed");
                failed
            }
        });
        Done {
            log: self.log,
            ticket: op.ticket(),
            result,
        }
    }
}
