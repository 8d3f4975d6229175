//! The operator's view of a star of single-node clusters: checks, orders, status and metrics.
//!
//! `tests/star.rs` tests the replication itself.

use crate::node::{Node, Place, finish, millrace, ports, text};
use crate::set::{ask, ask_as, wait_for};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;

/// A cluster of one node.
struct Site {
    id: u32,
    place: Place,
    admin: String,
    node: Option<Node>,
}

impl Site {
    fn start(id: u32, shards: u16, control: bool, more: &str) -> Site {
        let (place, admin) = (Place::new(), format!("127.0.0.1:{}", ports::reserve(1)));
        let (data, address) = (place.data(), place.address());
        let config = format!(
            "[node]\nid = 1\ndata_dir = {data:?}\nadmin = {admin:?}\nadmin_control = {control}\n\
             [cluster]\nid = {id}\nshards = {shards}\n[[cluster.nodes]]\nid = 1\n\
             address = {address:?}\n[log]\nsegment_bytes = 2097152\nmax_block_bytes = 65536\n{more}"
        );
        let mut site = Site {
            id,
            place,
            admin,
            node: None,
        };
        fs::write(site.path("node.toml"), config).unwrap();
        site.restart();
        site
    }

    fn founder() -> Site {
        let site = Site::start(1, 1, true, "");
        site.run(&["finalize", "--yes"], 0, "");
        site
    }

    fn secondary(&self, id: u32, shards: u16) -> Site {
        let star = format!("[star]\norigin = 1\njoin = [{:?}]", self.place.address());
        Site::start(id, shards, true, &star)
    }

    fn restart(&mut self) {
        self.node = Some(Node::start(
            self.path("node.toml").as_ref(),
            &self.place.address(),
        ));
    }

    fn kill(&mut self) {
        self.node.take().unwrap().kill();
    }

    fn path(&self, name: &str) -> String {
        self.place.directory.path().join(name).display().to_string()
    }

    /// Runs a command against this cluster, and checks its exit code and output.
    fn run(&self, arguments: &[&str], code: i32, words: &str) -> String {
        let mut command = millrace();
        command
            .env("MILLRACE_NODES", self.place.address())
            .args(arguments);
        let output = finish(command);
        let said = text(&output.stdout) + &text(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {said}");
        assert!(said.contains(words), "{arguments:?}: {said}");
        said
    }

    fn star_file(&self, secondaries: &[&Site]) -> String {
        let mut text = format!("\u{feff}primary = {}\r\n", self.id);
        for Site { id, place, .. } in [self].iter().chain(secondaries) {
            let node = format!("{{ id = 1, address = {:?} }}", place.address());
            text += &format!("[[clusters]]\r\nid = {id}\r\nnodes = [{node}]\r\n");
        }
        fs::write(self.path("star.toml"), text).unwrap();
        self.path("star.toml")
    }

    fn apply(&self, secondaries: &[&Site], code: i32, words: &str) {
        self.run(
            &["star", "apply", &self.star_file(secondaries), "--yes"],
            code,
            words,
        );
    }

    fn append(&self, lines: &str) {
        fs::write(self.path("lines"), lines).unwrap();
        let mut command = millrace();
        command.args(["append", "--codec", "zstd", "--node", &self.place.address()]);
        command.stdin(fs::File::open(self.path("lines")).unwrap());
        assert!(command.output().unwrap().status.success());
    }

    fn await_page(&self, path: &str, words: &str) {
        wait_for(words, || ask(&self.admin, "GET", path).1.contains(words));
    }
}

#[test]
fn star_orders_have_the_guards_of_other_orders_and_a_bounded_body() {
    let (open, closed) = (Site::start(1, 1, true, ""), Site::start(2, 1, false, ""));
    let page = format!("host: {}\r\norigin: http://page.invalid\r\n", open.admin);
    for (path, code) in [
        ("apply", 400),
        ("switch/x", 400),
        ("switch/2", 409),
        ("force", 409),
    ] {
        let path = format!("/star/{path}");
        assert_eq!(ask(&closed.admin, "POST", &path).0, 403);
        assert_eq!(ask_as(&open.admin, "POST", &path, &page).0, 403);
        assert_eq!(ask(&open.admin, "GET", &path).0, 405);
        assert_eq!(ask(&open.admin, "POST", &path).0, code);
    }
    let mut stream = std::net::TcpStream::connect(&open.admin).unwrap();
    let head = "POST /star/apply HTTP/1.0\r\ncontent-length: 16385\r\n\r\n";
    write!(stream, "{head}{}", " ".repeat(16_385)).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.contains("exceeds 16384 bytes"), "{answer}");
    open.run(&["star", "show"], 1, "not part of a star");
}

#[test]
fn apply_warns_of_missing_preparations_and_refuses_a_wrong_secret() {
    let one = Site::start(1, 1, true, "");
    let star = format!("[star]\norigin = 1\njoin = [{:?}]", one.place.address());
    let mut two = Site::start(2, 1, false, &star);
    let preview = ["star", "apply", &one.star_file(&[&two])];
    let said = one.run(&preview, 0, "node 1 of cluster 2 takes no orders");
    assert!(said.contains("millrace finalize --yes"), "{said}");
    two.kill();
    let (config, secret) = (two.path("node.toml"), two.path("secret"));
    fs::write(&secret, "s".repeat(40)).unwrap();
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).unwrap();
    let setting = format!("[cluster]\nsecret_file = {secret:?}");
    fs::write(
        &config,
        fs::read_to_string(&config)
            .unwrap()
            .replace("[cluster]", &setting),
    )
    .unwrap();
    two.restart();
    two.await_page("/status", "SecretMissing");
    one.run(&preview, 1, "cluster 2 is refused by");
}

