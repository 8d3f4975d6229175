//! A disk that never completes its writes: the node steps down, although it sees no error.
//!
//! The disk is an ext4 of the test's own that is frozen under load (`fsfreeze`), and thawed again
//! whatever happens. Read `cluster.rs` first.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use crate::cluster::{Cluster, wait_until};
use crate::load::{Load, now_ms, verify};
use crate::node::finish;
use crate::node::mount::{self, Mount};

const DISK_BYTES: u64 = 1 << 30;
const RATE: u64 = 10_000;
const ACKS: u64 = 2_000;
const LIMIT: Duration = Duration::from_secs(60);

/// A frozen file system: a process that writes there cannot even be killed.
struct Frozen(PathBuf);

impl Frozen {
    fn new(directory: PathBuf) -> Frozen {
        let frozen = Frozen(directory);
        frozen.set("-f");
        frozen
    }

    fn set(&self, how: &str) {
        let mut command = Command::new("fsfreeze");
        command.arg(how).arg(&self.0);
        let output = finish(command);
        assert!(output.status.success(), "fsfreeze {how}: {output:?}");
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        let thawed = Command::new("fsfreeze").arg("-u").arg(&self.0).status();
        if !thawed.is_ok_and(|status| status.success()) {
            eprintln!("{} could not be thawed", self.0.display());
        }
    }
}

/// Node 1 leads shard 0 on a disk that hangs, then works again.
#[test]
fn a_leader_whose_disk_hangs_is_replaced() {
    let Some(disk) = mount::or_skip(Mount::ext4(DISK_BYTES)) else {
        return;
    };
    let mut cluster = Cluster::place(3);
    for node in cluster.ids() {
        cluster.write_config(node, "");
    }
    std::os::unix::fs::symlink(&disk.directory, cluster.data(1)).expect("a link to the disk");
    for node in cluster.ids() {
        cluster.start_node(node);
    }
    cluster.wait_until_led(LIMIT);
    cluster.wait_until_leads(1, 0, LIMIT);
    let load = Load::start_with(&cluster, "load", RATE, &["--timeout-ms", "2000"]);
    load.wait_until_acks(ACKS, LIMIT);

    let frozen = Frozen::new(disk.directory.clone());
    let at_ms = now_ms();
    let said = |word: &str| {
        let log = fs::read_to_string(cluster.file("node-1.log")).expect("a log");
        log.contains(word)
    };
    wait_until("the node says that its disk hangs", LIMIT, || {
        said("DiskHangs")
    });
    load.wait_until_resumed(now_ms(), LIMIT);
    let acks = load.acks();
    let stalled_ms = acks.longest_stall_ms(0, at_ms, now_ms());
    println!("shard 0 without an ack for {stalled_ms} ms");
    load.wait_until_acks(ACKS, LIMIT);
    let roles = cluster.roles(1);
    assert!(roles.iter().all(|role| role != "leader"), "{roles:?}");

    drop(frozen);
    wait_until("the node says that its disk answers", LIMIT, || {
        said("DiskAnswers")
    });
    let run = load.finish();
    cluster.wait_until_equal(LIMIT);
    cluster.stop_all();
    verify(&cluster, &run);
    println!("acked {}, all there", run.records("acked"));
}
