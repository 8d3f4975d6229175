//! The head of a record in a compact batch: lengths and a time step, as variable-length numbers.
//!
//! ```text
//! number  value_len * 2, plus 1 if the record has a key or labels
//! number  time step, zigzag: 0, -1, 1, -2, ... are written as 0, 1, 2, 3, ...
//! number  key_len       only with a key or labels
//! number  label_count   only with a key or labels
//! ```
//!
//! A number is unsigned LEB128 in its shortest form: seven bits a byte, lowest first, and bit 7 set
//! in all bytes but the last. The step is the record's time minus the previous record's, modulo
//! 2^64. Key, labels and value follow the head as in `record.rs`.

/// The fields before a record's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) value_len: u32,
    /// Microseconds since the previous record, modulo 2^64.
    pub(super) step_us: u64,
    pub(super) key_len: u16,
    pub(super) label_count: u16,
}

impl Head {
    /// Appends the head. For a value that fits a batch it takes at most 4 + 10 + 3 + 3 bytes, so it
    /// is never longer than the fixed header.
    #[inline]
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        let has_more = self.key_len > 0 || self.label_count > 0;
        let step = self.step_us.cast_signed();
        put_number(u64::from(self.value_len) << 1 | u64::from(has_more), out);
        put_number((step << 1 ^ step >> 63).cast_unsigned(), out);
        if has_more {
            put_number(self.key_len.into(), out);
            put_number(self.label_count.into(), out);
        }
    }

    /// Takes a head off the front of `from`. Accepts only bytes that [`Head::put`] writes.
    #[inline(always)]
    pub(super) fn take(from: &mut &[u8]) -> Option<Head> {
        let (first, zigzag) = (take_number(from)?, take_number(from)?);
        let mut head = Head {
            value_len: (first >> 1).try_into().ok()?,
            step_us: zigzag >> 1 ^ (zigzag & 1).wrapping_neg(),
            key_len: 0,
            label_count: 0,
        };
        if first & 1 == 0 {
            return Some(head);
        }
        head.key_len = take_number(from)?.try_into().ok()?;
        head.label_count = take_number(from)?.try_into().ok()?;
        (head.key_len > 0 || head.label_count > 0).then_some(head)
    }
}

