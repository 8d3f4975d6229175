//! Operator tools for logs that cannot be repaired automatically: `millrace salvage` for damage on
//! a node without peers, `millrace diverge` for two nodes whose committed logs differ.

use crate::support::http::get;
use crate::support::{
    self, Cluster, Node, Place, assert_appended, copies, millrace, prints, text, wait_until,
};
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

/// Position of the first block in a segment file.
const FIRST_BLOCK: u64 = 4096;

fn append(address: &str, line: &str) {
    assert_appended(&support::append(address, 0, format!("{line}\n"), &[]));
}

fn read_local(address: &str) -> String {
    let mut command = millrace();
    command.args(["read", "--node", address, "--shard", "0"]);
    let output = finish_ok(command.args(["--level", "local"]));
    text(&output.stdout)
}

fn finish_ok(command: &mut std::process::Command) -> Output {
    let output = command.output().expect("the command runs");
    assert!(output.status.success(), "{}", text(&output.stderr));
    output
}

/// Every file below a directory with its bytes, spares aside.
fn files(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() && !path.ends_with("spare") {
            found.extend(files(&path));
        } else if path.is_file() && !path.ends_with("lock") {
            let bytes = fs::read(&path).expect("readable");
            found.push((path, bytes));
        }
    }
    found.sort();
    found
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("it can be made");
    for entry in fs::read_dir(from).expect("a directory") {
        let path = entry.expect("an entry").path();
        let target = to.join(path.file_name().expect("a name"));
        if path.is_dir() {
            copy(&path, &target);
        } else {
            fs::copy(&path, &target).expect("it can be copied");
        }
    }
}

/// The log ends where the damage begins, starts again, and what it gave up is kept.
#[test]
fn a_damaged_log_without_peers_is_salvaged() {
    let place = Place::new();
    let config = place.init("");
    let config_text = config.display().to_string();
    let node = Node::start(&config, &place.address());
    let lines = ["first", "second", "third", "fourth"];
    for line in lines {
        append(&node.address, line);
    }
    assert!(node.stop().success());
    let none = prints(&["salvage", "--config", &config_text, "--log", "7-0"], 0);
    assert!(none.contains("no damage"), "{none}");

    let segment = place.data().join("7-0").join(format!("{:020}.seg", 0));
    let file = fs::File::options().write(true).open(&segment);
    let file = file.expect("the segment is there");
    // The block of the epoch's start and one for each record, of a page each: the third record's.
    let at = FIRST_BLOCK + 3 * 4096 + 200;
    file.write_all_at(&[0x5A; 8], at).expect("writable");
    let before = files(&place.data().join("7-0"));

    let node = Node::start(&config, &place.address());
    wait_until("the log is closed", || {
        let status = node.status();
        let failed = status["shards"][0]["failed"].as_str().expect("a text");
        assert!(
            failed.is_empty() || failed.contains("millrace salvage"),
            "{failed}"
        );
        !failed.is_empty()
    });
    let busy = prints(&["salvage", "--config", &config_text, "--log", "7-0"], 2);
    assert!(busy.contains("one process at a time"), "{busy}");
    assert!(node.stop().success());

    let wrong = prints(&["salvage", "--config", &config_text, "--log", "7-9"], 2);
    assert!(wrong.contains("no log of this cluster"), "{wrong}");
    let told = prints(&["salvage", "--config", &config_text, "--log", "7-0"], 1);
    for word in [
        "damage at block 3",
        "1 sound blocks with 1 records",
        "--yes",
    ] {
        assert!(told.contains(word), "no `{word}` in: {told}");
    }
    let changed = files(&place.data().join("7-0"));
    assert!(before == changed, "nothing is changed without --yes");

    let linked = place.directory.path().join("linked");
    copies::link_all(&place.data(), &linked);
    let of_linked = copies::files(&linked);
    let done = prints(
        &["salvage", "--config", &config_text, "--log", "7-0", "--yes"],
        0,
    );
    assert!(done.contains("ends at block 3"), "{done}");
    let aside = place.data().join("salvaged").join("7-0-1");
    let kept = fs::read(aside.join(format!("{:020}.seg", 0))).expect("kept");
    let damaged = before.iter().find(|(path, _)| *path == segment);
    assert!(
        damaged.is_some_and(|(_, bytes)| *bytes == kept),
        "kept as it was"
    );
    copies::assert_unchanged(&linked, &of_linked);

    let node = Node::start(&config, &place.address());
    append(&node.address, "fifth");
    assert_eq!(read_local(&node.address), "first\nsecond\nfifth\n");
    assert!(node.stop().success());
    let node = Node::start(&config, &place.address());
    assert_eq!(read_local(&node.address), "first\nsecond\nfifth\n");
    assert!(node.stop().success());
}

