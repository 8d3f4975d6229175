//! Tests with real processes that need root, another program, or more than ten seconds.
//!
//! `scripts/setup` installs their tools. A test that lacks something fails and says so.
//!
//! `scripts/check all` runs each test that is not ignored, and plain `scripts/check` the tests of
//! `sample.txt`. Both fail if no phase runs a test. These modules have a meaning, at any depth:
//!
//! | module | its tests | how they run |
//! |---|---|---|
//! | `alone`, `guide` | keep two CPUs busy | one at a time |
//! | `counted` | take a count or a seed | again in `long`, in full; if ignored, only there |
//! | `lengthy` | work for over a minute | ignored; in `long`, with the counted ones |
//! | `soak` | wait for minutes | ignored; in `long`, all at once and beside the simulator |
//! | `timed` | judge or measure a time | ignored; in `long`, one at a time |
//! | `other_clients` | need Go and Kafka's other clients | ignored; in `long`, as `kafka_clients` |
//! | `programs` | need Debezium and other programs | ignored; in `long`, as `kafka_programs` |
//! | `generated_clients` | need Go, Java and OpenAPI Generator | ignored; in `long` |
//! | `released_program` | need the last release | ignored; in `release` |

#[path = "../support/mod.rs"]
mod support;

mod age;
mod backups;
mod bounds;
mod broken_disk;
mod chaos;
mod clocks;
mod closed;
mod cluster_script;
mod crash_damage;
mod elections;
mod failover;
mod forward;
mod founding;
mod health;
mod history;
mod hostile;
mod hung_core;
mod hung_disk;
mod journal;
mod kafka;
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
mod pressure;
mod procedures;
mod queues;
mod reach;
mod readme;
mod released_program;
mod repair;
mod resize;
mod resting;
mod rolling;
mod room;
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
mod survivors;
mod versions;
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
