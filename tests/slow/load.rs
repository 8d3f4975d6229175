//! Three nodes under load: compressed batches, a power loss, a lost disk.
//!
//! The load generator keeps a ledger of every batch, and its verifier walks every file afterwards.

use crate::support::load::{Load, now_ms, verify};
use crate::support::{Cluster, append, assert_appended, lines, text};
use std::time::Duration;

/// What the client packed travels, lies and is proven packed; keyed and random records too.
#[test]
fn packed_batches_travel_and_stay_as_the_client_made_them() {
    let mut cluster = Cluster::start(3);
    let mut runs = Vec::new();
    for (name, flags) in [
        ("packed", &["--codec", "zstd", "--key-count", "1000"][..]),
        ("random", &["--codec", "zstd", "--payload", "random"][..]),
        (
            "plain",
            &["--key-count", "1000", "--key-choice", "zipf"][..],
        ),
    ] {
        let load = Load::start_with(&cluster, name, 5_000, flags);
        load.wait_until_resumed(now_ms());
        std::thread::sleep(Duration::from_secs(1));
        let run = load.finish();
        assert!(run.records("acked") > 1_000, "{name}: {}", run.report);
        runs.push((name, run));
    }
    cluster.wait_until_equal();
    cluster.stop_all();
    for (name, run) in &runs {
        verify(&cluster, run);
        let number = |key: &str| run.report[key].as_u64().expect("a number");
        let (raw, stored) = (number("raw_bytes"), number("stored_bytes"));
        let nodes = run.report["nodes"].as_array().expect("a list");
        let links = nodes
            .iter()
            .flat_map(|node| node["links"].as_array().expect("a list"));
        let sent: u64 = links
            .map(|link| link["sent_bytes"].as_u64().expect("a number"))
            .sum();
        println!("{name}: {raw} bytes, {stored} as sent by the client, {sent} on six links");
        assert_eq!(
            raw > 2 * stored,
            *name == "packed",
            "{name}: {raw} to {stored}"
        );
        // Two followers a log, block headers besides; some room for what a link sends again.
        assert!(
            (2 * stored..3 * stored).contains(&sent),
            "{name}: {stored} and {sent}"
        );
        assert!(nodes.iter().all(|node| node["records_encoded"] == 0));
    }
}

/// All nodes are killed at one instant, twice in one run; every acked record is on every node.
#[test]
fn all_nodes_lose_power_at_once() {
    let mut cluster = Cluster::start(3);
    let load = Load::start(&cluster, "load", 30_000);
    for _ in 0..2 {
        std::thread::sleep(Duration::from_secs(1));
        load.wait_until_acks(10_000);
        cluster.kill_all();
        std::thread::sleep(Duration::from_millis(300));
        let back_ms = now_ms();
        cluster.start_all();
        load.wait_until_resumed(back_ms);
    }
    let run = load.finish();
    cluster.wait_until_equal();
    cluster.stop_all();
    let verdict = verify(&cluster, &run);
    println!(
        "acked {}, all there; unknown {}, of which {} are there",
        run.records("acked"),
        run.records("unknown"),
        verdict["nodes"][0]["unknown_present"]
    );
    assert!(run.records("acked") > 30_000);
}

/// A node that followed two logs and led a third restarts with an empty directory. With only one
/// peer up, it does not count toward a majority. With both up, it copies all logs verbatim and
/// counts again.
#[test]
fn a_blank_disk_is_refilled() {
    let mut cluster = Cluster::start(3);
    let load = Load::start(&cluster, "load", 30_000);
    load.wait_until_acks(10_000);
    std::thread::sleep(Duration::from_secs(1));
    let run = load.finish();
    cluster.wait_until_equal();

    // Node 3 loses its disk while node 2 is down. A majority is running, but only a minority still
    // has the acked records.
    cluster.stop(3);
    cluster.stop(2);
    cluster.erase(3);
    cluster.start_node(3);
    let quorum = ["--level", "quorum", "--timeout-ms", "2000"];
    let output = append(&cluster.address(1), 0, lines(0, 1), &quorum);
    let said = text(&output.stderr);
    assert_eq!(
        output.status.code(),
        Some(1),
        "acked without a majority: {said}"
    );
    assert!(
        said.contains("1 unknown") || said.contains("1 failed"),
        "{said}"
    );
    let roles = cluster.roles(3);
    assert!(
        roles.len() == 3 && roles[2] != "leader",
        "leads without a history: {roles:?}"
    );

    cluster.start_node(2);
    cluster.wait_until_led();
    cluster.wait_until_equal();

    // It counts again, as a follower and as a leader: without node 2 there is no other majority.
    cluster.stop(2);
    let patient = ["--level", "quorum", "--timeout-ms", "10000"];
    assert_appended(&append(&cluster.address(1), 0, lines(0, 1000), &patient));
    assert_appended(&append(&cluster.address(3), 2, lines(2, 1000), &patient));
    cluster.start_node(2);
    cluster.wait_until_led();

    // And once more under load: node 1 loses the log that it leads while the others go on.
    let load = Load::start(&cluster, "more", 30_000);
    load.wait_until_acks(10_000);
    cluster.stop(1);
    cluster.erase(1);
    cluster.start_node(1);
    load.wait_until_resumed(now_ms());
    let more = load.finish();
    cluster.wait_until_equal();
    cluster.stop_all();
    verify(&cluster, &run);
    verify(&cluster, &more);
}

mod chaos {
    use crate::chaos::{GAP_MS, chaos};

    /// Leaders change one after the other under load, and no account of credit is wrong.
    #[test]
    fn leaders_change_under_load() {
        let said = chaos(&[
            "--leader-changes",
            "10",
            "--rate",
            "1200",
            "--gap-ms",
            GAP_MS,
        ]);
        assert!(said.contains("exact") && !said.contains("DIFFER"));
    }
}
