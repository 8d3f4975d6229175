//! A cluster of nodes on loopback, with all its files in one directory.
//!
//! Each node has its configuration, data, log lines and pid there. The file `cluster` marks the
//! directory as ours, and says what is in it; a later line overrides an earlier one. The nodes go
//! on running when a [`Cluster`] is dropped. `setup.rs` says what their configurations contain.
//!
//! `init` runs for node 1 in the directory itself, and for node N in its folder `home-N`. Each
//! `millrace.toml` then becomes a link to `node-N.toml`, where hand-written files are too.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use loadgen::Failure;
use loadgen::signals::rest;

use super::config::{Config, node_list};
use super::init::{CERTIFICATE_KEYS, CLUSTER_KEYS, Home, NODE_KEYS};
use super::process::{
    Daemon, STOP, guards_its_directory, last_lines, log_to, withhold_credentials,
};
use super::setup::{Setup, address, admin_address, kafka_address};

const MARKER: &str = "millrace cluster, made by scripts/cluster";

/// How long the nodes may take to answer, to elect leaders, or to meet each other.
const PATIENCE: Duration = Duration::from_secs(30);

/// A node whose port is taken ends within this time.
const SETTLE: Duration = Duration::from_millis(300);

/// The keys that stay when `up` rewrites a file of `init`.
const KEYS_OF_INIT: [&[&str]; 3] = [&CLUSTER_KEYS, &CERTIFICATE_KEYS, &NODE_KEYS];

/// How the nodes were made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Made {
    HandWritten,
    /// `init` has made node 1, and the other nodes are not added yet.
    Founder,
    /// `init` and `node add` have made all nodes, except those of a star's secondary.
    ByInit,
}

/// The nodes of one directory.
#[derive(Debug)]
pub struct Cluster {
    dir: PathBuf,
    program: PathBuf,
    base_port: u16,
    /// The highest node number, removed nodes included.
    nodes: u16,
    clusters: u16,
    removed: Vec<u16>,
    /// Whether `add` or `remove` has changed the nodes.
    has_added_or_removed: bool,
    made: Made,
    fault: Option<String>,
    /// Whether commands get the credentials that this process's environment names.
    has_credentials: bool,
}

