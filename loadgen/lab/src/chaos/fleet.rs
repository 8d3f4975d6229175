//! The nodes of a chaos run: real processes, each in its namespace, on a small disk of its own.
//!
//! `init` and `node add` make the first cluster, and `init --mirror-of` the second one of a star.
//! Dropping the fleet kills the nodes; if this process is killed, the kernel does. The file systems
//! are mounted in this process's mount namespace (from `ip netns exec`) and vanish with it.
//! `faults.rs` chooses the faults.

use std::fs::{self, File};
use std::io;
use std::ops::RangeInclusive;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use loadgen::Failure;
use loadgen::measure::usage::free_bytes;
use loadgen::net::credentials;
use loadgen::net::nodes::NodeStatus;
use loadgen::random::Random;
use loadgen::verify::walk;
use millrace_node::init::JoinToken;

use super::net::{ADMIN, Net, PORT};
use crate::child;
use crate::disk::damage;
use crate::local::config::{Config, node_list, star_file};
use crate::local::init::Home;
use crate::local::process::{
    Process, STOP, die_with_us, last_lines, log_to, serve, withhold_credentials,
};
use crate::net::proxy::{Proxy, Trouble};
use crate::star::{self, Star, disaster::Processes};
use crate::{Paths, go_on};

/// Bytes of a node's file system; its image takes what is used of it.
const DISK_BYTES: u64 = 8 << 30;
/// Small, so that the logs roll, and get their trimmed files back within seconds.
const SEGMENT_BYTES: u32 = 1 << 20;
const BLOCK_BYTES: u32 = 256 << 10;
/// The segments that retention keeps. In a star they must outlast a cut line and a restore: "A
/// mirror that was away too long stops" (`docs/operating/star.md`).
const KEPT_SEGMENTS: u32 = 4;
const KEPT_SEGMENTS_OF_STAR: u32 = 128;
/// How long `replace`, `backup` or `restore` may take.
const COMMAND: Duration = Duration::from_secs(120);
const BALLAST: &str = "ballast";

/// All nodes, by id from 1 on.
pub struct Fleet {
    paths: Paths,
    net: Net,
    /// The program that knows of clocks that are wrong, if there is one.
    faulty: Option<PathBuf>,
    nodes: Vec<Option<Process>>,
    /// The base port of each node.
    ports: Vec<u16>,
    is_star: bool,
    mounted: Vec<PathBuf>,
}

impl Fleet {
    /// Makes the disks of so many nodes; none runs yet.
    pub fn new(
        paths: &Paths,
        net: &Net,
        faulty: Option<&Path>,
        nodes: u16,
        is_star: bool,
    ) -> Result<Fleet, Failure> {
        let mut fleet = Fleet {
            paths: paths.clone(),
            net: net.clone(),
            faulty: faulty.map(Path::to_owned),
            nodes: (0..nodes).map(|_| None).collect(),
            ports: vec![PORT; nodes.into()],
            is_star,
            mounted: Vec::new(),
        };
        for node in fleet.ids() {
            fleet.mount(node)?;
        }
        Ok(fleet)
    }

    /// Makes and starts all nodes. Each node of a cluster gets every shard.
    pub fn found(&mut self) -> Result<(), Failure> {
        let (founder, first_cluster) = (self.home(1), self.cluster_of(1));
        let mut words = vec![format!("--copies={}", first_cluster.len())];
        for node in first_cluster {
            let home = self.home(node);
            if node == 1 {
                home.found(self.millrace_on(node), &self.settings(node))?;
            } else {
                home.join(self.millrace_on(node), &founder, &self.settings(node))?;
                words.push(home.address.clone());
            }
            home.move_config(&self.file(node, "toml"))?;
            self.certify_line(node)?;
            self.start(node, None)?;
        }
        founder.add(self.millrace_on(1), &words)?;
        if self.is_star {
            self.start_secondary(&founder)?;
        }
        Ok(())
    }

