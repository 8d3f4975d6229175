//! Who is refused what, on the client port and on both HTTP ports.

use crate::pki;
use crate::security::kit::{CERTIFIED, Plan, Site, free_address, http};
use crate::support::loadgen::loadgen;
use crate::support::{Node, PATIENCE, finish, text, wait_until};
use base64::Engine;
use millrace::client::NewRecord;
use millrace::client::driver::blocking::{Pending, Producer, Reader};
use millrace::client::driver::{Credentials, ProducerConfig, ReaderConfig};
use millrace::limits::FRAME_HEADER;
use millrace::security::rules::hex;
use millrace::types::{LogId, OriginId, ShardId};
use millrace::wire::body::{Append, Blocks, Body, Channel, Find, Hello, PROTOCOL};
use millrace::wire::code::Code;
use millrace::wire::frame;
use millrace::wire::trust::{Secret, Secrets};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

const ADMIN: &str = "--ca-file ca.pem --token-file admin.token";
/// A node at which the rule for `anonymous` applies, also to the node's own user.
const OPEN: &str = "[access]\nfile = \"access.toml\"\ninsecure = true\nown_user = false\n\
                    [tls]\nclients = \"accept\"\n";

/// A single node with rules, a bucket at the returned address, and TLS.
fn guarded(site: &Site, mode: &str) -> (Plan, String, Node) {
    guard(site, mode, Plan::of_init)
}

fn guard(site: &Site, mode: &str, plan: fn(&str) -> Plan) -> (Plan, String, Node) {
    site.write(
        "access.toml",
        "[billing]\ncertificates = [\"Billing.example\"]\nread = [1]\n",
    );
    site.token("admin", "--append --read --control");
    site.token("sensor", "--append=0");
    site.token("watcher", "--status");
    let api = free_address();
    let more = format!(
        "[tls]\nmode = {mode:?}\n{CERTIFIED}client_ca_file = \"ca.pem\"\n\
         [access]\nfile = \"access.toml\"\nown_user = false\n\
         [bucket]\nname = \"edge\"\nlisten = {api:?}\n"
    );
    let plan = plan(&more);
    let node = site.start(&plan);
    wait_until("the HTTP ports", || TcpStream::connect(&api).is_ok());
    (plan, api, node)
}

#[test]
fn a_command_without_the_right_is_refused_with_name_right_and_fix() {
    let site = Site::new();
    let (plan, _, _node) = guarded(&site, "require");
    let run = |words: &str| site.feed(&format!("{words} --node {}", plan.address), "a");
    let by = |name: &str, words: &str| {
        run(&format!(
            "{words} --ca-file ca.pem --token-file {name}.token"
        ))
    };
    by("sensor", "append --shard 0").ok();
    by("sensor", "append --shard 1").refused(1, &["name: sensor", "`append`"]);
    by("sensor", "read --shard 0").refused(1, &["name: sensor", "`read`"]);
    by("sensor", "status").refused(1, &["name: sensor", "`status`"]);
    by("watcher", "link catch-up 1").refused(1, &["watcher", "`control`"]);
    by("admin", "link catch-up 1").ok();
    assert_eq!(by("admin", "read --shard 0").ok(), "a\n");
    assert_eq!(by("admin", "read --shard 1").ok(), "");
    run("read --shard 0 --ca-file ca.pem").refused(1, &["name: anonymous", "--token-file"]);
    run("read --shard 0 --token-file admin.token").refused(1, &["TlsRequired", "--ca-file"]);
    site.write("wrong.token", "wrong");
    by("wrong", "append --shard 0").refused(1, &["WrongToken"]);
    let metrics = http(&site.tls_as("watcher"), &plan.admin, "GET /metrics", "", "").1;
    for (name, right) in [
        ("sensor", "append"),
        ("watcher", "control"),
        ("unknown", "any"),
    ] {
        let line =
            format!("millrace_access_denials_total{{name=\"{name}\",right=\"{right}\"}} 1\n");
        assert!(metrics.contains(&line), "{line}{metrics}");
    }
    assert!(!site.said(&plan).contains(site.read("admin.token").trim()));
}

