//! A folder in which an operator types commands, with the node that `millrace init` makes there.

use super::{Node, die_with_us, millrace, payments, ports, succeeds, tail};
use lab::local::process::log_to;
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

pub struct Machine {
    pub address: String,
    pub admin: String,
    node: Option<Node>,
    folder: tempfile::TempDir,
}

impl Machine {
    /// The flags of `init` for a small cluster.
    pub const SMALL: &str = "--set cluster.shards=2 --set log.segment_bytes=4194304";

    pub fn new() -> Machine {
        let port = ports::reserve_with_kafka(2);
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
        succeeds(machine.init(&format!("{} {flags}", Machine::SMALL)));
        machine.start();
        machine
    }

    /// A running cluster with a small pool, made as the guide says. The first machine founded it.
    pub fn cluster<const N: usize>(flags: &str) -> [Machine; N] {
        let founder = Machine::founder(&format!("--set cluster.stream_shards=2 {flags}"));
        let others = Vec::from_iter((1..N).map(|_| Machine::joining(&founder.invitation())));
        if N > 1 {
            let mut add = founder.command("node add");
            add.args(others.iter().map(|it| &it.address));
            succeeds(add);
        }
        let mut machines = [founder].into_iter().chain(others);
        std::array::from_fn(|_| machines.next().expect("there are N"))
    }

    /// As [`Machine::cluster`], but it refuses clients without TLS and a token, and has the Kafka
    /// port.
    pub fn closed_cluster<const N: usize>() -> [Machine; N] {
        Machine::cluster(&format!("--secure-clients {}", payments::FLAGS))
    }

    /// See [`payments::begin`].
    #[track_caller]
    pub fn begin_payments(&self) {
        payments::begin(&|line| self.shell(line));
    }

    /// See [`payments::assert_go_on`].
    #[track_caller]
    pub fn assert_payments_go_on(&self) {
        payments::assert_go_on(&|line| self.shell(line), payments::Reading::Assigned);
    }

    /// A running secondary of this founder's cluster.
    pub fn second_site<const N: usize>(&self) -> [Machine; N] {
        let mut machines = [(); N].map(|()| Machine::new());
        let site = machines.each_ref().map(|it| it.address.as_str()).join(",");
        let flags = self.invitation().replace("--join", "--mirror-of");
        for machine in &mut machines {
            succeeds(machine.init(&format!("{flags} --site {site}")));
            machine.start();
        }
        succeeds(self.command(&format!("star add {} --yes", machines[0].address)));
        succeeds(machines[0].command("status --wait 30"));
        machines
    }

    pub fn id(&self) -> i64 {
        let config: toml::Table = std::fs::read_to_string(self.file("millrace.toml"))
            .unwrap()
            .parse()
            .unwrap();
        config["node"]["id"].as_integer().expect("a number")
    }

    /// A line for a shell in this machine's folder.
    pub fn shell(&self, line: &str) -> Command {
        let program = PathBuf::from(millrace().get_program());
        let path = format!("{}:/usr/bin:/bin", program.parent().unwrap().display());
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", line]).env_clear().env("PATH", path);
        shell.env(millrace::local::SYSTEM_CONFIG_VARIABLE, "");
        shell.current_dir(&self.folder);
        shell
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

    /// The flags of `init` that keep this machine's ports apart from those of the others.
    pub fn own_settings(&self) -> String {
        format!("--set node.admin={} --set cores.count=1", self.admin)
    }

    pub fn init(&self, flags: &str) -> Command {
        let (address, settings) = (&self.address, self.own_settings());
        self.command(&format!("init --address {address} {settings} {flags}"))
    }

    pub fn start(&mut self) {
        self.start_with(self.command("serve"));
    }

    pub fn start_with(&mut self, mut command: Command) {
        log_to(&mut command, &self.file("log")).expect("the node's log opens");
        die_with_us(&mut command);
        self.node = Some(Node::spawn(command, &self.address));
    }

    /// The sockets that its node has open, by their numbers in the kernel.
    pub fn sockets(&self) -> BTreeSet<PathBuf> {
        let pid = self.node.as_ref().expect("it runs").pid();
        let open = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten();
        let targets = open.filter_map(|it| fs::read_link(it.path()).ok());
        targets
            .filter(|it| it.to_string_lossy().starts_with("socket:"))
            .collect()
    }

    pub fn stop(&mut self) {
        assert!(self.node.take().expect("it was started").stop().success());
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
