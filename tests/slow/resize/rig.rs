//! A cluster that can be resized, and a load that knows every record that it sent.

use crate::pki;
use crate::support::{Cluster, die_with_us, feed, finish, millrace, succeeds, wait_until};
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// A follower is paced only while it lacks many blocks, and only beyond the credit that it has
/// granted before it knows that.
pub const SMALL_BLOCKS: &str = "log.max_block_bytes = 65536\nlink.initial_credit_bytes = 1048576";

pub struct Rig {
    pub cluster: Cluster,
    /// Whether the nodes stand in three racks, in turn.
    pub has_racks: bool,
    is_secured: bool,
}

impl Rig {
    pub fn start(nodes: usize, shards: u16, settings: &str) -> Rig {
        Rig::finalized(
            Cluster::new(nodes).shards(shards).with(settings).started(),
            false,
        )
    }

    /// On hand-written files, which the first resize changes.
    pub fn by_hand(nodes: usize, shards: u16, settings: &str) -> Rig {
        let cluster = Cluster::by_hand(nodes).shards(shards).with(settings);
        Rig::finalized(cluster.started(), false)
    }

    /// With clients that need TLS and a token, and nodes that check each other's certificates.
    pub fn secured(nodes: usize, shards: u16) -> Rig {
        let cluster = Cluster::by_hand(nodes).shards(shards);
        let file = |name| cluster.file(name);
        pki::authority(&file(""), "ca");
        pki::issue(&file(""), "node", "ca", "IP:127.0.0.1");
        fs::write(file("secret"), "the secret of all nodes of this test").unwrap();
        fs::set_permissions(file("secret"), fs::Permissions::from_mode(0o600)).unwrap();
        let mut command = millrace();
        let words = "token new all --file access.toml --append --read --status --control";
        command.args(words.split(' ')).current_dir(file(""));
        fs::write(file("token"), succeeds(command)).unwrap();
        let [secret, cert, key, ca, rules] =
            ["secret", "node.pem", "node.key", "ca.pem", "access.toml"].map(file);
        let cluster = cluster.with(&format!(
            "cluster.secret_file = {secret:?}\naccess.file = {rules:?}\ntls = {{ mode = 'require', \
             cert_file = {cert:?}, key_file = {key:?}, node_ca_file = {ca:?} }}"
        ));
        Rig::finalized(cluster.started(), true)
    }

    pub fn of(cluster: Cluster) -> Rig {
        Rig {
            cluster,
            has_racks: false,
            is_secured: false,
        }
    }

    pub fn finalized(cluster: Cluster, is_secured: bool) -> Rig {
        let rig = Rig {
            is_secured,
            ..Rig::of(cluster)
        };
        for words in ["status", "finalize --yes"] {
            wait_until(words, || finish(rig.command(words)).status.success());
        }
        rig
    }

    /// Starts empty nodes that wait to be added.
    pub fn add(&mut self, nodes: usize) {
        let added: Vec<usize> = (0..nodes).map(|_| self.cluster.add_node()).collect();
        for node in added {
            self.cluster.list_all(node);
            self.cluster.set_node(node, "cluster.join = true");
            self.cluster.start_node(node);
        }
    }

    /// Starts an empty node that waits to be added, and knows no other.
    pub fn add_alone(&mut self) -> usize {
        let node = self.cluster.add_node();
        let own = format!(
            "{{ id = {node}, address = {:?} }}",
            self.cluster.address(node)
        );
        self.cluster.set_node(
            node,
            &format!("cluster = {{ join = true, nodes = [{own}] }}"),
        );
        self.cluster.start_node(node);
        node
    }

    /// Restarts a node with the lines that `resize` has asked for.
    pub fn rejoin(&mut self, node: usize) {
        self.cluster.stop(node);
        self.cluster.list_all(node);
        self.cluster.set_node(node, "cluster.join = true");
        self.cluster.start_node(node);
    }

    pub fn command(&self, words: &str) -> Command {
        self.command_at(self.cluster.running()[0], words)
    }

