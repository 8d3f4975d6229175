//! What somebody on the path between two processes can see and do.

use crate::pki;
use crate::security::kit::{CERTIFIED, Plan, Site, free_address, http};
use crate::support::loadgen::lab;
use crate::support::relay::{self, PIECE_BYTES, Relay};
use crate::support::{Node, text, wait_until};
use millrace::client::driver::blocking::{Producer, Reader};
use millrace::client::driver::{Credentials, ProducerConfig, ReaderConfig};
use millrace::client::{NewRecord, shard_of_key};
use millrace::transport::{PROVIDER, VERSIONS, pem};
use rustls::sign::SingleCertAndKey;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

const MARKER: &str = "the-marker-that-must-not-be-seen";

/// Listens on a free port until the test's process ends, and serves each connection on a thread.
fn listen(serve: impl Fn(TcpStream) -> io::Result<()> + Clone + Send + 'static) -> String {
    let listener = TcpListener::bind(free_address()).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(near));
        }
    });
    address
}

/// Passes connections on, and keeps their bytes.
struct Tap {
    address: String,
    seen: Arc<Mutex<Vec<u8>>>,
    _relay: Relay,
}

impl Tap {
    fn before(target: &str) -> Tap {
        let seen = Arc::<Mutex<Vec<u8>>>::default();
        let kept = seen.clone();
        let relay = relay::start(target, move |connection| {
            connection.pump(PIECE_BYTES, |_, bytes| kept.lock().unwrap().extend(bytes));
        });
        Tap {
            address: relay.address().to_string(),
            seen,
            _relay: relay,
        }
    }

    fn markers(&self) -> usize {
        text(&self.seen.lock().unwrap()).matches(MARKER).count()
    }
}

/// Sends one record from a client to a leader, its follower, a mirror and a central store. Returns
/// how often its value was seen on each of the four ways.
fn markers_on_each_way(is_secured: bool) -> [usize; 4] {
    let site = Site::new();
    site.write("access.toml", "[star]\nclusters = [1, 2]\nmirror = true\n");
    site.token("admin", "--append --read --control");
    let secured =
        format!("[tls]\nmode = \"require\"\n{CERTIFIED}[access]\nfile = \"access.toml\"\n");
    let [more, flags, scheme, ca] = if is_secured {
        let flags = "--ca-file ca.pem --token-file admin.token";
        [&secured, flags, "https", "ca.pem"]
    } else {
        ["", "", "http", ""]
    };
    let who = if is_secured {
        site.tls_as("admin")
    } else {
        Credentials::default()
    };
    let ([mut one, mut two], [mut mirror]) = (Plan::cluster(1, more), Plan::cluster(2, more));
    let ([mut central], api, edge_api) = (Plan::cluster(3, more), free_address(), free_address());
    let taps = [&one.address, &two.address, &one.address, &api].map(|to| Tap::before(to));
    let [client, replica, feed, forward] = taps.each_ref().map(|tap| &tap.address);
    one.members = vec![client.clone(), replica.clone()];
    mirror.more += &format!("[star]\norigin = 1\njoin = [{feed:?}]\n");
    central.more += &format!("[bucket]\nname = \"central\"\nlisten = {api:?}\n");
    // The follower has the bucket, so the bucket's own client must reach another node.
    two.more += &format!(
        "[bucket]\nname = \"edge\"\nlisten = {edge_api:?}\n[[forward]]\nname = \"up\"\n\
         url = \"{scheme}://{forward}\"\nbucket = \"central\"\ntoken_file = \"admin.token\"\n\
         ca_file = {ca:?}\n"
    );
    let _nodes = [&one, &two, &mirror, &central].map(|plan| site.start(plan));
    make_star(&site, flags, [feed, &two.address], &mirror.address);
    site.feed(
        &format!("append --key {} --node {client} {flags}", key()),
        MARKER,
    )
    .ok();
    wait_until("mirrored", || read(&site, flags, &mirror).contains(MARKER));
    let forwarded = |entry| {
        http(
            &who,
            &api,
            &format!("GET /api/v1/b/central/{entry}"),
            "",
            "",
        )
        .1
    };
    wait_until("forwarded", || forwarded(key()).contains(MARKER));
    for entry in ["a", "b", "c", "d"] {
        let write = format!("POST /api/v1/b/edge/{entry}?ts=1");
        assert_eq!(http(&who, &edge_api, &write, "", "by HTTP").0, 200);
        wait_until("forwarded", || forwarded(entry).contains("by HTTP"));
    }
    if is_secured {
        let plain = &site.status(&one, flags)["security"]["plain_connections"];
        assert_eq!(*plain, serde_json::json!({ "node": 0, "client": 0 }));
        the_right_to_mirror_is_taken_and_given(&site, flags, &one, &mirror);
    }
    taps.map(|tap| tap.markers())
}

