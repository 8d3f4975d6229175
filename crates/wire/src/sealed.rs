//! The checksum of the small text files that a node writes for itself, such as `members.toml`.
//!
//! The first line is `# crc32 `, then the CRC of all later lines as eight hexadecimal digits. In
//! TOML that line is a comment, so releases without checksums still read the file.
//!
//! Files of those releases are known by how they begin, not by a missing checksum. So damage to the
//! first line cannot make a sealed file pass as an old one.

/// What a file holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contents<'a> {
    /// The text after the first line. Its checksum is right.
    Checked(&'a str),
    /// The text of a file that has no checksum. It may be wrong.
    Unchecked(&'a str),
    /// The file has changed since it was written.
    Damaged,
}

/// The first line of the file that holds `text`.
pub fn first_line(text: &str) -> String {
    format!("# crc32 {:08x}\n", crc32fast::hash(text.as_bytes()))
}

/// The file that holds `text`.
pub fn write(text: &str) -> String {
    first_line(text) + text
}

/// Checks a file. Releases without checksums began it with `old_start`.
pub fn read<'a>(bytes: &'a [u8], old_start: &str) -> Contents<'a> {
    let Ok(file) = core::str::from_utf8(bytes) else {
        return Contents::Damaged;
    };
    if file.starts_with(old_start) {
        return Contents::Unchecked(file);
    }
    match file.split_once('\n') {
        Some((_, text)) if file.starts_with(&first_line(text)) => Contents::Checked(text),
        _ => Contents::Damaged,
    }
}

#[cfg(test)]
mod tests {
    //! Tests of the checksum line: its bytes, and that no changed byte goes unnoticed.

    use super::*;

    const TEXT: &str = "format = 1\ndisk = \"00000000000000a7\"\n";
    const OLD: &str = "format = ";

    #[test]
    fn golden_bytes() {
        let file = format!("# crc32 daa56694\n{TEXT}");
        assert_eq!(write(TEXT), file);
        assert_eq!(read(file.as_bytes(), OLD), Contents::Checked(TEXT));
        assert_eq!(read(TEXT.as_bytes(), OLD), Contents::Unchecked(TEXT));
    }

    #[test]
    fn every_changed_byte_and_every_cut_is_damage() {
        let file = write(TEXT).into_bytes();
        for at in 0..file.len() {
            assert_eq!(read(&file[..at], OLD), Contents::Damaged, "cut at {at}");
            for bits in 1..=u8::MAX {
                let mut changed = file.clone();
                changed[at] ^= bits;
                assert_eq!(read(&changed, OLD), Contents::Damaged, "{bits:#x} at {at}");
            }
        }
    }
}