#[test]
fn a_certificate_gives_a_name_only_if_the_ca_signed_it_and_it_is_current() {
    let site = Site::new();
    let (plan, _, _node) = guarded(&site, "require");
    pki::authority(site.path(), "other");
    pki::issue(
        site.path(),
        "billing",
        "ca",
        "DNS:x.example,DNS:billing.example",
    );
    pki::issue(site.path(), "unlisted", "ca", "DNS:unlisted.example");
    pki::issue(site.path(), "forged", "other", "DNS:billing.example");
    let request =
        "req -new -key billing.key -subj /CN=old -addext subjectAltName=DNS:billing.example";
    site.write("request", pki::openssl(site.path(), request));
    let sign = "x509 -req -in request -copy_extensions copy -CA ca.pem -CAkey ca.key -days 0";
    site.write("expired.pem", pki::openssl(site.path(), sign));
    site.write("expired.key", site.read("billing.key"));
    let by = |name: &str, shard: u16| {
        let files = format!("--ca-file ca.pem --cert-file {name}.pem --key-file {name}.key");
        site.run(&format!(
            "read --shard {shard} --node {} {files}",
            plan.address
        ))
    };
    by("billing", 1).ok();
    by("billing", 0).refused(1, &["name: billing", "`read`"]);
    wait_until("it has expired", || by("expired", 1).code != 0);
    for name in ["unlisted", "forged", "expired"] {
        by(name, 1).refused(1, &["WrongCertificate"]);
    }
    let distrust = format!("status --ca-file other.pem --node {}", plan.address);
    site.run(&distrust).refused(1, &["certificate is refused"]);
    let other_host = plan.address.replace("127.0.0.1", "localhost");
    let misnamed = site.run(&format!("status {ADMIN} --node {other_host}"));
    misnamed.refused(1, &["not valid for name"]);
    let [ca, cert, key] = ["ca.pem", "billing.pem", "billing.key"].map(|name| site.file(name));
    let billing = Credentials::mutual_tls(ca, cert, key).unwrap();
    let status = || http(&billing, &plan.admin, "GET /status", "", "");
    assert!(matches!(status(), (403, text) if text.contains("billing lacks the right `status`")));
    // A client reads its files again.
    pki::issue(site.path(), "billing", "ca", "DNS:unlisted.example");
    assert_eq!(status().0, 401);
}

#[test]
fn a_removed_right_ends_on_open_connections() {
    let site = Site::new();
    let (plan, _, _node) = guarded(&site, "require");
    site.token("reader", "--read=0");
    wait_until("the new name", || {
        site.status(&plan, ADMIN)["security"]["rules_version"] == 1
    });
    let config = ProducerConfig::new().credentials(site.tls_as("sensor"));
    let producer = Producer::connect([&plan.address], &config).unwrap();
    let append = || {
        producer
            .send(NewRecord::new("a").shard(0))
            .and_then(Pending::wait)
    };
    let config = ReaderConfig::new(0)
        .follow()
        .credentials(site.tls_as("reader"));
    let mut reader = Reader::connect([&plan.address], &config).unwrap();
    append().unwrap();
    assert!(reader.next_record().unwrap().is_some());
    let waiting = reader.next_batch_within(Duration::from_millis(100));
    assert!(matches!(waiting, Ok(None)));
    site.edit("access.toml", "read = [0]", "status = true");
    let error = reader.next_record().unwrap_err().to_string();
    assert!(
        error.contains("NoReadRight") && error.contains("reader"),
        "{error}"
    );
    append().unwrap();
    site.edit("access.toml", "append = [0]", "");
    let removed = Instant::now();
    wait_until("the append is refused", || append().is_err());
    println!("refused {:?} after the change", removed.elapsed());
    assert!(append().unwrap_err().to_string().contains("NoAppendRight"));
    site.token("sensor", "--append");
    wait_until("the producer goes on", || append().is_ok());
}

