//! One node as a real process, and the files of a cluster of one.

use super::founding::{self, SMALL_POOL};
use super::log::Log;
use super::{PATIENCE, millrace, ports, succeeds, wait_until, wait_until_stopped};
use lab::local::config::Config;
use lab::local::init::Home;
use lab::local::process::{NEW_CLUSTER, Process, guards_its_directory, serve};
use rustix::thread::{Pid, sched_getaffinity, sched_setaffinity};
use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::OnceLock;

/// The directory, port and configuration of a single node that a test starts by hand.
pub struct Place {
    pub directory: tempfile::TempDir,
    /// The admin port of [`Place::init`] lies two above.
    pub port: u16,
    /// What `init` wrote, once it has run.
    pub written: OnceLock<Config>,
}

impl Place {
    /// A place below the build directory, which lies on a disk.
    pub fn new() -> Place {
        let below = Path::new(env!("CARGO_TARGET_TMPDIR"));
        Place {
            directory: tempfile::tempdir_in(below).expect("a temporary directory"),
            port: ports::reserve(3),
            written: OnceLock::new(),
        }
    }

    pub fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub fn home(&self) -> Home {
        Home {
            folder: self.directory.path().to_owned(),
            data: self.data(),
            address: self.address(),
        }
    }

    /// Founds a cluster of one node with `init`, and returns the path of its configuration. `more`
    /// begins in the section `[log]`. A later call only replaces `more`.
    #[track_caller]
    pub fn init(&self, more: &str) -> PathBuf {
        let mut settings = Config::default();
        settings.set("node.admin", format!("127.0.0.1:{}", self.port + 2));
        settings.set("cluster.id", 7);
        settings.set("cluster.shards", 1);
        settings.set("cluster.stream_shards", u32::from(SMALL_POOL));
        settings.set("cores.count", 1);
        settings.set("log.segment_bytes", 4 << 20);
        settings.merge(&format!("[log]\n{more}").parse().expect("TOML"));
        let home = self.home();
        let found = || founding::init(&home, None, &settings);
        let mut config = self.written.get_or_init(found).clone();
        config.merge(&settings);
        founding::replace(&home.config_file(), &config);
        home.config_file()
    }

    /// The command without arguments, with the credentials of the operator who ran `init`.
    pub fn operator(&self) -> Command {
        let mut command = millrace();
        founding::as_operator(&mut command, &self.home());
        command
    }

    /// Lets a token that a program already has append and read. Call it before the node starts.
    #[track_caller]
    pub fn admit(&self, token: &str) {
        fs::write(self.directory.path().join("given.token"), token).expect("the folder is ours");
        let words = "token new program --file access.toml --append --read --from given.token";
        let mut command = millrace();
        command.args(words.split(' ')).current_dir(&self.directory);
        succeeds(command);
    }

    /// Writes a configuration by hand that can take the backup of a [`Place::init`].
    pub fn config_for_restore(&self) -> PathBuf {
        let path = self.write_config(1, "");
        let mut config = Config::read(&path).expect("just written");
        config.set("cluster.stream_shards", u32::from(SMALL_POOL));
        founding::replace(&path, &config);
        path
    }

    /// Writes the configuration of a single-node cluster by hand, and returns its path.
    pub fn write_config(&self, node: u32, more: &str) -> PathBuf {
        let text = format!(
            "[node]\nid = {node}\ndata_dir = {:?}\n[cluster]\nid = 7\n[[cluster.nodes]]\n\
             id = {node}\naddress = \"{}\"\n[log]\nsegment_bytes = 4194304\n{more}",
            self.data(),
            self.address(),
        );
        let path = self
            .directory
            .path()
            .join(format!("node-{node}-{}.toml", self.port));
        fs::write(&path, text).expect("the configuration is written");
        path
    }
}

/// The configuration of a `serve` command, if it is hand-written and its directory is empty.
fn unfounded_config(command: &Command) -> Option<Config> {
    let words = Vec::from_iter(command.get_args());
    let at = words.iter().position(|it| *it == "--config")?;
    let folder = command.get_current_dir().unwrap_or(Path::new(""));
    let path = folder.join(words.get(at + 1)?);
    let config = Config::read(&path).ok()?;
    let data = path
        .with_file_name("")
        .join(config.get("node.data_dir")?.as_str()?);
    let is_log = |it: fs::DirEntry| it.path().join("checkpoint").exists();
    let is_empty = !fs::read_dir(data)
        .into_iter()
        .flatten()
        .flatten()
        .any(is_log);
    let founds = words.iter().any(|it| *it == "serve")
        && !words.iter().any(|it| *it == NEW_CLUSTER)
        && config.get("cluster.join") != Some(&true.into());
    (founds && is_empty).then_some(config)
}

