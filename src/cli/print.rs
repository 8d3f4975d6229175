//! How a record is printed: its value alone, or everything as JSON (`lines/json.rs`).

use clap::ValueEnum;
pub(super) use millrace::client::json::Shown;
use millrace::wire::text::lines;
use std::io::{self, IsTerminal, Write};
use std::sync::LazyLock;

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
            Format::Json => record.json().write_line(out)?,
        }
        Ok(true)
    }
}

/// Wraps the writer of standard output. On a terminal, it escapes the control characters of
/// records. A pipe or a file gets the exact bytes.
pub(super) struct Screened<W>(pub W);

impl<W: Write> Write for Screened<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());
        if *IS_TERMINAL {
            let text = String::from_utf8_lossy(bytes);
            self.0.write_all(lines(&text).as_bytes())?;
        } else {
            self.0.write_all(bytes)?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