#[test]
fn the_http_ports_use_the_same_names_and_rights() {
    let site = Site::new();
    let (plan, api, _node) = guarded(&site, "require");
    let code = |name: &str, address: &str, request: &str| {
        let who = if name.is_empty() {
            site.tls()
        } else {
            site.tls_as(name)
        };
        http(&who, address, request, "", "").0
    };
    for (name, request, expected) in [
        ("", "GET /livez", 200),
        ("", "GET /", 401),
        ("", "GET /status", 401),
        ("", "GET /healthz", 401),
        ("", "GET /nothing", 401),
        ("", "POST /livez", 401),
        ("sensor", "GET /metrics", 403),
        ("watcher", "GET /", 200),
        ("watcher", "GET /entry?name=a", 403),
        ("watcher", "POST /catch-up/1", 403),
        ("admin", "POST /catch-up/1", 200),
    ] {
        assert_eq!(
            code(name, &plan.admin, request),
            expected,
            "{name} {request}"
        );
    }
    let write = "POST /api/v1/b/edge/a?ts=1";
    wait_until("the bucket is open", || code("admin", &api, write) == 200);
    for (name, request, expected) in [
        ("", "GET /api/v1/alive", 200),
        ("", "GET /api/v1/info", 401),
        ("", write, 401),
        ("sensor", write, 403),
        ("sensor", "GET /api/v1/b/edge/a", 403),
        ("watcher", "POST /api/v1/b/edge/a/q", 403),
        ("watcher", "PATCH /api/v1/b/edge/a?ts=1", 403),
        ("admin", "GET /api/v1/b/edge/a?ts=1", 200),
    ] {
        assert_eq!(code(name, &api, request), expected, "{name} {request}");
    }
    let plain = Credentials::default()
        .token_file(site.file("admin.token"))
        .unwrap();
    for (address, request) in [(&plan.admin, "GET /status"), (&api, "GET /api/v1/info")] {
        let answer = http(&plain, address, request, "", "");
        assert!(matches!(answer, (403, text) if text.contains("requires TLS")));
    }
    // A browser sends its password by itself, so a page of another site must not be able to use it.
    let password = format!("anyone:{}", site.read("admin.token").trim());
    let password = base64::engine::general_purpose::STANDARD.encode(password);
    let browser = format!("authorization: Basic {password}\r\n");
    assert_eq!(http(&site.tls(), &plan.admin, "GET /", &browser, "").0, 200);
    let page = browser + "origin: https://evil.example\r\n";
    assert_eq!(
        http(&site.tls(), &plan.admin, "POST /catch-up/1", &page, "").0,
        403
    );
    assert_eq!(
        http(&site.tls(), &api, "POST /api/v1/b/edge/b?ts=1", &page, "").0,
        403
    );
}

/// The code with which the node refuses a frame, of which only the head is sent.
fn refusal(who: &Credentials, address: &str, body: Body, payload: usize) -> Option<Code> {
    let log = LogId {
        origin: OriginId(1),
        shard: ShardId(1),
    };
    let mut stream = who.open(address, PATIENCE).unwrap();
    stream.write_all(&body.encode(1, log, payload)).unwrap();
    let mut head = [0; FRAME_HEADER];
    stream.read_exact(&mut head).unwrap();
    let header = frame::read_header(&head).unwrap();
    let mut body = vec![0; header.body_len];
    stream.read_exact(&mut body).unwrap();
    match Body::decode(header.kind, &body) {
        Some(Ok(Body::Error(error))) => Code::from_number(error.code),
        _ => None,
    }
}

#[test]
fn no_frame_gets_around_the_rules() {
    let site = Site::new();
    let without_secret = |more: &str| {
        let [mut plan] = Plan::cluster(1, more);
        plan.has_secret = false;
        plan
    };
    let (plan, _, _node) = guard(&site, "accept", without_secret);
    let (nobody, sensor) = (Credentials::default(), site.tls_as("sensor"));
    let ask = |who, body: Body, payload| refusal(who, &plan.address, body, payload);
    // The refusal comes although the payload never does, so no buffer waits for it.
    let append = Append {
        level: 2,
        timeout_ms: 1000,
    };
    assert_eq!(
        ask(&nobody, append.clone().into(), 1 << 19),
        Some(Code::NoRights)
    );
    assert_eq!(
        ask(&sensor, append.into(), 1 << 19),
        Some(Code::NoAppendRight)
    );
    let blocks = Blocks {
        first: Default::default(),
        max_bytes: 4096,
    };
    for body in [blocks.into(), Find { timestamp: 0 }.into()] {
        assert_eq!(ask(&sensor, body, 0), Some(Code::NoReadRight));
    }
    let voucher = site
        .tls()
        .token(&format!("node:{}", "0".repeat(64)))
        .unwrap();
    assert_eq!(
        ask(&voucher, Find { timestamp: 0 }.into(), 0),
        Some(Code::WrongSecret)
    );
    let status = site.status(&plan, ADMIN);
    let tls = site.tls();
    for (who, cluster) in [(&nobody, 1), (&nobody, 2), (&tls, 1), (&tls, 2)] {
        let hello = Hello {
            protocol: PROTOCOL,
            cluster: OriginId(cluster),
            node: millrace::types::NodeId(1),
            target: Default::default(),
            channel: Channel::Star,
            cores: 1,
            core: 0,
            fingerprint: status["settings"]["star_fingerprint"].as_u64().unwrap() as u32,
            capabilities: 0,
        };
        assert_eq!(ask(who, hello.into(), 0), Some(Code::NotANode));
    }
}

