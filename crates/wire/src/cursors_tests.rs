//! Tests of stored cursors: golden bytes, names, and bytes that are something else.

use super::*;
use crate::golden;
use proptest::prelude::*;

const GOLDEN: &str = include_str!("../../../tests/data/wire/cursors.txt");

fn entry(name: &str, trim_after_s: Option<u32>) -> Entry {
    Entry {
        name: Name::new(name).unwrap(),
        offset: Offset(0x1112_1314_1516_1718),
        epoch: Epoch(0x2122_2324),
        holder: 0x3132_3334_3536_3738,
        moved_us: 0x4142_4344_4546_4748,
        trim_after_s,
    }
}

fn examples() -> [Change; 3] {
    [
        Change::Entry(entry("billing", None)),
        Change::Deleted(Name::new("billing").unwrap()),
        Change::Table(vec![entry("a", Some(0x5152_5354)), entry("b", None)]),
    ]
}

#[test]
fn stored_cursors_have_their_golden_bytes() {
    let lines: Vec<_> = golden::lines(GOLDEN).collect();
    assert_eq!(lines.len(), 3);
    for (words, change) in lines.iter().zip(examples()) {
        let bytes = golden::unhex(&words[1..]);
        assert_eq!(change.encode(), bytes, "{}", words[0]);
        assert_eq!(Change::decode(&bytes), Some(change));
    }
}

#[test]
fn the_longest_table_has_the_stated_length() {
    let longest = |number| entry(&format!("{number:064}"), Some(1));
    let table = Change::Table((0..CURSORS).map(longest).collect());
    assert_eq!(table.encode().len(), max_len(CURSORS));
    assert_eq!(Change::decode(&table.encode()), Some(table));
}

#[test]
fn names_follow_their_rule() {
    for good in ["a", "Billing_2-x", &"x".repeat(64)] {
        assert_eq!(Name::new(good).unwrap().as_str(), good);
    }
    for bad in ["", "a b", "a/b", "a\0", "ä", "a.b", &"x".repeat(65)] {
        assert_eq!(Name::new(bad), None, "{bad:?}");
    }
}

#[test]
fn a_table_with_a_name_twice_is_no_table() {
    let twice = Change::Table(vec![entry("a", None), entry("a", None)]);
    assert_eq!(Change::decode(&twice.encode()), None);
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn changed_bytes_are_refused_or_encode_the_same(
        which in 0..3_usize,
        edits in prop::collection::vec(any::<(usize, u8)>(), 0..3),
        len in 0..120_usize,
    ) {
        let mut bytes = examples()[which].encode();
        for (at, byte) in edits {
            let at = at % bytes.len();
            bytes[at] = byte;
        }
        bytes.truncate(len);
        if let Some(change) = Change::decode(&bytes) {
            prop_assert_eq!(change.encode(), bytes);
        }
    }
}