/// A node rebuilds a segment header and erases a torn tail, so salvage must leave both alone.
#[test]
fn salvage_keeps_a_log_that_recovery_accepts() {
    let place = Place::new();
    let config = place.init("");
    let node = Node::start(&config, &place.address());
    append(&node.address, "first");
    assert!(node.stop().success());
    let segment = place.data().join("7-0").join(format!("{:020}.seg", 0));
    let file = fs::File::options().write(true).open(segment).unwrap();
    for at in [20, FIRST_BLOCK + 2 * 4096] {
        file.write_all_at(&[0x5A; 8], at).expect("writable");
    }
    let (before, path) = (files(&place.data()), config.display().to_string());
    let said = prints(&["salvage", "--config", &path, "--log", "7-0", "--yes"], 0);
    assert!(said.contains("no damage"), "{said}");
    assert!(before == files(&place.data()), "nothing is changed");
    let node = Node::start(&config, &place.address());
    assert_eq!(read_local(&node.address), "first\n");
    assert!(node.stop().success());
}

/// After an interrupted salvage the log must not open as healthy. A second salvage finishes the
/// job.
#[test]
fn a_salvage_that_was_interrupted_is_run_again() {
    let place = Place::new();
    let config = place.init("");
    let config_text = config.display().to_string();
    let node = Node::start(&config, &place.address());
    let log = place.data().join("7-0");
    let segment = |path: &PathBuf| path.extension().is_some_and(|end| end == "seg");
    let segments = |log: &Path| {
        let all = fs::read_dir(log).expect("the log is there");
        let mut all: Vec<PathBuf> = all.map(|entry| entry.expect("an entry").path()).collect();
        all.retain(segment);
        all.sort();
        all
    };
    let line = "x".repeat(900_000);
    while segments(&log).len() < 7 {
        append(&node.address, &line);
    }
    assert!(node.stop().success());
    let file = fs::File::options().write(true).open(&segments(&log)[1]);
    let file = file.expect("the segment is there");
    file.write_all_at(&[0x5A; 8], FIRST_BLOCK + 1_000_000)
        .expect("writable");
    let damaged = place.directory.path().join("damaged");
    copy(&place.data(), &damaged);
    let salvage = ["salvage", "--config", &config_text, "--log", "7-0", "--yes"];
    for turn in 0..8 {
        fs::remove_dir_all(place.data()).expect("it was there");
        copy(&damaged, &place.data());
        match turn {
            // As it is after the first file was moved.
            0 => {
                let named = segments(&log)
                    .into_iter()
                    .rfind(|path| !path.ends_with("next.seg"));
                let named = named.expect("several");
                let aside = place.data().join("salvaged").join("7-0-1");
                fs::create_dir_all(&aside).expect("it can be made");
                let name = named.file_name().expect("a name");
                fs::rename(&named, aside.join(name)).expect("it can be moved");
            }
            _ => {
                let mut command = millrace();
                let child = command.args(salvage).stdout(Stdio::null());
                let mut child = child.stderr(Stdio::null()).spawn().expect("it runs");
                std::thread::sleep(Duration::from_millis(3 * turn));
                child.kill().expect("it can be killed");
                child.wait().expect("it ends");
            }
        }
        prints(&salvage, 0);
        let node = Node::start(&config, &place.address());
        append(&node.address, "and on");
        assert!(node.stop().success());
    }
}

/// Copies a stopped node's data aside.
fn keep(pair: &Cluster, node: usize, name: &str) {
    copy(&pair.data(node), &pair.file(name));
}

fn put_back(pair: &Cluster, node: usize, name: &str) {
    pair.erase(node);
    copy(&pair.file(name), &pair.data(node));
}

