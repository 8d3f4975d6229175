//! A Kafka producer and a Kafka group that visit a cluster before and after a runbook.
//!
//! Each visit appends two numbered records to the topic `payments`, which a native reader must
//! find. The group then reads all but the newest record, and commits. So the next visit shows if
//! the runbook has lost a record, or has moved the group's offset in either direction.
//! A [`Flow`] keeps both clients running while the runbook is carried out.

use super::{PATIENCE, die_with_us, feed, finish, succeeds, text, wait_until};
use lab::local::process::Process;
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::Write;
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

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
    kcat_with(shell, "operator.token", words)
}

#[track_caller]
fn kcat_with(shell: Shell<'_>, token: &str, words: &str) -> Command {
    let status = finish(shell("exec millrace status --json"));
    let status: Value = text(&status.stdout).parse().expect("the node answers");
    let broker = status["kafka"]["advertise"].as_str();
    let broker = broker.expect("the node has the Kafka port");
    let mut command = shell(&format!(
        "exec kcat -E -m 25 -b {broker} -X security.protocol=SASL_SSL -X sasl.mechanism=PLAIN \
         -X ssl.ca.location=ca.pem -X sasl.username=any -X sasl.password=$(cat {token}) {words}"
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

/// An idempotent producer and a member of a group that keep running, on the topic `flow`.
pub struct Flow {
    stop: Sender<()>,
    /// Returns how many numbers it has sent, and whether all were acknowledged.
    producer: JoinHandle<(usize, bool)>,
    _member: Process,
    printed: tempfile::NamedTempFile,
}

const FLOW_PRODUCER: &str = "-P -t flow -X enable.idempotence=true";

impl Flow {
    /// Returns once the group has read a record. The shell's machine must outlive the flow.
    #[track_caller]
    pub fn start(shell: Shell<'_>) -> Flow {
        Flow::with_token(shell, "operator.token")
    }

    /// The same as an application, whose token stays valid when the secrets are replaced.
    #[track_caller]
    pub fn with_own_token(shell: Shell<'_>) -> Flow {
        let new = "exec millrace token new flow --append --read --cursors --out flow.token";
        succeeds(shell(new));
        Flow::with_token(shell, "flow.token")
    }

    #[track_caller]
    fn with_token(shell: Shell<'_>, token: &str) -> Flow {
        succeeds(shell("exec millrace stream create flow --shards 1"));
        let printed = tempfile::NamedTempFile::new().expect("a file");
        let mut member = kcat_with(
            shell,
            token,
            "-G flow -u -q -X auto.offset.reset=earliest flow",
        );
        die_with_us(member.stdout(printed.reopen().expect("it is there")));
        let (stop, stops) = channel();
        let mut command = kcat_with(shell, token, FLOW_PRODUCER);
        die_with_us(&mut command);
        let producer = thread::spawn(move || {
            let (mut process, mut input, _) = Process::start_piped(&mut command).expect("kcat");
            let goes_on = |number: &usize| {
                stops.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout)
                    && input.write_all(format!("{number}\n").as_bytes()).is_ok()
            };
            let sent = (0..30_000).take_while(goes_on).count();
            drop(input);
            (sent, process.wait(PATIENCE).is_some_and(|it| it.success()))
        });
        let flow = Flow {
            stop,
            producer,
            _member: Process::start(&mut member).expect("kcat"),
            printed,
        };
        wait_until("the group reads", || !read_file(&flow.printed).is_empty());
        flow
    }

    /// Each record must be acknowledged, be stored once and in order, and reach the group.
    #[track_caller]
    pub fn finish(self, shell: Shell<'_>) {
        drop(self.stop);
        let (sent, is_acked) = self.producer.join().expect("no panic");
        assert!(is_acked, "the Kafka producer has failed");
        assert_eq!(wait_for_group(shell, &self.printed), numbers(0..sent));
    }

    /// After a disaster the newest records may be lost, and the producer may have ended. The rest
    /// must be stored once and in order. The group must read those, and a new producer's record.
    #[track_caller]
    pub fn finish_after_loss(self, shell: Shell<'_>) {
        drop(self.stop);
        let (sent, _) = self.producer.join().expect("no panic");
        let produced = feed(kcat(shell, FLOW_PRODUCER), numbers(sent..sent + 1));
        assert!(produced.status.success(), "{}", text(&produced.stderr));
        let held = wait_for_group(shell, &self.printed);
        let held = Vec::from_iter(held.lines().map(|it| it.parse().expect("a number")));
        assert!(held.is_sorted_by(|a: &usize, b| a < b), "{held:?}");
        assert_eq!((held.first(), held.last()), (Some(&0), Some(&sent)));
    }
}

fn read_file(file: &tempfile::NamedTempFile) -> String {
    std::fs::read_to_string(file).expect("it is there")
}

/// Returns the records of `flow`, once the group has printed them all.
#[track_caller]
fn wait_for_group(shell: Shell<'_>, printed: &tempfile::NamedTempFile) -> String {
    let held = succeeds(shell("exec millrace read --stream flow"));
    wait_until("the Kafka group has read all records", || {
        let printed = read_file(printed);
        BTreeSet::from_iter(held.lines()).is_subset(&printed.lines().collect())
    });
    held
}
