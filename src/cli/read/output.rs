//! Prints the records of `millrace read`, and tells the reader which of them are done.
//!
//! With a cursor, a record is done once its line has arrived (`sink.rs`), and the next list is
//! taken only after the whole list. With `--exec`, a list is done once its command exits with 0.

use super::Arguments;
use super::sink::Sink;
use crate::cli::Failure;
use crate::cli::append::is_interrupted;
use crate::cli::print::{Format, Screened, Shown};
use millrace::blocking::Reader;
use millrace::{Offset, Records, ShardId};
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufWriter, Write};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

/// While a slow program takes a list, its progress is committed this often.
const COMMIT_EVERY: Duration = Duration::from_secs(1);
/// No event says that a pipe is empty, so `read` looks, with pauses that double within this range.
const SHORTEST_PAUSE: Duration = Duration::from_micros(50);
const LONGEST_PAUSE: Duration = Duration::from_millis(20);
/// After a signal, the next program has this long to take the lines that are in the pipe.
const GRACE: Duration = Duration::from_secs(1);

/// A record whose line may not have arrived yet.
struct Printed {
    shard: ShardId,
    offset: Offset,
    /// Where its line ends in the output.
    end_byte: u64,
}

pub(super) struct Output<'a> {
    arguments: &'a Arguments,
    out: BufWriter<Sink>,
    /// Records that may still be printed.
    pub left: u64,
    /// Empty without a cursor.
    printed: VecDeque<Printed>,
    /// The reader of the pipe has gone.
    pub is_closed: bool,
}

