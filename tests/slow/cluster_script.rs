//! `scripts/cluster` as a user runs it: its output is accurate and reports failures.
//!
//! The script starts and stops all nodes. Read `scripts/cluster --help` first.

use crate::need_strace;
use crate::support::{PATIENCE, finish, loadgen::loadgen, ports, text, wait_until};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// A setting that `init` would not leave to the user.
const HAND_WRITTEN: &str = "tls.mode=off";

/// The script with a folder and ports of its own. Its nodes end with the test.
struct Script {
    folder: tempfile::TempDir,
    base_port: u16,
}

struct Said {
    code: Option<i32>,
    text: String,
}

impl Script {
    fn new(nodes: u16) -> Script {
        let below = Path::new(env!("CARGO_TARGET_TMPDIR"));
        Script {
            folder: tempfile::tempdir_in(below).expect("a temporary directory"),
            // Node i has the 100 ports from 100 * i above this one.
            base_port: ports::reserve(100 * nodes) - 100,
        }
    }

    fn dir(&self) -> PathBuf {
        self.folder.path().join("cluster")
    }

    fn address(&self, node: u16) -> String {
        format!("127.0.0.1:{}", self.base_port + 100 * node)
    }

    fn script(&self, words: &[&str]) -> Said {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let mut command = Command::new(root.join("scripts/cluster"));
        command
            .args(words)
            .arg("--dir")
            .arg(self.dir())
            .env("MILLRACE_BIN", env!("CARGO_BIN_EXE_millrace"))
            .env("LAB_BIN", crate::support::loadgen::lab().get_program());
        Said::of(command)
    }

    fn up(&self, words: &[&str]) -> Said {
        let port = self.base_port.to_string();
        let settings = ["--base-port", &port, "--set", "log.segment_bytes=4194304"];
        self.script(&[&["up"], words, &settings].concat())
    }
}

impl Drop for Script {
    fn drop(&mut self) {
        self.script(&["down"]);
    }
}

impl Said {
    fn of(command: Command) -> Said {
        let output = finish(command);
        Said {
            code: output.status.code(),
            text: text(&output.stdout) + &text(&output.stderr),
        }
    }

    fn is(&self, code: i32, words: &[&str]) {
        assert_eq!(self.code, Some(code), "{}", self.text);
        for word in words {
            assert!(self.text.contains(word), "no `{word}` in: {}", self.text);
        }
    }
}

#[test]
fn a_node_that_dies_at_its_start_is_not_said_to_be_started() {
    let cluster = Script::new(1);
    cluster.up(&["1"]).is(0, &["every log led"]);
    cluster.script(&["kill", "1"]).is(0, &["killed"]);
    let other = take(&cluster.address(1));
    let words = ["ended as soon as it was started", "node-1.log", "in use"];
    cluster.script(&["start", "1"]).is(1, &words);
    lab::net::port::release(&other).expect("it listens");
    let file = cluster.dir().join("node-1.toml");
    let good = std::fs::read_to_string(&file).expect("a configuration");
    std::fs::write(&file, good.replace("[cores]", "[cores]\nsink = 1")).expect("written");
    let words = ["ended as soon as it was started", "cores.sink"];
    cluster.script(&["start", "1"]).is(1, &words);
    std::fs::write(&file, good).expect("written");
    let address = cluster.address(1);
    cluster
        .script(&["start", "1"])
        .is(0, &["node 1 started", &address]);
    cluster.script(&["start", "1"]).is(1, &["runs already"]);
}

