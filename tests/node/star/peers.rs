//! Star connections: secrets, several cores, and frames that a node must refuse.

use crate::support::star::{LOG, mirror, plain_star};
use crate::support::wire::{Answer, Wire};
use crate::support::{Cluster, succeeds, wait_until};
use millrace::config::{self, Overrides};
use millrace::limits::FRAME_HEADER;
use millrace::types::{Epoch, NodeId, OriginId};
use millrace::wire::body::{Body, Channel, Hello, HelloOk, PROTOCOL, TYPES, Watch};
use millrace::wire::capability::Capabilities;
use millrace::wire::code::Code;
use millrace::wire::frame;
use millrace::wire::topology::Version;
use std::fs::{self, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;

fn secret(cluster: &Cluster, byte: u8) -> String {
    let path = cluster.file("secret");
    fs::write(&path, [byte; 32]).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    format!("cluster.secret_file = {path:?}")
}

#[test]
fn only_a_cluster_with_the_secret_is_fed() {
    let mut a = Cluster::by_hand(1).for_star(1, 1);
    let mut b = a.secondary(2, 1);
    a.set(&secret(&a, 1));
    b.set(&secret(&b, 1));
    let (a, mut b) = (a.founded(), b.started());
    a.apply(&[&b]);
    a.append(0..10);
    b.assert_holds(0..10);
    b.stop_all();
    a.append(10..20);
    for has_secret in [true, false] {
        if has_secret {
            b.set(&secret(&b, 2));
        } else {
            b.unset_node(1, "cluster.secret_file");
        }
        b.start_all();
        b.wait("the refusal", |shard| {
            mirror(shard)["cause"].to_string().contains("secret")
        });
        b.assert_holds(0..10);
        b.stop_all();
    }
    assert!(a.status(1)["counters"]["refused_peers"].as_u64() >= Some(2));
    b.set(&secret(&b, 1));
    b.start_all();
    b.assert_holds(0..20);
}

/// A change reaches the logs of the other core, and core counts may differ.
#[test]
fn nodes_with_two_cores_mirror_switch_and_promote() {
    crate::support::need_two_cpus();
    let a = Cluster::of_star(1, 1, 3).with("cores.count = 2").founded();
    let mut b = a.secondary(2, 1).with("cores.count = 2").started();
    let c = a.secondary(3, 1).started();
    a.apply(&[&b, &c]);
    a.append(0..10);
    a.switch_to(&b);
    b.append(10..20);
    a.assert_holds(0..20);
    b.kill_all();
    a.promote();
    a.append(20..30);
    // An old primary may commit an empty block before it learns of the promotion.
    b.start_all();
    b.wait("the promotion", |shard| shard["role"] == "mirror");
    b.stop_all();
    let said = succeeds(b.rejoin_command(&a));
    assert!(!said.contains("were not mirrored"), "{said}");
    b.start_all();
    for cluster in [&a, &b, &c] {
        cluster.assert_holds(0..30);
    }
}

/// The Hello of a second node of cluster 2.
fn hello(to: &Cluster) -> Hello {
    let overrides = Overrides {
        file: Some(to.config(1)),
        ..Overrides::default()
    };
    let config = config::load(&overrides, std::iter::empty()).unwrap();
    Hello {
        protocol: PROTOCOL,
        cluster: OriginId(2),
        node: NodeId(2),
        target: NodeId(1),
        channel: Channel::Star,
        cores: 1,
        core: 0,
        fingerprint: config.star_fingerprint(),
        capabilities: Capabilities::HERE.bits(),
    }
}

fn connect(to: &Cluster, hello: &Hello) -> Wire {
    let mut wire = Wire::open(&to.address(1));
    wire.send_body(hello.clone(), 0, LOG);
    assert_eq!(wire.next().unwrap().name(), "HelloOk");
    wire
}

/// A frame with a sound CRC around any body.
fn framed(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut bytes = [&[0; FRAME_HEADER], body].concat();
    frame::write_header(&mut bytes, kind, 0, LOG, 0);
    bytes
}

/// The type and body of a golden frame. Its numbers are far beyond any log.
fn golden(name: &str) -> (u8, Vec<u8>) {
    let mut lines = include_str!("../../data/wire/frames.txt").lines();
    let line = lines
        .find(|it| it.starts_with("0x") && it.split_whitespace().nth(1) == Some(name))
        .unwrap();
    let digits: String = line.split_whitespace().skip(3).collect();
    let byte = |digits: &str| u8::from_str_radix(digits, 16).unwrap();
    let body = (0..digits.len() / 2).map(|at| byte(&digits[2 * at..][..2]));
    (byte(&line[2..4]), body.collect())
}

/// Sends bytes, and returns the name of the refusal with which the node closes the connection.
fn refusal(mut wire: Wire, bytes: &[u8]) -> &'static str {
    wire.send(bytes);
    wire.until_closed().last().map_or("nothing", Answer::name)
}

