//! Compresses a producer's batches with one zstd context, and decides for [`Codec::Auto`] which.
//!
//! A session has no clock, so bytes stand in for time: compressing costs the bytes that zstd reads,
//! plus a fixed amount for each call. It *pays* if it saves an eighth of that cost. A shard's
//! batches are compressed for as long as each one pays. After one that does not, the packer skips
//! 1, 2, 4, ... up to 64 batches, and tries a sample after each pause. Read `codec.rs` first.

use super::codec::Codec;
use millrace_wire::batch;
use millrace_wire::limits::BATCH_HEADER;
use millrace_wire::types::ShardId;
use std::collections::BTreeMap;
use std::fmt;
use zstd::zstd_safe::{CCtx, CParameter, ParamSwitch, compress_bound};

/// The fastest of zstd's usual levels, because time spent compressing delays sending.
const ZSTD: &[CParameter] = &[CParameter::CompressionLevel(1)];
/// `Auto` must outrun the disk, so it searches for matches only sparsely. Negative levels also turn
/// off the Huffman coding of literals, which saves more for its time than the search: it stays on.
const AUTO: &[CParameter] = &[
    CParameter::CompressionLevel(-30),
    CParameter::MinMatch(7),
    CParameter::LiteralCompressionMode(ParamSwitch::Enable),
];

/// Added to the cost of each call, in bytes: zstd builds its tables even for a tiny batch.
const CALL_BYTES: usize = 2 << 10;
/// Compressing pays if it saves one byte for this many bytes of cost.
const COST_PER_SAVED: usize = 8;
/// Bytes of a sample, from the middle of a body.
const SAMPLE_BYTES: usize = 16 << 10;
/// The longest pause, in batches. It limits what incompressible payloads cost.
const PAUSE_MOST: u32 = 64;

/// See the module.
pub struct Packer {
    codec: Codec,
    /// Created for the first batch that is compressed.
    context: Option<CCtx<'static>>,
    /// The output of the last call to zstd.
    packed: Vec<u8>,
    /// The shards whose last attempt did not pay.
    pauses: BTreeMap<ShardId, Pause>,
}

#[derive(Clone, Copy, Debug)]
struct Pause {
    batches: u32,
    left: u32,
}

impl Packer {
    /// A packer that has seen no batch.
    pub fn new(codec: Codec) -> Packer {
        Packer {
            codec,
            context: None,
            packed: Vec::new(),
            pauses: BTreeMap::new(),
        }
    }

    /// Compresses the body of a batch from `BatchBuilder::finish` and updates its header. Returns
    /// the batch unchanged if it does not shrink, or if `Auto` expects no gain for this shard.
    pub fn pack(&mut self, batch: Vec<u8>, shard: ShardId) -> Vec<u8> {
        if self.codec == Codec::None {
            return batch;
        }
        let mut half = batch::client_half(&batch);
        if half.flags & batch::FLAG_ZSTD != 0 {
            return batch;
        }
        let body = &batch[BATCH_HEADER..];
        let saved = match self.codec {
            Codec::Auto => self.compress_if_promising(body, shard),
            _ => self.compress(body),
        };
        if saved == 0 {
            return batch;
        }
        let mut packed = [&batch[..BATCH_HEADER], &self.packed].concat();
        half.stored_len = self.packed.len() as u32;
        half.flags |= batch::FLAG_ZSTD;
        batch::write_client_half(&mut packed, &half);
        packed
    }

    /// Like `compress`, but returns 0 without compressing `body` if that is unlikely to pay.
    fn compress_if_promising(&mut self, body: &[u8], shard: ShardId) -> usize {
        // A body that could not pay even if it vanished says nothing about the payload.
        if !pays(body.len(), body.len()) {
            return 0;
        }
        if let Some(pause) = self.pauses.get_mut(&shard) {
            if pause.left > 0 {
                pause.left -= 1;
                return 0;
            }
            if body.len() > SAMPLE_BYTES {
                let sample = &body[(body.len() - SAMPLE_BYTES) / 2..][..SAMPLE_BYTES];
                if !pays(self.compress(sample), SAMPLE_BYTES) {
                    self.pause(shard);
                    return 0;
                }
            }
        }
        let saved = self.compress(body);
        if pays(saved, body.len()) {
            self.pauses.remove(&shard);
        } else {
            self.pause(shard);
        }
        saved
    }

    /// Starts a shard's next pause, twice as long as the last one.
    fn pause(&mut self, shard: ShardId) {
        let last = self.pauses.get(&shard);
        let batches = last.map_or(1, |last| PAUSE_MOST.min(2 * last.batches));
        let left = batches;
        self.pauses.insert(shard, Pause { batches, left });
    }

