//! Cursors on real nodes: readers, commands, rights, meshes and stars.
//!
//! `cursors/storage.rs` follows the table through segments, restarts and trims.
//! `cursors/requests.rs` has requests that are repeated, late or refused.

mod commands;
mod requests;
mod storage;

use crate::support::star::{plain_star, record};
use crate::support::{Cluster, fails, finish, millrace, succeeds, text, wait_until};
use millrace::blocking::{Cursors, Reader};
use millrace::{CursorSetting, CursorsConfig, ErrorKind, ReaderConfig};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// One node with one shard, and segments of 1 MiB.
fn single(settings: &str) -> Cluster {
    Cluster::of_star(1, 1, 1).with(settings).founded()
}

fn cursors(cluster: &Cluster) -> Cursors {
    let config = CursorsConfig::new().credentials(cluster.credentials());
    Cursors::connect(cluster.addresses(), &config).unwrap()
}

fn reader(cluster: &Cluster, name: &str) -> Reader {
    Reader::connect(cluster.addresses(), &ReaderConfig::new(0).cursor(name)).unwrap()
}

fn offset_of(cluster: &Cluster, name: &str) -> u64 {
    cursors(cluster).get(0, name).unwrap().offset.0
}

/// Reads to the end and commits. Returns the offsets.
fn consume(cluster: &Cluster, name: &str) -> Vec<u64> {
    let mut reader = reader(cluster, name);
    let records = std::iter::from_fn(|| reader.next_record().unwrap());
    let offsets = records.map(|it| it.offset.0).collect();
    reader.commit().unwrap();
    offsets
}

#[test]
fn commit_covers_only_returned_records() {
    let node = single("");
    node.append(0..500);
    let mut first = reader(&node, "a");
    first.commit().unwrap();
    assert_eq!(offset_of(&node, "a"), 0);
    let last = (0..3)
        .map(|_| first.next_record().unwrap().unwrap())
        .last()
        .unwrap();
    let ahead = first.commit_at(millrace::types::Offset(4), last.epoch);
    assert_eq!(ahead.unwrap_err().kind(), ErrorKind::InvalidInput);
    first.commit().unwrap();
    // A commit never moves backwards.
    first.commit_at(last.offset, last.epoch).unwrap();
    assert_eq!(cursors(&node).get(0, "a").unwrap().lag, 497);
    assert_eq!(consume(&node, "a"), (3..500).collect::<Vec<_>>());
}

#[test]
fn the_newest_reader_holds_the_cursor_until_it_is_set() {
    let node = single("");
    node.append(0..2);
    let (mut old, new) = (reader(&node, "a"), reader(&node, "a"));
    old.next_record().unwrap();
    assert_eq!(old.commit().unwrap_err().kind(), ErrorKind::CursorTaken);
    new.commit().unwrap();
    cursors(&node).set(0, "a", CursorSetting::end()).unwrap();
    assert_eq!(new.commit().unwrap_err().kind(), ErrorKind::CursorTaken);
    assert_eq!(offset_of(&node, "a"), 2);
}

#[test]
fn cancelled_read_loses_no_record() {
    let node = single("");
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().unwrap();
    let (producer, config) = (node.producer(), ReaderConfig::new(0).cursor("a").follow());
    runtime.block_on(async {
        let mut reader = millrace::Reader::connect(node.addresses(), &config)
            .await
            .unwrap();
        let (mut next, mut cancelled) = (0, 0);
        for sent in 0..300 {
            drop(producer.send(record(0, sent)).unwrap());
            while next + sent % 3 <= sent {
                match futures_lite::future::poll_once(reader.next_record()).await {
                    Some(message) => {
                        assert_eq!(message.unwrap().unwrap().offset.0, next);
                        next += 1;
                    }
                    None => cancelled += 1,
                }
                assert_eq!(reader.position().unwrap().0.0, next);
                assert!(cancelled < 100_000, "record {next} does not come");
                tokio::time::sleep(Duration::from_micros(100)).await;
            }
        }
        reader.commit().await.unwrap();
        assert!(cancelled > 0);
        assert_eq!(offset_of(&node, "a"), next);
    });
}

#[test]
fn commits_never_stall_a_handover() {
    let set = Cluster::of_star(1, 3, 1).founded();
    let ends = AtomicBool::new(false);
    let commit_often = |name: &str| {
        let (producer, config) = (set.producer(), ReaderConfig::new(0).cursor(name).follow());
        let mut reader = Reader::connect(set.addresses(), &config).unwrap();
        for _ in 0..100_000 {
            if ends.load(Ordering::Relaxed) {
                break;
            }
            drop(producer.send("a".into()).unwrap());
            reader.next_batch().unwrap();
            reader.commit().unwrap();
        }
    };
    std::thread::scope(|scope| {
        for name in ["a", "b", "c", "d"] {
            scope.spawn(move || commit_often(name));
        }
        let moved = [0; 3].map(|_| {
            let (before, to) = (
                set.shard()["committed_offset"].as_u64(),
                set.leader(0) % 3 + 1,
            );
            let grown = || set.shard()["committed_offset"].as_u64() > before.map(|it| it + 50);
            wait_until("the readers commit", grown);
            finish(set.command(&format!("promote 0 {to}")))
        });
        ends.store(true, Ordering::Relaxed);
        assert!(moved.iter().all(|it| it.status.success()), "{moved:?}");
    });
}

