//! A damaged log on a real node stays closed and reports the position and the fix. The node's other
//! logs keep working.

use crate::support::{self, Node, Place, finish, millrace, text, wait_until};
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Output;

/// Position of the first block in a segment file.
const FIRST_BLOCK: u64 = 4096;

fn config(place: &Place) -> PathBuf {
    place.init("[cluster]\nshards = 2")
}

fn append(node: &Node, shard: &str, line: &str) -> Output {
    let shard = shard.parse().expect("a number");
    support::append(
        &node.address,
        shard,
        format!("{line}\n"),
        &["--timeout-ms", "2000"],
    )
}

fn read(node: &Node, shard: &str) -> String {
    let mut command = millrace();
    command.args(["read", "--node", &node.address, "--shard", shard]);
    let output = finish(command);
    assert!(output.status.success(), "{}", text(&output.stderr));
    text(&output.stdout)
}

#[test]
fn a_damaged_log_stays_closed_and_the_others_go_on() {
    let place = Place::new();
    let config = config(&place);
    let node = Node::start(&config, &place.address());
    for shard in ["0", "1"] {
        for line in ["first", "second"] {
            let output = append(&node, shard, line);
            assert!(output.status.success(), "{}", text(&output.stderr));
        }
    }
    assert!(node.stop().success());

    let name = format!("{:020}.seg", 0);
    let path = place.data().join("7-0").join(&name);
    let file = fs::File::options().read(true).write(true).open(&path);
    let file = file.expect("the segment is there");
    let mut byte = [0];
    file.read_exact_at(&mut byte, FIRST_BLOCK + 200)
        .expect("long enough");
    file.write_all_at(&[!byte[0]], FIRST_BLOCK + 200)
        .expect("writable");
    let damaged = fs::read(&path).expect("readable");

    let node = Node::start(&config, &place.address());
    assert_eq!(read(&node, "1"), "first\nsecond\n");
    let output = append(&node, "1", "third");
    assert!(output.status.success(), "{}", text(&output.stderr));
    let status = node.status();
    let said = status["shards"][0]["failed"]
        .as_str()
        .expect("a text")
        .to_owned();
    for word in [&name[..], &format!("at {FIRST_BLOCK}"), "block 0", "fix: "] {
        assert!(said.contains(word), "no `{word}` in: {said}");
    }
    assert_eq!(status["shards"][0]["role"], "failed");
    assert_eq!(status["shards"][1]["failed"], "");
    let output = append(&node, "0", "third");
    assert_eq!(output.status.code(), Some(1), "{}", text(&output.stdout));
    assert_eq!(read(&node, "1"), "first\nsecond\nthird\n");
    assert!(node.stop().success());
    assert!(
        fs::read(&path).expect("readable") == damaged,
        "nothing was changed"
    );
}

/// No read meets this damage, and the start checks only the end of the log.
#[test]
fn the_scrub_finds_damage_on_a_single_node_and_appends_go_on() {
    let place = Place::new();
    let config = config(&place);
    let node = Node::start(&config, &place.address());
    let run = |words: &str| {
        let mut command = place.operator();
        command.args(words.split(' '));
        command.args(["--node", &place.address()]);
        let output = finish(command);
        (output.status.code(), text(&output.stdout))
    };
    fill(&node, &place, 2);
    let (code, said) = run("scrub --now");
    assert!(code == Some(0) && said.contains("0 damaged"), "{said}");

    let oldest = segments(&place).swap_remove(0);
    let sound = fs::read(&oldest).expect("readable");
    let at = FIRST_BLOCK + 500_000;
    let write = |byte: u8| {
        let file = fs::File::options().write(true).open(&oldest).unwrap();
        file.write_all_at(&[byte], at).unwrap();
        file.sync_all().unwrap();
    };
    write(!sound[at as usize]);
    let (code, said) = run("scrub --now");
    assert!(code == Some(1) && said.contains("DAMAGED"), "{said}");
    let (code, said) = run("status");
    assert!(
        code == Some(1) && said.contains("salvage --log 7-0"),
        "{said}"
    );
    assert!(append(&node, "0", "later").status.success());

    write(sound[at as usize]);
    assert_eq!(run("scrub --now").0, Some(0));
    assert!(read(&node, "0").ends_with("later\n"));
}

/// Starts a node again, with more arguments.
fn start(place: &Place, config: &Path, more: &[&str]) -> Node {
    let mut command = millrace();
    command.arg("serve").arg("--config").arg(config).args(more);
    Node::spawn(command, &place.address())
}

/// The log's segment files, ascending.
fn segments(place: &Place) -> Vec<PathBuf> {
    let entries = fs::read_dir(place.data().join("7-0")).expect("the log is there");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    let mut named: Vec<_> = paths
        .filter(|path| {
            let name = path
                .file_name()
                .expect("a name")
                .to_string_lossy()
                .into_owned();
            name.ends_with(".seg") && name != "next.seg"
        })
        .collect();
    named.sort();
    named
}

