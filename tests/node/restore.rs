//! Disaster recovery: a backup is taken under load, then every node loses its disk.

use crate::support::{Cluster, Node, finish, millrace, prints, succeeds, wait_until};
use millrace::client::Failure;
use millrace::client::driver::blocking::Reader;
use millrace::client::driver::{ClientError, ReaderConfig};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Stdio};
use std::time::Duration;

/// Appends numbered lines to a shard until it is killed.
fn load(address: &str, shard: usize) -> Child {
    let mut child = millrace()
        .args(["append", "--node", address, "--shard", &shard.to_string()])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("the command runs");
    let mut stdin = child.stdin.take().expect("piped");
    std::thread::spawn(move || {
        let mut number = 0;
        while writeln!(stdin, "{}", line(number)).is_ok() {
            number += 1;
            if number % 200 == 0 {
                std::thread::sleep(Duration::from_millis(10));
            }
        }
    });
    child
}

fn line(number: usize) -> String {
    format!("{number:0200}")
}

/// Each log's end offset, as reported by the backup.
fn named_ends(said: &str) -> Vec<usize> {
    let logs = said
        .lines()
        .filter(|line| line.contains("of stream default"));
    let end = |line: &str| {
        let offsets = line.split_once("offsets 0 to ").expect("from the start").1;
        offsets.split(',').next().and_then(|end| end.parse().ok())
    };
    logs.map(|line| end(line).expect("a number")).collect()
}

fn is_led(node: &Node) -> bool {
    let status = node.status();
    let shards = status["shards"].as_array().expect("shards").clone();
    shards.iter().all(|shard| shard["open"] == true)
}

/// Each line of a shard from the first one on.
fn holds(node: &Node, shard: usize, end: usize) -> bool {
    let mut command = millrace();
    let (shard, to) = (shard.to_string(), end.to_string());
    command.args([
        "read",
        "--node",
        &node.address,
        "--shard",
        &shard,
        "--to",
        &to,
    ]);
    let output = finish(command);
    let lines = BufReader::new(&output.stdout[..]).lines();
    let right = lines
        .zip(0..)
        .take_while(|(found, number)| found.as_deref().ok() == Some(&line(*number)));
    output.status.success() && right.count() == end
}

#[test]
#[ignore = "scripts/check runs it"]
fn a_backup_under_load_brings_an_erased_set_back() {
    let mut set = Cluster::by_hand(3).shards(2).started();
    wait_until("all logs are open", || {
        set.ids().all(|node| is_led(set.node(node)))
    });
    let mut loads = [0, 1].map(|shard| load(&set.address(1), shard));
    let to = set.file("backup").display().to_string();
    let backup = || prints(&["backup", "--node", &set.address(2), "--to", &to], 0);
    let mut ends = named_ends(&backup());
    wait_until("the backup has enough records", || {
        ends = named_ends(&backup());
        ends.len() == 2 && ends.iter().all(|end| *end > 20_000)
    });
    for load in &mut loads {
        load.kill().expect("the child is ours");
        load.wait().expect("the child is ours");
    }
    set.kill_all();
    set.ids().for_each(|node| set.erase(node));

    let config = set.config(1).display().to_string();
    let said = prints(&["restore", "--from", &to, "--config", &config], 0);
    assert_eq!(named_ends(&said), ends);
    assert!(said.contains("start 1 of the other 2 nodes"), "{said}");
    set.start_node(1);
    set.start_node_with(2, "serve --new-member");
    wait_until("the restored logs are open", || is_led(set.node(1)));
    set.start_node(3);
    for node in set.ids() {
        for (shard, end) in ends.iter().enumerate() {
            wait_until("the node has all records", || {
                holds(set.node(node), shard, *end)
            });
        }
    }
}

/// A reader that has read the whole log, which ends at `end`.
fn reader_at(cluster: &Cluster, end: usize) -> Reader {
    let mut reader = Reader::connect(cluster.addresses(), &ReaderConfig::new(0)).unwrap();
    let records = std::iter::from_fn(|| reader.next_record().unwrap());
    assert_eq!(records.count(), end);
    reader
}

#[track_caller]
fn assert_truncated(mut reader: Reader, at: u64) {
    let next = reader.next_record().map(|it| it.map(|it| it.offset));
    let Err(ClientError::Failed(Failure::Truncated { last_common })) = next else {
        panic!("the reader goes on with {next:?}");
    };
    assert_eq!(last_common, at);
}

#[track_caller]
fn assert_other_cluster(mut reader: Reader) {
    let error = reader.next_record().unwrap_err();
    let is_other = matches!(error.failure(), Some(Failure::OtherCluster { .. }));
    assert!(is_other, "{error}");
}

/// The restart opens the epoch after the backup's last one. The second round restores the same
/// backup again.
#[test]
fn a_reader_beyond_the_backup_learns_of_each_restore() {
    let mut single = Cluster::new(1).started();
    single.append(0..100);
    let backup = single.file("backup").display().to_string();
    succeeds(single.command(&format!("backup --to {backup}")));
    single.stop_all();
    single.start_all();
    single.append(100..150);
    for end in [150, 180] {
        let reader = reader_at(&single, end as usize);
        let (offset, epoch) = reader.bookmark().shards[&millrace::types::ShardId(0)];
        single.stop_all();
        single.erase(1);
        // Restores within a quarter of a second may get the same epoch.
        std::thread::sleep(Duration::from_millis(300));
        succeeds(single.command_on(1, &format!("restore --from {backup} --new-cluster")));
        single.start_all();
        single.append(100..end + 30);
        assert_other_cluster(reader);
        let resumed = ReaderConfig::new(0).resume(offset.0, epoch);
        assert_truncated(Reader::connect(single.addresses(), &resumed).unwrap(), 100);
    }
}

/// Node 3 misses an epoch. Then the two nodes that knew it lose the log.
#[test]
fn a_reader_learns_of_a_recovery_after_a_majority_lost_data() {
    let mut set = Cluster::new(3).shards(1).started();
    set.append(0..100);
    set.wait_until_equal();
    set.kill_all();
    (1..=2).for_each(|node| set.start_node(node));
    set.append(100..150);
    let reader = reader_at(&set, 150);
    set.kill_all();
    for node in 1..=2 {
        std::fs::remove_dir_all(set.data(node).join("7-0")).unwrap();
    }
    set.start_node(3);
    set.start_node_with(2, "serve --new-member=0");
    set.append(100..180);
    assert_truncated(reader, 100);
}

#[test]
fn a_reader_learns_that_the_log_was_emptied_but_not_of_a_restart() {
    let mut single = Cluster::by_hand(1).started();
    single.append(0..50);
    let mut reader = reader_at(&single, 50);
    single.stop_all();
    single.erase(1);
    single.found_again();
    single.append(0..80);
    assert_other_cluster(reader);

    reader = reader_at(&single, 80);
    single.stop_all();
    single.start_all();
    single.append(80..81);
    assert_eq!(reader.next_record().unwrap().unwrap().offset.0, 80);
}