    fn start_secondary(&mut self, founder: &Home) -> Result<(), Failure> {
        let site = Vec::from_iter(star::nodes_of(2).map(Net::address));
        for node in star::nodes_of(2) {
            let home = self.home(node);
            home.mirror(self.millrace_on(node), founder, &site, &self.settings(node))?;
            home.move_config(&self.file(node, "toml"))?;
            // `init` wrote the primary's own addresses, which would bypass the long line.
            self.edit_config(node, |config| config.join_star(far_addresses(1)))?;
            self.certify_line(node)?;
            self.start(node, None)?;
        }
        Ok(())
    }

    /// In a star, clients reach a node through the long line too, so its certificate names both.
    fn certify_line(&self, node: u16) -> Result<(), Failure> {
        if !self.is_star {
            return Ok(());
        }
        let word = fs::read(self.home(1).folder.join("join.token")).map_err(Failure::failed)?;
        let token = JoinToken::parse(&word)
            .ok()
            .flatten()
            .expect("init wrote it");
        let line = Net::long_line(node).listen.ip().to_string();
        let made = token.certify(&[&Net::host(node), &line]);
        let (certificate, key) = made.map_err(Failure::failed)?;
        let write = |name, text| fs::write(self.home(node).folder.join(name), text);
        let written = write("node.pem", certificate).and(write("node.key", key));
        written.map_err(Failure::failed)
    }

    fn home(&self, node: u16) -> Home {
        let work = &self.paths.work;
        Home {
            folder: match node {
                1 => work.clone(),
                _ => work.join(format!("home-{node}")),
            },
            data: self.disk(node).join("data"),
            address: Net::address(node),
        }
    }

    /// `millrace` on a node's machine, without the user's nodes and credentials.
    fn millrace_on(&self, node: u16) -> Command {
        let mut command = self.net.command(node, &self.paths.bin.join("millrace"));
        withhold_credentials(command.env_remove("MILLRACE_NODES"));
        command
    }

    /// `millrace` on the clients' machine, with the operator's rights.
    pub fn operator(&self) -> Command {
        operator(&self.paths)
    }

    /// Every id.
    pub fn ids(&self) -> RangeInclusive<u16> {
        1..=self.nodes.len() as u16
    }

    /// The nodes of the cluster that `node` belongs to.
    pub fn cluster_of(&self, node: u16) -> RangeInclusive<u16> {
        if self.is_star {
            star::nodes_of(node.div_ceil(star::SIZE))
        } else {
            self.ids()
        }
    }

    /// Joins the two running clusters into a star.
    pub fn found_star(&mut self) -> Result<Star, Failure> {
        star_file(&[1, 2].map(far_addresses)).write(&self.paths.work.join("star.toml"))?;
        let routes: Vec<_> = self.ids().map(Net::long_line).collect();
        let trouble = Trouble {
            delay: star::ONE_WAY,
            ..Trouble::default()
        };
        let line = Proxy::start(&routes, trouble).map_err(Failure::failed)?;
        let star = Star::found(&self.paths, &self.paths.work, self.addresses(), line)?;
        // Only now may the first primary have a `[star]` section.
        for node in self.cluster_of(1) {
            self.edit_config(node, |config| config.join_star(far_addresses(2)))?;
        }
        Ok(star)
    }

    /// Kills a node, and removes its data directory.
    pub fn erase(&mut self, node: u16) -> Result<(), Failure> {
        self.kill(node)?;
        fs::remove_dir_all(self.disk(node).join("data")).map_err(Failure::failed)
    }

    /// Replaces a node at a new port, as `docs/operating/by-hand.md` says. Returns the running
    /// command.
    pub fn replace(&mut self, node: u16) -> Result<child::Child, Failure> {
        self.erase(node)?;
        let port = &mut self.ports[usize::from(node) - 1];
        *port = PORT + 1 + (*port - PORT) % (ADMIN - PORT - 1);
        self.net.forward(node, *port)?;
        self.list_present_nodes(node)?;
        self.start(node, None)?;
        let id = node + 1 - self.cluster_of(node).start();
        self.start_command(node, &["replace", &id.to_string(), "--config"])
    }

