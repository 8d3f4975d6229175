//! Reads the small TOML files that describe a star or a cluster.

use super::Failure;
use serde::de::DeserializeOwned;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// Size limit of such a file. Even the largest star needs only a small part of it.
pub(super) const FILE_BYTES: usize = 1 << 20;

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

/// `kind` names the file in errors, and `fill` is the fix for an empty one.
pub(super) fn parse<T: DeserializeOwned>(
    bytes: &[u8],
    (kind, fill): (&str, &str),
) -> Result<T, String> {
    if bytes.len() > FILE_BYTES {
        return Err(format!(
            "{kind} has at most {FILE_BYTES} bytes; fix: name the right file"
        ));
    }
    let line = |at: usize| 1 + bytes.iter().take(at).filter(|it| **it == b'\n').count();
    let text = str::from_utf8(bytes).map_err(|error| {
        let line = line(error.valid_up_to());
        format!("line {line} is not UTF-8; fix: save the file as UTF-8")
    })?;
    if text.trim().is_empty() {
        return Err(format!("the file is empty; fix: {fill}"));
    }
    toml::from_str(text).map_err(|error| {
        let line = line(error.span().map_or(0, |span| span.start));
        // Quoting the line in the error reveals invisible characters, such as a no-break space.
        let quoted = format!("{:.100}", text.lines().nth(line - 1).unwrap_or_default());
        format!("line {line}: {}; fix: correct {quoted:?}", error.message())
    })
}
