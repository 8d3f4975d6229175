//! The invariants of every simulated run, and the verdicts that name a violation.
//!
//! Start with `checker.rs`. `checker_red.rs` shows that each checker can fail.

pub mod checker;
pub mod facts;
pub mod log_checks;
pub mod rosters;
pub mod verdict;

mod checker_red;
