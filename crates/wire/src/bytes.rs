//! Little-endian reads and writes at fixed positions, and the header CRC.
//!
//! Field positions are constants, so an access outside the slice is a bug and panics. The caller
//! must check the length of untrusted input before the first access.

use crate::limits::{BLOCK_HEADER, EPOCH_MAX, POSITION_MAX};
use crate::types::Epoch;

const _: () = assert!(
    usize::BITS >= 64,
    "sums of 32-bit lengths are taken in usize"
);

/// Reads a `u16` at `at`.
#[inline]
pub(super) fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(bytes[at..at + 2].try_into().expect("two bytes"))
}

/// Reads a `u32` at `at`.
#[inline]
pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

/// Reads a `u64` at `at`.
#[inline]
pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

/// Writes `value` at `at`.
#[inline]
pub(super) fn put(bytes: &mut [u8], at: usize, value: &[u8]) {
    bytes[at..at + value.len()].copy_from_slice(value);
}

/// Whether an untrusted block number, offset or tick is small enough to add without overflow.
pub(super) fn position_fits(number: u64) -> bool {
    number <= POSITION_MAX
}

/// Whether an untrusted epoch leaves room for a higher one.
pub(super) fn epoch_fits(epoch: Epoch) -> bool {
    epoch.0 <= EPOCH_MAX
}

/// Whether all `bytes` are zero, as reserved ones and padding must be.
pub fn all_zero(bytes: &[u8]) -> bool {
    // Without a branch for each byte, the compiler uses vector instructions.
    let is_zero = |chunk: &[u8]| chunk.iter().fold(0, |any, byte| any | byte) == 0;
    let (whole, rest) = bytes.as_chunks::<256>();
    whole.iter().all(|chunk| is_zero(chunk)) && is_zero(rest)
}

/// CRC-32 of `bytes` with the four bytes at `field` taken as zero: how every header is protected.
pub fn crc_with_zeroed(bytes: &[u8], field: usize) -> u32 {
    // One pass over a copy of a short header costs half as much as three passes.
    if let Ok(mut header) = <[u8; BLOCK_HEADER]>::try_from(bytes) {
        put(&mut header, field, &[0; 4]);
        return crc32fast::hash(&header);
    }
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&bytes[..field]);
    hasher.update(&[0; 4]);
    hasher.update(&bytes[field + 4..]);
    hasher.finalize()
}
