//! Tests query parsing: the options that clients send, and the errors for unsupported options.

use super::*;

fn read(more: &str, entry: Option<&str>) -> Result<Wanted, ApiError> {
    Wanted::read(
        format!(r#"{{"query_type":"QUERY"{more}}}"#).as_bytes(),
        entry,
    )
}

#[test]
fn queries_of_clients_are_read() {
    // What reduct-py sends.
    let more = r#","entries":["cam/a"],"start":5,"stop":9,"ttl":7201,"only_metadata":false,
        "continuous":null,"when":null,"strict":true,"ext":null"#;
    for entry in [Some("cam/a"), None] {
        let wanted = read(more, entry).expect("a query");
        assert_eq!((wanted.times, wanted.kept.as_secs()), (5..9, 7201));
        assert!(wanted.strict && !wanted.continuous);
    }
    let wanted = read("", None).expect("a query");
    assert_eq!((wanted.times, wanted.kept.as_secs()), (0..u64::MAX, 60));
}

#[test]
fn a_final_star_also_matches_the_entries_below() {
    let names = read(r#","entries":["cam-*","arm/*","!cam-9*"]"#, None).map(|it| it.names);
    let Ok(Names::Matching(patterns)) = names else {
        panic!("{names:?}");
    };
    let entries = ["cam-1", "cam-1/left", "cam-9/left", "arm/a", "arm/a/b"];
    let matches = entries.map(|entry| patterns.matches_name(entry));
    assert_eq!(matches, [true, true, false, true, false]);
}

#[test]
fn what_is_not_supported_is_refused_by_name() {
    for (more, word) in [
        (r#","when":{"$gate":1}"#, "$gate"),
        (r#","when":{"&a":{"$gt":1},"&a":{"$lt":9}}"#, "twice"),
        (r#","start":1,"start":2"#, "twice"),
        (r#","ext":{"img":{}}"#, "ext"),
        (r#","continuous":"yes""#, "continuous"),
        (r#","limit":5"#, "limit"),
        (r#","entries":["other"]"#, "entries"),
        (r#","start":"now""#, "start"),
        (r#","start":9,"stop":5"#, "Start time"),
        (",", "Invalid JSON"),
    ] {
        let refusal = read(more, Some("cam/a")).expect_err(more);
        assert!(
            refusal.status == 422 && refusal.text.contains(word),
            "{refusal:?}"
        );
    }
    let refusal = Wanted::read(br#"{"query_type":"REMOVE"}"#, None).expect_err("refused");
    assert!(refusal.status == 405 && refusal.text.contains("retention"));
    assert_eq!(Wanted::read(b"{}", None).expect_err("refused").status, 422);
}
