//! The format of `tasks.json`, and how a task's start moves.

use super::*;

const GOLDEN: &str = concat!(
    r#"{"copy":{"since_us":5,"gaps":{},"truncated":{},"version":2,"starts":{"0":[30,2]},"#,
    r#""backfilled":[1,9],"crc":2150850566}}"#
);

fn at(offset: u64) -> RecordPosition {
    RecordPosition { shard: 0, offset }
}

fn started(folder: &Path) -> Marks {
    let mut marks = Marks::read(folder, None);
    marks.configure("copy", Some(5));
    marks.set_start("copy", at(30), Epoch(2));
    marks.backfill("copy", 1, 9);
    marks
}

#[test]
fn no_flipped_bit_changes_the_marks() {
    let folder = tempfile::tempdir().unwrap();
    assert_eq!(started(folder.path()).save().unwrap(), GOLDEN.as_bytes());
    let sound = decode(GOLDEN.as_bytes()).unwrap();
    for bit in 0..8 * GOLDEN.len() {
        let mut flipped = GOLDEN.as_bytes().to_vec();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(decode(&flipped).is_err(), "bit {bit}");
    }
    fs::write(folder.path().join(FILE), GOLDEN.replace("30", "31")).unwrap();
    assert!(!Marks::read(folder.path(), None).is_known());
    let mut healed = Marks::read(folder.path(), Some(GOLDEN.as_bytes()));
    assert_eq!(healed.tasks, sound);
    healed.save().unwrap();
    assert_eq!(Marks::read(folder.path(), None).tasks, sound);
}

#[test]
fn version_1_keeps_its_time_and_its_gaps() {
    let folder = tempfile::tempdir().unwrap();
    let old = r#"{"copy":{"since_us":5,"gaps":{"a":7},"truncated":{}}}"#;
    fs::write(folder.path().join(FILE), old).unwrap();
    let mut marks = Marks::read(folder.path(), None);
    marks.configure("copy", Some(99));
    assert_eq!(marks.lacks_start("copy", 0), Some(5));
    assert_eq!(marks.requeue_from("copy", "a", at(50)), 7);
}

#[test]
fn records_that_replace_a_tail_below_the_start_are_new() {
    let folder = tempfile::tempdir().unwrap();
    let mut marks = started(folder.path());
    marks.lower_starts(at(10), Epoch(2));
    marks.truncate(&[at(0)]);
    assert_eq!(marks.requeue_from("copy", "a", at(50)), 30);
    marks.lower_starts(at(20), Epoch(3));
    assert_eq!(marks.start("copy", 0), Some(20));
}

#[test]
fn a_task_that_was_disabled_starts_anew() {
    let folder = tempfile::tempdir().unwrap();
    let mut marks = started(folder.path());
    marks.configure("copy", None);
    assert_eq!(marks.lacks_start("copy", 0), None);
    assert_eq!(marks.requeue_from("copy", "a", at(50)), u64::MAX);
    marks.configure("copy", Some(99));
    assert_eq!(marks.lacks_start("copy", 0), Some(99));
}
