//! The disk as a budget that streams share.

use crate::kafka::{free_address, kcat, produce};
use crate::mount::Mount;
use crate::support::streams::rest_of;
use crate::support::{
    Cluster, append, assert_appended, fails, feed, finish, succeeds, text, wait_until,
};
use millrace::{ErrorKind, ReaderConfig, Retention};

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
    let (mount, set) = with_small_disk(2);
    let filler = std::fs::File::create(mount.directory.join("filler")).unwrap();
    let disk = rustix::fs::fstatvfs(&filler).unwrap();
    let taken = disk.f_bavail * disk.f_frsize - (22 << 20);
    rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, taken).unwrap();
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

/// Segments of 1 MiB, so the last node's disk holds about 80. Node 1 has a Kafka port.
fn with_small_segments(nodes: usize, kafka: &str) -> (Mount, Cluster) {
    let mount = Mount::ext4(96 << 20);
    let mut set = Cluster::new(nodes).shards(1).pool(8);
    set.set("log = { segment_bytes = 1048576, max_block_bytes = 262144 }");
    set.ids().for_each(|node| {
        let listen = if node == 1 { kafka } else { &free_address() };
        set.set_node(node, &format!("kafka.listen = {listen:?}"));
    });
    let data = mount.directory.join("data");
    std::fs::create_dir(&data).unwrap();
    std::os::unix::fs::symlink(data, set.data(nodes)).unwrap();
    let set = set.started();
    set.wait_until_equal();
    for words in ["large", "small", "limited --retention-bytes 1GiB"] {
        succeeds(set.command(&format!("stream create {words}")));
    }
    (mount, set)
}

/// Ten records of 100 kB.
fn megabyte() -> String {
    ("x".repeat(99_999) + "\n").repeat(10)
}

fn takes_megabyte(set: &Cluster, stream: &str) -> bool {
    let command = set.command(&format!("append --stream {stream} --timeout-ms 4000"));
    feed(command, megabyte()).status.success()
}

/// Appends until `status` names the stream as refused. Returns the acknowledged megabytes.
fn fill_until_refused(set: &Cluster, stream: &str) -> usize {
    let mut taken = 0;
    for _ in 0..100 {
        if takes_megabyte(set, stream) {
            taken += 1;
            continue;
        }
        let status = finish(set.command("status"));
        if text(&status.stdout).contains(&format!("so stream {stream}, which has no limit")) {
            assert_eq!(status.status.code(), Some(1));
            return taken;
        }
    }
    panic!(
        "{stream} is not refused: {:?}",
        finish(set.command("status"))
    );
}

#[test]
fn near_a_full_disk_the_largest_stream_without_a_limit_is_refused_first() {
    let kafka = free_address();
    let (_mount, mut set) = with_small_segments(1, &kafka);
    let taken = fill_until_refused(&set, "large");
    assert!(taken > 40, "most of the disk is used: {taken} MB");

    // A restart gives it no more, and the Kafka port treats the streams alike.
    set.stop_all();
    set.start_all();
    assert!(fill_until_refused(&set, "large") <= 1);
    wait_until("the Kafka port is open", || {
        set.status(1)["kafka"]["listening"] == true
    });
    let small_batches = "-X batch.num.messages=1";
    let words = format!("-P -t large {small_batches} -X message.timeout.ms=3000");
    assert!(!feed(kcat(&kafka, &words), megabyte()).status.success());
    for stream in ["small", "limited"] {
        produce(&kafka, &format!("{stream} {small_batches}"), megabyte());
        assert!(takes_megabyte(&set, stream), "{stream}");
    }

    fill_until_refused(&set, "small");
    assert!(takes_megabyte(&set, "limited"));
    let mut reader = set.reader(ReaderConfig::all().stream("large"));
    let records = rest_of(&mut reader);
    assert!(records[0].offset.0 == 0 && records.len() >= 10 * taken);

    // The fix that `status` names.
    succeeds(set.command("stream set large --retention-bytes 8MiB --yes"));
    for stream in ["large", "small"] {
        wait_until("it takes records again", || takes_megabyte(&set, stream));
    }
    set.wait_until_status_says("all is well");
}

#[test]
fn quiet_shards_that_fill_the_disk_lose_nothing_and_still_commit() {
    let (_mount, mut set) = with_small_disk(1);
    let wide = set.create("wide", 16);
    set.fill(&wide, 0..160);
    // Whole files would be twice the disk.
    assert!(set.pool_bytes(1) < 8 << 20, "{}", set.pool_bytes(1));
    let mut acked = 0;
    while feed(
        set.command("append --stream wide --timeout-ms 4000"),
        megabyte(),
    )
    .status
    .success()
    {
        acked += 10;
        assert!(acked < 1000, "the disk is smaller");
    }
    set.kill_all();
    set.start_all();
    let mut reader = set.reader(ReaderConfig::all().stream("wide").cursor("c").confirmed());
    assert!(rest_of(&mut reader).len() >= 160 + acked && acked >= 100);
    reader.commit().unwrap();
    succeeds(set.command("stream delete wide --yes"));
    set.fill(&set.create("next", 16), 0..160);
}

/// Every commit needs node 2, whichever node leads.
#[test]
fn a_follower_with_a_smaller_disk_keeps_room_for_other_streams() {
    let (_mount, set) = with_small_segments(2, &free_address());
    fill_until_refused(&set, "large");
    for stream in ["small", "limited", "small", "limited"] {
        assert!(takes_megabyte(&set, stream), "{stream}");
    }
}