#[inline]
pub(super) fn put_number(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

#[inline(always)]
pub(super) fn take_number(from: &mut &[u8]) -> Option<u64> {
    // Most lengths and steps take one byte or two.
    match **from {
        [only @ ..0x80, ref rest @ ..] => {
            *from = rest;
            return Some(only.into());
        }
        [low, high @ 1..0x80, ref rest @ ..] => {
            *from = rest;
            return Some(u64::from(low & 0x7f) | u64::from(high) << 7);
        }
        _ => {}
    }
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *from.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            let is_padded = byte == 0 && shift > 0;
            let overflows = shift == 63 && byte > 1;
            return (!is_padded && !overflows).then_some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    //! Tests of compact bodies: golden bytes, sizes, round trips and malformed input.

    use crate::batch::{self, ClientHalf};
    use crate::golden;
    use crate::limits::BATCH_HEADER;
    use crate::record::tests::{Plain, bytes_up_to, plain, push_all, records};
    use crate::record::{self, BATCH_MAX, BatchBuilder, FIELD_MAX, HEADER};
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    const GOLDEN: &str = include_str!("../../../tests/data/wire/compact.txt");
    const BASE_US: u64 = 1_000_000;

    fn golden_bytes() -> Vec<u8> {
        golden::unhex(&golden::lines(GOLDEN).flatten().collect::<Vec<_>>())
    }

    fn bare(timestamp: u64, value: Vec<u8>) -> Plain {
        (timestamp, vec![], vec![], value)
    }

    fn golden_records() -> Vec<Plain> {
        let labels = vec![(b"unit".into(), b"K".into()), (vec![], vec![0xff, 0])];
        vec![
            (BASE_US, b"key".into(), labels, vec![0, 0x7f, 0x80, 0xff]),
            bare(BASE_US + 300, vec![b'a'; 100]),
            bare(BASE_US + 299, vec![]),
            bare(BASE_US + 299 + (1 << 63), b"z".into()),
        ]
    }

    fn built(records: &[Plain]) -> Vec<u8> {
        let mut builder = BatchBuilder::new();
        push_all(builder.compact(), records);
        builder.finish()
    }

    fn read_from(base_timestamp: u64, body: &[u8]) -> Option<Vec<Plain>> {
        let half = ClientHalf {
            base_timestamp,
            flags: batch::FLAG_COMPACT,
            ..ClientHalf::default()
        };
        let found = record::read_body(&half, body);
        found.map(|one| Some(plain(&one.ok()?))).collect()
    }

    fn read(body: &[u8]) -> Option<Vec<Plain>> {
        read_from(BASE_US, body)
    }

    #[test]
    fn golden_bytes_are_written_and_read() {
        let batch = built(&golden_records());
        assert_eq!(batch[BATCH_HEADER..], golden_bytes());
        let half = batch::check_from_client(&batch).expect("a batch");
        assert_eq!((half.flags, half.base_timestamp), (0b1110, BASE_US));
        assert_eq!((half.record_count, half.raw_len), (4, 144));
        assert_eq!(read(&golden_bytes()), Some(golden_records()));
    }

    #[test]
    fn a_flipped_golden_bit_shows() {
        golden::assert_flips_show(&golden_bytes(), &golden_records(), read);
    }

    #[test]
    fn cut_off_records_are_refused() {
        let golden = golden_bytes();
        for len in 0..golden.len() {
            let whole = [0, 26, 130, 132].contains(&len);
            assert_eq!(read(&golden[..len]).is_some(), whole, "{len} bytes");
        }
    }

    #[test]
    fn malformed_heads_are_refused() {
        for (what, hex) in [
            ("padded length", "8000 00"),
            ("padded step", "00 8100"),
            ("step above 64 bits", "00 ff*9 02"),
            ("step of eleven bytes", "00 80*10 01"),
            ("value_len above 32 bits", "8080808020 00"),
            ("neither key nor labels", "01 00 00 00"),
            ("key_len above 16 bits", "01 00 818004 00 6b*65537"),
            ("label_count above 16 bits", "01 00 00 818004 00*262148"),
            ("label that is not there", "01 00 00 01"),
        ] {
            let bytes = golden::unhex(&hex.split(' ').collect::<Vec<_>>());
            assert_eq!(read(&bytes), None, "{what}");
        }
    }

    /// The table in `docs/reference/protocol.md`, at both sides of each bound.
    #[test]
    fn heads_have_the_documented_sizes() {
        let head = |value_len: usize, step_us: i64| {
            let second = bare(BASE_US.wrapping_add_signed(step_us), vec![0; value_len]);
            built(&[bare(BASE_US, vec![]), second]).len() - BATCH_HEADER - 2 - value_len
        };
        for (bytes, bound) in [(1, 64), (2, 8 << 10), (3, 1 << 20)] {
            assert_eq!(head(bound - 1, 0), bytes + 1);
            assert_eq!(head(bound, 0), bytes + 2);
        }
        for (bytes, bound) in (1..).zip([64, 8192, 1 << 20, 1 << 27, 1 << 34]) {
            assert_eq!([head(0, -bound), head(0, bound - 1)], [bytes + 1; 2]);
            assert_eq!([head(0, -bound - 1), head(0, bound)], [bytes + 2; 2]);
        }
    }

    #[test]
    fn the_longest_head_is_as_long_as_the_fixed_header() {
        let labels = vec![(vec![], vec![]); FIELD_MAX];
        let value = vec![0; BATCH_MAX - BATCH_HEADER - 2 - HEADER - 5 * FIELD_MAX];
        let records = [
            bare(0, vec![]),
            (1 << 63, vec![0; FIELD_MAX], labels, value),
        ];
        let batch = built(&records);
        assert_eq!(batch.len(), BATCH_MAX);
        assert!(read_from(0, &batch[BATCH_HEADER..]).is_some_and(|found| found == records));
    }

    #[test]
    #[should_panic(expected = "one encoding")]
    fn a_batch_with_records_cannot_become_compact() {
        let mut builder = BatchBuilder::new();
        push_all(&mut builder, &golden_records());
        builder.compact();
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        /// The shift makes time steps of every length.
        #[test]
        fn records_round_trip_and_never_grow(mut records in records(), shift in 0..64_u32) {
            records.iter_mut().for_each(|record| record.0 >>= shift);
            let batch = built(&records);
            let mut fixed = BatchBuilder::new();
            push_all(&mut fixed, &records);
            prop_assert!(batch.len() <= fixed.len());
            let half = batch::check_from_client(&batch).expect("a batch");
            prop_assert_eq!(Some(half.max_timestamp), records.iter().map(|record| record.0).max());
            prop_assert_eq!(read_from(half.base_timestamp, &batch[BATCH_HEADER..]), Some(records));
        }

        /// A changed body is refused, or it is the only encoding of the records that it holds.
        #[test]
        fn changed_bodies_do_no_harm(noise in bytes_up_to(12), at in 2..144_usize) {
            let mut bytes = golden_bytes();
            bytes.splice(at..(at + noise.len()).min(bytes.len()), noise);
            if let Some(found) = read(&bytes) {
                prop_assert_eq!(&built(&found)[BATCH_HEADER..], &bytes[..]);
            }
        }
    }
}