/// On a busy machine a new process needs a while to become the node's program.
#[test]
fn a_node_whose_program_begins_late_is_not_said_to_have_ended() {
    let cluster = Script::new(1);
    need_strace();
    cluster.up(&["1"]).is(0, &["every log led"]);
    cluster.script(&["kill", "1"]).is(0, &["killed"]);
    let trace = cluster.folder.path().join("trace");
    let path = cluster.folder.path().join("said");
    let said = std::fs::File::create(&path).expect("a file");
    let mut command = Command::new("strace");
    command
        .args(["-f", "-e", "trace=execve", "-o"])
        .arg(&trace)
        .args(["-P", env!("CARGO_BIN_EXE_millrace")])
        .args(["-e", "inject=execve:delay_enter=1000000"])
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/cluster"))
        .args(["start", "1", "--dir"])
        .arg(cluster.dir())
        .env("LAB_BIN", crate::support::loadgen::lab().get_program())
        .stderr(said.try_clone().expect("the same file"))
        .stdout(said);
    let mut strace = command.spawn().expect("strace runs");
    let until = Instant::now() + PATIENCE;
    let said = || std::fs::read_to_string(&path).expect("text");
    while !said().contains("node 1 ") && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(20));
    }
    let said = said();
    cluster.script(&["down"]).is(0, &[]);
    let started = said.contains("node 1 started");
    if !started {
        // The script has left its node behind.
        let trace = std::fs::read_to_string(&trace).expect("text");
        let node = trace.lines().find(|line| line.contains("\"serve\""));
        let pid = node.and_then(|line| line.split(' ').next());
        let killed = Command::new("kill").arg("-KILL").args(pid).status();
        assert!(killed.is_ok_and(|status| status.success()), "{trace}");
    }
    // It traces the node too, and so ends after it.
    strace.wait().expect("the child is ours");
    assert!(started, "{said}");
}

/// Takes a port as soon as the kernel has let go of that of a killed node.
fn take(address: &str) -> TcpListener {
    let mut listener = None;
    wait_until("the port is free", || {
        listener = TcpListener::bind(address).ok();
        listener.is_some()
    });
    listener.expect("waited for")
}

#[test]
fn the_list_of_nodes_is_the_scripts_own() {
    let cluster = Script::new(1);
    let said = cluster.up(&["1", "--set", "cluster.nodes=[]"]);
    said.is(2, &["cluster.nodes", "up N and --base-port"]);
}

#[test]
fn a_refused_up_leaves_the_configuration_as_it_was() {
    let cluster = Script::new(1);
    cluster.up(&["1"]).is(0, &[]);
    cluster.script(&["down"]).is(0, &[]);
    let said = cluster.up(&["1", "--set", "cores.spin_us=abc"]);
    said.is(2, &["cores.spin_us"]);
    let said = cluster.up(&["1", "--shards", "7"]);
    said.is(1, &["settings are back"]);
    let said = cluster.up(&["1", "--kind", "mesh"]);
    said.is(2, &["makes no mesh", "another --dir"]);
    cluster.script(&["start", "1"]).is(0, &[]);
}

#[test]
fn a_failed_add_leaves_no_node_behind() {
    let mesh = Script::new(2);
    mesh.up(&["1", "--kind", "mesh", "--finalize"]).is(0, &[]);
    mesh.script(&["add"]).is(2, &["no mesh"]);
    assert_eq!(mesh.script(&["addresses"]).text, mesh.address(1) + "\n");
    for flags in [&["1"][..], &["1", "--finalize", "--set", HAND_WRITTEN]] {
        let set = Script::new(2);
        set.up(flags).is(0, &[]);
        let other = take(&set.address(2));
        set.script(&["add"]).is(1, &["in use"]);
        assert_eq!(set.script(&["addresses"]).text, set.address(1) + "\n");
        lab::net::port::release(&other).expect("it listens");
        set.script(&["add"])
            .is(0, &["add node 2", "node 2 started"]);
    }
}

#[test]
fn a_set_comes_from_init_and_only_a_flag_opens_its_orders() {
    let cluster = Script::new(3);
    let create = |name: &str, is_operator: bool| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_millrace"));
        command.args(["stream", "create", name, "--node", &cluster.address(2)]);
        if is_operator {
            command.env("MILLRACE_CA_FILE", cluster.dir().join("ca.pem"));
            command.env("MILLRACE_TOKEN_FILE", cluster.dir().join("operator.token"));
        }
        Said::of(command)
    };
    cluster.up(&["3"]).is(0, &["operator.token"]);
    create("first", false).is(1, &["NoControlRight"]);
    create("first", true).is(0, &["has 1 shard"]);
    cluster.script(&["down"]).is(0, &[]);
    cluster.up(&["3", "--finalize"]).is(0, &[]);
    create("second", false).is(0, &["has 1 shard"]);
}

