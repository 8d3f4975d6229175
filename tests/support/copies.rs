//! Reads the files of a node, and copies them by hard links (`cp -al`).

use super::{finish, wait_until};
use loadgen::verify::reader::{Progress, Reader};
use millrace::limits::{CHECKPOINT_COPY, DISK_ALIGNMENT, SEGMENT_HEADER};
use millrace::wire::{block, checkpoint, segment};
use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

/// Copies by hard links. Retries if a running node removes a file meanwhile.
pub fn link_all(from: &Path, to: &Path) {
    wait_until("the copy succeeds", || {
        let mut copy = Command::new("cp");
        copy.arg("-al").args([from, to]);
        let is_done = finish(copy).status.success();
        if !is_done {
            fs::remove_dir_all(to).expect("ours");
        }
        is_done
    });
}

/// Every file below a directory, with its bytes.
pub fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            let bytes = fs::read(&path).expect("readable");
            found.insert(path, bytes);
        }
    }
    found
}

/// A copy has the bytes that it had `before`.
pub fn assert_unchanged(directory: &Path, before: &BTreeMap<PathBuf, Vec<u8>>) {
    let now = files(directory);
    let changed: Vec<_> = before
        .iter()
        .filter(|(path, bytes)| now.get(*path) != Some(bytes))
        .map(|(path, _)| path)
        .collect();
    assert!(changed.is_empty(), "changed: {changed:?}");
    assert!(!before.is_empty(), "there are files");
}

/// Every file below `directory`: its length, when it was changed, and a digest.
pub fn digests(directory: &Path) -> BTreeMap<PathBuf, (u64, SystemTime, u32)> {
    let mut found = BTreeMap::new();
    let mut folders = vec![directory.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("readable") {
            let path = entry.expect("readable").path();
            let metadata = fs::symlink_metadata(&path).expect("it is there");
            if metadata.is_dir() {
                folders.push(path);
                continue;
            }
            let bytes = fs::read(&path).expect("readable");
            let changed = metadata.modified().expect("a time");
            found.insert(path, (metadata.len(), changed, crc32fast::hash(&bytes)));
        }
    }
    found
}

/// A segment file in its padded form. Replicas pack at different moments.
pub fn padded(path: &Path) -> std::io::Result<Vec<u8>> {
    loop {
        let before = fs::metadata(path)?.ino();
        let bytes = Reader::open(path, &Progress::default())?
            .view(0, u64::MAX)?
            .to_vec();
        // Otherwise a running node has packed it meanwhile, and may have reused the old file.
        if fs::metadata(path)?.ino() == before {
            return Ok(bytes);
        }
    }
}

/// The segment files in a log's folder, by name, in their padded form, without the zeros after
/// the last block. The newest one may lie in a reused file, whose leftovers are cut off too.
pub fn segments(log: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(log).expect("the log's folder") {
        let name = entry
            .expect("an entry")
            .file_name()
            .into_string()
            .expect("a name");
        if segment::base_of(&name).is_some() {
            let bytes = match padded(&log.join(&name)) {
                // A running node has trimmed it.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                read => read.expect("readable"),
            };
            found.insert(name, bytes);
        }
    }
    if let Some(newest) = found.values_mut().next_back()
        && has_leftovers(log)
        && let Some((last, _)) = blocks(newest).last()
    {
        newest.truncate(last.end.next_multiple_of(DISK_ALIGNMENT));
    }
    for bytes in found.values_mut() {
        let last = bytes.iter().rposition(|byte| *byte != 0);
        bytes.truncate(last.map_or(0, |last| last + 1));
    }
    found
}

fn has_leftovers(log: &Path) -> bool {
    let bytes = fs::read(log.join("checkpoint")).unwrap_or_default();
    let mut copies = bytes.as_chunks::<CHECKPOINT_COPY>().0.iter();
    copies.any(|copy| checkpoint::read(copy).is_some_and(|it| it.has_leftovers))
}

/// The bytes of each block of a segment, without padding, and the block's first offset.
pub fn blocks(bytes: &[u8]) -> Vec<(Range<usize>, u64)> {
    let (mut blocks, mut at) = (Vec::new(), SEGMENT_HEADER);
    let mut crc = segment::read(bytes).map(|it| it.prev_crc);
    while let Some(Ok(header)) = bytes.get(at..).map(block::read_header)
        && crc.replace(header.header_crc) == Some(header.prev_header_crc)
    {
        blocks.push((at..at + header.used_len as usize, header.base_offset.0));
        at += header.padded_len();
    }
    blocks
}

/// Unpacks a folder of `tests/data` whose files are compressed with zstd.
pub fn unpack(folder: &str, to: &Path) {
    let from = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data");
    let from = from.join(folder);
    for (path, packed) in files(&from) {
        let path = to.join(path.strip_prefix(&from).unwrap_or(&path).with_extension(""));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, zstd::decode_all(&packed[..]).unwrap()).unwrap();
    }
}