    /// Backs up the primary, and rebuilds the whole secondary from that backup.
    pub fn restore(&mut self, primary: u16, secondary: u16) -> Result<(), Failure> {
        let seeds: Vec<_> = star::nodes_of(primary).map(Net::address).collect();
        let (work, nodes) = (self.paths.work.clone(), star::nodes_of(secondary));
        let mut backup = self.operator();
        backup.args(["backup", "--to", "backup", "--node", &seeds.join(",")]);
        let backup = child::Child::start(backup.current_dir(&work), &work, "backup", COMMAND);
        star::output(backup?)?;
        nodes.clone().try_for_each(|node| self.erase(node))?;
        for node in nodes.clone() {
            // These nodes found a secondary, also if `init --join` once made them.
            self.list_present_nodes(node)?;
            self.edit_config(node, |config| config.set("cluster.join", false))?;
        }
        let words = ["restore", "--from", "backup", "--config"];
        star::output(self.start_command(*nodes.start(), &words)?)?;
        nodes.into_iter().try_for_each(|it| self.start(it, None))
    }

    /// Starts `millrace` on a node's machine. The path of its configuration follows the `words`.
    fn start_command(&self, node: u16, words: &[&str]) -> Result<child::Child, Failure> {
        let (work, name) = (&self.paths.work, format!("{}-{node}", words[0]));
        let mut command = self.millrace_on(node);
        command.args(words).arg(self.file(node, "toml"));
        child::Child::start(command.current_dir(work), work, &name, COMMAND)
    }

    fn edit_config(&self, node: u16, edit: impl FnOnce(&mut Config)) -> Result<(), Failure> {
        let path = self.file(node, "toml");
        let mut config = Config::read(&path)?;
        edit(&mut config);
        config.write(&path)
    }

    /// Enters the present addresses of its cluster into a node's configuration.
    fn list_present_nodes(&self, node: u16) -> Result<(), Failure> {
        self.edit_config(node, |config| {
            config.set("node.address", self.present_address(node));
            config.set("cluster.nodes", self.present_nodes(node));
        })
    }

    fn present_address(&self, node: u16) -> String {
        format!("{}:{}", Net::host(node), self.ports[usize::from(node) - 1])
    }

    fn present_nodes(&self, node: u16) -> toml::Value {
        node_list((1..).zip(self.cluster_of(node).map(|it| self.present_address(it))))
    }

    fn kept_segments(&self) -> u32 {
        if self.is_star {
            KEPT_SEGMENTS_OF_STAR
        } else {
            KEPT_SEGMENTS
        }
    }

    /// The logs of stopped nodes that have lost more than `fifo` may trim: "the oldest segments
    /// above `log.retention_bytes`" (`docs/operating/operations.md`).
    pub fn trimmed_too_far(&self) -> io::Result<Vec<String>> {
        let mut found = Vec::new();
        for data in self.data() {
            // The shards of `default` come first, one for each node.
            for folder in walk::logs(&data)?
                .into_values()
                .take(self.cluster_of(1).len())
            {
                let bases = walk::segment_bases(&folder)?;
                let is_trimmed = bases.first().is_some_and(|first| first.0 > 0);
                // A truncation may have removed the newest segment since the last trim.
                if is_trimmed && (bases.len() as u32) < self.kept_segments() - 1 {
                    let (folder, count) = (folder.display(), bases.len());
                    found.push(format!(
                        "{folder}: retention has left only {count} segments"
                    ));
                }
            }
        }
        Ok(found)
    }

    /// Damages a file of a node that is down. Returns what it did, if there was a file.
    pub fn damage(&self, node: u16, random: &mut Random) -> Result<Option<String>, Failure> {
        let data = self.disk(node).join("data");
        if !data.exists() {
            return Ok(None);
        }
        damage::damage(&data, random).map_err(Failure::failed)
    }

    /// Has a node read its logs, and repair the damage that no start or read has met.
    pub fn scrub(&self, node: u16) -> Result<(), Failure> {
        let mut command = self.operator();
        command.args(["scrub", "--now", "--node", &Net::address(node)]);
        let child = child::Child::start(&mut command, &self.paths.work, "scrub", COMMAND);
        star::output(child?).map(drop)
    }

