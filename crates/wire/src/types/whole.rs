//! Parses whole numbers in flags; an error names the allowed range.

use core::fmt::Display;
use core::str::FromStr;

/// A flag parser for integers from `least` to `most`. Any other input, even a number that
/// overflows, gets an error that names both bounds.
pub fn whole<T>(least: T, most: T) -> impl Fn(&str) -> Result<T, String> + Clone
where
    T: Copy + Display + FromStr + PartialOrd,
{
    move |text| {
        let number = text.parse::<T>().ok();
        let number = number.filter(|number| (least..=most).contains(number));
        number.ok_or_else(|| format!("must be a whole number from {least} to {most}"))
    }
}

#[cfg(test)]
#[path = "whole_tests.rs"]
mod tests;
