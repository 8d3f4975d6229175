//! The snapshots of a compacted stream, as its logs hold them.
//!
//! ```text
//! "MRPC" version u8, id u64, bytes                                        a piece
//!
//! chunk    end u64, latest_us u64, places list(u64)
//! epoch    first u64, epoch u32
//!
//! "MRMF" version u8, id u64, epoch u32, horizon u64, bytes u64,           a manifest
//!        deletes_end u64, deletes_since_us u64, list(epoch), list(chunk)
//! ```
//!
//! Each is the body of a hidden batch that takes one offset. A *snapshot* has the live records
//! below its *horizon*, in *chunks*. A chunk is one zstd frame, cut into *pieces* that fit a batch.
//! It unpacks to its *runs*, and then one compact batch with the records of all runs:
//!
//! ```text
//! number   how many runs; each has three numbers, encoded as in `compact.rs`:
//! number   its first offset, minus the end of the run before it
//! number   its records * 2, plus 1 for label updates
//! number   its tick, minus that of the run before it, modulo 2^64
//! ```
//!
//! The *manifest* follows the pieces and lists them. All lie at or above the horizon, so a trim up
//! to the horizon spares them. Offsets count as the stream's clients do.
//! `client/src/snapshots.rs` writes and reads all this; no core does.

use super::body::BodyError;
use super::compact::{put_number, take_number};
use super::cursors::Name;
use super::field::{Field, struct_fields, versioned, with_version};
use crate::limits::{BATCH_HEADER, POSITION_MAX};
use crate::types::{Epoch, Offset, Tick};
use core::ops::Range;

const PIECE: [u8; 4] = *b"MRPC";
const MANIFEST: [u8; 4] = *b"MRMF";

/// The bytes of a piece's batch that are not of its chunk.
pub const PIECE_OVERHEAD: usize = BATCH_HEADER + 13;

/// The marked cursor that trims a compacted log. Its offset is the horizon of a snapshot, and its
/// holder is the place of the manifest.
pub fn cursor_name() -> Name {
    Name::new("__cleaned").expect("it is a name")
}

/// The body of a piece of the snapshot `id`.
pub fn piece(id: u64, bytes: &[u8]) -> Vec<u8> {
    [&with_version(PIECE, &id), bytes].concat()
}

/// The bytes in a body, if it is a piece of the snapshot `id`.
pub fn bytes_of_piece(id: u64, body: &[u8]) -> Option<&[u8]> {
    body.strip_prefix(&with_version(PIECE, &id)[..])
}

/// A chunk, as its manifest lists it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chunk {
    /// The offset after its last record.
    pub end: Offset,
    /// The latest time of a record.
    pub latest_us: u64,
    /// Where its pieces are.
    pub places: Vec<Offset>,
}

/// Where the offsets of an epoch begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochStart {
    /// Its first offset.
    pub first: Offset,
    /// As the stream's clients see it.
    pub epoch: Epoch,
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    /// A random number, which the pieces repeat.
    pub id: u64,
    /// The epoch in which the cleaner began, as the log stores it. The manifest counts only in a
    /// batch of that epoch: a later one may belong to another history than the records.
    pub epoch: Epoch,
    /// The log goes on here.
    pub horizon: Offset,
    /// The size of all pieces.
    pub bytes: u64,
    /// A past log start. The deletes below it have been out of the log since `deletes_since_us`.
    pub deletes_end: Offset,
    /// Microseconds since the Unix epoch.
    pub deletes_since_us: u64,
    /// The last epochs below the horizon, ascending.
    pub epochs: Vec<EpochStart>,
    /// Ascending.
    pub chunks: Vec<Chunk>,
}

impl Manifest {
    /// The body of its batch; none if that batch would have more than `batch_bytes`.
    pub fn encode(&self, batch_bytes: usize) -> Option<Vec<u8>> {
        let lengths = self.chunks.iter().map(|it| it.places.len());
        let mut lengths = lengths.chain([self.chunks.len(), self.epochs.len()]);
        let are_short = lengths.all(|it| it <= u16::MAX.into());
        let body = are_short.then(|| with_version(MANIFEST, self))?;
        (BATCH_HEADER + body.len() <= batch_bytes).then_some(body)
    }

    /// None if the body is about something else, or of another version.
    pub fn decode(body: &[u8]) -> Option<Manifest> {
        let found: Manifest = versioned(MANIFEST, body)?;
        let is_placed = |it: &Chunk| {
            it.end <= found.horizon
                && !it.places.is_empty()
                && it.places.iter().all(|place| *place >= found.horizon)
        };
        let is_sound = (1..=POSITION_MAX).contains(&found.horizon.0)
            && found.chunks.iter().all(is_placed)
            && found.chunks.is_sorted_by(|one, next| one.end < next.end)
            && found
                .epochs
                .is_sorted_by(|one, next| one.first < next.first);
        is_sound.then_some(found)
    }

