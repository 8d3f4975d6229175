//! The data directories and backups in `tests/data` open whole. Each release wrote its own folder.
//!
//! `a330931` has a resized set with a cursor and reused files, and its backup. Spare segments are
//! left out. Its one shard went from three copies to two and back, and got 384 records under
//! `fifo`: each is its offset, filled with dots to 60,000 bytes. The cursor `billing` was set to
//! 380. After the backup, all nodes were killed, so the newest segments hold leftovers.
//!
//! The backups in `tests/data/9ee2d54` and `tests/data/e89a3a5` have the formats 3 and 4. Each had
//! one run with the lines 1 to 5 in the stream `gone`. A second run followed its delete, the lines
//! 1 to 300 in `default`, and 1 to 20 in `orders`, which has a limit. `6f7f514` has such a backup.
//! Each of the three also has a hand-written set with those streams, stopped cleanly.
//! `slow/forward/released.rs` describes 7a0d4cd. `f92b274` made no backups, and has a set with the
//! lines 1 to 300.

use crate::support::{Cluster, assert_appended, copies, feed, prints, succeeds};
use millrace::wire::capability::Capabilities;
use std::fs;

const FIFO: &str = "log = { retention = 'fifo', retention_bytes = 8388608 }";

#[track_caller]
fn assert_whole(cluster: &Cluster) {
    let kept: String = (288..384).map(|at| format!("{at:.<60000}\n")).collect();
    for node in cluster.running() {
        let address = cluster.address(node);
        let mut read = crate::support::millrace();
        read.args(["read", "--node", &address, "--shard", "0"]);
        read.args(["--from", "288", "--to", "384"]);
        assert!(succeeds(read) == kept, "node {node} has other records");
    }
    let cursors = succeeds(cluster.command("cursor list"));
    assert!(
        cursors.contains("billing") && cursors.contains("380"),
        "{cursors}"
    );
}

fn numbers(last: usize) -> String {
    String::from_iter((1..=last).map(|it| format!("{it}\n")))
}

#[test]
fn the_first_start_on_the_data_of_each_release_records_all_formats_and_reads_whole() {
    let long = String::from_iter((288..384).map(|at| format!("{at:.<60000}\n")));
    // Each has its pool, its records, and whether it was not yet packing.
    for (commit, pool, mut lines, begins_to_pack) in [
        ("f92b274", 0, numbers(300), true),
        ("7a0d4cd", 0, numbers(60), true),
        ("a330931", 0, long, true),
        ("9ee2d54", 2, numbers(300), true),
        ("e89a3a5", 2, numbers(300), false),
        ("6f7f514", 2, numbers(300), false),
    ] {
        let mut set = Cluster::by_hand(3).shards(1).pool(pool).with(FIFO);
        for node in set.ids() {
            copies::unpack(&format!("{commit}/node-{node}"), &set.data(node));
        }
        set.start_all();
        set.wait_until_equal();
        assert_appended(&feed(set.command("append"), "new\n"));
        lines += "new\n";
        set.stop_all();
        set.start_all();
        set.wait_until_led();
        assert!(
            succeeds(set.command("read --level confirmed")) == lines,
            "{commit}"
        );
        if pool > 0 {
            let read = set.command("read --stream orders --level confirmed");
            assert_eq!(succeeds(read), numbers(20), "{commit}");
        }
        for node in set.ids() {
            let stored = fs::read_to_string(set.data(node).join("node.toml")).unwrap();
            for name in Capabilities::RELEASED.names() {
                assert!(stored.contains(&format!("{name:?}")), "{commit}: {stored}");
            }
            let log = set.log(node);
            let told = Vec::from_iter(log.lines().filter(|it| it.contains("all formats of")));
            assert_eq!(told.len(), 1, "{commit}: {log}");
            assert_eq!(told[0].contains("are packed"), begins_to_pack, "{told:?}");
        }
    }
}

#[test]
fn a_killed_set_of_0_2_goes_on_and_its_backup_is_restored() {
    let mut set = Cluster::by_hand(3).shards(1).with(FIFO);
    for node in set.ids() {
        copies::unpack(&format!("a330931/node-{node}"), &set.data(node));
    }
    set.start_all();
    set.wait_until_equal();
    assert_whole(&set);
    assert_appended(&feed(set.command("append --shard 0"), "384\n"));
    for node in set.ids() {
        // The files are of another boot. Nothing else in them is a reason to doubt.
        let log = set.log(node);
        let mut doubts = log.lines().filter(|it| it.contains("DoubtKept"));
        assert!(doubts.all(|it| it.contains("machine went down")), "{log}");
    }

    copies::unpack("a330931/backup", &set.file("backup"));
    let backup = set.file("backup").display().to_string();
    assert!(prints(&["backup", "--verify", &backup], 0).contains("offsets 288 to 384, sound"));
    let single = Cluster::by_hand(1).shards(1);
    succeeds(single.command_on(1, &format!("restore --from {backup}")));
    assert_whole(&single.started());
}

#[test]
fn the_backup_of_each_release_is_restored_and_extended() {
    let long = String::from_iter((288..384).map(|at| format!("{at:.<60000}\n")));
    for (commit, pool, mut lines) in [
        ("7a0d4cd", 0, numbers(60)),
        ("a330931", 0, long),
        ("9ee2d54", 2, numbers(300)),
        ("e89a3a5", 2, numbers(300)),
        ("6f7f514", 2, numbers(300)),
    ] {
        let mut single = Cluster::by_hand(1).pool(pool).with(FIFO);
        copies::unpack(&format!("{commit}/backup"), &single.file("backup"));
        let backup = single.file("backup").display().to_string();
        succeeds(single.command_on(1, &format!("restore --from {backup}")));
        single.start_all();
        succeeds(single.command("cursor delete restore-hold --stream default --all"));
        assert_appended(&feed(single.command("append"), "new\n"));
        lines += "new\n";
        // The backups were made on a fixed day, and their deleted stream must not expire.
        succeeds(single.command(&format!("backup --to {backup} --keep 36500d")));
        prints(&["backup", "--verify", &backup], 0);
        single.restore();
        assert!(
            succeeds(single.command("read --level confirmed")) == lines,
            "{commit}"
        );
        if pool > 0 {
            let read = single.command("read --stream orders --level confirmed");
            assert_eq!(succeeds(read), numbers(20));
            assert_eq!(
                prints(&["dump", &backup, "--stream", "gone"], 0)
                    .lines()
                    .count(),
                5
            );
        }
    }
}
