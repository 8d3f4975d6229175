//! Tests that records come back as they were sent, and that bad batches are refused by name.

use super::*;
use crate::errors::Error;
use crate::fields::{put_field, put_signed};
use millrace_wire::batch;
use millrace_wire::record::{BatchBuilder, Record};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::io::Write;

type Field = Option<Vec<u8>>;
/// Time, key, value and headers.
type Sent = (i64, Field, Field, Vec<(String, Field)>);

const TARGET: Target = Target {
    is_compact: true,
    batch_bytes: (1 << 20) - 128,
    ..Target::PLAIN
};

fn body_of(records: &[Sent]) -> Vec<u8> {
    let mut body = Vec::new();
    for (index, (time, key, value, headers)) in (0..).zip(records) {
        let mut record = vec![0];
        put_signed(&mut record, time.wrapping_sub(records[0].0));
        put_signed(&mut record, index);
        put_field(&mut record, key.as_deref());
        put_field(&mut record, value.as_deref());
        put_signed(&mut record, headers.len() as i64);
        for (name, value) in headers {
            put_field(&mut record, Some(name.as_bytes()));
            put_field(&mut record, value.as_deref());
        }
        put_field(&mut body, Some(&record));
    }
    body
}

/// Codec 5 stands for Java's framed snappy.
fn packed(codec: i16, body: Vec<u8>) -> Vec<u8> {
    let snappy = |piece| snap::raw::Encoder::new().compress_vec(piece).unwrap();
    match codec {
        0 => body,
        1 => {
            let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            gzip.write_all(&body).unwrap();
            gzip.finish().unwrap()
        }
        2 => snappy(&body),
        3 => {
            let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
            lz4.write_all(&body).unwrap();
            lz4.finish().unwrap()
        }
        4 => zstd::encode_all(&body[..], 1).unwrap(),
        _ => {
            let mut framed = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec();
            for piece in body.chunks(body.len() / 2 + 1).map(snappy) {
                framed.extend((piece.len() as i32).to_be_bytes());
                framed.extend(piece);
            }
            framed
        }
    }
}

fn batch_of(records: &[Sent], codec: i16) -> Vec<u8> {
    let (body, count) = (packed(codec, body_of(records)), records.len() as i32);
    let largest = records.iter().map(|it| it.0).max().unwrap();
    let mut batch = vec![0; 8];
    batch.extend((49 + body.len() as i32).to_be_bytes());
    batch.extend([0xff, 0xff, 0xff, 0xff, MAGIC, 0, 0, 0, 0]);
    batch.extend(if codec == 5 { 2 } else { codec }.to_be_bytes());
    batch.extend((count - 1).to_be_bytes());
    batch.extend([records[0].0, largest].map(i64::to_be_bytes).concat());
    batch.extend([0xff; 14]);
    batch.extend(count.to_be_bytes());
    batch.extend(body);
    sealed(batch)
}

fn sealed(mut batch: Vec<u8>) -> Vec<u8> {
    let sum = crc(&batch[AFTER_CRC..]);
    batch[17..AFTER_CRC].copy_from_slice(&sum.to_be_bytes());
    batch
}

fn fetched(ours: &[u8], from: u64) -> Vec<u8> {
    let mut out = Vec::new();
    Native::unsent(ours).unwrap().write(from, &mut out).unwrap();
    out
}

fn translate(batch: &[u8]) -> Result<Vec<u8>, Error> {
    let translated = Translator::default().translate(batch, 9, TARGET);
    translated.map_err(|it| it.error)
}

fn value(bytes: Vec<u8>) -> Sent {
    (5, None, Some(bytes), Vec::new())
}

fn any_record() -> impl Strategy<Value = Sent> {
    let field = || {
        let bytes = prop::collection::vec(any::<u8>(), 0..3);
        prop::option::of(prop_oneof![bytes, Just(b"null-value".to_vec())])
    };
    let name = prop_oneof!["a?", Just("kafka-form".to_owned())];
    let time = prop_oneof![-1..2_i64, 0..(u64::MAX / 1000) as i64];
    let headers = prop::collection::vec((name, field()), 0..4);
    (time, field(), field(), headers)
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn records_come_back_byte_for_byte_from_every_codec(
        records in prop::collection::vec(any_record(), 1..6),
        codec in 0..6_i16,
        is_compact: bool,
    ) {
        let target = Target { is_compact, ..TARGET };
        let ours = Translator::default().translate(&batch_of(&records, codec), 9, target).unwrap();
        assert!(batch::check_from_client(&ours).is_ok());
        assert_eq!(fetched(&ours, 0), batch_of(&records, 0));
        let last = records.len() - 1;
        assert_eq!(fetched(&ours, last as u64)[8..], batch_of(&records[last..], 0)[8..]);
    }

    #[test]
    fn a_damaged_batch_with_a_good_crc_is_refused_or_can_be_fetched(
        records in prop::collection::vec(any_record(), 1..4),
        codec in 0..6_i16,
        changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..3),
    ) {
        let mut batch = batch_of(&records, codec);
        for (at, byte) in changes {
            *at.get_mut(&mut batch) = byte;
        }
        if let Ok(ours) = translate(&sealed(batch)) {
            assert!(translate(&fetched(&ours, 0)).is_ok());
        }
    }
}

