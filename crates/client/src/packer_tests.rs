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
