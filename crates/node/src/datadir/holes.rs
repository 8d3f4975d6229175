//! Finds where the data of a sparse segment ends, so that a start need not read its hole.

use super::dense::DensePart;
use millrace_wire::limits::DISK_ALIGNMENT;
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

/// The position from which the segment reads as zeros, with its dense part.
pub(super) fn zeros_from(path: &Path) -> io::Result<u64> {
    let file = Arc::new(File::open(path)?);
    // Space is allocated before it is written, so this covers a write that is still on its way.
    let mut end = file.metadata()?.blocks() * 512;
    if let Some(dense) = DensePart::open(path, file.clone())? {
        end = end.max(dense.size().end);
    }
    loop {
        match seek(&file, SeekFrom::Data(end)) {
            Ok(data) => end = seek(&file, SeekFrom::Hole(data))?,
            Err(Errno::NXIO) => return Ok(end.next_multiple_of(DISK_ALIGNMENT as u64)),
            Err(error) => return Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::FileExt;

    #[test]
    fn data_behind_a_hole_counts() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("00000000000000000000.seg");
        let file = File::create(&path).unwrap();
        file.set_len(64 << 20).unwrap();
        for position in [0, 9 << 20, (64 << 20) - 1] {
            file.write_all_at(&[1], position).unwrap();
            let end = zeros_from(&path).unwrap();
            assert!((position + 1..position + (4 << 20)).contains(&end), "{end}");
        }
    }
}
