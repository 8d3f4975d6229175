//! A log's part in its core's journal (`journal.rs`).
//!
//! The checkpoint names the journal before the first block goes there, and until a clean stop has
//! seen the last one reach its file. So no start can overlook blocks that the files lack.

use super::saver::Saver;
use crate::faults::{self, Fault};
use crate::journal::Switch;
use crate::wal::disk::{Disk, Purpose, Work};
use crate::wal::op::{DiskOp, Sharing};
use crate::wal::output::SaveId;
use millrace_wire::checkpoint::Journalled;

#[derive(Debug, Default)]
pub(crate) struct Journalling {
    /// The save that names the journal.
    named: Option<SaveId>,
}

impl Journalling {
    /// The log has a small write. Returns whether the core's journal is in use.
    pub(crate) fn join(&mut self, switch: Option<&Switch>, saver: &mut Saver) -> bool {
        let Some(switch) = switch.filter(|it| it.is_on()) else {
            return false;
        };
        let journal = Some(Journalled::In(switch.number()));
        self.named
            .get_or_insert_with(|| saver.save(|saved| saved.journal = journal));
        true
    }

    pub(crate) fn sharing(&self, saver: &Saver) -> Sharing {
        match self.named {
            Some(id) if saver.is_saved(id) || faults::active(Fault::JournalUnnamed) => {
                Sharing::Allowed
            }
            _ => Sharing::NotYet,
        }
    }

    /// The log stops, and has written its last block. Returns whether it must wait for an operation
    /// before its checkpoint may forget the journal.
    pub(crate) fn leave(&mut self, disk: &mut Disk) -> bool {
        let waits = self.named.take().is_some() && !faults::active(Fault::StopLeavesJournal);
        if waits {
            let purpose = Purpose::Background(Work::LeaveJournal);
            disk.submit(purpose, |ticket| DiskOp::SyncDirectory { ticket });
        }
        waits
    }
}