    pub fn command_at(&self, node: usize, words: &str) -> Command {
        self.complete(millrace(), node, words)
    }

    pub fn complete(&self, mut command: Command, node: usize, words: &str) -> Command {
        command.args(words.split(' '));
        command.args(["--node", &self.cluster.address(node)]);
        self.cluster.lend_credentials(&mut command);
        if self.is_secured {
            command.env("MILLRACE_CA_FILE", self.cluster.file("ca.pem"));
            command.env("MILLRACE_TOKEN_FILE", self.cluster.file("token"));
        }
        die_with_us(&mut command);
        command
    }

    pub fn resizing(&self, nodes: &[usize], copies: usize, flags: &str) -> Command {
        let mut text = format!("copies = {copies}\n");
        for node in nodes {
            text += &format!(
                "[[nodes]]\nid = {node}\naddress = {:?}\n",
                self.cluster.address(*node)
            );
            if self.has_racks {
                text += &format!("rack = \"r{}\"\n", node % 3);
            }
        }
        let file = self.cluster.file("cluster.toml");
        fs::write(&file, text).unwrap();
        self.command(&format!("resize {}{flags}", file.display()))
    }

    /// Resizes, and waits until the removed nodes have ended. Returns what the command printed.
    pub fn resize(&mut self, nodes: &[usize], copies: usize) -> String {
        let mut output = None;
        wait_until("every shard has a leader", || {
            let mut command = self.resizing(nodes, copies, " --yes --wait 40");
            let ran = output.insert(command.output().unwrap());
            !String::from_utf8_lossy(&ran.stderr)
                .contains("has no leader; fix: see `millrace status`, and")
        });
        let output = output.unwrap();
        assert!(output.status.success(), "{output:?}");
        for node in self
            .cluster
            .running()
            .into_iter()
            .filter(|it| !nodes.contains(it))
        {
            self.cluster.wait_until_logged(node, "INFO stopped");
            self.cluster.stop(node);
        }
        String::from_utf8(output.stdout).unwrap()
    }

    /// Waits until `millrace status` prints these words. Returns its exit code.
    pub fn status_says(&self, words: &str) -> Option<i32> {
        let mut code = None;
        wait_until(words, || {
            let output = finish(self.command("status"));
            code = output.status.code();
            String::from_utf8_lossy(&output.stdout).contains(words)
        });
        code
    }

    /// Waits until shard 0 is being copied, and all other logs have ended their moves to `nodes`.
    pub fn wait_until_only_shard_0_moves(&self, nodes: &[usize]) {
        wait_until("only shard 0 still moves", || {
            nodes.iter().all(|&node| {
                let logs = self.cluster.logs(node);
                let is_at = |log: &Value, step: &str| {
                    log["roster"]["to"] == json!(nodes) && log["roster"]["step"] == step
                };
                logs.split_first().is_some_and(|(first, others)| {
                    is_at(first, "copying") && others.iter().all(|it| is_at(it, "stable"))
                })
            })
        });
    }

    /// Appends this many MiB to a shard, in records of 1 KiB.
    pub fn fill(&self, shard: usize, mib: usize) {
        let line = format!("{}\n", "f".repeat(1023));
        for _ in 0..mib.div_ceil(32) {
            let words = format!("append --shard {shard} --codec none");
            let output = feed(self.command(&words), line.repeat(mib.min(32) << 10));
            assert!(output.status.success(), "{output:?}");
        }
    }

    pub fn read(&self, shard: usize, node: usize) -> String {
        succeeds(self.command_at(node, &format!("read --shard {shard}")))
    }

    /// Each shard is on as many nodes as it should be, with the same bytes.
    pub fn assert_identical(&self) {
        let file = succeeds(self.command("resize"));
        let copies: usize = file.lines().next().unwrap()[9..].parse().unwrap();
        let Cluster { join, id, .. } = &self.cluster;
        let origin = if join.is_empty() { *id } else { 1 };
        for shard in 0..self.cluster.shards {
            wait_until(&format!("shard {shard} has {copies} equal copies"), || {
                let nodes = self.cluster.running().into_iter();
                let all =
                    nodes.map(|node| self.cluster.segments(node, &format!("{origin}-{shard}")));
                let held: Vec<_> = all.filter(|it| !it.is_empty()).collect();
                held.len() == copies && held.iter().all(|it| *it == held[0])
            });
        }
    }
}

