//! Parses times in flags: a date, a number with its unit, or plain microseconds.

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Microseconds of a second.
const SECOND: u64 = 1_000_000;

/// Unix times from 2001 to 2100, in seconds. If a number without a unit falls into these years when
/// read in a unit other than microseconds, the user probably meant that unit.
const SECONDS_OF_CLOCKS: std::ops::RangeInclusive<u64> = 1_000_000_000..=4_102_444_800;

/// Microseconds since the Unix epoch of `2026-12-24T18:00:00Z`, `2026-12-24`, `1798135200s`,
/// `1798135200000ms`, `1798135200000000us` or `1798135200000000`.
pub fn time_us(text: &str) -> Result<u64, String> {
    let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let (number, unit) = text.split_at(digits);
    let scale = match unit {
        "" => return plain(number),
        "s" => SECOND,
        "ms" => 1000,
        "us" => 1,
        _ => return date(text).ok_or_else(rule),
    };
    let number = number.parse::<u64>().ok();
    number
        .and_then(|number| number.checked_mul(scale))
        .ok_or_else(rule)
}

fn rule() -> String {
    "must be a date such as 2026-12-24T18:00:00Z, or a whole number of microseconds since 1970, or \
     one with its unit: s, ms or us"
        .to_owned()
}

/// Parses a number without a unit as microseconds. Refuses it if it looks like a time in seconds,
/// milliseconds or nanoseconds.
fn plain(number: &str) -> Result<u64, String> {
    let time_us: u64 = number.parse().map_err(|_| rule())?;
    let units = [
        ("s", "seconds", 1),
        ("ms", "milliseconds", 1000),
        ("ns", "nanoseconds", 1000 * SECOND),
    ];
    let meant = units
        .iter()
        .find(|(.., scale)| SECONDS_OF_CLOCKS.contains(&(time_us / scale)));
    match meant {
        None => Ok(time_us),
        Some(("ns", name, _)) => Err(format!(
            "is a time in {name}, and a plain number counts microseconds; write {}us",
            time_us / 1000
        )),
        Some((unit, name, _)) => Err(format!(
            "is a time in {name}, and a plain number counts microseconds; write {number}{unit} (or \
             {number}us if you do mean microseconds)"
        )),
    }
}

/// A date of RFC 3339, or the day alone, which begins at midnight UTC.
fn date(text: &str) -> Option<u64> {
    let mut text = text.to_owned();
    match text.as_bytes().get(10) {
        None => text.push_str("T00:00:00Z"),
        Some(b'T' | b't' | b' ') => {}
        // `time` would accept any separator.
        Some(_) => return None,
    }
    // Unix time counts a leap second as the first second of the next minute.
    let is_leap = text.get(17..19) == Some("60");
    if is_leap {
        text.replace_range(17..19, "59");
    }
    let ns = OffsetDateTime::parse(&text, &Rfc3339)
        .ok()?
        .unix_timestamp_nanos();
    let leap_us = if is_leap { SECOND } else { 0 };
    u64::try_from(ns.div_euclid(1000) + i128::from(leap_us)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_and_numbers_with_units_are_times() {
        for (text, time) in [
            ("1970-01-01T00:00:00Z", 0),
            ("2026-12-24T14:35:21Z", 1_798_122_921_000_000),
            ("2026-12-24t16:35:21.25+02:00", 1_798_122_921_250_000),
            ("2026-12-24 09:05:21.1234567-05:30", 1_798_122_921_123_456),
            ("2026-12-24", 1_798_070_400_000_000),
            ("2016-12-31T23:59:60Z", 1_483_228_800_000_000),
            ("2026-12-24T14:35:60.5z", 1_798_122_960_500_000),
            ("1969-12-31T23:30:00-01:00", 1_800_000_000),
            ("2000-02-29", 951_782_400_000_000),
            ("1798122921s", 1_798_122_921_000_000),
            ("1798122921000ms", 1_798_122_921_000_000),
            ("1798122921us", 1_798_122_921),
            ("1798122921000000", 1_798_122_921_000_000),
            ("0", 0),
            ("7001", 7001),
        ] {
            assert_eq!(time_us(text), Ok(time), "{text}");
        }
    }

    #[test]
    fn seconds_taken_for_microseconds_are_refused_with_the_fix() {
        for (text, fix) in [
            ("1798122921", "write 1798122921s"),
            ("1798122921000", "write 1798122921000ms"),
            ("1798122921000000000", "write 1798122921000000us"),
        ] {
            let error = time_us(text).expect_err("it makes no sense");
            assert!(error.contains(fix), "{error}");
        }
    }

    #[test]
    fn what_is_no_time_is_refused() {
        for text in [
            "",
            "yesterday",
            "-1",
            "12h",
            "1e9",
            "99999999999999999999",
            "99999999999999999s",
            "2026-13-01",
            "2026-02-29",
            "2026-00-10",
            "2026-12-24T24:00:00Z",
            "2026-12-24T14:35:21",
            "2026-12-24T14:35:21.Z",
            "2026-12-24T14:35Z",
            "2026-12-24T14:35:61Z",
            "2026-12-24_14:35:21Z",
            "1969-12-31T23:59:59.9999999Z",
            "2026-12-24T14:35:21+0200",
            "1969-12-31T23:59:59Z",
            "2026-12-24T14:35:21é",
            "2026-12-2é",
        ] {
            let error = time_us(text).expect_err(text);
            assert!(error.contains("2026-12-24T18:00:00Z"), "{error}");
        }
    }
}
