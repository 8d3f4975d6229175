//! Operators' orders, and the periodic work of a core.
//!
//! `board.rs` is where the admin thread enters. `housekeeping.rs` calls on all rooms below.

pub(super) mod board;
pub(super) mod cleaner;
pub(super) mod housekeeping;
pub(super) mod joining;
pub(super) mod orders;
pub mod replace;
