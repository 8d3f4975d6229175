//! Tests of bodies as people send them, and of arbitrary ones.

use super::*;
use flate2::Compression;
use flate2::write::GzEncoder;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

fn values(body: &[u8], format: Format) -> Result<Vec<Vec<u8>>, HttpError> {
    let template = NewRecord::default();
    let records = Records::new(body, format, &template, 4096);
    let skipped = records.clone().skip_short_lines();
    let items: Result<Vec<_>, _> = records.collect();
    if let Some((count, bytes)) = skipped {
        let items = items.as_ref().expect("only valid lines are skipped");
        assert_eq!(count, items.len());
        assert!(bytes >= items.iter().map(|it| it.record().encoded_len()).sum());
    }
    Ok(items?.iter().map(|it| it.record().value.into()).collect())
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn unpack(packed: &[u8], piece: usize) -> Result<Vec<u8>, HttpError> {
    let mut collector = Collector::new(true);
    packed.chunks(piece).try_for_each(|it| collector.push(it))?;
    collector.finish()
}

#[test]
fn line_ends_and_byte_order_marks_change_no_value() {
    let clean = values(b"a\n\nb c\n", Format::Lines).unwrap();
    assert_eq!(clean, [&b"a"[..], b"", b"b c"]);
    for saved in [
        &b"a\n\nb c"[..],
        b"a\r\n\r\nb c\r\n",
        b"a\r\rb c\r",
        b"\xef\xbb\xbfa\r\n\n\xef\xbb\xbfb c",
    ] {
        assert_eq!(values(saved, Format::Lines).unwrap(), clean, "{saved:?}");
    }
    assert_eq!(values(b"a\rb\n", Format::Lines).unwrap(), [b"a\rb"]);
    assert_eq!(
        values(b"ab\n\0c\n", Format::Lines).unwrap(),
        [b"ab", b"\0c"]
    );
}

#[test]
fn only_a_value_may_be_empty() {
    for body in [&b""[..], "\u{feff}".as_bytes()] {
        assert!(values(body, Format::Lines).unwrap().is_empty());
    }
    assert!(values(b"\n \n", Format::Json).unwrap().is_empty());
    assert_eq!(values(b"", Format::Value).unwrap(), [b""]);
}

#[test]
fn each_json_document_is_a_value() {
    let body = "\u{feff}{\r\n  \"a\": 1\r\n}\r\n\n\u{feff}[1, 2]\n3\n";
    assert_eq!(
        values(body.as_bytes(), Format::Documents).unwrap(),
        [&b"{\r\n  \"a\": 1\r\n}"[..], b"[1, 2]", b"3"]
    );
    for body in [&b"{}\n{\"a\":"[..], b"{}\ntea\n", b"{}\n\"caf\xe9\""] {
        let refusal = values(body, Format::Documents).unwrap_err();
        assert!(refusal.message.starts_with("document 2 "), "{refusal:?}");
    }
}

#[test]
fn an_error_names_its_line() {
    let refusal = values(b"{\"value\":\"a\"}\n\nnot json\n", Format::Json).unwrap_err();
    assert!(refusal.message.starts_with("line 3: "), "{refusal:?}");
    // These numbers do not fit even compressed.
    let numbers = (0..5000_u64).map(|it| it.pow(5).to_string());
    let long = format!("a\n{}", String::from_iter(numbers)).into_bytes();
    let refusal = values(&long, Format::Lines).unwrap_err();
    assert_eq!((refusal.status, &refusal.message[..7]), (413, "line 2:"));
}

#[test]
fn a_gzip_bomb_ends_at_the_limit() {
    let most = vec![0; GATEWAY_BODY_BYTES];
    assert_eq!(unpack(&gzip(&most), 4096).unwrap().len(), most.len());
    let bomb = [gzip(&most), gzip(b"x")].concat();
    assert_eq!(unpack(&bomb, 4096).unwrap_err().status, 413);
}

#[test]
fn a_position_is_an_offset_and_perhaps_an_epoch() {
    assert_eq!(position(br#"{"offset":3,"epoch":1}"#), Ok((3, Epoch(1))));
    assert_eq!(
        position(br#"{"offset":"3","epoch":"1"}"#),
        Ok((3, Epoch(1)))
    );
    assert_eq!(
        position(b"\xef\xbb\xbf{\"offset\":0}\r\n"),
        Ok((0, Epoch(0)))
    );
    for bad in [
        "",
        "3",
        "{}",
        "[3,1]",
        r#"{"offset":-1}"#,
        r#"{"offset":3,"offset":5}"#,
        r#"{"offset":1,"epoc":1}"#,
    ] {
        assert_eq!(position(bad.as_bytes()).unwrap_err().status, 400, "{bad}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn lines_come_back_through_gzip_in_any_pieces(
        lines in prop::collection::vec("[ -~ä]{0,40}", 1..20),
        line_end in prop::sample::select(&["\n", "\r\n"][..]),
        piece in 1..50_usize,
    ) {
        let text: String = lines.iter().map(|line| format!("{line}{line_end}")).collect();
        let body = unpack(&gzip(text.as_bytes()), piece).unwrap();
        let lines: Vec<_> = lines.into_iter().map(String::into_bytes).collect();
        prop_assert_eq!(values(&body, Format::Lines).unwrap(), lines);
    }

    #[test]
    fn gzip_that_is_cut_or_changed_never_gives_other_bytes(at: usize, bit in 0..8, is_cut: bool) {
        let text = b"one line\nanother line\n".repeat(9);
        let mut packed = gzip(&text);
        let at = at % packed.len();
        if is_cut {
            packed.truncate(at);
        } else {
            packed[at] ^= 1_u8 << bit;
        }
        match unpack(&packed, 7) {
            Ok(body) => prop_assert!(!is_cut && body == text),
            Err(refusal) => prop_assert_eq!(refusal.status, 400),
        }
    }

    #[test]
    fn any_bytes_give_records_or_a_fix(body: Vec<u8>) {
        for format in [Format::Lines, Format::Json, Format::Value, Format::Documents] {
            let refusal = values(&body, format).err().into_iter().chain(position(&body).err());
            prop_assert!(refusal.into_iter().all(|it| it.message.contains("; fix: ")));
        }
    }
}
