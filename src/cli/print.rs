//! How a record is printed: its value alone, or everything as JSON (`lines/json.rs`).

use clap::ValueEnum;
pub(super) use millrace::client::json::Shown;
use std::io::{self, Write};

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Format {
    /// The value, then a line end.
    Raw,
    /// An object with offset, timestamp, key, labels and value. A key or value that is not UTF-8 is
    /// also printed as key_base64 or value_base64.
    Json,
}

impl Format {
    /// Prints a record. Returns false if this format leaves it out.
    pub(super) fn print(self, record: &Shown<'_>, out: &mut impl Write) -> io::Result<bool> {
        match self {
            // A label update has no value to print.
            Format::Raw if record.is_update => return Ok(false),
            Format::Raw => {
                out.write_all(record.value)?;
                out.write_all(b"\n")?;
            }
            Format::Json => writeln!(out, "{}", record.json())?,
        }
        Ok(true)
    }
}