/// Fills so many segments of shard 0.
fn fill(node: &Node, place: &Place, files: usize) {
    let line = "x".repeat(900_000);
    while segments(place).len() < files {
        let output = append(node, "0", &line);
        assert!(output.status.success(), "{}", text(&output.stderr));
    }
}

/// The error names the missing segment, not the intact one before it. The node detects this at
/// start-up. If the file vanishes later, the read that needs it reports and counts the error.
#[test]
fn a_segment_that_is_gone_is_named() {
    let place = Place::new();
    let config = config(&place);
    let node = Node::start(&config, &place.address());
    fill(&node, &place, 5);
    assert!(node.stop().success());
    let gone = segments(&place).swap_remove(2);
    fs::remove_file(&gone).expect("it was there");
    let name = gone
        .file_name()
        .expect("a name")
        .to_string_lossy()
        .into_owned();
    let node = Node::start(&config, &place.address());
    let failure = || {
        node.status()["shards"][0]["failed"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    };
    wait_until("the log is closed", || !failure().is_empty());
    let said = failure();
    assert!(said.starts_with(&name), "{said}");
    assert!(said.contains("missing") && said.contains("fix: "), "{said}");
    assert!(node.stop().success());
}

/// Damage that a read meets is counted, and shown wherever somebody looks.
#[test]
fn damage_that_a_read_meets_is_counted() {
    let place = Place::new();
    let config = config(&place);
    let node = Node::start(&config, &place.address());
    fill(&node, &place, 4);
    assert!(node.stop().success());
    let node = Node::start(&config, &place.address());
    let path = &segments(&place)[1];
    let file = fs::File::options()
        .write(true)
        .open(path)
        .expect("it is there");
    file.write_all_at(&[0x5A; 64], FIRST_BLOCK + 1000)
        .expect("writable");
    file.sync_all().expect("it can be synced");
    let mut command = millrace();
    command.args(["read", "--node", &node.address, "--shard", "0"]);
    command.args(["--timeout-ms", "2000"]);
    assert!(!finish(command).status.success());
    let status = node.status();
    assert_eq!(status["counters"]["crc_failures"], 1);
    assert_eq!(status["shards"][0]["role"], "failed");
    assert!(node.stop().success());
}

/// A node that is alone and lost its checkpoint says what fixes that, and the fix works.
#[test]
fn a_lost_checkpoint_of_a_single_node_is_told_and_mended() {
    let place = Place::new();
    let config = config(&place);
    let node = Node::start(&config, &place.address());
    for line in ["first", "second"] {
        let output = append(&node, "0", line);
        assert!(output.status.success(), "{}", text(&output.stderr));
    }
    assert!(node.stop().success());
    fs::remove_file(place.data().join("7-0").join("checkpoint")).expect("it was there");
    let node = start(&place, &config, &[]);
    wait_until("the status names the fix", || {
        node.status()["shards"][0]["waits_for"]
            .to_string()
            .contains("millrace recover")
    });
    assert!(node.stop().success());
    let node = start(&place, &config, &["--new-member=0"]);
    wait_until("both records are committed", || {
        node.status()["shards"][0]["committed_offset"] == 2
    });
    assert_eq!(read(&node, "0"), "first\nsecond\n");
    let output = append(&node, "0", "third");
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert!(node.stop().success());
    let node = start(&place, &config, &[]);
    assert_eq!(read(&node, "0"), "first\nsecond\nthird\n");
    assert!(node.stop().success());
}

/// A file that has the name of a segment and never was one is not deleted.
#[test]
fn a_file_that_was_never_a_segment_is_kept() {
    let place = Place::new();
    let config = config(&place);
    let node = Node::start(&config, &place.address());
    let output = append(&node, "0", "first");
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert!(node.stop().success());
    let log = place.data().join("7-0");
    let precious = b"somebody's only copy".repeat(1000);
    fs::write(log.join(format!("{:020}.seg", 900)), &precious).expect("writable");
    let spare = place.data().join("spare").join("7.txt");
    fs::write(&spare, &precious).expect("writable");
    let node = Node::start(&config, &place.address());
    assert_eq!(read(&node, "0"), "first\n");
    let output = append(&node, "0", "second");
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert!(node.stop().success());
    let kept = fs::read_dir(&log).expect("readable");
    let mut kept = kept.filter_map(|entry| fs::read(entry.expect("an entry").path()).ok());
    assert!(kept.any(|bytes| bytes == precious), "it is gone");
    assert!(fs::read(&spare).is_ok_and(|bytes| bytes == precious));
}
