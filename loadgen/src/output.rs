//! Writes results: numbers for people, text to stdout, and JSON to files.

use std::io::{self, Write};
use std::path::Path;

use serde::Serialize;

use crate::Failure;

/// Writes results to stdout.
pub fn print(text: &str) -> Result<(), Failure> {
    io::stdout()
        .write_all(text.as_bytes())
        .map_err(Failure::failed)
}

/// Writes a line for people to stderr. A closed stderr is no reason to stop.
pub fn note(text: impl std::fmt::Display) {
    let _ = writeln!(io::stderr(), "{text}");
}

/// Writes the figures of a command, if `--json` named a file.
pub fn write_json(path: Option<&Path>, all: &impl Serialize) -> Result<(), Failure> {
    let Some(path) = path else { return Ok(()) };
    let text = serde_json::to_string_pretty(all).map_err(Failure::failed)? + "\n";
    let failed = |error| Failure::Failed(format!("{}: {error}", path.display()));
    std::fs::write(path, text).map_err(failed)
}

/// The number with a comma between each three digits.
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut out = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// A number with so many decimals, or a dash if it was not measured.
pub fn figure(number: f64, decimals: usize) -> String {
    if number.is_finite() {
        format!("{number:.decimals$}")
    } else {
        "-".to_owned()
    }
}
