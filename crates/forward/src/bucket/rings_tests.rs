//! Ring files notice every changed slot, and count a trimmed record once.

use super::*;
use crate::rules::ring::{HEADER, Operation};
use std::fs;

const CAPACITY: u32 = 4;

/// A ring that has overflowed and wrapped. Sequences 2 to 5 are pending, at offset 70 or later.
fn filled(folder: &Path) -> (Rings, Arc<str>) {
    let (mut rings, entry) = (Rings::new(folder, "copy", CAPACITY), Arc::from("a"));
    let references = [1, 2, 3, 4, 5, 6].map(|time_us| Reference {
        operation: Operation::Write,
        time_us,
    });
    for three in references.chunks(3) {
        rings.append(&entry, three, 70).unwrap();
    }
    (rings, entry)
}

#[test]
fn a_flipped_bit_in_a_pending_slot_requeues_the_ring() {
    let folder = tempfile::tempdir().unwrap();
    let (mut rings, entry) = filled(folder.path());
    let (path, state) = (rings.path(&entry), rings.news()[0].1.unwrap());
    let sound = fs::read(&path).unwrap();
    let unused = HEADER + 9..HEADER + 18;
    for byte in 0..sound.len() {
        let mut flipped = sound.clone();
        flipped[byte] ^= 1;
        fs::write(&path, flipped).unwrap();
        let lost = Rings::new(folder.path(), "copy", CAPACITY).open(&entry, state);
        let is_harmless = byte < HEADER || unused.contains(&byte);
        assert_eq!(lost.unwrap(), if is_harmless { 0 } else { 4 }, "{byte}");
    }
}

#[test]
fn a_slot_that_changes_while_the_node_runs_is_noticed() {
    for flip in [0, 1] {
        let folder = tempfile::tempdir().unwrap();
        let (mut rings, entry) = filled(folder.path());
        let mut bytes = fs::read(rings.path(&entry)).unwrap();
        bytes[HEADER + 8] ^= flip;
        fs::write(rings.path(&entry), bytes).unwrap();
        rings.settle(&entry, &[5, 3]).unwrap();
        rings.set_order(&entry, 72, 0);
        rings.settle(&entry, &[2, 4]).unwrap();
        assert_eq!(rings.unsound().len(), usize::from(flip));
        assert_eq!(rings.renew(&entry).unwrap(), 72 - 2 * u64::from(flip));
    }
}

#[test]
fn a_record_that_arrives_while_it_is_trimmed_is_no_loss() {
    let folder = tempfile::tempdir().unwrap();
    let (mut rings, entry) = filled(folder.path());
    let lost = |rings: &Rings| rings.tally().lost_for_good();
    rings.peek(&entry, 2).unwrap();
    assert_eq!(rings.give_up(&entry, &[2, 3, 4]).unwrap(), 3);
    assert_eq!(lost(&rings), 3);
    rings.settle(&entry, &[2]).unwrap();
    assert_eq!(lost(&rings), 2);
}
