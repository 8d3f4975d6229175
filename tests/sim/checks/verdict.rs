//! A checker's failure report: a name that scripts can match, and the details.
//!
//! The names are a closed set, so that a test of the checkers can cover each of them. A verdict
//! never ends the process by itself: the caller prints it, with the seed. Read `checker.rs` next.

use core::fmt;

/// What went wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Name {
    /// An acknowledged batch is not in the log, or not where its answer said.
    AckedLost,
    /// A node has erased the last copy of a committed block.
    LastCopyErased,
    /// A batch is in the log twice, or was answered twice.
    AckedTwice,
    /// Batches of one session are not in the order in which they were sent.
    Reordered,
    /// A batch that was refused for good is in the log.
    RefusedAppended,
    /// Committed bytes differ between two nodes, or from what the client made.
    BytesDiffer,
    /// An answer was given before the disks held what it promises.
    AckedBeforeDurable,
    /// A watermark moved back, or ran ahead of the data it describes.
    WatermarkWentBack,
    /// A committed block changed.
    CommittedChanged,
    /// Credit was lost, or made out of nothing.
    CreditLeak,
    /// A node holds more buffers than its bounds add up to, or never gives one back.
    MemoryUnbounded,
    /// A read returned what it must not.
    ReadWrong,
    /// A node's producer state differs from the log, or the node misjudges a sequence.
    ProducersDiffer,
    /// Two nodes led in one epoch, or an ineligible node led.
    TwoLeaders,
    /// A new primary took records while a log of the old primary was still open.
    TwoWriters,
    /// A cluster wrote records after a topology that names another primary.
    BehindTopology,
    /// Two clusters wrote blocks in one epoch.
    EpochShared,
    /// A mirror was sent a block that is not committed.
    FedUncommitted,
    /// A mirror was sent a block that a forced promotion left behind.
    FedStale,
    /// A mirror stopped as diverged, though all its blocks are the primary's.
    FalselyDiverged,
    /// A restarted log lacks a topology that it had time to save.
    OrderForgotten,
    /// A cluster took appends or changed its role against the rules of the star.
    WrongRole,
    /// A block was trimmed before it reached the age of the retention.
    TrimmedEarly,
    /// A roster was written or used against the rules of a move.
    RosterBroken,
    /// A node deleted a copy that is still needed.
    VoterDeleted,
    /// A committed block is lost, or a set waits, in a way that the manual excuses (`harm.rs`). The
    /// run ends here, and is counted.
    Undecidable,
    /// A required event missed its deadline.
    Stuck,
    /// An assertion of the code under test failed.
    Panic,
}

impl Name {
    /// The name as scripts know it.
    pub fn text(self) -> &'static str {
        match self {
            Name::AckedLost => "acked_lost",
            Name::LastCopyErased => "last_copy_erased",
            Name::AckedTwice => "acked_twice",
            Name::Reordered => "reordered",
            Name::RefusedAppended => "refused_appended",
            Name::BytesDiffer => "bytes_differ",
            Name::AckedBeforeDurable => "acked_before_durable",
            Name::WatermarkWentBack => "watermark_went_back",
            Name::CommittedChanged => "committed_changed",
            Name::CreditLeak => "credit_leak",
            Name::MemoryUnbounded => "memory_unbounded",
            Name::ReadWrong => "read_wrong",
            Name::ProducersDiffer => "producers_differ",
            Name::TwoLeaders => "two_leaders",
            Name::TwoWriters => "two_writers",
            Name::BehindTopology => "behind_topology",
            Name::EpochShared => "epoch_shared",
            Name::FedUncommitted => "fed_uncommitted",
            Name::FedStale => "fed_stale",
            Name::FalselyDiverged => "falsely_diverged",
            Name::OrderForgotten => "order_forgotten",
            Name::WrongRole => "wrong_role",
            Name::TrimmedEarly => "trimmed_early",
            Name::RosterBroken => "roster_broken",
            Name::VoterDeleted => "voter_deleted",
            Name::Undecidable => "undecidable",
            Name::Stuck => "stuck",
            Name::Panic => "panic",
        }
    }
}

/// The end of a run that went wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// The kind of failure.
    pub name: Name,
    /// Which batch, block, node, number.
    pub details: String,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "verdict: {} {}", self.name.text(), self.details)
    }
}

/// What every check returns.
pub type Checked = Result<(), Verdict>;

/// Fails with a verdict if `holds` is false. Builds the details only then.
pub fn ensure(holds: bool, name: Name, details: impl FnOnce() -> String) -> Checked {
    if holds {
        return Ok(());
    }
    Err(Verdict {
        name,
        details: details(),
    })
}
