//! Compresses and decompresses the body of a batch.
//!
//! Only clients do this; a node stores and replicates the body as it is. A body that does not
//! shrink stays uncompressed. Input is not trusted: it must decompress to exactly the length in its
//! header. `packer.rs` compresses. Read `wire/src/record.rs` for the contents of a body.

use std::borrow::Cow;
use std::fmt;

pub use super::packer::Packer;
use millrace_wire::batch::{self, ClientHalf};
use millrace_wire::limits::{FRAME_PAYLOAD, STATUS_BYTES};
use millrace_wire::record::BATCH_MAX;
use millrace_wire::types::ShardId;

/// How a batch's body is compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Codec {
    /// Uncompressed, except for a record that fits no batch otherwise.
    #[default]
    None,
    /// zstd.
    Zstd,
    /// zstd at a faster setting, and only while a shard's batches shrink by an eighth or more.
    /// It is not the default, because a reader without zstd could not read its batches.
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

/// Compresses a batch only if it has more than `most_bytes`. The result may still have more.
pub(crate) fn pack_to_fit(batch: Vec<u8>, most_bytes: usize) -> Vec<u8> {
    if batch.len() <= most_bytes {
        return batch;
    }
    pack(batch, Codec::Zstd)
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

/// The payload of `StatusOk`: the JSON, compressed if it would not fit a frame.
#[doc(hidden)]
pub fn pack_status(json: String) -> Vec<u8> {
    if json.len() <= FRAME_PAYLOAD {
        return json.into_bytes();
    }
    zstd::bulk::compress(json.as_bytes(), 1).expect("the output has room")
}

/// The JSON in the payload of `StatusOk`; none if that is damaged, or too large.
#[doc(hidden)]
pub fn unpack_status(payload: &[u8]) -> Option<String> {
    let json = match payload.first() {
        Some(b'{') => payload.to_vec(),
        _ => zstd::bulk::decompress(payload, STATUS_BYTES).ok()?,
    };
    String::from_utf8(json).ok()
}

#[cfg(test)]
pub(super) mod tests {
    //! Tests of the codec: what was packed comes back, nothing grows, damage is refused.

    use super::*;
    use millrace_wire::limits::BATCH_HEADER;
    use millrace_wire::record::{self, BatchBuilder, Record};

    pub(crate) fn batch(values: &[Vec<u8>]) -> Vec<u8> {
        let mut builder = BatchBuilder::new();
        builder.producer(7, 1, 40);
        for value in values {
            builder.push(&Record::new(5, value).with_key(b"pump"));
        }
        builder.finish()
    }

    pub(crate) fn texts() -> Vec<Vec<u8>> {
        let text = |n: u32| format!("pump {n} reads {} bar in hall A; ", n * 37 % 991).repeat(4);
        (0..50).map(|n| text(n).into_bytes()).collect()
    }

    pub(crate) fn noise(bytes: usize) -> Vec<Vec<u8>> {
        let mut state = 1_u64;
        let mut byte = || {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 56) as u8
        };
        vec![(0..bytes).map(|_| byte()).collect()]
    }

    #[test]
    fn a_status_of_any_size_fits_a_frame() {
        for len in [0, FRAME_PAYLOAD] {
            let json = format!("{{{}}}", " ".repeat(len));
            let payload = pack_status(json.clone());
            assert!(payload.len() <= FRAME_PAYLOAD && unpack_status(&payload) == Some(json));
        }
        assert_eq!(unpack_status(b"none"), None);
    }

    #[test]
    fn a_packed_batch_is_smaller_sound_and_unpacks_to_the_same_records() {
        let plain = batch(&texts());
        let packed = pack(plain.clone(), Codec::Zstd);
        assert!(packed.len() * 3 < plain.len(), "{} bytes", packed.len());
        let half = batch::check_from_client(&packed).expect("sound");
        let before = batch::client_half(&plain);
        assert_eq!(half.raw_len, before.stored_len);
        assert_eq!(half.flags, before.flags | batch::FLAG_ZSTD);
        let same = ClientHalf {
            stored_len: before.stored_len,
            flags: before.flags,
            ..half
        };
        assert_eq!(same, before);
        let body = unpack(&half, &packed[BATCH_HEADER..]).expect("unpacks");
        let values: Vec<_> = record::read_all(&body)
            .map(|record| record.expect("a record").value.to_vec())
            .collect();
        assert_eq!(values, texts());
        assert_eq!(pack(packed.clone(), Codec::Zstd), packed, "never twice");
    }

    #[test]
    fn what_does_not_get_smaller_stays_as_it_is() {
        let plain = batch(&noise(4096));
        assert_eq!(pack(plain.clone(), Codec::Zstd), plain);
        let small = batch(&[b"x".to_vec()]);
        assert_eq!(pack(small.clone(), Codec::Zstd), small);
        assert_eq!(pack(batch(&texts()), Codec::None), batch(&texts()));
        let half = batch::client_half(&plain);
        let body = unpack(&half, &plain[BATCH_HEADER..]).expect("not packed");
        assert_eq!(&*body, &plain[BATCH_HEADER..]);
    }

    #[test]
    fn a_compact_batch_is_read_with_every_codec_but_never_as_a_fixed_one() {
        let mut builder = BatchBuilder::new();
        builder.compact();
        for (time, value) in (5..).zip(texts()) {
            builder.push(&Record::new(time, &value));
        }
        for (codec, number) in [(Codec::None, 2), (Codec::Zstd, 3), (Codec::Auto, 3)] {
            let packed = pack(builder.clone().finish(), codec);
            let half = batch::check_from_client(&packed).expect("sound");
            let stored = &packed[BATCH_HEADER..];
            assert_eq!(unpack(&half, stored), Err(CodecError::Unknown(number)));
            let body = decompress(&half, stored).expect("it unpacks");
            let found = record::read_body(&half, &body).map(|record| record.expect("a record"));
            let found = found.map(|record| (record.timestamp, record.value.to_vec()));
            assert!(found.eq((5..).zip(texts())));
            let flags = half.flags | 1 << 5;
            let later = ClientHalf { flags, ..half };
            assert_eq!(decompress(&later, stored), Err(CodecError::Unknown(flags)));
        }
    }

    #[test]
    fn a_header_that_lies_is_refused() {
        let packed = pack(batch(&texts()), Codec::Zstd);
        let half = batch::client_half(&packed);
        let body = &packed[BATCH_HEADER..];
        for raw_len in [0, half.raw_len - 1, half.raw_len + 1] {
            let lie = ClientHalf { raw_len, ..half };
            assert_eq!(unpack(&lie, body), Err(CodecError::Damaged), "{raw_len}");
        }
        let raw_len = BATCH_MAX as u32 + 1;
        let lie = ClientHalf { raw_len, ..half };
        assert_eq!(unpack(&lie, body), Err(CodecError::TooLarge(raw_len)));
        for number in [2, 3] {
            let flags = half.flags & !batch::CODEC_MASK | number;
            let lie = ClientHalf { flags, ..half };
            assert_eq!(unpack(&lie, body), Err(CodecError::Unknown(number)));
        }
        for cut in [0, 1, body.len() / 2, body.len() - 1] {
            assert_eq!(
                unpack(&half, &body[..cut]),
                Err(CodecError::Damaged),
                "{cut}"
            );
        }
    }

    /// A body of a few kilobytes would decompress to 64 MiB. If the header states that length, the
    /// body is refused as too large. If the header understates it, the body is refused once the
    /// output exceeds the stated length.
    #[test]
    fn a_decompression_bomb_is_refused() {
        let bomb = zstd::bulk::compress(&vec![0; 64 << 20], 3).unwrap();
        assert!(bomb.len() < 16 << 10);
        for raw_len in [64 << 20, u32::MAX, 1000, 16 << 20, 0] {
            let half = ClientHalf {
                record_count: 1,
                stored_len: bomb.len() as u32,
                raw_len,
                flags: batch::FLAG_ZSTD,
                ..ClientHalf::default()
            };
            assert!(unpack(&half, &bomb).is_err(), "{raw_len}");
        }
    }
}
