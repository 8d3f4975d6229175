//! A single-node cluster as a real process: acknowledged records survive a power loss.

use crate::support::{Node, Place, feed, millrace, noise, text};
use std::fs::{self, File};
use std::io::Write;
use std::process::Output;

const COUNT: usize = 100_000;

fn lines(range: std::ops::Range<usize>) -> Vec<u8> {
    let mut text = Vec::new();
    for number in range {
        writeln!(text, "{number}").unwrap();
    }
    text
}

fn append(node: &Node, input: Vec<u8>, more: &[&str]) -> Output {
    let mut command = millrace();
    command.args(["append", "--node", &node.address]).args(more);
    feed(command, input)
}

fn read(node: &Node, more: &[&str]) -> Vec<u8> {
    let mut command = millrace();
    command.args(["read", "--node", &node.address]).args(more);
    let output = crate::support::finish(command);
    assert!(output.status.success(), "{}", text(&output.stderr));
    output.stdout
}

#[test]
fn acknowledged_records_survive_kill_9() {
    let place = Place::new();
    let config = place.init("");
    let node = Node::start(&config, &place.address());
    let output = append(&node, lines(1..COUNT + 1), &[]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let offsets = text(&output.stdout);
    let first = offsets.lines().next();
    assert_eq!(first, Some("0 0"), "one line per batch: shard and offset");
    node.kill();

    let log = place.directory.path().join("log");
    let mut command = millrace();
    command.args(["serve", "--config"]).arg(&config);
    command.stderr(File::create(&log).unwrap());
    let node = Node::spawn(command, &place.address());
    assert!(
        read(&node, &[]) == lines(1..COUNT + 1),
        "every line, in order"
    );
    let told = fs::read_to_string(&log).unwrap();
    let words =
        "records acknowledged at `local` may be lost; offsets from 100000 on will be reused";
    assert_eq!(told.matches(words).count(), 1, "{told}");
    let part = read(&node, &["--from", "500", "--to", "503", "--level", "local"]);
    assert_eq!(text(&part), "501\n502\n503\n");
    let json = text(&read(
        &node,
        &["--from", "7", "--to", "8", "--format", "json"],
    ));
    let record: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(
        (&record["offset"], &record["value"]),
        (&7.into(), &"8".into())
    );

    // New records follow the existing ones.
    let output = append(&node, lines(0..1), &["--level", "leader"]);
    assert_eq!(text(&output.stdout), format!("0 {COUNT}\n"));
    let status = node.status();
    assert_eq!(
        status["counters"]["records_encoded"], 0,
        "a node encodes no record"
    );
    assert_eq!(status["shards"][0]["committed_offset"], COUNT + 1);
    assert!(node.stop().success(), "SIGTERM stops it cleanly");

    let node = Node::start(&config, &place.address());
    assert_eq!(read(&node, &[]).len(), lines(1..COUNT + 1).len() + 2);
}

#[test]
fn an_append_that_is_refused_ends_with_its_reason() {
    let place = Place::new();
    let node = Node::start(&place.init(""), &place.address());
    let output = append(&node, lines(0..3), &["--shard", "5"]);
    assert_eq!(output.status.code(), Some(2), "{}", text(&output.stderr));
    let output = append(&node, lines(0..3), &["--level", "most"]);
    assert_eq!(output.status.code(), Some(2), "{}", text(&output.stderr));
    let mut long = noise(2 << 20).into_bytes();
    long.push(b'\n');
    let output = append(&node, long, &[]);
    assert_eq!(output.status.code(), Some(1));
    let said = text(&output.stderr);
    assert!(
        said.contains("1 failed") && said.contains("max_batch_bytes"),
        "{said}"
    );
}

/// A pipe that is full already and that nobody reads.
fn blocked_pipe() -> (std::io::PipeReader, std::io::PipeWriter) {
    use std::os::fd::AsRawFd;
    let (reader, mut writer) = std::io::pipe().unwrap();
    let block = |flags: libc::c_int| {
        // SAFETY: the descriptor is open; the call sets flags of the pipe's end.
        assert_eq!(
            unsafe { libc::fcntl(writer.as_raw_fd(), libc::F_SETFL, flags) },
            0
        );
    };
    block(libc::O_NONBLOCK);
    while (&writer).write(&[b'.'; 1]).is_ok() {}
    block(0);
    writer.flush().unwrap();
    (reader, writer)
}

/// Logging does not block the node. An unread stderr pipe delays neither start-up, appends nor
/// shutdown.
#[test]
fn a_log_that_nobody_reads_holds_nothing_up() {
    let place = Place::new();
    let config = place.init("");
    let (reader, writer) = blocked_pipe();
    let mut command = millrace();
    command.args(["serve", "--config"]).arg(&config);
    command.env("MILLRACE_LOG", "trace").stderr(writer);
    let node = Node::spawn(command, &place.address());
    let mut append = millrace();
    append.args(["append", "--node", &node.address]);
    let output = feed(append, lines(0..1000));
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert!(node.stop().success());
    drop(reader);
}
