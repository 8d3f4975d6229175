//! The one rule for times and durations that people and other programs write.
//!
//! millrace counts microseconds since 1970. A number that makes a likely date only in another unit
//! is refused, with the way to write it: see [`check_us`]. Text may also be a date, a number with
//! its unit, or an age. The caller has the clock.

/// Microseconds of a second.
const SECOND: u64 = 1_000_000;

/// Unix times from 1973 to 2100, in seconds. If a number falls into these years when read in a unit
/// other than microseconds, its writer probably meant that unit.
const SECONDS_OF_CLOCKS: std::ops::RangeInclusive<u64> = 100_000_000..=4_102_444_800;

/// The units of a time since 1970: symbol, name, and how many make a second.
const CLOCK_UNITS: [(&str, &str, u64); 4] = [
    ("s", "seconds", 1),
    ("ms", "milliseconds", 1000),
    ("us", "microseconds", SECOND),
    ("ns", "nanoseconds", 1000 * SECOND),
];

/// The units of a duration, with their microseconds.
const SPAN_UNITS: [(&[&str], u64); 7] = [
    (&["us", "µs"], 1),
    (&["ms"], 1000),
    (&["s", "sec", "secs", "second", "seconds"], SECOND),
    (&["m", "min", "mins", "minute", "minutes"], 60 * SECOND),
    (&["h", "hr", "hour", "hours"], 3600 * SECOND),
    (&["d", "day", "days"], 86_400 * SECOND),
    (&["w", "week", "weeks"], 604_800 * SECOND),
];

/// A number of microseconds that looks like a time in another unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OtherUnit {
    /// `seconds`, `milliseconds` or `nanoseconds`.
    pub name: &'static str,
    /// `s`, `ms` or `ns`.
    pub symbol: &'static str,
    /// The time that the number gives in that unit, as microseconds.
    pub meant_us: u64,
}

/// Passes a number of microseconds since 1970, unless it looks like a time in another unit.
pub fn check_us(number: u64) -> Result<u64, OtherUnit> {
    let is_meant = |per_second: u64| {
        per_second != SECOND && SECONDS_OF_CLOCKS.contains(&(number / per_second))
    };
    match CLOCK_UNITS.into_iter().find(|unit| is_meant(unit.2)) {
        None => Ok(number),
        Some((symbol, name, per_second)) => Err(OtherUnit {
            name,
            symbol,
            meant_us: (u128::from(number) * u128::from(SECOND) / u128::from(per_second)) as u64,
        }),
    }
}

/// Microseconds of a duration such as `90s`, `1.5h`, `1h30m`, `2 days` or `0`.
pub fn duration_us(text: &str) -> Option<u64> {
    let (mut rest, mut sum) = (text.trim(), 0_u64);
    if rest == "0" {
        return Some(0);
    }
    loop {
        let (number, after) = split_number(rest);
        let after = after.trim_start();
        let letters = after.find(|c: char| !c.is_alphabetic());
        let (unit, after) = after.split_at(letters.unwrap_or(after.len()));
        // Other programs write a month so.
        if unit == "M" {
            return None;
        }
        let unit = unit.to_lowercase();
        let (_, unit_us) = SPAN_UNITS.iter().find(|it| it.0.contains(&&*unit))?;
        sum = sum.checked_add(scaled(number, *unit_us, 1)?)?;
        rest = after.trim_start();
        if rest.is_empty() {
            return Some(sum);
        }
    }
}

/// Splits off the leading digits and points.
fn split_number(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.');
    text.split_at(end.unwrap_or(text.len()))
}

/// A decimal number times `times / per`, rounded down.
fn scaled(number: &str, times: u64, per: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let (whole, parts) = (whole.parse::<u64>().ok()?, fraction.parse::<u64>().ok()?);
    let all_parts = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    let times = u128::from(times);
    let product = u128::from(whole) * times + u128::from(parts) * times / all_parts;
    u64::try_from(product / u128::from(per)).ok()
}

#[cfg(feature = "times")]
pub use text::{bound_us, record_us, time_us};

#[cfg(feature = "times")]
mod text {
    use super::{CLOCK_UNITS, SECOND, SECONDS_OF_CLOCKS};
    use super::{check_us, duration_us, scaled, split_number};
    use time::OffsetDateTime;
    use time::format_description::well_known::Rfc3339;

    const RECORD_RULE: &str = "must be a date such as 2026-12-24T18:00:00Z, or a number since \
                               1970 with its unit: s, ms, us or ns";
    const BOUND_RULE: &str = "must be a date such as 2026-12-24T18:00:00Z, an age such as 1h30m, \
                              now, or a number since 1970 with its unit: s, ms, us or ns";

    /// The time of a record, as microseconds since 1970: a date with its zone, a day, or a number
    /// with or without its unit. The error continues a sentence that begins with the field's name.
    pub fn record_us(text: &str) -> Result<u64, String> {
        let text = text.trim();
        let time_us = time_us(text)?;
        // `30s` is an age elsewhere, and milliseconds with an `s` would spoil searches by time.
        let is_likely = time_us == 0 || SECONDS_OF_CLOCKS.contains(&(time_us / SECOND));
        if is_likely || !has_coarse_unit(text) {
            return Ok(time_us);
        }
        Err(format!(
            "is not between 1973 and 2100; fix: correct its unit, or write {time_us}us if you do \
             mean that time"
        ))
    }

