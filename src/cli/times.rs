//! The values of flags that are times or durations. `client/time.rs` has the rule.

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
    move |text| match duration_us(text) {
        Some(us) => whole(least, most)(&us.div_ceil(1000).to_string()),
        None => whole(least, most)(text),
    }
}
