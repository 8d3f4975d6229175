//! Tests that a PEM file gives all its certificates, or an error.

use super::*;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

/// The parser does not look into the bytes of a block.
const BLOCK: &str = "-----BEGIN CERTIFICATE-----\nAQID\nBAUG\n-----END CERTIFICATE-----\n";

fn count(bytes: impl AsRef<[u8]>) -> Option<usize> {
    certificates(bytes.as_ref()).ok().map(|all| all.len())
}

#[test]
fn joined_files_keep_every_certificate() {
    let indented = BLOCK.replace('\n', "\n  ");
    for text in [
        format!("\u{feff}{BLOCK}\u{feff}{BLOCK}"),
        format!("{}\u{feff}{BLOCK}", BLOCK.trim_end()),
        format!("{}{BLOCK}", BLOCK.trim_end()),
        format!("{BLOCK}\t{indented}"),
        format!("{BLOCK}subject=CN=a\n{BLOCK}").replace('\n', "\r"),
        format!("{BLOCK}# {}\n{BLOCK}", BLOCK.replace('\n', "\n# ")),
    ] {
        assert_eq!(count(&text), Some(2), "{text:?}");
    }
}

#[test]
fn a_certificate_that_cannot_be_read_is_an_error() {
    let wide: String = BLOCK.chars().flat_map(|it| [it, '\0']).collect();
    for second in [
        BLOCK.replace("CERTIFICATE", "TRUSTED CERTIFICATE"),
        BLOCK.replace("-----", "\u{2014}\u{2013}"),
        BLOCK.replace('\n', " "),
        BLOCK.replace('\n', "\n> "),
        BLOCK.replace("-----BEGIN CERTIFICATE-----", ""),
        wide,
    ] {
        assert_eq!(count(format!("{BLOCK}{second}")), None, "{second:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        cases: 2000,
        ..ProptestConfig::default()
    })]

    #[test]
    fn one_wrong_byte_never_drops_a_certificate(at in 0..2 * BLOCK.len(), byte: u8, inserts: bool) {
        let mut bytes = BLOCK.repeat(2).into_bytes();
        bytes.splice(at..at + usize::from(!inserts), [byte]);
        prop_assert!(matches!(count(&bytes), None | Some(2)));
    }
}