/// The kernel closes the port of a node a moment after its exit, once its io_uring is gone.
fn refuse_taken(base_port: u16, nodes: u16, patience: Duration) -> Result<(), Failure> {
    let until = Instant::now() + patience;
    for address in (1..=nodes).map(|node| address(base_port, node, 0)) {
        while TcpStream::connect(&address).is_ok() {
            if Instant::now() >= until {
                let text =
                    format!("{address} is taken by another process; name another --base-port");
                return Err(Failure::BadInput(text));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
    Ok(())
}

// Creation.
impl Cluster {
    /// Writes the files of a cluster that runs `program`, and starts nothing. If `dir` exists, it
    /// must hold the same cluster, which keeps its data. [`Cluster::up`] comes next.
    pub fn create(
        dir: &Path,
        program: &Path,
        base_port: u16,
        setup: &Setup,
    ) -> Result<Cluster, Failure> {
        let program = program.canonicalize().map_err(|error| {
            let fix = "cargo build --release --workspace makes it";
            Failure::BadInput(format!("{}: {error}; {fix}", program.display()))
        })?;
        let is_new = !dir.exists();
        let why_hand_written = setup.why_hand_written();
        let made = if !is_new {
            let former = Cluster::open(dir)?;
            former.check_same(setup, base_port, why_hand_written)?;
            former.made
        } else if why_hand_written.is_some() {
            Made::HandWritten
        } else {
            Made::Founder
        };
        setup.check(base_port, made != Made::HandWritten)?;
        let patience = Duration::from_secs(if is_new { 0 } else { 5 });
        refuse_taken(base_port, setup.nodes, patience)?;
        let whole = fs::create_dir_all(dir).and_then(|()| dir.canonicalize());
        let cluster = Cluster {
            dir: whole.map_err(|error| Failure::at(dir, error))?,
            program,
            base_port,
            nodes: setup.nodes,
            clusters: setup.clusters(),
            removed: Vec::new(),
            has_added_or_removed: false,
            made,
            fault: setup.fault.clone(),
            has_credentials: true,
        };
        let written = cluster.write_files(&cluster.fitted(setup));
        if written.is_err() && is_new {
            // The first error is the one to report.
            let _ = fs::remove_dir_all(dir);
        }
        written.map(|()| cluster)
    }

    /// The cluster that [`Cluster::create`] made in `dir`.
    pub fn open(dir: &Path) -> Result<Cluster, Failure> {
        let refuse = |why: &str| Failure::BadInput(format!("{}: {why}", dir.display()));
        let missing = |_| refuse("no such directory; scripts/cluster up makes one");
        let dir = dir.canonicalize().map_err(missing)?;
        let text = fs::read_to_string(dir.join("cluster")).unwrap_or_default();
        let values = |key| {
            let pairs = text.lines().filter_map(|line| line.split_once('='));
            pairs.filter(move |it| it.0 == key).map(|it| it.1)
        };
        let numbers = |key| values(key).filter_map(|it| it.parse::<u16>().ok());
        let read = || {
            Some(Cluster {
                program: values("bin").next_back()?.into(),
                base_port: numbers("base_port").next_back()?,
                nodes: numbers("nodes").next_back()?,
                clusters: numbers("clusters").next_back().unwrap_or(1),
                removed: numbers("removed").collect(),
                has_added_or_removed: dir.join("cluster.toml").exists()
                    || values("resized").count() > 0,
                made: match values("made").next_back() {
                    Some("founder") => Made::Founder,
                    Some("init") => Made::ByInit,
                    _ => Made::HandWritten,
                },
                fault: None,
                has_credentials: true,
                dir,
            })
        };
        let found = text.starts_with(MARKER).then(read).flatten();
        found.ok_or_else(|| refuse("not a directory of scripts/cluster; name another --dir"))
    }

    /// Keeps the user's credentials, which are for another cluster, from all commands.
    pub fn without_credentials(mut self) -> Cluster {
        self.has_credentials = false;
        self
    }

    fn check_same(
        &self,
        setup: &Setup,
        base_port: u16,
        why_hand_written: Option<String>,
    ) -> Result<(), Failure> {
        let fix = "name another --dir, or remove it";
        let why = if self.clusters != setup.clusters() {
            format!("--star must be as at the first up; {fix}")
        } else if self.made == Made::Founder {
            "its first up did not finish; run scripts/cluster down, and remove it".to_owned()
        } else if let (Made::ByInit, Some(why)) = (self.made, why_hand_written) {
            format!("these flags need a hand-written cluster, because {why}; {fix}")
        } else if self.made == Made::ByInit && self.base_port != base_port {
            let port = self.base_port;
            format!("its nodes have stored their addresses; pass --base-port {port}, or {fix}")
        } else if self.has_added_or_removed {
            "was resized; use start for each node, or remove the directory".to_owned()
        } else if self.nodes != setup.nodes {
            format!("made for {} nodes, not {}; {fix}", self.nodes, setup.nodes)
        } else if let Some((node, _)) = self.pids().first() {
            format!("node {node} runs; scripts/cluster down first")
        } else {
            return Ok(());
        };
        Err(Failure::BadInput(format!("{}: {why}", self.dir.display())))
    }

    /// The setup with the setting that a directory in memory needs.
    fn fitted(&self, setup: &Setup) -> Setup {
        let mut setup = setup.clone();
        let found = rustix::fs::statfs(&self.dir);
        if found.is_ok_and(|it| it.f_type == libc::TMPFS_MAGIC)
            && guards_its_directory(&self.program)
        {
            setup.settings.push("node.allow_tmpfs=true".to_owned());
        }
        setup
    }

    /// Replaces no configuration until the program has accepted all new ones.
    fn write_files(&self, setup: &Setup) -> Result<(), Failure> {
        let mut nodes = Vec::from_iter(self.ids());
        if self.made == Made::Founder {
            let settings = [
                setup.founding_settings(),
                setup.settings_of(1, self.base_port)?,
            ];
            self.home(1).found(self.millrace(), &settings.concat())?;
            self.home(1).move_config(&self.config_file(1))?;
            // The other nodes of its cluster get their files when they join.
            nodes.retain(|node| *node > setup.size());
        }
        let draft = self.dir.join("new.toml");
        let accept = |node| {
            let config = self.config(node, setup)?;
            config.write(&draft)?;
            let mut command = Command::new(&self.program);
            let checked = succeed(command.args(["config", "--config"]).arg(&draft));
            fs::remove_file(&draft).map_err(|error| Failure::at(&draft, error))?;
            checked.map(|()| (node, config)).map_err(Failure::BadInput)
        };
        let configs = nodes.into_iter().map(accept);
        let configs = configs.collect::<Result<Vec<_>, _>>()?;
        self.note(&format!(
            "{MARKER}\nnodes={}\nclusters={}\nbase_port={}\nbin={}",
            self.nodes,
            self.clusters,
            self.base_port,
            self.program.display(),
        ))?;
        if self.made == Made::Founder {
            self.note("made=founder")?;
        }
        if self.is_made_by_init() {
            self.set_open(setup.is_open())?;
        }
        for (node, config) in configs {
            config.write(&self.config_file(node))?;
            let data = self.data_of(node);
            fs::create_dir_all(&data).map_err(|error| Failure::at(&data, error))?;
        }
        if setup.is_star {
            let file = setup.star_file(self.base_port);
            file.write(&self.dir.join("star.toml"))?;
        }
        if setup.is_tls && !self.dir.join("node.pem").exists() {
            self.make_secret()?;
            self.make_certificate("ca", &[])?;
            self.renew()?;
        }
        Ok(())
    }

    /// A node's configuration for these flags. A file of `init` keeps only what `init` chose.
    fn config(&self, node: u16, setup: &Setup) -> Result<Config, Failure> {
        if !self.is_made_by_init() {
            return setup.hand_written(node, &self.dir, self.base_port, None);
        }
        if node > setup.size() {
            let primary = Config::read(&self.config_file(1))?;
            return setup.hand_written(node, &self.dir, self.base_port, Some(&primary));
        }
        let former = Config::read(&self.config_file(node))?;
        let mut config = Config::default();
        config.copy(&former, &KEYS_OF_INIT.concat());
        config.apply(&setup.settings_of(node, self.base_port)?);
        Ok(config)
    }

    /// Gives or denies the right to send orders without a token.
    fn set_open(&self, is_open: bool) -> Result<(), Failure> {
        let mut rules = Config::read(&self.access_file())?;
        let was_open = rules.get("anonymous.control") == Some(&true.into());
        if was_open == is_open {
            return Ok(());
        }
        rules.set("anonymous.control", is_open);
        rules.write(&self.access_file())
    }

    /// Prepares a node for the cluster of the running node `through`.
    fn join(&self, node: u16, through: u16, mut settings: Vec<String>) -> Result<(), Failure> {
        let founder = Home {
            address: self.address(through),
            ..self.home(1)
        };
        // One file for all nodes, so that a new token needs no copying.
        settings.push(format!("access.file={}", self.access_file().display()));
        self.home(node).join(self.millrace(), &founder, &settings)?;
        self.home(node).move_config(&self.config_file(node))
    }

    /// The files that [`Cluster::create`] changes in an existing directory, with their contents.
    pub fn settings(&self) -> Vec<(PathBuf, Vec<u8>)> {
        let configs = self.ids().map(|node| self.config_file(node));
        let others = ["cluster", "star.toml", "access.toml"].map(|name| self.dir.join(name));
        let paths = configs.chain(others);
        let with_bytes = |path| fs::read(&path).ok().map(|bytes| (path, bytes));
        paths.filter_map(with_bytes).collect()
    }

    /// Adds lines to the file `cluster`.
    fn note(&self, lines: &str) -> Result<(), Failure> {
        let path = self.dir.join("cluster");
        let file = File::options().create(true).append(true).open(&path);
        let written = file.and_then(|mut file| writeln!(file, "{lines}"));
        written.map_err(|error| Failure::at(&path, error))
    }
}

// Addresses and files.
impl Cluster {
    /// The nodes that are not removed.
    pub fn ids(&self) -> impl Iterator<Item = u16> {
        (1..=self.nodes).filter(|node| !self.removed.contains(node))
    }

    /// Refuses a number that is none of [`Cluster::ids`].
    pub fn check_id(&self, node: u16) -> Result<u16, Failure> {
        let why = if self.removed.contains(&node) {
            "that node was removed".to_owned()
        } else if !(1..=self.nodes).contains(&node) {
            format!("the nodes are 1 to {}", self.nodes)
        } else {
            return Ok(node);
        };
        Err(Failure::BadInput(format!("node {node}: {why}")))
    }

    /// The directory with all files.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// A node's base address.
    pub fn address(&self, node: u16) -> String {
        address(self.base_port, node, 0)
    }

    /// The base address of each node.
    pub fn addresses(&self) -> Vec<String> {
        self.ids().map(|node| self.address(node)).collect()
    }

    /// The Kafka ports, if the setup has asked for them.
    pub fn kafka_addresses(&self) -> Vec<String> {
        Vec::from_iter(self.ids().map(|node| kafka_address(self.base_port, node)))
    }

    /// A node's data directory.
    pub fn data_of(&self, node: u16) -> PathBuf {
        self.dir.join(format!("node-{node}"))
    }

    /// The data directory of each node.
    pub fn data(&self) -> Vec<PathBuf> {
        self.ids().map(|node| self.data_of(node)).collect()
    }

    /// A node's configuration.
    pub fn config_file(&self, node: u16) -> PathBuf {
        self.data_of(node).with_extension("toml")
    }

    fn log_file(&self, node: u16) -> PathBuf {
        self.data_of(node).with_extension("log")
    }

    /// Whether `millrace init` has made the cluster; in a star, the first primary.
    pub fn is_made_by_init(&self) -> bool {
        self.made != Made::HandWritten
    }

    fn home(&self, node: u16) -> Home {
        Home {
            folder: match node {
                1 => self.dir.clone(),
                _ => self.dir.join(format!("home-{node}")),
            },
            data: self.data_of(node),
            address: self.address(node),
        }
    }

    /// The CA of a cluster with TLS.
    pub fn ca_file(&self) -> PathBuf {
        self.home(1).ca_file()
    }

    /// The operator's token of a cluster that `init` has made.
    pub fn token_file(&self) -> PathBuf {
        self.home(1).token_file()
    }

    fn access_file(&self) -> PathBuf {
        self.dir.join("access.toml")
    }

    fn has_setting(&self, node: u16, key: &str, value: impl Into<toml::Value>) -> bool {
        let config = Config::read(&self.config_file(node));
        config.is_ok_and(|it| it.get(key) == Some(&value.into()))
    }

    /// A command of `millrace` that talks to this node.
    pub fn command(&self, node: u16, words: &[&str]) -> Command {
        let mut command = self.client(&self.program, node);
        command.args(words).args(["--node", &self.address(node)]);
        command
    }

    /// The program without the user's nodes and credentials, which are for another cluster.
    fn millrace(&self) -> Command {
        let mut command = Command::new(&self.program);
        withhold_credentials(command.env_remove("MILLRACE_NODES"));
        command
    }

    /// A program with the credentials that this node needs.
    fn client(&self, program: &Path, node: u16) -> Command {
        let mut command = Command::new(program);
        if !self.has_credentials || self.is_made_by_init() {
            withhold_credentials(&mut command);
        }
        if self.is_made_by_init() {
            command.env("MILLRACE_CA_FILE", self.ca_file());
            command.env("MILLRACE_TOKEN_FILE", self.token_file());
        } else if self.ca_file().exists() && self.has_setting(node, "tls.mode", "require") {
            command.env("MILLRACE_CA_FILE", self.ca_file());
        }
        command
    }
}

// Processes.
impl Cluster {
    fn daemon(&self, node: u16) -> Daemon {
        Daemon {
            program: self.program.clone(),
            config: self.config_file(node),
        }
    }

    /// The pid of a node that runs.
    pub fn pid(&self, node: u16) -> Result<u32, Failure> {
        let pid = self.daemon(node).pid();
        pid.ok_or_else(|| Failure::Failed(format!("node {node} does not run")))
    }

    /// Each running node with its pid.
    pub fn pids(&self) -> Vec<(u16, u32)> {
        let with_pid = |node| Some((node, self.daemon(node).pid()?));
        self.ids().filter_map(with_pid).collect()
    }

    /// [`Cluster::pids`] as `loadgen run --pids` takes them.
    pub fn pids_flag(&self) -> String {
        let pairs = self.pids().into_iter();
        Vec::from_iter(pairs.map(|(node, pid)| format!("{node}={pid}"))).join(",")
    }

    /// Starts all nodes, waits until every log has a leader, and finalizes if `setup` asks for it.
    pub fn up(&mut self, setup: &Setup) -> Result<(), Failure> {
        let mut launched = Vec::new();
        if self.made == Made::Founder {
            if let Err(failure) = self.grow(&self.fitted(setup), &mut launched) {
                let ended = self.check_alive(&launched);
                // Half a cluster is of no use, and it has no records yet.
                self.end(&Vec::from_iter(self.ids()), libc::SIGKILL)?;
                fs::remove_dir_all(&self.dir).map_err(|error| Failure::at(&self.dir, error))?;
                return ended.and(Err(failure));
            }
            self.note("made=init")?;
            self.made = Made::ByInit;
        }
        for node in self.ids().skip(launched.len()) {
            launched.push(self.launch(node)?);
        }
        // A child process, because it needs the credentials of this cluster.
        let mut wait = self.client(Path::new("/proc/self/exe"), 1);
        let nodes = self.addresses().join(",");
        wait.args(["wait", "--seconds", "1", "--nodes", &nodes]);
        self.insist(&mut wait, &launched, "some logs have no leader")?;
        if !setup.takes_orders() {
            return Ok(());
        }
        // A cluster of `init` is finalized from its start.
        let first_nodes = self.ids().step_by(setup.size().into());
        for node in first_nodes.skip(self.is_made_by_init().into()) {
            // The node refuses until all nodes of its cluster have met.
            let mut finalize = self.command(node, &["finalize", "--yes"]);
            finalize.args(setup.is_compact.then_some("--compact-records"));
            self.insist(&mut finalize, &[], "the cluster is not finalized")?;
        }
        Ok(())
    }

    /// Starts the founder, and adds the other nodes of its cluster. Each node gets every shard.
    fn grow(&self, setup: &Setup, launched: &mut Vec<Launched>) -> Result<(), Failure> {
        launched.push(self.launch(1)?);
        let mut words = Vec::new();
        for node in 2..=setup.size() {
            self.join(node, 1, setup.settings_of(node, self.base_port)?)?;
            launched.push(self.launch(node)?);
            words.push(self.address(node));
        }
        if words.is_empty() {
            return Ok(());
        }
        words.push(format!("--copies={}", setup.size()));
        self.home(1).add(self.millrace(), &words)
    }

    /// Starts one node, and waits until it answers.
    pub fn start(&self, node: u16) -> Result<(), Failure> {
        if self.pid(node).is_ok() {
            return Err(Failure::Failed(format!("node {node} runs already")));
        }
        let launched = self.launch(node)?;
        let mut status = self.command(node, &["status", "--json"]);
        self.insist(&mut status, &[launched], "the node does not answer")
    }

    fn launch(&self, node: u16) -> Result<Launched, Failure> {
        let (mut command, log) = (Command::new(&self.program), self.log_file(node));
        command.envs(self.fault.iter().map(|fault| ("MILLRACE_FAULT", fault)));
        let logged_bytes = fs::metadata(&log).map_or(0, |it| it.len() as usize);
        log_to(&mut command, &log)?;
        let founds = self.made == Made::HandWritten
            && !self.data_of(node).join("node.toml").exists()
            && !self.has_setting(node, "cluster.join", true)
            && !self.has_started(node);
        self.daemon(node).start(&mut command, founds)?;
        Ok(Launched { node, logged_bytes })
    }

    /// Whether the node has ever got past the checks of a start.
    fn has_started(&self, node: u16) -> bool {
        fs::read_to_string(self.log_file(node)).is_ok_and(|it| it.contains("starting"))
    }

    /// Repeats a command until it succeeds. Another process could answer on a node's port, so the
    /// launched nodes must still run afterwards.
    fn insist(
        &self,
        command: &mut Command,
        launched: &[Launched],
        otherwise: &str,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        loop {
            let result = succeed(command);
            rest(if result.is_ok() { SETTLE } else { SETTLE / 3 })?;
            self.check_alive(launched)?;
            let Err(why) = result else { return Ok(()) };
            if began.elapsed() >= PATIENCE {
                let lines = String::from_iter(launched.iter().map(|it| self.lines_of(it)));
                let text = format!("{otherwise} after {PATIENCE:?}: {why}{lines}");
                return Err(Failure::Failed(text));
            }
        }
    }

    fn check_alive(&self, launched: &[Launched]) -> Result<(), Failure> {
        let Some(ended) = launched.iter().find(|it| self.pid(it.node).is_err()) else {
            return Ok(());
        };
        let (node, lines) = (ended.node, self.lines_of(ended));
        let text = format!("node {node} ended as soon as it was started{lines}");
        Err(Failure::Failed(text))
    }

    /// What a node has logged since it was launched: its errors, then its last lines.
    fn lines_of(&self, launched: &Launched) -> String {
        let path = self.log_file(launched.node);
        let all = fs::read(&path).unwrap_or_default();
        let text = String::from_utf8_lossy(all.get(launched.logged_bytes..).unwrap_or_default());
        let errors = Vec::from_iter(text.lines().filter(|it| it.contains("ERROR"))).join("\n");
        let lines = [last_lines(&errors, 5), last_lines(&text, 10)].join("\n");
        format!("\n-- {}:\n{}", path.display(), lines.trim())
    }

    /// Sends a signal to these nodes at once, and waits until they have ended. A node that takes
    /// too long is killed, which is an error.
    pub fn end(&self, nodes: &[u16], signal: libc::c_int) -> Result<(), Failure> {
        // A suspended node handles a signal only after it resumes.
        for signal in [signal, libc::SIGCONT] {
            nodes.iter().for_each(|it| self.daemon(*it).signal(signal));
        }
        let mut result = Ok(());
        for node in nodes {
            let daemon = self.daemon(*node);
            if !daemon.wait() {
                daemon.signal(libc::SIGKILL);
                daemon.wait();
                let text = format!("node {node} did not end within {STOP:?}, and was killed");
                result = Err(Failure::Failed(text));
            }
        }
        result
    }

    /// Kills a running node, as a crash would. Returns its pid.
    pub fn kill(&self, node: u16) -> Result<u32, Failure> {
        let pid = self.pid(node)?;
        self.end(&[node], libc::SIGKILL).map(|()| pid)
    }

    /// Stops all nodes at once. A node that stopped early would miss the last blocks.
    pub fn down(&self) -> Result<(), Failure> {
        self.end(&Vec::from_iter(self.ids()), libc::SIGTERM)
    }
}

/// A node that was just started.
struct Launched {
    node: u16,
    /// The length of its log file before this start.
    logged_bytes: usize,
}

// Resizing.
impl Cluster {
    /// Starts one more node, and adds it to the cluster. Returns the new node.
    pub fn add(&mut self) -> Result<u16, Failure> {
        let (first, node) = (self.first_of_resizable()?, self.nodes + 1);
        self.pid(first)?;
        if self.is_made_by_init() {
            self.add_by_init(first, node)?;
        } else {
            self.add_hand_written(first, node)?;
        }
        Ok(node)
    }

    fn add_by_init(&mut self, first: u16, node: u16) -> Result<(), Failure> {
        let of_init = KEYS_OF_INIT.concat();
        let mut settings = vec![format!(
            "node.admin={}",
            admin_address(self.base_port, node)
        )];
        for (key, value) in Config::read(&self.config_file(first))?.entries() {
            if !of_init.contains(&key.as_str()) {
                settings.push(format!("{key}={value}"));
            }
        }
        // The flags are not at fault if `init` refuses, as it does if a port is taken.
        self.join(node, first, settings).map_err(Failure::failed)?;
        self.nodes = node;
        self.note(&format!("nodes={node}\nresized=yes"))?;
        if let Err(failure) = self.start(node) {
            // The cluster has reserved the id, so the next node gets the next number too.
            self.end(&[node], libc::SIGKILL)?;
            return self.note(&format!("removed={node}")).and(Err(failure));
        }
        self.change_nodes(first, "add", &self.address(node))
    }

    fn add_hand_written(&mut self, first: u16, node: u16) -> Result<(), Failure> {
        let mut config = Config::read(&self.config_file(first))?;
        let is_alone = (config.get("cluster.nodes").and_then(|it| it.as_array()))
            .is_some_and(|nodes| nodes.len() == 1);
        let identity = Config::read(&self.data_of(first).join("node.toml"))?;
        if let Some(shards) = identity.get("shards") {
            config.set("cluster.shards", shards.clone());
        }
        self.nodes = node;
        config.set("cluster.join", true);
        let nodes = self.ids().map(|node| (node.into(), self.address(node)));
        config.set("cluster.nodes", node_list(nodes));

        let mut new = config.clone();
        new.set("node.id", u32::from(node));
        new.set_path("node.data_dir", &self.data_of(node));
        new.take_orders_at(&admin_address(self.base_port, node));
        new.write(&self.config_file(node))?;
        self.note(&format!("nodes={node}"))?;
        if let Err(failure) = self.start(node) {
            // The cluster has not heard of the node, so it can be forgotten.
            self.end(&[node], libc::SIGKILL)?;
            self.nodes -= 1;
            return self
                .note(&format!("nodes={}", self.nodes))
                .and(Err(failure));
        }
        self.change_nodes(first, "add", &self.address(node))?;
        if is_alone {
            // A node that lists only itself could not find its cluster after losing its disk.
            config.write(&self.config_file(first))?;
            self.kill(first)?;
            self.start(first)?;
        }
        Ok(())
    }

    /// Drains a node and removes it.
    pub fn remove(&mut self, node: u16) -> Result<(), Failure> {
        if self.ids().count() == 1 {
            let text = format!("remove {node}: it is the last node");
            return Err(Failure::BadInput(text));
        }
        // The id differs from the number if another machine has run `init --join` meanwhile.
        let config = Config::read(&self.config_file(node))?;
        let id = config
            .get("node.id")
            .cloned()
            .unwrap_or(u32::from(node).into());
        self.removed.push(node);
        self.change_nodes(self.first_of_resizable()?, "remove", &id.to_string())?;
        self.note(&format!("removed={node}"))?;
        self.end(&[node], libc::SIGKILL)
    }

    fn first_of_resizable(&self) -> Result<u16, Failure> {
        let is_resizable = |node| {
            self.has_setting(node, "node.admin_control", true)
                && !self.has_setting(node, "cluster.kind", "mesh")
        };
        match self.ids().next() {
            Some(node) if self.clusters == 1 && is_resizable(node) => Ok(node),
            _ => Err(Failure::BadInput(format!(
                "{}: add and remove need a set, and no mesh or star; a hand-written set also needs \
                 'up N --finalize'",
                self.dir.display()
            ))),
        }
    }

    /// Runs `millrace node ACTION TARGET` and shows its progress. Then saves the cluster's file.
    fn change_nodes(&self, through: u16, action: &str, target: &str) -> Result<(), Failure> {
        self.note("resized=yes")?;
        let copies = format!("--copies={}", self.ids().count().min(3));
        let mut command = self.command(through, &["node", action, target, &copies]);
        if action == "remove" {
            command.arg("--config").arg(self.config_file(through));
        }
        let status = command.status().map_err(Failure::failed)?;
        let text = format!("millrace node {action} {target}: {status}");
        match status.code() {
            Some(0) => {}
            Some(2) => return Err(Failure::BadInput(text)),
            _ => return Err(Failure::Failed(text)),
        }
        if self.is_made_by_init() && through != 1 {
            // Node 1 has left, so nothing replaces the secrets in its folder.
            for name in ["secret", "operator.token"] {
                let path = self.home(through).folder.join(name);
                fs::copy(&path, self.dir.join(name)).map_err(|error| Failure::at(&path, error))?;
            }
        }
        let path = self.dir.join("cluster.toml");
        let file = File::create(&path).map_err(|error| Failure::at(&path, error))?;
        succeed(self.command(through, &["resize"]).stdout(file)).map_err(Failure::Failed)
    }
}

// TLS.
impl Cluster {
    /// Replaces the nodes' certificate.
    pub fn renew(&self) -> Result<(), Failure> {
        if !self.dir.join("ca.key").exists() {
            let text = format!("{}: made without --tls", self.dir.display());
            return Err(Failure::BadInput(text));
        }
        let flags = "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE \
                     -addext subjectAltName=IP:127.0.0.1,DNS:localhost";
        self.make_certificate("node", &Vec::from_iter(flags.split(' ')))
    }

    /// Writes `NAME.pem`, which is valid for a year, and its key `NAME.key`.
    fn make_certificate(&self, name: &str, flags: &[&str]) -> Result<(), Failure> {
        let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365";
        let mut command = Command::new("openssl");
        command
            .current_dir(&self.dir)
            .args(request.split(' '))
            .args(["-subj", &format!("/CN=millrace {name}")])
            .args(["-keyout", &format!("{name}.key")])
            .args(["-out", &format!("{name}.pem")])
            .args(flags);
        let needed = |why| Failure::Failed(format!("openssl 3.0 or later is needed: {why}"));
        succeed(&mut command).map_err(needed)
    }

    fn make_secret(&self) -> Result<(), Failure> {
        let (mut secret, path) = ([0; 32], self.dir.join("secret"));
        let mut write = || {
            File::open("/dev/urandom")?.read_exact(&mut secret)?;
            let mut options = File::options();
            options.write(true).create(true).truncate(true).mode(0o600);
            options.open(&path)?.write_all(&secret)
        };
        write().map_err(|error| Failure::at(&path, error))
    }
}

/// Runs a command. The error is what it wrote to stderr.
fn succeed(command: &mut Command) -> Result<(), String> {
    let output = command.stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("{}: {error}", command.get_program().display()))?;
    if output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
}
