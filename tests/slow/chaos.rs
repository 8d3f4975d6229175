//! `scripts/chaos` for half a minute: real nodes in network namespaces, disturbed under load.
//!
//! The script's checker gives the verdict. As a control, it must also reject two falsified copies
//! of the history. Needs root, network namespaces and loop devices. Longer runs are for
//! people: see `scripts/chaos --help`.

use crate::support::loadgen::{lab, loadgen};
use crate::support::text;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};

/// Seconds that the script may take for everything.
const LIMIT_S: &str = "400";

/// Tests share their machine with others; what a leader's death costs is measured elsewhere.
pub const GAP_MS: &str = "20000";

/// One at a time: two sets of nodes on a small machine slow one another. Tests start in the order
/// of their names, so the other runs are in `age.rs` and `load.rs`, where they rarely wait here.
static ONE: Mutex<()> = Mutex::new(());

/// Runs the script and returns its output. It must pass every check but those of rates: they
/// measure the machine, which this test shares with others. `scripts/check long` demands them too.
pub fn chaos(flags: &[&str]) -> String {
    let _one = ONE.lock().unwrap_or_else(PoisonError::into_inner);
    let below = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
    let programs = tempfile::tempdir().expect("a folder");
    let program = |name: &str, path: &Path| {
        let link = programs.path().join(name);
        std::os::unix::fs::symlink(path, link).expect("a link");
    };
    program("millrace", Path::new(env!("CARGO_BIN_EXE_millrace")));
    program("loadgen", Path::new(loadgen().get_program()));
    program("lab", Path::new(lab().get_program()));
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut command = Command::new("timeout");
    command
        .arg(LIMIT_S)
        .arg(root.join("scripts/chaos"))
        .args(flags)
        .arg("--dir")
        .arg(below.path())
        .env("CHAOS_BIN", programs.path())
        .stdin(Stdio::null());
    let output = command.output().expect("the script runs");
    let said = text(&output.stdout);
    let all = format!("{said}{}", text(&output.stderr));
    let left = fs::read_dir(below.path()).expect("the folder").count();
    assert_eq!(left, 0, "something is left: {all}");
    let (last, code) = (
        said.lines().last().unwrap_or_default(),
        output.status.code(),
    );
    let mut slow = said.lines().filter(|it| it.starts_with("SLOW "));
    let lacks_only_speed = last.starts_with("TOO SLOW ") && slow.all(|it| it.contains(" acked, "));
    let is_ok = last.starts_with("ok ") && code == Some(0);
    assert!(is_ok || lacks_only_speed, "{all}");
    println!("{all}");
    said
}

/// Every answer to a client stays true through kills, damage, suspensions, partitions, slow links
/// and full disks, under load and with retention.
#[test]
fn what_clients_were_told_survives_everything() {
    let said = chaos(&["--seconds", "30", "--seed", "1", "--gap-ms", GAP_MS]);
    for line in [
        "checker     an invented ack: found\n",
        "checker     a removed record: found\n",
        " records, each once and in order; the group read ",
    ] {
        assert!(said.contains(line), "no `{}`", line.trim());
    }
    assert!(said.contains("\nkill all, damage       1 "), "no blackout");
}
