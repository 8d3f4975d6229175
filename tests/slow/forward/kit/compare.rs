//! Runs `compare.py`: ReductStore's own client reads two servers, which must have the same records.
//!
//! `scripts/setup` installs that client. Without it a test fails, and is never skipped.

use super::store::Store;
use crate::support::text;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/slow/forward/compare.py");

/// A bucket of one server.
pub struct Side {
    pub url: String,
    pub bucket: String,
    pub token_file: PathBuf,
}

impl Side {
    pub fn of(store: &Store, bucket: &str) -> Side {
        Side {
            url: store.url(),
            bucket: bucket.to_owned(),
            token_file: store.token_file(),
        }
    }
}

/// Compares entries by time, labels and value. `more` are further flags, such as
/// `["--prefix", "robot-7"]`. The error is what differs, or why a server could not be read.
pub fn compare(
    source: &Side,
    target: &Side,
    entries: &[&str],
    more: &[&str],
) -> Result<(), String> {
    let target_folder = Path::new(env!("CARGO_TARGET_TMPDIR")).parent();
    let target_folder = target_folder.expect("the target directory");
    let python = target_folder.join("tools/reduct-py/bin/python");
    assert!(
        python.is_file(),
        "reduct-py is missing: {}; run `scripts/setup`",
        python.display()
    );
    let mut command = Command::new(python);
    command.arg(PROGRAM);
    for (flag, side) in [("--source", source), ("--target", target)] {
        command.args([flag, &side.url, &side.bucket]);
        command.arg(&side.token_file);
    }
    command.args(more).arg("--").args(entries);
    let output = command.stdin(Stdio::null()).output().expect("it runs");
    let said = text(&output.stdout) + &text(&output.stderr);
    if output.status.success() {
        Ok(())
    } else {
        Err(said)
    }
}
