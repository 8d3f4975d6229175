//! The files of a star: equality, repair, replacement, backups, and directories that do not fit.

use crate::support::star::star;
use crate::support::{Cluster, SMALL_POOL, finish, refuses, succeeds, wait_until};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::process::Command;

/// Both clusters write a part of the log.
#[test]
fn segments_are_byte_identical_in_all_clusters() {
    let mut a = Cluster::of_star(1, 1, 2).founded();
    a.append(0..1200);
    let mut b = a.secondary(2, 3).started();
    a.apply(&[&b]);
    wait_until("one feed for each shard", || {
        a.status(1)["feeds"].as_array().unwrap().len() == a.logs(1).len()
    });
    a.switch_to(&b);
    b.append(1200..2400);
    a.wait_level_with(&b);
    b.switch_to(&a);
    b.wait_level_with(&a);
    b.assert_holds(0..2400);
    a.stop_all();
    b.stop_all();
    for shard in 0..2 {
        let original = a.segments(1, &format!("1-{shard}"));
        assert!(original.len() >= 3);
        for node in b.ids() {
            assert!(
                b.segments(node, &format!("1-{shard}")) == original,
                "node {node}, shard {shard}"
            );
        }
    }
}

/// Both nodes have the same damage, so the sound block must come from the other cluster.
#[test]
fn a_damaged_block_on_a_mirror_is_repaired() {
    let mut a = Cluster::of_star(1, 1, 1).founded();
    let mut b = a.secondary(2, 2).started();
    a.apply(&[&b]);
    a.append(0..2500);
    b.wait_level_with(&a);
    b.stop_all();
    let (name, bytes) = b.segments(1, "1-0").pop_first().unwrap();
    let at = bytes.windows(7).position(|it| it == b"<0:100>").unwrap();
    for node in b.ids() {
        let file = File::options()
            .write(true)
            .open(b.data(node).join("1-0").join(&name))
            .unwrap();
        file.write_all_at(b"!", at as u64).unwrap();
        file.sync_all().unwrap();
    }
    b.start_all();
    b.wait_level_with(&a);
    // The exit code depends on whether the repair or the scrub ends first.
    println!("{:?}", finish(b.command("scrub --now")));
    b.wait("the repair", |shard| {
        shard["counters"]["blocks_repaired"] == 1
    });
    a.append(2500..2510);
    b.assert_holds(0..2510);
    a.stop_all();
    b.stop_all();
    assert!(
        b.ids()
            .all(|node| b.segments(node, "1-0") == a.segments(1, "1-0"))
    );
}

/// The founder is replaced as a secondary too, although it has no `star.join`.
#[test]
fn a_replaced_node_of_a_secondary_catches_up_and_may_vote() {
    let mut primary = Cluster::of_star(1, 3, 1).founded();
    let mut secondary = primary.secondary(2, 3).started();
    primary.apply(&[&secondary]);
    for (end, node) in [(10, 1), (20, 3)] {
        primary.append(end - 10..end);
        secondary.wait_level_with(&primary);
        secondary.kill(node);
        secondary.erase(node);
        secondary.start_node(node);
        let said = succeeds(secondary.command_on(node, &format!("replace {node}")));
        assert!(
            said.contains(&format!("node {node} has all records")),
            "{said}"
        );
        secondary.assert_holds(0..end);
        secondary.wait_level_with(&primary);
        primary.switch_to(&secondary);
        std::mem::swap(&mut primary, &mut secondary);
    }
}

/// A star with 1,210 records in each shard. The secondary's backup has the first 1,200.
fn backed_up() -> [Cluster; 2] {
    let [a, b] = star(2);
    a.append(0..1200);
    b.wait_level_with(&a);
    let mut backup = b.command("backup");
    backup.arg("--to").arg(b.file("backup"));
    let said = succeeds(backup);
    assert_eq!(said.matches("offsets 0 to 1200").count(), 2, "{said}");
    a.append(1200..1210);
    b.wait_level_with(&a);
    [a, b]
}

fn restore(from: &Cluster, to: &Cluster) -> Command {
    let mut command = to.command_on(1, "restore");
    command.arg("--from").arg(from.file("backup"));
    command
}

