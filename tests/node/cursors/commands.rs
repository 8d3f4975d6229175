//! Which shards `read` and `cursor` mean, and when `read` commits.

use crate::support::machine::Machine;
use crate::support::{assert_appended, fails, feed, finish, refuses, succeeds, text, wait_until};
use lab::local::process::Process;
use serde_json::Value;
use std::io::Read;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;

/// A cluster from `init`, with the values 0 to 119 spread over its two shards by their keys.
fn with_keyed_records() -> Machine {
    let a = Machine::founder("");
    let line = |it| format!("{{\"key\":\"k{it}\",\"value\":\"{it}\"}}\n");
    let input = String::from_iter((0..120).map(line));
    assert_appended(&feed(a.command("append --format json"), input));
    a
}

fn sorted(lines: &str) -> Vec<u32> {
    let mut numbers = Vec::from_iter(lines.lines().map(|it| it.parse().unwrap()));
    numbers.sort_unstable();
    numbers
}

fn all() -> Vec<u32> {
    Vec::from_iter(0..120)
}

/// A field of `cursor list`, summed over the shards.
fn sum_of(a: &Machine, name: &str, field: &str) -> u64 {
    let listed = succeeds(a.command("cursor list --json"));
    let rows = listed.lines().map(|it| serde_json::from_str(it).unwrap());
    rows.filter(|it: &Value| it["name"] == name)
        .map(|it| it[field].as_u64().unwrap())
        .sum()
}

#[test]
fn the_commands_mean_all_shards() {
    let a = with_keyed_records();
    let run = |words: &str| succeeds(a.command(words));
    assert_eq!(sorted(&run("read")), all());
    assert!(run("read --shard 0").lines().count() < 120);
    assert_eq!(sorted(&run("read --cursor billing")), all());
    assert_eq!(run("read --cursor billing"), "");
    run("cursor set billing --from start");
    assert_eq!(sum_of(&a, "billing", "lag"), 120);
    run("cursor delete billing");
    assert!(!run("cursor list").contains("billing"));
}

#[test]
fn an_offset_needs_a_shard_unless_the_stream_has_only_one() {
    let a = with_keyed_records();
    for words in [
        "read --from 0",
        "read --from 5",
        "read --to 5",
        "cursor set billing --from 0",
    ] {
        refuses(a.command(words), &["--shard"]);
    }
    succeeds(a.command("stream create single"));
    assert_appended(&feed(a.command("append --stream single"), "a\nb\nc\n"));
    let run = |words: &str| succeeds(a.command(&format!("{words} --stream single")));
    assert_eq!(run("read --from 1 --to 2"), "b\n");
    run("cursor set billing --from 2");
    assert_eq!(run("read --cursor billing"), "c\n");
}

#[test]
fn a_cursor_on_shard_0_alone_is_refused_until_the_user_chooses() {
    let a = with_keyed_records();
    let run = |words: &str| succeeds(a.command(words));
    let first = run("read --shard 0 --cursor billing --count 5");
    for words in ["read --cursor billing", "cursor set billing --from end"] {
        refuses(a.command(words), &["--shard 0", "--all"]);
    }
    assert_eq!(sum_of(&a, "billing", "offset"), 5);
    let second = run("read --shard 0 --cursor billing --count 5");
    let rest = run("read --cursor billing --all");
    assert_eq!(sorted(&(first + &second + &rest)), all());
    assert_eq!(run("read --cursor billing"), "");
}

#[test]
fn lines_that_the_next_program_never_read_come_again() {
    let a = with_keyed_records();
    let (pipe, socket) = (std::io::pipe().unwrap(), UnixStream::pair().unwrap());
    let outputs: [(&str, OwnedFd, OwnedFd); 2] = [
        ("--group piped", pipe.0.into(), pipe.1.into()),
        ("--cursor socket", socket.0.into(), socket.1.into()),
    ];
    for (flags, near, far) in outputs {
        let words = format!("read {flags}");
        let mut process = Process::start(a.command(&words).stdout(Stdio::from(far))).unwrap();
        // The next program takes ten lines and one more byte, and dies.
        let (mut near, mut taken) = (std::fs::File::from(near), String::new());
        while taken.lines().count() <= 10 {
            let mut byte = [0];
            near.read_exact(&mut byte).unwrap();
            taken.push(char::from(byte[0]));
        }
        drop(near);
        wait_until("read ends", || process.ended().is_some());
        assert!(!process.ended().unwrap().success());
        taken.pop();
        let again = succeeds(a.command(&words));
        // A socket counts a write as waiting until its last byte is read.
        if flags.ends_with("piped") {
            assert_eq!(again.lines().count(), 110);
        }
        let mut seen = sorted(&(taken + &again));
        seen.dedup();
        assert_eq!(seen, all(), "{flags}");
    }
}

#[test]
fn exec_commits_only_after_exit_code_0() {
    let a = with_keyed_records();
    let exec = |flags: &str, script: &str| {
        let mut command = a.command(&format!("read --group billing {flags}--exec"));
        command.arg(script);
        command
    };
    for script in ["cat >/dev/null; exit 3", "no-such-program", "kill -9 $$"] {
        fails(exec("", script), &["--exec", "not committed"]);
        assert_eq!(sum_of(&a, "billing", "offset"), 0);
    }
    let first = succeeds(exec("--count 7 ", "cat"));
    assert_eq!(sum_of(&a, "billing", "offset"), 7);
    // One list is handled, and the next one fails.
    let once = finish(exec("", "test ! -e once && touch once && cat"));
    assert_eq!(once.status.code(), Some(1));
    let rest = succeeds(exec("", "cat"));
    assert_eq!(sorted(&(first + &text(&once.stdout) + &rest)), all());
    assert_eq!(succeeds(exec("", "echo ran")), "");
}
