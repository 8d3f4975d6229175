//! A child process of an experiment, with captured output and a time limit.
//!
//! Output goes to files, so the child never waits for a reader. On a signal or at the time limit,
//! the child is asked to stop and killed if it does not. Only processes started here are signalled.
//! Read `cluster.rs` for the long-lived nodes.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use loadgen::Failure;

use super::go_on;
use crate::local::process::{Process, last_lines};

const POLL: Duration = Duration::from_millis(50);

/// How long a child that was asked to end may take.
const END: Duration = Duration::from_secs(20);

/// A running process.
pub struct Child {
    process: Process,
    files: [PathBuf; 2],
    name: String,
    until: Instant,
}

/// How it ended.
#[derive(Clone, Debug)]
pub struct Ended {
    /// Exit code; -1 if a signal ended it.
    pub code: i32,
    /// All that it printed.
    pub stdout: String,
    /// All that it complained about.
    pub stderr: String,
}

impl Ended {
    /// The last line that it said.
    pub fn last_line(&self) -> String {
        self.tail(1)
    }

    /// The last lines that it said.
    pub fn tail(&self, lines: usize) -> String {
        let said = [&self.stdout, &self.stderr].map(|text| text.trim_end());
        let said = if said[1].is_empty() { said[0] } else { said[1] };
        last_lines(said, lines)
    }
}

impl Child {
    /// Starts it; what it says goes to files in `folder`, named after `name`.
    pub fn start(
        command: &mut Command,
        folder: &Path,
        name: &str,
        limit: Duration,
    ) -> Result<Child, Failure> {
        go_on()?;
        let files = ["out", "err"].map(|end| folder.join(format!("{name}.{end}")));
        let open = |path: &PathBuf| File::create(path).map_err(|error| Failure::at(path, error));
        command.stdout(open(&files[0])?).stderr(open(&files[1])?);
        Ok(Child {
            process: Process::start(command)?,
            files,
            name: name.to_owned(),
            until: Instant::now() + limit,
        })
    }

    /// The process id, valid until the child is waited for.
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Whether it has ended by itself.
    pub fn has_ended(&mut self) -> Result<bool, Failure> {
        Ok(self.process.ended().is_some())
    }

    /// Waits for its end; an error if a signal or the time limit came first.
    pub fn wait(mut self) -> Result<Ended, Failure> {
        loop {
            if let Some(status) = self.process.wait(POLL) {
                return Ok(self.ended(status));
            }
            go_on()?;
            if Instant::now() >= self.until {
                return Err(Failure::Failed(format!("{} takes too long", self.name)));
            }
        }
    }

    fn ended(&self, status: ExitStatus) -> Ended {
        let read = |path: &PathBuf| fs::read(path).unwrap_or_default();
        let text = |path| String::from_utf8_lossy(&read(path)).into_owned();
        Ended {
            code: status.code().unwrap_or(-1),
            stdout: text(&self.files[0]),
            stderr: text(&self.files[1]),
        }
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.process.signal(libc::SIGTERM);
        self.process.wait(END);
        for path in &self.files {
            // If this fails, the file is removed later with its folder.
            let _ = fs::remove_file(path);
        }
    }
}
