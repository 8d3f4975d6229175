//! Unpacks the records of a Kafka batch: gzip, snappy, lz4 or zstd.
//!
//! The input is not trusted, so no codec may write more than [`UNPACKED_BYTES`].

use crate::errors::{Error, Refusal};
use crate::fields::Reader;
use crate::limits::UNPACKED_BYTES;
use std::io::Read;

pub const ZSTD: i16 = 4;

/// Java's snappy begins with this, then two versions. Pieces with their lengths follow.
const SNAPPY_FRAMES: &[u8] = b"\x82SNAPPY\0";

/// Replaces the contents of `out`.
pub fn unpack(codec: i16, packed: &[u8], out: &mut Vec<u8>) -> Result<(), Refusal> {
    out.clear();
    // One more byte shows that the input is too large. Pages that stay unused take no memory.
    out.reserve_exact(UNPACKED_BYTES + 1);
    match codec {
        1 => read_all(flate2::bufread::MultiGzDecoder::new(packed), out),
        2 => snappy(packed, out),
        3 => read_all(lz4_flex::frame::FrameDecoder::new(packed), out),
        ZSTD => zstd(packed, out),
        _ => Err(damaged()),
    }?;
    if out.len() > UNPACKED_BYTES {
        return Err(too_large());
    }
    Ok(())
}

fn read_all(decoder: impl Read, out: &mut Vec<u8>) -> Result<(), Refusal> {
    let read = decoder.take(UNPACKED_BYTES as u64 + 1).read_to_end(out);
    read.map(drop).map_err(|_| damaged())
}

fn snappy(packed: &[u8], out: &mut Vec<u8>) -> Result<(), Refusal> {
    let Some(rest) = packed.strip_prefix(SNAPPY_FRAMES) else {
        return snappy_piece(packed, out);
    };
    let mut from = Reader(rest);
    from.i64().ok_or_else(damaged)?;
    while !from.0.is_empty() {
        let piece = from.i32().and_then(|len| from.nullable(len.into())?);
        snappy_piece(piece.ok_or_else(damaged)?, out)?;
    }
    Ok(())
}

fn snappy_piece(piece: &[u8], out: &mut Vec<u8>) -> Result<(), Refusal> {
    let len = snap::raw::decompress_len(piece).map_err(|_| damaged())?;
    let start = out.len();
    if start + len > UNPACKED_BYTES {
        return Err(too_large());
    }
    out.resize(start + len, 0);
    let unpacked = snap::raw::Decoder::new().decompress(piece, &mut out[start..]);
    unpacked.map(drop).map_err(|_| damaged())
}

/// In one step, zstd needs no window of the size that the frame claims.
fn zstd(packed: &[u8], out: &mut Vec<u8>) -> Result<(), Refusal> {
    use zstd::zstd_safe::{decompress, get_error_name};
    match decompress(out, packed) {
        Ok(_) => Ok(()),
        Err(code) if get_error_name(code).contains("too small") => Err(too_large()),
        Err(_) => Err(damaged()),
    }
}

fn damaged() -> Refusal {
    let why = "the batch does not unpack; fix: use gzip, snappy, lz4, zstd or no compression";
    Refusal::new(Error::InvalidRecord, why)
}

fn too_large() -> Refusal {
    let why = "the batch unpacks to more than 16 MiB; fix: lower batch.size";
    Refusal::new(Error::MessageTooLarge, why)
}
