//! The runbooks of `docs/operating/operations.md`. `released_program.rs` has the upgrade.

use super::{Runbook, assert_works, cluster};
use crate::support::machine::Machine;
use crate::support::payments::{self, Reading};
use crate::support::{assert_appended, copies, feed, finish, succeeds, text, wait_until};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;

/// Changes a byte of this record in shard 0 of a stopped node.
fn damage(machine: &Machine, record: &str) {
    let log = machine.file("data/1-0");
    let (name, bytes) = copies::segments(&log).pop_first().unwrap();
    let mut windows = bytes.windows(record.len());
    let at = windows.position(|it| it == record.as_bytes()).unwrap();
    let file = File::options().write(true).open(log.join(name)).unwrap();
    file.write_all_at(b"!", at as u64).unwrap();
}

/// The group's next records in shard 0.
#[track_caller]
fn assert_kafka_group_reads(machine: &Machine, lines: &str) {
    let shell = |line: &str| machine.shell(line);
    payments::assert_group_reads(&shell, Reading::Assigned, "default", lines);
}

fn wait_until_status_says(machine: &Machine, words: &str) {
    wait_until(words, || {
        text(&finish(machine.command("status")).stdout).contains(words)
    });
}

#[test]
fn a_running_cluster_takes_every_order() {
    let [a, b, c] = cluster();

    let mut book = Runbook::of("operations.md", "Move a leader");
    book.set("SHARD", 0);
    book.set("NODE", 3);
    let said = succeeds(book.typed(&b, "millrace promote SHARD NODE"));
    assert!(said.contains("node 3"), "{said}");

    let mut book = Runbook::of("operations.md", "Slow down a catch-up");
    book.set("BYTES_PER_S", 1_000_000);
    book.set("HOST:PORT", &c.address);
    succeeds(book.typed(&a, "millrace link catch-up BYTES_PER_S --node HOST:PORT"));

    succeeds(a.command("stream create orders --shards 1"));
    let mut book = Runbook::of("operations.md", "Retention");
    let set = "millrace stream set orders --retention-bytes 10GiB --retention-age 7d --yes";
    succeeds(book.typed(&c, set));
    let said = succeeds(a.command("stream list"));
    assert!(said.contains("10") && said.contains("GiB"), "{said}");

    let mut book = Runbook::of("operations.md", "Repair damaged blocks");
    book.set("HOST:PORT", &b.address);
    succeeds(book.typed(&a, "millrace scrub --node HOST:PORT"));
    succeeds(book.typed(&a, "millrace scrub --repair --node HOST:PORT"));
    succeeds(book.typed(&a, "millrace scrub --now --node HOST:PORT"));

    let mut book = Runbook::of("operations.md", "Pause a link");
    book.set("PEER", 2);
    book.set("HOST:PORT", &c.address);
    let pause = "millrace link pause PEER --node HOST:PORT";
    succeeds(book.typed(&a, pause));
    wait_until_status_says(&a, "paused");
    book.set("pause", "resume");
    succeeds(book.typed(&a, pause));
    assert_works(&a);
}

#[test]
fn the_founder_gives_up_diverged_blocks() {
    let [mut a, b, c] = cluster();
    let mut book = Runbook::of("operations.md", "Resolve diverged logs");
    let all = [&a, &b, &c].map(|it| it.address.as_str()).join(",");
    book.set("HOST:PORT,HOST:PORT,HOST:PORT", all);
    let show = "millrace diverge show --node HOST:PORT,HOST:PORT,HOST:PORT";
    a.stop();
    succeeds(a.command("diverge resolve --config millrace.toml --log 1-0 --from 0 --keep 2 --yes"));
    a.start();
    assert_works(&a);
    assert!(succeeds(book.typed(&a, show)).contains("no log differs"));
}

#[test]
fn a_single_node_is_salvaged() {
    let [mut a] = cluster();
    assert_appended(&feed(a.command("append --shard 0"), "damaged\n"));
    assert_appended(&feed(a.command("append --shard 0"), "lost\n"));
    assert_kafka_group_reads(&a, "one\ndamaged\nlost\n");
    a.stop();
    damage(&a, "damaged");
    let mut book = Runbook::of("operations.md", "Salvage a log that no other node holds");
    book.set("FILE", "millrace.toml");
    book.set("ORIGIN-SHARD", "1-0");
    let salvage = "millrace salvage --config FILE --log ORIGIN-SHARD";
    let shown = text(&finish(book.typed(&a, salvage)).stdout);
    assert!(shown.contains("nothing was changed"), "{shown}");
    succeeds(book.typed(&a, &format!("{salvage} --yes")));
    a.start();
    assert_works(&a);
    assert_kafka_group_reads(&a, "two\n");
}

#[test]
fn a_single_node_starts_without_its_checkpoint() {
    let [mut a] = cluster();
    a.stop();
    fs::remove_file(a.file("data/1-0/checkpoint")).unwrap();
    let checked = text(&finish(a.command("check")).stdout);
    assert!(checked.contains("--new-member=0"), "{checked}");
    a.start();
    wait_until_status_says(&a, "millrace recover");
    succeeds(a.command("recover --yes"));
    assert_works(&a);
}

#[test]
fn a_shard_recovers_after_its_majority_lost_data() {
    let [a, mut b, mut c] = cluster();
    for machine in [&mut b, &mut c] {
        machine.stop();
        fs::rename(machine.file("data/1-0"), machine.file("1-0")).unwrap();
    }
    let mut book = Runbook::of("by-hand.md", "Recover without orders");
    book.set("0,3", 0);
    b.start_with(book.typed(&b, "millrace serve --new-member=0,3"));
    wait_until("shard 0 has a leader", || {
        finish(a.command("read --shard 0 --level confirmed")).stdout == b"one\n"
    });
    c.start();
    assert_works(&c);
}