    /// The epoch of an offset below the horizon; 0 if the list has forgotten it.
    pub fn epoch_of(&self, offset: Offset) -> Epoch {
        let count = self.epochs.partition_point(|it| it.first <= offset);
        self.epochs[..count].last().map_or(Epoch(0), |it| it.epoch)
    }
}

struct_fields! {
    Chunk { end, latest_us, places }
    EpochStart { first, epoch }
    Manifest { id, epoch, horizon, bytes, deletes_end, deletes_since_us, epochs, chunks }
}

/// Records of one batch, at consecutive offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Run {
    /// Never empty.
    pub offsets: Range<u64>,
    /// When their batch was appended.
    pub tick: Tick,
    /// Whether they are label updates.
    pub is_update: bool,
}

/// The start of an unpacked chunk. The runs must ascend.
pub fn encode_runs(runs: &[Run]) -> Vec<u8> {
    let (mut out, mut before) = (Vec::new(), &Run::default());
    put_number(runs.len() as u64, &mut out);
    for run in runs {
        let records = run.offsets.end - run.offsets.start;
        put_number(run.offsets.start - before.offsets.end, &mut out);
        put_number(records << 1 | u64::from(run.is_update), &mut out);
        put_number(run.tick.0.wrapping_sub(before.tick.0), &mut out);
        before = run;
    }
    out
}

/// Takes at most `most` runs off the front of an unpacked chunk.
pub fn take_runs(from: &mut &[u8], most: usize) -> Option<Vec<Run>> {
    let count = take_number(from).filter(|it| *it <= most as u64)?;
    let (mut end, mut tick) = (0_u64, 0_u64);
    let next = |_| {
        let start = end.checked_add(take_number(from)?)?;
        let records = take_number(from).filter(|it| *it > 1)?;
        end = start.checked_add(records >> 1)?;
        tick = tick.wrapping_add(take_number(from)?);
        Some(Run {
            offsets: start..end,
            tick: Tick(tick),
            is_update: records & 1 == 1,
        })
    };
    (0..count).map(next).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest() -> Manifest {
        Manifest {
            id: 1,
            epoch: Epoch(2),
            horizon: Offset(9),
            bytes: 4,
            deletes_end: Offset(5),
            deletes_since_us: 6,
            epochs: vec![EpochStart {
                first: Offset(3),
                epoch: Epoch(7),
            }],
            chunks: vec![Chunk {
                end: Offset(8),
                latest_us: 10,
                places: vec![Offset(11)],
            }],
        }
    }

    #[test]
    fn the_formats_keep_their_bytes() {
        let golden = "4d524d4601 0100000000000000 02000000 0900000000000000 0400000000000000 \
                      0500000000000000 0600000000000000 0100 0300000000000000 07000000 \
                      0100 0800000000000000 0a00000000000000 0100 0b00000000000000";
        let body = manifest().encode(4096).unwrap();
        assert_eq!(crate::hex::encode(&body), golden.replace(' ', ""));
        assert_eq!(Manifest::decode(&body), Some(manifest()));
        assert_eq!(manifest().encode(BATCH_HEADER + body.len() - 1), None);

        assert_eq!(piece(1, b"x"), b"MRPC\x01\x01\0\0\0\0\0\0\0x");
        assert_eq!(piece(1, &[]).len() + BATCH_HEADER, PIECE_OVERHEAD);
        assert_eq!(bytes_of_piece(2, &piece(1, b"x")), None);

        let run = |offsets, tick, is_update| Run {
            offsets,
            tick: Tick(tick),
            is_update,
        };
        let runs = [run(3..5, 100, false), run(9..10, 101, true)];
        assert_eq!(encode_runs(&runs), [2, 3, 4, 100, 4, 3, 1]);
        assert_eq!(take_runs(&mut &encode_runs(&runs)[..], 2).unwrap(), runs);
        assert_eq!(take_runs(&mut &encode_runs(&runs)[..], 1), None);
    }

    #[test]
    fn a_piece_below_the_horizon_makes_no_manifest() {
        let mut low = manifest();
        low.chunks[0].places = vec![Offset(8)];
        assert_eq!(Manifest::decode(&low.encode(4096).unwrap()), None);
    }

    #[test]
    fn an_epoch_before_the_list_is_unknown() {
        let epochs = [2, 3, 8].map(|it| manifest().epoch_of(Offset(it)).0);
        assert_eq!(epochs, [0, 7, 7]);
    }
}
