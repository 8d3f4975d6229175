//! A cluster of real nodes on loopback: their directory, ports, configurations and processes.
//!
//! A set is made as the guide makes it, with `init` and `node add`: it has TLS between its nodes,
//! an operator's token and a pool. [`Cluster::by_hand`] writes the files instead.
//!
//! Nodes count from 1, as their ids do. Settings are TOML, and take effect at a node's next start.
//! A failed test prints the last log lines and the status of each node. `star.rs` joins clusters,
//! `http.rs` asks their admin ports, and `load.rs` loads them.

use super::founding::{self, SMALL_POOL};
use super::node::found_if_empty;
use super::{Node, copies, die_with_us, http, millrace, ports, tail, wait_until};
use lab::local::config::{Config, node_list};
use lab::local::init::Home;
use lab::local::process::log_to;
use millrace::Credentials;
use millrace::client::driver::blocking::Client;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;

/// A node's ports: one for each of two cores, then the admin port.
const PORTS: u16 = 3;

pub struct Cluster {
    pub id: u32,
    pub shards: u16,
    /// `star.join`.
    pub join: Vec<String>,
    /// `from` in the star file.
    pub from: &'static str,
    /// The folder with the secrets of `init`. A secondary has that of its primary.
    pub secrets: Option<Home>,
    made: Made,
    members: Vec<TestNode>,
    running: BTreeMap<usize, Node>,
    // After `running`, so that the nodes end before their files go.
    directory: tempfile::TempDir,
}

/// Where the nodes' configurations come from.
#[derive(Clone, Copy, PartialEq)]
enum Made {
    ByHand,
    /// `init`, `init --join` and `node add`.
    ByInit,
    /// `init --mirror-of`.
    AsMirror,
}

struct TestNode {
    port: u16,
    /// Where this node dials each node. Usually that is the node's own address.
    routes: Vec<String>,
    settings: Config,
    /// What `init` wrote, once it has run.
    written: OnceLock<Config>,
}

// Configuration.
impl Cluster {
    /// A set with a shard for each node. It does not run yet: its first start founds it.
    pub fn new(nodes: usize) -> Cluster {
        let mut cluster = Cluster::by_hand(nodes).pool(SMALL_POOL);
        cluster.made = Made::ByInit;
        cluster.secrets = Some(cluster.home(1));
        cluster
    }

    /// A set on hand-written files, without secrets or a pool. It is only for what `init` cannot
    /// make (a mesh, fixed leaders, a proxy between two nodes), and for what only such files do
    /// (released data, founding by agreement, `finalize`, no TLS).
    pub fn by_hand(nodes: usize) -> Cluster {
        let mut ports: Vec<u16> = (0..nodes).map(|_| ports::reserve(PORTS)).collect();
        // `init --mirror-of` numbers the nodes in the order of their addresses.
        ports.sort_unstable();
        let member = |port: &u16| TestNode {
            port: *port,
            routes: ports.iter().copied().map(loopback).collect(),
            settings: Config::default(),
            written: OnceLock::new(),
        };
        Cluster {
            id: 7,
            shards: nodes as u16,
            join: Vec::new(),
            from: "start",
            secrets: None,
            made: Made::ByHand,
            members: ports.iter().map(member).collect(),
            running: BTreeMap::new(),
            directory: tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory"),
        }
    }

