//! Raw requests: the same ones to Apache Kafka and to us, and those that no client would send.

use super::{free_address, here, java, set_of, tools};
use crate::support::{Cluster, die_with_us, succeeds, text, wait_until};
use lab::local::process::{Process, log_to};
use std::net::TcpStream;
use std::process::Command;

pub fn python(script: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new("python3");
    command.arg("-B").arg(here(script)).args(arguments);
    command.env("KAFKA_JARS", tools("kafka"));
    die_with_us(&mut command);
    command
}

/// Runs a program that must succeed, and may take minutes. It must have its own time limits.
#[track_caller]
pub fn runs(mut command: Command) -> String {
    let output = command.output().expect("the program starts");
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{command:?}: {out}{err}");
    out
}

/// A single broker of Apache Kafka, and its address.
pub fn start_kafka(beside: &Cluster) -> (Process, String) {
    let (address, controller) = (free_address(), free_address());
    let settings = format!(
        "process.roles=broker,controller\nnode.id=1\nlog.dirs=kafka\n\
         listeners=PLAINTEXT://{address},CONTROLLER://{controller}\n\
         controller.listener.names=CONTROLLER\ncontroller.quorum.bootstrap.servers={controller}\n\
         offsets.topic.replication.factor=1\noffsets.topic.num.partitions=1\n"
    );
    std::fs::write(beside.file("kafka.properties"), settings).unwrap();
    let mut format = java(beside, "kafka.tools.StorageTool");
    format.args("format --standalone -t bWlsbHJhY2Utb3JhY2xlMQ -c kafka.properties".split(' '));
    runs(format);
    let mut serve = java(beside, "kafka.Kafka");
    log_to(serve.arg("kafka.properties"), &beside.file("kafka.log")).unwrap();
    let process = Process::start(&mut serve).unwrap();
    wait_until("Kafka listens", || TcpStream::connect(&address).is_ok());
    (process, address)
}

/// Runs a case of `hardships.py`.
fn endures(case: &str, seed: u64) {
    survives(set_of(1), "hardships.py", case, seed);
}

/// Runs a case of `budgets.py`.
fn keeps_its_budget(case: &str, seed: u64) {
    survives(set_of(1).pool(40), "budgets.py", case, seed);
}

/// Runs a script at a node with the smallest budget.
fn survives(cluster: Cluster, script: &str, case: &str, seed: u64) {
    let cluster = cluster.with("kafka.memory_bytes = 67108864").started();
    let (pid, seed) = (cluster.node(1).pid().to_string(), seed.to_string());
    let said = runs(python(script, &[case, &cluster.brokers(), &pid, &seed]));
    print!("{said}");
    assert!(!cluster.log(1).contains("panicked"), "{}", cluster.log(1));
    succeeds(cluster.command("status"));
}

#[test]
fn forgotten_producers_go_on() {
    endures("forgotten", 0);
}

#[test]
fn a_fetch_that_does_not_wait_finds_what_was_just_acknowledged() {
    endures("hasty", 0);
}

mod alone {
    #[test]
    fn bombs_and_stalled_consumers_stay_within_the_budget() {
        super::endures("greedy", 0);
    }

    #[test]
    fn floods_of_expansive_requests_stay_within_the_budget() {
        super::keeps_its_budget("known_floods", 0);
    }
}

mod counted {
    use super::*;
    use crate::support::counts::seed;

    #[test]
    fn every_answer_is_that_of_apache_kafka() {
        let mut cluster = set_of(1).pool(128).with("kafka.retention_age_s = 604800");
        cluster.let_anyone_control();
        cluster.start_all();
        let (_kafka, theirs) = start_kafka(&cluster);
        let arguments = [&*theirs, &cluster.brokers(), &seed().to_string()];
        print!("{}", runs(python("differential.py", &arguments)));
    }

    #[test]
    fn a_damaged_request_ends_only_its_connection() {
        endures("damaged", seed());
    }

    #[test]
    fn a_mix_of_all_requests_at_their_largest_stays_within_the_budget() {
        keeps_its_budget("mixed", seed());
    }
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn no_request_exceeds_the_budget_or_delays_metadata_by_a_second() {
        keeps_its_budget("every_request", 1);
    }

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn full_groups_and_a_crowd_on_several_threads_stay_within_the_budget() {
        for (threads, has_tls) in [(1, false), (1, true), (3, false), (3, true)] {
            let bytes = threads << 26;
            let keys = format!("kafka = {{ threads = {threads}, memory_bytes = {bytes} }}");
            let node = set_of(1).pool(40).with(&keys).started();
            let pid = node.node(1).pid().to_string();
            let mut crowd = python("budgets.py", &["crowd", &node.brokers(), &pid, "1"]);
            crowd.env("THREADS", threads.to_string());
            crowd.envs(has_tls.then(|| ("CA_FILE", node.home(1).ca_file())));
            print!("{threads} threads, TLS {has_tls}, {}", runs(crowd));
            succeeds(node.command("status"));
        }
    }

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn no_flood_of_waiting_or_stalled_clients_delays_metadata_by_a_second() {
        keeps_its_budget("known_floods_timed", 0);
    }

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn a_client_that_never_reads_is_closed_without_a_login() {
        let (cluster, brokers) = crate::kafka::rights::secured();
        let mut stranger = python("budgets.py", &["deaf_stranger", &brokers, "0", "0"]);
        stranger.env("CA_FILE", cluster.home(1).ca_file());
        runs(stranger);
    }

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn a_coordinator_loads_a_million_commits_within_five_seconds() {
        let mut cluster = set_of(1).pool(64).started();
        runs(python(
            "hardships.py",
            &["commits", &cluster.brokers(), "0", "0"],
        ));
        cluster.kill(1);
        cluster.start_node(1);
        let said = runs(python(
            "hardships.py",
            &["resumed", &cluster.brokers(), "0", "0"],
        ));
        print!("{said}");
    }
}