/// A key of shard 0.
fn key() -> &'static str {
    let mut keys = ["p", "q", "r", "s", "t", "u"].into_iter();
    keys.find(|key| shard_of_key(key.as_bytes(), 2).0 == 0)
        .unwrap()
}

pub fn make_star(site: &Site, flags: &str, [one, two]: [&str; 2], mirror: &str) {
    let star = format!(
        "primary = 1\n[[clusters]]\nid = 1\n\
         nodes = [{{ id = 1, address = {one:?} }}, {{ id = 2, address = {two:?} }}]\n\
         [[clusters]]\nid = 2\nnodes = [{{ id = 1, address = {mirror:?} }}]\n"
    );
    site.write("star.toml", star);
    let works = |words: &str| site.run(&format!("{words} {flags}")).code == 0;
    for node in [one, mirror] {
        wait_until("finalized", || {
            works(&format!("finalize --yes --node {node}"))
        });
    }
    wait_until("a star", || works("star apply star.toml --yes"));
}

fn the_right_to_mirror_is_taken_and_given(site: &Site, flags: &str, one: &Plan, mirror: &Plan) {
    let client = &one.address;
    let mirrored = || read(site, flags, mirror);
    site.edit("access.toml", "mirror = true", "mirror = false");
    wait_until("the mirror is refused", || {
        let denials = site.status(one, flags)["security"]["denials"].to_string();
        denials.contains(r#""name":"star","right":"mirror""#)
    });
    let shown = || site.status(mirror, flags)["shards"][0]["star"].to_string();
    wait_until("the mirror says why", || shown().contains("NoMirrorRight"));
    site.feed(
        &format!("append --shard 0 --node {client} {flags}"),
        "later",
    )
    .ok();
    thread::sleep(Duration::from_millis(500));
    assert!(!mirrored().contains("later"));
    site.edit("access.toml", "mirror = false", "mirror = true");
    wait_until("mirrored again", || mirrored().contains("later"));
}

#[test]
fn a_mirror_takes_nothing_from_a_cluster_that_its_own_rules_do_not_name() {
    let site = Site::new();
    site.write("access.toml", "[star]\nclusters = [1, 2]\nmirror = true\n");
    site.token("admin", "--append --read --control");
    site.write("mirror.toml", site.read("access.toml"));
    let [one, two] = Plan::cluster(1, "[access]\nfile = \"access.toml\"\n");
    let [mut mirror] = Plan::cluster(2, "[access]\nfile = \"mirror.toml\"\n");
    mirror.more += &format!("[star]\norigin = 1\njoin = [{:?}]\n", one.address);
    let _nodes = [&one, &two, &mirror].map(|plan| site.start(plan));
    let flags = "--token-file admin.token";
    make_star(&site, flags, [&one.address, &two.address], &mirror.address);
    site.edit("mirror.toml", "[1, 2]", "[3]");
    let shown = || site.status(&mirror, flags)["shards"][0]["star"].to_string();
    wait_until("the mirror says why", || shown().contains("NoMirrorRight"));
    let append = format!("append --shard 0 --node {} {flags}", one.address);
    site.feed(&append, "later").ok();
    thread::sleep(Duration::from_millis(500));
    let is_mirrored = || read(&site, flags, &mirror).contains("later");
    assert!(!is_mirrored());
    site.edit("mirror.toml", "[3]", "[1]");
    wait_until("mirrored again", is_mirrored);
}

fn read(site: &Site, flags: &str, at: &Plan) -> String {
    site.run(&format!("read --shard 0 --node {} {flags}", at.address))
        .out
}

#[test]
fn a_payload_is_visible_only_without_tls() {
    let (plain, secured) = (markers_on_each_way(false), markers_on_each_way(true));
    println!("client, replica, mirror, forward: plain {plain:?}, TLS {secured:?}");
    assert!(plain.iter().all(|count| *count > 0), "{plain:?}");
    assert_eq!(secured, [0; 4]);
}

/// Holds a TLS session with each side, and passes the plain bytes on.
fn relay(site: &Site, target: &str) -> String {
    let chain = pem::certificates(site.read("node.pem").as_bytes()).unwrap();
    let key = pem::key(site.read("node.key").as_bytes(), chain).unwrap();
    let config = ServerConfig::builder_with_provider(PROVIDER.clone());
    let config = config
        .with_protocol_versions(VERSIONS)
        .unwrap()
        .with_no_client_auth();
    let config = Arc::new(config.with_cert_resolver(Arc::new(SingleCertAndKey::from(key))));
    let (target, tls) = (target.to_owned(), site.tls());
    listen(move |near| {
        let tcp = TcpStream::connect(&target)?;
        let mut far = tls.secure(tcp.try_clone()?, &target)?;
        for socket in [&near, &tcp] {
            socket.set_read_timeout(Some(Duration::from_millis(5)))?;
        }
        let mut near = StreamOwned::new(ServerConnection::new(config.clone()).unwrap(), near);
        while pass(&mut near, &mut far)? && pass(&mut far, &mut near)? {}
        Ok(())
    })
}

fn pass(from: &mut impl Read, to: &mut impl Write) -> io::Result<bool> {
    let mut bytes = [0; 4096];
    match from.read(&mut bytes) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(true),
        Ok(count @ 1..) => to.write_all(&bytes[..count]).map(|()| true),
        _ => Ok(false),
    }
}

