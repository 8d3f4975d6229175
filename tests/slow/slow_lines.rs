//! A record of 1 MB over a slow line, on every kind of connection, plain and with TLS.
//!
//! Each case has its own nodes and its own line (`slow_lines/line.rs`), and all run side by side.
//! The timeouts are the defaults, so the record takes several times as long as any of them.

mod line;

use crate::pki;
use crate::support::star::mirror;
use crate::support::{Cluster, die_with_us, millrace, tail, wait_until, wait_up_to};
use line::Line;
use millrace::types::Level;
use millrace::wire::body::Append;
use millrace::wire::record::{BatchBuilder, Record};
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{self, TryRecvError};
use std::time::Duration;

const RECORD_BYTES: usize = 1_000_000;

#[derive(Clone, Copy)]
struct Setup<'a> {
    bits_per_s: u64,
    /// The folder with the certificates and the secret, if connections use TLS.
    tls: Option<&'a Path>,
}

fn value() -> Vec<u8> {
    (b'a'..=b'z').cycle().take(RECORD_BYTES).collect()
}

/// Appends the record at node 1's own port, past any line.
fn append_nearby(cluster: &Cluster) {
    let mut batch = BatchBuilder::new();
    batch.push(&Record::new(1, &value()));
    let append = Append {
        level: Level::Leader.number(),
        timeout_ms: 60_000,
    };
    assert_eq!(cluster.ask(append, &batch.finish()).name(), "AppendOk");
}

impl Setup<'_> {
    /// A cluster of one shard whose last node is reached over a line. It does not run yet.
    fn cluster(&self, id: u32, nodes: usize) -> (Cluster, Line) {
        let mut cluster = Cluster::by_hand(nodes).shards(1);
        cluster.id = id;
        let (own, line) = (cluster.address(nodes), Line::to(&cluster.address(nodes)));
        cluster.set_node(nodes, &format!("node.address = {own:?}"));
        for node in cluster.ids() {
            cluster.route(node, nodes, &line.address);
        }
        if let Some(folder) = self.tls {
            let [cert, key, secret] = ["node.pem", "node.key", "secret"].map(|it| folder.join(it));
            cluster.set(&format!(
                "tls = {{ mode = \"accept\", cert_file = {cert:?}, key_file = {key:?} }}\n\
                 cluster.secret_file = {secret:?}"
            ));
        }
        (cluster, line)
    }

    fn started(&self, nodes: usize) -> (Cluster, Line) {
        let (mut cluster, line) = self.cluster(1, nodes);
        cluster.start_all();
        cluster.wait_until_equal();
        (cluster, line)
    }

    fn command(&self, words: &str, address: &str) -> Command {
        let mut command = millrace();
        command.args(words.split(' ')).args(["--node", address]);
        command.envs(self.tls.map(|it| ("MILLRACE_CA_FILE", it.join("ca.pem"))));
        command
    }

    fn wait(&self, what: &str, holds: impl FnMut() -> bool) {
        let takes_s = 8 * RECORD_BYTES as u64 / self.bits_per_s;
        wait_up_to(Duration::from_secs(3 * takes_s), what, holds);
    }

    /// Runs a command that must succeed, with the record as its input. Returns its output.
    fn run(&self, cluster: &Cluster, mut command: Command) -> Vec<u8> {
        let [input, out, err] = ["in", "out", "err"].map(|name| cluster.file(name));
        fs::write(&input, value()).unwrap();
        command.stdin(File::open(input).unwrap());
        command.stdout(File::create(&out).unwrap());
        command.stderr(File::create(&err).unwrap());
        die_with_us(&mut command);
        let mut child = command.spawn().unwrap();
        self.wait("the command ends", || child.try_wait().unwrap().is_some());
        assert!(child.wait().unwrap().success(), "{}", tail(&err));
        fs::read(out).unwrap()
    }
}

