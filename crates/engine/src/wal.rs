//! The write-ahead log (WAL): stores the blocks of one replica durably and reads them back.
//!
//! The WAL does no I/O. Its caller takes disk operations from [`Log::poll_op`], returns their
//! results through [`Log::on_disk`], and reads reports from [`Log::poll_output`]. Of replication
//! the WAL knows only epochs and the high watermark; the caller decides who may write.
//!
//! Here, *sound* means "passes its CRC and format checks". Read `wal/log.rs` first. The background
//! jobs are in `wal/recovery.rs`, `wal/truncate.rs` and `wal/scrub.rs`.

pub mod config;
pub mod log;
pub mod offline;
pub mod op;
pub mod output;

mod arrange;
mod bookkeeping;
mod cursors;
mod damage;
mod disk;
mod files;
mod hints;
mod index;
mod job;
mod loads;
mod open;
mod producers;
mod reader;
mod recent;
mod recovery;
mod repair;
pub mod retention;
mod saver;
mod scan;
mod scrub;
mod search;
mod segments;
mod start;
mod steps;
mod summary;
mod traces;
mod truncate;
mod walk;
mod writer;

#[cfg(test)]
mod age_tests;
#[cfg(test)]
mod append_tests;
#[cfg(test)]
mod damaged_start_tests;
#[cfg(test)]
mod index_tests;
#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod producers_tests;
#[cfg(test)]
mod recovery_tests;
#[cfg(test)]
mod repair_tests;
#[cfg(test)]
mod retention_tests;
#[cfg(test)]
mod retry_tests;
#[cfg(test)]
mod rig;
#[cfg(test)]
mod scrub_tests;
#[cfg(test)]
mod space_tests;
#[cfg(test)]
mod traces_tests;
#[cfg(test)]
mod truncate_tests;

pub use arrange::{ALONE_FIX, DAMAGE_FIX};
pub use config::Config;
pub use cursors::{Cursors, Mark};
pub use hints::HintBudget;
pub use log::Log;

pub use output::{
    AppendRefusal, Appended, Common, Damage, From, Health, Held, Load, Loaded, Output, ReadError,
    Recovered, RecoveryError, RepairRefusal, SaveId, ScrubReport, State, Torn, Wanted,
};
pub use producers::{Sequence, least_remembered};
pub use recent::InMemory;
