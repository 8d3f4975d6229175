//! The runbooks of `docs/operating/star.md`. The primary and the secondary refuse clients
//! without TLS and a token.

use super::{Runbook, cluster};
use crate::support::machine::Machine;
use crate::support::payments::Flow;
use crate::support::{assert_appended, feed, finish, succeeds, text, wait_until};
use std::fs;

fn wait_until_holds(machine: &Machine, records: &str) {
    wait_until(records, || {
        text(&finish(machine.command("read --shard 0")).stdout) == records
    });
}

fn append(machine: &Machine, record: &str) {
    assert_appended(&feed(machine.command("append --shard 0"), record));
}

/// A star that holds the record `one`.
fn star<const N: usize>() -> ([Machine; N], Machine) {
    let primary: [Machine; N] = cluster();
    let [b] = primary[0].second_site();
    wait_until_holds(&b, "one\n");
    (primary, b)
}

fn wait_until_well(machine: &Machine) {
    let mut book = Runbook::of("star.md", "Watch it");
    book.set("HOST:PORT", &machine.address);
    wait_until("the star is well", || {
        let show = book.typed(machine, "millrace star show --node HOST:PORT");
        finish(show).status.success()
    });
}

#[test]
fn a_secondary_is_added_leads_and_is_removed() {
    let ([a, _, _], b) = &star();
    let mut book = Runbook::of("star.md", "Switch the primary");
    book.set("HOST:PORT", &a.address);
    let switch = "millrace star switch 2 --node HOST:PORT --yes";
    let flow = Flow::start(&|line| a.shell(line));
    wait_until_well(a);
    succeeds(book.typed(a, switch));
    append(b, "two\n");
    b.assert_payments_go_on();
    wait_until_holds(a, "one\ntwo\n");
    wait_until_well(a);
    book.set("switch 2", "switch 1");
    succeeds(book.typed(a, switch));
    a.assert_payments_go_on();
    flow.finish(&|line| a.shell(line));

    let mut book = Runbook::of("star.md", "Remove a secondary");
    book.set("HOST:PORT", &a.address);
    succeeds(book.typed(a, "millrace star show --toml --node HOST:PORT > star.toml"));
    let file = fs::read_to_string(a.file("star.toml")).unwrap();
    let (without_last, _) = file.rsplit_once("[[clusters]]").unwrap();
    fs::write(a.file("star.toml"), without_last).unwrap();
    succeeds(book.typed(a, "millrace star apply star.toml --yes"));
    wait_until("it is removed", || {
        text(&finish(b.command("status")).stdout).contains("was removed from its star")
    });
    succeeds(book.typed(b, "millrace star promote --force --yes"));
    append(b, "three\n");
    wait_until_holds(b, "one\ntwo\nthree\n");
    b.assert_payments_go_on();
}

#[test]
fn a_secondary_is_promoted_and_the_old_primary_returns() {
    let ([mut a], mut b) = star();
    succeeds(a.command("stream create orders --shards 1"));
    assert_appended(&feed(a.command("append --stream orders"), "coffee\n"));
    wait_until("the stream is mirrored", || {
        finish(b.command("read --stream orders")).stdout == b"coffee\n"
    });
    b.stop();
    append(&a, "unmirrored\n");
    assert_appended(&feed(a.command("append --stream orders"), "tea\n"));
    a.assert_payments_go_on();
    a.kill();
    b.start();

    let mut book = Runbook::of("star.md", "The primary is gone");
    book.set("b1.example:7200", &b.address);
    let promote = "millrace star promote --force --node b1.example:7200";
    let shown = text(&finish(book.typed(&b, promote)).stdout);
    assert!(shown.contains("cluster 2"), "{shown}");
    succeeds(book.typed(&b, &format!("{promote} --yes")));
    b.assert_payments_go_on();

    a.start();
    wait_until("it has diverged", || {
        text(&finish(a.command("status")).stdout).contains("diverged")
    });
    a.stop();
    let mut book = Runbook::of("star.md", "The old primary is back");
    book.set("b1.example:7200", &b.address);
    let rejoin = "millrace star rejoin --node b1.example:7200 --dump lost.jsonl --yes";
    succeeds(book.typed(&a, rejoin));
    a.start();
    let again = "millrace append --format json --node b1.example:7200 < lost.jsonl";
    succeeds(book.typed(&a, again));
    assert_eq!(succeeds(b.command("read --stream orders")), "coffee\ntea\n");
    // The old primary's last visit took the same numbers as the new primary's first.
    let payments = succeeds(b.command("read --stream payments"));
    assert_eq!(payments, "0\n1\n2\n3\n2\n3\n");
    wait_until_holds(&a, "one\nunmirrored\n");
    wait_until_well(&a);
}

#[test]
fn the_records_before_a_gap_are_dumped_and_removed() {
    let ([mut a], mut b) = star();
    b.stop();
    a.stop();
    a.start_with(a.command("serve --set log.retention=fifo --set log.retention_bytes=8388608"));
    append(&a, &("x".repeat(500_000) + "\n").repeat(32));
    wait_until("the trim", || {
        finish(a.command("read --shard 0")).stdout.starts_with(b"x")
    });
    b.start();
    let status = || text(&finish(b.command("status")).stdout);
    wait_until("the warning", || status().contains("millrace dump"));
    let said = status();
    let mut printed = said.split('`');
    let folder = printed
        .find_map(|it| it.strip_prefix("millrace dump "))
        .unwrap();

    let mut book = Runbook::of("operations.md", "Look at records in salvaged");
    book.set("FOLDER", folder);
    succeeds(book.typed(&b, "millrace dump FOLDER > kept.jsonl"));
    let kept = fs::read_to_string(b.file("kept.jsonl")).unwrap();
    assert_appended(&feed(a.command("append --format json"), kept));
    wait_until("the record is back", || {
        finish(b.command("read --shard 0"))
            .stdout
            .ends_with(b"x\none\n")
    });
    fs::remove_dir_all(b.file(folder.trim_matches('\''))).unwrap();
    wait_until("the warning ends", || !status().contains("millrace dump"));
}
