//! The operator of a simulated world, and directed runs of stars.
//!
//! `operator.rs` gives orders and ends a run. `changes.rs` draws the orders of a star, `restore.rs`
//! takes and restores backups, and `scenarios.rs` has the directed runs. The trace of a star shows
//! the events and actions of one shard, and only with `SHARD=s`.

pub mod changes;
pub mod operator;
pub mod restore;

mod rejoin;
mod resizing;
mod scenarios;
