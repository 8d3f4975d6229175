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
mod tests {
    //! Tests of parsing whole numbers in command-line flags.

    use super::*;

    #[test]
    fn what_is_not_in_range_is_refused_with_the_range() {
        let read = whole(1_u32, 64);
        assert_eq!((read("1"), read("64")), (Ok(1), Ok(64)));
        for text in ["0", "65", "-1", "99999999999999999999", "1.5", "", "one"] {
            let refused = read(text).expect_err(text);
            assert_eq!(refused, "must be a whole number from 1 to 64");
        }
        assert_eq!(whole(0, u64::MAX)("18446744073709551615"), Ok(u64::MAX));
    }
}
