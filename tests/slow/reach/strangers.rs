//! Walks every route of the gateway as a stranger: another local user, and another machine.
//!
//! The routes come from `openapi.json`, which a unit test holds against the gateway's own table.
//! Each test has a network namespace of its own, and a second one is the other machine.

use crate::pki;
use crate::support::gateway::Gateway;
use crate::support::machine::Machine;
use crate::support::{Cluster, Node, die_with_us, finish, millrace, streams, succeeds, text};
use crate::support::{ports, wait_until};
use lab::local::process::Process;
use serde_json::Value;
use std::fs;
use std::os::unix::process::CommandExt;
use std::process::Command;

const OPENAPI: &str = include_str!("../../../docs/openapi.json");
const NOBODY: u32 = 65_534;
/// The gateway's machine, and the other one.
const HERE: &str = "10.77.0.1";
const THERE: &str = "10.77.0.2";
const SECRET: &str = "a secret record";

fn run(words: &str) {
    let (program, arguments) = words.split_once(' ').unwrap();
    let mut command = Command::new(program);
    command.args(arguments.split(' '));
    succeeds(command);
}

/// Runs `test` in a new network namespace. It gets the pid of a process on the other machine.
fn with_two_machines(test: impl FnOnce(u32) + Send) {
    crate::need_root();
    let inside = || {
        // SAFETY: the call takes an integer, and affects only this thread and its children.
        assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET) }, 0);
        let mut idle = Command::new("unshare");
        die_with_us(idle.args(["--net", "sleep", "3600"]));
        let other = Process::start(&mut idle).unwrap();
        let pid = other.pid();
        wait_until("the other namespace exists", || {
            fs::read_to_string(format!("/proc/{pid}/comm")).unwrap() == "sleep\n"
        });
        run("ip link set lo up");
        run(&format!("ip link add wire type veth peer wire netns {pid}"));
        let there = format!("nsenter --net --target {pid} ip");
        for (ip, address) in [("ip", HERE), (&there, THERE)] {
            run(&format!("{ip} address add {address}/24 dev wire"));
            run(&format!("{ip} link set wire up"));
        }
        test(pid);
    };
    std::thread::scope(|scope| _ = scope.spawn(inside));
}

#[derive(Clone, Copy, Debug)]
enum Who {
    OwnUser,
    OtherUser,
    /// With the pid of a process there.
    OtherMachine(u32),
}

impl Who {
    fn curl(self) -> Command {
        let mut command = Command::new("env");
        match self {
            Who::OwnUser => &mut command,
            Who::OtherUser => command.uid(NOBODY).gid(NOBODY),
            Who::OtherMachine(pid) => command.args(["nsenter", "--net", &format!("-t{pid}")]),
        };
        command.args(["curl", "-q", "-s", "--noproxy", "*"]);
        command.current_dir("/");
        command
    }

    /// The status, which is 0 without an answer, and the body. A stranger checks no certificate.
    fn ask(self, method: &str, url: &str, token: Option<&str>, body: &str) -> (u16, String) {
        let mut curl = self.curl();
        curl.args(["--insecure", "-w", "%{http_code}", url]);
        match method {
            "GET" => &mut curl,
            "HEAD" => curl.arg("--head"),
            _ => curl.args(["-X", method, "--data-binary", body]),
        };
        curl.args(token.iter().flat_map(|it| ["--oauth2-bearer", it]));
        let said = text(&finish(curl).stdout);
        let (body, status) = said.split_at(said.len() - 3);
        (status.parse().unwrap(), body.to_owned())
    }
}

/// The method, the path and a valid body of every request.
fn requests() -> Vec<(String, String, &'static str)> {
    let (file, mut all) = (serde_json::from_str::<Value>(OPENAPI).unwrap(), Vec::new());
    for (path, methods) in file["paths"].as_object().unwrap() {
        let path = path.replace("{shard}", "0").replace("{stream}", "orders");
        let path = path.replace("{name}", "billing");
        let path = path.replace("{group}", "billing");
        assert!(!path.contains('{'), "{path}");
        for method in methods.as_object().unwrap().keys() {
            let body = match &method[..] {
                "put" if path.contains("cursors") => r#"{"offset":1}"#,
                "patch" => r#"{"retention_age_s":60}"#,
                _ => "{}",
            };
            all.push((method.to_uppercase(), path.clone(), body));
            all.extend((method == "get").then(|| ("HEAD".to_owned(), path.clone(), "")));
        }
    }
    all
}

