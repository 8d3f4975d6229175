//! What operators and readers are told about a star in trouble: each cause, with its own fix.

use crate::mount::Mount;
use crate::support::star::{star, value};
use crate::support::{Cluster, append, fails, finish, succeeds, text, wait_until};
use millrace::client::driver::ReaderConfig;
use millrace::client::driver::blocking::Reader;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{PermissionsExt, symlink};

/// Waits until the command ends with this code and prints these words. Returns its output.
#[track_caller]
fn says(cluster: &Cluster, command: &str, code: i32, words: &str) -> String {
    let mut said = String::new();
    wait_until(&format!("`{command}` says `{words}`"), || {
        let output = finish(cluster.command(command));
        let now = text(&output.stdout) + &text(&output.stderr);
        if now != said {
            println!("{now}");
        }
        said = now;
        output.status.code() == Some(code) && said.contains(words)
    });
    said
}

/// All commands at the primary name the cause, and none says that all is well.
#[track_caller]
fn all_name(primary: &Cluster, cause: &str) {
    let shown = says(primary, "star show", 1, cause);
    let status = says(primary, "status", 0, cause);
    assert!(status.contains("warning: node 1 of cluster 2"), "{status}");
    assert!(!shown.contains("all is well") && !status.contains("all is well"));
    says(primary, "star show --json", 0, cause);
    says(primary, "star switch 2", 1, cause);
}

#[test]
fn the_primary_names_a_secondary_that_is_dead_or_has_a_gap() {
    let retention = "log.retention = \"fifo\"\nlog.retention_bytes = 2097152";
    let a = Cluster::of_star(1, 1, 1).with(retention).founded();
    let disk = Mount::ext4(512 << 20);
    let mut b = a.secondary(2, 1);
    fs::create_dir(disk.directory.join("data")).unwrap();
    symlink(disk.directory.join("data"), b.data(1)).unwrap();
    b.start_all();
    a.apply(&[&b]);
    a.append(0..10);
    b.assert_holds(0..10);
    says(&a, "star show", 0, "all is well");
    says(&a, "status", 0, "all is well");
    b.kill_all();
    all_name(&a, "fix: check that the node runs");
    a.append(10..4000);
    wait_until("a trim", || a.shard()["log_start_offset"] != 0);
    // Half of the disk is free, which is less than `salvaged/` and a tenth.
    let old = b.data(1).join("salvaged/old");
    fs::create_dir(b.data(1).join("salvaged")).unwrap();
    let mut fill = std::process::Command::new("fallocate");
    fill.args(["-l", "240M"]).arg(&old);
    succeeds(fill);
    b.start_all();
    all_name(
        &a,
        "lacks the room to keep the older ones in salvaged/; fix: free space",
    );
    fails(b.command("read --follow"), &["its log has a gap"]);
    assert_eq!(fs::read_dir(b.data(1).join("salvaged")).unwrap().count(), 1);
    fs::remove_file(old).unwrap();
    b.wait_level_with(&a);
    says(&a, "status", 0, "millrace dump");
}

#[test]
fn the_primary_names_a_secondary_whose_disk_is_full() {
    let disk = Mount::ext4(128 << 20);
    let a = Cluster::of_star(1, 1, 1).founded();
    let mut b = a.secondary(2, 1);
    fs::create_dir(disk.directory.join("data")).unwrap();
    symlink(disk.directory.join("data"), b.data(1)).unwrap();
    b.start_all();
    a.apply(&[&b]);
    let mut filler = File::create(disk.directory.join("filler")).unwrap();
    assert!((0..2048).any(|_| filler.write_all(&[1; 65_536]).is_err()));
    let mut end = 0;
    wait_until("the secondary has used its spare segments", || {
        a.append(end..end + 1000);
        end += 1000;
        b.shard()["disk_full"] == true
    });
    all_name(&a, "disk is full; fix: free space");
    filler.set_len(0).unwrap();
    says(&a, "star show", 0, "all is well");
}

