//! How often a test repeats itself: a few times in the gate, and in full in `scripts/check long`.

/// The number in an environment variable, if it is set.
fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    let number = text.parse();
    Some(number.unwrap_or_else(|_| panic!("{name}={text}: must be a number")))
}

/// A number from the environment, for other runs than the gate's.
pub fn setting(name: &str, default: u64) -> u64 {
    number(name).unwrap_or(default)
}

/// The gate's count, or the full one with `THOROUGH=1`.
pub fn repeats(gate: u64, full: u64) -> u64 {
    if setting("THOROUGH", 0) > 0 {
        full
    } else {
        gate
    }
}

/// `SEED`, or the gate's fixed seed.
pub fn seed() -> u64 {
    setting("SEED", 1)
}
