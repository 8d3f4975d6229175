//! Tests of filters: a table for each operator and for patterns, errors, and foreign JSON.

use super::*;
use proptest::prelude::*;

const LABELS: &[(&str, &str)] = &[
    ("speed", "12.5"),
    ("count", "7"),
    ("nanoseconds", "1767225600000000001"),
    ("anomaly", "true"),
    ("quiet", "false"),
    ("state", "running"),
    ("code", "007"),
    ("empty", ""),
    ("state", "a second one"),
];

fn holds(json: &str) -> bool {
    When::parse(json)
        .unwrap_or_else(|error| panic!("{json}: {error}"))
        .holds(LABELS)
}

fn check(cases: &[(&str, bool)]) {
    for (json, expected) in cases {
        assert_eq!(holds(json), *expected, "{json}");
    }
}

#[test]
fn labels_match_as_python_and_single_writes_spell_them() {
    let holds = |json, labels: &[(&str, &str)]| When::parse(json).unwrap().holds(labels);
    let anomaly = r#"{"&anomaly": {"$eq": true}}"#;
    assert!(holds(anomaly, &[("anomaly", "True")]));
    assert!(!holds(anomaly, &[("anomaly", "False")]));
    assert!(!holds(r#"{"$and": ["&a"]}"#, &[("a", "False")]));
    assert!(holds(r#"{"&a": {"$eq": "True"}}"#, &[("a", "True")]));
    let device = r#"{"&deviceId": {"$eq": 7}}"#;
    assert!(holds(device, &[("deviceid", "7")]));
    assert!(holds(device, &[("deviceid", "8"), ("deviceId", "7")]));
    assert!(holds(r#"{"$exists": "deviceid"}"#, &[("deviceId", "7")]));
}

#[test]
fn numbers_are_compared_as_numbers() {
    check(&[
        (r#"{"&count": {"$eq": 7}}"#, true),
        (r#"{"&count": {"$eq": 7.0}}"#, true),
        (r#"{"&code": {"$eq": 7}}"#, true),
        (r#"{"&speed": {"$gt": 9}}"#, true),
        (r#"{"&speed": {"$gt": 12.5}}"#, false),
        (r#"{"&speed": {"$gte": 12.5}}"#, true),
        (r#"{"&speed": {"$lt": 12.5}}"#, false),
        (r#"{"&speed": {"$lt": 100}}"#, true),
        (r#"{"&speed": {"$lte": 12.5}}"#, true),
        (r#"{"&speed": {"$ne": 12.5}}"#, false),
        (r#"{"&speed": {"$ne": 12}}"#, true),
        (r#"{"&count": {"$gt": -1e300}}"#, true),
        (r#"{"&nanoseconds": {"$eq": 1767225600000000001}}"#, true),
        (r#"{"&nanoseconds": {"$eq": 1767225600000000000}}"#, false),
        (r#"{"$lt": ["&count", "&speed"]}"#, true),
        (r#"{"$gt": [8, "&count"]}"#, true),
    ]);
}

#[test]
fn booleans_are_compared_as_booleans() {
    check(&[
        (r#"{"&anomaly": {"$eq": true}}"#, true),
        (r#"{"&anomaly": {"$ne": true}}"#, false),
        (r#"{"&anomaly": {"$eq": false}}"#, false),
        (r#"{"&anomaly": {"$eq": 1}}"#, true),
        (r#"{"&quiet": {"$eq": false}}"#, true),
        (r#"{"&state": {"$eq": true}}"#, false),
    ]);
}

#[test]
fn texts_are_compared_as_texts() {
    check(&[
        (r#"{"&state": {"$eq": "running"}}"#, true),
        (r#"{"&state": {"$eq": "Running"}}"#, false),
        (r#"{"&state": {"$ne": "stopped"}}"#, true),
        (r#"{"&state": {"$gt": "run"}}"#, true),
        (r#"{"&state": {"$lte": "run"}}"#, false),
        (r#"{"&code": {"$eq": "007"}}"#, true),
        (r#"{"&code": {"$eq": "7"}}"#, false),
        (r#"{"&anomaly": {"$eq": "true"}}"#, true),
        (r#"{"&empty": {"$eq": ""}}"#, true),
        (r#"{"&state": {"$eq": "$$x"}}"#, false),
        // A text and a number cannot be ordered, but they compare as unequal.
        (r#"{"&state": {"$gt": 5}}"#, false),
        (r#"{"&state": {"$lte": 5}}"#, false),
        (r#"{"&state": {"$ne": 5}}"#, true),
    ]);
}

#[test]
fn lists_and_parts_of_texts() {
    check(&[
        (r#"{"$in": ["&state", "stopped", "running"]}"#, true),
        (r#"{"$in": ["&state", "stopped"]}"#, false),
        (r#"{"&state": {"$in": ["stopped", "running"]}}"#, true),
        (r#"{"&count": {"$in": [1, 7]}}"#, true),
        (r#"{"$nin": ["&state", "stopped", "running"]}"#, false),
        (r#"{"&state": {"$nin": ["stopped"]}}"#, true),
        (r#"{"&state": {"$contains": "nni"}}"#, true),
        (r#"{"&state": {"$contains": "x"}}"#, false),
        (r#"{"&nanoseconds": {"$contains": 67}}"#, true),
        (r#"{"&state": {"$starts_with": "run"}}"#, true),
        (r#"{"&state": {"$starts_with": "ing"}}"#, false),
        (r#"{"$ends_with": ["&state", "ing"]}"#, true),
        (r#"{"$ends_with": ["&state", "run"]}"#, false),
    ]);
}

#[test]
fn conditions_are_combined() {
    check(&[
        ("", true),
        (" ", true),
        ("{}", true),
        (
            r#"{"&count": {"$gt": 5}, "&state": {"$eq": "running"}}"#,
            true,
        ),
        (
            r#"{"&count": {"$gt": 5}, "&state": {"$eq": "stopped"}}"#,
            false,
        ),
        (r#"{"&count": {"$gt": 5, "$lt": 7}}"#, false),
        (r#"{"&count": {"$gt": 5, "$lt": 8}}"#, true),
        (
            r#"{"$and": [{"&count": {"$gt": 5}}, {"&count": {"$lt": 7}}]}"#,
            false,
        ),
        (r#"{"$and": []}"#, true),
        (
            r#"{"$or": [{"&count": {"$gt": 9}}, {"&speed": {"$gt": 9}}]}"#,
            true,
        ),
        (
            r#"{"$or": [{"&count": {"$gt": 9}}, {"&speed": {"$gt": 99}}]}"#,
            false,
        ),
        (r#"{"$or": []}"#, false),
        (r#"{"$not": {"&count": {"$eq": 7}}}"#, false),
        (
            r#"{"$not": [{"&count": {"$eq": 8}}, {"&count": {"$eq": 9}}]}"#,
            true,
        ),
        (
            r#"{"$not": [{"&count": {"$eq": 8}}, {"&count": {"$eq": 7}}]}"#,
            false,
        ),
        (r#"{"$not": "&quiet"}"#, true),
        (r#"{"$not": "&state"}"#, false),
        (r#"{"$and": ["&anomaly", "&count"]}"#, true),
        (r#"{"&anomaly": {"$and": "&empty"}}"#, false),
        (r#"{"&quiet": {"$or": "&state"}}"#, true),
    ]);
}

#[test]
fn a_missing_label_makes_the_condition_false() {
    check(&[
        (r#"{"&gone": {"$eq": 1}}"#, false),
        (r#"{"&gone": {"$ne": 1}}"#, false),
        (r#"{"&gone": {"$nin": [1, 2]}}"#, false),
        (r#"{"$eq": ["&count", "&gone"]}"#, false),
        (r#"{"$not": {"&gone": {"$eq": 1}}}"#, false),
        (r#"{"$not": "&gone"}"#, false),
        (r#"{"$and": ["&anomaly", "&gone"]}"#, false),
        (r#"{"$or": ["&gone", "&anomaly"]}"#, true),
        (r#"{"$or": ["&gone", "&quiet"]}"#, false),
        (r#"{"$exists": "gone"}"#, false),
        (r#"{"$exists": ["state", "gone"]}"#, false),
        (r#"{"$exists": ["state", "&empty"]}"#, true),
        (r#"{"&gone": {"$exists": true}}"#, false),
        (r#"{"&gone": {"$exists": false}}"#, true),
        (r#"{"$not": {"$exists": ["gone"]}}"#, true),
    ]);
}

#[test]
fn a_refused_condition_is_named_with_what_is_known() {
    for (json, named) in [
        (r#"{"$each_t": "10s"}"#, "$each_t counts records"),
        (r#"{"&a": {"$like": "x"}}"#, "unknown operator \"$like\""),
        (r#"{"&a": {"eq": "x"}}"#, "unknown operator \"eq\""),
        (r#"{"&a": {"$eq": [1, 2]}}"#, "$eq takes 2 operands, not 3"),
        (r#"{"$in": ["&a"]}"#, "$in takes at least 2 operands, not 1"),
        (
            r#"{"&a": {"$eq": null}}"#,
            "$eq: null is neither label nor constant",
        ),
        (
            r#"{"&a": {"$gt": {"$eq": 1}}}"#,
            "$gt: {\"$eq\":1} is neither label nor constant",
        ),
        (
            r#"{"$in": ["$timestamp", 1]}"#,
            "$in: unknown reference \"$timestamp\"",
        ),
        (
            r#"{"$eq": ["@score", 1]}"#,
            "$eq: unknown reference \"@score\"",
        ),
        (r#"{"$eq": ["&", 1]}"#, "$eq: unknown reference \"&\""),
        (r#"{"$exists": []}"#, "$exists takes names of labels"),
        (r#"{"$exists": [1]}"#, "$exists takes names of labels"),
        (r#"{"&a": true}"#, "\"&a\": true is not a condition"),
        (r#"{"&a": {}}"#, "\"&a\": {} is not a condition"),
        (
            r#"{"a": {"$eq": 1}}"#,
            "\"a\": {\"$eq\":1} is not a condition",
        ),
        (
            r##"{"#ctx_before": 1}"##,
            "\"#ctx_before\": 1 is not a condition",
        ),
        (r#"{"$and": [true]}"#, "true is not a condition"),
        ("[]", "[] is not a condition"),
        (
            r#"{"&a": {"$gt": 1}, "&a": {"$lt": 9}}"#,
            "a key appears twice in one object",
        ),
    ] {
        let error = When::parse(json).unwrap_err().to_string();
        assert!(error.starts_with(named), "{json}: {error}");
        for test in &TESTS {
            assert!(error.contains(test.name), "{json}: {error}");
        }
        assert!(error.contains("$exists $and $or $not"), "{json}: {error}");
    }
    // Colons and quotes within a text are no keys.
    assert!(!holds(r#"{"&state": {"$eq": "\":\\"}}"#));
}

#[test]
fn conditions_are_bounded() {
    let nested = |depth| format!("{}{{}}{}", "{\"$not\":".repeat(depth), "}".repeat(depth));
    assert!(When::parse(&nested(WHEN_DEPTH_MAX - 1)).is_ok());
    for (json, named) in [
        (nested(WHEN_DEPTH_MAX), "more than 32 deep"),
        (nested(1000), "the condition is not JSON: recursion limit"),
        (
            "[".repeat(9999),
            "the condition is not JSON: recursion limit",
        ),
        (
            " ".repeat(WHEN_BYTES_MAX) + "{}",
            "16386 bytes, at most 16384",
        ),
        ("{".to_owned(), "the condition is not JSON: EOF"),
    ] {
        let error = When::parse(&json).unwrap_err().to_string();
        assert!(error.contains(named), "{error}");
    }
}

#[test]
fn patterns_select_entries() {
    for (patterns, entry, expected) in [
        (&[][..], "a/b", true),
        (&["camera-1"], "camera-1", true),
        (&["camera-1"], "camera-10", false),
        (&["camera-*", "!camera-9"], "camera-1", true),
        (&["camera-*", "!camera-9"], "camera-9", false),
        (&["!camera-9", "camera-*"], "camera-9", false),
        (&["camera-*"], "camera-", true),
        (&["camera-*"], "camera-1/left", false),
        (&["camera-*/**"], "camera-1/left", true),
        (&["camera-*/**"], "camera-1", true),
        (&["!camera-9"], "camera-1", true),
        (&["!camera-9"], "camera-9", false),
        (&["*"], "a", true),
        (&["*"], "a/b", false),
        (&["**"], "a/b/c", true),
        (&["a/*/b"], "a/x/b", true),
        (&["/a/*/b"], "a/x/b", true),
        (&["a/*/b"], "a/x/d/b", false),
        (&["a/**/b"], "a/x/b", true),
        (&["a/**/b"], "a/x/d/b", true),
        (&["a/**/b"], "a/b", true),
        (&["a/**/b"], "a/x/d", false),
        (&["a/**/b/*/c"], "a/b/x/b/y/c", true),
        (&["a/**/b", "!a/private/**"], "a/private/x/b", false),
        (&["*temp*"], "sensor-temp-1", true),
        (&["s*r-*p"], "sensor-alpha-temp", true),
        (&["s*r-*x"], "sensor-alpha-temp", false),
        (&["camera-*"], "camera-1/_part-3", true),
        (&["!camera-9"], "camera-9/_part-3", false),
        (&["*/*"], "camera-1/_part-3", false),
        (&["camera-1/_part-*"], "camera-1/_part-3", true),
        (&["10.0.*"], "10_x2E0_x2E7/_part-0", true),
        (&["!/secret/**"], "_x2Fsecret/a/_part-0", false),
        (&["!_keyless"], "_keyless/_part-1", false),
    ] {
        let entries = Entries::parse(patterns).unwrap();
        assert_eq!(entries.matches(entry), expected, "{patterns:?} {entry}");
    }
}

#[test]
fn patterns_with_an_empty_part_are_refused() {
    for pattern in ["", "!", "/", "a//b", "a/", "//a"] {
        let error = Entries::parse(&["a", pattern]).unwrap_err().to_string();
        let named = format!("entry pattern {pattern:?} has an empty part");
        assert!(error.starts_with(&named), "{error}");
    }
}

#[test]
fn a_filter_is_both() {
    let filter = Filter::parse(&["camera-*"], r#"{"&anomaly": {"$eq": true}}"#).unwrap();
    assert!(filter.passes("camera-1", LABELS));
    assert!(!filter.passes("camera-1", &[]));
    assert!(!filter.passes("robot", LABELS));
    assert!(Filter::parse(&[""; 0], "").unwrap().passes("a/b", &[]));
}

/// JSON values built from the filter keywords, so that many are valid conditions.
fn conditions() -> impl Strategy<Value = Json> {
    let mut words = vec![
        "&state", "&speed", "&gone", "state", "$and", "$or", "$not", "$exists",
    ];
    words.extend(TESTS.iter().map(|test| test.name));
    let word = prop::sample::select(words);
    let leaf = prop_oneof![
        word.clone().prop_map(Json::from),
        any::<f64>().prop_map(Json::from),
        any::<u64>().prop_map(Json::from),
        any::<bool>().prop_map(Json::from),
        any::<String>().prop_map(Json::from),
    ];
    leaf.prop_recursive(6, 40, 4, move |inner| {
        let key = word.clone().prop_map(str::to_owned);
        let members = prop::collection::btree_map(key, inner.clone(), 0..3);
        prop_oneof![
            prop::collection::vec(inner, 0..4).prop_map(Json::from),
            members.prop_map(|members| Json::Object(members.into_iter().collect())),
        ]
    })
}

/// A brute-force reference matcher for one path component.
fn matches_slowly(pattern: &[u8], text: &[u8]) -> bool {
    match pattern.split_first() {
        None => text.is_empty(),
        Some((b'*', rest)) => (0..=text.len()).any(|at| matches_slowly(rest, &text[at..])),
        Some((byte, rest)) => text.first() == Some(byte) && matches_slowly(rest, &text[1..]),
    }
}

proptest! {
    #[test]
    fn any_json_is_read_or_refused(json in conditions()) {
        if let Ok(when) = When::parse(&json.to_string()) {
            when.holds(LABELS);
            when.holds(&[]);
        }
    }

    #[test]
    fn any_text_is_read_or_refused(text in any::<String>(), cut in any::<prop::sample::Index>()) {
        let _ = Entries::parse(&[&text]);
        let _ = When::parse(&text);
        let sound = r#"{"$or": [{"&ä": {"$in": ["\"", 1e9]}}, {"$not": "&b"}], "&c": {"$lt": 2}}"#;
        prop_assert!(When::parse(sound).is_ok());
        let at = sound.floor_char_boundary(cut.index(sound.len()));
        let _ = When::parse(&format!("{}{text}{}", &sound[..at], &sound[at..]));
    }

    #[test]
    fn a_pattern_means_what_it_says(pattern in "[ab*]{1,9}", part in "[ab]{1,9}") {
        prop_assume!(pattern != "**");
        let entries = Entries::parse(&[&pattern]).unwrap();
        let expected = matches_slowly(pattern.as_bytes(), part.as_bytes());
        prop_assert_eq!(entries.matches(&part), expected);
    }
}
