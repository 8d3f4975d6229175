//! Tests the detection of in-memory file systems, and the bytes that the check writes.

use super::*;

#[test]
fn memory_is_no_disk() {
    // Every Linux with POSIX shared memory has this one.
    let memory = Path::new("/dev/shm");
    assert_eq!(memory_file_system(memory).unwrap(), Some("tmpfs"));
    let disk = Path::new(env!("CARGO_MANIFEST_DIR"));
    assert_eq!(memory_file_system(disk).unwrap(), None);
    assert!(memory_file_system(Path::new("/no/such/directory")).is_err());
}

#[test]
fn the_bytes_written_do_not_compress() {
    let bytes = random_bytes().unwrap();
    let packed = zstd::bulk::compress(&bytes[..], 1).unwrap();
    assert!(packed.len() >= WRITE_BYTES, "{}", packed.len());
}
