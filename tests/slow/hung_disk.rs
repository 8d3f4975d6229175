//! A disk that never completes its writes: the node steps down, although it sees no error.
//!
//! The disk is an ext4 of the test's own that is frozen under load (`fsfreeze`), and thawed again
//! whatever happens.

use crate::mount::Mount;
use crate::support::load::{Load, now_ms, verify};
use crate::support::{Cluster, finish, wait_until};
use std::path::PathBuf;
use std::process::Command;

const DISK_BYTES: u64 = 1 << 30;
const RATE: u64 = 10_000;
const ACKS: u64 = 2_000;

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
    let disk = Mount::ext4(DISK_BYTES);
    let mut cluster = Cluster::new(3);

    std::os::unix::fs::symlink(&disk.directory, cluster.data(1)).expect("a link to the disk");
    cluster.start_all();
    cluster.wait_until_led();
    wait_until("node 1 leads shard 0", || cluster.leads(1, 0));
    let load = Load::start_with(&cluster, "load", RATE, &["--timeout-ms", "2000"]);
    load.wait_until_acks(ACKS);

    let frozen = Frozen::new(disk.directory.clone());
    let at_ms = now_ms();
    cluster.wait_until_logged(1, "DiskHangs");
    load.wait_until_resumed(now_ms());
    let acks = load.acks();
    let stalled_ms = acks.longest_stall_ms(0, at_ms, now_ms());
    println!("shard 0 without an ack for {stalled_ms} ms");
    load.wait_until_acks(ACKS);
    let roles = cluster.roles(1);
    assert!(roles.iter().all(|role| role != "leader"), "{roles:?}");

    drop(frozen);
    cluster.wait_until_logged(1, "DiskAnswers");
    let run = load.finish();
    cluster.wait_until_equal();
    cluster.stop_all();
    verify(&cluster, &run);
    println!("acked {}, all there", run.records("acked"));
}
