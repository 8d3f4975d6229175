//! `loadgen run`, `tune` and `read`: the senders, the readers, and their report.
//!
//! Read `run.rs` first.

pub mod driver;
pub mod limit;
pub mod readers;
pub mod report;
pub mod run;
pub mod schedule;
mod scratch;
mod stream;
pub mod tune;
