//! A token that follows its file, so that a rotation needs no restart.
//!
//! A file that is being replaced may be missing or empty, and a pipe can be read only once. Then
//! the last usable token stays in force. `credentials.rs` sends such a token to nodes, and HTTP
//! ports check their callers against one.

use super::pem::{self, Unusable};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How long a port admits a token without reading the file. A read for each request would be slow.
const TRUSTED: Duration = Duration::from_millis(100);

/// See the module.
pub struct TokenFile {
    /// None if the token never changes.
    path: Option<PathBuf>,
    report: fn(&Path, &Unusable),
    last: Mutex<LastRead>,
}

struct LastRead {
    token: Arc<str>,
    at: Instant,
    problem: Option<Unusable>,
}

impl TokenFile {
    /// Follows the file from which `token` was read, if there is one. Calls `report` once whenever
    /// the file becomes unusable.
    pub fn new(token: &str, path: Option<&Path>, report: fn(&Path, &Unusable)) -> TokenFile {
        let path = path.filter(|it| it.is_file());
        TokenFile {
            // The program may change its working directory.
            path: path.and_then(|it| std::path::absolute(it).ok()),
            report,
            last: Mutex::new(LastRead {
                token: token.into(),
                at: Instant::now(),
                problem: None,
            }),
        }
    }

    /// Whether a caller has sent the token. A new token works at once.
    pub fn admits(&self, shown: &[u8]) -> bool {
        // Hashes have one length, so the time reveals nothing about the token.
        let shown = digest(&SHA256, shown);
        let matches = |token: Arc<str>| {
            let token = digest(&SHA256, token.as_bytes());
            verify_slices_are_equal(shown.as_ref(), token.as_ref()).is_ok()
        };
        matches(self.read_within(TRUSTED)) || matches(self.current())
    }

    /// Reads the file, and returns the token in force.
    pub(super) fn current(&self) -> Arc<str> {
        self.read_within(Duration::ZERO)
    }

    fn read_within(&self, age: Duration) -> Arc<str> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(path) = &self.path
            && last.at.elapsed() >= age
        {
            last.at = Instant::now();
            match read(path) {
                Ok(token) => (last.token, last.problem) = (token.into(), None),
                Err(problem) if last.problem.as_ref() == Some(&problem) => {}
                Err(problem) => (self.report)(path, last.problem.insert(problem)),
            }
        }
        last.token.clone()
    }
}

fn read(path: &Path) -> Result<String, Unusable> {
    // Opening a FIFO would block.
    if !path.is_file() {
        let why = "it is missing, or is not a regular file";
        return Err(Unusable::new(why, "write the token into it"));
    }
    pem::token(&pem::read(path)?)
}
