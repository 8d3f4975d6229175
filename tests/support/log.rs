//! Gives a node's log to the test harness, which shows it only if the test fails.
//!
//! The harness captures what a test prints, but not what its children write to the standard error
//! that they inherit.

use super::text;
use rustix::fs::{Stat, fstat};
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// What a node wrote to its standard error. Dropping it prints that.
pub struct Log {
    file: File,
    address: String,
}

impl Log {
    /// Captures the command's standard error, unless the test has redirected it. Start the command
    /// before the log is dropped.
    pub fn capture(command: &mut Command, address: &str) -> Log {
        let file = tempfile::tempfile_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary file");
        let identity = |stat: Stat| (stat.st_dev, stat.st_ino);
        let inherited = fstat(io::stderr()).map(identity);
        let descriptor = file.as_raw_fd();
        // `Command` does not tell where its standard error goes, so the child has to look.
        let redirect = move || {
            let is_inherited = fstat(io::stderr()).map(identity) == inherited;
            // SAFETY: the call takes integers, and the file is open while the command starts.
            if is_inherited && unsafe { libc::dup2(descriptor, libc::STDERR_FILENO) } < 0 {
                return Err(io::Error::last_os_error());
            }
            Ok(())
        };
        // SAFETY: the closure makes two system calls. It takes no lock, and allocates nothing.
        unsafe { command.pre_exec(redirect) };
        let address = address.to_owned();
        Log { file, address }
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        let mut bytes = Vec::new();
        // After an error, print what was read: a panic here would hide the test's own.
        let _ = (self.file.rewind()).and_then(|()| self.file.read_to_end(&mut bytes));
        // The test may fail after its node has stopped, so this prints without a panic too.
        if !bytes.is_empty() {
            eprint!("--- {}\n{}", self.address, text(&bytes));
        }
    }
}
