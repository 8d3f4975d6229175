//! Tests with real processes that need root, another program, or more than ten seconds.
//!
//! `scripts/check` runs them, and `scripts/setup` installs their tools. A test that lacks something
//! fails and says so. The longest runs are ignored: `-- --ignored` starts them.

#[path = "../support/mod.rs"]
mod support;

mod bounds;
mod broken_disk;
mod chaos;
mod clocks;
mod cluster_script;
mod crash_damage;
mod elections;
mod failover;
mod forward;
mod founding;
mod guide;
mod health;
mod history;
mod hostile;
mod hung_core;
mod hung_disk;
mod kills;
mod load;
mod memory;
mod monitoring;
mod mount;
mod names;
mod node_list;
mod ordinary_user;
mod package;
mod packing;
mod paused_leader;
mod pki;
mod procedures;
mod queues;
mod reach;
mod released_program;
mod repair;
mod resize;
mod resting;
mod rolling;
mod runbooks;
mod secret;
mod security;
mod shortcut;
mod slow_lines;
mod small_files;
mod space;
mod star;
mod star_status;
mod starts;
mod streams;
mod versions;
mod year;
mod zero_copy;

/// Fails the test unless root runs it.
#[track_caller]
fn need_root() {
    // SAFETY: the call only reads the user id.
    let is_root = unsafe { libc::geteuid() } == 0;
    assert!(is_root, "this test needs root; fix: run it as root");
}

/// Fails the test unless strace is installed and may trace children.
#[track_caller]
fn need_strace() {
    let mut command = std::process::Command::new("strace");
    command.args(["-o", "/dev/null", "true"]);
    support::succeeds(command);
}