impl Output<'_> {
    pub(super) fn new(arguments: &Arguments) -> io::Result<Output<'_>> {
        Ok(Output {
            arguments,
            out: BufWriter::new(Sink::stdout()?),
            left: arguments.count.unwrap_or(u64::MAX),
            printed: VecDeque::new(),
            is_closed: false,
        })
    }

    /// Prints a list, or its first records if the read ends within it.
    pub(super) fn print(&mut self, records: &Records, reader: &Reader) -> Result<(), Failure> {
        let is_whole = match &self.arguments.exec {
            Some(command) => self.pass_to(command, records, reader)?,
            None => {
                let written = self.write(records, reader);
                // Also after a failed write, the lines that have arrived are done.
                let has_arrived = self.wait_until_arrived(reader);
                written? & has_arrived?
            }
        };
        if is_whole {
            reader.done()?;
        }
        Ok(())
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        let flushed = self.out.flush();
        self.checked(flushed)
    }

    fn ends_before(&self, offset: Offset) -> bool {
        self.left == 0 || self.arguments.to.is_some_and(|to| offset.0 >= to) || is_interrupted()
    }

    /// Returns whether it wrote the whole list.
    fn write(&mut self, records: &Records, reader: &Reader) -> Result<bool, Failure> {
        let (arguments, mut committed_at) = (self.arguments, Instant::now());
        for batch in records.batches() {
            for (offset, record) in batch.records() {
                if self.ends_before(offset) {
                    self.flush()?;
                    return Ok(false);
                }
                let shown = Shown::new(&record, offset.0, batch.is_update());
                let mut out = Screened(&mut self.out);
                let printed = print_one(arguments, batch.shard, &shown, &mut out);
                self.left -= u64::from(self.checked(printed)?);
                if arguments.cursor().is_some() {
                    let buffered_bytes = self.out.buffer().len() as u64;
                    self.printed.push_back(Printed {
                        shard: batch.shard,
                        offset,
                        end_byte: self.out.get_ref().written_bytes() + buffered_bytes,
                    });
                    if committed_at.elapsed() >= COMMIT_EVERY {
                        self.commit_arrived(reader)?;
                        committed_at = Instant::now();
                    }
                }
            }
        }
        if arguments.cursor().is_some() || arguments.follow {
            self.flush()?;
        }
        Ok(true)
    }

    /// Returns whether all printed lines have arrived. Only a signal ends the wait before that.
    fn wait_until_arrived(&mut self, reader: &Reader) -> Result<bool, Failure> {
        // After a failed write, the lines in the buffer never arrive.
        let written_bytes = self.out.get_ref().written_bytes();
        self.printed.retain(|it| it.end_byte <= written_bytes);
        let (mut pause, mut interrupted_at) = (SHORTEST_PAUSE, None);
        while !self.printed.is_empty() {
            let is_closed = self.commit_arrived(reader)?;
            if self.printed.is_empty() {
                break;
            }
            if is_interrupted()
                && (is_closed || interrupted_at.get_or_insert_with(Instant::now).elapsed() >= GRACE)
            {
                return Ok(false);
            }
            if is_closed {
                return Ok(self.checked(Err(io::ErrorKind::BrokenPipe.into()))?);
            }
            thread::sleep(pause);
            pause = LONGEST_PAUSE.min(pause * 2);
        }
        Ok(true)
    }

    /// Returns whether the other end of the output is closed.
    fn commit_arrived(&mut self, reader: &Reader) -> Result<bool, Failure> {
        let progress = self.out.get_ref().progress()?;
        let arrived = self
            .printed
            .partition_point(|it| it.end_byte <= progress.arrived_bytes);
        let mut last = BTreeMap::new();
        last.extend(
            self.printed
                .drain(..arrived)
                .map(|it| (it.shard, it.offset)),
        );
        for (shard, offset) in last {
            reader.done_through(shard, offset)?;
        }
        Ok(progress.is_closed)
    }

    /// Runs the command of `--exec`. Returns whether it has handled the whole list.
    fn pass_to(
        &mut self,
        command: &str,
        records: &Records,
        reader: &Reader,
    ) -> Result<bool, Failure> {
        let (mut lines, mut last, mut is_whole) = (Vec::new(), BTreeMap::new(), true);
        'list: for batch in records.batches() {
            for (offset, record) in batch.records() {
                if self.ends_before(offset) {
                    is_whole = false;
                    break 'list;
                }
                let shown = Shown::new(&record, offset.0, batch.is_update());
                self.left -= u64::from(print_one(self.arguments, batch.shard, &shown, &mut lines)?);
                last.insert(batch.shard, offset);
            }
        }
        if !lines.is_empty() {
            match run(command, &lines) {
                // Ctrl-C ends the command too.
                Err(_) if is_interrupted() => return Ok(false),
                outcome => outcome?,
            }
        }
        for (shard, offset) in last {
            reader.done_through(shard, offset)?;
        }
        Ok(is_whole)
    }

    fn checked<T>(&mut self, written: io::Result<T>) -> io::Result<T> {
        written.inspect_err(|error| self.is_closed |= error.kind() == io::ErrorKind::BrokenPipe)
    }
}

/// Returns false if the format leaves the record out.
fn print_one(
    arguments: &Arguments,
    shard: ShardId,
    shown: &Shown,
    out: &mut impl Write,
) -> io::Result<bool> {
    if !matches!(arguments.format, Format::Json) || arguments.shard.is_some() {
        return arguments.format.print(shown, out);
    }
    let mut line = shown.json();
    line.shard = Some(shard.0);
    line.write_line(out).map(|()| true)
}

/// Runs a shell command with this input. It fails unless the command exits with 0.
fn run(command: &str, input: &[u8]) -> Result<(), Failure> {
    let mut shell = Command::new("/bin/sh");
    let spawned = shell.args(["-c", command]).stdin(Stdio::piped()).spawn();
    let mut child =
        spawned.map_err(|error| Failure::Failed(format!("--exec: /bin/sh: {error}")))?;
    let written = child.stdin.take().expect("it is piped").write_all(input);
    let status = child.wait()?;
    if !status.success() {
        return Err(Failure::Failed(format!(
            "--exec: the command failed ({status}), so its records are not committed; fix: correct \
             the command, and read again"
        )));
    }
    match written {
        // The exit code decides, also if the command has left some input unread.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}
