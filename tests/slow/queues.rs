//! Consumers that commit each record, on logs and disks that have no room for so many commits.

use crate::mount::Mount;
use crate::support::star::record;
use crate::support::{Cluster, finish, succeeds, text, wait_until};
use millrace::blocking::{Cursors, Producer, Reader};
use millrace::{CursorsConfig, NewRecord, ProducerConfig, ReaderConfig};
use std::fs;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::time::Duration;

const MIB: u64 = 1 << 20;

/// Reads to the end with a commit after each record. None may be missing. Returns the end.
fn commit_each(set: &Cluster) -> u64 {
    let config = ReaderConfig::new(0).cursor("queue");
    let mut reader = Reader::connect(set.addresses(), &config).unwrap();
    let mut next = reader.position().unwrap().0.0;
    while let Some(record) = reader.next_record().unwrap() {
        assert_eq!(record.offset.0, next);
        reader.commit().unwrap();
        next += 1;
    }
    next
}

fn cursors(set: &Cluster) -> Cursors {
    Cursors::connect(set.addresses(), &CursorsConfig::new()).unwrap()
}

fn file_bytes(set: &Cluster, node: usize) -> u64 {
    let files = fs::read_dir(set.data(node).join("1-0")).unwrap().flatten();
    files.flat_map(|it| it.metadata()).map(|it| it.len()).sum()
}

/// Fills and drains a queue twice. The nodes in `small` have a disk of 16 MiB each.
fn fill_and_drain(mut set: Cluster, small: &[usize]) {
    let disks: Vec<Mount> = small.iter().map(|_| Mount::ext4(16 * MIB)).collect();
    for (node, disk) in small.iter().zip(&disks) {
        fs::create_dir(disk.directory.join("data")).unwrap();
        symlink(disk.directory.join("data"), set.data(*node)).unwrap();
    }
    set = set.founded();
    succeeds(set.command("cursor set queue --from start --trim-after 0s"));
    let config = ProducerConfig::new().timeout(Duration::from_secs(2));
    let append = || {
        let producer = Producer::connect(set.addresses(), &config).unwrap();
        let mut transaction = producer.transaction(0);
        (0..50).for_each(|_| transaction.push(record(0, 0)));
        transaction.commit().is_ok()
    };
    let is_full = |node: &usize| set.logs(*node)[0]["disk_full"] == true;
    let mut read = 0;
    for _ in 0..2 {
        assert!((0..1000).any(|_| !append() && small.iter().all(is_full)));
        let said = text(&finish(set.command("status")).stdout);
        assert!(
            said.contains("is full") && !said.contains("log.retention"),
            "{said}"
        );
        let end = commit_each(&set);
        println!("{} records were in the queue", end - read);
        assert!(end > read + 2000, "from {read} to {end}");
        read = end;
        wait_until("appends go on", || append() && !small.iter().any(is_full));
    }
    set.stop_all();
    set.start_all();
    assert_eq!(cursors(&set).get(0, "queue").unwrap().offset.0, read);
    set.kill_all();
}

#[test]
fn a_queue_on_a_full_disk_drains_and_takes_appends_again() {
    fill_and_drain(Cluster::of_star(1, 1, 1), &[1]);
}

#[test]
fn a_queue_drains_when_all_disks_of_a_set_are_full() {
    fill_and_drain(Cluster::of_star(1, 3, 1), &[1, 2, 3]);
}

#[test]
fn a_node_starts_on_a_disk_without_a_free_byte_and_its_queue_drains() {
    let disk = Mount::ext4(16 * MIB);
    let mut node = Cluster::of_star(1, 1, 1);
    fs::create_dir(disk.directory.join("data")).unwrap();
    symlink(disk.directory.join("data"), node.data(1)).unwrap();
    node = node.founded();
    succeeds(node.command("cursor set queue --from start --trim-after 0s"));
    node.append(0..3000);
    node.stop_all();
    let mut ballast = fs::File::create(disk.directory.join("ballast")).unwrap();
    while ballast
        .write_all(&[1; 1024])
        .and(ballast.sync_all())
        .is_ok()
    {}
    drop(ballast);
    let checked = text(&finish(node.command_on(1, "check")).stdout);
    assert!(checked.contains("data directory   ok"), "{checked}");
    node.start_all();
    assert_eq!(commit_each(&node), 3000);
    wait_until("appends go on", || {
        let sent = node.producer().send(record(0, 0));
        sent.and_then(|it| it.wait()).is_ok()
    });
    node.kill_all();
}

#[test]
fn check_counts_the_segments_that_are_made_in_advance() {
    let disk = Mount::ext4(100 * MIB);
    let mut node = Cluster::by_hand(1)
        .shards(16)
        .with("log.segment_bytes = 4194304");
    symlink(&disk.directory, node.data(1)).unwrap();
    let check = |node: &Cluster, code: i32, words: &str| {
        let output = finish(node.command_on(1, "check"));
        let said = text(&output.stdout);
        assert!(
            output.status.code() == Some(code) && said.contains(words),
            "{said}"
        );
    };
    check(&node, 2, "each of the 16 logs needs 2 segment files");
    node.set("log.segment_bytes = 2097152");
    check(&node, 0, "space            ok\n");
    node.start_all();
    node.append(0..1);
    check(&node, 0, "space            ok\n");
    node.set("log = { retention = 'fifo', retention_bytes = 8388608 }");
    check(
        &node,
        0,
        "ok, but at log.retention_bytes the 16 logs may take",
    );
    node.kill_all();
}

mod counted {
    use super::*;
    use crate::support::counts::repeats;

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn a_consumer_that_commits_each_record_misses_none() {
        let records = repeats(25_000, 100_000);
        let fifo = "log = { retention = 'fifo', retention_bytes = 8388608 }";
        let mut set = Cluster::of_star(1, 3, 1).with(fifo).founded();
        let producer = set.producer();
        let send = |number| {
            producer
                .send(NewRecord::new(format!("{number:040}")))
                .unwrap()
        };
        let sent: Vec<_> = (0..records).map(send).collect();
        sent.into_iter().for_each(|it| _ = it.wait().unwrap());
        assert_eq!(commit_each(&set), records);
        for node in set.ids() {
            let bytes = file_bytes(&set, node);
            println!("node {node} has {} MiB of files", bytes / MIB);
            // The limit and twice the allowance. A block for each commit would be 98 MiB or more.
            assert!(bytes <= (8 + 2 * 32) * MIB, "{bytes} bytes on node {node}");
        }
        set.kill_all();
        set.start_all();
        set.append(records..records + 1);
        assert_eq!(cursors(&set).get(0, "queue").unwrap().offset.0, records);
        assert_eq!(cursors(&set).offsets(0).unwrap(), 0..records + 1);
        // Records still push records out, and the commits with them.
        set.append(records + 1..records + 10_000);
        wait_until("the log is within its limit", || {
            set.ids().all(|node| file_bytes(&set, node) <= 11 * MIB)
        });
    }
}

mod lengthy {
    use super::*;

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn a_queue_drains_when_only_the_followers_are_full() {
        let set = Cluster::by_hand(3)
            .for_star(1, 1)
            .with("cluster.election = false");
        fill_and_drain(set, &[2, 3]);
    }
}
