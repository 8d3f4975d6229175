//! Text that clients choose stays text: in every command, on every page and in the node's log.

use super::{produce, set_of};
use crate::support::http::get;
use crate::support::{Cluster, assert_appended, feed, finish, succeeds, text, wait_until};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::os::fd::FromRawFd;
use std::process::Command;

/// Each drawn text has this word after each of its pieces, so no line may begin with it.
const MARK: &str = "DRAWN";
const PIECES: [&str; 14] = [
    "\n", "\r\n", "\t", "\0", "\x1b[2J", "\x1b]0;", "\x07", "\x7f", "\u{9b}", "\u{2028}",
    "\u{202e}", "\"", "\\", "\"} 1\n",
];

/// Each piece alone, and then mixtures of pieces and of any characters.
fn drawn() -> BTreeSet<String> {
    let piece = prop_oneof![
        proptest::sample::select(&PIECES[..]).prop_map(str::to_owned),
        any::<char>().prop_map(String::from),
    ];
    let mixture = proptest::collection::vec(piece, 1..5);
    let mut runner = TestRunner::deterministic();
    let mixtures = (0..40).map(|_| mixture.new_tree(&mut runner).unwrap().current());
    let all = PIECES
        .iter()
        .map(|it| vec![(*it).to_owned()])
        .chain(mixtures);
    all.map(|it| format!("x{}{MARK}", it.join(MARK))).collect()
}

#[track_caller]
fn assert_is_text(place: &str, said: &str) {
    for line in said.split('\n') {
        let steers = |it: char| it.is_control() || matches!(it, '\u{2028}' | '\u{202e}');
        assert!(!line.contains(steers), "{place}: {line:?}");
        assert!(!line.starts_with(MARK), "{place}: {line:?}");
    }
}

/// Commits under each name, and sends it where the port refuses it.
fn use_names(cluster: &Cluster, names: &BTreeSet<String>) {
    let script = "import json, sys, wire; to = wire.Connection(sys.argv[1])\n\
        wire.succeeding(lambda: to.ask('FindCoordinator', 3, Key='any'))\n\
        each = [{'PartitionIndex': 0, 'CommittedOffset': 1}]\n\
        topics = [{'Name': 'orders', 'Partitions': each}]\n\
        for name in json.load(sys.stdin):\n  \
          wire.succeeding(lambda: to.ask('OffsetCommit', 8, GroupId=name, Topics=topics))\n  \
          new = {'NumPartitions': 1, 'ReplicationFactor': 1}\n  \
          to.ask('CreateTopics', 5, Topics=[{'Name': name, **new}])\n  \
          configs = [{'Name': name, 'Value': name}]\n  \
          to.ask('CreateTopics', 5, Topics=[{'Name': 'other', 'Configs': configs, **new}])\n  \
          other = wire.Connection(sys.argv[1])\n  \
          other.ask('SaslHandshake', 1, Mechanism=name)\n  \
          other.close()";
    let mut python = Command::new("python3");
    python.current_dir(super::here(""));
    python.args(["-B", "-c", script, &cluster.brokers()]);
    python.env("KAFKA_JARS", super::tools("kafka"));
    let output = feed(python, json!(names).to_string());
    assert!(output.status.success(), "{}", text(&output.stderr));
}

/// What a command prints to a terminal.
fn on_terminal(mut command: Command) -> String {
    let (mut screen, mut terminal) = (0, 0);
    let (no_name, no_settings, no_size) =
        (std::ptr::null_mut(), std::ptr::null(), std::ptr::null());
    // SAFETY: it writes two new descriptors, which the files then own.
    let (mut screen, terminal) = unsafe {
        let (one, other) = (&raw mut screen, &raw mut terminal);
        assert_eq!(libc::openpty(one, other, no_name, no_settings, no_size), 0);
        (File::from_raw_fd(screen), File::from_raw_fd(terminal))
    };
    // Otherwise the children of other tests would keep the terminal open.
    let own = terminal.try_clone().unwrap();
    drop(terminal);
    let mut child = command.stdout(own).spawn().unwrap();
    drop(command);
    let mut shown = Vec::new();
    // A closed terminal ends the read with an error.
    let _ = screen.read_to_end(&mut shown);
    assert!(child.wait().unwrap().success());
    text(&shown).replace("\r\n", "\n")
}

#[test]
fn text_that_clients_choose_stays_text() {
    let (cluster, names) = (set_of(1).started(), drawn());
    succeeds(cluster.command("stream create orders --shards 2"));
    produce(&cluster.brokers(), "orders -p 0", "a\nb\n");
    produce(&cluster.brokers(), "orders -p 1", "c\nd\ne\n");
    use_names(&cluster, &names);
    let groups = || cluster.status(1)["kafka"]["groups"].as_array().cloned();
    wait_until("all groups show", || {
        groups().is_some_and(|it| it.len() == names.len())
    });
    // One record of partition 0 is left, and all three of the partition without a commit.
    assert!(groups().unwrap().iter().all(|it| it["lag"] == 4));

    let commands = "status,status --detail,status --json,cursor list,stream list,star show";
    for words in commands.split(',') {
        let output = finish(cluster.command(words));
        assert_is_text(words, &(text(&output.stdout) + &text(&output.stderr)));
    }
    let table = text(&finish(cluster.command("status")).stdout);
    let rows = table.lines().filter(|it| it.starts_with("orders  "));
    assert_eq!(rows.filter(|it| it.contains(MARK)).count(), 5);
    assert!(table.contains(&format!("and {} more", names.len() - 5)));
    let exact: Value = serde_json::from_str(&succeeds(cluster.command("status --json"))).unwrap();
    let listed = exact["kafka"]["groups"].as_array().unwrap().iter();
    assert!(listed.map(|it| it["name"].as_str().unwrap()).eq(&names));
    assert_is_text("the log", &cluster.log(1));
    assert_is_text("/healthz", &get(&cluster, 1, "/healthz").1);

    let page = get(&cluster, 1, "/metrics").1;
    assert_is_text("/metrics", &page);
    for line in page.lines().filter(|it| it.contains(MARK)) {
        let bare = line.replace("\\\\", "").replace("\\\"", "");
        assert_eq!(bare.matches('"').count(), 4, "two labels: {line}");
    }

    let record = |it| {
        format!(
            "{}\n",
            json!({"key": it, "labels": [[it, it]], "value": it})
        )
    };
    let input = String::from_iter(names.iter().map(record));
    assert_appended(&feed(cluster.command("append --format json"), input));
    assert_is_text("JSON", &on_terminal(cluster.command("read --format json")));
    // A value keeps its own lines and tabs.
    let values = on_terminal(cluster.command("read")).replace(['\n', '\t'], " ");
    assert_is_text("values", &values);
    let piped = succeeds(cluster.command("read"));
    assert!(names.iter().all(|it| piped.contains(it)));
}
