//! Released configurations on empty disks, and clients whose nodes all change: nobody takes a
//! second cluster for the first, and nobody loses the first.

use super::rig::Rig;
use crate::support::gateway::Gateway;
use crate::support::{append, assert_appended, fails, feed, finish, succeeds, text, wait_until};
use millrace::blocking::{Producer, Reader};
use millrace::{NewRecord, ProducerConfig, ReaderConfig};

#[test]
fn an_erased_removed_node_acknowledges_nothing_to_a_client_that_sees_the_cluster() {
    let mut rig = Rig::by_hand(1, 1, "");
    let running = Producer::connect(rig.cluster.address(1), &ProducerConfig::new()).unwrap();
    rig.add(1);
    assert!(rig.resize(&[2], 1).contains("no present node stays"));
    rig.cluster.erase(1);
    rig.cluster.start_node_with(1, "serve --new-cluster");
    wait_until("it founds", || rig.cluster.leads(1, 0));

    let [old, new] = [1, 2].map(|node| rig.cluster.address(node));
    for both in [format!("{old},{new}"), format!("{new},{old}")] {
        let output = append(&both, 0, "lost\n", &[]);
        let said = text(&output.stderr);
        assert!(
            !output.status.success() && said.contains("two different clusters"),
            "{said}"
        );
    }
    let status = finish(rig.cluster.command("status"));
    assert!(!status.status.success() && text(&status.stdout).contains("a second cluster"));
    fails(rig.cluster.command("node list"), &["a second cluster"]);
    Gateway::start(&rig.cluster)
        .http
        .get("/healthz")
        .refused(503, "the gateway's log");
    let log = std::fs::read_to_string(rig.cluster.file("gateway.log")).unwrap();
    assert!(log.contains("two different clusters"), "{log}");

    // This producer knows only the old address, and tries it while the real node is down.
    rig.cluster.stop(2);
    let pending = running.send(NewRecord::new("kept")).unwrap();
    std::thread::sleep(std::time::Duration::from_secs(1));
    rig.cluster.start_node(2);
    pending.wait().unwrap();
    assert_eq!([rig.read(0, 1), rig.read(0, 2)], ["", "kept\n"]);
}

#[test]
fn blank_founders_that_their_cluster_dials_do_not_found() {
    let mut rig = Rig::by_hand(3, 2, "");
    rig.add(3);
    rig.resize(&[1, 2, 3, 4, 5, 6], 6);
    let number = rig.cluster.status(4)["resize"]["cluster_number"].clone();
    assert!(number.is_string());
    for node in 1..=3 {
        rig.cluster.kill(node);
        rig.cluster.erase(node);
    }
    (1..=3).for_each(|node| rig.cluster.start_node(node));
    let at_survivor = |words| rig.complete(crate::support::millrace(), 4, words);
    wait_until("the blank nodes are named", || {
        crate::support::text(&finish(at_survivor("status")).stdout).contains("shards need its disk")
    });
    succeeds(at_survivor("recover --yes"));
    let resize = rig.cluster.status(4)["resize"].clone();
    assert_eq!(resize["former_numbers"], serde_json::json!([number]));
    let number = resize["cluster_number"].clone();
    wait_until("all are back in the cluster", || {
        (1..=3).all(|node| rig.cluster.status(node)["resize"]["cluster_number"] == number)
    });
}

#[test]
fn an_idle_gateway_and_a_reader_follow_a_cluster_whose_nodes_all_change() {
    let mut rig = Rig::start(3, 1, "");
    let gateway = Gateway::start(&rig.cluster);
    gateway.http.post("/v1/shards/0", "before").ok();
    let config = ReaderConfig::new(0).follow().at_seed_or_leader();
    let mut reader = Reader::connect(rig.cluster.address(2), &config).unwrap();
    assert_eq!(reader.next_record().unwrap().unwrap().value, b"before"[..]);
    rig.add(3);
    rig.resize(&[4, 5, 6], 3);
    gateway.http.get("/healthz").ok();
    gateway.http.post("/v1/shards/0", "after").ok();
    assert_eq!(
        gateway.http.get("/v1/shards/0?format=lines").ok(),
        "before\nafter\n"
    );
    assert_eq!(reader.next_record().unwrap().unwrap().value, b"after"[..]);
}

#[test]
fn one_nodes_smaller_retention_is_refused_and_trims_nothing() {
    const SMALL: &str = "log = { retention = 'fifo', retention_bytes = 8388608 }";
    let mut rig = Rig::start(3, 1, "");
    rig.fill(0, 20);
    rig.cluster.stop(1);
    rig.cluster.set_node(1, SMALL);
    rig.cluster.start_node(1);
    wait_until("node 1 leads", || {
        finish(rig.command("promote 0 1"));
        rig.cluster.leads(1, 0)
    });
    rig.fill(0, 10);
    assert_eq!(rig.read(0, 1).lines().count(), 30 << 10);
    rig.status_says("node 1 differs from other nodes: log.retention = fifo instead of none");
    assert!(rig.cluster.log(1).contains("another retention"));

    // The new node copies the settings of node 1.
    rig.add(1);
    let words = format!("node add {}", rig.cluster.address(4));
    fails(
        rig.command(&words),
        &["log.retention = fifo instead of none"],
    );

    for node in [2, 3] {
        rig.cluster.stop(node);
        rig.cluster.set_node(node, SMALL);
        rig.cluster.start_node(node);
    }
    assert_appended(&feed(rig.command("append"), "more\n"));
    wait_until("all trim", || rig.cluster.logs(1)[0]["log_start"] != 0);
    succeeds(rig.command(&words));
}