/// The files are those that version 0.2.0 of the script wrote.
#[test]
fn a_directory_of_the_released_script_stays_hand_written() {
    let cluster = Script::new(1);
    let (dir, port) = (cluster.dir(), cluster.base_port);
    std::fs::create_dir_all(dir.join("node-1")).expect("created");
    let marker = format!(
        "millrace cluster, made by scripts/cluster\nnodes=1\nclusters=1\n\
         base_port={port}\nbin={}\n",
        env!("CARGO_BIN_EXE_millrace")
    );
    let config = format!(
        "[cluster]\nid = 1\nkind = \"set\"\nnodes = [{{ id = 1, address = {:?} }}]\n\
         [log]\nsegment_bytes = 4194304\n[node]\nid = 1\ndata_dir = {:?}\n",
        cluster.address(1),
        dir.join("node-1")
    );
    std::fs::write(dir.join("cluster"), marker).expect("written");
    std::fs::write(dir.join("node-1.toml"), config).expect("written");
    cluster.script(&["start", "1"]).is(0, &["node 1 started"]);
    cluster.script(&["down"]).is(0, &[]);
    cluster.up(&["1"]).is(0, &["every log led"]);
    assert!(!dir.join("join.token").exists());
}

/// Every node of a mesh takes load on its own logs, at the default ack level of a mesh. Every
/// acknowledged record reaches all nodes.
#[test]
fn the_load_generator_drives_and_proves_a_mesh() {
    for (nodes, shards) in [(3, 1), (2, 2)] {
        let cluster = Script::new(nodes);
        let (count, shards_text) = (nodes.to_string(), shards.to_string());
        let kind = ["--kind", "mesh", "--shards", &shards_text];
        cluster
            .up(&[&[&count[..]], &kind[..]].concat())
            .is(0, &["every log led"]);
        cluster.script(&["status"]).is(0, &["(mesh)"]);
        let addresses: Vec<String> = (1..=nodes).map(|node| cluster.address(node)).collect();
        let file = |name: &str| cluster.folder.path().join(name);
        let mut load = loadgen();
        load.args(["run", "--nodes", &addresses.join(",")])
            .args(["--seconds", "1", "--warmup", "0.2", "--rate", "4000"])
            .args([
                "--batch-records",
                "20",
                "--connections",
                "8",
                "--key-count",
                "100",
            ])
            .arg("--ledger")
            .arg(file("run.ledger"))
            .arg("--json")
            .arg(file("run.json"));
        let output = finish(load);
        let said = text(&output.stdout) + &text(&output.stderr);
        assert!(output.status.success(), "{said}");
        let report = json(&file("run.json"));
        assert_eq!(
            (&report["level"], &report["settled"]),
            (&"leader".into(), &true.into())
        );
        assert_eq!(
            (&report["failed"], &report["unknown"]),
            (&0.into(), &0.into()),
            "{said}"
        );
        let logs = report["shards"].as_array().expect("a row for each log");
        let named = logs
            .iter()
            .map(|log| (log["origin"].as_u64(), log["shard"].as_u64()));
        let all = (1..=u64::from(nodes)).flat_map(|node| (0..shards).map(move |s| (node, s)));
        let all = all.map(|(node, shard)| (Some(node), Some(shard)));
        assert_eq!(named.collect::<Vec<_>>(), all.collect::<Vec<_>>());
        assert!(
            logs.iter().all(|log| log["acked"].as_u64() > Some(0)),
            "{report}"
        );
        cluster.script(&["down"]).is(0, &[]);
        let mut verify = loadgen();
        let data = cluster.script(&["data"]).text;
        verify
            .args(["verify", "--data", data.trim()])
            .arg("--ledger")
            .arg(file("run.ledger"));
        verify.arg("--json").arg(file("verify.json"));
        let output = finish(verify);
        assert!(output.status.success(), "{}", text(&output.stdout));
        let verdict = json(&file("verify.json"));
        assert_eq!(verdict["checked"], report["acked"], "{verdict}");
        assert_eq!(verdict["replicas_identical"], true, "{verdict}");
    }
}

fn json(path: &Path) -> serde_json::Value {
    let bytes = std::fs::read(path).expect("written");
    serde_json::from_slice(&bytes).expect("JSON")
}

#[test]
fn nodes_are_added_and_removed() {
    let cluster = Script::new(3);
    cluster.up(&["1", "--shards", "2"]).is(0, &[]);
    cluster
        .script(&["add"])
        .is(0, &["add node 2; move 2 of 4 copies"]);
    cluster
        .script(&["add"])
        .is(0, &["add node 3; move 2 of 6 copies"]);
    let words = ["done: each node holds 2 copies"];
    cluster.script(&["remove", "1"]).is(0, &words);
    cluster.script(&["start", "1"]).is(2, &["was removed"]);
    wait_until("all is well", || {
        cluster.script(&["status"]).code == Some(0)
    });
}
