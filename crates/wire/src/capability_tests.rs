//! Tests of the published capability bits, and of sets of capabilities.

use super::*;

/// The registry as published: a row may be added, never changed.
#[test]
fn published_bits_keep_their_names() {
    let rows: Vec<_> = Capability::ALL
        .iter()
        .map(|one| (one.bit(), one.name(), one.since()))
        .collect();
    let published = [
        (1, "take_over", "0.1.0"),
        (2, "sealed_bytes", "0.1.0"),
        (3, "disk_numbers", "0.1.0"),
        (4, "stopped_links", "0.1.0"),
        (5, "star", "0.1.0"),
        (6, "compact_records", "0.1.0"),
        (7, "resize", "0.1.0"),
        (8, "cursors", "0.1.0"),
        (9, "pulses", "0.1.0"),
        (10, "doubts", "0.2.0"),
    ];
    assert_eq!(rows, published);
    assert_eq!(Capabilities::HERE.bits(), 0b111_1111_1110);
}

#[test]
fn bits_and_names_are_each_one_capabilitys() {
    for (at, one) in Capability::ALL.iter().enumerate() {
        assert!((1..64).contains(&one.bit()), "bit 0 is reserved: {one:?}");
        assert!(!one.allows().is_empty());
        for other in &Capability::ALL[at + 1..] {
            assert_ne!(one.bit(), other.bit());
            assert_ne!(one.name(), other.name());
        }
    }
}

#[test]
fn the_bit_of_the_secret_is_no_capability() {
    assert!(Capabilities::from_bits(1).is_empty());
    assert_eq!(Capabilities::from_bits(3), Capabilities::from_bits(2));
}

#[test]
fn a_set_holds_what_it_was_given() {
    let set = Capabilities::from_bits(0b10 | 1 << 40);
    assert!(set.has(Capability::TakeOver));
    assert!(!Capabilities::NONE.has(Capability::TakeOver));
    assert_eq!(set.names(), ["take_over", "bit 40"]);
    assert_eq!(set.without(Capabilities::HERE).names(), ["bit 40"]);
    assert_eq!(
        Capabilities::from_names([
            "take_over",
            "sealed_bytes",
            "disk_numbers",
            "stopped_links",
            "pulses",
            "doubts",
            "resize",
            "cursors",
            "star",
            "compact_records"
        ]),
        Ok(Capabilities::HERE)
    );
    assert_eq!(Capabilities::from_names(["take_over", "warp"]), Err("warp"));
}

#[test]
fn clients_are_told_only_of_opt_in_capabilities() {
    let usual = Capabilities::HERE.without(Capabilities::OPT_IN);
    assert!(usual.to_payload().is_empty());
    let payload = usual.with(Capabilities::OPT_IN).to_payload();
    assert_eq!(payload, [0x40, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(Capabilities::from_payload(&payload), Capabilities::OPT_IN);
    let longer = [&payload[..], b"more"].concat();
    assert_eq!(Capabilities::from_payload(&longer), Capabilities::OPT_IN);
    for len in 0..payload.len() {
        assert!(Capabilities::from_payload(&payload[..len]).is_empty());
    }
}