fn link(site: &Site, plan: &Plan, flags: &str) -> String {
    site.status(plan, flags)["links"][0].to_string()
}

#[test]
fn nodes_need_no_ca_and_nobody_can_relay_their_proofs() {
    let site = Site::new();
    let [mut one, mut two] = Plan::cluster(1, "[tls]\nmode = \"require\"\nclients = \"off\"\n");
    let nodes = [&one, &two].map(|plan| site.start(plan));
    site.feed(&format!("append --shard 0 --node {}", one.address), "a")
        .ok();
    assert_eq!(
        site.status(&one, "")["security"]["plain_connections"]["node"],
        0
    );
    nodes.into_iter().for_each(Node::kill);
    // The relay's own client wants a certificate that it can verify.
    two.more += CERTIFIED;
    one.members[1] = relay(&site, &two.address);
    let _nodes = [&one, &two].map(|plan| site.start(plan));
    wait_until("the proof fails", || {
        link(&site, &one, "").contains("WrongSecret")
    });
}

#[test]
fn with_a_ca_a_node_needs_a_certificate_for_its_host() {
    let site = Site::new();
    let tls = format!("[tls]\nmode = \"require\"\nnode_ca_file = \"ca.pem\"\n{CERTIFIED}");
    let rules = format!("[access]\nfile = \"access.toml\"\n{tls}");
    let (mut plans, api) = (Plan::cluster::<2>(1, &rules), free_address());
    plans.iter_mut().for_each(|plan| plan.has_secret = false);
    let [one, mut two] = plans;
    site.token("admin", "--append --read --status");
    let flags = "--ca-file ca.pem --token-file admin.token";
    let _one = site.start(&one);
    // One impostor has another CA, and one has a certificate of the right CA for another host.
    pki::authority(site.path(), "other");
    pki::issue(site.path(), "foreign", "other", "IP:127.0.0.1");
    pki::issue(site.path(), "elsewhere", "ca", "DNS:localhost");
    site.write("both.pem", site.read("ca.pem") + &site.read("other.pem"));
    for (name, host) in [("foreign", "127.0.0.1"), ("elsewhere", "localhost")] {
        let mut impostor = two.clone();
        impostor.more = tls
            .replace("node.", &format!("{name}."))
            .replace("ca.pem", "both.pem");
        impostor.members[1] = two.address.replace("127.0.0.1", host);
        let refused = || site.status(&one, flags)["counters"]["refused_peers"].as_u64();
        let (before, impostor) = (refused(), site.start(&impostor));
        wait_until("it is refused when it dials", || refused() > before);
        wait_until("and when it is dialed", || {
            link(&site, &one, flags).contains("NotANode")
        });
        impostor.kill();
    }
    two.more += &format!("[bucket]\nname = \"edge\"\nlisten = {api:?}\n");
    let _two = site.start(&two);
    site.feed(
        &format!("append --shard 0 --node {} {flags}", one.address),
        "a",
    )
    .ok();
    let write = || {
        http(
            &site.tls_as("admin"),
            &api,
            "POST /api/v1/b/edge/a?ts=1",
            "",
            "x",
        )
    };
    wait_until("the bucket is known by the node's certificate", || {
        write().0 == 200
    });
}

#[test]
fn a_node_without_tls_is_refused_only_by_require() {
    let site = Site::new();
    let [mut one, two] = Plan::cluster(1, "");
    let _two = site.start(&two);
    one.more = "[tls]\nmode = \"accept\"\nclients = \"off\"\n".to_owned();
    let accepting = site.start(&one);
    site.feed(&format!("append --shard 0 --node {}", one.address), "a")
        .ok();
    wait_until("plain links", || {
        site.status(&one, "")["security"]["plain_connections"]["node"] != 0
    });
    assert_eq!(site.status(&two, "")["counters"]["bad_frames"], 0);
    accepting.stop();
    one.more = one.more.replace("accept", "require");
    let _one = site.start(&one);
    for plan in [&one, &two] {
        wait_until("both say why", || {
            link(&site, plan, "").contains("TlsRequired")
        });
    }
}

