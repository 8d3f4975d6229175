//! A start trusts the index only after a clean stop, and a flipped bit never gives a wrong row.

use super::*;
use crate::bucket::index::{self, Changes, Index, RecordPosition, Row};
use crate::bucket::store::Trouble;
use crate::rules::ring::Operation;

const ROWS: u64 = 300;

fn rows() -> Vec<Row> {
    let row = |time| Row {
        time,
        place: RecordPosition {
            shard: 0,
            offset: time,
        },
        operation: Operation::Write,
    };
    (0..ROWS).map(row).collect()
}

fn filled(path: &Path) -> Index {
    let index = Index::open(path).unwrap();
    let changes = Changes {
        rows: rows().into_iter().map(|row| ("a".into(), row)).collect(),
        logs: [(0, ROWS)].into(),
        ..Changes::default()
    };
    index.commit(&changes, true).unwrap();
    index
}

/// The rows, and the offset up to which the index claims to have them.
fn read(path: &Path) -> index::Result<(Vec<Row>, u64)> {
    let index = Index::open(path)?;
    let rows = index.snapshot()?.rows("a", 0, u64::MAX, usize::MAX)?;
    Ok((rows, index.logs()?.get(&0).copied().unwrap_or(0)))
}

#[test]
fn the_checksums_have_these_bytes() {
    let bytes = encode(&[1, 0xa0b0_c0d0]);
    assert_eq!(bytes, b"mrsums01\0\0\0\x01\xa0\xb0\xc0\xd0\x3b\x47\x72\x3d");
    assert_eq!(decode(&bytes), Some(vec![1, 0xa0b0_c0d0]));
    for bit in 0..8 * bytes.len() {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(decode(&flipped), None, "bit {bit}");
        assert_eq!(decode(&bytes[..bit / 8]), None);
    }
}

#[test]
fn only_a_clean_stop_spares_the_check_of_the_whole_file() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("index.redb");
    let is_clean = || Pages::open(&path).unwrap().1;
    filled(&path).close().unwrap();
    assert!(is_clean());
    // While the index is open, its files look as a crash would leave them.
    let index = Index::open(&path).unwrap();
    assert!(!is_clean());
    // So does an index that was written by a version without checksums.
    drop(index);
    assert!(!is_clean());
    assert_eq!(read(&path).unwrap(), (rows(), ROWS));
}

#[test]
fn a_flipped_bit_is_harmless_or_causes_a_rebuild() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("index.redb");
    filled(&path).close().unwrap();
    let sound = fs::read(&path).unwrap();
    let used = (1..sound.len() / PAGE).filter(|page| sound[page * PAGE] != 0);
    // The flags and sizes in redb's header, both of its commit slots, and every page in use.
    let header = (72..76).chain((96..256).step_by(7)).chain([600, 1600]);
    let bits = header.chain(used.map(|page| 8 * (page * PAGE + 40 + page % 50)));
    let mut noticed = 0;
    for bit in bits {
        let mut flipped = sound.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        fs::write(&path, flipped).unwrap();
        match read(&path) {
            Ok((found, next)) => assert!(found == rows()[..next as usize], "bit {bit}"),
            Err(error) => {
                let trouble = Trouble::Index(error);
                assert!(trouble.is_damage(), "bit {bit}: {trouble}");
                noticed += 1;
            }
        }
    }
    assert!(noticed > 3, "{noticed}");
}

#[test]
fn a_link_to_an_open_index_never_changes() {
    let folder = tempfile::tempdir().unwrap();
    let [new, path, link] = ["index.new", "index.redb", "link"].map(|it| folder.path().join(it));
    let index = filled(&new);
    index.rename(&path).unwrap();
    fs::hard_link(&path, &link).unwrap();
    let before = fs::read(&link).unwrap();
    index.close().unwrap();
    assert!(fs::read(&link).unwrap() == before);
    assert_eq!(read(&path).unwrap(), (rows(), ROWS));
}