#[test]
fn apply_checks_added_clusters_and_needs_no_other_secondary() {
    let one = Site::founder();
    one.apply(
        &[&one.secondary(2, 2)],
        1,
        "it has 2 shards, and the primary has 1",
    );
    one.apply(&[&Site::start(2, 1, true, "")], 1, "set star.origin = 1");
    let (mut two, mut three) = (one.secondary(2, 1), one.secondary(3, 1));
    two.id = 4;
    one.apply(&[&two], 1, "node 1 of cluster 2 answers at");
    two.id = 2;
    one.run(
        &["star", "apply", &one.star_file(&[&two])],
        0,
        "nothing was changed",
    );
    one.apply(&[&two, &three], 0, "topology 0.1 is in force");
    three.kill();
    one.apply(&[&two, &three], 0, "already as requested");
    one.apply(&[&three], 0, "cluster 2 is removed");
    two.await_page("/readyz", "(removed)");
    two.run(&["star", "promote", "--force", "--yes"], 0, "of its own");
    one.apply(&[&two], 1, "could take over");
    let mut stranger = Site::founder();
    stranger.apply(&[], 0, "cluster 1 is the primary");
    stranger.kill();
    one.run(
        &["star", "rejoin", "--config", &stranger.path("node.toml")],
        1,
        "another star",
    );
    one.apply(&[], 0, "topology 0.3 is in force");
    one.apply(&[&three], 1, "unless most of its nodes answer");
}

#[test]
fn a_secondary_is_healthy_and_a_repeated_switch_changes_nothing() {
    let one = Site::founder();
    let two = one.secondary(2, 1);
    two.await_page("/readyz", "millrace star apply");
    one.apply(&[&two], 0, "");
    one.append("a\nb\n");
    two.await_page("/status", "\"committed_offset\":2");
    two.run(
        &["status", "--wait", "20"],
        0,
        "is a secondary of cluster 1",
    );
    let feed = r#"feed_lag_records{origin="1",shard="0",peer="1",cluster="2"} 0"#;
    one.await_page("/metrics", feed);
    check_manual([&one, &two]);
    two.run(&["star", "promote", "--force", "--yes"], 1, "still working");
    two.run(&["star", "switch", "3", "--yes"], 1, "not part of the star");
    two.run(&["star", "switch", "2"], 0, "nothing was changed");
    two.run(&["star", "switch", "2", "--yes"], 0, "becomes the primary");
    one.run(&["star", "switch", "2", "--yes"], 0, "already the primary");
    one.run(
        &["star", "show"],
        0,
        "topology 0.2: cluster 2 is the primary",
    );
}

/// The manual lists exactly the metrics of a star.
fn check_manual(sites: [&Site; 2]) {
    let manual = include_str!("../../docs/monitoring.md");
    let (_, section) = manual.split_once("\n### Star").unwrap();
    let cells = section.lines().filter_map(|row| row.split('|').nth(1));
    let listed: BTreeSet<&str> = cells
        .flat_map(|it| it.split('`').skip(1).step_by(2))
        .collect();
    let mut served = BTreeSet::new();
    for site in sites {
        let samples = ask(&site.admin, "GET", "/metrics").1;
        let families = samples.split("# TYPE millrace_").skip(1);
        served.extend(families.map(|it| it.split(' ').next().unwrap().to_owned()));
    }
    served.retain(|name| {
        ["star_", "mirror_", "feed_"]
            .iter()
            .any(|it| name.starts_with(it))
    });
    assert_eq!(listed, served.iter().map(String::as_str).collect());
}

#[test]
fn rejoin_checks_the_primary_and_dumps_before_it_cuts() {
    let mut one = Site::founder();
    let mut two = one.secondary(2, 1);
    one.apply(&[&two], 0, "");
    one.append("a\n");
    two.await_page("/status", "\"committed_offset\":1");
    two.kill();
    let lost = "x".repeat(500);
    one.append(&format!("{lost}\n"));
    let (config, dump) = (one.path("node.toml"), one.path("dump"));
    let rejoin = [
        "star", "rejoin", "--config", &config, "--dump", &dump, "--yes",
    ];
    one.run(&rejoin, 2, "node.data_dir");
    one.kill();
    two.restart();
    two.run(&rejoin, 1, "the primary is cluster 1");
    let promote = ["star", "promote", "--force", "--yes"];
    two.run(&promote[..3], 0, "nothing was changed");
    two.run(&promote, 0, "topology 17.0");
    two.run(&promote, 0, "already promoted");
    one.restart();
    one.await_page("/readyz", "diverged");
    one.run(&["read"], 0, "has diverged");
    two.run(&["star", "switch", "1"], 1, "millrace star rejoin");
    one.kill();
    let range = "shard 0: records 1 up to 2 were not mirrored";
    two.run(&rejoin[..6], 0, range);
    fs::write(&dump, "another dump").unwrap();
    two.run(&rejoin, 1, "exists with other content");
    assert!(!one.place.data().join("salvaged").exists());
    fs::remove_file(&dump).unwrap();
    two.run(&rejoin, 0, range);
    two.run(&rejoin, 0, "nothing to do");
    let line: Value = serde_json::from_slice(&fs::read(&dump).unwrap()).unwrap();
    assert!(
        line["shard"] == 0 && line["offset"] == 1 && line["value"] == lost,
        "{line}"
    );
    one.restart();
    two.append("b\nc\n");
    one.await_page("/status", "\"committed_offset\":3");
    one.run(&["read"], 0, "a\nb\nc\n");
}
