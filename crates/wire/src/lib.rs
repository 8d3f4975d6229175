//! Formats: everything that is ever written to a file or a socket, down to the byte.
//!
//! Little-endian, fixed layouts, no I/O, no clock. Unchecked input is a byte slice; a value of one
//! of these types has passed its checks. Every header carries a CRC over the whole header with the
//! CRC field as zero. Start with `block.rs`, the unit of durability and of replication.
//! [`types`] and [`limits`] have the numbers and bounds that all crates share.

#![deny(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    unsafe_code
)]

pub mod limits;
pub mod types;

pub mod batch;
pub mod block;
pub mod body;
pub mod capability;
pub mod catalog;
pub mod checkpoint;
pub mod code;
pub mod cursors;
pub mod doubt;
pub mod faults;
pub mod form;
pub mod frame;
pub mod grants;
pub mod held;
pub mod hex;
pub mod journal;
pub mod membership;
pub mod mend;
pub mod message;
pub mod names;
pub mod packed;
pub mod producers;
pub mod record;
pub mod sealed;
pub mod segment;
pub mod snapshot;
pub mod streams;
pub mod summary;
pub mod text;
pub mod topology;
#[cfg(feature = "trust")]
pub mod trust;

mod bytes;
mod compact;
mod field;
#[cfg(test)]
mod golden;

pub use bytes::{all_zero, crc_with_zeroed};
