//! Tests the operators that count records, their order, and their errors.

use super::*;
use proptest::prelude::*;

fn parse(when: &str) -> Result<Selection, FilterError> {
    Selection::parse(&format!(r#"{{"query_type": "QUERY", "when": {when}}}"#))
}

/// The selected records among ten, which are one second apart and labelled `odd` in turns.
fn seconds(selection: &Selection) -> Vec<u64> {
    let mut counts = Counts::default();
    let is_taken = |second: &u64| {
        let labels = [("odd", if second % 2 == 1 { "true" } else { "false" })];
        selection.choose(&mut counts, second * 1_000_000, &labels) == Choice::Take
    };
    (1..=10).filter(is_taken).collect()
}

#[test]
fn operators_count_in_the_written_order() {
    for (when, expected) in [
        (r#"{"$limit": 3}"#, &[1, 2, 3][..]),
        (r#"{"$limit": [0]}"#, &[]),
        (r#"{"$each_n": 4}"#, &[4, 8]),
        (r#"{"$each_t": 2.5}"#, &[4, 7, 10]),
        (r#"{"$each_t": "3s 1000ms"}"#, &[5, 9]),
        (r#"{"&odd": {"$eq": true}, "$limit": 3}"#, &[1, 3, 5]),
        (r#"{"$limit": 3, "&odd": {"$eq": true}}"#, &[1, 3]),
        (r#"{"$each_n": 2, "$limit": 2}"#, &[2, 4]),
        (r#"{"$limit": 2, "$each_n": 2}"#, &[2]),
        (r#"{"$and": ["&odd", {"$each_n": 2}]}"#, &[3, 7]),
        ("null", &[1, 2, 3, 4, 5, 6, 7, 8, 9, 10]),
    ] {
        assert_eq!(seconds(&parse(when).expect(when)), expected, "{when}");
    }
}

#[test]
fn a_missing_label_and_a_reached_limit_are_reported() {
    let selection = parse(r#"{"$limit": 1, "$not": {"&gone": {"$eq": 1}}}"#).expect("valid");
    let mut counts = Counts::default();
    assert_eq!(selection.choose(&mut counts, 1, &[]), Choice::Lacks("gone"));
    assert_eq!(selection.choose(&mut counts, 2, &[]), Choice::End);
}

#[test]
fn a_wrong_operand_is_named() {
    for (when, named) in [
        (r#"{"$each_n": 0}"#, "$each_n takes a count from 1, not 0"),
        (r#"{"$limit": -1}"#, "$limit takes a count, not -1"),
        (r#"{"$each_t": "5 s"}"#, "$each_t takes seconds"),
        (r#"{"$each_t": ""}"#, "$each_t takes seconds"),
        (r#"{"$or": [{"$limit": 1}]}"#, "only at the top of a query"),
        (r#"{"$limit": 1, "$limit": 2}"#, "a key appears twice"),
        (r#"{"&a": {"$gt": 1, "$gt": 2}}"#, "a key appears twice"),
        ("[]", "when is not a condition"),
    ] {
        let error = parse(when).expect_err(when).to_string();
        assert!(error.contains(named), "{when}: {error}");
    }
}

proptest! {
    #[test]
    fn any_operand_is_taken_or_refused(
        operator in "limit|each_n|each_t|and",
        operand in r#"\[?(-?[0-9]{1,22}(\.5|e300)?|"([0-9]{0,20}[smhdu\u{e9} ]{0,2}){0,3}")\]?"#,
    ) {
        if let Ok(selection) = parse(&format!(r#"{{"${operator}": {operand}}}"#)) {
            prop_assert!(seconds(&selection).is_sorted());
        }
    }
}
