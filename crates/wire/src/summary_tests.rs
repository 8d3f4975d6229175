//! Golden bytes of the summary, and damaged files.

use super::*;
use crate::golden;

const GOLDEN: &str = include_str!("../../../tests/data/wire/summary.txt");

#[test]
fn golden_bytes_are_written_and_read() {
    let summary = Summary {
        saved_at: Time(1_700_000_600_000_000),
        segments: vec![Entry {
            base: BlockNo(64),
            end: BlockNo(131),
            last_crc: 0xa1b2_c3d4,
            max_timestamp: 1_699_999_999_000_000,
            sealed_at: Time(1_700_000_000_000_000),
            running_us: 500_000_000,
            stops_us: [70_000_000, 20_000_000],
            bookkeeping_bytes: 0x1_3000,
        }],
    };
    assert_eq!(encode(&summary), golden::bytes(GOLDEN));
    assert_eq!(decode(&golden::bytes(GOLDEN)), Some(summary));
}

#[test]
fn version_1_is_read_without_bookkeeping() {
    let old = golden::bytes(include_str!("../../../tests/data/wire/summary-1.txt"));
    let mut expected = decode(&golden::bytes(GOLDEN)).unwrap();
    expected.segments[0].bookkeeping_bytes = u64::MAX;
    assert_eq!(decode(&old), Some(expected));
}

#[test]
fn a_flipped_bit_or_a_cut_is_refused() {
    golden::assert_damage_is_refused(&golden::bytes(GOLDEN), |bytes| decode(bytes).is_some());
}

#[test]
fn random_files_with_a_right_crc_are_refused_or_written_as_read() {
    let mut state = 1_u64;
    let mut random = || {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 33) as usize
    };
    let mut accepted = 0;
    for _ in 0..2_000 {
        let mut bytes = golden::bytes(GOLDEN);
        let len = HEADER + random() % 4 * ENTRY + random() % 4 / 3;
        bytes.resize_with(len, || random() as u8);
        bytes[random() % len] = random() as u8;
        golden::reseal(&mut bytes, CRC);
        if let Some(summary) = decode(&bytes) {
            assert!(encode(&summary) == bytes || bytes[4] == 1);
            accepted += 1;
        }
    }
    assert!((500..2_000).contains(&accepted), "{accepted}");
}
