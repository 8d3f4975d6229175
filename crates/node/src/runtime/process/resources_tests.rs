//! Tests the measurement of this process's resources, and the thresholds of the warnings.

use super::*;

#[test]
fn a_warning_comes_before_the_end_and_not_with_every_measurement() {
    let mut warning = Warning::new(10);
    let told: Vec<bool> = [50, 11, 9, 9, 10, 8, 4, 3, 0, 0, 12, 9, 20, 9, 4]
        .into_iter()
        .map(|free| warning.is_due(free, 100))
        .collect();
    let due = [2, 6, 13, 14];
    for (round, told) in told.into_iter().enumerate() {
        assert_eq!(told, due.contains(&round), "round {round}");
    }
    assert!(!warning.is_due(0, 0), "nothing is known");
}

#[test]
fn open_files_are_counted() {
    let before = measure(Path::new(".")).expect("measured");
    assert!(before.disk_free_bytes <= before.disk_bytes && before.disk_bytes > 0);
    let held: Vec<_> = (0..100).map(|_| std::fs::File::open(".")).collect();
    let now = measure(Path::new(".")).expect("measured");
    // Other tests of this process open and close files meanwhile.
    assert!(
        now.open_files > before.open_files + 50,
        "{now:?} after {before:?}"
    );
    assert!(now.open_files < now.open_files_limit);
    drop(held);
}

#[test]
fn a_directory_whose_files_went_is_gone() {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::write(folder.path().join("node.toml"), "").expect("written");
    assert!(!is_gone(folder.path()));
    std::fs::remove_file(folder.path().join("node.toml")).expect("there");
    assert!(is_gone(folder.path()));
}