/// Every request but `/healthz` gets `status`, without a token and with a wrong one.
#[track_caller]
fn walk(who: Who, base: &str, status: u16) {
    for (method, path, body) in requests() {
        for token in [None, Some("wrong")] {
            let (found, said) = who.ask(&method, &format!("{base}{path}"), token, body);
            let what = format!("{who:?} with {token:?}: {method} {path}: {said}");
            let expected = if path == "/healthz" { 200 } else { status };
            assert_eq!(found, expected, "{what}");
            for private in [SECRET, "orders", "billing", "127.0.0.1"] {
                assert!(!said.contains(private), "{what}");
            }
        }
    }
}

/// A node with records and cursors in two streams, and all that a stranger must leave as it is.
struct Holdings {
    base: String,
    token: String,
    before: Vec<String>,
}

impl Holdings {
    /// `token` has all rights.
    fn new(base: &str, token: &str) -> Holdings {
        let (base, token) = (base.to_owned(), token.trim().to_owned());
        let mut holdings = Holdings {
            base,
            token,
            before: Vec::new(),
        };
        holdings.ask("PUT", "/v1/streams/orders", "{}");
        for shard in ["/v1/shards/0", "/v1/streams/orders/shards/0"] {
            holdings.ask("POST", shard, SECRET);
            let cursor = format!("{shard}/cursors/billing");
            holdings.ask("PUT", &cursor, r#"{"offset":0}"#);
        }
        holdings.before = holdings.now();
        assert!(holdings.before.concat().contains(SECRET));
        holdings
    }

    fn ask(&self, method: &str, path: &str, body: &str) -> String {
        let url = format!("{}{path}", self.base);
        let (status, said) = Who::OtherUser.ask(method, &url, Some(&self.token), body);
        assert_eq!(status, 200, "{method} {path}: {said}");
        said
    }

    fn now(&self) -> Vec<String> {
        let reads = requests().into_iter();
        let reads = reads.filter(|(method, path, _)| method == "GET" && path.starts_with("/v1"));
        Vec::from_iter(reads.map(|(_, path, _)| self.ask("GET", &path, "")))
    }

    #[track_caller]
    fn assert_unchanged(&self) {
        assert_eq!(self.now(), self.before);
    }
}

fn operator_token(node: &Cluster) -> String {
    fs::read_to_string(node.home(1).token_file()).unwrap()
}

/// Each gateway has the operator's token as its own.
#[test]
fn a_stranger_learns_only_liveness_on_loopback_over_https_and_behind_a_proxy() {
    with_two_machines(|pid| {
        let (mut node, remote) = (streams::pooled(1, 4), Who::OtherMachine(pid));
        let local = Gateway::start(&node);
        let base = format!("http://{}", local.http.address);
        let holdings = Holdings::new(&base, &operator_token(&node));
        walk(Who::OtherUser, &base, 401);
        let outside = base.replace("127.0.0.1", HERE);
        assert_eq!(remote.ask("GET", &outside, None, "").0, 0);

        let folder = node.file("");
        pki::authority(&folder, "web");
        pki::issue(&folder, "port", "web", &format!("IP:{HERE}"));
        let (pem, key) = (node.file("port.pem"), node.file("port.key"));
        let (pem, key) = (pem.display(), key.display());
        let tls = format!("--listen-cert-file {pem} --listen-key-file {key}");
        for (scheme, flags, status) in [
            ("https", tls, 401),
            ("http", format!("--proxy {THERE}"), 401),
            ("http", "--proxy 10.77.1.0/24".to_owned(), 403),
        ] {
            let port = ports::reserve(1);
            let _gateway = Gateway::at(&node, &format!("0.0.0.0:{port}"), &flags);
            walk(remote, &format!("{scheme}://{HERE}:{port}"), status);
            let on_loopback = format!("{scheme}://127.0.0.1:{port}/v1/shards/0");
            for who in [Who::OwnUser, Who::OtherUser] {
                assert_eq!(who.ask("GET", &on_loopback, None, "").0, 401);
            }
            let url = format!("{scheme}://{HERE}:{port}/v1/shards/0");
            let (found, said) = remote.ask("GET", &url, Some(&holdings.token), "");
            let is_served = found == 200 && said.contains(SECRET);
            assert_eq!(is_served, status == 401, "{flags}: {said}");
        }
        holdings.assert_unchanged();

        node.stop_all();
        for (path, token) in [("healthz", None), ("v1/shards", Some("wrong"))] {
            wait_until("the gateway misses its node", || {
                let (status, said) =
                    Who::OtherUser.ask("GET", &format!("{base}/{path}"), token, "");
                assert!(!said.contains("127.0.0.1"), "{said}");
                status == 503
            });
        }
    });
}

/// `scripts/package --check` also runs the service itself, under systemd.
#[test]
fn a_stranger_learns_only_liveness_at_the_gateway_of_the_package() {
    let unit = include_str!("../../../scripts/package.d/millrace-gateway.service");
    let setting = |key| unit.lines().find_map(|it| it.strip_prefix(key)).unwrap();
    assert!(setting("RestrictAddressFamilies=").contains("AF_NETLINK"));
    let variables = include_str!("../../../scripts/package.d/gateway.env");
    let options = variables.lines().find_map(|it| it.strip_prefix("OPTIONS="));
    let words = setting("ExecStart=/usr/bin/millrace ");
    let words = words.replace("$OPTIONS", options.unwrap().trim_matches('"'));
    with_two_machines(|pid| {
        let machine = Machine::founder("--set cluster.stream_shards=4");
        succeeds(machine.command("status --wait 60"));
        let mut command = millrace();
        let config = machine.file("millrace.toml");
        command.env(millrace::local::SYSTEM_CONFIG_VARIABLE, config);
        die_with_us(command.args(words.split(' ')).current_dir("/"));
        let (_gateway, base) = (
            Node::spawn(command, "127.0.0.1:7080"),
            "http://127.0.0.1:7080",
        );
        let token = fs::read_to_string(machine.file("operator.token")).unwrap();
        let holdings = Holdings::new(base, &token);
        walk(Who::OtherUser, base, 401);
        let outside = format!("http://{HERE}:7080");
        assert_eq!(Who::OtherMachine(pid).ask("GET", &outside, None, "").0, 0);
        // The own user reads, but has not got the operator's rights.
        let ask = |method, path| Who::OwnUser.ask(method, &format!("{base}{path}"), None, "");
        assert!(ask("GET", "/v1/shards/0").1.contains(SECRET));
        assert_eq!(ask("DELETE", "/v1/streams/orders").0, 403);
        holdings.assert_unchanged();
    });
}

#[test]
fn https_serves_large_bodies_notices_a_hang_up_and_follows_its_certificate() {
    let node = Cluster::new(1).shards(1).founded();
    let folder = node.file("");
    let issue = |ca| {
        pki::authority(&folder, ca);
        pki::issue(&folder, "port", ca, "IP:127.0.0.1");
    };
    issue("first");
    let path = |name: &str| node.file(name).display().to_string();
    let (pem, key) = (path("port.pem"), path("port.key"));
    let flags = format!("--listen-cert-file {pem} --listen-key-file {key}");
    let gateway = Gateway::with(&node, &flags);
    let curl = |ca: &str, path_and_query: &str, more: &[&str]| {
        let mut curl = Who::OwnUser.curl();
        curl.args(["--fail", "--cacert", &path(&format!("{ca}.pem"))]);
        curl.arg(format!("https://{}{path_and_query}", gateway.http.address));
        curl.args(more);
        curl
    };
    let lines = String::from_iter((0..40_000).map(|it| format!("{it:099}\n")));
    fs::write(node.file("lines"), &lines).unwrap();
    let body = format!("@{}", path("lines"));
    succeeds(curl("first", "/v1/shards/0", &["--data-binary", &body]));
    assert!(succeeds(curl("first", "/v1/shards/0?format=lines", &[])) == lines);
    let follow = curl("first", "/v1/shards/0?from=end&follow=1", &["-m", "2"]);
    // A timeout.
    assert_eq!(finish(follow).status.code(), Some(28));
    wait_until("the follow ends with its client", || {
        succeeds(curl("first", "/metrics", &[])).contains("reads_open 0\n")
    });
    issue("second");
    wait_until("the new certificate is served", || {
        finish(curl("second", "/healthz", &[])).status.success()
    });
}
