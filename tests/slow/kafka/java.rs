//! Kafka's Java client through restarts, faults and moves, and Kafka's tools.

use super::{consume_in_group, here, java, numbered, produce, rights, set_of, sites};
use crate::support::{Cluster, PATIENCE, succeeds, tail};
use lab::local::process::Process;
use std::io::{BufRead, BufReader, Lines, Write};
use std::path::PathBuf;
use std::process::{ChildStdin, ChildStdout};

/// A run of `Orders.java`, which checks every acknowledgement and every record.
struct Orders {
    process: Process,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    log: PathBuf,
}

impl Orders {
    fn start(cluster: &Cluster, brokers: &str, settings: &[String]) -> Orders {
        let (mut command, log) = (java(cluster, here("Orders.java")), cluster.file("java.log"));
        command
            .arg(format!("bootstrap.servers={brokers}"))
            .args(settings);
        command.stderr(std::fs::File::create(&log).unwrap());
        let (process, input, output) = Process::start_piped(&mut command).unwrap();
        let output = BufReader::new(output).lines();
        let mut orders = Orders {
            process,
            input,
            output,
            log,
        };
        orders.go_on();
        orders
    }

    /// Waits until the group has read new records of every partition. Returns how often partitions
    /// were assigned, and records were read again.
    #[track_caller]
    fn go_on(&mut self) -> String {
        let line = writeln!(self.input)
            .ok()
            .and_then(|()| self.output.next()?.ok());
        line.unwrap_or_else(|| panic!("{}", tail(&self.log)))
    }

    #[track_caller]
    fn finish(mut self) {
        drop(self.input);
        let said = String::from_iter(self.output.map_while(Result::ok));
        let is_sound = self.process.wait(PATIENCE).is_some_and(|it| it.success());
        assert!(is_sound, "{}", tail(&self.log));
        println!("{said}");
    }
}

#[test]
fn a_rolling_restart_causes_no_rebalance_and_a_kill_loses_nothing() {
    let mut cluster = set_of(3).started();
    let module = "org.apache.kafka.common.security.plain.PlainLoginModule";
    let token = rights::shop_token(&cluster);
    let settings = [
        "security.protocol=SASL_SSL".to_owned(),
        "ssl.truststore.type=PEM".to_owned(),
        format!(
            "ssl.truststore.location={}",
            cluster.home(1).ca_file().display()
        ),
        "sasl.mechanism=PLAIN".to_owned(),
        format!("sasl.jaas.config={module} required username=shop password=\"{token}\";"),
    ];
    let mut orders = Orders::start(&cluster, &cluster.brokers(), &settings);
    let before = orders.go_on();
    for node in cluster.ids() {
        cluster.stop(node);
        orders.go_on();
        cluster.start_node(node);
        succeeds(cluster.command("status --wait 50"));
    }
    assert_eq!(orders.go_on(), before);
    cluster.kill(1);
    orders.go_on();
    orders.finish();
}

/// These take minutes of CPU for Java, so only `scripts/check long` runs them.
mod counted {
    use super::*;
    use crate::support::Network;
    use crate::support::counts::{repeats, seed};
    use loadgen::random::Random;

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn nothing_is_lost_repeated_or_reordered_through_kills_pauses_and_splits() {
        let mut cluster = Cluster::by_hand(3).shards(1).pool(4).with_kafka();
        let network = Network::of(&mut cluster);
        let (mut cluster, mut random) = (cluster.founded(), Random::new(seed()));
        let mut orders = Orders::start(&cluster, &cluster.brokers(), &[]);
        for fault in 0..repeats(3, 30) {
            let node = 1 + random.below(3) as usize;
            match fault % 3 {
                0 => cluster.kill(node),
                1 => cluster.node(node).freeze(),
                _ => network.cut_off(node),
            }
            orders.go_on();
            match fault % 3 {
                0 => cluster.start_node(node),
                1 => cluster.node(node).signal(libc::SIGCONT),
                _ => network.heal(),
            }
            succeeds(cluster.command("status --wait 50"));
        }
        orders.finish();
    }

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn clients_follow_a_switch_of_sites() {
        let [one, two] = sites::star();
        let mut orders = Orders::start(&one, &one.brokers(), &[]);
        for [from, to] in [[&one, &two], [&two, &one]] {
            from.switch_to(to);
            orders.go_on();
        }
        orders.finish();
    }

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn clients_follow_a_resize() {
        let mut cluster = set_of(3).started();
        let mut orders = Orders::start(&cluster, &cluster.brokers(), &[]);
        let new = cluster.add_node();
        cluster.give_kafka_port(new);
        cluster.start_node(new);
        for words in [
            &format!("node add {}", cluster.address(new)),
            "node remove 2 --keep-secrets",
        ] {
            succeeds(cluster.command(words));
            orders.go_on();
        }
        orders.finish();
    }

