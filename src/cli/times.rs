//! The values of flags that are times or durations. `client/src/time.rs` has the rule.

use millrace::client::time::{bound_us, duration_us};
use millrace::types::whole;
use std::time::{Duration, SystemTime};

/// A time, as microseconds since 1970.
pub(super) fn time_us(text: &str) -> Result<u64, String> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    bound_us(text, now.as_micros() as u64)
}

/// An age that a cursor can store.
pub(super) fn age(text: &str) -> Result<Duration, &'static str> {
    let age = duration_us(text).map(Duration::from_micros);
    age.filter(|age| *age <= Duration::from_secs(u32::MAX.into()))
        .ok_or("must be numbers with s, m, h, d or w, such as 1h30m, and below 136 years")
}

/// A parser for milliseconds from `least` to `most`. The number may also have its own unit.
pub(super) fn milliseconds(least: u64, most: u64) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| whole(least, most)(&in_units(text, 1000))
}

/// Like [`milliseconds`], but for seconds.
pub(super) fn seconds(least: u64, most: u64) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| whole(least, most)(&in_units(text, 1_000_000))
}

/// A duration as a number of units, rounded up. Any other text stays as it is.
fn in_units(text: &str, unit_us: u64) -> String {
    duration_us(text).map_or(text.to_owned(), |us| us.div_ceil(unit_us).to_string())
}
