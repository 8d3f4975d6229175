//! Tests of the dates of certificates, with any clock.

use super::*;

/// A certificate that is valid from one day since the Unix epoch to another.
fn valid(subject: &str, from: i64, to: i64) -> Facts {
    Facts {
        serial: "01".to_owned(),
        begins_at_s: from * DAY_S,
        expires_at_s: to * DAY_S,
        subject: subject.into(),
        issuer: b"root".into(),
    }
}

#[test]
fn every_certificate_of_a_chain_must_be_valid_and_the_text_shows_the_clock() {
    let chain = [valid("node", 10, 90), valid("intermediate", 20, 50)];
    let why = |now_s| of_chain(&chain, now_s).map(|it| it.why);
    assert_eq!((why(20 * DAY_S), why(50 * DAY_S)), (None, None));
    assert_eq!(
        why(0).unwrap(),
        "certificate 1 of 2 is not valid before 1970-01-11T00:00:00Z (this machine's date is \
         1970-01-01)"
    );
    let starts = |now_s, text| why(now_s).unwrap().starts_with(text);
    assert!(starts(20 * DAY_S - 1, "certificate 2 of 2 is not valid"));
    assert!(starts(50 * DAY_S + 1, "certificate 2 of 2 has expired"));
}

#[test]
fn an_expired_ca_counts_if_it_is_the_own_issuer_or_the_last_one() {
    let all = [valid("old", 0, 10), valid("new", 5, 99)];
    let is_refused = |issuer: &str, day| of_authorities(&all, issuer.as_bytes(), day * DAY_S);
    let is_refused = |issuer, day| is_refused(issuer, day).is_some();
    assert!(is_refused("old", 11) && is_refused("new", 4) && is_refused("other", 100));
    assert!(!is_refused("new", 11) && !is_refused("other", 11) && !is_refused("old", 4));
    let reissued = [valid("old", 0, 10), valid("old", 5, 99)];
    assert_eq!(of_authorities(&reissued, b"old", 11 * DAY_S), None);
}

#[test]
fn the_warning_begins_30_days_before_the_first_expiry() {
    let all = [valid("node", 0, 900), valid("intermediate", 0, 100)];
    assert_eq!(warning(&all, 70 * DAY_S), None);
    for (now_s, text) in [
        (70 * DAY_S + 1, "certificate 2 of 2 expires within 30 days"),
        (100 * DAY_S, "certificate 2 of 2 expires within a day"),
        (100 * DAY_S + 1, "certificate 2 of 2 has expired"),
    ] {
        assert!(warning(&all, now_s).unwrap().starts_with(text), "{text}");
    }
}