#[test]
fn with_a_ca_of_nodes_the_secret_alone_gives_no_right() {
    let site = Site::new();
    site.write("access.toml", "[anonymous]");
    let more = format!(
        "[access]\nfile = \"access.toml\"\n[tls]\nmode = \"require\"\nclients = \"accept\"\n\
         {CERTIFIED}node_ca_file = \"ca.pem\"\n"
    );
    let plan = Plan::of_init(&more);
    let _node = site.start(&plan);
    let secrets = Secrets {
        first: Secret::new(site.read("secret").as_bytes()).unwrap(),
        second: None,
    };
    let voucher = format!("node:{}", hex(&secrets.voucher(None)));
    let who = Credentials::default().token(&voucher).unwrap();
    let code = refusal(&who, &plan.address, Find { timestamp: 0 }.into(), 0);
    assert_eq!(code, Some(Code::TlsRequired));
    let who = site.tls().token(&voucher).unwrap();
    let code = refusal(&who, &plan.address, Find { timestamp: 0 }.into(), 0);
    assert_eq!(code, Some(Code::NotANode));
}

#[test]
fn anonymous_rights_do_not_open_a_bucket_to_other_machines() {
    for (host, expected) in [("127.0.0.1", 200), ("0.0.0.0", 401)] {
        let (site, api) = (Site::new(), free_address());
        site.write("access.toml", "[anonymous]\nread = true\n");
        let listen = api.replace("127.0.0.1", host);
        let bucket = format!("[bucket]\nname = \"edge\"\nlisten = {listen:?}\n");
        let plan = Plan::of_init(&(bucket + OPEN));
        let _node = site.start(&plan);
        wait_until("the port", || TcpStream::connect(&api).is_ok());
        let answer = http(&Credentials::default(), &api, "HEAD /api/v1/b/edge", "", "");
        assert_eq!(answer.0, expected);
    }
}

#[test]
fn without_rules_the_node_knows_no_token() {
    let site = Site::new();
    let [plan] = Plan::cluster(1, "");
    let _node = site.start(&plan);
    site.token("admin", "--read");
    site.feed(
        &format!(
            "append --shard 0 --node {} --token-file admin.token",
            plan.address
        ),
        "a",
    )
    .refused(1, &["OnlyOwnUser"]);
    let tls = site.run(&format!("status --ca-file ca.pem --node {}", plan.address));
    tls.refused(1, &["does not speak TLS"]);
}

#[test]
fn status_names_a_node_without_rules_among_nodes_with_rules() {
    let site = Site::new();
    site.token("admin", "--status");
    let [mut one, two] = Plan::cluster(1, "");
    one.more += "[access]\nfile = \"access.toml\"\n";
    let _nodes = [&one, &two].map(|plan| site.start(plan));
    let status = format!("status --node {}", one.address);
    let shown = site.run(&status);
    let names = |id| {
        shown
            .out
            .contains(&format!("node {id} has no access rules"))
    };
    assert!(shown.code == 1 && names(2) && !names(1), "{shown:?}");
}

#[test]
fn a_load_without_the_right_to_report_does_not_start() {
    let site = Site::new();
    let (plan, _, _node) = guarded(&site, "accept");
    let mut load = loadgen();
    load.current_dir(site.path());
    load.args(["run", "--token-file", "sensor.token", "--ledger", "ledger"]);
    load.args(["--seconds", "1", "--nodes", &plan.address]);
    let ended = finish(load);
    let said = text(&ended.stderr);
    assert_eq!(ended.status.code(), Some(1), "{said}");
    assert!(said.contains("`status` (name: sensor)"), "{said}");
    assert!(!site.file("ledger").exists());
}

#[test]
fn a_backup_shows_the_shard_that_it_was_refused() {
    let site = Site::new();
    let (plan, _, _node) = guarded(&site, "accept");
    pki::issue(site.path(), "billing", "ca", "DNS:billing.example");
    let run = |words: &str| site.feed(&format!("{words} --node {}", plan.address), "a");
    run("append --shard 1 --token-file admin.token").ok();
    let billing = "--ca-file ca.pem --cert-file billing.pem --key-file billing.key";
    run(&format!("backup --to copy {billing}")).refused(1, &["name: billing", "`read`"]);
    let verified = site.run("backup --verify copy");
    verified.refused(1, &["log 1-0: it is missing or empty", "is incomplete"]);
}

#[test]
fn only_callers_without_a_name_count_as_anonymous() {
    let site = Site::new();
    site.write("access.toml", "[anonymous]\nappend = true\n");
    site.token("admin", "--append --status");
    let plan = Plan::of_init(OPEN);
    let _node = site.start(&plan);
    let named = "--token-file admin.token";
    let count_after = |flags: &str| {
        let append = format!("append --node {} {flags}", plan.address);
        site.feed(&append, "a").ok();
        site.status(&plan, named)["security"]["anonymous_requests"].as_u64()
    };
    assert_eq!(count_after(named), Some(0));
    assert!(count_after("") > Some(0));
}
