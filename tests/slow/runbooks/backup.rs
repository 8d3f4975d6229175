//! The runbooks of `docs/operating/backup.md`.

use super::{Runbook, assert_works, cluster};
use crate::support::machine::Machine;
use crate::support::{finish, succeeds, text, wait_until};
use serde_json::Value;

/// Takes and checks a backup in this machine's folder. Returns where it is.
fn back_up(machine: &Machine) -> String {
    let folder = machine.file("backup").display().to_string();
    let mut book = Runbook::of("backup.md", "Take a backup");
    book.set("10.0.0.1:7100", &machine.address);
    book.set("/backup/millrace", &folder);
    let take = "millrace backup --node 10.0.0.1:7100 --to /backup/millrace";
    assert!(succeeds(book.typed(machine, take)).contains("offsets 0 to 1,"));
    let mut book = Runbook::of("backup.md", "Check a backup");
    book.set("/backup/millrace", &folder);
    succeeds(book.typed(machine, "millrace backup --verify /backup/millrace"));
    folder
}

#[test]
fn a_cluster_that_lost_all_disks_is_restored() {
    let mut machines = cluster::<3>();
    let folder = back_up(&machines[0]);
    machines.iter_mut().for_each(Machine::wipe);
    let [mut a, mut b, mut c] = machines;
    b.start();
    c.start();
    let mut book = Runbook::of("by-hand.md", "Restore");
    book.set("restore", "restore --new-cluster");
    book.set("/backup/millrace", folder);

    succeeds(book.typed(&a, "millrace restore --from /backup/millrace"));
    a.start();
    succeeds(a.command(&format!("node add {} {}", b.address, c.address)));
    succeeds(book.typed(&a, "millrace stream repair"));
    assert_works(&c);
}

#[test]
fn lost_shards_are_restored_while_the_others_live_on() {
    let [a, b] = cluster();
    succeeds(a.command(&format!("node add {} --copies 1", b.address)));
    let folder = back_up(&a);
    let holds = |machine: &Machine, shard: u16| {
        let status = succeeds(machine.command("status --json"));
        let status: Value = serde_json::from_str(&status).unwrap();
        status["shards"][usize::from(shard)]["role"] != "idle"
    };
    let (mut lost, other) = if holds(&a, 0) { (a, b) } else { (b, a) };
    let shards = Vec::from_iter((0..5).filter(|shard| holds(&lost, *shard)));
    lost.wipe();
    lost.start();
    wait_until("status names the fix", || {
        text(&finish(other.command("status")).stdout).contains("--shard")
    });
    lost.stop();
    let mut book = Runbook::of("backup.md", "One shard");
    book.set("/backup/millrace", folder);
    for shard in shards {
        book.set("--shard 3", format!("--shard {shard}"));
        succeeds(book.typed(&lost, "millrace restore --from /backup/millrace --shard 3"));
    }
    lost.start();
    assert_works(&other);
}