#[test]
fn a_backup_seeds_an_old_and_a_new_secondary() {
    let [a, mut b] = backed_up();
    b.kill_all();
    b.erase(1);
    let mut c = a.secondary(3, 1);
    succeeds(restore(&b, &b));
    succeeds(restore(&b, &c));
    b.start_all();
    c.start_all();
    c.assert_holds(0..1200);
    a.apply(&[&b, &c]);
    for seeded in [&b, &c] {
        seeded.assert_holds(0..1210);
        assert_eq!(seeded.try_append(), "NotPrimary");
        let fetched = seeded.shard()["counters"]["blocks_admitted"]
            .as_u64()
            .unwrap();
        assert!(fetched <= 12, "{fetched} blocks for ten records");
    }
}

#[test]
fn a_restore_never_leads_the_live_star() {
    let [a, mut b] = backed_up();
    let mut drill = Cluster::by_hand(3).for_star(1, 2).pool(SMALL_POOL);
    refuses(restore(&b, &drill), &["star.join", "backup of a star"]);
    drill.join = b.addresses();
    refuses(restore(&b, &drill), &["is the primary in the backup"]);
    assert!(!drill.data(1).exists());
    drill.join = drill.addresses();
    succeeds(restore(&b, &drill));
    drill.start_node(1);
    drill.start_node_with(2, "serve --new-member");
    drill.append(1200..1205);
    drill.start_node(3);
    drill.assert_holds(0..1205);
    a.append(1210..1220);
    b.assert_holds(0..1220);

    // The live primary dials this address, and is told of a higher version there.
    b.kill_all();
    b.erase(1);
    b.join = b.addresses();
    succeeds(restore(&b, &b));
    b.start_all();
    b.append(1200..1205);
    wait_until("the primary's connections", || {
        b.status(1)["counters"]["connections_open"].as_u64() >= Some(3)
    });
    a.append(1220..1230);
    a.assert_holds(0..1230);
    b.assert_holds(0..1205);
    assert_eq!(a.shard()["star"]["version"], "0.1");
}

/// The copy has the ids of the live secondary, and dials the live primary.
#[test]
fn a_copy_of_a_secondary_leaves_the_live_feed_alone() {
    let [a, b] = backed_up();
    let mut copy = a.secondary(2, 1);
    succeeds(restore(&b, &copy));
    let interruptions = || b.log(1).matches("mirror is no_source").count();
    let before = interruptions();
    copy.start_all();
    wait_until("two seconds beside the copy", || {
        copy.status(1)["uptime_s"].as_f64() > Some(2.0)
    });
    a.append(1210..1220);
    b.assert_holds(0..1220);
    assert_eq!(interruptions(), before);
}

#[test]
fn settings_that_would_hide_records_are_refused_at_start() {
    let [mut a, mut b] = [1, 2].map(|id| Cluster::of_star(id, 1, 1));
    for cluster in [&mut a, &mut b] {
        cluster.start_all();
        cluster.append(0..10);
        cluster.kill_all();
    }
    let identity = fs::read_to_string(a.data(1).join("node.toml")).unwrap();
    let keys = identity
        .lines()
        .filter(|line| !line.starts_with('#') && !line.starts_with("finalized"));
    assert_eq!(
        keys.collect::<Vec<_>>().join("\n"),
        "format = 1\ncluster = 1\nnode = 1\nshards = 1\nkind = \"set\""
    );
    (a.join, b.join) = (b.addresses(), a.addresses());
    refuses(a.command_on(1, "serve"), &["star.join", "know of no star"]);
    refuses(
        b.command_on(1, "serve"),
        &["star.origin = 1", "have origin 2"],
    );
    for cluster in [&mut a, &mut b] {
        cluster.join.clear();
        cluster.start_all();
        cluster.assert_holds(0..10);
    }
}

#[test]
fn a_founder_may_gain_star_settings_and_a_secondary_may_not_lose_them() {
    let [mut a] = star(1);
    let mut b = a.secondary_by_hand(2, 1).started();
    a.apply(&[&b]);
    a.stop_all();
    a.join = b.addresses();
    a.start_all();
    a.append(0..10);
    b.assert_holds(0..10);
    a.kill_all();
    a.erase(1);
    b.promote();
    a.set("cluster.join = false");
    a.start_all();
    a.assert_holds(0..10);
    assert_eq!(a.try_append(), "NotPrimary");
    b.stop_all();
    b.join.clear();
    refuses(
        b.command_on(1, "serve"),
        &["star.origin = 2", "have origin 1"],
    );
}
