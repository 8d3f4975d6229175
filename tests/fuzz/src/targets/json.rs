//! The input of `append --format json` and `append --text`, and any record that `read` prints.

use super::input::Input;
use millrace::client::NewRecord;
use millrace::client::json::{Shown, max_line_bytes, parse};
use millrace::client::text::Decoder;
use millrace::limits::BATCH_HEADER;

/// The input is parsed as a line, and then cut into the fields of a record.
pub fn play(bytes: &[u8]) {
    match parse(bytes) {
        Ok(Some(record)) => round_trip(record),
        Ok(None) => {}
        Err(error) => assert!(!error.to_string().contains(['\n', '\r']), "{error:?}"),
    }
    let (mut decoder, (first, second)) = (Decoder::default(), bytes.split_at(bytes.len() / 2));
    let text = [decoder.decode(first, false), decoder.decode(second, true)].concat();
    assert!(text == Decoder::default().decode(bytes, true) && !text.contains(&b'\r'));
    let mut input = Input::new(bytes);
    let record = NewRecord::default().timestamp_us(input.u64());
    let record = record.key(input.run()).label(input.run(), input.run());
    let value = input.rest().to_vec();
    round_trip(NewRecord { value, ..record });
}

/// A printed record is one line within the limit, and parses to the same record.
fn round_trip(mut record: NewRecord) {
    record.shard = None;
    let timestamp = *record.timestamp_us.get_or_insert(0);
    let labels = record.labels.iter();
    let shown = Shown {
        offset: 0,
        timestamp,
        key: &record.key,
        labels: labels
            .map(|(name, value)| (&name[..], &value[..]))
            .collect(),
        value: &record.value,
        is_update: false,
    };
    let mut line = Vec::new();
    shown.json().write(&mut line);
    let line = String::from_utf8(line).expect("JSON is text");
    assert!(!line.contains(['\n', '\r']), "{line:?}");
    assert!(line.len() <= max_line_bytes(BATCH_HEADER + record.encoded_len()));
    assert_eq!(parse(line.as_bytes()), Ok(Some(record)));
}
