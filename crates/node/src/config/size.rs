//! Sizes as flags and the configuration write them: `1000000`, `500MB` or `10GiB`.

/// Each unit with its size in bytes, the largest first.
pub const UNITS: &[(&str, u64)] = &[
    ("TiB", 1 << 40),
    ("TB", 1_000_000_000_000),
    ("GiB", 1 << 30),
    ("GB", 1_000_000_000),
    ("MiB", 1 << 20),
    ("MB", 1_000_000),
    ("KiB", 1 << 10),
    ("kB", 1_000),
    ("B", 1),
];

/// The bytes of a size, or the rule that the text breaks.
pub fn parse(text: &str) -> Result<u64, &'static str> {
    let text = text.trim();
    let (number, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    let unit = if unit.is_empty() { "B" } else { unit.trim() };
    let found = UNITS
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case(unit));
    let bytes = found.and_then(|(_, size)| size.checked_mul(number.parse().ok()?));
    bytes.ok_or("must be a whole number of bytes or of a unit, as in 1000000, 500MB or 10GiB")
}
