//! The way of a block to the disk, and the state that is written with it.
//!
//! A leader's batches enter the block in `open.rs`. Sealed and received blocks get their place from
//! `segments.rs`, and `writer.rs` makes them durable. `producers.rs` and `cursors.rs` keep the
//! tables that follow from those blocks. `saver.rs` writes the checkpoint, and `hints.rs` decides
//! how often. `prepare.rs` gives a file its zeros, and as much space as `load.rs` calls for.
//! `journalling.rs` lets small writes go by the core's journal. Read `open.rs` first.

pub(super) mod arrivals;
pub(super) mod cursors;
pub(super) mod hints;
pub(super) mod journalling;
pub(super) mod load;
pub(super) mod open;
pub(super) mod prepare;
pub(super) mod producers;
pub(super) mod saver;
pub(super) mod segments;
pub(super) mod writer;

#[cfg(test)]
mod producers_tests;
#[cfg(test)]
mod retry_tests;
#[cfg(test)]
mod space_tests;
#[cfg(test)]
mod tests;