    /// A cluster that can mirror this one. It does not run yet. Its first start runs
    /// `init --mirror-of`, so it inherits the retention, and node 1 of this cluster must run then.
    /// A hand-written cluster has no `join.token`, and gets a hand-written secondary.
    pub fn secondary(&self, id: u32, nodes: usize) -> Cluster {
        let mut secondary = self.secondary_by_hand(id, nodes);
        if self.made != Made::ByHand {
            secondary.made = Made::AsMirror;
        }
        secondary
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

    /// A setting of node 1.
    pub fn setting(&self, key: &str) -> Option<&toml::Value> {
        self.members[0].settings.get(key)
    }

    /// Takes back a setting such as `cluster.secret_file`.
    pub fn unset_node(&mut self, node: usize, key: &str) {
        let settings = &mut self.members[node - 1].settings;
        settings.remove(key).expect("it was set");
    }

    /// Makes node `from` dial node `to` at another address, such as a proxy's.
    pub fn route(&mut self, from: usize, to: usize, address: &str) {
        assert!(
            self.made == Made::ByHand,
            "`node add` stores one address for a node"
        );
        self.members[from - 1].routes[to - 1] = address.to_owned();
    }

    /// Gives a stopped node new ports. The other nodes' configurations keep the old address.
    pub fn move_node(&mut self, node: usize) {
        self.members[node - 1].port = ports::reserve(PORTS);
        let address = self.address(node);
        if self.made == Made::ByHand {
            return self.route(node, node, &address);
        }
        let nodes = node_list((1..).zip(self.addresses()));
        let settings = &mut self.members[node - 1].settings;
        settings.set("node.address", address);
        settings.set("cluster.nodes", nodes);
    }

    /// Writes a node's address into the hand-written configurations of the others.
    pub fn list_new_address(&mut self, node: usize) {
        let address = self.address(node);
        for member in &mut self.members {
            member.routes[node - 1].clone_from(&address);
        }
    }

    /// Makes room for one more node, with the settings of node 1. No configuration lists it yet.
    /// In a set of `init`, its first start runs `init --join`.
    pub fn add_node(&mut self) -> usize {
        self.members.push(TestNode {
            port: ports::reserve(PORTS),
            routes: Vec::new(),
            settings: self.members[0].settings.clone(),
            written: OnceLock::new(),
        });
        self.members.len()
    }

    /// Lets a node's configuration list all nodes.
    pub fn list_all(&mut self, node: usize) {
        self.members[node - 1].routes = self.addresses();
    }

    /// The nodes, as this node dials them.
    pub fn node_list(&self, node: usize) -> toml::Value {
        if self.made == Made::ByHand {
            return node_list((1..).zip(self.members[node - 1].routes.clone()));
        }
        node_list((1..).zip(self.addresses()))
    }

    /// Writes the configuration of a node, and returns its path. The first call runs `init`.
    #[track_caller]
    pub fn config(&self, node: usize) -> PathBuf {
        let member = &self.members[node - 1];
        let mut settings = Config::default();
        settings.take_orders_at(&self.admin(node));
        settings.set("cluster.id", self.id);
        settings.set("cluster.shards", u32::from(self.shards));
        settings.set("cores.count", 1);
        settings.set("log.segment_bytes", 4 << 20);
        if !self.join.is_empty() {
            settings.join_star(self.join.clone());
        }
        settings.merge(&member.settings);
        let (mut config, path) = if self.made == Made::ByHand {
            let path = self.file(&format!("node-{node}.toml"));
            (self.written_by_hand(node), path)
        } else {
            let written = member.written.get_or_init(|| self.init(node, &settings));
            (written.clone(), self.home(node).config_file())
        };
        config.merge(&settings);
        founding::replace(&path, &config);
        path
    }

    fn written_by_hand(&self, node: usize) -> Config {
        let mut config = Config::new(self.id, node as u32, &self.data(node));
        config.set("cluster.nodes", self.node_list(node));
        if let Some(home) = &self.secrets {
            config.merge(&founding::secrets_of(home));
        }
        config
    }

    #[track_caller]
    fn init(&self, node: usize, settings: &Config) -> Config {
        if self.made == Made::AsMirror {
            let primary = self.secrets.as_ref().expect("`init` made the primary");
            return founding::mirror(&self.home(node), primary, &self.addresses(), settings);
        }
        let Some(member) = self.running().first().map(|it| self.address(*it)) else {
            assert_eq!(node, 1, "a node can only join a running cluster");
            return founding::init(&self.home(1), None, settings);
        };
        let founder = Home {
            address: member,
            ..self.home(1)
        };
        let written = founding::init(&self.home(node), Some(&founder), settings);
        assert_eq!(written.get("node.id"), Some(&(node as u32).into()));
        written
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

    /// The folder in which `init` has run for this node.
    pub fn home(&self, node: usize) -> Home {
        Home {
            folder: self.file(&format!("home-{node}")),
            data: self.data(node),
            address: self.address(node),
        }
    }

    /// The operator's credentials, if the cluster has any.
    pub fn credentials(&self) -> Credentials {
        let secrets = self.secrets.as_ref();
        secrets.map(founding::credentials).unwrap_or_default()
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
    /// The command without arguments, with the operator's credentials.
    pub fn operator(&self) -> Command {
        let mut command = millrace();
        self.lend_credentials(&mut command);
        command
    }

    /// Lets any program act as the operator.
    pub fn lend_credentials(&self, command: &mut Command) {
        if let Some(home) = &self.secrets {
            founding::as_operator(command, home);
        }
    }

    /// A command of the operator that talks to all nodes.
    pub fn command(&self, words: &str) -> Command {
        let mut command = self.operator();
        command.args(words.split(' '));
        command.args(["--node", &self.addresses().join(",")]);
        command
    }

    /// A command that takes the configuration of a node.
    #[track_caller]
    pub fn command_on(&self, node: usize, words: &str) -> Command {
        let config = self.config(node);
        let mut command = self.operator();
        command.args(words.split(' ')).arg("--config").arg(config);
        command
    }

    /// Starts all nodes, and waits until their ports are open.
    pub fn started(mut self) -> Cluster {
        self.start_all();
        self
    }

    /// The first start of a set of `init` also adds the nodes, each with a copy of every shard.
    pub fn start_all(&mut self) {
        let is_new = |node: &usize| self.members[node - 1].written.get().is_none();
        let new = self.ids().skip(1).filter(is_new);
        let mut words = Vec::from_iter(new.map(|node| self.address(node)));
        self.ids().for_each(|node| self.start_node(node));
        if self.made == Made::ByInit && !words.is_empty() {
            words.push(format!("--copies={}", self.members.len()));
            let added = self.home(1).add(millrace(), &words);
            added.unwrap_or_else(|why| panic!("`node add` fails: {why}"));
            self.lead_in_turn();
        }
    }

    /// Founds a new cluster on hand-written nodes that were erased.
    pub fn found_again(&mut self) {
        for node in self.ids() {
            self.start_node_with(node, "serve --new-cluster");
        }
    }

    pub fn start_node(&mut self, node: usize) {
        self.start_node_with(node, "serve");
    }

    pub fn start_node_with(&mut self, node: usize, words: &str) {
        self.spawn(node, self.command_on(node, words));
    }

    /// Starts a node that may open only so many files.
    pub fn start_with_files(&mut self, node: usize, most: u64) {
        let mut command = self.command_on(node, "serve");
        let limit = libc::rlimit {
            rlim_cur: most,
            rlim_max: most,
        };
        // SAFETY: the call only reads its arguments.
        let lower = move || match unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &limit) } {
            0 => Ok(()),
            _ => Err(std::io::Error::last_os_error()),
        };
        // SAFETY: `lower` makes one system call, and allocates nothing.
        unsafe { std::os::unix::process::CommandExt::pre_exec(&mut command, lower) };
        self.spawn(node, command);
    }

    /// Starts a node by this command, and waits until its port is open.
    pub fn spawn(&mut self, node: usize, mut command: Command) {
        assert!(!self.is_running(node), "node {node} runs");
        let is_first_start = !self.log_file(node).exists();
        if is_first_start {
            found_if_empty(&mut command);
        }
        log_to(&mut command, &self.log_file(node)).expect("the node's log opens");
        die_with_us(&mut command);
        let started = Node::spawn_as_given(command, &self.address(node));
        self.running.insert(node, started);
    }

    /// Makes node 1 the leader of shard 0, node 2 of shard 1, and so on, as a hand-written set has
    /// it. `node add` promises only even shares, and many tests aim a fault at a shard's leader.
    fn lead_in_turn(&self) {
        let nodes = Vec::from_iter(self.ids());
        wait_until("the nodes lead the shards in turn", || {
            let logs = Vec::from_iter(self.ids().map(|node| self.default_shards(node)));
            // A core that has not reported yet is missing from the status.
            if logs.iter().any(|it| it.len() < self.shards.into()) {
                return false;
            }
            let is_settled = |shard: usize| {
                let wanted = nodes[shard % nodes.len()];
                let leads = |node: &usize| logs[node - 1][shard]["role"] == "leader";
                let knows = |logs: &Vec<Value>| {
                    let roster = &logs[shard]["roster"];
                    roster["preferred"] == wanted && roster["step"] == "stable"
                };
                let [now] = Vec::from_iter(self.ids().filter(leads))[..] else {
                    return false;
                };
                if !logs.iter().all(knows) {
                    let target = json!([{ "shard": shard, "nodes": nodes, "leader": wanted }]);
                    http::order(self, now, "/resize/moves", &target.to_string());
                    return false;
                }
                if now != wanted {
                    http::order(self, now, &format!("/shards/{shard}/promote/{wanted}"), "");
                }
                now == wanted
            };
            let shards = usize::from(self.shards);
            logs.iter().all(|it| it.len() == shards)
                && (0..shards).map(is_settled).filter(|it| *it).count() == shards
        });
    }

    /// Restarts a new set, so that its nodes forget the leader changes of its founding. Each has
    /// doubled the wait before a preferred leader gets its shard back.
    pub fn restarted(mut self) -> Cluster {
        self.stop_all();
        self.start_all();
        self.lead_in_turn();
        self
    }

    pub fn back_up(&self) {
        let to = self.file("backup");
        super::succeeds(self.command(&format!("backup --to {}", to.display())));
    }

    /// Erases all nodes, and starts them again from the backup, by the runbook for such a cluster.
    /// For up to three nodes.
    pub fn restore(&mut self) {
        self.kill_all();
        self.ids().for_each(|node| self.erase(node));
        let words = format!("restore --from {}", self.file("backup").display());
        if self.made == Made::ByInit {
            super::succeeds(self.command_on(1, &format!("{words} --new-cluster")));
            self.start_all();
            if let [_, others @ ..] = &self.addresses()[..]
                && !others.is_empty()
            {
                self.home(1).add(millrace(), others).unwrap();
            }
            return self.wait_until_led();
        }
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

    /// The status of each shard of `default`, without the catalog and the pool.
    pub fn default_shards(&self, node: usize) -> Vec<Value> {
        let is_default = |log: &Value| log["shard"].as_u64() < Some(self.shards.into());
        self.logs(node)
            .into_iter()
            .filter(is_default)
            .take(self.shards.into())
            .collect()
    }

    /// The node's role in each shard of `default`.
    pub fn roles(&self, node: usize) -> Vec<String> {
        let role = |log: Value| log["role"].as_str().unwrap_or_default().to_owned();
        self.default_shards(node).into_iter().map(role).collect()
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

    /// Waits until `millrace status` prints these words.
    #[track_caller]
    pub fn wait_until_status_says(&self, words: &str) {
        let mut last = String::new();
        wait_until(&format!("status says `{words}`"), || {
            let said = super::text(&super::finish(self.command("status")).stdout);
            if said != last && !said.contains(words) {
                println!("{said}");
            }
            last = said;
            last.contains(words)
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