/// One `millrace append` for each shard, at `quorum`. It is told of one node only.
pub struct Load {
    name: u128,
    stops: Arc<AtomicBool>,
    /// Each returns its number of records, and the longest wait for an acknowledgement.
    writers: Vec<JoinHandle<(usize, Duration)>>,
}

fn record(name: u128, number: usize) -> String {
    format!("{name} {number:080}")
}

impl Load {
    /// Sends `rate` records of 100 bytes a second, for at most half an hour.
    pub fn start(rig: &Rig, rate: u64) -> Load {
        Load::start_with(rig, rate, millrace)
    }

    /// Like [`Load::start`], with another program as the client.
    pub fn start_with(rig: &Rig, rate: u64, program: fn() -> Command) -> Load {
        let name = std::time::UNIX_EPOCH.elapsed().unwrap().as_nanos();
        let (stops, shards) = (Arc::new(AtomicBool::new(false)), rig.cluster.shards);
        let write = |shard| {
            let words = format!("append --shard {shard} --level quorum --timeout-ms 60000");
            let command = rig.complete(program(), rig.cluster.running()[0], &words);
            let stops = stops.clone();
            thread::spawn(move || write(command, name, rate / u64::from(shards), &stops))
        };
        let writers = (0..shards).map(write).collect();
        thread::sleep(Duration::from_millis(300));
        Load {
            name,
            stops,
            writers,
        }
    }

    /// Checks that each record was acknowledged, and is in its shard once and in order. Returns
    /// their number and the longest wait.
    pub fn finish(mut self, rig: &Rig) -> (usize, Duration) {
        self.stops.store(true, Ordering::Relaxed);
        let (mut all, mut longest) = (0, Duration::ZERO);
        for (shard, writer) in std::mem::take(&mut self.writers).into_iter().enumerate() {
            let (count, wait) = writer.join().unwrap();
            let found = rig.read(shard, rig.cluster.running()[0]);
            let own = found
                .lines()
                .filter(|it| it.starts_with(&self.name.to_string()));
            let sent = (0..count).map(|number| record(self.name, number));
            assert!(
                count > 0 && own.eq(sent),
                "shard {shard} differs from its {count} records"
            );
            (all, longest) = (all + count, longest.max(wait));
        }
        (all, longest)
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stops.store(true, Ordering::Relaxed);
    }
}

fn write(mut command: Command, name: u128, rate: u64, stops: &AtomicBool) -> (usize, Duration) {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let (mut input, output) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
    let (times, sent) = mpsc::channel::<Instant>();
    let waits = thread::spawn(move || {
        // A line names the first offset of a batch, whose record has waited longest.
        let (mut sent, mut next, mut longest) = (sent.into_iter(), None, Duration::ZERO);
        for line in BufReader::new(output).lines() {
            let offset: usize = line.unwrap().split(' ').nth(1).unwrap().parse().unwrap();
            let at = sent.nth(offset - next.unwrap_or(offset)).unwrap();
            (next, longest) = (Some(offset + 1), longest.max(at.elapsed()));
        }
        longest
    });
    let (began, mut count) = (Instant::now(), 0);
    while count == 0 || !stops.load(Ordering::Relaxed) && began.elapsed().as_secs() < 1800 {
        let due = 1 + (began.elapsed().as_millis() as u64 * rate / 1000) as usize;
        let lines: String = (count..due).map(|it| record(name, it) + "\n").collect();
        (count..due).for_each(|_| _ = times.send(Instant::now()));
        input.write_all(lines.as_bytes()).unwrap();
        count = due;
        thread::sleep(Duration::from_millis(20));
    }
    drop((input, times));
    assert!(child.wait().unwrap().success(), "an append has failed");
    (count, waits.join().unwrap())
}
