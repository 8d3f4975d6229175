//! A restored log trims nothing until the operator runs the command that `status` prints.

use super::{LARGE, append, offsets, small, start_of};
use crate::mount::Mount;
use crate::packing::SMALL;
use crate::support::{Cluster, feed, finish, succeeds, text, wait_until};
use std::fs;

/// Trimmed by the age in the nodes' files, by a size, and by a marked cursor.
const STREAMS: [&str; 3] = ["default", "sized", "marked"];

/// Waits until `status` prints so many commands that end a hold, and runs them.
fn release(cluster: &Cluster, count: usize) {
    let mut said = String::new();
    wait_until("status names every hold", || {
        said = text(&finish(cluster.command("status")).stdout);
        said.matches("trims nothing").count() == count
    });
    for line in said
        .split('`')
        .filter(|it| it.starts_with("millrace cursor delete"))
    {
        let mut command = cluster.operator();
        command.args(line.split(' ').skip(1));
        succeeds(command);
    }
    wait_until("the warnings end", || {
        !text(&finish(cluster.command("status")).stdout).contains("trims nothing")
    });
}

/// A newer record with the same age limit shows when all trims would have happened.
fn assert_nothing_is_trimmed(cluster: &Cluster) {
    STREAMS
        .iter()
        .for_each(|it| append(cluster, (it, 0), 100..101, 1));
    append(cluster, ("witness", 0), 0..1, 1);
    wait_until("the witness is trimmed", || {
        start_of(cluster, "witness") > Some(0)
    });
    for stream in STREAMS {
        assert_eq!(offsets(cluster, (stream, 0)), 0..101, "{stream}");
    }
}

#[test]
fn no_leader_trims_a_restored_stream_before_the_operator_says_so() {
    let mut cluster = small(Cluster::new(3)).started();
    cluster.create("sized", 1);
    cluster.create("marked", 1);
    STREAMS
        .iter()
        .for_each(|it| append(&cluster, (it, 0), 0..100, LARGE));
    cluster.back_up();
    succeeds(cluster.command("stream set sized --retention-bytes 1MiB --yes"));
    succeeds(cluster.command("cursor set done --stream marked --from end --trim-after 0s"));
    cluster.back_up();
    cluster.set("log = { retention = 'fifo', retention_age_s = 1 }");
    cluster.restore();
    succeeds(cluster.command("stream repair"));
    succeeds(cluster.command("stream create witness --retention-age 1s"));
    cluster.wait_until_equal();
    cluster.kill_all();
    // Neither of these nodes has seen the backup.
    (2..=3).for_each(|node| cluster.start_node(node));
    assert_nothing_is_trimmed(&cluster);
    release(&cluster, STREAMS.len());
    for stream in STREAMS {
        wait_until(stream, || start_of(&cluster, stream) > Some(0));
    }
}

#[test]
fn a_mesh_holds_the_log_of_each_origin() {
    let fifo = "cluster.kind = 'mesh'\nlog = { retention = 'fifo', retention_bytes = 8388608 }";
    let mut mesh = Cluster::by_hand(2)
        .shards(1)
        .with(SMALL)
        .with(fifo)
        .started();
    mesh.wait_until_equal();
    mesh.back_up();
    mesh.restore();
    release(&mesh, 2);
    mesh.wait_until_equal();
}

#[test]
fn nodes_that_are_restored_separately_agree_on_the_hold() {
    let fifo = "cluster.copies = 2\nlog = { retention = 'fifo', retention_bytes = 8388608 }";
    let mut set = Cluster::by_hand(2).shards(1).with(fifo).started();
    append(&set, ("default", 0), 0..3, 1);
    set.back_up();
    set.kill_all();
    let restore = format!("restore --from {}", set.file("backup").display());
    for node in set.ids() {
        set.erase(node);
        succeeds(set.command_on(node, &restore));
    }
    set.start_all();
    release(&set, 1);
    assert_eq!(offsets(&set, ("default", 0)), 0..3);
}

#[test]
fn a_hold_that_has_filled_the_disk_can_be_ended() {
    let old = small(Cluster::new(1)).started();
    succeeds(old.command("stream set default --retention-bytes 4MiB --retention-age none --yes"));
    old.back_up();
    let mount = Mount::ext4(48 << 20);
    let new = small(Cluster::by_hand(1));
    fs::create_dir(mount.directory.join("data")).unwrap();
    std::os::unix::fs::symlink(mount.directory.join("data"), new.data(1)).unwrap();
    let words = format!("restore --from {}", old.file("backup").display());
    succeeds(new.command_on(1, &words));
    let new = new.started();
    let lines = format!("{}\n", ".".repeat(LARGE)).repeat(100);
    let append = || feed(new.command("append --timeout-ms 2000"), lines.clone());
    wait_until("the disk is full", || {
        text(&append().stderr).contains("NoSpace")
    });
    assert_eq!(start_of(&new, "default"), Some(0));
    release(&new, 1);
    wait_until("appends go on", || append().status.success());
}