    /// Compresses `bytes` into `self.packed`. Returns the bytes saved, or 0.
    fn compress(&mut self, bytes: &[u8]) -> usize {
        let context = self.context.get_or_insert_with(|| context(self.codec));
        self.packed.clear();
        self.packed.reserve(compress_bound(bytes.len()));
        let stored = context.compress2(&mut self.packed, bytes);
        stored.map_or(0, |stored| bytes.len().saturating_sub(stored))
    }
}

impl fmt::Debug for Packer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Packer")
            .field("codec", &self.codec)
            .field("pauses", &self.pauses)
            .finish_non_exhaustive()
    }
}

fn context(codec: Codec) -> CCtx<'static> {
    let mut context = CCtx::create();
    for parameter in if codec == Codec::Auto { AUTO } else { ZSTD } {
        let set = context.set_parameter(*parameter);
        set.expect("the parameters are within zstd's bounds");
    }
    context
}

fn pays(saved: usize, read: usize) -> bool {
    saved * COST_PER_SAVED >= read + CALL_BYTES
}

#[cfg(test)]
mod tests {
    //! Tests of `Auto`: it compresses what pays, pauses on the rest, and resumes.

    use super::*;
    use crate::codec::tests::{batch, noise, texts};
    use crate::codec::{decompress, pack};

    /// Packs a batch, checks that its body comes back, and says whether it was compressed.
    fn is_packed(packer: &mut Packer, shard: u16, plain: &[u8]) -> bool {
        let packed = packer.pack(plain.to_vec(), ShardId(shard));
        let half = batch::check_from_client(&packed).expect("sound");
        let body = decompress(&half, &packed[BATCH_HEADER..]).expect("it unpacks");
        assert_eq!(*body, plain[BATCH_HEADER..]);
        packed.len() < plain.len()
    }

    #[test]
    fn a_reused_context_writes_the_same_bytes_as_a_new_one() {
        for codec in [Codec::Zstd, Codec::Auto] {
            let mut packer = Packer::new(codec);
            for count in [50, 20, 50, 35] {
                let plain = batch(&texts()[..count]);
                let packed = packer.pack(plain.clone(), ShardId(0));
                assert!(packed.len() * 3 < plain.len() * 2, "{}", packed.len());
                assert_eq!(packed, pack(plain, codec));
            }
        }
    }

    #[test]
    fn noise_is_sampled_ever_more_rarely() {
        let (mut packer, noise) = (Packer::new(Codec::Auto), batch(&noise(50_000)));
        let mut tried = Vec::new();
        for number in 0..250 {
            packer.packed.clear();
            assert!(!is_packed(&mut packer, 0, &noise));
            if !packer.packed.is_empty() {
                tried.push(number);
                assert!(number == 0 || packer.packed.len() < SAMPLE_BYTES + 64);
            }
        }
        assert_eq!(tried, [0, 2, 5, 10, 19, 36, 69, 134, 199]);
    }

    #[test]
    fn compression_resumes_when_the_payload_changes() {
        let (small, large) = (texts(), vec![texts(); 6].concat());
        assert!(batch(&small).len() < SAMPLE_BYTES && batch(&large).len() > 2 * SAMPLE_BYTES);
        for text in [batch(&small), batch(&large)] {
            let (mut packer, noise) = (Packer::new(Codec::Auto), batch(&noise(4096)));
            assert!((0..70).all(|_| !is_packed(&mut packer, 0, &noise)));
            assert!((0..PAUSE_MOST).all(|_| !is_packed(&mut packer, 0, &text)));
            assert!((0..10).all(|_| is_packed(&mut packer, 0, &text)));
            // The next pause is short again.
            let next = [&noise, &text, &text].map(|plain| is_packed(&mut packer, 0, plain));
            assert_eq!(next, [false, false, true]);
        }
    }

    #[test]
    fn a_small_gain_is_kept_but_starts_a_pause() {
        let mut packer = Packer::new(Codec::Auto);
        let plain = batch(&[noise(8000), vec![vec![0; 800]]].concat());
        let packed = [(); 3].map(|()| is_packed(&mut packer, 0, &plain));
        assert_eq!(packed, [true, false, true]);
    }

    #[test]
    fn noise_in_one_shard_and_tiny_batches_pause_nothing_else() {
        let mut packer = Packer::new(Codec::Auto);
        for _ in 0..10 {
            assert!(!is_packed(&mut packer, 0, &batch(&noise(4096))));
            assert!(!is_packed(&mut packer, 1, &batch(&[vec![0; 200]])));
            assert!(is_packed(&mut packer, 1, &batch(&texts())));
        }
    }
}