    /// Whether clocks can be wrong.
    pub fn has_clocks(&self) -> bool {
        self.faulty.is_some()
    }

    /// Where clients reach them.
    pub fn addresses(&self) -> Vec<String> {
        self.ids().map(Net::address).collect()
    }

    /// Data directories.
    pub fn data(&self) -> Vec<PathBuf> {
        self.ids()
            .map(|node| self.disk(node).join("data"))
            .collect()
    }

    fn file(&self, node: u16, end: &str) -> PathBuf {
        self.paths.work.join(format!("node-{node}.{end}"))
    }

    fn disk(&self, node: u16) -> PathBuf {
        self.file(node, "disk")
    }

    fn mount(&mut self, node: u16) -> Result<(), Failure> {
        let (image, disk) = (self.file(node, "image"), self.disk(node));
        fs::create_dir_all(&disk).map_err(Failure::failed)?;
        let file = File::create(&image).map_err(Failure::failed)?;
        file.set_len(DISK_BYTES).map_err(Failure::failed)?;
        // No blocks for root: the nodes run as root and are to meet the end of their disk.
        let mut make = Command::new("mkfs.ext4");
        succeed(make.args(["-q", "-F", "-m", "0"]).arg(&image))?;
        let mut mount = Command::new("mount");
        succeed(mount.args(["-o", "loop"]).arg(&image).arg(&disk))?;
        self.mounted.push(disk);
        Ok(())
    }

    fn settings(&self, node: u16) -> Vec<String> {
        let cpus = thread::available_parallelism().map_or(1, |count| count.get() as u16);
        let kept_bytes = self.kept_segments() * SEGMENT_BYTES;
        vec![
            format!("cores.cpus=[{}]", (node - 1) % cpus),
            format!("cluster.shards={}", self.cluster_of(node).len()),
            format!("cluster.stream_shards={}", super::POOL),
            format!("log.segment_bytes={SEGMENT_BYTES}"),
            format!("log.max_block_bytes={BLOCK_BYTES}"),
            // The last scrub must read all logs within the time for a command.
            format!("log.scrub_bytes_per_s={}", 64 << 20),
            // This load crowds no core, so every other node must be told to use its journal.
            format!("log.journal={}", ["auto", "on"][usize::from(node % 2)]),
            "log.retention=fifo".to_owned(),
            format!("log.retention_bytes={kept_bytes}"),
            format!("kafka.listen={}", super::kafka::address(node)),
        ]
    }

    /// Starts a stopped node and returns at once. `clock_ms` is its clock skew, which only the
    /// program with fault switches supports.
    pub fn start(&mut self, node: u16, clock_ms: Option<i64>) -> Result<(), Failure> {
        go_on()?;
        assert!(self.child(node).is_none(), "node {node} runs");
        let own = self.paths.bin.join("millrace");
        let faulty = clock_ms.and(self.faulty.as_ref());
        let program = faulty.unwrap_or(&own);
        let mut command = self.net.command(node, program);
        log_to(
            serve(&mut command, &self.file(node, "toml")),
            &self.log(node),
        )?;
        if let Some(ms) = clock_ms {
            command.env("MILLRACE_CLOCK_OFFSET_MS", ms.to_string());
        }
        die_with_us(&mut command);
        *self.child(node) = Some(Process::start(&mut command)?);
        Ok(())
    }

    fn child(&mut self, node: u16) -> &mut Option<Process> {
        &mut self.nodes[usize::from(node) - 1]
    }

    /// Kills a node as a crash would; it is gone when this returns.
    pub fn kill(&mut self, node: u16) -> Result<(), Failure> {
        let mut child = self
            .child(node)
            .take()
            .expect("only nodes that run are killed");
        if let Some(status) = child.ended() {
            return Err(Failure::Failed(format!("node {node} had ended: {status}")));
        }
        drop(child);
        Ok(())
    }

    /// Suspends or resumes a node.
    pub fn signal(&mut self, node: u16, number: libc::c_int) -> Result<(), Failure> {
        let child = self
            .child(node)
            .as_ref()
            .expect("only nodes that run are signalled");
        child.signal(number);
        Ok(())
    }

