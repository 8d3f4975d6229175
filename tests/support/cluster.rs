//! A cluster of real nodes on loopback: their directory, ports, configurations and processes.
//!
//! Nodes count from 1, as their ids do. Settings are TOML, and take effect at a node's next start.
//! A failed test prints the last log lines and the status of each node. `star.rs` joins clusters,
//! `http.rs` asks their admin ports, and `load.rs` loads them.

use super::{Node, copies, die_with_us, millrace, ports, tail, wait_until};
use loadgen::local::config::{Config, node_list};
use loadgen::local::process::log_to;
use millrace::client::driver::blocking::Client;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::Command;

/// A node's ports: one for each of two cores, then the admin port.
const PORTS: u16 = 3;

pub struct Cluster {
    pub id: u32,
    pub shards: u16,
    /// `star.join`.
    pub join: Vec<String>,
    /// `from` in the star file.
    pub from: &'static str,
    members: Vec<Member>,
    running: BTreeMap<usize, Node>,
    // After `running`, so that the nodes end before their files go.
    directory: tempfile::TempDir,
}

struct Member {
    port: u16,
    /// Where this node dials each node. Usually that is the node's own address.
    routes: Vec<String>,
    settings: Config,
}

// Configuration.
impl Cluster {
    /// A set with a shard for each node. It does not run yet.
    pub fn new(nodes: usize) -> Cluster {
        let ports: Vec<u16> = (0..nodes).map(|_| ports::reserve(PORTS)).collect();
        let member = |port: &u16| Member {
            port: *port,
            routes: ports.iter().copied().map(loopback).collect(),
            settings: Config::default(),
        };
        Cluster {
            id: 7,
            shards: nodes as u16,
            join: Vec::new(),
            from: "start",
            members: ports.iter().map(member).collect(),
            running: BTreeMap::new(),
            directory: tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory"),
        }
    }

    /// Starts a set, and waits until every shard has a leader.
    pub fn start(nodes: usize) -> Cluster {
        let cluster = Cluster::new(nodes).started();
        cluster.wait_until_led();
        cluster
    }

    pub fn shards(mut self, shards: u16) -> Cluster {
        self.shards = shards;
        self
    }

    pub fn with(mut self, settings: &str) -> Cluster {
        self.set(settings);
        self
    }

    /// Adds settings to all nodes.
    pub fn set(&mut self, settings: &str) {
        self.ids().for_each(|node| self.set_node(node, settings));
    }

    pub fn set_node(&mut self, node: usize, settings: &str) {
        let parsed = settings.parse();
        let parsed = parsed.unwrap_or_else(|error| panic!("{error} in {settings}"));
        self.members[node - 1].settings.merge(&parsed);
    }

    /// Takes back a setting such as `cluster.secret_file`.
    pub fn unset_node(&mut self, node: usize, key: &str) {
        let settings = &mut self.members[node - 1].settings;
        settings.remove(key).expect("it was set");
    }

    /// Makes node `from` dial node `to` at another address, such as a proxy's.
    pub fn route(&mut self, from: usize, to: usize, address: &str) {
        self.members[from - 1].routes[to - 1] = address.to_owned();
    }

    /// Gives a stopped node new ports. The other nodes' configurations keep the old address.
    pub fn move_node(&mut self, node: usize) {
        self.members[node - 1].port = ports::reserve(PORTS);
        self.route(node, node, &self.address(node));
    }

    /// Makes room for one more node, with the settings of node 1. No configuration lists it yet.
    pub fn add_node(&mut self) -> usize {
        self.members.push(Member {
            port: ports::reserve(PORTS),
            routes: Vec::new(),
            settings: self.members[0].settings.clone(),
        });
        self.members.len()
    }

    /// Lets a node's configuration list all nodes.
    pub fn list_all(&mut self, node: usize) {
        self.members[node - 1].routes = self.addresses();
    }

    /// `cluster.nodes` as this node has it.
    pub fn node_list(&self, node: usize) -> toml::Value {
        node_list((1..).zip(self.members[node - 1].routes.clone()))
    }