/// The cases. Each returns the bytes that its line carried.
impl Setup<'_> {
    fn producer(self) -> u64 {
        let (cluster, line) = self.started(1);
        line.throttle(self.bits_per_s);
        self.run(&cluster, self.command("append", &line.address));
        assert_eq!(cluster.shard()["committed_offset"], 1);
        line.carried()
    }

    fn reader(self) -> u64 {
        let (cluster, line) = self.started(1);
        append_nearby(&cluster);
        line.throttle(self.bits_per_s);
        let read = self.run(&cluster, self.command("read", &line.address));
        assert!(read.trim_ascii_end() == value(), "{} bytes", read.len());
        line.carried()
    }

    fn backup(self) -> u64 {
        let (cluster, line) = self.started(1);
        append_nearby(&cluster);
        line.throttle(self.bits_per_s);
        let mut command = self.command("backup", &line.address);
        command.arg("--to").arg(cluster.file("backup"));
        self.run(&cluster, command);
        line.carried()
    }

    /// The producer is near the leader, but its quorum is behind the line.
    fn follower(self) -> u64 {
        let (cluster, line) = self.started(2);
        line.throttle(self.bits_per_s);
        let append = self.command("append --level quorum", &cluster.address(1));
        self.run(&cluster, append);
        let carried = line.carried();
        cluster.wait_until_equal();
        assert!(cluster.segments(1, "1-0") == cluster.segments(2, "1-0"));
        carried
    }

    /// Each cluster dials the other, so there are two lines.
    fn mirror(self) -> u64 {
        let (primary, there) = self.started(1);
        primary.finalize();
        let (mut secondary, back) = self.cluster(2, 1);
        secondary.join = vec![there.address.clone()];
        secondary.start_all();
        primary.apply(&[&secondary]);
        there.throttle(self.bits_per_s);
        back.throttle(self.bits_per_s);
        append_nearby(&primary);
        wait_until("the mirror shows its lag", || {
            mirror(&secondary.shard())["lag_records"] == 1
        });
        self.wait("the mirror has the record", || {
            std::thread::sleep(Duration::from_millis(100));
            secondary.shard()["committed_offset"] == 1
        });
        let carried = there.carried() + back.carried();
        assert!(primary.segments(1, "1-0") == secondary.segments(1, "1-0"));
        carried
    }
}

/// Runs all cases. A line may carry `most_percent` of the record, both directions together.
fn all_finish(bits_per_s: u64, most_percent: u64) {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (folder, secret) = (folder.path(), folder.path().join("secret"));
    pki::authority(folder, "ca");
    pki::issue(folder, "node", "ca", "IP:127.0.0.1");
    fs::write(&secret, "the secret of all nodes behind slow lines").unwrap();
    fs::set_permissions(secret, fs::Permissions::from_mode(0o600)).unwrap();
    let cases = [
        ("producer", Setup::producer as fn(_) -> u64),
        ("reader", Setup::reader),
        ("backup", Setup::backup),
        ("follower", Setup::follower),
        ("mirror", Setup::mirror),
    ];
    std::thread::scope(|scope| {
        for (name, case) in cases {
            for (kind, tls) in [("plain", None), ("TLS", Some(folder))] {
                scope.spawn(move || {
                    let carried = case(Setup { bits_per_s, tls });
                    let times = carried as f64 / RECORD_BYTES as f64;
                    println!("{name}, {kind}: the line carried {times:.3} times the record");
                    let allowed = 1.0..=most_percent as f64 / 100.0;
                    assert!(allowed.contains(&times), "{name}, {kind}: {times}");
                });
            }
        }
    });
}

#[test]
fn a_megabyte_crosses_256_kbit_once_on_every_kind_of_connection() {
    all_finish(256_000, 110);
}

/// Records are small and sent one by one, so no follower lags by seconds.
#[test]
fn status_names_a_leader_behind_a_slow_line() {
    let mut set = Cluster::by_hand(3)
        .shards(1)
        .with("cluster.election = false");
    let lines = [(1, 2), (1, 3), (2, 1), (3, 1)].map(|(from, to)| {
        let line = Line::to(&set.address(to));
        set.route(from, to, &line.address);
        line
    });
    set.start_all();
    set.wait_until_equal();
    lines.iter().for_each(|line| line.throttle(500_000));
    let producer = set.producer();
    let (guard, dropped) = mpsc::channel::<()>();
    let load = std::thread::spawn(move || {
        while dropped.try_recv() == Err(TryRecvError::Empty) {
            let record = millrace::NewRecord::new(vec![7; 50_000]);
            producer.send(record).unwrap().wait().unwrap();
        }
    });
    set.wait_until_status_says("warning: node 2: the line from node 1 to node 2 is full at");
    drop(guard);
    load.join().unwrap();
}

mod soak {
    use super::*;

    /// Heartbeats take four times the share of this line.
    #[test]
    #[ignore = "scripts/check long runs it"]
    fn a_megabyte_crosses_64_kbit_once_on_every_kind_of_connection() {
        all_finish(64_000, 150);
    }
}
