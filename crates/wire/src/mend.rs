//! Makes a damaged block sound again, without another copy and without changing one of its CRCs.
//!
//! A batch whose records are damaged becomes a hidden batch of the same size and offsets. Two of
//! its unused fields are then chosen so that both its CRCs stay. So the chain of the log holds, and
//! so do the table of producers, the mirrors and the backups.
//!
//! Headers, control batches and snapshots cannot be given up, so one bad bit in each is corrected.
//! Worse damage passes for that once in 4 million times in a header, and once in 130,000 in a page,
//! which is the limit for control batches. In a MiB it is once in 500. So records are never
//! corrected, and snapshots only because their readers check each chunk by a CRC of its own.

use crate::batch::{self, BatchPrefix};
use crate::block::{self, BlockHeader};
use crate::limits::{BATCH_HEADER, BLOCK_HEADER, DISK_ALIGNMENT};
use crate::types::Offset;
use core::ops::Range;

/// A block that passes every check again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mended {
    /// Its header, which is that of the undamaged block.
    pub header: BlockHeader,
    /// All of it, with the padding.
    pub bytes: Vec<u8>,
    /// The offsets whose records it no longer has.
    pub lost: Vec<Range<Offset>>,
}

/// The header at the start of `page`, which may have one bad bit.
pub fn header(page: &[u8]) -> Option<BlockHeader> {
    let mut bytes = *page.first_chunk::<BLOCK_HEADER>()?;
    correct(&mut bytes, |it| block::read_header(it).ok())
}

/// Mends the block at the start of `damaged`. None if more than records is beyond repair.
pub fn block(damaged: &[u8]) -> Option<Mended> {
    let header = header(damaged)?;
    let (used, mut lost) = (header.used_len as usize, Vec::<Range<Offset>>::new());
    let mut bytes = damaged.get(..used)?.to_vec();
    block::write_header(&mut bytes, &header);
    let mut rest = &mut bytes[BLOCK_HEADER..];
    while !rest.is_empty() {
        let prefix = correct(rest.get_mut(..BATCH_HEADER)?, |it| {
            batch::read_prefix(it).ok()
        })?;
        let whole;
        (whole, rest) = rest.split_at_mut_checked(prefix.total_len())?;
        if mend_body(whole, &prefix)? {
            let joined = lost.pop_if(|it| it.end == prefix.base_offset);
            lost.push(joined.map_or(prefix.base_offset, |it| it.start)..prefix.end_offset());
        }
    }
    block::check_batches(&bytes, &header).ok()?;
    bytes.resize(header.padded_len(), 0);
    Some(Mended {
        header,
        bytes,
        lost,
    })
}

/// Returns whether the batch has lost its records.
fn mend_body(whole: &mut [u8], prefix: &BatchPrefix) -> Option<bool> {
    if batch::check(whole).is_ok() {
        return Some(false);
    }
    let is_control = prefix.record_count == 0;
    if prefix.version != batch::VERSION || is_control && whole.len() > DISK_ALIGNMENT {
        return None;
    }
    if is_control || batch::client_half(whole).is_hidden() {
        return correct_body(whole).map(|()| false);
    }
    batch::hide(whole);
    Some(true)
}

/// Changes the one bit of a body that explains its wrong CRC. The last bit changes the CRC by the
/// polynomial, and each earlier one by what one more step of the CRC makes of that.
fn correct_body(whole: &mut [u8]) -> Option<()> {
    const POLYNOMIAL: u32 = 0xEDB8_8320;
    let wrong = crc32fast::hash(&whole[batch::CLIENT_HALF..]) ^ batch::client_crc(whole);
    let step = |change: &u32| Some((change >> 1) ^ (POLYNOMIAL * (change & 1)));
    let bits = (8 * BATCH_HEADER..8 * whole.len()).rev();
    let mut changes = bits.zip(core::iter::successors(Some(POLYNOMIAL), step));
    let (bit, _) = changes.find(|(_, change)| *change == wrong)?;
    whole[bit / 8] ^= 1 << (bit % 8);
    Some(())
}

