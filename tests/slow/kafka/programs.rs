//! The programs around Kafka at three closed nodes, through a kill of each node and of all.
//!
//! Each test is a Python file in `programs/`, which starts its program and judges the records. This
//! file gives it a cluster, and carries out the orders that `programs/harness.py` prints.
//! `scripts/setup --kafka-programs` fetches the programs.

use super::raw::start_kafka;
use super::{QUICK_JAVA, free_address, here, set_of, tools};
use crate::support::{Cluster, PATIENCE, die_with_us, succeeds};
use lab::local::process::Process;
use std::io::{BufRead, BufReader, Write};
use std::process::Command;

/// A second site takes the first one's blocks.
const SITE: &str = "log = { segment_bytes = 4194304, max_block_bytes = 1048576 }\nstar.origin = 7";

/// Three nodes as `init --secure-clients` leaves them, and their Kafka ports.
fn closed_set(partitions: u16) -> (Cluster, String) {
    let mut cluster = set_of(3).pool(partitions).started();
    let brokers = cluster.brokers();
    cluster.stop_all();
    (cluster.with("access.own_user = false").started(), brokers)
}

fn runs(script: &str, partitions: u16) {
    let (mut cluster, brokers) = closed_set(partitions);
    let programs = tools("kafka-programs");
    let mut python = Command::new(programs.join("python/bin/python"));
    python.arg("-B").arg(here("programs").join(script));
    python.current_dir(cluster.file(""));
    python.env("BROKERS", brokers).env("PROGRAMS", programs);
    python.env("CA_FILE", cluster.home(1).ca_file());
    python.env("KAFKA_JARS", tools("kafka"));
    python.env("JAVA_FLAGS", QUICK_JAVA);
    die_with_us(&mut python);
    let (mut process, mut answers, orders) = Process::start_piped(&mut python).unwrap();
    let (mut kafkas, mut sites) = (Vec::new(), Vec::new());
    for order in BufReader::new(orders).lines().map(Result::unwrap) {
        let mut answer = String::new();
        match order.split_once(' ').unwrap_or((&order, "")) {
            ("kill", "all") => cluster.kill_all(),
            ("start", "all") => cluster.start_all(),
            ("kill", node) => cluster.kill(node.parse().unwrap()),
            ("start", "kafka") => {
                let (kafka, address) = start_kafka(&cluster);
                kafkas.push(kafka);
                answer = address;
            }
            ("start", node) => cluster.start_node(node.parse().unwrap()),
            ("settle", "") => _ = succeeds(cluster.command("status --wait 25")),
            ("restore", "") => {
                cluster.back_up();
                // The steps from here on ask for the status without a token.
                cluster.set("access.own_user = true");
                cluster.restore();
                succeeds(cluster.command("stream repair"));
            }
            // The old primary sends its clients on.
            ("switch", "") => {
                let site = cluster.secondary(2, 1).with_kafka().with(SITE).started();
                cluster.apply(&[&site]);
                cluster.switch_to(&site);
                sites.push(site);
            }
            ("reserve", "port") => answer = free_address(),
            ("millrace", words) => {
                let mut command = cluster.command_on(1, words);
                command.current_dir(cluster.file(""));
                succeeds(command);
            }
            _ => panic!("{script} gives the unknown order {order:?}"),
        }
        writeln!(answers, "{answer}").unwrap();
    }
    let has_passed = process.wait(PATIENCE).is_some_and(|it| it.success());
    assert!(has_passed, "{script} has failed; its reason is above");
}

#[test]
#[ignore = "scripts/check long runs it"]
fn debezium_in_distributed_connect_delivers_every_change() {
    // Connect's own topics have 31 partitions.
    runs("debezium.py", 40);
}

#[test]
#[ignore = "scripts/check long runs it"]
fn kafka_streams_restores_its_counts_and_empties_its_repartition_topic() {
    runs("kafka_streams.py", 24);
}

#[test]
#[ignore = "scripts/check long runs it"]
fn quix_streams_restores_its_counts() {
    runs("quix_streams.py", 16);
}

#[test]
#[ignore = "scripts/check long runs it"]
fn mirror_maker_moves_topics_and_a_group_in_and_out_by_the_manual() {
    runs("mirror_maker.py", 48);
}
