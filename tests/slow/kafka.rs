//! Kafka's own clients and tools at the Kafka port, and Apache Kafka as the oracle.
//!
//! This file starts those programs. `scripts/setup` installs `kcat` and Java, and fetches the jars.
//!
//! | module | uses |
//! |---|---|
//! | `backups`, `compacted`, `partitions`, `records`, `rights`, `sites` | `kcat`, or librdkafka |
//! | `deletion`, `groups`, `names`, `raw`, `topics` | the Python files here, which send any bytes |
//! | `doors` | both of those |
//! | `java` | `Orders.java`, and Kafka's tools |
//! | `other_clients` | the programs in `clients/` |
//! | `programs` | Debezium, Kafka Streams, Quix Streams and MirrorMaker 2 |

mod backups;
mod compacted;
mod deletion;
mod doors;
mod groups;
mod java;
mod names;
mod other_clients;
mod partitions;
mod programs;
mod raw;
mod records;
mod rights;
mod sites;
mod topics;

use crate::support::{Cluster, die_with_us, feed, ports, succeeds, text, wait_until};
use std::path::{Path, PathBuf};
use std::process::Command;

/// These flags make a short run of Java cheap.
const QUICK_JAVA: &str = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData -Xmx700m \
                          -Dorg.slf4j.simpleLogger.defaultLogLevel=warn";

pub fn free_address() -> String {
    format!("127.0.0.1:{}", ports::reserve(1))
}

impl Cluster {
    /// Gives every node a Kafka port, before its first start.
    pub fn with_kafka(mut self) -> Cluster {
        self.ids().for_each(|node| self.give_kafka_port(node));
        self
    }

    fn give_kafka_port(&mut self, node: usize) {
        self.set_node(node, &format!("kafka.listen = {:?}", free_address()));
    }

    /// The Kafka ports of the running nodes, once they are open.
    pub fn brokers(&self) -> String {
        let open_port = |node| {
            wait_until("the Kafka port is open", || {
                self.status(node)["kafka"]["listening"] == true
            });
            let status = self.status(node);
            status["kafka"]["advertise"].as_str().unwrap().to_owned()
        };
        Vec::from_iter(self.running().into_iter().map(open_port)).join(",")
    }

    /// Lets clients without a token change topics, as Kafka does. Call it before the first start.
    fn let_anyone_control(&self) {
        self.config(1);
        let path = self.home(1).folder.join("access.toml");
        let rules = std::fs::read_to_string(&path).unwrap();
        let rules = rules.replace("[anonymous]", "[anonymous]\ncontrol = true");
        std::fs::write(path, rules).unwrap();
    }
}

/// A set from `init` with the port, and room for a few topics. It does not run yet.
fn set_of(nodes: usize) -> Cluster {
    Cluster::new(nodes).shards(1).pool(8).with_kafka()
}

pub fn kcat(brokers: &str, words: &str) -> Command {
    let mut command = Command::new("kcat");
    command.args(["-b", brokers]).args(words.split(' '));
    // It would otherwise read the user's settings.
    command.env("KCAT_CONFIG", "/dev/null");
    die_with_us(&mut command);
    command
}

/// Sends each line to a topic.
#[track_caller]
pub fn produce(brokers: &str, topic_and_flags: &str, lines: impl Into<Vec<u8>>) {
    let output = feed(kcat(brokers, &format!("-P -t {topic_and_flags}")), lines);
    assert!(output.status.success(), "{}", text(&output.stderr));
}

/// The values of a topic, from its start to its end.
#[track_caller]
pub fn consume(brokers: &str, topic_and_flags: &str) -> String {
    succeeds(kcat(brokers, &format!("-C -e -q -t {topic_and_flags}")))
}

/// The values that the group `billing` has not had yet. It commits them.
#[track_caller]
fn consume_in_group(brokers: &str, topic_and_flags: &str) -> String {
    let words = format!("-G billing -e -q -X auto.offset.reset=earliest {topic_and_flags}");
    succeeds(kcat(brokers, &words))
}

fn numbered(numbers: std::ops::Range<u32>) -> String {
    numbers.map(|it| format!("{it}\n")).collect()
}

fn here(name: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    root.join("tests/slow/kafka").join(name)
}

/// Runs lines of Python, in which `to` is a connection of `wire.py`. Returns what they print.
#[track_caller]
fn with_connection(broker: &str, lines: &str) -> String {
    let script = format!("import wire; to = wire.Connection('{broker}')\n{lines}");
    let mut python = Command::new("python3");
    python.current_dir(here("")).args(["-B", "-c", &script]);
    python.env("KAFKA_JARS", tools("kafka"));
    succeeds(python)
}

/// A folder that `scripts/setup` fills when it gets this flag.
fn tools(name: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("tools");
    let (folder, fix) = (folder.join(name), format!("scripts/setup --{name}"));
    assert!(folder.exists(), "{folder:?} is missing; fix: {fix}");
    folder
}

/// Runs a class or a source file with the jars of a folder. Its files go beside the cluster's.
fn java_with(jars: &Path, cluster: &Cluster, main: impl AsRef<Path>) -> Command {
    let mut command = Command::new("java");
    command.current_dir(cluster.file(""));
    command.args(QUICK_JAVA.split_whitespace());
    command.args(["-Djava.io.tmpdir=.", "-cp"]);
    command.arg(jars.join("*")).arg(main.as_ref());
    die_with_us(&mut command);
    command
}

fn java(cluster: &Cluster, main: impl AsRef<Path>) -> Command {
    java_with(&tools("kafka"), cluster, main)
}