/// What `read` makes of a header, as it is or with one bit changed. That change stays.
fn correct<T>(bytes: &mut [u8], read: impl Fn(&[u8]) -> Option<T>) -> Option<T> {
    read(bytes).or_else(|| {
        (0..8 * bytes.len()).find_map(|bit| {
            bytes[bit / 8] ^= 1 << (bit % 8);
            let found = read(bytes);
            bytes[bit / 8] ^= u8::from(found.is_none()) << (bit % 8);
            found
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::tests::from_client;
    use crate::batch::{ClientHalf, Kind, LeaderHalf};
    use crate::block::tests::{check, data_batch, golden_block, sealed};
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    /// Three batches of two records each, from offset 10.
    fn three_batches() -> Vec<u8> {
        let half = ClientHalf {
            record_count: 2,
            producer_id: 9,
            max_timestamp: 77,
            ..ClientHalf::default()
        };
        let first = BlockHeader {
            base_offset: Offset(10),
            ..header(&golden_block()).expect("it is sound")
        };
        let batches = [10, 12, 14].map(|offset| data_batch(half, &[7; 100], offset, 5));
        sealed(first, &batches)
    }

    #[test]
    fn one_bad_bit_costs_the_records_of_its_batch_and_nothing_elsewhere() {
        // Its last 62 of 446 bytes are records, and a control batch lies before them.
        let sound = golden_block();
        let header = check(&sound).expect("it is sound");
        for at in 0..500 {
            let mut damaged = sound.clone();
            damaged[at] ^= 1 << (at % 8);
            let mended = block(&damaged).expect("one bit");
            assert_eq!(check(&mended.bytes), Ok(header), "byte {at}");
            if (384..446).contains(&at) {
                assert_eq!(mended.lost, [header.base_offset..header.end_offset]);
            } else {
                assert_eq!((&mended.bytes, mended.lost), (&sound, Vec::new()));
            }
        }
    }

    #[test]
    fn damaged_neighbours_are_named_together_and_keep_their_producer() {
        let sound = three_batches();
        let mut damaged = sound.clone();
        damaged[256..356].fill(0xFF);
        damaged[500] = 0;
        let mended = block(&damaged).expect("the headers are sound");
        assert_eq!(mended.lost, [Offset(10)..Offset(14)]);
        assert_eq!(mended.bytes[584..], sound[584..]);
        let (filler, half) = (
            &mended.bytes[128..],
            batch::client_half(&mended.bytes[128..]),
        );
        assert!(half.is_hidden() && half.producer_id == 9 && filler[128..228] == [0; 100]);
        assert_eq!(batch::client_crc(filler), batch::client_crc(&sound[128..]));
    }

    #[test]
    fn outside_records_one_bad_bit_is_corrected_and_two_are_not() {
        let first = header(&golden_block()).expect("it is sound");
        let mut control = from_client(ClientHalf::default(), &[7; 100]);
        let leader = LeaderHalf {
            kind: Kind::Local,
            log: first.log,
            base_offset: first.base_offset,
            tick: first.last_tick,
            txn_id: 0,
            origin_epoch: first.epoch,
        };
        batch::write_leader_half(&mut control, &leader);
        let hidden = batch::client_half(&batch::hidden(1, &[]));
        let piece = data_batch(hidden, &[7; 50_000], first.base_offset.0, first.last_tick.0);
        let sound = sealed(first, &[control, piece]);
        for at in [40, 150, 256, 300, 484, 20_000, 50_483] {
            let mut damaged = sound.clone();
            damaged[at] ^= 1;
            assert_eq!(block(&damaged).map(|it| it.bytes).as_ref(), Some(&sound));
            damaged[at] ^= 2;
            assert_eq!(block(&damaged), None, "byte {at}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn whatever_the_damage_no_batch_changes_unless_it_is_named(
            changes in prop::collection::vec((0..900_usize, 1..=255_u8), 0..4),
        ) {
            let sound = three_batches();
            let mut damaged = sound.clone();
            changes.iter().for_each(|(at, bits)| damaged[*at] ^= bits);
            if let Some(Mended { header, bytes, lost }) = block(&damaged) {
                prop_assert_eq!((check(&bytes), check(&sound)), (Ok(header), Ok(header)));
                let pairs = block::walk(&bytes, &header).zip(block::walk(&sound, &header));
                for ((now, prefix), (before, _)) in pairs {
                    let is_named = lost.iter().any(|it| it.contains(&prefix.base_offset));
                    prop_assert_eq!(now != before, is_named);
                }
            }
        }
    }
}
