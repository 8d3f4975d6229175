//! Tests against the real file system, which must be on a disk.

use super::super::files::{AlignedBytes, allocate, open_direct};
use super::*;
use std::os::unix::fs::FileExt;

const BYTES: usize = 1 << 20;

fn directory() -> tempfile::TempDir {
    let executable = std::env::current_exe().unwrap();
    tempfile::tempdir_in(executable.parent().unwrap()).unwrap()
}

/// Only the contiguous, previously written prefix of the file counts.
#[test]
fn space_is_settled_once_it_was_written() {
    let directory = directory();
    let file = open_direct(&directory.path().join("file"), true, true).unwrap();
    if kind(&file).unwrap() != libc::EXT4_SUPER_MAGIC {
        assert_eq!(settled_bytes(&file), 0);
        return;
    }
    assert_eq!(settled_bytes(&file), 0);
    allocate(&file, BYTES as u64).unwrap();
    assert_eq!(settled_bytes(&file), 0, "merely allocated");
    let bytes = AlignedBytes::zeroed(BYTES / 2);
    file.write_all_at(bytes.bytes(), 0).unwrap();
    assert_eq!(settled_bytes(&file), BYTES as u64 / 2);
    file.write_all_at(bytes.bytes(), BYTES as u64 / 2).unwrap();
    assert_eq!(settled_bytes(&file), BYTES as u64);
}

#[test]
fn a_directory_on_another_disk_is_no_neighbour() {
    let directory = directory();
    let [own, other] = ["own", "other"].map(|name| directory.path().join(name));
    std::fs::create_dir(&own).unwrap();
    check_same_mount(&own).unwrap();
    // Every Linux with POSIX shared memory has this one.
    std::os::unix::fs::symlink("/dev/shm", &other).unwrap();
    let refused = check_same_mount(&other).unwrap_err();
    assert_eq!(refused.raw_os_error(), Some(libc::EXDEV));
    let told = crate::datadir::files::refused_file(&other, &refused, "must be there").to_string();
    assert!(told.contains("another file system"), "{told}");
}
