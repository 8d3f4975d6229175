//! Translates batches between Kafka's format and ours. One batch always becomes one batch.
//!
//! ```text
//! offset size field (big-endian)          offset size field
//!      0    8 base offset                     27    8 base time, ms
//!      8    4 bytes after this field          35    8 largest time
//!     12    4 leader epoch                    43    8 producer id
//!     16    1 magic, 2                        51    2 producer epoch
//!     17    4 CRC-32C of the rest             53    4 base sequence
//!     21    2 attributes                      57    4 records
//!     23    4 last offset - base offset       61      the records, perhaps compressed
//!
//! record   length, attributes u8, time step, offset step, key, value, headers (all varints)
//! ```
//!
//! `inward.rs` reads that format, and `outward.rs` writes it. `wire/src/form.rs` keeps what
//! our records cannot say, such as a null value.

#![deny(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    clippy::disallowed_types
)]

mod codecs;
mod inward;
mod outward;
#[cfg(test)]
mod tests;

pub use inward::{Rules, Target, Translator, sender_of};
pub use outward::{Damaged, Native, batches, write_kept, write_marker};

const HEADER: usize = 61;
const MAGIC: u8 = 2;
/// Where the bytes that the length counts begin.
const AFTER_LENGTH: usize = 12;
/// Where the bytes that the CRC covers begin.
const AFTER_CRC: usize = 21;
/// The attribute of a batch whose time is that of its append.
const HAS_APPEND_TIME: i16 = 1 << 3;
/// The time of a record that has none.
const NO_TIME: i64 = -1;

/// Writes the length and the CRC of a Kafka batch, if it has a whole header.
pub fn seal(batch: &mut [u8]) {
    if batch.len() >= HEADER {
        let (len, sum) = (
            (batch.len() - AFTER_LENGTH) as i32,
            crc(&batch[AFTER_CRC..]),
        );
        batch[AFTER_LENGTH - 4..AFTER_LENGTH].copy_from_slice(&len.to_be_bytes());
        batch[AFTER_CRC - 4..AFTER_CRC].copy_from_slice(&sum.to_be_bytes());
    }
}

fn crc(bytes: &[u8]) -> i32 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes) as i32
}
