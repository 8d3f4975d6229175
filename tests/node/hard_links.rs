//! A hard-link copy of a node's files (`cp -al`) stays unchanged, whatever the node does later.
//!
//! The log is small and drops its oldest segments, so within seconds every kind of file has been
//! written, freed and used again.

use crate::support::copies::{assert_unchanged, files, link_all};
use crate::support::{self, Node, Place, assert_appended, finish, millrace, text, wait_until};
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const LOG: &str = "segment_bytes = 2097152\nretention = \"fifo\"\nretention_bytes = 8388608\n";
/// Lines of one append: half a megabyte.
const LINES: usize = 5;
const LINE_BYTES: usize = 100_000;

fn append(address: &str) {
    let input = ("x".repeat(LINE_BYTES) + "\n").repeat(LINES);
    assert_appended(&support::append(address, 0, input, &[]));
}

/// A number of blocks that the node says about its log.
fn blocks(node: &Node, key: &str) -> u64 {
    let status = node.status();
    let number = status["shards"][0][key].as_u64();
    number.unwrap_or_else(|| panic!("no {key} in {status}"))
}

/// Appends until every segment of now has been dropped, and the files used again.
fn replace_everything(node: &Node) {
    let end = blocks(node, "log_end");
    wait_until("the log drops the blocks", || {
        append(&node.address);
        blocks(node, "log_start") > end
    });
}

#[test]
fn a_copy_by_hard_links_never_changes() {
    let place = Place::new();
    let config = place.init("");
    let settings = fs::read_to_string(&config).expect("just written");
    let settings = settings.replace("segment_bytes = 4194304\n", LOG);
    fs::write(&config, settings).expect("ours");
    let node = Node::start(&config, &place.address());
    append(&node.address);

    // Of a running node, while it writes.
    let running = place.directory.path().join("running");
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                append(&node.address);
            }
        });
        link_all(&place.data(), &running);
        is_over.store(true, Ordering::Relaxed);
    });
    // Writes that were under way when a link was made still reach it.
    std::thread::sleep(Duration::from_millis(300));
    let of_running = files(&running);
    let count = of_running.len();
    assert!(count > 4, "segments, checkpoint, spares: {count} files");
    replace_everything(&node);
    assert_unchanged(&running, &of_running);

    // Of a stopped node.
    let end = blocks(&node, "log_end");
    assert!(node.stop().success());
    let stopped = place.directory.path().join("stopped");
    link_all(&place.data(), &stopped);
    let of_stopped = files(&stopped);
    let node = Node::start(&config, &place.address());
    replace_everything(&node);
    assert!(node.stop().success());
    assert_unchanged(&running, &of_running);
    assert_unchanged(&stopped, &of_stopped);

    // The copy is a whole log.
    fs::rename(place.data(), place.directory.path().join("later")).expect("ours");
    fs::rename(&stopped, place.data()).expect("ours");
    let node = Node::start(&config, &place.address());
    let mut read = millrace();
    read.args(["read", "--node", &node.address, "--shard", "0"]);
    let output = finish(read);
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert!(text(&output.stdout).lines().count() > LINES);
    assert!(blocks(&node, "log_end") >= end, "the copy ends at {end}");
}
