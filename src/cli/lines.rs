//! Reads the input ahead on a separate thread, and splits it into lines in bounded memory.
//!
//! A line is copied only if it lies in several pieces of the input. A line above the record limit
//! is reported at once and skipped to its end. So input without newlines takes no more memory than
//! one line.

use millrace::client::text::Decoder;
use std::io::{self, Read};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

/// Bytes of one read: what a pipe holds by default.
const PIECE_BYTES: usize = 64 << 10;
/// Limit on the pieces that are read ahead.
const PIECES: usize = 16;

/// One line, without its newline.
#[derive(Debug)]
pub(super) enum Line<'a> {
    /// A line within the length limit.
    Whole(&'a [u8]),
    /// A line above the length limit.
    TooLong {
        /// The bound, bytes.
        most: usize,
    },
    /// The input cannot be read; nothing follows.
    Failed(io::Error),
}

/// The result of waiting for a line.
#[derive(Debug)]
pub(super) enum Next<'a> {
    /// A line.
    Line(Line<'a>),
    /// No line is complete yet.
    Waiting,
    /// The input has ended.
    End,
}

/// Lines that are read ahead.
#[derive(Debug)]
pub(super) struct Lines {
    pieces: Receiver<io::Result<Vec<u8>>>,
    most: usize,
    /// The current piece, and how much of it is split.
    piece: Vec<u8>,
    used: usize,
    /// The start of the next line, from earlier pieces.
    begun: Vec<u8>,
    /// The last line that was joined from several pieces.
    joined: Vec<u8>,
    /// Whether the current line was reported as too long.
    is_skipping: bool,
}

impl Lines {
    /// Reads lines of `most` bytes at most. With `is_text` the input is decoded first.
    pub(super) fn new(input: impl Read + Send + 'static, most: usize, is_text: bool) -> Lines {
        let (sender, pieces) = sync_channel(PIECES);
        thread::spawn(move || read_all(input, is_text.then(Decoder::default), &sender));
        Lines {
            pieces,
            most,
            piece: Vec::new(),
            used: 0,
            begun: Vec::new(),
            joined: Vec::new(),
            is_skipping: false,
        }
    }

    /// The next line. Blocks for at most `wait`.
    pub(super) fn next(&mut self, wait: Duration) -> Next<'_> {
        if self.used == self.piece.len() {
            self.piece = match self.pieces.recv_timeout(wait) {
                Ok(Ok(piece)) => piece,
                Ok(Err(error)) => {
                    self.begun.clear();
                    return Next::Line(Line::Failed(error));
                }
                Err(RecvTimeoutError::Timeout) => return Next::Waiting,
                Err(RecvTimeoutError::Disconnected) if self.begun.is_empty() => return Next::End,
                // The last line needs no newline.
                Err(RecvTimeoutError::Disconnected) => vec![b'\n'],
            };
            self.used = 0;
        }
        let rest = &self.piece[self.used..];
        let end = memchr::memchr(b'\n', rest);
        let (part, is_complete) = (&rest[..end.unwrap_or(rest.len())], end.is_some());
        self.used += part.len() + usize::from(is_complete);
        if self.is_skipping {
            self.is_skipping = !is_complete;
            return Next::Waiting;
        }
        if self.begun.len() + part.len() > self.most {
            self.begun.clear();
            self.is_skipping = !is_complete;
            return Next::Line(Line::TooLong { most: self.most });
        }
        if is_complete && self.begun.is_empty() {
            return Next::Line(Line::Whole(part));
        }
        self.begun.extend_from_slice(part);
        if !is_complete {
            return Next::Waiting;
        }
        self.joined = std::mem::take(&mut self.begun);
        Next::Line(Line::Whole(&self.joined))
    }
}

/// Reads until the input ends or the consumer is gone. Blocks while the queue is full.
fn read_all(
    mut input: impl Read,
    mut decoder: Option<Decoder>,
    pieces: &SyncSender<io::Result<Vec<u8>>>,
) {
    let mut buffer = vec![0; PIECE_BYTES];
    loop {
        let count = match input.read(&mut buffer) {
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return drop(pieces.send(Err(error))),
        };
        let piece = match &mut decoder {
            Some(decoder) => decoder.decode(&buffer[..count], count == 0),
            None => buffer[..count].to_vec(),
        };
        if pieces.send(Ok(piece)).is_err() || count == 0 {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    const LONG: &str = "TooLong { most: 4 }";

    /// Gives at most so many bytes at a time.
    struct Trickle(io::Cursor<String>, u64);

    impl Read for Trickle {
        fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
            self.0.by_ref().take(self.1).read(to)
        }
    }

    fn all(text: &str, piece: u64) -> Vec<String> {
        let mut lines = Lines::new(Trickle(io::Cursor::new(text.into()), piece), 4, false);
        let mut said = Vec::new();
        loop {
            match lines.next(Duration::from_secs(1)) {
                Next::Line(Line::Whole(line)) => said.push(String::from_utf8_lossy(line).into()),
                Next::Line(line) => said.push(format!("{line:?}")),
                Next::Waiting => assert!(lines.begun.len() <= 4),
                Next::End => return said,
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn lines_are_whole_up_to_the_bound_and_skipped_above_it(
            text in "[abc\n]{0,30}",
            piece in 1..12_u64,
        ) {
            let expected = text.lines().map(|line| if line.len() > 4 { LONG } else { line });
            assert_eq!(all(&text, piece), Vec::from_iter(expected));
        }
    }

    #[test]
    fn no_more_than_the_bound_waits() {
        struct Endless(std::sync::mpsc::Sender<usize>);
        impl Read for Endless {
            fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
                self.0.send(to.len()).unwrap();
                Ok(to.len())
            }
        }
        let (sender, reads) = std::sync::mpsc::channel();
        let lines = Lines::new(Endless(sender), 4, false);
        assert_eq!(reads.iter().take(PIECES + 1).count(), PIECES + 1);
        thread::sleep(Duration::from_millis(50));
        drop(lines);
        assert_eq!(reads.iter().count(), 0);
    }
}