/// Every frame type except the `allowed` ones closes the connection, and so does a broken frame.
fn assert_refuses_all_but(allowed: &[&str], connect: impl Fn() -> Wire) {
    for (_, name) in TYPES.iter().filter(|it| !allowed.contains(&it.1)) {
        let (kind, body) = golden(name);
        assert_eq!(
            refusal(connect(), &framed(kind, &body)),
            "WrongDirection",
            "{name}"
        );
    }
    for name in allowed {
        let (kind, body) = golden(name);
        let mut flipped = framed(kind, &body);
        flipped[FRAME_HEADER] ^= 1;
        for bytes in [flipped, framed(kind, &body[..1])] {
            assert_eq!(refusal(connect(), &bytes), "BadFrame", "{name}");
        }
    }
}

/// The dialing side can send neither blocks nor a topology.
#[test]
fn bad_frames_from_a_dialing_node_are_refused() {
    let [a, b] = plain_star(1);
    a.append(0..10);
    for cluster in [&a, &b] {
        let sound = hello(cluster);
        let mut wrong = [sound.clone(), sound.clone(), sound.clone()];
        wrong[0].protocol += 1;
        wrong[1].target = NodeId(9);
        wrong[2].fingerprint ^= 1;
        let answers = wrong.map(|hello| cluster.ask(hello, &[]).name());
        assert_eq!(answers, ["WrongVersion", "WrongNode", "WrongStar"]);
        assert_refuses_all_but(&["Watch", "Position", "Fetch", "Error"], || {
            connect(cluster, &sound)
        });
        let (kind, body) = golden("Position");
        let stranger = Hello {
            cluster: OriginId(9),
            ..sound.clone()
        };
        assert_eq!(
            refusal(connect(cluster, &stranger), &framed(kind, &body)),
            "NoSource"
        );
    }
    a.append(10..20);
    b.assert_holds(0..20);
}

/// Each eight bytes of each frame of a feed in turn hold the lowest and the highest number.
#[test]
fn extreme_numbers_from_a_mirror_do_not_harm_its_source() {
    let [a, b] = plain_star(1);
    a.append(0..10);
    let (hello, position) = (hello(&a), golden("Position"));
    let watch = Watch {
        version: Version(0),
        epoch: Epoch(0),
    };
    for (kind, body) in ["Watch", "Position", "ReplicateOk", "Nack", "Fetch"].map(golden) {
        for (at, byte) in (0..=body.len() - 8).flat_map(|at| [(at, 0), (at, 0xFF)]) {
            let (mut wire, mut body) = (connect(&a, &hello), body.clone());
            body[at..at + 8].fill(byte);
            if kind != position.0 {
                wire.send(&framed(position.0, &position.1));
            }
            wire.send(&framed(kind, &body));
            wire.send_body(watch.clone(), 0, LOG);
            while wire.next().is_some_and(|it| it.name() != "Report") {}
            wire.end();
            wire.until_closed();
        }
    }
    a.append(10..20);
    b.assert_holds(0..20);
}

/// The test listens on the port of the stopped primary.
#[test]
fn bad_frames_from_a_source_are_refused() {
    let [mut a, b] = plain_star(1);
    a.stop_all();
    let listener = TcpListener::bind(a.address(1)).unwrap();
    listener.set_nonblocking(true).unwrap();
    let accept = || {
        let mut accepted = None;
        wait_until("the mirror's dial", || {
            accepted = listener.accept().ok();
            accepted.is_some()
        });
        let mut wire = Wire::over(accepted.unwrap().0);
        assert!(matches!(wire.next().unwrap().body, Body::Hello(_)));
        let ok = HelloOk {
            protocol: PROTOCOL,
            node: NodeId(1),
            cores: 1,
            capabilities: Capabilities::HERE.bits(),
        };
        wire.send_body(ok, 0, LOG);
        wire
    };
    for (name, code) in [
        ("Report", "WrongCluster"),
        ("Replicate", "BadFrame"),
        ("FetchOk", "BadFrame"),
        ("Watch", "WrongDirection"),
        ("Position", "WrongDirection"),
        ("Where", "WrongDirection"),
        ("TakeOver", "WrongDirection"),
    ] {
        let (kind, body) = golden(name);
        assert_eq!(refusal(accept(), &framed(kind, &body)), code, "{name}");
    }
    lab::net::port::release(&listener).unwrap();
    assert_eq!(b.shard()["star"]["version"], "0.1");
    a.start_all();
    a.append(0..10);
    b.assert_holds(0..10);
}

#[test]
fn a_mirror_from_before_0_4_is_refused_by_name() {
    let [primary, _secondary] = plain_star(1);
    let of_0_3 = u64::from(u16::MAX - 1);
    let hello = Hello {
        capabilities: of_0_3,
        ..hello(&primary)
    };
    let mut wire = Wire::open(&primary.address(1));
    wire.send_body(hello, 0, LOG);
    let refusal = wire.next().unwrap().refusal();
    let both = [Capabilities::RELEASED.bits(), of_0_3];
    assert_eq!(refusal, Some((Code::LacksCapability, both)));
}
