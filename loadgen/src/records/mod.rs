//! The records that a load sends, and the ledger of their outcomes.
//!
//! The load writes both, and the verifier reads both.

pub mod keys;
pub mod ledger;
pub mod payload;