#[test]
fn the_commands_read_list_set_and_delete() {
    let node = Cluster::by_hand(1).for_star(1, 2).started();
    let run = |words: &str| succeeds(node.command(words));
    crate::support::feed(node.command("append"), "a\nb\nc\n");
    assert_eq!(run("read --cursor billing --count 2"), "a\nb\n");
    let list = run("cursor list");
    let row: Vec<&str> = list.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!(row[..4], ["billing", "0", "2", "1"], "{list}");
    assert!(run("status").contains("billing"));
    assert_eq!(run("read --cursor billing"), "c\n");
    assert_eq!(run("read --cursor billing"), "");
    assert_eq!(run("read --cursor late --from -1"), "c\n");
    run("cursor set billing --shard 0 --from 1");
    fails(
        node.command("cursor set billing --shard 0 --from 4"),
        &["OutOfRange"],
    );
    fails(
        node.command("cursor set billing --shard 2 --from 0"),
        &["--shard"],
    );
    assert_eq!(run("read --cursor billing"), "b\nc\n");
    run("cursor delete billing");
    fails(node.command("cursor delete billing"), &["no cursor"]);
    assert!(!run("cursor list").contains("billing"));
}

#[test]
fn records_that_could_not_be_printed_are_not_committed() {
    let node = single("");
    node.append(0..3);
    let mut command = node.command("read --cursor a");
    let full = std::fs::File::create("/dev/full").unwrap();
    assert_eq!(
        command.stdout(full).output().unwrap().status.code(),
        Some(1)
    );
    assert_eq!(offset_of(&node, "a"), 0);
}

#[test]
fn changes_need_the_right_cursors_and_marks_need_control() {
    let mut node = Cluster::new(1).shards(2);
    let file = node.config(1).with_file_name("access.toml");
    for (name, rights) in [
        ("viewer", "--read"),
        ("billing", "--read=0 --cursors=billing"),
        ("admin", "--read --cursors --control"),
    ] {
        let mut command = millrace();
        command
            .args(["token", "new", name])
            .args(rights.split(' '))
            .arg("--file")
            .arg(&file);
        std::fs::write(node.file(name), succeeds(command)).unwrap();
    }
    node = node.founded();
    let by = |node: &Cluster, name: &str, words: &str| {
        node.command(&format!(
            "{words} --token-file {}",
            node.file(name).display()
        ))
    };
    succeeds(by(&node, "billing", "read --cursor billing --shard 0"));
    assert!(succeeds(by(&node, "viewer", "cursor list")).contains("billing"));
    for (name, words, right) in [
        ("viewer", "read --cursor billing --shard 0", "`cursors`"),
        ("viewer", "cursor delete billing --shard 0", "`cursors`"),
        (
            "billing",
            "cursor set other --shard 0 --from 0",
            "`cursors`",
        ),
        ("billing", "cursor set billing --shard 1 --from 0", "`read`"),
        (
            "billing",
            "cursor set billing --shard 0 --from 0 --trim-after 0s",
            "control",
        ),
    ] {
        fails(by(&node, name, words), &[right]);
    }
    let set = |name, flags| {
        by(
            &node,
            name,
            &format!("cursor set billing --shard 0 {flags}"),
        )
    };
    succeeds(set("admin", "--from 0 --trim-after 1h"));
    assert!(succeeds(set("billing", "--from end")).contains("1 h"));
    fails(set("billing", "--from 0 --no-trim"), &["control"]);
    fails(
        by(&node, "billing", "cursor delete billing --shard 0"),
        &["control"],
    );
    node.stop(1);
    node.set("node.admin_control = false");
    node.start_node(1);
    fails(
        by(&node, "admin", "cursor delete billing --shard 0"),
        &["admin_control"],
    );
}

#[test]
fn a_cursor_of_a_mesh_lives_at_the_origin_of_its_log() {
    let mesh = Cluster::by_hand(2)
        .shards(1)
        .with("cluster.kind = 'mesh'")
        .started();
    mesh.wait_until_led();
    let flags = ["--if-offset", "0"];
    crate::support::assert_appended(&crate::support::append(&mesh.address(2), 0, "a\nb", &flags));
    let read = || {
        let mut command = millrace();
        command.args([
            "read", "--origin", "2", "--cursor", "c", "--count", "1", "--follow",
        ]);
        command.args(["--node", &mesh.address(1)]);
        succeeds(command)
    };
    assert_eq!([read(), read()], ["a\n", "b\n"]);
    assert!(succeeds(mesh.command("cursor list")).contains("2-0"));
    fails(mesh.command("cursor delete c"), &["--origin"]);
    succeeds(mesh.command("cursor delete c --origin 2"));
}

#[test]
fn a_cursor_follows_a_switch_and_is_valid_after_a_forced_promotion() {
    let [mut one, mut two] = plain_star(1);
    one.append(0..10);
    // A reader on a secondary commits in the primary.
    two.wait_level_with(&one);
    assert_eq!(consume(&two, "a").len(), 10);
    one.append(10..20);
    let mut held = reader(&one, "a");
    held.next_record().unwrap();
    one.switch_to(&two);
    held.commit().unwrap();
    assert_eq!(consume(&two, "a"), (11..20).collect::<Vec<_>>());

    one.wait_level_with(&two);
    one.stop_all();
    two.append(20..30);
    assert_eq!(consume(&two, "a").len(), 10);
    two.kill_all();
    one.start_all();
    one.promote();
    one.append(20..25);
    assert_eq!(consume(&one, "a"), (20..25).collect::<Vec<_>>());
    assert!(!text(&finish(one.command("cursor list")).stdout).contains("missed"));
}