    /// Runs a tool, which must say these words on either output.
    #[track_caller]
    fn tool_says(cluster: &Cluster, words: &str, expected: &str) {
        let (class, words) = words.split_once(' ').unwrap();
        let mut tool = java(cluster, format!("org.apache.kafka.tools.{class}"));
        tool.args(["--bootstrap-server", &cluster.brokers()])
            .args(words.split(' '));
        let output = crate::support::finish(tool);
        let said = crate::support::text(&[output.stdout, output.stderr].concat());
        let said = Vec::from_iter(said.split_whitespace()).join(" ");
        assert!(said.contains(expected), "{words}: {said}");
    }

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn kafkas_tools_work_or_are_told_why_not() {
        let mut cluster = set_of(3);
        cluster.let_anyone_control();
        cluster.start_all();
        let says = |words: &str, expected| tool_says(&cluster, words, expected);
        let (topics, groups) = (
            "TopicCommand --topic a.b",
            "consumer.group.ConsumerGroupCommand",
        );
        says(
            &format!("{topics} --create --partitions 2"),
            "Created topic a.b",
        );
        says(
            &format!("{topics} --describe"),
            "PartitionCount: 2 ReplicationFactor: 3",
        );
        says("TopicCommand --list", "a.b default");
        says(&format!("{topics} --alter --partitions 3"), "");
        says(
            &format!("{topics} --alter --partitions 3"),
            "the topic has 3 partitions",
        );
        says(
            "TopicCommand --topic c --create --config remote.storage.enable=true",
            "has only remote.storage.enable=false",
        );
        says(
            "ConfigCommand --topic a.b --alter --add-config retention.ms=3600000",
            "Completed",
        );
        says(
            "ConfigCommand --topic a.b --describe",
            "retention.ms=3600000",
        );

        produce(&cluster.brokers(), "a.b -p 1", numbered(0..10));
        says("GetOffsetShell --topic a.b", "a.b:0:0 a.b:1:10");
        let console = "consumer.ConsoleConsumer --topic a.b --group billing --from-beginning";
        says(&format!("{console} --max-messages 4"), "0 1 2 3 ");
        says(&format!("{groups} --list"), "billing");
        says(
            &format!("{groups} --describe --group billing"),
            "billing a.b 1 4 10 6",
        );
        let reset = "--group billing --reset-offsets --topic a.b:1 --to-offset 7 --execute";
        says(&format!("{groups} {reset}"), "billing a.b 1 7");
        assert_eq!(consume_in_group(&cluster.brokers(), "a.b"), numbered(7..10));
        says(
            &format!("{groups} --delete --group billing"),
            "was successful",
        );
        let verifiable = "VerifiableConsumer --topic a.b --group-id other --max-messages 10";
        says(
            &format!("{verifiable} --group-protocol classic"),
            "\"count\":10",
        );
        says(
            &format!("{console} --command-property group.protocol=consumer"),
            "protocol=classic",
        );
        says(&format!("{topics} --delete"), "");
        says(&format!("{topics} --describe"), "does not exist");
    }
}
