//! The commands of `docs/operating/forward.md`. `init` makes the edge node and its target.

use super::Runbook;
use crate::support::machine::Machine;
use crate::support::{assert_appended, feed, finish, ports, succeeds, text, wait_until};
use std::fs;

/// A running node with the bucket `name`, and the address of the bucket's API.
fn with_bucket(name: &str) -> (Machine, String) {
    let api = format!("127.0.0.1:{}", ports::reserve(1));
    let [machine] = Machine::cluster(&format!(
        "--set bucket.name={name} --set bucket.listen={api}"
    ));
    succeeds(machine.command("status --wait 20"));
    (machine, api)
}

fn wait_until_entry_holds(machine: &Machine, entry: &str, values: &str) {
    wait_until(values, || {
        text(&finish(machine.command(&format!("read --entry {entry}"))).stdout) == values
    });
}

#[test]
fn an_edge_node_forwards_new_and_older_records() {
    let (central, api) = with_bucket("central");
    let (mut edge, _) = with_bucket("source-bucket");
    let older = edge.command("append --key camera-2 --label anomaly=true");
    assert_appended(&feed(older, "older\n"));

    let mut book = Runbook::of("forward.md", "Forwarding to a central store");
    let new = "millrace token new edge --append=default --read=default";
    fs::write(
        edge.file("cloud-token"),
        succeeds(book.typed(&central, new)),
    )
    .unwrap();
    wait_until("the target knows the token", || {
        let mut read = central.command("read --shard 0 --token-file");
        read.arg(edge.file("cloud-token"));
        finish(read).status.success()
    });
    book.set("https://central.example:8383", format!("http://{api}"));
    book.set("/etc/millrace/cloud-token", "cloud-token");
    book.set("127.0.0.1:7100", &edge.address);
    book.set("edge.toml", "millrace.toml");
    // The records get the time of this machine's clock.
    book.set("2026-12-24", "2020-01-01");
    edge.stop();
    let config = fs::read_to_string(edge.file("millrace.toml")).unwrap();
    fs::write(
        edge.file("millrace.toml"),
        config + &book.block("[[forward]]"),
    )
    .unwrap();
    succeeds(book.typed(&edge, "millrace check --config edge.toml"));
    edge.start();
    succeeds(edge.command("status --wait 20"));

    fs::write(edge.file("events"), "newer\n").unwrap();
    let append =
        "millrace append --key camera-1 --label anomaly=true --node 127.0.0.1:7100 < events";
    succeeds(book.typed(&edge, append));
    wait_until_entry_holds(&central, "camera-1", "newer\n");
    let read = "millrace read --entry camera-1 --from-time 2026-12-24 --node 127.0.0.1:7100";
    assert_eq!(succeeds(book.typed(&edge, read)), "newer\n");
    let list = succeeds(book.typed(&edge, "millrace forward list --node 127.0.0.1:7100"));
    assert!(list.contains("copy-to-cloud"), "{list}");

    let mut book = Runbook::of("forward.md", "Which records");
    book.set("edge:7100", &edge.address);
    book.set("2026-12-01", "2020-01-01");
    let backfill = "millrace forward backfill copy-to-cloud --from-time 2026-12-01 \
                    --entries 'camera-*' --node edge:7100";
    succeeds(book.typed(&edge, backfill));
    wait_until_entry_holds(&central, "camera-2", "older\n");
}

#[test]
fn curl_writes_and_reads_a_record() {
    let (machine, api) = with_bucket("source-bucket");
    let mut book = Runbook::of("forward.md", "The HTTP API");
    book.set("127.0.0.1:8383", api);
    let url = "'http://127.0.0.1:8383/api/v1/b/source-bucket/camera-1?ts=1'";
    let write = format!("curl -d 'a value' -H 'x-reduct-label-kind: test' {url}");
    assert_eq!(succeeds(book.typed(&machine, &write)), "");
    let read = succeeds(book.typed(&machine, &format!("curl {url}")));
    assert_eq!(read, "a value");
}
