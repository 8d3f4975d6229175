//! A folder in which an operator types commands, with the node that `millrace init` makes there.

use super::{Node, die_with_us, millrace, ports, succeeds, tail};
use loadgen::local::process::log_to;
use std::path::PathBuf;
use std::process::Command;

pub struct Machine {
    pub address: String,
    admin: String,
    node: Option<Node>,
    folder: tempfile::TempDir,
}

impl Machine {
    pub fn new() -> Machine {
        let port = ports::reserve(2);
        Machine {
            address: format!("127.0.0.1:{port}"),
            admin: format!("127.0.0.1:{}", port + 1),
            node: None,
            folder: tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory"),
        }
    }

    /// The running first node of a small cluster.
    pub fn founder(flags: &str) -> Machine {
        let mut machine = Machine::new();
        let small = "--set cluster.shards=2 --set log.segment_bytes=4194304";
        succeeds(machine.init(&format!("{small} {flags}")));
        machine.start();
        machine
    }

    /// The flags with which another machine joins this founder.
    pub fn invitation(&self) -> String {
        format!(
            "--join {} --token-file {}",
            self.address,
            self.file("join.token").display()
        )
    }

    /// A running node that waits to be added.
    pub fn joining(flags: &str) -> Machine {
        let mut machine = Machine::new();
        succeeds(machine.init(flags));
        machine.start();
        machine
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub fn command(&self, words: &str) -> Command {
        let mut command = millrace();
        command
            .args(words.split_whitespace())
            .current_dir(&self.folder);
        command
    }

    pub fn init(&self, flags: &str) -> Command {
        let Machine { address, admin, .. } = self;
        self.command(&format!(
            "init --address {address} --set node.admin={admin} --set cores.count=1 {flags}"
        ))
    }

    pub fn start(&mut self) {
        let mut command = self.command("serve");
        log_to(&mut command, &self.file("log")).expect("the node's log opens");
        die_with_us(&mut command);
        self.node = Some(Node::spawn(command, &self.address));
    }

    pub fn kill(&mut self) {
        self.node.take().expect("it was started").kill();
    }

    /// Ends the node, and loses its disk.
    pub fn wipe(&mut self) {
        self.kill();
        std::fs::remove_dir_all(self.file("data")).expect("it was there");
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- {}\n{}", self.address, tail(&self.file("log")));
        }
    }
}
