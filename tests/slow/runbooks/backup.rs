//! The runbooks of `docs/operating/backup.md`.

use super::{Runbook, assert_works, cluster};
use crate::support::machine::Machine;
use crate::support::{assert_appended, fails, feed, finish, succeeds, text, wait_until};
use serde_json::Value;

/// Takes and checks a backup in this machine's folder. Returns where it is.
fn back_up(machine: &Machine) -> String {
    let folder = machine.file("backup").display().to_string();
    let mut book = Runbook::of("backup.md", "Take a backup");
    book.set("10.0.0.1:7100", &machine.address);
    book.set("/backup/millrace", &folder);
    let take = "millrace backup --node 10.0.0.1:7100 --to /backup/millrace --keep 30d";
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
    let shards = Vec::from_iter((0..7).filter(|shard| holds(&lost, *shard)));
    lost.wipe();
    lost.start();
    wait_until("status names the fix", || {
        text(&finish(other.command("status")).stdout).contains("--shard")
    });
    let mut book = Runbook::of("backup.md", "One shard");
    crate::support::fails(
        book.typed(&other, "millrace recover --yes"),
        &["no copy is left"],
    );
    lost.stop();
    book.set("/backup/millrace", folder);
    for shard in shards {
        let stream = if shard < 2 { " --stream default" } else { "" };
        book.set("--shard 3", format!("--shard {shard}{stream}"));
        succeeds(book.typed(&lost, "millrace restore --from /backup/millrace --shard 3"));
    }
    lost.start();
    assert_works(&other);
}

/// Appends these lines to a shard of `orders`.
fn order(machine: &Machine, shard: u16, lines: &str) {
    let append = machine.command(&format!("append --stream orders --shard {shard}"));
    assert_appended(&feed(append, lines));
}

/// Types the undo, with this command as its first step.
fn undo(machine: &Machine, first: &str) {
    let mut book = Runbook::of("backup.md", "Undo a delete or a wrong limit");
    book.set("10.0.0.1:7100", &machine.address);
    book.set("/backup/millrace", "backup");
    for line in [
        first,
        "millrace backup --node 10.0.0.1:7100 --to /backup/millrace",
        "millrace dump /backup/millrace --stream orders --removed-within 1d | millrace append \
         --format json",
    ] {
        succeeds(book.typed(machine, line));
    }
}

fn orders(machine: &Machine, shard: u16) -> String {
    succeeds(machine.command(&format!(
        "read --stream orders --shard {shard} --level confirmed"
    )))
}

#[test]
fn a_mistyped_limit_is_undone_after_another_backup() {
    let [a] = cluster();
    succeeds(a.command("stream create orders"));
    let lines = String::from_iter((0..3000).map(|it| format!("{it:05000}\n")));
    order(&a, 0, &lines);
    back_up(&a);
    fails(
        a.command("dump backup --stream orders --removed-within 1d"),
        &["run `millrace backup`"],
    );
    succeeds(a.command("stream set orders --retention-bytes 10MiB --yes"));
    wait_until("the trim", || {
        let status: Value = serde_json::from_str(&succeeds(a.command("status --json"))).unwrap();
        status["shards"][5]["log_start_offset"].as_u64() > Some(0)
    });
    back_up(&a);
    let left = orders(&a, 0);
    undo(
        &a,
        "millrace stream set orders --retention-bytes 10GiB --yes",
    );
    assert!(orders(&a, 0) == left.clone() + lines.strip_suffix(&left).unwrap());
}

#[test]
fn a_deleted_stream_is_undone_after_another_backup() {
    let [a] = cluster();
    let (create, lines) = ("stream create orders --shards 2", ["a\nb\n", "c\n"]);
    succeeds(a.command(create));
    (0..)
        .zip(lines)
        .for_each(|(shard, lines)| order(&a, shard, lines));
    back_up(&a);
    succeeds(a.command("stream delete orders --yes"));
    back_up(&a);
    fails(
        a.command("dump backup --stream order"),
        &["default, orders"],
    );
    assert_eq!(
        succeeds(a.command("dump backup --stream orders --shard 1"))
            .lines()
            .count(),
        1
    );
    undo(&a, &format!("millrace {create}"));
    assert_eq!([0, 1].map(|shard| orders(&a, shard)), lines);
    assert_works(&a);
}