#[test]
fn the_crc_is_castagnolis() {
    assert_eq!(crc(b"123456789") as u32, 0xe306_9283);
}

#[test]
fn a_plain_record_has_no_label_and_a_special_one_has_its_words() {
    let labels = |record: Sent| {
        let ours = translate(&batch_of(&[record], 0)).unwrap();
        let native = Native::unsent(&ours).unwrap();
        let record = native.records().next().unwrap().unwrap().1;
        let text = |(name, value)| [name, b"=".as_slice(), value].concat();
        let all = Vec::from_iter(record.labels().map(text)).join(&b' ');
        (record.timestamp, String::from_utf8(all).unwrap())
    };
    assert_eq!(labels(value(Vec::new())), (5_000, String::new()));
    let special = (-1, Some(Vec::new()), None, vec![("a".to_owned(), None)]);
    let words = "a= kafka-form=empty-key,null-value,no-time,0";
    assert_eq!(labels(special), (0, words.to_owned()));
}

#[test]
fn native_records_lose_nothing_to_a_label_that_looks_like_a_form() {
    let mut builder = BatchBuilder::new();
    builder.update();
    let labels: [(&[u8], &[u8]); 2] = [(b"\xff", b"\xff"), (b"kafka-form", b"null-value")];
    builder.push_labelled(&Record::new(5_999, b"tea"), &labels);
    let header = |name: &str, value: &[u8]| (name.to_owned(), Some(value.to_vec()));
    let headers = vec![
        header("\u{fffd}", b"\xff"),
        header("kafka-form", b"null-value"),
        header("millrace-update", b""),
    ];
    let expected = (5, None, Some(b"tea".to_vec()), headers);
    assert_eq!(fetched(&builder.finish(), 0), batch_of(&[expected], 0));
}

#[test]
fn each_bad_batch_has_its_error() {
    let good = batch_of(&[value(b"tea".to_vec())], 0);
    let changed = |at: usize, byte| {
        let mut batch = good.clone();
        batch[at] = byte;
        batch
    };
    let long = || Some(vec![0; 65_536]);
    let one = |record| batch_of(&[record], 0);
    for (batch, error) in [
        (Vec::new(), Error::InvalidRecord),
        (good.repeat(2), Error::InvalidRecord),
        (changed(16, 1), Error::InvalidRecord),
        (changed(66, b'x'), Error::CorruptMessage),
        (sealed(changed(60, 2)), Error::InvalidRecord),
        (
            sealed(changed(22, 1 << 4)),
            Error::TransactionalIdAuthorizationFailed,
        ),
        (sealed(changed(22, 1 << 5)), Error::InvalidRecord),
        (one((-2, None, None, Vec::new())), Error::InvalidTimestamp),
        (
            one((i64::MAX, None, None, Vec::new())),
            Error::InvalidTimestamp,
        ),
        (one((0, long(), None, Vec::new())), Error::InvalidRecord),
        (
            one((0, None, None, vec![("a".into(), long())])),
            Error::InvalidRecord,
        ),
    ] {
        assert_eq!(
            translate(&batch),
            Err(error),
            "{:?}",
            &batch[..batch.len().min(70)]
        );
    }
}

#[test]
fn a_bomb_is_too_large_in_every_codec() {
    let records = [value(vec![0; 17 << 20])];
    for codec in 0..6 {
        let mut translator = Translator::default();
        let refusal = translator.translate(&batch_of(&records, codec), 9, TARGET);
        assert_eq!(
            refusal.unwrap_err().error,
            Error::MessageTooLarge,
            "{codec}"
        );
    }
}

#[test]
fn a_full_batch_of_random_values_fits_with_either_kind_of_head() {
    let mut state = 1_u64;
    let mut random = || {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 56) as u8
    };
    let records =
        Vec::from_iter((0..9_080).map(|_| value(Vec::from_iter((0..100).map(|_| random())))));
    let batch = batch_of(&records, 0);
    assert!(
        (998_000..=1_000_000).contains(&batch.len()),
        "{}",
        batch.len()
    );
    for is_compact in [true, false] {
        let target = Target {
            is_compact,
            ..TARGET
        };
        let ours = Translator::default().translate(&batch, 9, target).unwrap();
        let is_packed = batch::client_half(&ours).flags & batch::FLAG_ZSTD != 0;
        assert_eq!((is_packed, fetched(&ours, 0) == batch), (!is_compact, true));
    }
}

#[test]
fn a_retry_may_have_new_times_but_no_other_value() {
    let ours = |time, text: &[u8]| {
        let record = (time, None, Some(text.to_vec()), Vec::new());
        translate(&batch_of(&[record], 0)).unwrap()
    };
    let [first, later, other] = [ours(1, b"tea"), ours(2, b"tea"), ours(1, b"pot")];
    let repeats = |it| {
        Native::unsent(&first)
            .unwrap()
            .is_repeated_by(&Native::unsent(it).unwrap())
    };
    assert_eq!((repeats(&later), repeats(&other)), (true, false));
}
