//! Tests of the headers: texts that the real server writes and takes, round trips, hostile texts.

use super::*;
use proptest::prelude::*;
use std::hint::black_box;

const NOW: u64 = 1_767_225_600_000_000;

type Labels<'a> = &'a [(&'a [u8], &'a [u8])];

fn head(labels: Labels<'_>) -> Head {
    written(NOW, 5, labels).expect("a record")
}

fn written(time: u64, length: u64, labels: Labels<'_>) -> Result<Head, Malformed> {
    Head::new(
        time,
        length,
        labels.iter().copied(),
        Attempt::Write,
        Carrier::Batch,
    )
}

/// A request to the entry `a` with one record.
fn request(attempt: Attempt, labels: Labels<'_>, decodes: bool) -> Batch {
    let mut batch = Batch::to("a", attempt, decodes);
    assert_eq!(
        batch.add(NOW, 5, labels.iter().copied(), BYTES_MOST),
        Ok(true)
    );
    batch
}

fn pairs(headers: &[Header]) -> impl Iterator<Item = (&str, &str)> {
    headers.iter().map(|(name, value)| (&name[..], &value[..]))
}

fn header(name: &str, value: &str) -> Header {
    (name.to_owned(), value.to_owned())
}

/// Content type and labels travel with the record, in both kinds of request.
#[test]
fn a_record_is_written_as_the_server_reads_it() {
    let head = head(&[
        (b"content-type", b"image/jpeg"),
        (b"x", b"1"),
        (b"box", b"[1,2]"),
        (b"note", b"two words"),
    ]);
    let text = "5,image/jpeg,box=\"[1,2]\",note=two words,x=1";
    let name = "x-reduct-time-1767225600000000";
    assert_eq!(head.to_batch(), header(name, text));
    let single = [
        header("content-type", "image/jpeg"),
        header("x-reduct-label-box", "[1,2]"),
        header("x-reduct-label-note", "two words"),
        header("x-reduct-label-x", "1"),
    ];
    assert_eq!(head.to_single(), single);
    let update = written(7, 0, &[(b"x", b"2"), (b"gone", b"")]);
    let update = update.expect("an update").to_batch();
    assert_eq!(update, header("x-reduct-time-7", "0,,gone=,x=2"));
}

/// A label that no header can carry must not spoil the batch, and is counted.
#[test]
fn labels_that_headers_cannot_carry_are_percent_encoded() {
    for (name, value, expected) in [
        ("k", "M\u{fc}nchen", "k=M%C3%BCnchen"),
        ("k", "\"a\",b", "k=\"%22a%22,b\""),
        ("k", "50%\n", "k=50%25%0A"),
        ("k", " a b ", "k=%20a b%20"),
        ("k", "a\r\nb", "k=a%0D%0Ab"),
        ("two words", "v", "two%20words=v"),
        ("@computed", "v", "%40computed=v"),
        ("a=b", "v", "a%3Db=v"),
        ("a% b", "v", "a%25%20b=v"),
        ("", "v", "%=v"),
    ] {
        let head = head(&[(name.as_bytes(), value.as_bytes())]);
        assert_eq!(head.to_batch().1, format!("5,,{expected}"));
        assert_eq!(head.encoded(), 1, "{expected}");
    }
}

#[test]
fn labels_that_headers_can_carry_stay_as_they_are() {
    let head = head(&[
        (b"battery", b"87%"),
        (b"load%", b"5\" a\tb"),
        (b"u", b"%20,"),
    ]);
    assert_eq!(
        head.to_batch().1,
        "5,,battery=87%,load%=5\" a\tb,u=\"%20,\""
    );
    assert_eq!((head.encoded(), head.to_marks()), (0, None));
}

#[test]
fn marks_say_what_is_encoded() {
    let labels: Labels<'_> = &[
        (b"a b", b"1"),
        (b"a%20b", b"\n"),
        (b"c", b"%0A"),
        (b"content-type", b"x,y"),
    ];
    let expected = [
        header(&format!("{TIME}{NOW}"), "5,x%2Cy,a%20b=%0A,a%20b%=1,c=%0A"),
        header("x-millrace-encoded", "1767225600000000=1210"),
    ];
    assert_eq!(request(Attempt::Update, labels, true).headers(), expected);
    for marks in ["1=0", "1=000", "1=04", "1=0\u{e9}"] {
        let heads = read_batch([("x-reduct-time-1", "0,,a=1"), (ENCODED, marks)]);
        assert!(heads.expect("a batch")[0].fault.is_some(), "{marks}");
    }
    assert!(read_batch([(ENCODED, "1")]).is_err());
}

