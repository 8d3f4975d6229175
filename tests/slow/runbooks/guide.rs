//! Types the manual's commands for several machines, as an ordinary user.
//!
//! Each machine is a folder and a network namespace. The test only copies `join.token`, and makes
//! the segments small.

use crate::support::loadgen::loadgen;
use crate::support::{die_with_us, finish, succeeds, tail, wait_until};
use loadgen::local::process::Process;
use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::unix::fs::chown;
use std::process::{Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

const MACHINES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const NOBODY: Option<u32> = Some(65_534);

struct Room {
    nodes: BTreeMap<String, Process>,
    folder: tempfile::TempDir,
}

fn namespace(machine: &str) -> String {
    // Each test has its own thread.
    // SAFETY: the call has no arguments, and cannot fail.
    format!("guide-{}-{machine}", unsafe { libc::gettid() })
}

fn ip(words: &str) -> Command {
    let mut command = Command::new("ip");
    command.args(words.split(' '));
    command
}

impl Room {
    fn new() -> Room {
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

    fn shell(&self, machine: &str, line: &str) -> Command {
        let user = "setpriv --reuid=65534 --regid=65534 --clear-groups --pdeathsig KILL";
        let mut command = ip(&format!("netns exec {} {user} sh -c", namespace(machine)));
        command.arg(format!("PATH=..:$PATH; {line}"));
        command.env("MILLRACE_LOG_SEGMENT_BYTES", "4194304");
        command.current_dir(self.folder.path().join(machine));
        die_with_us(&mut command);
        command
    }

    /// Types the commands below a heading of the manual. Returns what each has printed.
    fn follow(&mut self, page: &str, heading: &str) -> Vec<String> {
        let page =
            fs::read_to_string(format!("{}/docs/{page}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        let lines = page.lines().skip_while(|it| *it != heading).skip(1);
        let lines = lines.take_while(|it| !it.starts_with('#'));
        let typed = lines.filter_map(|it| it.strip_prefix("    ")?.split_once("$ "));
        typed
            .map(|(machine, line)| self.enter(machine, line))
            .collect()
    }

    fn enter(&mut self, machine: &str, line: &str) -> String {
        if line.contains("join.token") {
            let founder = if line.contains("--join 10.0.0.4") {
                "d"
            } else {
                "a"
            };
            succeeds(self.shell(machine, &format!("cp ../{founder}/join.token .")));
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

    /// The guide's cluster, on which a client appends one record after the other, and tries again
    /// after a failure. The file `acked` lists its acknowledged records.
    fn under_load() -> Room {
        let mut room = Room::new();
        room.follow("start/guide.md", "## Three machines");
        let load = "for n in $(seq 5000); do echo $n | millrace append --shard 1 --timeout-ms 1000 \
                    >/dev/null 2>&1 && echo $n; sleep 0.1; done >acked";
        let load = Process::start(&mut room.shell("a", load)).unwrap();
        room.nodes.insert("load".to_owned(), load);
        room.next_ack();
        room
    }

    /// Waits for another acknowledgement, and returns all of them.
    fn next_ack(&self) -> String {
        let acked = || fs::read_to_string(self.folder.path().join("a/acked")).unwrap_or_default();
        let before = acked();
        wait_until("an append", || acked() != before);
        acked()
    }

    fn wait_until_holds(&self, machine: &str, acked: &str) {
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
    fn lose(&mut self, machine: &str) {
        succeeds(ip(&format!("-n {} link set eth0 down", namespace(machine))));
        self.nodes[machine].signal(libc::SIGKILL);
    }

    /// Appends numbers to a shard until the sender is dropped. Returns what it has appended.
    fn load(&self, shard: usize) -> (Sender<()>, JoinHandle<String>) {
        let mut command = self.shell("a", &format!("exec millrace append --shard {shard}"));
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

#[test]
fn three_machines_take_nine_commands_and_each_change_three() {
    let mut room = Room::new();
    let said = room.follow("start/guide.md", "## Three machines");
    assert_eq!((said.len(), &said[8][..]), (9, "1\n2\n3\n"));
    assert!(
        said[6].contains("holds 12 copies and leads 4 shards"),
        "{}",
        said[6]
    );
    let streams = room.enter("a", "millrace stream list");
    let [report] = &room.follow("start/guide.md", "### Load it")[..] else {
        panic!("the guide loads the cluster with one command");
    };
    assert!(
        report.contains("\nlimit  ") && report.lines().count() <= 20,
        "{report}"
    );
    assert_eq!(room.enter("a", "millrace stream list"), streams);
    let loads = Vec::from_iter((1..12).map(|shard| room.load(shard)));

    let said = room.follow("operating/resize.md", "## Grow");
    assert!(
        said.len() == 3 && said[2].starts_with("add node 4; move"),
        "{said:?}"
    );
    assert_eq!(room.follow("operating/resize.md", "## Shrink").len(), 1);
    wait_until("node 4 ends", || {
        room.nodes.get_mut("d").unwrap().ended().is_some()
    });
    assert!(!room.enter("a", "millrace node list").contains("10.0.0.4"));
    room.nodes["c"].signal(libc::SIGKILL);
    assert_eq!(room.follow("operating/replace.md", "## Runbook").len(), 3);

    for ((stop, load), shard) in loads.into_iter().zip(1..) {
        drop(stop);
        let sent = load.join().unwrap();
        assert!(!sent.is_empty());
        assert_eq!(
            room.enter("e", &format!("millrace read --shard {shard}")),
            sent
        );
    }
    assert!(
        room.enter("b", "millrace status --wait 20")
            .contains("all is well")
    );
}

#[test]
fn two_lost_machines_take_five_commands() {
    let mut room = Room::under_load();
    let acked = room.next_ack();
    room.wait_until_holds("a", &acked);
    room.lose("b");
    room.lose("c");
    assert_eq!(room.follow("operating/recover.md", "## Runbook").len(), 5);
    room.next_ack();
    room.wait_until_holds("e", &acked);
    room.enter("d", "millrace status --wait 30");
}

#[test]
fn a_second_site_takes_seven_commands_and_a_revocation_one() {
    let mut room = Room::under_load();
    assert_eq!(
        room.follow("operating/star.md", "## Add a secondary").len(),
        7
    );
    room.wait_until_holds("f", &room.next_ack());
    room.enter("f", "millrace status --wait 30");
    assert!(room.follow("operating/security.md", "## Tokens")[1].contains("append=orders"));
    // As with `sudo`: the node's secret belongs to another user.
    let mut as_root = ip(&format!("netns exec {}", namespace("a")));
    as_root
        .arg(crate::support::millrace().get_program())
        .args(["token", "list"])
        .current_dir(room.folder.path().join("a"));
    assert!(succeeds(as_root).contains("operator"));
    for machine in MACHINES {
        crate::support::fails(
            room.shell(machine, "millrace stream list --token-file ../a/shop.token"),
            &["revoked"],
        );
    }
}

#[test]
fn a_restore_on_three_new_machines_takes_eight_commands() {
    let mut room = Room::under_load();
    let acked = room.next_ack();
    room.enter("a", "millrace backup --to /backup/millrace");
    ["a", "b", "c"].into_iter().for_each(|it| room.lose(it));
    assert_eq!(room.follow("operating/backup.md", "## Restore").len(), 8);
    room.wait_until_holds("f", &acked);
    room.enter("e", "millrace status --wait 30");
}
