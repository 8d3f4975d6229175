//! Reads the file of `star apply` or of `resize`.

use super::Failure;
use millrace::plans::FILE_BYTES;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// Gives the file's bytes to `parse`. An error names the file.
pub(super) fn read<T>(
    path: &Path,
    parse: impl FnOnce(&[u8]) -> Result<T, String>,
) -> Result<T, Failure> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("{error}; fix: name a readable file"))
        .and_then(|_| parse(&bytes))
        .map_err(|why| Failure::Input(format!("{}: {why}", path.display())))
}