/// Both nodes were restored from a backup at different times, so each has committed records that
/// the other lacks. The link reports the divergence and nothing is discarded automatically. The
/// tool shows where the logs diverge, and the operator resolves it.
#[test]
fn logs_that_differ_are_shown_and_settled() {
    let mut pair = Cluster::new(2).shards(1).pool(0);
    pair.start_all();
    for line in ["first", "second", "third"] {
        append(&pair.address(1), line);
    }
    pair.stop_all();
    keep(&pair, 1, "backup-1");
    keep(&pair, 2, "backup-2");
    pair.start_all();
    append(&pair.address(1), "mine");
    append(&pair.address(1), "mine too");
    pair.stop_all();
    keep(&pair, 1, "late-1");
    put_back(&pair, 1, "backup-1");
    put_back(&pair, 2, "backup-2");
    pair.start_all();
    append(&pair.address(1), "theirs");
    append(&pair.address(1), "theirs too");
    pair.stop_all();
    put_back(&pair, 1, "late-1");

    pair.start_all();
    wait_until("the link reports the divergence", || {
        !pair.status(1)["links"][0]["diverged_at"].is_null()
    });
    assert_eq!(
        read_local(&pair.address(1)),
        "first\nsecond\nthird\nmine\nmine too\n"
    );
    assert_eq!(
        read_local(&pair.address(2)),
        "first\nsecond\nthird\ntheirs\ntheirs too\n"
    );
    let [one, two] = &[1, 2].map(|node| pair.address(node));
    let shown = prints(&["diverge", "show", "--node", one, "--node", two], 1);
    assert!(shown.contains("they differ from offset 3 on"), "{shown}");
    let partly = prints(&["diverge", "show", "--node", one], 1);
    assert!(partly.contains("not asked"), "{partly}");
    pair.stop(2);

    let config = pair.config(2).display().to_string();
    let resolve = |more: &[&str], code| {
        let base = ["diverge", "resolve", "--config", &config, "--log", "7-0"];
        prints(&[&base[..], more].concat(), code)
    };
    let own = resolve(&["--from", "3", "--keep", "2"], 2);
    assert!(own.contains("blocks are to stay"), "{own}");
    let far = resolve(&["--from", "99", "--keep", "1"], 2);
    assert!(far.contains("offsets end at 5"), "{far}");
    let would = resolve(&["--from", "3", "--keep", "1"], 1);
    assert!(would.contains("nothing was changed"), "{would}");
    let done = resolve(&["--from", "3", "--keep", "1", "--yes"], 0);
    assert!(done.contains("gave up"), "{done}");

    pair.start_node(2);
    append(&pair.address(1), "after");
    let all = "first\nsecond\nthird\nmine\nmine too\nafter\n";
    wait_until("node 2 has the records of node 1", || {
        read_local(&pair.address(2)) == all
    });
    assert_eq!(read_local(&pair.address(1)), all);
    let shown = prints(&["diverge", "show", "--node", one, "--node", two], 0);
    assert!(shown.contains("no log"), "{shown}");
    let aside = pair.data(2).join("salvaged").join("7-0-1");
    let kept = files(&aside);
    let theirs =
        |(_, bytes): &(PathBuf, Vec<u8>)| bytes.windows(10).any(|window| window == b"theirs too");
    assert!(kept.iter().any(theirs), "what was given up is kept");
    pair.stop_all();
}

/// Three nodes with elections. Two lose their disks, and an operator declares them new while the
/// third is down. The third still has the committed records and must not truncate them. The leader
/// reports the divergence, also in its health check.
#[test]
fn a_member_that_holds_more_than_the_set_is_told_to_differ() {
    let mut set = Cluster::new(3).shards(1).started();
    for line in ["first", "second", "third"] {
        append(&set.address(1), line);
    }
    set.stop_all();
    for lost in [2, 3] {
        // The disk is the same one, so the others accept it; its log is lost.
        fs::remove_dir_all(set.data(lost).join("7-0")).expect("it was there");
        set.start_node_with(lost, "serve --new-member=0");
    }
    append(&set.address(2), "after");
    set.start_node(1);
    let differs = |node| {
        let links = set.status(node)["links"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        links.iter().any(|link| !link["diverged_at"].is_null())
    };
    wait_until("a link reports the divergence", || set.ids().any(differs));
    let is_unwell = |node| get(&set, node, "/healthz").1.contains("holds other blocks");
    wait_until("a health check reports it", || set.ids().any(is_unwell));
    assert_eq!(read_local(&set.address(1)), "first\nsecond\nthird\n");
    set.stop_all();
}
