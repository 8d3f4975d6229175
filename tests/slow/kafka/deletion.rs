//! DeleteRecords beside elections, rights, `status` and backups. `storage_stories.py` compares its
//! answers with Kafka's.

use super::raw::{python, runs};
use super::{consume, numbered, produce, set_of};
use crate::support::{Cluster, finish, millrace, succeeds, text, wait_until};

/// Whoever may append to it may delete its records.
const TOPIC: &str = "words-repartition";

/// The error code and the offset that `deletion.py` prints.
#[track_caller]
fn ask(cluster: &Cluster, topic: &str, action: &str, number: i64) -> String {
    let arguments = [&*cluster.brokers(), topic, action, &number.to_string()];
    runs(python("deletion.py", &arguments)).trim().to_owned()
}

/// What a node says of the topic's only shard.
fn shard(cluster: &Cluster, node: usize) -> serde_json::Value {
    let mut logs = cluster.logs(node).into_iter();
    logs.find(|it| it["stream"]["name"] == TOPIC).unwrap()
}

#[test]
fn the_earliest_offset_survives_elections_and_a_restart_of_all() {
    let mut cluster = set_of(3).started();
    produce(&cluster.brokers(), TOPIC, numbered(0..10));
    assert_eq!(ask(&cluster, TOPIC, "delete", 7), "0 7");
    let starts_at_7 = |cluster: &Cluster| {
        // 1 is OFFSET_OUT_OF_RANGE.
        assert_eq!(ask(cluster, TOPIC, "fetch", 6), "1 -1");
        assert_eq!(ask(cluster, TOPIC, "fetch", 7), "0 7");
        assert_eq!(ask(cluster, TOPIC, "list", -2), "0 7");
    };
    let leads = |node: &usize| shard(&cluster, *node)["role"] == "leader";
    let leader = cluster.ids().find(leads).unwrap();
    cluster.kill(leader);
    starts_at_7(&cluster);
    cluster.kill_all();
    cluster.start_all();
    starts_at_7(&cluster);
    assert_eq!(consume(&cluster.brokers(), TOPIC), numbered(7..10));
}

#[test]
fn only_control_deletes_records_of_other_topics_or_moves_the_cursor() {
    let cluster = set_of(1).started();
    for topic in [TOPIC, "orders"] {
        produce(&cluster.brokers(), topic, numbered(0..10));
    }
    // 29 is TOPIC_AUTHORIZATION_FAILED.
    assert_eq!(ask(&cluster, "orders", "delete", 7), "29 -1");
    assert_eq!(ask(&cluster, TOPIC, "delete", 7), "0 7");
    for (verb, stream, more) in [
        ("set", "orders", " --from end"),
        ("set", TOPIC, " --from end"),
        ("delete", TOPIC, ""),
    ] {
        // The node's own user has every right but `control`.
        let (mut own_user, nodes) = (millrace(), cluster.address(1));
        let words = format!("cursor {verb} __deleted --stream {stream} --node {nodes}{more}");
        own_user.args(words.split(' '));
        let said = text(&finish(own_user).stderr);
        assert!(said.contains("the right `control`"), "{words}: {said}");
    }
    assert_eq!(consume(&cluster.brokers(), "orders"), numbered(0..10));
    succeeds(cluster.command(&format!("cursor delete __deleted --stream {TOPIC}")));
    wait_until("the untrimmed records are back", || {
        ask(&cluster, TOPIC, "list", -2) == "0 0"
    });
}

#[test]
fn deleted_segments_go_and_only_a_gap_above_them_fails_a_backup() {
    let cluster = set_of(1).started();
    cluster.create(TOPIC, 1);
    let first_offset = || shard(&cluster, 1)["log_start_offset"].as_u64().unwrap();
    cluster.fill_mib(TOPIC, 1);
    cluster.back_up();
    // A MiB is 32 records, and a segment has 4 MiB.
    cluster.fill_mib(TOPIC, 13);
    assert_eq!(ask(&cluster, TOPIC, "delete", -1), "0 448");
    wait_until("three segments are trimmed", || first_offset() > 320);
    cluster.back_up();

    cluster.fill_mib(TOPIC, 20);
    succeeds(cluster.command(&format!("stream set {TOPIC} --retention-bytes 8MiB --yes")));
    wait_until("retention has passed the cursor", || first_offset() > 448);
    let status = succeeds(cluster.command("status"));
    assert!(!status.contains("__deleted"), "{status}");
    let words = format!("backup --to {}", cluster.file("backup").display());
    let output = finish(cluster.command(&words));
    assert_eq!(output.status.code(), Some(1), "{output:?}");
}
