//! A Kafka producer and a Kafka group that visit a cluster before and after a runbook.
//!
//! Each visit appends two numbered records to the topic `payments`, which a native reader must
//! find. The group then reads all but the newest record, and commits. So the next visit shows if
//! the runbook has lost a record, or has moved the group's offset in either direction.

use super::{feed, finish, succeeds, text};
use serde_json::Value;
use std::process::Command;

/// The flags of `init` for these clients. They take two logs of the pool, and leave two.
pub const FLAGS: &str = "--kafka --set cluster.stream_shards=4";

/// Makes a line for a shell in the folder of a running node.
pub type Shell<'a> = &'a dyn Fn(&str) -> Command;

/// How the group reads.
#[derive(Clone, Copy)]
pub enum Reading {
    /// A member joins it, which takes the 3 s that an empty group waits for more members.
    AsMember,
    /// A consumer chooses its partition itself, and fetches and commits the group's offset.
    Assigned,
}

/// The first visit, which creates the topic and the group.
#[track_caller]
pub fn begin(shell: Shell<'_>) {
    visit(shell, 0, Reading::Assigned);
}

/// A later visit. The topic must have the records of at least one earlier visit.
#[track_caller]
pub fn assert_go_on(shell: Shell<'_>, reading: Reading) {
    let held = read_natively(shell).lines().count();
    assert!(held >= 2, "the topic has {held} records");
    visit(shell, held, reading);
}

fn numbers(range: std::ops::Range<usize>) -> String {
    range.map(|it| format!("{it}\n")).collect()
}

#[track_caller]
fn read_natively(shell: Shell<'_>) -> String {
    succeeds(shell("exec millrace read --stream payments"))
}

/// `kcat` with the operator's token, at the node of the shell.
#[track_caller]
fn kcat(shell: Shell<'_>, words: &str) -> Command {
    let status = finish(shell("exec millrace status --json"));
    let status: Value = text(&status.stdout).parse().expect("the node answers");
    let broker = status["kafka"]["advertise"].as_str();
    let broker = broker.expect("the node has the Kafka port");
    let mut command = shell(&format!(
        "exec kcat -E -m 25 -b {broker} -X security.protocol=SASL_SSL -X sasl.mechanism=PLAIN \
         -X ssl.ca.location=ca.pem -X sasl.username=any -X sasl.password=$(cat operator.token) \
         {words}"
    ));
    // It would otherwise read the user's settings.
    command.env("KCAT_CONFIG", "/dev/null");
    command
}

/// The group's next records in partition 0 of a topic must be these lines. It commits them.
#[track_caller]
pub fn assert_group_reads(shell: Shell<'_>, reading: Reading, topic: &str, lines: &str) {
    let group = match reading {
        Reading::AsMember => format!("-G billing {topic}"),
        Reading::Assigned => format!("-C -X group.id=billing -o stored -p 0 -t {topic}"),
    };
    let count = lines.lines().count();
    let words =
        format!("-q -c {count} -X auto.offset.reset=earliest -X fetch.wait.max.ms=20 {group}");
    assert_eq!(succeeds(kcat(shell, &words)), lines, "the Kafka group");
}

#[track_caller]
fn visit(shell: Shell<'_>, held: usize, reading: Reading) {
    let end = held + 2;
    let producer = kcat(shell, "-P -t payments -X enable.idempotence=true");
    let produced = feed(producer, numbers(held..end));
    assert!(produced.status.success(), "{}", text(&produced.stderr));
    assert_eq!(read_natively(shell), numbers(0..end));
    let unread = numbers(held.saturating_sub(1)..end - 1);
    assert_group_reads(shell, reading, "payments", &unread);
}
