//! Tests of `time.rs`: every form of a time, and the fixes for what is ambiguous.

use super::*;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

const NOW_US: u64 = 1_798_122_921_000_000;

#[test]
fn dates_and_numbers_with_units_are_times() {
    for (text, time) in [
        ("1970-01-01T00:00:00Z", 0),
        ("2026-12-24T14:35:21Z", NOW_US),
        ("2026-12-24t16:35:21.25+02:00", NOW_US + 250_000),
        ("2026-12-24 09:05:21.1234567-05:30", NOW_US + 123_456),
        ("2026-12-24 16:35:21 +0200", NOW_US),
        ("2026-12-24 16:35:21,5+02", NOW_US + 500_000),
        ("2026-12-24 14:35:21 UTC", NOW_US),
        ("2026-12-24T14:35Z", NOW_US - 21 * SECOND),
        ("2026-12-24", 1_798_070_400_000_000),
        ("2016-12-31T23:59:60Z", 1_483_228_800_000_000),
        ("2026-12-24T14:35:60.5z", 1_798_122_960_500_000),
        ("1969-12-31T23:30:00-01:00", 1_800_000_000),
        ("2000-02-29", 951_782_400_000_000),
        ("1798122921s", NOW_US),
        ("1798122921.025s", NOW_US + 25_000),
        ("1798122921000ms", NOW_US),
        ("1798122921000000999ns", NOW_US),
        ("1798122921us", 1_798_122_921),
        (" 1798122921000000\n", NOW_US),
        ("5us", 5),
        ("0s", 0),
        ("0", 0),
        ("7001", 7001),
    ] {
        assert_eq!(record_us(text), Ok(time), "{text}");
        assert_eq!(bound_us(text, NOW_US), Ok(time), "{text}");
    }
}

#[test]
fn an_age_counts_back_from_now() {
    for (text, age_s) in [
        ("now", 0),
        ("30s", 30),
        ("2000ms", 2),
        ("172800000ms", 172_800),
        ("1h", 3600),
        ("-1h", 3600),
        ("now-1h30m", 5400),
        ("1.5H", 5400),
        ("2 days 1 min ago", 172_860),
    ] {
        assert_eq!(
            bound_us(text, NOW_US),
            Ok(NOW_US - age_s * SECOND),
            "{text}"
        );
    }
    assert_eq!(bound_us("9999w", NOW_US), Ok(0));
    assert!(record_us("1h").is_err());
}

#[test]
fn what_is_ambiguous_is_refused_with_the_fix() {
    for (text, fix) in [
        ("1798122921", "write 1798122921s"),
        ("946684800", "write 946684800s"),
        ("1798122921.5", "write 1798122921.5s"),
        ("1798122921000", "write 1798122921000ms"),
        ("1798122921000000000", "write 1798122921000000000ns"),
        ("20261228", "write 2026-12-28T00:00:00Z or 20261228us"),
        ("20261228143005", "write 2026-12-28T14:30:05Z"),
        ("2026", "write 2026-01-01T00:00:00Z"),
        ("2026-12-24T14:35:21", "add Z"),
        ("2026-12-24 14:35", "add Z"),
    ] {
        let error = bound_us(text, NOW_US).expect_err(text);
        assert!(error.contains(fix), "{error}");
    }
    for number in [NOW_US / SECOND, NOW_US / 1000, NOW_US * 1000] {
        assert_eq!(check_us(number).unwrap_err().meant_us, NOW_US);
    }
    for text in ["30s", "1798122921ms", "1798122921000s"] {
        assert!(record_us(text).expect_err(text).contains("its unit"));
    }
    // A counter or an uptime passes such numbers.
    assert_eq!(record_us("20261228"), Ok(20_261_228));
}

#[test]
fn what_is_no_time_is_refused() {
    for text in [
        "",
        "yesterday",
        "-1",
        "1M",
        "1h30",
        "1.5",
        "1e9",
        "99999999999999999999",
        "99999999999999999s",
        "2026-13-01",
        "2026-02-29",
        "2026-00-10",
        "12/01/2026",
        "2026-12-24T24:00:00Z",
        "2026-12-24T14:35:21.Z",
        "2026-12-24T14:35:61Z",
        "2026-12-24_14:35:21Z",
        "1969-12-31T23:59:59.9999999Z",
        "2026-12-24T14:35:21 CET",
        "2026-12-24T14:35:21é",
        "2026-12-2é",
    ] {
        let error = bound_us(text, NOW_US).expect_err(text);
        assert!(error.contains("2026-12-24T18:00:00Z"), "{text}: {error}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_number_with_the_unit_us_is_that_time(number: u64) {
        prop_assert_eq!(record_us(&format!("{number}us")), Ok(number));
        prop_assert_eq!(bound_us(&format!("{number}us"), NOW_US), Ok(number));
    }

    #[test]
    fn any_text_gives_a_time_or_a_rule(text in "(2026-12-24T)?[-+:.,0-9 smhZµ]{0,24}") {
        let error = bound_us(&text, NOW_US).and(record_us(&text)).err();
        prop_assert!(error.is_none_or(|it| it.contains("must be") || it.contains("; fix: ")));
    }
}
