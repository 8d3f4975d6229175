//! The write-ahead log (WAL): stores the blocks of one replica durably and reads them back.
//!
//! The WAL does no I/O. Its caller takes disk operations from [`Log::poll_op`], returns their
//! results through [`Log::on_disk`], and reads reports from [`Log::poll_output`]. Of replication
//! the WAL knows only epochs and the high watermark; the caller decides who may write.
//!
//! Here, *sound* means "passes its CRC and format checks". Read `wal/log.rs` first.
//!
//! | folder | what it does |
//! |---|---|
//! | `write` | takes blocks to the disk |
//! | `read` | finds blocks in memory or in the files |
//! | `retention` | decides what is trimmed |
//! | `packing.rs` | replaces sealed segments with copies without padding |
//! | `recovery` | finds the end of the log at a start |
//! | `scrub` | finds and repairs damage |
//! | `job` | runs recovery, truncation and scrub one at a time, and has their shared tools |

pub mod config;
pub mod log;
pub mod offline;
pub mod op;
pub mod output;

mod disk;
mod files;
mod job;
mod packing;
mod read;
mod recovery;
pub mod retention;
mod scrub;
mod write;

#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod rig;

pub use config::Config;
pub use log::Log;
pub use recovery::arrange::{ALONE_FIX, DAMAGE_FIX};
pub use scrub::budget::ScrubBudget;
pub use write::cursors::{Cursors, Mark};
pub use write::hints::HintBudget;

pub use output::{
    AppendRefusal, Appended, Common, Damage, From, Health, Held, Load, Loaded, Output, ReadError,
    Recovered, RecoveryError, RepairRefusal, Reserve, SaveId, ScrubReport, State, Torn, Wanted,
};
pub use read::recent::InMemory;
pub use write::producers::{Sequence, least_remembered};
