//! The WAL as `replica` sees it.
//!
//! The WAL shows a truncation only when it is done. This view hides the blocks as soon as the
//! truncation is requested, so `replica` never reports holding a block that is being erased.

use crate::replica::LogView;
use crate::wal::Log;
use millrace_wire::checkpoint::LogStart;
use millrace_wire::streams::LogKind;
use millrace_wire::topology::Topology;
use millrace_wire::types::{BlockNo, Epoch, Offset, Tick, Time};

/// The log as it will be once its truncation is done.
#[derive(Debug)]
pub(super) struct View<'a>(pub(super) &'a Log);

impl View<'_> {
    fn is_kept(&self, block: BlockNo) -> bool {
        self.0.resetting_to().is_none() && block < self.log_end()
    }

    fn start(&self) -> LogStart {
        self.0.resetting_to().unwrap_or(self.0.log_start())
    }
}

impl LogView for View<'_> {
    fn log_start(&self) -> BlockNo {
        self.start().block
    }

    fn log_end(&self) -> BlockNo {
        let end = self.0.truncating_from().unwrap_or(self.0.log_end());
        end.max(self.log_start())
    }

    fn durable_end(&self) -> BlockNo {
        match self.0.resetting_to() {
            Some(_) => self.0.committed_end(),
            None => self.0.sound_end().min(self.log_end()),
        }
    }

    fn damaged_from(&self) -> Option<BlockNo> {
        self.0.damaged_from()
    }

    fn is_truncating(&self) -> bool {
        self.0.is_truncating()
    }

    fn can_truncate(&self, from: BlockNo) -> bool {
        self.0.can_truncate(from)
    }

    fn topology(&self) -> Option<&Topology> {
        self.0.topology().filter(|it| self.is_kept(it.block))
    }

    fn bytes_written(&self) -> u64 {
        self.0.bytes_written()
    }

    fn is_sealed(&self) -> bool {
        self.0.open_end_offset() == self.0.end_offset()
    }

    fn is_in_pool(&self) -> bool {
        self.0.kind() == LogKind::Pool
    }

    fn is_compacted(&self) -> bool {
        self.0.is_compacted()
    }

    fn is_awaited(&self, now: Time) -> bool {
        !self.is_in_pool() || self.0.has_fresh_records(now)
    }

    fn waits_for_space(&self) -> bool {
        self.0.waits_for_space()
    }

    fn is_full(&self) -> bool {
        self.0.is_full()
    }

    fn held(&self, block: BlockNo) -> Option<(Epoch, u32)> {
        let start = self.start();
        if block.next() == start.block {
            return Some((start.prev_epoch, start.prev_crc));
        }
        Some((self.epoch_of(block)?, self.0.crc_of(block)?))
    }

    fn epoch_of(&self, block: BlockNo) -> Option<Epoch> {
        let start = self.start();
        if block.next() == start.block {
            return Some(start.prev_epoch);
        }
        if !self.is_kept(block) {
            return None;
        }
        self.0.epoch_of(block)
    }

    fn first_of_epoch(&self, epoch: Epoch) -> Option<BlockNo> {
        let first = self.0.first_of_epoch(epoch);
        first.filter(|block| self.is_kept(*block))
    }

    fn end_offset_of(&self, end: BlockNo) -> Option<Offset> {
        let start = self.start();
        if end == start.block {
            return Some(start.offset);
        }
        self.0.end_offset_of(end)
    }

    fn rest_from(&self, from: BlockNo) -> Option<(u64, Tick)> {
        if self.is_truncating() {
            return None;
        }
        self.0.rest_from(from)
    }
}
