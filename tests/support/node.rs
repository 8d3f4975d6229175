//! One node as a real process, and the files of a cluster of one.

use super::{millrace, ports, succeeds, wait_until};
use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

/// The directory, port and configuration of a single node that a test starts by hand.
pub struct Place {
    pub directory: tempfile::TempDir,
    pub port: u16,
}

impl Place {
    /// A place below the build directory, which lies on a disk.
    pub fn new() -> Place {
        let below = Path::new(env!("CARGO_TARGET_TMPDIR"));
        Place {
            directory: tempfile::tempdir_in(below).expect("a temporary directory"),
            port: ports::reserve(1),
        }
    }

    pub fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Writes the configuration of a single-node cluster and returns its path.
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

/// A running node.
pub struct Node {
    child: Child,
    pub address: String,
}

impl Node {
    /// Starts a node and waits until its port is open.
    pub fn start(config: &Path, address: &str) -> Node {
        let mut command = millrace();
        command.arg("serve").arg("--config").arg(config);
        Node::spawn(command, address)
    }

    /// Starts a node by this command and waits until its port is open.
    pub fn spawn(mut command: Command, address: &str) -> Node {
        let child = command
            .stdin(Stdio::null())
            .spawn()
            .expect("the node starts");
        let mut node = Node {
            child,
            address: address.to_owned(),
        };
        wait_until("the node's port opens", || {
            let ended = node.child.try_wait().expect("the child is ours");
            assert!(ended.is_none(), "the node ended: {ended:?}");
            TcpStream::connect(address).is_ok()
        });
        node
    }

    pub fn pid(&self) -> i32 {
        self.child.id() as i32
    }

    pub fn signal(&self, signal: i32) {
        // SAFETY: the child is ours and was not waited for, so its number is not another process's.
        unsafe { libc::kill(self.pid(), signal) };
    }

    /// Suspends the node, and waits until all its threads stand still.
    pub fn freeze(&self) {
        self.signal(libc::SIGSTOP);
        // SAFETY: the child is ours, and a null pointer asks for no status.
        unsafe { libc::waitpid(self.pid(), std::ptr::null_mut(), libc::WUNTRACED) };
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
    pub fn kill(mut self) {
        self.child.kill().expect("the child is ours");
        self.child.wait().expect("the child is ours");
        self.wait_until_closed();
    }

    fn wait_until_closed(&self) {
        wait_until("the port of a dead node closes", || {
            TcpStream::connect(&self.address).is_err()
        });
    }

    /// Stops the node cleanly.
    pub fn stop(mut self) -> ExitStatus {
        self.signal(libc::SIGTERM);
        wait_until("the node stops", || {
            self.child.try_wait().expect("the child is ours").is_some()
        });
        self.wait_until_closed();
        self.child.wait().expect("the child is ours")
    }

    /// The node's status.
    pub fn status(&self) -> serde_json::Value {
        let mut command = millrace();
        command.args(["status", "--json", "--node", &self.address]);
        serde_json::from_str(&succeeds(command)).expect("the status is JSON")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