    /// Like [`record_us`], but it also takes unlikely times.
    pub fn time_us(text: &str) -> Result<u64, String> {
        absolute_us(text.trim()).unwrap_or_else(|| Err(RECORD_RULE.to_owned()))
    }

    /// Where a range of times begins or ends. Like [`record_us`], but it may also be `now` or an
    /// age: `1h`, `-1h`, `now-1h` or `1h ago`.
    pub fn bound_us(text: &str, now_us: u64) -> Result<u64, String> {
        let text = text.trim();
        if let Some(day) = day_in_digits(text) {
            return Err(format!(
                "may be a date or microseconds since 1970; fix: write {day} or {text}us"
            ));
        }
        match age_us(text) {
            Some(age_us) => Ok(now_us.saturating_sub(age_us)),
            None => absolute_us(text).unwrap_or_else(|| Err(BOUND_RULE.to_owned())),
        }
    }

    /// The date in `2026`, `202612`, `20261224`, or such a day with its time, written out.
    fn day_in_digits(text: &str) -> Option<String> {
        let is_digits = text.bytes().all(|byte| byte.is_ascii_digit());
        if !is_digits || ![4, 6, 8, 12, 14].contains(&text.len()) {
            return None;
        }
        let all = format!("{text}{}", &"00000101000000"[text.len()..]);
        let [month, day, hour, minute, second] = [4, 6, 8, 10, 12].map(|at| &all[at..at + 2]);
        let date = format!("{}-{month}-{day}T{hour}:{minute}:{second}Z", &all[..4]);
        let is_likely = date_us(&date).is_some_and(|us| us / SECOND <= *SECONDS_OF_CLOCKS.end());
        is_likely.then_some(date)
    }

    fn age_us(text: &str) -> Option<u64> {
        if text.eq_ignore_ascii_case("now") {
            return Some(0);
        }
        let marked = text.strip_prefix("now-").or(text.strip_suffix("ago"));
        if let Some(age) = marked.or(text.strip_prefix('-')) {
            return duration_us(age);
        }
        // A unit of clocks counts from 1970, except for up to three years of `s` or `ms`.
        let (_, unit) = split_number(text);
        let is_age = |us: &u64| {
            if has_coarse_unit(text) {
                (1..*SECONDS_OF_CLOCKS.start() * SECOND).contains(us)
            } else {
                !["", "us"].contains(&&*unit.trim().to_lowercase())
            }
        };
        duration_us(text).filter(is_age)
    }

    /// Whether the text is a number of seconds or milliseconds.
    fn has_coarse_unit(text: &str) -> bool {
        ["s", "ms"].contains(&&*split_number(text).1.trim().to_lowercase())
    }

    /// None if the text has no known form.
    fn absolute_us(text: &str) -> Option<Result<u64, String>> {
        let (number, unit) = split_number(text);
        if unit.is_empty() {
            return plain_us(number);
        }
        let mut units = CLOCK_UNITS.iter();
        if let Some((.., per_second)) = units.find(|it| it.0.eq_ignore_ascii_case(unit.trim())) {
            return scaled(number, SECOND, *per_second).map(Ok);
        }
        date_us(text).map(Ok).or_else(|| {
            date_us(&format!("{text}Z"))?;
            let why = "has no time zone; fix: add Z for UTC, or an offset such as +01:00";
            Some(Err(why.to_owned()))
        })
    }

    fn plain_us(number: &str) -> Option<Result<u64, String>> {
        match check_us(scaled(number, 1, 1)?) {
            // A small number with a fraction hardly counts microseconds.
            Ok(time_us)
                if number.contains('.') && time_us / SECOND < *SECONDS_OF_CLOCKS.start() =>
            {
                None
            }
            Ok(time_us) => Some(Ok(time_us)),
            Err(other) => Some(Err(format!(
                "looks like {}, but a plain number counts microseconds; fix: write {number}{}, or \
                 {number}us if you do mean microseconds",
                other.name, other.symbol
            ))),
        }
    }

    /// A date of RFC 3339, or the day alone, which begins at midnight UTC. The seconds may be
    /// missing, and the zone may be written as `date`, git and ISO 8601 do.
    fn date_us(text: &str) -> Option<u64> {
        let (day, rest) = text.split_at_checked(10)?;
        let rest = match rest {
            "" => "00:00Z",
            _ => rest.strip_prefix(['T', 't', ' '])?,
        };
        let clock_end = rest.find(|c: char| !c.is_ascii_digit() && !":.,".contains(c))?;
        let (clock, zone) = rest.split_at(clock_end);
        let mut clock = clock.replace(',', ".");
        if clock.len() == "18:00".len() {
            clock.push_str(":00");
        }
        // Unix time counts a leap second as the first second of the next minute.
        let is_leap = clock.get(6..8) == Some("60");
        if is_leap {
            clock.replace_range(6..8, "59");
        }
        let zone = match zone.trim_start() {
            "UTC" | "GMT" => "Z".to_owned(),
            zone if zone.len() == "+01".len() => format!("{zone}:00"),
            zone if zone.len() == "+0100".len() => format!("{}:{}", zone.get(..3)?, &zone[3..]),
            zone => zone.to_owned(),
        };
        let date = OffsetDateTime::parse(&format!("{day}T{clock}{zone}"), &Rfc3339).ok()?;
        let leap_us = if is_leap { SECOND } else { 0 };
        u64::try_from(date.unix_timestamp_nanos().div_euclid(1000) + i128::from(leap_us)).ok()
    }
}

#[cfg(test)]
mod tests {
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
}
