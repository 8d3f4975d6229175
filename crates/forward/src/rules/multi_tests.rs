//! Tests batches of several entries: what the clients send, and pages that every client can read.

use super::*;
use proptest::prelude::*;

const FETCH: (&str, &str) = ("sec-fetch-mode", "cors");

fn read(more: &[(&str, &str)]) -> Result<Request, Malformed> {
    let common = [(ENTRIES, "b,a%2Fx"), (START, "100"), (LABELS, "kind,n")];
    Request::read(&[more, &common].concat())
}

fn order(more: &[(&str, &str)]) -> Vec<(usize, u64)> {
    let records = read(more).expect("valid").records.into_iter();
    records.map(|(entry, head)| (entry, head.time)).collect()
}

#[test]
fn a_record_inherits_from_the_previous_record_of_its_entry() {
    let request = read(&[
        ("x-reduct-0-0", "1,text/plain,0=\"a,b\",1=1"),
        ("x-reduct-0-1", "2"),
        ("x-reduct-0-10", "3,,0=,other=2"),
        ("x-reduct-1-2", "4,image/png"),
    ]);
    let request = request.expect("valid");
    assert_eq!(request.entries, ["b", "a/x"]);
    let heads = request.records.iter().map(|(_, head)| head.to_batch().1);
    let expected = [
        "1,text/plain,kind=\"a,b\",n=1",
        "2,text/plain,kind=\"a,b\",n=1",
        "3,text/plain,kind=,n=1,other=2",
        "4,image/png",
    ];
    assert_eq!(heads.collect::<Vec<_>>(), expected);
    let (code, message) = (409, "taken".to_owned());
    let answer = request.answer([(3, RecordError { code, message })]);
    assert_eq!(answer[0].1, "b,a%2Fx");
    assert_eq!(answer[2], ("x-reduct-error-1-2".into(), "409,taken".into()));
}

#[test]
fn values_are_taken_in_the_order_of_their_client() {
    let [b0, b2, a2] = ["x-reduct-0-0", "x-reduct-0-2", "x-reduct-1-2"].map(|name| (name, "1,"));
    assert_eq!(order(&[a2, b2, b0]), [(0, 100), (0, 102), (1, 102)]);
    assert_eq!(order(&[b0, b2, a2, FETCH]), [(0, 100), (1, 102), (0, 102)]);
    assert_eq!(order(&[b2, b0, FETCH]), [(0, 100), (0, 102)]);
    let unclear = read(&[b2, b0, a2, FETCH]).expect_err("unclear");
    assert!(unclear.0.contains("one batch for each entry"), "{unclear}");
}

#[test]
fn a_wrong_header_is_named() {
    for (header, named) in [
        (("x-reduct-2-0", "1,"), "x-reduct-2-0 must name an entry"),
        (("x-reduct-0-18446744073709551615", "1,"), "and a time"),
        (("x-reduct-0-1", "1,,2=a"), "not in x-reduct-labels"),
        (("x-reduct-00-0", "1,"), "twice"),
        ((START, "now"), "must be a timestamp"),
        ((ENTRIES, "%ff"), "not UTF-8"),
    ] {
        let error = read(&[header, ("x-reduct-0-0", "1,")]).expect_err(named);
        assert!(error.0.contains(named), "{error}");
    }
}

proptest! {
    #[test]
    fn any_headers_are_read_or_refused(
        headers in prop::collection::vec(("x-reduct-[0-2]-[0-9]{0,20}", "[0-2,=\"a@]{0,9}"), 0..5),
    ) {
        let headers: Vec<_> = headers.iter().map(|(name, text)| (&name[..], &text[..])).collect();
        if let Ok(request) = read(&headers) {
            prop_assert_eq!(request.records.len(), headers.len());
        }
    }

    /// A page reads back equal, and its order by entry is also its order by time.
    #[test]
    fn a_page_has_one_order_and_a_bounded_size(
        records in prop::collection::btree_map(
            (0..20u64, "[ab](/c)?"),
            prop::collection::btree_map("[k0\u{e9}, ]{1,2}", "[a-c](,[a-c])?", 0..4),
            1..30,
        ),
    ) {
        let (mut page, mut written) = (Page::default(), Vec::new());
        for ((time, entry), labels) in records {
            let bytes = labels.clone().into_iter().map(|(name, it)| (name.into(), it.into()));
            if !page.push(&entry, time, 1, &bytes.collect(), 600) {
                break;
            }
            written.push((time, entry, labels));
        }
        let headers = page.finish(written.len(), true);
        let size: usize = headers.iter().map(|(name, text)| name.len() + text.len() + 4).sum();
        prop_assert!(size <= 600 + 150, "{size}");
        let headers: Vec<_> = headers.iter().map(|(name, text)| (&name[..], &text[..])).collect();
        let request = Request::read(&headers).expect("valid");
        prop_assert!(request.records.is_sorted_by_key(|(entry, head)| (head.time, *entry)));
        let read = request.records.into_iter().map(|(entry, mut head)| {
            head.labels.retain(|_, value| !value.is_empty());
            (head.time, request.entries[entry].clone(), head.labels)
        });
        prop_assert_eq!(read.collect::<Vec<_>>(), written);
    }
}
