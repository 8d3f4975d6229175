//! Reads the files of a node, and copies them by hard links (`cp -al`).

use super::{finish, wait_until};
use loadgen::verify::reader::{Progress, Reader};
use std::collections::BTreeMap;
use std::fs;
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
/// the last block.
pub fn segments(log: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(log).expect("the log's folder") {
        let name = entry
            .expect("an entry")
            .file_name()
            .into_string()
            .expect("a name");
        if millrace::wire::segment::base_of(&name).is_some() {
            let mut bytes = match padded(&log.join(&name)) {
                // A running node has trimmed it.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                read => read.expect("readable"),
            };
            let last = bytes.iter().rposition(|byte| *byte != 0);
            bytes.truncate(last.map_or(0, |last| last + 1));
            found.insert(name, bytes);
        }
    }
    found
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