/// ReductStore ends a quoted value of a batch at the first quote.
#[test]
fn a_value_that_only_a_single_request_carries_goes_alone() {
    let json: Labels<'_> = &[(b"k", br#"{"x":1,"y":2}"#)];
    for attempt in [Attempt::Write, Attempt::Update] {
        let mut batch = request(attempt, json, false);
        assert_eq!(
            batch.headers()[1..2],
            [header("x-reduct-label-k", r#"{"x":1,"y":2}"#)]
        );
        assert_eq!(batch.add(NOW + 1, 5, [].into_iter(), BYTES_MOST), Ok(false));
        for decodes in [false, true] {
            let mut batch = request(attempt, &[], decodes);
            let is_added = batch.add(NOW + 1, 5, json.iter().copied(), BYTES_MOST);
            assert_eq!(is_added, Ok(decodes));
        }
    }
}

#[test]
fn a_value_never_goes_to_the_address_of_another_route() {
    for (entry, is_single) in [
        ("arm/q", false),
        ("line1/batch", false),
        ("rename", false),
        ("q", true),
        ("a/faq", true),
        ("a/q/b", true),
    ] {
        let mut batch = Batch::to(entry, Attempt::Write, false);
        let labels = [(&b"k"[..], &b"\"a\""[..])].into_iter();
        assert_eq!(batch.add(NOW, 5, labels, BYTES_MOST), Ok(true));
        assert_eq!(batch.address_end() != "/batch", is_single, "{entry}");
    }
}

#[test]
fn labels_that_no_request_carries_are_refused() {
    let long = [0xFF; 65_535];
    assert!(written(NOW, 0, &[(b"a", &long), (&[b'n'; NAME_MOST], b"")]).is_ok());
    assert!(written(NOW, 0, &[(b"a", &long), (b"b", &long)]).is_err());
    assert!(written(NOW, 0, &[(&long[..22_000], b"")]).is_err());
    let names: Vec<String> = (0..=LABELS_MOST).map(|name| name.to_string()).collect();
    let labels: Vec<_> = names
        .iter()
        .map(|name| (name.as_bytes(), &b""[..]))
        .collect();
    assert!(written(NOW, 0, &labels).is_err() && written(NOW, 0, &labels[1..]).is_ok());
}

#[test]
fn readers_of_a_bucket_find_labels_as_they_were_written() {
    let written = "5,text/plain,a=50%,b=\"1,2\",c=x\"y\",d%20=z";
    let head = Head::from_batch(NOW, written).expect("a record");
    let labels = head.labels.iter();
    let labels = labels.map(|(name, value)| (name.as_bytes(), value.as_bytes()));
    let read = Head::to_read(
        NOW,
        5,
        labels.chain([(&b"content-type"[..], &b"text/plain"[..])]),
    );
    assert_eq!((&read, &read.to_batch().1[..]), (&head, written));
    // A value with quotes and a comma is encoded in a batch header, but not for a single record.
    let read = Head::to_read(
        NOW,
        5,
        [(&b"k"[..], &b"[\"a\",1]"[..]), (b"two words", b"M\xfc")],
    );
    assert_eq!(read.to_single()[1], header("x-reduct-label-k", "[\"a\",1]"));
    let text = "5,application/octet-stream,k=\"[%22a%22,1]\",two%20words=M%FC";
    assert_eq!(read.to_batch().1, text);
}

#[test]
fn times_after_the_year_9999_are_refused() {
    assert!(written(TIME_END - 1, 0, &[]).is_ok());
    for time in [TIME_END, 1 << 63, u64::MAX] {
        assert!(written(time, 0, &[]).is_err());
        assert!(Head::from_batch(time, "0,").is_err());
        assert!(Head::from_single(time, [("content-length", "0")]).is_err());
    }
}

/// What ReductStore answers, and what its clients send.
#[test]
fn texts_of_others_are_read() {
    for (text, content_type, labels) in [
        ("5,", "", &[][..]),
        ("5,,", "", &[]),
        ("5,text/plain", "text/plain", &[]),
        (
            "5, text/plain, a=1, b=2",
            "text/plain",
            &[("a", "1"), ("b", "2")],
        ),
        (
            "5,,a=\"[1, 2]\", b=\"x\"",
            "",
            &[("a", "[1, 2]"), ("b", "x")],
        ),
        ("5,,a=,b=x=y,", "", &[("a", ""), ("b", "x=y")]),
        // reduct-py sends values with commas without quotes.
        ("5,,a=1,2,3,b=4", "", &[("a", "1,2,3"), ("b", "4")]),
        ("5,,a=1,2", "", &[("a", "1,2")]),
    ] {
        let head = Head::from_batch(NOW, text).expect(text);
        assert_eq!((head.length, &head.content_type[..]), (5, content_type));
        let expected = labels.iter().map(|(name, value)| header(name, value));
        assert_eq!(head.labels, expected.collect(), "{text}");
    }
    for text in [
        "",
        "5",
        ",",
        "x,",
        "-5,",
        "+5,",
        "99999999999999999999,",
        "5,,a",
        "5,,=1",
        "5,,@a=1",
        "5,,\"a,b\"=1",
    ] {
        assert!(Head::from_batch(NOW, text).is_err(), "{text}");
    }
    // Clients do not escape quotes.
    for (text, value) in [
        (r#"5,,a="{"x":1,"y":2}",b=3"#, r#"{"x":1,"y":2}"#),
        (r#"5,,a="1"#, "1"),
    ] {
        let head = Head::from_batch(NOW, text).expect("a record");
        assert_eq!(head.labels["a"], value, "{text}");
    }
    // One bad record does not spoil the others.
    let heads = read_batch([("x-reduct-time-1", "2,,a"), ("x-reduct-time-2", "3,,a=1")]);
    let heads = heads.expect("a batch");
    assert!(heads[0].fault.is_some() && heads[0].length == 2);
    assert!(heads[1].fault.is_none());
}

#[test]
fn a_batch_is_read_in_the_order_of_its_values() {
    let headers = [
        ("x-reduct-time-10", "1,"),
        ("x-reduct-time-9", "2,"),
        ("content-length", "3"),
    ];
    let heads = read_batch(headers).expect("a batch");
    assert_eq!(
        heads.iter().map(|head| head.time).collect::<Vec<_>>(),
        [9, 10]
    );
    let page = write_page(&heads, true);
    assert!(page.contains(&header("content-length", "3")));
    assert_eq!(
        read_lengths(pairs(&page)),
        Ok((vec![(9, 2), (10, 1)], true))
    );
    assert_eq!(
        read_lengths([("x-reduct-time-3", "7,any text")]),
        Ok((vec![(3, 7)], false))
    );
    for headers in [
        [("x-reduct-time-1", "1,"), ("x-reduct-time-01", "1,")],
        [("x-reduct-time-1", "1,"), ("x-reduct-time-", "1,")],
        [("x-reduct-time-1", "1,"), ("x-reduct-time-2", "")],
    ] {
        assert!(read_batch(headers).is_err());
    }
    assert_eq!(query(3, 9), r#"{"query_type":"QUERY","start":3,"stop":10}"#);
}

#[test]
fn a_request_stays_within_its_limits() {
    let record =
        |time, length, labels: Labels<'_>| written(time, length, labels).expect("a record");
    let fill = |length, labels: Labels<'_>, bytes_most| {
        let mut batch = Batch::new(Attempt::Write);
        let fits =
            (1..200).take_while(|time| batch.push(record(*time, length, labels), bytes_most));
        let count = fits.count();
        assert_eq!(batch.heads().len(), count);
        (count, batch.bytes())
    };
    assert_eq!(fill(10, &[], BYTES_MOST), (RECORDS_MOST, 800));
    assert_eq!(fill(1_000_000, &[], u64::MAX), (8, 8_000_000));
    assert_eq!(fill(1_000, &[], 2_500), (2, 2_000));
    // Whatever the limits, the first record goes.
    assert_eq!(fill(9_000_000, &[], 1), (1, 9_000_000));
    assert_eq!(fill(1, &[(b"k", &[b'v'; 30_000])], BYTES_MOST), (2, 2));
    assert_eq!(fill(1, &[(b"k", &[b'v'; 70_000])], BYTES_MOST), (1, 1));
}

/// A single-record request is safe to interrupt. Its label names cannot have capitals.
#[test]
fn one_record_goes_in_the_request_for_single_records() {
    let address = |attempt, labels: Labels<'_>| {
        let mut batch = Batch::new(attempt);
        assert!(batch.push(head(labels), BYTES_MOST));
        assert_eq!(
            batch.single().is_some(),
            batch.address_end().starts_with('?')
        );
        batch.address_end()
    };
    let single = format!("?ts={NOW}");
    assert_eq!(address(Attempt::Write, &[(b"k", b"v")]), single);
    assert_eq!(address(Attempt::Update, &[(b"k", b"v")]), "/batch");
    assert_eq!(address(Attempt::Write, &[(b"Kind", b"v")]), "/batch");
    let names: Vec<String> = (0..=RECORDS_MOST).map(|name| name.to_string()).collect();
    let labels: Vec<_> = names
        .iter()
        .map(|name| (name.as_bytes(), &b"v"[..]))
        .collect();
    assert_eq!(address(Attempt::Write, &labels), "/batch");
    assert_eq!(address(Attempt::Write, &labels[1..]), single);
}

#[test]
fn answers_name_the_error_of_each_record() {
    const API: (&str, &str) = ("x-reduct-api", "1.21");
    let error = |code, message: &str| RecordError {
        code,
        message: message.to_owned(),
    };
    let taken = error(409, "A record with timestamp 5 already exists");
    let (name, value) = taken.to_header(5);
    let answer = Answer::read(200, [API, (&name, &value)], None);
    assert_eq!((answer.status, answer.errors.get(&5)), (200, Some(&taken)));
    // A value that is no text still is an error.
    let answer = Answer::read(200, [API, ("x-reduct-error-5", "")], None);
    assert_eq!(answer.errors.get(&5), Some(&error(0, "")));

    let read =
        |status, message, single| Answer::read(status, [API, ("x-reduct-error", message)], single);
    let alone = read(409, "already exists", Some(5));
    assert_eq!(
        (alone.status, alone.errors.get(&5)),
        (200, Some(&error(409, "already exists")))
    );
    for (status, message, single, expected) in [
        (409, "is being deleted", None, 409),
        (401, "Invalid token", Some(5), 401),
        (503, "database unavailable", Some(5), 503),
        (400, "Timeout while receiving data", Some(5), 408),
        (
            400,
            "Content is shorter than expected: no more data to read",
            None,
            408,
        ),
    ] {
        let answer = read(status, message, single);
        assert_eq!(
            (answer.status, answer.errors.len()),
            (expected, 0),
            "{message}"
        );
        assert_eq!(answer.message, message);
    }
}

/// A log-in page answers 200 to everything, and nginx answers 400 if TLS is missing.
#[test]
fn answers_of_others_settle_nothing() {
    for status in [200, 204, 400, 422] {
        assert_eq!(
            Answer::read(status, [("server", "nginx")], Some(5)).status,
            0
        );
    }
    for status in [413, 431, 502] {
        assert_eq!(Answer::read(status, [], Some(5)).status, status);
    }
    assert_eq!(
        status_of(400, b"<h1>400 Request Header Or Cookie Too Large</h1>"),
        431
    );
    assert_eq!(
        status_of(400, b"The plain HTTP request was sent to HTTPS port"),
        400
    );
    let strange = [("x-reduct-api", "1.21"), ("x-reduct-error-x", "409,?")];
    assert_eq!(Answer::read(200, strange, None).status, 0);
}

/// The CPU time of this thread, which other work on the machine hardly changes.
fn cpu_ns() -> i64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    time.tv_sec * 1_000_000_000 + time.tv_nsec
}

/// The CPU time to parse a megabyte of `piece`, divided into so many texts.
fn parsing_ns(piece: &str, texts: usize) -> i64 {
    let text = format!("1,,{}", piece.repeat(1_000_000 / texts / piece.len()));
    let as_value = format!("1,,a={}", &text[3..]);
    let began = cpu_ns();
    for _ in 0..texts {
        let _ = black_box(Head::from_batch(NOW, &text));
        let _ = black_box(Head::from_batch(NOW, &as_value));
        let _ = black_box(RecordError::from_header(&text));
    }
    cpu_ns() - began
}

/// One long text costs a linear parser as much as 1,000 short ones, and a quadratic parser 1,000
/// times as much. The bound lies between them, and a disturbed try is repeated.
#[test]
fn long_hostile_texts_are_read_in_linear_time() {
    for piece in [
        ",", "=", "\"", "a=", "a=,", "a,", "a=b,c,", "a=\"\",", " ", "a=\"", ",=", "\u{e9}",
    ] {
        let is_linear = |_| parsing_ns(piece, 1) < 30 * parsing_ns(piece, 1000);
        assert!((0..3).any(is_linear), "{piece:?}");
    }
}

/// Random bytes, biased towards characters with a special meaning in headers.
fn label_bytes() -> impl Strategy<Value = Vec<u8>> {
    let special = prop::sample::select(&b" ,=\"%@\t\n\x00\xffaB1"[..]);
    let bytes = prop::collection::vec(prop_oneof![special, any::<u8>()], 0..12);
    let texts = "(a|%20|%| |,|\"|=){0,4}".prop_map(String::into_bytes);
    prop_oneof![4 => bytes, 4 => texts, 1 => Just(DEFAULT_TYPE.as_bytes().to_vec())]
}

proptest! {
    /// Every record comes back as it went, and no label is lost or becomes another one.
    #[test]
    fn records_survive_the_trip(
        is_update: bool,
        decodes: bool,
        content_type in prop::option::of(label_bytes()),
        mut labels in prop::collection::btree_map(label_bytes(), label_bytes(), 0..4),
    ) {
        labels.extend(content_type.map(|text| (CONTENT_TYPE.into(), text)));
        let attempt = if is_update { Attempt::Update } else { Attempt::Write };
        let all: Vec<_> = labels.iter().map(|(name, value)| (&name[..], &value[..])).collect();
        let batch = request(attempt, &all, decodes);
        let mut headers = batch.headers();
        let plain = |byte: u8| matches!(byte, b' ' | b'\t') || byte.is_ascii_graphic();
        prop_assert!(headers.iter().all(|(_, text)| text.bytes().all(plain)));
        headers.push(header("content-length", "5"));
        let read = match batch.single() {
            Some(time) => Head::from_single(time, pairs(&headers)).expect("a record"),
            None => read_batch(pairs(&headers)).expect("a batch").remove(0),
        };
        prop_assert_eq!(&read.fault, &None);
        // A target that ignores the marks has as many labels changed as are counted.
        let is_kept = |(name, value): &(&String, &String)| {
            labels.get(name.as_bytes()).is_some_and(|own| own == value.as_bytes())
        };
        let changed = read.labels.len() - read.labels.iter().filter(is_kept).count();
        let of_type = u64::from(labels.contains_key(CONTENT_TYPE.as_bytes()));
        prop_assert!((changed as u64..=changed as u64 + of_type).contains(&read.encoded()));
        prop_assert_eq!(BTreeMap::from_iter(read.into_labels(attempt)), labels);
    }

    /// What a client wrote to the API of a bucket comes back in its answers.
    #[test]
    fn batches_survive_the_trip_through_a_bucket(
        text in "5,text/plain(,[a-c]=[ %\"x=]{0,4}){0,4}",
    ) {
        let Ok(written) = Head::from_batch(NOW, &text) else {
            return Ok(());
        };
        let labels = written.labels.iter();
        let labels = labels.map(|(name, value)| (name.as_bytes(), value.as_bytes()));
        let labels = labels.chain([(&b"content-type"[..], &b"text/plain"[..])]);
        let read = Head::to_read(NOW, 5, labels);
        prop_assert_eq!(&read, &written);
        let again = Head::from_batch(NOW, &read.to_batch().1).expect("a record");
        let plain = |head: &Head| -> Vec<String> {
            head.labels.values().map(|value| value.replace("%22", "\"")).collect()
        };
        prop_assert_eq!(plain(&again), plain(&written));
    }

    #[test]
    fn any_text_is_read_or_refused(name in ".{0,20}", text in "[0-9]{0,3}[,=\" a@%\u{e9}]{0,20}") {
        let _ = Head::from_batch(NOW, &text);
        let _ = read_batch([(ENCODED, &text[..])]);
        let _ = decode(&text);
        for prefix in ["", TIME, LABEL, ERROR] {
            let headers = [(&format!("{prefix}{name}")[..], &text[..])];
            let _ = read_batch(headers);
            let _ = read_lengths(headers);
            let _ = Head::from_single(NOW, headers);
            let _ = Answer::read(200, headers, Some(1));
        }
    }
}
