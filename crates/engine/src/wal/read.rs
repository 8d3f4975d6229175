//! Finds the blocks that readers and links ask for.
//!
//! `recent.rs` has the blocks that are in memory. `loads.rs` reads the others from their segments,
//! starting at a position that `index.rs` knows.

pub(super) mod index;
pub(super) mod loads;
pub(super) mod recent;

#[cfg(test)]
mod tests;
