//! Six machines on one network, where an ordinary user types the manual's commands.
//!
//! Each machine is a folder and a network namespace. The room only copies tokens, and makes
//! the segments small.

use crate::support::loadgen::loadgen;
use crate::support::{die_with_us, finish, payments, succeeds, tail, wait_until};
use lab::local::process::Process;
use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::unix::fs::chown;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

pub const MACHINES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const NOBODY: Option<u32> = Some(65_534);

pub struct Room {
    pub nodes: BTreeMap<String, Process>,
    folder: tempfile::TempDir,
}

pub fn namespace(machine: &str) -> String {
    // Each test has its own thread.
    // SAFETY: the call has no arguments, and cannot fail.
    format!("guide-{}-{machine}", unsafe { libc::gettid() })
}

pub fn ip(words: &str) -> Command {
    let mut command = Command::new("ip");
    command.args(words.split(' '));
    command
}

/// The commands below a heading of the manual, each with its machine.
pub fn printed(page: &str, heading: &str) -> Vec<(String, String)> {
    let page = fs::read_to_string(format!("{}/docs/{page}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let lines = page.lines().skip_while(|it| *it != heading).skip(1);
    let lines = lines.take_while(|it| !it.starts_with('#'));
    let typed = lines.filter_map(|it| it.strip_prefix("    ")?.split_once("$ "));
    Vec::from_iter(typed.map(|(machine, line)| (machine.to_owned(), line.to_owned())))
}

impl Room {
    pub fn new() -> Room {
        crate::need_root();
        let room = Room {
            nodes: BTreeMap::new(),
            folder: tempfile::tempdir_in("/var/tmp").unwrap(),
        };
        chown(&room.folder, NOBODY, NOBODY).unwrap();
        for (name, built) in [
            ("millrace", env!("CARGO_BIN_EXE_millrace").as_ref()),
            ("millrace-loadgen", loadgen().get_program()),
        ] {
            let mut install = Command::new("install");
            install.arg(built).arg(room.folder.path().join(name));
            succeeds(install);
        }
        let switch = namespace("switch");
        succeeds(ip(&format!("netns add {switch}")));
        succeeds(ip(&format!("-n {switch} link add name br0 up type bridge")));
        for (machine, host) in MACHINES.into_iter().zip(1..) {
            let (own, folder) = (namespace(machine), room.folder.path().join(machine));
            for words in [
                format!("netns add {own}"),
                format!("-n {switch} link add to{host} type veth peer name eth0 netns {own}"),
                format!("-n {switch} link set to{host} master br0 up"),
                format!("-n {own} address add 10.0.0.{host}/24 dev eth0"),
                format!("-n {own} link set eth0 up"),
                format!("-n {own} link set lo up"),
            ] {
                succeeds(ip(&words));
            }
            fs::create_dir(&folder).unwrap();
            chown(folder, NOBODY, NOBODY).unwrap();
        }
        room
    }

    pub fn folder(&self, machine: &str) -> PathBuf {
        self.folder.path().join(machine)
    }

    pub fn shell(&self, machine: &str, line: &str) -> Command {
        let user = "setpriv --reuid=65534 --regid=65534 --clear-groups --pdeathsig KILL";
        let mut command = ip(&format!("netns exec {} {user} sh -c", namespace(machine)));
        command.arg(format!("PATH=.:..:$PATH; {line}"));
        command.env("MILLRACE_LOG_SEGMENT_BYTES", "4194304");
        command.current_dir(self.folder.path().join(machine));
        die_with_us(&mut command);
        command
    }

    /// Types the commands below a heading of the manual. Returns what each has printed.
    pub fn follow(&mut self, page: &str, heading: &str) -> Vec<String> {
        let typed = printed(page, heading).into_iter();
        typed
            .map(|(machine, line)| self.enter(&machine, &line))
            .collect()
    }

    pub fn enter(&mut self, machine: &str, line: &str) -> String {
        if line.contains("join.token") {
            let founder = if line.contains("--join 10.0.0.4") {
                "d"
            } else {
                "a"
            };
            succeeds(self.shell(machine, &format!("cp ../{founder}/join.token .")));
        }
        if line.contains("=hello.token") {
            succeeds(self.shell(machine, "cp ../a/hello.token ."));
        }
        let line = &line.replace("/backup/millrace", "../backup");
        let Some(line) = line.strip_suffix(" &") else {
            return succeeds(self.shell(machine, line));
        };
        let mut command = self.shell(machine, &format!("exec {line}"));
        self.nodes
            .insert(machine.to_owned(), Process::start(&mut command).unwrap());
        String::new()
    }

    /// Types the guide's commands for three machines, but with the Kafka port and such a pool.
    pub fn found_with_kafka(&mut self, pool: u16) -> Vec<String> {
        let mut typed = printed("start/guide.md", "## Three machines");
        typed[0].1 += &format!(" --kafka --set cluster.stream_shards={pool}");
        let typed = typed.iter();
        Vec::from_iter(typed.map(|(machine, line)| self.enter(machine, line)))
    }

    /// See [`payments::begin`].
    #[track_caller]
    pub fn begin_payments(&self) {
        payments::begin(&|line| self.shell("a", line));
    }

    /// See [`payments::assert_go_on`].
    #[track_caller]
    pub fn assert_payments_go_on(&self, machine: &str) {
        payments::assert_go_on(
            &|line| self.shell(machine, line),
            payments::Reading::AsMember,
        );
    }

    /// The guide's cluster, on which a client appends one record after the other, and tries again
    /// after a failure. The file `acked` lists its acknowledged records.
    pub fn under_load() -> Room {
        let mut room = Room::new();
        // Six unoptimised nodes with the usual pool would starve each other on two slow CPUs.
        room.found_with_kafka(8);
        room.begin_payments();
        let load = "for n in $(seq 5000); do echo $n | millrace append --shard 1 --timeout-ms 1000 \
                    >/dev/null 2>&1 && echo $n; sleep 0.1; done >acked";
        let load = Process::start(&mut room.shell("a", load)).unwrap();
        room.nodes.insert("load".to_owned(), load);
        room.next_ack();
        room
    }

    /// Waits for another acknowledgement, and returns all of them.
    pub fn next_ack(&self) -> String {
        let acked = || fs::read_to_string(self.folder.path().join("a/acked")).unwrap_or_default();
        let before = acked();
        wait_until("an append", || acked() != before);
        acked()
    }

    pub fn wait_until_holds(&self, machine: &str, acked: &str) {
        wait_until("the acknowledged records", || {
            let held = crate::support::text(
                &finish(self.shell(machine, "millrace read --shard 1")).stdout,
            );
            acked
                .lines()
                .all(|record| held.lines().any(|it| it == record))
        });
    }

    /// The machine loses its power, so it closes no connection.
    pub fn lose(&mut self, machine: &str) {
        succeeds(ip(&format!("-n {} link set eth0 down", namespace(machine))));
        self.nodes[machine].signal(libc::SIGKILL);
    }

    /// Appends numbers to a shard until the sender is dropped. Returns what it has appended.
    pub fn load(&self, shard: usize) -> (Sender<()>, JoinHandle<String>) {
        self.feed("a", &format!("millrace append --shard {shard}"))
    }

    /// The same through any command that appends its input.
    pub fn feed(&self, machine: &str, append: &str) -> (Sender<()>, JoinHandle<String>) {
        let mut command = self.shell(machine, &format!("exec {append}"));
        let (stop, stops) = channel();
        let write = move || {
            let mut child = command
                .stdin(Stdio::piped())
                .stdout(Stdio::null())
                .spawn()
                .unwrap();
            let goes_on = |_: &_| {
                stops.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout)
            };
            let lines = (0..30_000).take_while(goes_on).map(|it| format!("{it}\n"));
            let mut input = child.stdin.take().unwrap();
            let sent = lines
                .inspect(move |it| input.write_all(it.as_bytes()).unwrap())
                .collect();
            assert!(child.wait().unwrap().success(), "an append has failed");
            sent
        };
        (stop, std::thread::spawn(write))
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        self.nodes.clear();
        for machine in MACHINES.into_iter().chain(["switch"]) {
            if std::thread::panicking() {
                eprintln!(
                    "--- {machine}\n{}",
                    tail(&self.folder.path().join(machine).join("log"))
                );
            }
            finish(ip(&format!("netns delete {}", namespace(machine))));
        }
    }
}
