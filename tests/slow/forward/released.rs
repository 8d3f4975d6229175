//! The files of a released version open whole: data directories, a bucket, and a backup.
//!
//! The program of 7a0d4cd wrote `tests/data/7a0d4cd`; each file is compressed with zstd, and spare
//! segments are left out. Its set of three was finalized with compact records. It got the lines 1
//! to 30 with the key `a`, then a paused task on node 1, then the lines 31 to 60. The backup has
//! all of them. All nodes were stopped cleanly.

use super::site::Site;
use crate::support::{Cluster, assert_appended, copies, feed, prints, read, succeeds, text};
use std::fs;

#[track_caller]
fn assert_lines(cluster: &Cluster, end: usize) {
    let lines: String = (1..=end).map(|line| format!("{line}\n")).collect();
    for node in cluster.running() {
        assert_eq!(text(&read(&cluster.address(node), 0, end)), lines);
    }
}

#[test]
fn a_set_with_a_bucket_goes_on_and_its_backup_is_restored() {
    let mut site = Site::around(Cluster::by_hand(3));
    for node in site.edge.ids() {
        copies::unpack(&format!("7a0d4cd/node-{node}"), &site.edge.data(node));
        succeeds(site.edge.command_on(node, "check"));
    }
    site.set_task("mode = 'paused'");
    site.edge.start_all();
    site.wait_for_pending(30);
    site.edge.wait_until_equal();
    assert_appended(&feed(site.edge.command("append --key a"), "61\n"));
    assert_lines(&site.edge, 61);
    site.wait_for_pending(31);
    site.resume();
    site.wait_for_pending(0);
    assert_eq!(site.arrived("a").len(), 31);
    assert!(succeeds(site.edge.command("finalize")).contains("--yes finalizes"));
    for node in site.edge.ids() {
        for file in ["members.toml", "node.toml"] {
            let stored = fs::read_to_string(site.edge.data(node).join(file)).unwrap();
            assert!(stored.starts_with("# crc32 "), "{stored}");
        }
    }

    copies::unpack("7a0d4cd/backup", &site.edge.file("backup"));
    let backup = site.edge.file("backup").display().to_string();
    let verify = ["backup", "--verify", &backup];
    assert!(prints(&verify, 0).contains("offsets 0 to 60, sound"));
    let single = Cluster::by_hand(1);
    succeeds(single.command_on(1, &format!("restore --from {backup}")));
    assert_lines(&single.started(), 60);
    succeeds(site.edge.command(&format!("backup --to {backup}")));
    let said = prints(&verify, 0);
    assert!(said.contains("offsets 0 to 61, sound\nthe last complete run"));
}
