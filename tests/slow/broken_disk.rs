//! A disk fails under load. Each of the node's logs closes when it hits the error, the rest of the
//! node keeps working, and other nodes take over as leaders. They then fill a replacement disk.
//!
//! The failing disk is an ext4 image backed by too little memory. Once that is used up, writes fail
//! with an I/O error.

use crate::mount::Mount;
use crate::support::load::{Load, now_ms, verify};
use crate::support::{Cluster, finish, millrace, text, wait_until};
use std::fs::{self, File};
use std::io::Write;

const DISK_BYTES: u64 = 1 << 30;
const MEMORY_BYTES: u64 = 256 << 20;
const RATE: u64 = 30_000;
const ACKS: u64 = 6_000;

/// Node 1 leads shard 0 on a disk that fails.
#[test]
fn a_leader_whose_disk_fails_is_replaced_and_rebuilt() {
    let disk = Mount::ext4_on_too_small(DISK_BYTES, MEMORY_BYTES);
    let mut cluster = Cluster::new(3);

    std::os::unix::fs::symlink(&disk.directory, cluster.data(1)).expect("a link to the disk");
    cluster.start_all();
    cluster.wait_until_led();
    let load = Load::start_with(&cluster, "load", RATE, &["--timeout-ms", "2000"]);
    load.wait_until_acks(ACKS);

    let rest = disk.below().expect("it lies in memory").join("rest");
    let mut file = File::create(&rest).expect("there is memory");
    while file.write_all(&[0xA5; 1 << 16]).is_ok() {}
    let failed = |cluster: &Cluster| {
        let shards = cluster.logs(1);
        let is_failed = |shard: &&serde_json::Value| shard["role"] == "failed";
        shards.iter().filter(is_failed).count()
    };
    wait_until("a log of the failing disk is closed", || {
        failed(&cluster) > 0
    });
    let at_ms = now_ms();
    load.wait_until_resumed(at_ms + 500);
    load.wait_until_acks(ACKS);
    let said = cluster.logs(1);
    for shard in said.iter().filter(|shard| shard["role"] == "failed") {
        let text = shard["failed"].as_str().expect("a text");
        assert!(text.contains("fix: "), "{text}");
    }
    println!(
        "{} of {} logs closed by the disk",
        failed(&cluster),
        said.len()
    );
    // The node still reports the status of all its shards, though it does not lead them.
    let mut command = millrace();
    command.args(["status", "--detail", "--node", &cluster.address(1)]);
    let status = finish(command);
    assert!(
        text(&status.stdout).contains("failed"),
        "{}",
        text(&status.stdout)
    );

    cluster.kill(1);
    fs::remove_file(cluster.data(1)).expect("the link to the disk");
    drop(disk);
    cluster.start_node(1);
    load.wait_until_acks(ACKS);
    let run = load.finish();
    cluster.wait_until_equal();
    cluster.stop_all();
    verify(&cluster, &run);
    println!(
        "acked {}, all there on a new disk too",
        run.records("acked")
    );
}

/// The directory of one log is moved away under load, so its next segment cannot begin.
#[test]
fn a_closed_log_opens_again_once_its_disk_works() {
    let small = "log = { segment_bytes = 2097152, max_block_bytes = 65536 }";
    let mut cluster = Cluster::new(3).with(small).started();
    cluster.wait_until_led();
    let load = Load::start_with(&cluster, "load", RATE, &["--timeout-ms", "2000"]);
    load.wait_until_acks(ACKS);

    let (home, away) = (cluster.data(1).join("7-0"), cluster.data(1).join("away"));
    fs::rename(&home, &away).expect("moved");
    cluster.wait_until_logged(1, "log closed until its disk works again");
    cluster.wait_until_logged(1, "the log stays closed");
    assert!(!home.exists(), "an empty log has taken its place");
    assert_eq!(cluster.roles(1)[0], "failed");

    fs::rename(&away, &home).expect("moved back");
    wait_until("the log follows again", || {
        cluster.roles(1)[0] != "failed" && cluster.logs(1)[0]["whole_history"] == true
    });
    // Every majority needs that log now.
    cluster.kill(2);
    load.wait_until_resumed(now_ms() + 500);
    cluster.start_node(2);
    let run = load.finish();
    cluster.wait_until_equal();
    cluster.stop_all();
    verify(&cluster, &run);
}