/// Makes a `serve` command found its cluster, if it has a hand-written file and an empty directory.
pub fn found_if_empty(command: &mut Command) {
    let program = Path::new(command.get_program());
    // Another name is that of a wrapper around this build's program.
    let may_be_older = program != Path::new(env!("CARGO_BIN_EXE_millrace"))
        && program
            .file_name()
            .is_some_and(|it| it.to_string_lossy().starts_with("millrace"));
    if unfounded_config(command).is_some() && (!may_be_older || guards_its_directory(program)) {
        command.arg(NEW_CLUSTER);
    }
}

/// A running node.
pub struct Node {
    process: Process,
    /// Dropped after the process, so that it has the node's last lines.
    _log: Log,
    pub address: String,
}

impl Node {
    /// Starts a node and waits until its port is open.
    pub fn start(config: &Path, address: &str) -> Node {
        let mut command = millrace();
        serve(&mut command, config);
        Node::spawn(command, address)
    }

    /// Starts a node by this command and waits until its port is open. A hand-written single node
    /// with an empty directory founds a cluster.
    pub fn spawn(mut command: Command, address: &str) -> Node {
        let count = |it: Config| Some(it.get("cluster.nodes")?.as_array()?.len());
        if unfounded_config(&command).and_then(count) == Some(1) {
            found_if_empty(&mut command);
        }
        Node::spawn_as_given(command, address)
    }

    /// As [`Node::spawn`], but adds no flag.
    pub fn spawn_as_given(mut command: Command, address: &str) -> Node {
        let log = Log::capture(&mut command, address);
        let mut node = Node {
            process: Process::start(&mut command).expect("the node starts"),
            _log: log,
            address: address.to_owned(),
        };
        wait_until("the node's port opens", || {
            let ended = node.process.ended();
            assert!(ended.is_none(), "the node ended: {ended:?}");
            TcpStream::connect(address).is_ok()
        });
        node.share_cpus();
        node
    }

    /// Lets the only core of a node run on any CPU. Several tests run at once, and the first node
    /// of each would pin itself to the same one.
    fn share_cpus(&self) {
        let all = sched_getaffinity(None).expect("this thread has CPUs");
        let threads = fs::read_dir(format!("/proc/{}/task", self.pid()));
        let ids = threads
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(|it| Pid::from_raw(it.file_name().to_str()?.parse().ok()?));
        let pinned = ids.filter_map(|id| Some((id, sched_getaffinity(Some(id)).ok()?)));
        let pinned = Vec::from_iter(pinned.filter(|(_, cpus)| *cpus != all));
        // A test with several cores, or one that has confined the whole process, means it.
        let is_meant =
            |(id, cpus): &(Pid, _)| id.as_raw_pid() == self.pid() || *cpus != pinned[0].1;
        if !pinned.iter().any(is_meant) {
            // A thread may have ended meanwhile.
            pinned
                .iter()
                .for_each(|(id, _)| _ = sched_setaffinity(Some(*id), &all));
        }
    }

    pub fn pid(&self) -> i32 {
        self.process.pid() as i32
    }

    /// Sends a signal. After SIGSTOP, it waits until the node stands still.
    pub fn signal(&self, signal: i32) {
        self.process.signal(signal);
        if signal == libc::SIGSTOP {
            wait_until_stopped(self.process.pid());
        }
    }

    pub fn freeze(&self) {
        self.signal(libc::SIGSTOP);
    }

    /// Sets how many files the node may have open. Returns the previous limit.
    pub fn limit_files(&self, most: u64) -> u64 {
        let (pid, files) = (self.pid(), libc::RLIMIT_NOFILE);
        let mut before = libc::rlimit {
            rlim_cur: 0,
            rlim_max: 0,
        };
        // SAFETY: the process is the test's own, and the call fills in the struct that it is given.
        let read = unsafe { libc::prlimit(pid, files, std::ptr::null(), &mut before) };
        let limit = libc::rlimit {
            rlim_cur: most,
            ..before
        };
        // SAFETY: as above; the call reads the struct.
        let set = unsafe { libc::prlimit(pid, files, &limit, std::ptr::null_mut()) };
        assert_eq!((read, set), (0, 0));
        before.rlim_cur
    }

    /// Kills the node. Returns when its port is closed, which takes the kernel a little longer than
    /// to end the process.
    pub fn kill(self) {
        self.end(libc::SIGKILL);
    }

    /// Stops the node cleanly.
    pub fn stop(self) -> ExitStatus {
        self.end(libc::SIGTERM)
    }

    fn end(mut self, signal: i32) -> ExitStatus {
        self.signal(signal);
        let status = self.process.wait(4 * PATIENCE).expect("the node ends");
        wait_until("the port of a dead node closes", || {
            TcpStream::connect(&self.address).is_err()
        });
        status
    }

    /// The node's status.
    pub fn status(&self) -> serde_json::Value {
        let mut command = millrace();
        command.args(["status", "--json", "--node", &self.address]);
        serde_json::from_str(&succeeds(command)).expect("the status is JSON")
    }
}
