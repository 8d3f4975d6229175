//! Prints the records of `millrace read`. With a cursor, a record is done once it is flushed.

use super::Arguments;
use crate::cli::Failure;
use crate::cli::append::is_interrupted;
use crate::cli::print::{Format, Shown};
use millrace::blocking::Reader;
use millrace::{Offset, Records, ShardId};
use std::collections::BTreeMap;
use std::io::{self, BufWriter, StdoutLock, Write};
use std::time::{Duration, Instant};

/// Into a slow pipe, a list is flushed this often.
const FLUSH_EVERY: Duration = Duration::from_secs(1);

pub(super) struct Output<'a> {
    arguments: &'a Arguments,
    out: BufWriter<StdoutLock<'static>>,
    /// Records that may still be printed.
    pub left: u64,
    /// The last record of each shard in the buffer.
    printed: BTreeMap<ShardId, Offset>,
    /// The reader of the pipe has gone.
    pub is_closed: bool,
}

impl Output<'_> {
    pub(super) fn new(arguments: &Arguments) -> Output<'_> {
        Output {
            arguments,
            out: BufWriter::new(io::stdout().lock()),
            left: arguments.count.unwrap_or(u64::MAX),
            printed: BTreeMap::new(),
            is_closed: false,
        }
    }

    /// Prints a list, unless the read ends within it.
    pub(super) fn print(&mut self, records: &Records, reader: &Reader) -> Result<(), Failure> {
        let (arguments, mut flushed_at) = (self.arguments, Instant::now());
        let has_cursor = arguments.cursor().is_some();
        for batch in records.batches() {
            for (offset, record) in batch.records() {
                if self.left == 0
                    || arguments.to.is_some_and(|to| offset.0 >= to)
                    || is_interrupted()
                {
                    return Ok(());
                }
                let printed = self.print_one(
                    batch.shard,
                    &Shown::new(&record, offset.0, batch.is_update()),
                );
                self.left -= u64::from(self.checked(printed)?);
                if has_cursor {
                    self.printed.insert(batch.shard, offset);
                    if flushed_at.elapsed() >= FLUSH_EVERY {
                        self.flush(reader)?;
                        flushed_at = Instant::now();
                    }
                }
            }
        }
        if has_cursor || arguments.follow {
            self.printed.clear();
            self.flush(reader)?;
            reader.done()?;
        }
        Ok(())
    }

    fn print_one(&mut self, shard: ShardId, shown: &Shown) -> io::Result<bool> {
        if !matches!(self.arguments.format, Format::Json) || !self.arguments.reads_all() {
            return self.arguments.format.print(shown, &mut self.out);
        }
        let mut line = shown.json();
        line["shard"] = shard.0.into();
        writeln!(self.out, "{line}").map(|()| true)
    }

    pub(super) fn flush(&mut self, reader: &Reader) -> Result<(), Failure> {
        let flushed = self.out.flush();
        self.checked(flushed)?;
        for (shard, offset) in std::mem::take(&mut self.printed) {
            reader.done_through(shard, offset)?;
        }
        Ok(())
    }

    fn checked<T>(&mut self, written: io::Result<T>) -> io::Result<T> {
        written.inspect_err(|error| self.is_closed |= error.kind() == io::ErrorKind::BrokenPipe)
    }
}
