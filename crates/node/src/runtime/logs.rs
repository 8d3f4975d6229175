//! A core's logs, with their disk, their memory and their timers.
//!
//! Start with `driver.rs`. It calls no room above: it fills the queues of connections, of
//! `dials.rs` and of `handoff.rs`, and other tasks drain them.

pub(super) mod catch_up;
pub(super) mod cluster_news;
pub(super) mod deadlines;
pub(super) mod dials;
pub(super) mod disk;
pub(super) mod driver;
pub(super) mod duplicate_ids;
pub(super) mod handoff;
pub(super) mod headroom;
pub(super) mod lifecycle;
pub(super) mod memory;
pub(super) mod opening;
pub(super) mod pulses;
pub(super) mod reopen;
pub(super) mod slowest;
pub(super) mod snapshots;
pub(super) mod summaries;
pub(super) mod table;
pub(super) mod usage;