    /// Writes the configuration of a node, and returns its path.
    pub fn config(&self, node: usize) -> PathBuf {
        let mut config = Config::new(self.id, node as u32, &self.data(node));
        config.take_orders_at(&self.admin(node));
        config.set("cluster.shards", u32::from(self.shards));
        config.set("cluster.nodes", self.node_list(node));
        config.set("log.segment_bytes", 4 << 20);
        if !self.join.is_empty() {
            config.join_star(self.join.clone());
        }
        config.merge(&self.members[node - 1].settings);
        let path = self.file(&format!("node-{node}.toml"));
        config.write(&path).expect("the configuration is written");
        path
    }
}

// Addresses and files.
impl Cluster {
    pub fn ids(&self) -> RangeInclusive<usize> {
        1..=self.members.len()
    }

    pub fn address(&self, node: usize) -> String {
        self.core_address(node, 0)
    }

    pub fn core_address(&self, node: usize, core: u16) -> String {
        loopback(self.members[node - 1].port + core)
    }

    pub fn admin(&self, node: usize) -> String {
        loopback(self.members[node - 1].port + PORTS - 1)
    }

    pub fn addresses(&self) -> Vec<String> {
        self.ids().map(|node| self.address(node)).collect()
    }

    /// A file beside the nodes' directories.
    pub fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn data(&self, node: usize) -> PathBuf {
        self.file(&format!("node-{node}"))
    }

    /// Removes a stopped node's data.
    pub fn erase(&self, node: usize) {
        fs::remove_dir_all(self.data(node)).expect("it was there");
    }

    /// A node's log lines so far, from all its starts.
    pub fn log(&self, node: usize) -> String {
        fs::read_to_string(self.log_file(node)).unwrap_or_default()
    }

    fn log_file(&self, node: usize) -> PathBuf {
        self.file(&format!("node-{node}.log"))
    }

    /// The segment files of a log such as `7-0`, by name, without the zeros after the last block.
    pub fn segments(&self, node: usize, log: &str) -> BTreeMap<String, Vec<u8>> {
        copies::segments(&self.data(node).join(log))
    }
}

// Commands and processes.
impl Cluster {
    /// A command that talks to all nodes.
    pub fn command(&self, words: &str) -> Command {
        let mut command = millrace();
        command.args(words.split(' '));
        command.args(["--node", &self.addresses().join(",")]);
        command
    }

    /// A command that takes the configuration of a node.
    pub fn command_on(&self, node: usize, words: &str) -> Command {
        let mut command = millrace();
        command.args(words.split(' '));
        command.arg("--config").arg(self.config(node));
        command
    }

    /// Starts all nodes, and waits until their ports are open.
    pub fn started(mut self) -> Cluster {
        self.start_all();
        self
    }

    pub fn start_all(&mut self) {
        self.ids().for_each(|node| self.start_node(node));
    }

    pub fn start_node(&mut self, node: usize) {
        self.start_node_with(node, "serve");
    }

    pub fn start_node_with(&mut self, node: usize, words: &str) {
        self.spawn(node, self.command_on(node, words));
    }

    /// Starts a node by this command, and waits until its port is open.
    pub fn spawn(&mut self, node: usize, mut command: Command) {
        assert!(!self.is_running(node), "node {node} runs");
        log_to(&mut command, &self.log_file(node)).expect("the node's log opens");
        die_with_us(&mut command);
        let started = Node::spawn(command, &self.address(node));
        self.running.insert(node, started);
    }

    /// Restarts all nodes as an upgrade leaves them: with nothing finalized.
    pub fn unfinalized(mut self) -> Cluster {
        let is_finalized = |node| self.status(node)["finalized"][0].is_string();
        wait_until("the cluster is founded", || self.ids().all(is_finalized));
        self.stop_all();
        for node in self.ids() {
            fs::remove_file(self.data(node).join("node.toml")).expect("it was there");
        }
        self.started()
    }

    pub fn back_up(&self) {
        let to = self.file("backup");
        super::succeeds(self.command(&format!("backup --to {}", to.display())));
    }

    /// Erases all nodes, and starts them again from the backup. For up to three nodes.
    pub fn restore(&mut self) {
        self.kill_all();
        self.ids().for_each(|node| self.erase(node));
        let words = format!("restore --from {}", self.file("backup").display());
        super::succeeds(self.command_on(1, &words));
        for node in self.ids() {
            self.start_node_with(
                node,
                if node == 2 {
                    "serve --new-member"
                } else {
                    "serve"
                },
            );
        }
        self.wait_until_led();
    }