/// Writes a file that only its owner may read, and returns the setting that names it.
fn private(cluster: &Cluster, key: &str, contents: &str) -> String {
    let path = cluster.file(key);
    fs::write(&path, contents).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    format!("{key} = {path:?}")
}

#[test]
fn a_node_that_refuses_is_not_reported_as_down() {
    let mut set = Cluster::by_hand(3).shards(2);
    set.set(&private(&set, "cluster.secret_file", &"s".repeat(32)));
    let rules = private(&set, "access.file", "[anonymous]\nappend = [0]\n");
    let rules = rules + "\naccess.own_user = false\naccess.insecure = true";
    set.set_node(2, &rules);
    set.set_node(3, &rules);
    set.start_all();
    let said = says(&set, "status", 1, "node 3 runs, but cannot be asked: ");
    for wrong in [
        "no answer",
        "does not answer",
        "replace",
        "start the others",
    ] {
        assert!(!said.contains(wrong), "{said}");
    }
    says(&set, "link catch-up 1000000", 1, "NoStatusRight");
    set.stop(1);
    set.set_node(1, &rules);
    set.start_node(1);
    let refused = append(&set.address(3), 1, "record\n", &[]);
    let said = text(&refused.stdout) + &text(&refused.stderr);
    assert!(said.contains("(name: anonymous, shard: 1)"), "{said}");
}

/// A following reader of these addresses that has read the first ten records.
fn follower(addresses: Vec<String>) -> Reader {
    let mut reader = Reader::connect(addresses, &ReaderConfig::new(0).follow()).unwrap();
    (0..10).for_each(|offset| assert_next(&mut reader, offset));
    reader
}

#[track_caller]
fn assert_next(reader: &mut Reader, offset: u64) {
    let record = reader.next_record().unwrap().expect("it follows");
    assert_eq!(text(&record.value), value(0, offset));
}

#[test]
fn a_following_reader_leaves_a_removed_mirror() {
    let [a, b] = star(1);
    a.append(0..10);
    b.assert_holds(0..10);
    let mut reader = follower(b.addresses());
    a.apply(&[]);
    b.wait_state("removed");
    a.append(10..11);
    assert_next(&mut reader, 10);
    // With one address the command may not move.
    fails(b.command("read --follow"), &["its cluster was removed"]);
    let read = succeeds(b.command("read --level committed"));
    assert_eq!(read.lines().count(), 10);
}

#[test]
fn a_following_reader_leaves_a_diverged_mirror() {
    let [mut old, mut new] = star(1);
    old.append(0..10);
    new.assert_holds(0..10);
    new.stop_all();
    old.append(10..12);
    old.kill_all();
    new.start_all();
    new.promote();
    new.append(10..15);
    old.start_all();
    old.wait_state("diverged");
    fails(old.command("read --follow"), &["its log has diverged"]);
    let mut reader = follower(old.addresses());
    // The old primary may know its last two records as committed. The new one lacks them.
    let mut read = std::iter::from_fn(|| Some(reader.next_record())).take(5);
    match read.find_map(Result::err) {
        Some(error) => assert_eq!(error.kind(), millrace::client::driver::ErrorKind::Truncated),
        None => assert!(old.shard()["committed_offset"].as_u64() <= Some(10)),
    }
}

/// The whole backlog would fit the credit of a link.
#[test]
fn the_catch_up_rate_slows_a_mirror_from_its_first_block() {
    let a = Cluster::of_star(1, 1, 1).founded();
    let slow = "link.catch_up_bytes_per_s = 1000";
    let mut b = a.secondary(2, 1).with(slow).started();
    a.apply(&[&b]);
    b.stop_all();
    a.append(0..2000);
    b.start_all();
    b.wait("a paced catch-up", |log| log["catch_up"]["active"] == true);
    wait_until("the feed waits for credit", || {
        a.status(1)["feeds"][0]["status"] == "waiting_for_credit"
    });
    assert!(b.shard()["committed_offset"].as_u64() < Some(1000));
    succeeds(b.command("link catch-up 0"));
    b.assert_holds(0..2000);
}
