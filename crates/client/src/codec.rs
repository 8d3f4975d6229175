//! Compresses and decompresses the body of a batch.
//!
//! Only clients do this; a node stores and replicates the body as it is. A body that does not
//! shrink stays uncompressed. Input is not trusted: it must decompress to exactly the length in its
//! header. `packer.rs` compresses. Read `wire/record.rs` for the contents of a body.

use std::borrow::Cow;
use std::fmt;

pub use super::packer::Packer;
use millrace_wire::batch::{self, ClientHalf};
use millrace_wire::record::BATCH_MAX;
use millrace_wire::types::ShardId;

/// How a batch's body is compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Codec {
    /// Uncompressed.
    #[default]
    None,
    /// zstd.
    Zstd,
    /// zstd at a faster setting, and only while a shard's batches shrink by an eighth or more.
    Auto,
}

/// Why a body cannot be unpacked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CodecError {
    /// This program does not know the codec of that number.
    Unknown(u16),
    /// The header names more bytes than any batch may have.
    TooLarge(u32),
    /// The bytes do not unpack to what the header says.
    Damaged,
}

impl fmt::Display for CodecError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CodecError::Unknown(number) => write!(f, "codec {number} is not known here"),
            CodecError::TooLarge(bytes) => {
                write!(f, "{bytes} bytes unpacked, at most {BATCH_MAX} are allowed")
            }
            CodecError::Damaged => f.write_str("the body does not unpack to what its header says"),
        }
    }
}

impl std::error::Error for CodecError {}

/// Compresses the body of a batch from `BatchBuilder::finish` and updates its header. Returns the
/// batch unchanged if compression does not shrink it. For many batches, keep a [`Packer`].
pub fn pack(batch: Vec<u8>, codec: Codec) -> Vec<u8> {
    Packer::new(codec).pack(batch, ShardId(0))
}

/// Like [`decompress`], but for `record::read_all`, which would misread a compact body. So a
/// compact batch is refused as [`CodecError::Unknown`].
pub fn unpack<'a>(half: &ClientHalf, stored: &'a [u8]) -> Result<Cow<'a, [u8]>, CodecError> {
    if half.flags & batch::FLAG_COMPACT != 0 {
        return Err(CodecError::Unknown(half.flags & batch::CODEC_MASK));
    }
    decompress(half, stored)
}

/// Decompresses a stored body for `record::read_body`. `half` is the part of the batch header that
/// the producer wrote.
pub fn decompress<'a>(half: &ClientHalf, stored: &'a [u8]) -> Result<Cow<'a, [u8]>, CodecError> {
    // All codec numbers are taken. A later encoding is a compact batch with a further flag.
    if half.flags & batch::FLAG_COMPACT != 0 && half.flags & !batch::KNOWN_FLAGS != 0 {
        return Err(CodecError::Unknown(half.flags));
    }
    match half.flags & batch::FLAG_ZSTD {
        0 => Ok(Cow::Borrowed(stored)),
        batch::FLAG_ZSTD => {
            if half.raw_len as usize > BATCH_MAX {
                return Err(CodecError::TooLarge(half.raw_len));
            }
            let raw = zstd::bulk::decompress(stored, half.raw_len as usize);
            let raw = raw.map_err(|_| CodecError::Damaged)?;
            let whole = raw.len() == half.raw_len as usize;
            whole.then_some(Cow::Owned(raw)).ok_or(CodecError::Damaged)
        }
        number => Err(CodecError::Unknown(number)),
    }
}

#[cfg(test)]
#[path = "codec_tests.rs"]
pub(super) mod tests;
