//! Standard output of `millrace read`, and how many of its bytes have arrived.
//!
//! A write only puts bytes into the kernel's buffer, which is lost if the next program dies or the
//! power fails. So a cursor moves only past the bytes that have left a pipe or a socket, or that
//! are on the disk.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::FileTypeExt;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Pipe,
    /// Some shells and runtimes connect programs with a pair of sockets.
    Socket,
    File,
    /// Such as a terminal.
    Other,
}

pub(super) struct Sink {
    file: File,
    kind: Kind,
    written_bytes: u64,
    has_failed: bool,
}

pub(super) struct Progress {
    /// A lower bound, counted from the first write.
    pub arrived_bytes: u64,
    /// Nobody reads the other end any more.
    pub is_closed: bool,
}

impl Sink {
    pub(super) fn stdout() -> io::Result<Sink> {
        let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let kind = match file.metadata()?.file_type() {
            it if it.is_fifo() => Kind::Pipe,
            it if it.is_socket() => Kind::Socket,
            it if it.is_file() => Kind::File,
            _ => Kind::Other,
        };
        Ok(Sink {
            file,
            kind,
            written_bytes: 0,
            has_failed: false,
        })
    }

    pub(super) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    pub(super) fn progress(&self) -> io::Result<Progress> {
        // Asked first: once the reader has gone, the count below is final.
        let is_closed = self.events()? != 0;
        let waiting_bytes = match self.kind {
            Kind::Pipe => self.queued_bytes(libc::FIONREAD)?,
            Kind::Socket => {
                let queued_bytes = self.queued_bytes(libc::TIOCOUTQ)?;
                // A socket drops its queue when the reader goes, and only its error tells of that.
                if self.has_failed || self.events()? & libc::POLLERR != 0 {
                    self.written_bytes
                } else {
                    queued_bytes
                }
            }
            Kind::File => self.file.sync_data().map(|()| 0)?,
            Kind::Other => 0,
        };
        Ok(Progress {
            // The queue may also hold the bytes of other writers.
            arrived_bytes: self.written_bytes.saturating_sub(waiting_bytes),
            is_closed,
        })
    }

    fn queued_bytes(&self, request: libc::Ioctl) -> io::Result<u64> {
        let mut bytes: libc::c_int = 0;
        // SAFETY: both requests write one int.
        if unsafe { libc::ioctl(self.file.as_raw_fd(), request, &raw mut bytes) } < 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(bytes.unsigned_abs().into())
    }

    /// The errors and hang-ups, which `poll` reports unasked.
    fn events(&self) -> io::Result<libc::c_short> {
        let mut entry = libc::pollfd {
            fd: self.file.as_raw_fd(),
            events: 0,
            revents: 0,
        };
        // SAFETY: passes one valid entry, and does not wait.
        while unsafe { libc::poll(&raw mut entry, 1, 0) } < 0 {
            let error = io::Error::last_os_error();
            if error.kind() != io::ErrorKind::Interrupted {
                return Err(error);
            }
        }
        Ok(entry.revents)
    }
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes);
        match &written {
            Ok(count) => self.written_bytes += *count as u64,
            Err(error) => self.has_failed |= error.kind() != io::ErrorKind::Interrupted,
        }
        written
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
