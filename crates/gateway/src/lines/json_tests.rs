//! Tests of `json.rs`: the printed form, round trips, and the errors of bad lines.

use super::*;
use millrace_wire::limits::BATCH_HEADER;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

fn print(record: &NewRecord) -> String {
    let labels = record.labels.iter();
    let shown = Shown {
        offset: u64::MAX,
        timestamp: record.timestamp_us.unwrap(),
        key: &record.key,
        labels: labels
            .map(|(name, value)| (&name[..], &value[..]))
            .collect(),
        value: &record.value,
        is_update: false,
    };
    serde_json::to_string(&shown.json()).unwrap()
}

#[test]
fn binary_fields_are_printed_as_text_and_in_base64() {
    let record = NewRecord::new(b"\xff\n").key("k").label("a", b"\xfe");
    let expected = concat!(
        r#"{"key":"k","labels":[["a","�"]],"labels_base64":[["YQ==","/g=="]],"#,
        r#""offset":18446744073709551615,"timestamp":7,"value":"�\n","value_base64":"/wo="}"#
    );
    assert_eq!(print(&record.timestamp_us(7)), expected);
}

#[test]
fn lines_from_other_programs_are_read() {
    let plain = NewRecord::new("v");
    let labelled = plain.clone().label("z", "1").label("a", "2");
    for (line, record) in [
        (r#"{"value":"v"}"#, &plain),
        ("\u{feff} { \"value\" : \"\\u0076\" }\r", &plain),
        (r#"{"value_base64":"dg"}"#, &plain),
        (
            r#"{"value":"v","key":null,"labels":null,"timestamp":null}"#,
            &plain,
        ),
        (
            r#"{"value":"v","offset":3,"epoch":1,"update":false}"#,
            &plain,
        ),
        (r#"{"value":"v","labels":{"z":"1","a":"2"}}"#, &labelled),
        (r#"{"value":"v","shard":2}"#, &plain.clone().shard(2)),
        (r#"{"value":"v","shard":"2"}"#, &plain.clone().shard(2)),
        (r#"{"value":"v","labels":{"z":1,"a":2}}"#, &labelled),
        (r#"{"value":"v","key":17}"#, &plain.clone().key("17")),
        (
            r#"{"value": {"z": 1.50, "a":[12345678901234567890123]} }"#,
            &NewRecord::new(r#"{"z": 1.50, "a":[12345678901234567890123]}"#),
        ),
    ] {
        assert_eq!(parse(line.as_bytes()), Ok(Some(record.clone())), "{line}");
    }
    for blank in ["", "\r", " \t", "\u{feff}", "\u{feff}\r"] {
        assert_eq!(parse(blank.as_bytes()), Ok(None));
    }
}

#[test]
fn bad_lines_name_their_cause() {
    let lines: &[(&[u8], &str)] = &[
        (b"hello", "not a JSON object"),
        (br#"[{"value":"v"}]"#, "a JSON array"),
        (b"{", "ends inside the object"),
        (br#"{"value":"v"#, "ends inside the object"),
        (br#"{"value":"v",}"#, "invalid JSON at byte 14"),
        (br#"{"value":"v"}{"value":"w"}"#, "trailing characters"),
        (br#"{"value":"\x"}"#, "invalid escape"),
        (b"{\"value\":\"\xe9\"}", "byte 11 is not UTF-8"),
        (b"\xff\xfe{\0", "byte 1 is not UTF-8"),
        (br#"{"key":"k"}"#, "`value` is missing"),
        (br#"{"value":null}"#, "`value` is missing"),
        (br#"{"value":"\ud800"}"#, "`value` must be Unicode text"),
        (br#"{"value":"v","key":{}}"#, "`key` must be a string"),
        (br#"{"value":"v","value":"w"}"#, "`value` occurs twice"),
        (br#"{"value":"v","time":1}"#, "unknown field \"time\""),
        (br#"{"value":"v","timestamp":1.5}"#, "`timestamp` must be"),
        (br#"{"value":"v","timestamp":-1}"#, "`timestamp` must be"),
        (br#"{"value":"v","shard":65536}"#, "`shard` must be"),
        (br#"{"value":"v","labels":[["a"]]}"#, "`labels` must be"),
        (br#"{"value":"v","labels":["a=b"]}"#, "`labels` must be"),
        (br#"{"value":"v","labels":{"a":null}}"#, "`labels` must be"),
        (br#"{"value":"","update":true}"#, "a label update"),
        (br#"{"value_base64":"_w=="}"#, "is not base64"),
        (br#"{"value":"w","value_base64":"dg=="}"#, "differ"),
        (
            br#"{"value":"","labels":[],"labels_base64":[["",""]]}"#,
            "differ",
        ),
    ];
    for (line, cause) in lines {
        let error = parse(line).unwrap_err().to_string();
        assert!(error.contains(cause), "{}: {error}", text(line));
    }
}

#[test]
fn a_timestamp_in_another_unit_is_refused_unless_it_names_its_unit() {
    let time = |text: &str| {
        let record = parse(format!(r#"{{"value":"x","timestamp":{text}}}"#).as_bytes());
        record.map(|record| record.unwrap().timestamp_us.unwrap())
    };
    for (text, unit) in [
        ("1798358064", "like seconds"),
        ("1798358064.5", "like seconds"),
        ("\"1798358064\"", "like seconds"),
        ("1798358064000", "like milliseconds"),
        ("1798358064000000000", "like nanoseconds"),
        ("\"2026-12-27T07:54:24\"", "no time zone"),
    ] {
        let error = time(text).unwrap_err().to_string();
        assert!(error.contains(unit), "{error}");
    }
    for text in [
        "1798358064000000",
        "1798358064000000.0",
        "\"1798358064s\"",
        "\"1798358064000000000ns\"",
        "\"2026-12-27T08:54:24+01:00\"",
    ] {
        assert_eq!(time(text), Ok(1_798_358_064_000_000), "{text}");
    }
    assert_eq!(time("\"1798358064us\""), Ok(1_798_358_064));
    let stored = NewRecord::new("x").timestamp_us(1_798_358_064);
    assert_eq!(parse(print(&stored).as_bytes()), Ok(Some(stored)));
}

#[test]
fn the_widest_record_fits_the_line_limit() {
    for len in [0, 1, 60_000] {
        let wide = [vec![0xff], vec![1; len]].concat();
        let record = NewRecord::new(&wide[..]).key(&wide[..]);
        let record = record.label(&wide[..], &wide[..]).timestamp_us(u64::MAX);
        assert!(print(&record).len() <= max_line_bytes(BATCH_HEADER + record.encoded_len()));
    }
}

fn field() -> impl Strategy<Value = Vec<u8>> {
    let chars = vec(any::<char>(), 0..12).prop_map(|chars| String::from_iter(chars).into_bytes());
    prop_oneof![vec(any::<u8>(), 0..12), chars]
}

fn record() -> impl Strategy<Value = NewRecord> {
    let parts = (
        any::<u64>(),
        field(),
        vec((field(), field()), 0..4),
        field(),
    );
    parts.prop_map(|(timestamp, key, labels, value)| NewRecord {
        labels,
        ..NewRecord::new(value).key(key).timestamp_us(timestamp)
    })
}

proptest! {
    #![proptest_config(Config {
        cases: 1000,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..Config::default()
    })]

    #[test]
    fn a_printed_record_parses_to_itself(record in record()) {
        let line = print(&record);
        prop_assert!(!line.contains(['\n', '\r']));
        prop_assert_eq!(parse(line.as_bytes()), Ok(Some(record)));
    }

    #[test]
    fn a_damaged_line_gives_a_record_or_one_line_of_error(
        record in record(),
        changes in vec(any::<(usize, u8)>(), 1..4),
        cut in any::<Option<usize>>(),
    ) {
        let mut line = print(&record).into_bytes();
        let len = line.len();
        for (at, byte) in changes {
            line[at % len] = byte;
        }
        line.truncate(cut.map_or(len, |cut| cut % len));
        if let Err(error) = parse(&line) {
            prop_assert!(!error.to_string().contains(['\n', '\r']));
        }
    }
}