    pub fn is_running(&self, node: usize) -> bool {
        self.running.contains_key(&node)
    }

    pub fn running(&self) -> Vec<usize> {
        self.running.keys().copied().collect()
    }

    pub fn node(&self, node: usize) -> &Node {
        self.running.get(&node).expect("the node runs")
    }

    /// Stops a node cleanly.
    #[track_caller]
    pub fn stop(&mut self, node: usize) {
        let status = self.running.remove(&node).expect("the node runs").stop();
        assert!(status.success(), "node {node} stops with {status}");
    }

    #[track_caller]
    pub fn stop_all(&mut self) {
        for node in self.running() {
            self.stop(node);
        }
    }

    pub fn kill(&mut self, node: usize) {
        self.running.remove(&node).expect("the node runs").kill();
    }

    /// Kills all nodes at one instant.
    pub fn kill_all(&mut self) {
        self.signal_all(libc::SIGKILL);
        self.running().into_iter().for_each(|node| self.kill(node));
    }

    pub fn signal_all(&self, signal: i32) {
        self.running.values().for_each(|node| node.signal(signal));
    }
}

// Status.
impl Cluster {
    /// The node's status, if it answers.
    pub fn try_status(&self, node: usize) -> Option<Value> {
        let mut client = Client::connect(&self.address(node)).ok()?;
        serde_json::from_str(&client.status().ok()?).ok()
    }

    #[track_caller]
    pub fn status(&self, node: usize) -> Value {
        self.try_status(node).expect("the node answers")
    }

    /// The status of each log of a node. Empty if the node does not answer.
    pub fn logs(&self, node: usize) -> Vec<Value> {
        let status = self.try_status(node).unwrap_or_default();
        status["shards"].as_array().cloned().unwrap_or_default()
    }

    /// The node's role in each log.
    pub fn roles(&self, node: usize) -> Vec<String> {
        let role = |log: Value| log["role"].as_str().unwrap_or_default().to_owned();
        self.logs(node).into_iter().map(role).collect()
    }

    pub fn leads(&self, node: usize, shard: usize) -> bool {
        let is_led = |log: &Value| log["shard"] == shard && log["role"] == "leader";
        self.logs(node).iter().any(is_led)
    }

    /// Waits until a shard has a leader, and returns it.
    #[track_caller]
    pub fn leader(&self, shard: usize) -> usize {
        let mut leader = None;
        wait_until(&format!("shard {shard} has a leader"), || {
            leader = self.running().into_iter().find(|it| self.leads(*it, shard));
            leader.is_some()
        });
        leader.expect("waited for")
    }

    #[track_caller]
    pub fn wait_until_led(&self) {
        for shard in 0..self.shards {
            self.leader(shard.into());
        }
    }

    /// Waits until all running nodes hold, durably, and have committed the same blocks.
    #[track_caller]
    pub fn wait_until_equal(&self) {
        let ends = |node| {
            let end = |log: &Value| {
                ["high_watermark", "durable_end", "log_end"].map(|key| log[key].as_u64())
            };
            self.logs(node).iter().map(end).collect::<Vec<_>>()
        };
        // A log without a block has no open epoch yet.
        let is_level = |ends: &[Option<u64>; 3]| ends[0] > Some(0) && *ends == [ends[0]; 3];
        wait_until("all nodes hold the same", || {
            let all: Vec<_> = self.running().into_iter().map(ends).collect();
            !all[0].is_empty() && all[0].iter().all(is_level) && all.iter().all(|it| *it == all[0])
        });
    }

    #[track_caller]
    pub fn wait_until_logged(&self, node: usize, words: &str) {
        wait_until(&format!("node {node} logs `{words}`"), || {
            self.log(node).contains(words)
        });
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        // A suspended node would not answer.
        self.signal_all(libc::SIGCONT);
        for node in self.ids() {
            let (id, lines) = (self.id, tail(&self.log_file(node)));
            println!("-- cluster {id}, node {node}:\n{lines}");
        }
        for node in self.running() {
            for log in self.logs(node) {
                let keys = ["role", "high_watermark", "log_end", "waits_for", "star"];
                let values = keys.map(|key| format!("{key}={}", log[key])).join(" ");
                println!("node {node}, shard {}: {values}", log["shard"]);
            }
        }
    }
}

fn loopback(port: u16) -> String {
    format!("127.0.0.1:{port}")
}
