//! Kafka's groups beside the rest of the product: new topics, salvage, retention and full disks.

use super::{consume_in_group, here, java, kcat, numbered, produce, set_of, tools};
use crate::mount::Mount;
use crate::support::{Cluster, die_with_us, http, succeeds, text, wait_until};
use std::fs;
use std::io::Write;
use std::os::unix::fs::{FileExt, symlink};
use std::process::Command;

/// Runs a case of `groups.py`, which has its own time limits.
#[track_caller]
pub fn run(case: &str, brokers: &str, arguments: &[&str]) {
    let mut python = Command::new("python3");
    python.arg("-B").arg(here("groups.py"));
    python.args([case, brokers]).args(arguments);
    python.env("KAFKA_JARS", tools("kafka"));
    die_with_us(&mut python);
    let output = python.output().expect("python3 starts");
    print!("{}", text(&output.stdout));
    assert!(output.status.success(), "{case}: {}", text(&output.stderr));
}

/// Sets the offset of the group `billing` in the first partition of `orders`.
#[track_caller]
pub fn commit(brokers: &str, offset: u64) {
    let offset = offset.to_string();
    run("commit", brokers, &[&offset, &offset]);
}

/// The same in a set. Every other node must tell librdkafka to ask again elsewhere.
#[track_caller]
pub fn commit_at_coordinator(brokers: &str, offset: u64) {
    run("elsewhere", brokers, &[&offset.to_string()]);
}

fn reported(node: &Cluster, field: &str) -> Option<u64> {
    node.status(1)["kafka"]["groups"][0][field].as_u64()
}

#[test]
fn a_topic_that_another_node_has_made_anew_has_no_offset_and_keeps_commits() {
    let mut set = set_of(3);
    set.let_anyone_control();
    set.start_all();
    run("recreated", &set.brokers(), &[]);
    produce(&set.brokers(), "orders", "tea\n");
    commit_at_coordinator(&set.brokers(), 1);
}

#[test]
fn a_group_skips_no_new_record_after_a_salvage() {
    let mut node = set_of(1).started();
    produce(&node.brokers(), "orders", numbered(0..50));
    produce(&node.brokers(), "orders", "damaged\n".repeat(50));
    commit(&node.brokers(), 100);
    node.stop(1);
    // The pool begins after `default` and the catalog, and its first log has the groups.
    let log = format!("{}-3", node.id);
    let segments = node.segments(1, &log);
    let (name, bytes) = segments.last_key_value().unwrap();
    let at = bytes.windows(7).position(|it| it == b"damaged").unwrap();
    let path = node.data(1).join(&log).join(name);
    let file = fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(b"!", at as u64).unwrap();
    succeeds(node.command_on(1, &format!("salvage --log {log} --yes")));
    node.start_all();
    produce(&node.brokers(), "orders", numbered(1000..1100));
    wait_until("the lag counts all new records", || {
        reported(&node, "lag") == Some(100)
    });
    let read = consume_in_group(&node.brokers(), "orders");
    assert_eq!(read, numbered(1000..1100));
}

#[test]
fn status_warns_of_a_group_that_retention_has_overtaken() {
    let node = set_of(1).started();
    succeeds(node.command("stream create orders --retention-bytes 8MiB"));
    produce(&node.brokers(), "orders", numbered(0..20));
    let words = "-G billing -c 20 -q -X auto.offset.reset=earliest orders";
    succeeds(kcat(&node.brokers(), words));
    node.fill_mib("orders", 20);
    node.wait_until_status_says("Kafka group billing has missed");
    wait_until("the lag includes the missed records", || {
        let mut logs = node.logs(1).into_iter();
        let log = logs.find(|it| it["stream"]["name"] == "orders").unwrap();
        let beyond = |field: &str| log[field].as_u64().map(|it| it - 20);
        reported(&node, "lag") == beyond("committed_offset")
            && reported(&node, "missed") == beyond("log_start_offset")
    });
    let (_, metrics) = http::get(&node, 1, "/metrics");
    for field in ["lag", "missed"] {
        let name = format!("millrace_kafka_group_{field}_records{{");
        let line = metrics.lines().find(|it| it.starts_with(&name)).unwrap();
        assert!(!line.ends_with(" 0"), "{line}");
    }

    let said = succeeds(node.command("status"));
    let (_, fix) = said.split_once("`kafka-consumer-groups ").unwrap();
    let mut tool = java(
        &node,
        "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand",
    );
    tool.args(fix.split_once('`').unwrap().0.split_whitespace());
    succeeds(tool);
    wait_until("the printed fix has ended the warning", || {
        reported(&node, "missed") == Some(0)
    });
}

/// The commits need three segments, so the groups' log must use its files again.
#[test]
fn a_group_commits_each_record_on_a_full_disk() {
    let disk = Mount::ext4(32 << 20);
    let node = set_of(1).with("log = { segment_bytes = 1048576, max_block_bytes = 262144 }");
    fs::create_dir(disk.directory.join("data")).unwrap();
    symlink(disk.directory.join("data"), node.data(1)).unwrap();
    let mut node = node.started();
    produce(&node.brokers(), "orders", numbered(0..800));
    commit(&node.brokers(), 0);
    let mut ballast = fs::File::create(disk.directory.join("ballast")).unwrap();
    while ballast.write_all(&[1; 4096]).is_ok() {}
    drop(ballast);
    run("commit", &node.brokers(), &["1", "700"]);
    node.kill(1);
    node.start_node(1);
    let read = consume_in_group(&node.brokers(), "orders");
    assert_eq!(read, numbered(700..800));
    node.kill_all();
}

#[test]
fn a_token_deletes_no_offset_in_a_topic_that_it_may_not_read() {
    let node = set_of(1).started();
    let (brokers, path) = (node.brokers(), node.file("limited.token"));
    let mut new = node.command_on(1, "token new limited --read=mine --cursors=billing,own");
    new.arg("--out").arg(&path);
    succeeds(new);
    run(
        "deleted",
        &brokers,
        &[fs::read_to_string(path).unwrap().trim()],
    );
    node.wait_until_logged(1, "--read=orders");
}

#[test]
fn a_node_that_has_just_started_lists_the_groups_or_an_error() {
    let mut node = set_of(1).started();
    let brokers = node.brokers();
    produce(&brokers, "orders", "tea\n");
    commit(&brokers, 1);
    // Two timers decide whether the port opens before the topics are known.
    for _ in 0..3 {
        node.stop(1);
        std::thread::scope(|scope| {
            scope.spawn(|| run("listed", &brokers, &[]));
            node.start_node(1);
        });
    }
}

fn fill_table(name_bytes: &str) {
    let node = set_of(1).with("kafka.memory_bytes = 67108864").started();
    let pid = node.node(1).pid().to_string();
    run("many", &node.brokers(), &[&pid, name_bytes]);
}

fn join_and_restart(members: &str) {
    let mut node = set_of(1).started();
    run("crowd", &node.brokers(), &[members]);
    node.kill(1);
    node.start_node(1);
    run("described", &node.brokers(), &[members]);
}

#[test]
fn groups_with_long_names_and_their_lists_stay_within_the_budget() {
    fill_table("1000");
}

#[test]
fn a_group_that_exceeds_a_batch_outlives_its_coordinator() {
    join_and_restart("100");
}

mod timed {
    #[test]
    #[ignore = "scripts/check long runs it"]
    fn groups_with_short_names_and_their_lists_stay_within_the_budget() {
        super::fill_table("8");
    }

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn a_thousand_consumers_of_200_topics_join_one_group() {
        super::join_and_restart("1000");
    }
}