    /// Leaves a node's disk without a free byte.
    pub fn fill(&self, node: u16) -> Result<(), Failure> {
        let disk = self.disk(node);
        let file = File::create(disk.join(BALLAST)).map_err(Failure::failed)?;
        let (mut end, mut piece) = (0, free_bytes(&disk).unwrap_or(DISK_BYTES));
        while piece >= 4096 {
            // SAFETY: the descriptor is that of an open file.
            let taken = unsafe { libc::fallocate(file.as_raw_fd(), 0, end as i64, piece as i64) };
            match taken {
                0 => end += piece,
                _ => piece /= 2,
            }
        }
        Ok(())
    }

    /// Gives the space back.
    pub fn free(&self, node: u16) -> Result<(), Failure> {
        fs::remove_file(self.disk(node).join(BALLAST)).map_err(Failure::failed)
    }

    /// A node that has ended by itself, with the last that it said.
    pub fn fallen(&mut self) -> Result<(), Failure> {
        for node in self.ids() {
            let Some(child) = self.child(node) else {
                continue;
            };
            if let Some(status) = child.ended() {
                *self.child(node) = None;
                let said = fs::read_to_string(self.file(node, "log")).unwrap_or_default();
                let said = last_lines(&said, 12);
                let text = format!("node {node} exited unexpectedly, {status}:\n{said}");
                return Err(Failure::Failed(text));
            }
        }
        Ok(())
    }

    /// What a node that is not disturbed says of itself.
    pub fn status(&self, node: u16) -> Result<NodeStatus, Failure> {
        NodeStatus::ask(&Net::address(node)).map_err(Failure::failed)
    }

    /// Asks all nodes to end, and waits for it.
    pub fn stop(&mut self) -> Result<(), Failure> {
        self.end(self.ids(), libc::SIGTERM)
    }

    /// Where a node's own words are.
    pub fn log(&self, node: u16) -> PathBuf {
        self.file(node, "log")
    }
}

impl Processes for Fleet {
    fn end(&mut self, nodes: RangeInclusive<u16>, signal: libc::c_int) -> Result<(), Failure> {
        self.fallen()?;
        for node in nodes.clone() {
            self.signal(node, signal)?;
        }
        for node in nodes {
            let child = self.child(node).as_mut().expect("all nodes run");
            if child.wait(STOP).is_none() {
                let text = format!("node {node} did not exit within {STOP:?}");
                return Err(Failure::Failed(text));
            }
            *self.child(node) = None;
        }
        Ok(())
    }

    fn restart(&mut self, node: u16) -> Result<(), Failure> {
        self.start(node, None)
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        self.nodes.clear();
        for disk in &self.mounted {
            // What cannot be done now is done by the kernel when this process ends.
            let _ = succeed(Command::new("umount").arg("-l").arg(disk));
        }
    }
}

/// Gives the operator's token to every client of this process and of its children, in the way that
/// an application gets its own.
///
/// # Safety
///
/// The process must have no other thread.
pub unsafe fn export_credentials(paths: &Paths) {
    // SAFETY: the caller promises that no other thread reads the environment.
    unsafe {
        std::env::set_var("MILLRACE_TOKEN_FILE", paths.work.join("operator.token"));
        std::env::set_var("MILLRACE_CA_FILE", paths.work.join("ca.pem"));
        std::env::remove_var("MILLRACE_CERT_FILE");
        std::env::remove_var("MILLRACE_KEY_FILE");
    }
    credentials::set(millrace_client::driver::Credentials::found());
}

/// `millrace`, which inherits the operator's token.
pub fn operator(paths: &Paths) -> Command {
    Command::new(paths.bin.join("millrace"))
}

/// Where the other cluster of a star reaches this one.
fn far_addresses(cluster: u16) -> Vec<String> {
    let far = |node| Net::long_line(node).listen.to_string();
    star::nodes_of(cluster).map(far).collect()
}

fn succeed(command: &mut Command) -> Result<(), Failure> {
    let output = command
        .stdin(Stdio::null())
        .output()
        .map_err(Failure::failed)?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    Err(Failure::Failed(format!("{command:?}: {}", said.trim())))
}
