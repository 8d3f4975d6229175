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