#[test]
fn large_records_pass_through_tls_unchanged() {
    let site = Site::new();
    let plans: [Plan; 2] = Plan::cluster(1, &format!("[tls]\nmode = \"require\"\n{CERTIFIED}"));
    let _nodes = plans.each_ref().map(|plan| site.start(plan));
    let value = |number: usize| -> Vec<u8> {
        let bytes = (0..1 + number * 33_331).map(|at| (at % 251 + number) as u8);
        bytes.collect()
    };
    let config = ProducerConfig::new().credentials(site.tls());
    let producer = Producer::connect([&plans[0].address], &config).unwrap();
    let send = |number| {
        producer
            .send(NewRecord::new(value(number)).shard(0))
            .unwrap()
    };
    for pending in (0..30).map(send).collect::<Vec<_>>() {
        pending.wait().unwrap();
    }
    let config = ReaderConfig::new(0)
        .at_node(2)
        .follow()
        .credentials(site.tls());
    let mut reader = Reader::connect([&plans[1].address], &config).unwrap();
    for number in 0..30 {
        assert!(reader.next_record().unwrap().unwrap().value == value(number));
    }
}

#[test]
fn a_disk_is_replaced_under_tls_and_rules() {
    let site = Site::new();
    site.token("admin", "--append --status");
    let more = format!("[tls]\nmode = \"require\"\n{CERTIFIED}[access]\nfile = \"access.toml\"\n");
    let plans: [Plan; 3] = Plan::cluster(1, &more);
    let [_one, _two, three] = plans.each_ref().map(|plan| site.start(plan));
    let flags = "--ca-file ca.pem --token-file admin.token";
    site.feed(
        &format!("append --shard 0 --node {} {flags}", plans[0].address),
        "a",
    )
    .ok();
    // A set cannot spare a disk before every node has joined every log.
    for leader in &plans[..2] {
        let links = || site.status(leader, flags)["links"].to_string();
        wait_until("all have joined", || {
            links().matches(r#""cause":"","#).count() == 2
        });
    }
    three.kill();
    std::fs::remove_dir_all(site.file("data-1-3")).unwrap();
    let _three = site.start(&plans[2]);
    let said = site.run("replace 3 --config 1-3.toml --wait 30").ok();
    assert!(said.contains("node 3 has all records"), "{said}");
}

#[test]
fn tls_is_switched_on_and_renewed_under_load() {
    let (site, mut command) = (Site::new(), lab());
    let programs = std::path::Path::new(env!("CARGO_BIN_EXE_millrace")).parent();
    command.current_dir(env!("CARGO_MANIFEST_DIR"));
    command.args([
        "rolling", "--tls", "--gap-ms", "0", "--rate", "300", "--bin",
    ]);
    command
        .arg(programs.unwrap())
        .arg("--work")
        .arg(site.path());
    let output = command.output().unwrap();
    let said = text(&output.stderr);
    assert!(output.status.success(), "{said}");
    assert!(said.contains("require: node 3 restarted") && said.contains("no link down"));
}

#[test]
fn link_local_addresses_with_a_zone_work_with_tls() {
    crate::need_root();
    // The namespace belongs to this thread and its children, and ends with them.
    let inside = || {
        // SAFETY: the call takes an integer, and affects only this thread.
        assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET) }, 0);
        for words in ["link set lo up", "address add fe80::1/64 dev lo nodad"] {
            let mut ip = std::process::Command::new("ip");
            ip.args(words.split(' '));
            crate::support::succeeds(ip);
        }
        let site = Site::new();
        pki::issue(site.path(), "node", "ca", "IP:fe80::1");
        let tls = format!("[tls]\nmode = \"require\"\nnode_ca_file = \"ca.pem\"\n{CERTIFIED}");
        let mut plans = Plan::cluster::<2>(1, &(tls + "[access]\ninsecure = true\n"));
        let zoned = |address: &str| address.replace("127.0.0.1", "[fe80::1%lo]");
        let nodes = plans.each_mut().map(|plan| {
            // The standard library, which waits for the port, knows zones only by number.
            let numbered = plan.address.replace("127.0.0.1", "[fe80::1%1]");
            (plan.address, plan.admin) = (zoned(&plan.address), zoned(&plan.admin));
            plan.members = plan.members.iter().map(|it| zoned(it)).collect();
            let words = format!("serve --new-cluster --config {}", site.configure(plan));
            Node::spawn(site.command(&words), &numbered)
        });
        let flags = format!("--ca-file ca.pem --node {}", plans[0].address);
        site.run(&format!("status --wait 60 {flags}")).ok();
        site.feed(&format!("append --level quorum {flags}"), "a")
            .ok();
        assert_eq!(site.run(&format!("read {flags}")).ok(), "a\n");
        site.run(&format!("link pause 2 {flags}")).ok();
        drop(nodes);
    };
    thread::scope(|scope| drop(scope.spawn(inside)));
}
