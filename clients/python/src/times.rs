//! Converts times from Python, by the rule that the command line and the gateway follow too.
//!
//! An int counts microseconds since 1970, and is refused if it looks like another unit. A str or a
//! `datetime` says its own unit.

use crate::arguments::{Any, number, text, wrong_type};
use crate::problem::{Problem, invalid};
use millrace::client::time::{bound_us, check_us, record_us};
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::PyString;
use std::time::{SystemTime, UNIX_EPOCH};

/// The argument `timestamp_us`.
pub fn of_record(value: &Any<'_>) -> PyResult<u64> {
    convert("timestamp_us", value, record_us)
}

/// The argument `time_us`, which may also be an age.
pub fn of_start(value: &Any<'_>) -> PyResult<u64> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now_us = now.unwrap_or_default().as_micros() as u64;
    convert("time_us", value, |text| bound_us(text, now_us))
}

fn convert(
    name: &str,
    value: &Any<'_>,
    parse: impl Fn(&str) -> Result<u64, String>,
) -> PyResult<u64> {
    if value.is_instance_of::<PyString>() {
        return parse(&text(name, value)?).map_err(|rule| {
            let fix = if rule.contains("; fix: ") {
                ""
            } else {
                "; fix: write it so"
            };
            Problem::Invalid(format!("{name}: {value:?} {rule}{fix}")).into()
        });
    }
    match number(name, value) {
        Ok(number) => check_us(number).map_err(|other| {
            let rule = format!("{number} looks like {}, not microseconds", other.name);
            let fix = format!(
                "pass {} or a datetime, or \"{number}us\" if you do mean microseconds",
                other.meant_us
            );
            invalid(name, &rule, &fix).into()
        }),
        Err(error) if error.is_instance_of::<PyTypeError>(value.py()) => of_datetime(name, value),
        Err(error) => Err(error),
    }
}

fn of_datetime(name: &str, value: &Any<'_>) -> PyResult<u64> {
    let module = value.py().import("datetime")?;
    let datetime = module.getattr("datetime")?;
    if !value.is_instance(&datetime)? {
        let wanted = "microseconds since 1970 as an int, a datetime, or a str with its unit";
        return Err(wrong_type(name, value, wanted));
    }
    if value.call_method0("utcoffset")?.is_none() {
        let fix = "give it a tzinfo, or call its astimezone() if it is a local time";
        return Err(invalid(name, &format!("{value} has no time zone"), fix).into());
    }
    // `timestamp()` returns a float, which may be off by a microsecond.
    let utc = module.getattr("timezone")?.getattr("utc")?;
    let since = value.sub(datetime.call_method1("fromtimestamp", (0, utc))?)?;
    let time_us = since.floor_div(module.call_method1("timedelta", (0, 0, 1))?)?;
    let too_early = |_| {
        invalid(
            name,
            &format!("{value} is before 1970"),
            "pass a later time",
        )
    };
    Ok(time_us.extract().map_err(too_early)?)
}
