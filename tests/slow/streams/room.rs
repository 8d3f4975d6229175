//! The disk as a budget that streams share.

use crate::mount::Mount;
use crate::support::{Cluster, append, assert_appended, fails, succeeds};
use millrace::{ErrorKind, Retention};

/// A running set whose last node has a disk of 96 MiB, which is about 20 segment files.
fn with_small_disk(nodes: usize) -> (Mount, Cluster) {
    let (mount, set) = (Mount::ext4(96 << 20), Cluster::new(nodes).pool(16));
    let data = mount.directory.join("data");
    std::fs::create_dir(&data).unwrap();
    std::os::unix::fs::symlink(data, set.data(nodes)).unwrap();
    let set = set.started();
    set.wait_until_equal();
    (mount, set)
}

#[test]
fn a_stream_that_does_not_fit_one_disk_is_refused_first() {
    let (_mount, set) = with_small_disk(2);
    let create = set.command("stream create wide --shards 16");
    fails(create, &["node: 2, shards that fit: "]);
    let streams = set.streams();
    assert_eq!(streams.list().unwrap().len(), 1);

    let create = |number: u32| streams.create(&format!("s{number}"), 1, Retention::new());
    let refusal = (0..16).find_map(|number| create(number).err());
    assert_eq!(refusal.unwrap().kind(), ErrorKind::LogFull);
    set.fill(&create(0).expect("a repeat needs no space"), 0..1);
    assert_appended(&append(&set.address(1), 0, "a", &[]));
    set.wait_until_status_says("all is well");
}

#[test]
fn a_stream_with_a_limit_leaves_the_disk_to_others() {
    let (_mount, set) = with_small_disk(1);
    succeeds(set.command("stream create greedy --retention-bytes 8MiB"));
    set.fill_mib("greedy", 100);
    assert_appended(&append(&set.address(1), 0, "a", &[]));
}
