//! Tests that text gives the same lines in every form in which it is saved.

use super::*;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

fn decoded(bytes: &[u8], piece: usize) -> Vec<u8> {
    let mut decoder = Decoder::default();
    let pieces = bytes.chunks(piece);
    let mut text: Vec<u8> = pieces.flat_map(|it| decoder.decode(it, false)).collect();
    text.extend(decoder.decode(&[], true));
    text
}

#[test]
fn what_is_no_text_is_refused() {
    let utf32 = b"\xff\xfe\0\0a\0\0\0";
    for bytes in [&b"caf\xe9"[..], b"a\0b", b"a\0\x00\xd8", utf32] {
        assert!(finish_line(&mut decoded(bytes, 1)).is_err(), "{bytes:?}");
    }
}

#[test]
fn utf16_without_a_mark_is_decoded_or_named() {
    for text in [
        "tea\n",
        "Привет\r\nмир\r\n",
        "一二三\n上海\n",
        "€ 5\n€ 6",
        "🌡\n",
    ] {
        let little = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
        let big = Vec::from_iter(text.encode_utf16().flat_map(u16::to_be_bytes));
        for (bytes, name) in [(little, "UTF-16LE"), (big, "UTF-16BE")] {
            match unmarked_utf16(&bytes) {
                Some(found) => assert_eq!(found, name, "{text}"),
                None => assert_eq!(decoded(&bytes, 1), text.replace('\r', "").as_bytes()),
            }
        }
        assert_eq!(unmarked_utf16(text.as_bytes()), None);
    }
    assert_eq!(unmarked_utf16(b"ab\0\ncd\0\n"), None);
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn every_saved_form_gives_the_same_lines(
        lines in prop::collection::vec("[a-z]\\PC{0,9}", 1..5),
        end in prop::sample::select(vec!["\n", "\r\n", "\r"]),
        mark in prop::sample::select(vec!["", "\u{feff}"]),
        piece in 1..9_usize,
    ) {
        let text = format!("{mark}{}", lines.join(end));
        let wide = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
        for saved in [text.clone().into_bytes(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)] {
            let mut found = decoded(&saved, piece);
            prop_assert_eq!(finish_line(&mut found), Ok(()));
            prop_assert_eq!(found, lines.join("\n").into_bytes());
        }
    }

    #[test]
    fn random_bytes_are_binary_and_lines_are_not(
        bytes in prop::collection::vec(any::<u8>(), 200..400),
        lines in "(\\PC{0,40}\r?\n){1,9}",
    ) {
        prop_assert!(is_binary(&bytes));
        prop_assert!(!is_binary(lines.as_bytes()));
    }

    #[test]
    fn any_bytes_decode_alike_in_any_pieces(start: [u8; 2], rest: Vec<u8>, piece in 1..9_usize) {
        for start in [start, [0xff, 0xfe]] {
            let bytes = [&start[..], &rest].concat();
            prop_assert_eq!(decoded(&bytes, piece), Decoder::default().decode(&bytes, true));
        }
    }
}

#[test]
fn packed_text_is_not_called_another_encoding() {
    let refusal = finish_line(&mut b"\x1f\x8b\x08\0\0".to_vec()).unwrap_err();
    assert!(refusal.contains("gunzip"), "{refusal}");
}

#[test]
fn utf16_after_other_text_is_named() {
    let line = b"t\0w\0o\0";
    assert!(oddity(line, false).unwrap().contains("UTF-16"));
    assert!(clean_line(line).unwrap_err().contains("changes to UTF-16"));
}
