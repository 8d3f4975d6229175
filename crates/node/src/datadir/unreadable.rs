//! Reads around bad sectors, and continues short reads.
//!
//! A failed read is retried in halves, down to single pages. An unreadable page is returned as 0xFF
//! bytes, which no check accepts. The log repairs it like other damage, and that write lets the
//! drive remap the sector. If no part of the file is readable, the device may only be disconnected,
//! so the error is returned. `runtime/logs/disk.rs` and [`read_at`] do the I/O.

use millrace_wire::limits::DISK_ALIGNMENT;
use rustix::fs::{Advice, fadvise};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

const PAGE: usize = DISK_ALIGNMENT;
/// The fill byte for unreadable pages.
const ONES: u8 = 0xFF;

/// Whether an errno means a media error: a bad sector, a bad checksum or a generic I/O error.
pub(crate) fn is_unreadable(errno: i32) -> bool {
    matches!(errno, libc::EIO | libc::ENODATA | libc::EILSEQ)
}

/// One read of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    /// Where in the file.
    pub(crate) position: u64,
    /// First byte in the buffer of the read that failed.
    pub(crate) start: usize,
    pub(crate) len: usize,
}

/// Retries a failed read in parts, skipping unreadable pages.
#[derive(Debug)]
pub(crate) struct ReadRetry {
    position: u64,
    errno: i32,
    /// A stack of the parts still to read, each as start and length.
    rest: Vec<(usize, usize)>,
    /// Pages that cannot be read, by their first byte.
    lost: Vec<usize>,
    /// Other pages of the file. If every requested page fails, these show whether the device works.
    probes: Vec<u64>,
    reads_any: bool,
    /// Bytes up to the end of the file.
    end: usize,
}

impl ReadRetry {
    /// A read of `len` bytes at `position` failed with `errno`.
    pub(crate) fn new(position: u64, len: usize, file_len: u64, errno: i32) -> ReadRetry {
        let last = file_len.saturating_sub(1) / PAGE as u64 * PAGE as u64;
        let asked = position..position + len as u64;
        let mut probes = vec![last, 0];
        probes.retain(|probe| !asked.contains(probe));
        let mut retry = ReadRetry {
            position,
            errno,
            rest: Vec::new(),
            lost: Vec::new(),
            probes,
            reads_any: false,
            end: len,
        };
        retry.split(0, len);
        retry
    }

    /// A read of `len` bytes at `position` returned only `count`, before the end of the file.
    pub(crate) fn after_short(position: u64, len: usize, count: usize) -> ReadRetry {
        let mut retry = ReadRetry {
            position,
            errno: libc::EIO,
            rest: Vec::new(),
            lost: Vec::new(),
            probes: Vec::new(),
            reads_any: true,
            end: len,
        };
        retry.resume_after(0, len, count);
        retry
    }

    /// Continues after a read of `len` bytes at `start` returned `count`. Only 0 means end of file.
    /// Direct reads can resume only at page boundaries.
    fn resume_after(&mut self, start: usize, len: usize, count: usize) {
        let whole = count / PAGE * PAGE;
        if whole == 0 {
            self.end = start + count;
            self.rest.clear();
        } else {
            self.rest.push((start + whole, len - whole));
        }
    }

    fn split(&mut self, start: usize, len: usize) {
        if len <= PAGE {
            return self.lost.push(start);
        }
        let half = len.div_ceil(PAGE).div_ceil(2) * PAGE;
        self.rest
            .extend([(start + half, len - half), (start, half)]);
    }

    /// What is to be read next; none when all is known.
    pub(crate) fn next(&self) -> Option<Span> {
        if let Some((start, len)) = self.rest.last().copied() {
            let position = self.position + start as u64;
            return Some(Span {
                position,
                start,
                len,
            });
        }
        if self.reads_any {
            return None;
        }
        // All requested pages are unreadable and will be filled, so a probe may use their memory.
        self.probes.last().map(|position| Span {
            position: *position,
            start: 0,
            len: PAGE,
        })
    }

    /// The read last named by `next` ended, with a count of bytes or a negative errno.
    pub(crate) fn ended(&mut self, count: i32) {
        let Some((start, len)) = self.rest.pop() else {
            self.probes.pop();
            self.reads_any = count > 0;
            return;
        };
        self.reads_any |= count > 0;
        match usize::try_from(count) {
            Ok(count) if count < len => self.resume_after(start, len, count),
            Ok(_) => {}
            Err(_) if is_unreadable(-count) => self.split(start, len),
            Err(_) => {
                self.errno = -count;
                self.rest.clear();
                self.probes.clear();
                self.reads_any = false;
            }
        }
    }

    /// Pages that cannot be read.
    pub(crate) fn lost(&self) -> usize {
        self.lost.len()
    }

    /// Fills in the unreadable pages. Returns the result of the whole read: a byte count or a
    /// negative errno.
    pub(crate) fn finish(&self, bytes: &mut [u8]) -> i32 {
        if !self.reads_any {
            return -self.errno;
        }
        for start in &self.lost {
            let end = (start + PAGE).min(bytes.len());
            bytes[*start..end].fill(ONES);
        }
        self.end as i32
    }
}

/// Fills `bytes` from a file, blocking. An early end of file is an error.
pub(crate) fn read_at(file: &File, bytes: &mut [u8], position: u64) -> io::Result<()> {
    let unreadable = |error: &io::Error| error.raw_os_error().filter(|errno| is_unreadable(*errno));
    let Err(error) = file.read_exact_at(bytes, position) else {
        return Ok(());
    };
    let Some(errno) = unreadable(&error) else {
        return Err(error);
    };
    // Readahead fails as a whole, and the kernel caches the failure.
    for advice in [Advice::DontNeed, Advice::Random] {
        let _ = fadvise(file, 0, None, advice);
    }
    let mut retry = ReadRetry::new(position, bytes.len(), file.metadata()?.len(), errno);
    while let Some(span) = retry.next() {
        let end = bytes.len().min(span.start + span.len);
        let read = file.read_exact_at(&mut bytes[span.start..end], span.position);
        retry.ended(match read {
            Ok(()) => span.len as i32,
            Err(error) => -unreadable(&error).ok_or(error)?,
        });
    }
    match retry.finish(bytes) {
        errno if errno < 0 => Err(io::Error::from_raw_os_error(-errno)),
        _ => Ok(()),
    }
}

#[cfg(test)]
#[path = "unreadable_tests.rs"]
mod tests;
