//! The invariants of every simulated run, and the verdicts that name a violation.
//!
//! Start with `checker.rs` and `ledger.rs`. `excuses.rs` lists what they let pass.
//! `checker_red.rs` shows that each checker can fail.

pub mod checker;
pub mod excuses;
pub mod facts;
pub mod ledger;
pub mod log_checks;
pub mod rosters;
pub mod rule;
pub mod verdict;

mod checker_red;
