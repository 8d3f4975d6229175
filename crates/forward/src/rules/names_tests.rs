//! Every key gets a valid name in its record's shard, and no two keys get the same.

use super::*;
use proptest::prelude::*;

#[test]
fn names_never_change() {
    for (key, expected) in [
        (&b"camera-1/left"[..], "camera-1/left"),
        (b"a_x2Eb", "a_x2Eb"),
        (b"a.b", "a_x2Eb/_part-0"),
        (b"cam_01:7", "cam_01_x3A7/_part-0"),
        (b"a_x2E.", "a_x5Fx2E_x2E/_part-0"),
        (b"/a//b/", "_x2Fa/_x2Fb_x2F/_part-0"),
        (b"\xff", "_xFF/_part-0"),
        (b"", "_keyless/_part-0"),
    ] {
        assert_eq!(entry_of(key, 0, 1), expected);
    }
    let long = format!(
        "{}-02D7160D77E18C6447BE80C2E355C7ED/_part-0",
        "a".repeat(128)
    );
    assert_eq!(entry_of(&[b'a'; 256], 0, 1), long);
    let names = [0, 1, 2, 3].map(|shard| entry_of(b"camera-1", shard, 4));
    assert_eq!(
        names,
        [
            "camera-1",
            "camera-1/_part-5",
            "camera-1/_part-0",
            "camera-1/_part-4"
        ]
    );
    assert_ne!(stem_of(b"_keyless"), stem_of(b""));
}

#[test]
fn every_shard_of_a_large_cluster_has_an_entry() {
    for shards in [1_000, 1_024] {
        for shard in (0..shards).step_by(37) {
            let entry = entry_of(b"", shard, shards);
            assert_eq!(shard_of_key(entry.as_bytes(), shards.into()).0, shard);
        }
    }
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        "(_|x|2E|5F|/|\\.|a|_keyless|/_part-0){0,8}".prop_map(String::into_bytes),
        "[a./]{30,300}".prop_map(String::into_bytes),
        prop::collection::vec(any::<u8>(), 0..60),
    ]
}

proptest! {
    #[test]
    fn an_entry_is_valid_and_in_the_shard_of_its_record(key in key(), shards in 1..9_u16) {
        for shard in 0..shards {
            let entry = entry_of(&key, shard, shards);
            prop_assert!(is_entry(&entry) && is_entry_of(&entry, &key), "{entry}");
            prop_assert_eq!(shard_of_key(entry.as_bytes(), shards.into()).0, shard);
        }
    }

    #[test]
    fn an_escaped_key_can_be_read_back_or_has_a_hash(key in key()) {
        let escaped = escape(&key);
        if escaped.len() > ESCAPED_MOST {
            prop_assert_ne!(escape(&[&key[..], b"a"].concat()), escaped);
        } else if !key.is_empty() {
            prop_assert_eq!(unescape(escaped.as_bytes()), key);
        }
    }
}

#[test]
fn a_stream_that_grows_keeps_its_names_and_finds_every_entry() {
    let spread = Spread {
        first_shards: 3,
        may_grow: true,
    };
    for key in [
        "cam",
        "a.b",
        "",
        "cam/_part-04",
        "cam/_part-004",
        "cam/_part-02",
    ] {
        for shard in 0..12 {
            let entry = entry_of(key.as_bytes(), shard, spread);
            assert_eq!(spread.shard_of(&entry), shard, "{entry}");
            assert!(is_entry(&entry) && is_entry_of(&entry, key.as_bytes()));
        }
    }
    assert_eq!(entry_of(b"cam", 10, spread), "cam/_part-010");
    assert_eq!(key_of("cam/_part-010"), "cam");
}
