//! Seven more clients with their default settings, each through the same story.
//!
//! Each program in `clients/` takes the brokers, and then `produce CODEC` or `consume COUNT`. The
//! first sends each line of its input to `orders`, as key and value, with the header `from=shop`.
//! The second prints so many values as the group `billing`, and commits them.
//! `scripts/setup --kafka-clients` fetches their libraries.

use super::compacted::cleaned_topic;
use super::{consume, groups, here, java_with, numbered, produce, set_of, sites, tools};
use crate::support::{
    Cluster, PATIENCE, die_with_us, feed, finish_within, succeeds, text, wait_until,
};
use lab::local::process::Process;
use std::io::{BufRead, BufReader, Write};
use std::process::Command;

fn client(name: &str, cluster: &Cluster, words: &str) -> Command {
    let tools = tools("kafka-clients");
    let with = |program: &std::path::Path, argument: &std::path::Path| {
        let mut command = Command::new(program);
        command
            .arg(argument)
            .env("NODE_PATH", tools.join("node_modules"));
        die_with_us(&mut command);
        command
    };
    let mut command = match name {
        "java-3" => java_with(&tools.join("jars"), cluster, here("clients/Client.java")),
        "kafkajs" => with("node".as_ref(), &here("clients/client.cjs")),
        "kafka-python" | "confluent-kafka" => {
            let mut python = with(&tools.join("python/bin/python"), &here("clients/client.py"));
            python.arg(name);
            python
        }
        _ => with(&tools.join("go-clients"), name.as_ref()),
    };
    command.arg(cluster.brokers()).args(words.split(' '));
    command
}

fn sorted(lines: &str) -> String {
    let mut numbers = Vec::from_iter(lines.lines().map(|it| it.parse::<u32>().unwrap()));
    numbers.sort_unstable();
    numbers.iter().map(|it| format!("{it}\n")).collect()
}

/// The client produces in each codec, and its group resumes after the loss of a node.
fn works(name: &str, codecs: &[&str]) {
    let mut cluster = set_of(3).started();
    cluster.create("orders", 3);
    let mut sent = 0;
    for is_whole in [true, false] {
        let first = sent;
        for codec in if is_whole { codecs } else { &codecs[..1] } {
            let producer = client(name, &cluster, &format!("produce {codec}"));
            let output = feed(producer, numbered(sent..sent + 20));
            assert!(output.status.success(), "{}", text(&output.stderr));
            sent += 20;
        }
        let read = succeeds(client(name, &cluster, &format!("consume {}", sent - first)));
        assert_eq!(sorted(&read), numbered(first..sent));
        if is_whole {
            cluster.kill(1);
        }
    }
    let native = succeeds(cluster.command("read --stream orders"));
    assert_eq!(sorted(&native), numbered(0..sent));
    for line in consume(&cluster.brokers(), "orders -f %k|%s|%h\\n").lines() {
        let number = line.split('|').next().unwrap();
        assert_eq!(line, format!("{number}|{number}|from=shop"));
    }
    reads_a_compacted_topic(name);
}

/// The client reads a snapshot, and gets the record after 1,000 hidden offsets.
fn reads_a_compacted_topic(name: &str) {
    let (node, mut table) = cleaned_topic("orders", false);
    table.write(&node, [0]);
    let expected = succeeds(node.command("read --stream orders"));
    let words = format!("consume {}", expected.lines().count());
    // kafka-go waits for a commit after each of these thousands of records.
    let output = finish_within(10 * PATIENCE, client(name, &node, &words));
    assert!(output.status.success(), "{}", text(&output.stderr));
    let read = text(&output.stdout);
    let wrong = read.lines().zip(expected.lines()).find(|it| it.0 != it.1);
    assert_eq!((wrong, read.len()), (None, expected.len()), "{name}");
}

const ALL: &[&str] = &["none", "gzip", "snappy", "lz4", "zstd"];

#[test]
#[ignore = "scripts/check long runs it"]
fn three_clients_in_go_work() {
    for name in ["franz-go", "sarama", "kafka-go"] {
        works(name, ALL);
    }
}

#[test]
#[ignore = "scripts/check long runs it"]
fn two_clients_in_python_work() {
    works("kafka-python", &ALL[..2]);
    works("confluent-kafka", ALL);
}

#[test]
#[ignore = "scripts/check long runs it"]
fn librdkafka_gets_its_offsets_although_the_coordinator_has_just_moved() {
    let cluster = set_of(3).started();
    produce(&cluster.brokers(), "orders", "tea\nmilk\n");
    groups::commit_at_coordinator(&cluster.brokers(), 1);
    let mut python = Command::new(tools("kafka-clients").join("python/bin/python"));
    python.arg(here("clients/moved.py")).arg(cluster.brokers());
    die_with_us(&mut python);
    let (_process, mut input, output) = Process::start_piped(&mut python).unwrap();
    let mut lines = BufReader::new(output).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "ready");
    let coordinates = |node: &usize| cluster.log(*node).contains("coordinates the Kafka groups");
    let next = cluster.ids().find(|it| !coordinates(it)).unwrap();
    succeeds(cluster.command(&format!("promote --stream __kafka_groups 0 {next}")));
    wait_until("the coordinator has moved", || coordinates(&next));
    input.write_all(b"\n").unwrap();
    assert_eq!(lines.next().as_deref(), Some("1"));
}

#[test]
#[ignore = "scripts/check long runs it"]
fn the_java_client_of_kafka_3_works() {
    works("java-3", ALL);
}

#[test]
#[ignore = "scripts/check long runs it"]
fn kafkajs_works_and_skips_no_new_record_after_a_forced_promotion() {
    works("kafkajs", &ALL[..2]);
    let site = sites::promoted_with_a_commit_past_the_end();
    let read = succeeds(client("kafkajs", &site, "consume 200"));
    assert_eq!(read, numbered(1000..1200));
}
