//! However a node is set up, a caller without a token gets no record and changes nothing.
//!
//! The nodes run as an ordinary user. The callers are another machine, and root on the node's own
//! machine. `closed/walk.rs` has their requests, and `reach/` does the same for the gateway.

mod walk;

use crate::room::Room;
use crate::support::{fails, finish, refuses, succeeds, text, wait_until};
use std::fs;
use walk::{RECORD, walk};

const SMALL: &str = "--set cluster.shards=2 --set cluster.stream_shards=4 --set cores.count=2 \
                     --set cores.cpus=[0,0]";
const WAIT: &str = "millrace status --wait 30";

/// The flags that open every kind of port on this host.
fn all_ports(host: &str) -> String {
    format!("--kafka --set bucket.name=edge --set bucket.listen={host}:8383")
}

/// Starts a node that `init` makes with these flags.
fn init(room: &mut Room, machine: &str, host: &str, flags: &str) {
    let ports = all_ports(host);
    room.enter(
        machine,
        &format!("millrace init --address {host}:7100 {ports} {flags}"),
    );
    room.enter(machine, "millrace serve 2>log &");
    room.enter(
        machine,
        "until ss --listening --tcp --numeric | grep -q :7100; do sleep 0.1; done",
    );
}

/// Gives a stranger something to find.
fn fill(room: &mut Room, machine: &str) {
    room.enter(machine, WAIT);
    for line in [
        &format!("echo {RECORD} | millrace append --key entry"),
        &format!("echo {RECORD} | millrace append --shard 0"),
        "millrace cursor set billing --shard 0 --from start",
    ] {
        room.enter(machine, line);
    }
}

/// Walks all ports of a node from these machines, and checks that nothing has changed.
fn assert_closed(room: &mut Room, machine: &str, ports: usize, callers: &[&str]) {
    let state = "millrace read --format json | sort && \
                 millrace cursor list | cut -c 1-24; \
                 ls data | grep -v -- -; cat data/*.toml | cksum";
    let before = room.enter(machine, state);
    assert!(
        before.contains(RECORD) && before.contains("billing"),
        "{before}"
    );
    let mut listening = String::new();
    wait_until("all ports are open", || {
        listening = room.enter(machine, "ss --listening --tcp --numeric --no-header");
        listening.lines().count() >= ports
    });
    let addresses = listening
        .lines()
        .filter_map(|it| it.split_whitespace().nth(3));
    let addresses = Vec::from_iter(addresses);
    assert_eq!(addresses.len(), ports, "{listening}");
    for caller in callers {
        walk(caller, &addresses, &room.folder(machine).join("ca.pem"));
    }
    assert_eq!(room.enter(machine, state), before);
}

#[test]
fn init_a_join_a_mirror_and_a_restore_are_closed() {
    let mut room = Room::new();
    init(&mut room, "a", "10.0.0.1", SMALL);
    fill(&mut room, "a");
    assert_closed(&mut room, "a", 5, &["f", "a"]);

    let from_a = "10.0.0.1:7100 --token-file join.token --set cores.count=1";
    init(&mut room, "b", "10.0.0.2", &format!("--join {from_a}"));
    room.enter("a", "millrace node add 10.0.0.2:7100");
    assert_closed(&mut room, "b", 4, &["f", "b"]);

    init(&mut room, "c", "10.0.0.3", &format!("--mirror-of {from_a}"));
    room.enter("a", "millrace star add 10.0.0.3:7100 --yes");
    assert_closed(&mut room, "c", 4, &["f", "c"]);

    // This backup cannot note the cluster's settings.
    room.enter(
        "a",
        "millrace token new copier --read --out ../f/copier.token",
    );
    let backup = "millrace backup --node 10.0.0.1:7100 --token-file copier.token --to ../backup";
    room.enter("f", backup);
    init(
        &mut room,
        "d",
        "10.0.0.4",
        "--from-backup ../backup --set cores.count=1",
    );
    assert_closed(&mut room, "d", 4, &["f", "d"]);
}

#[test]
fn a_node_on_loopback_serves_only_its_own_user() {
    let mut room = Room::new();
    init(&mut room, "a", "127.0.0.1", SMALL);
    fill(&mut room, "a");
    assert_closed(&mut room, "a", 5, &["a"]);
    // Away from the operator's token, and without TLS.
    for line in [
        "cd / && $OLDPWD/../millrace read --node 127.0.0.1:7100",
        "kcat -b 127.0.0.1:9092 -C -e -t default",
        "curl --silent --fail 127.0.0.1:8383/api/v1/b/edge/entry",
    ] {
        assert!(room.enter("a", line).contains(RECORD), "{line}");
    }
    let status = |host| {
        let curl =
            "curl --silent --output /dev/null --write-out %{http_code} 127.0.0.1:7900/status";
        succeeds(room.shell("a", &format!("{curl} --header 'Host: {host}'")))
    };
    assert_eq!(["localhost", "rebound.example"].map(status), ["200", "403"]);

    // The file of the Debian package has neither rules nor TLS.
    let packaged = include_str!("../../scripts/package.d/node.toml");
    let packaged = packaged.replace("/var/lib/millrace", "data");
    let more = "[bucket]\nname = 'edge'\n[kafka]\nlisten = '127.0.0.1:9092'\n";
    let file = packaged.replace("#admin", "admin") + more;
    fs::write(room.folder("b").join("millrace.toml"), file).unwrap();
    room.enter("b", "millrace serve --new-cluster 2>log &");
    fill(&mut room, "b");
    assert_closed(&mut room, "b", 4, &["b"]);
}

#[test]
fn a_file_written_by_hand_is_open_only_with_the_key_and_status_says_so() {
    let mut room = Room::new();
    let node = "--cluster-id 1 --node-id 1 --data-dir data --nodes 1=127.0.0.1:7100";
    for (key, more) in [
        ("node.address", ""),
        ("node.admin", ""),
        (
            "kafka.listen",
            "--set cluster.stream_shards=4 --set node.admin=127.0.0.1:7900 \
             --set node.admin_control=true",
        ),
        (
            "bucket.listen",
            "--set bucket.name=edge --set bucket.token_file=token",
        ),
    ] {
        room.enter("a", "echo a-token-of-the-bucket >token");
        let flags = format!("{node} --set {key}=10.0.0.1:7300 {more}");
        let serve = format!("millrace serve --new-cluster {flags}");
        refuses(room.shell("a", &serve), &[key, "access.insecure=true"]);
        let checked = finish(room.shell("a", &format!("millrace check {flags}")));
        assert!(!checked.status.success() && text(&checked.stdout).contains("access.insecure"));
        assert!(!room.folder("a").join("data/node.toml").exists());
    }
    let node = node.replace("127.0.0.1", "10.0.0.1");
    let serve = format!("millrace serve --new-cluster {node} --set access.insecure=true 2>log &");
    room.enter("a", &serve);
    let status = room.enter("f", &format!("{WAIT} --node 10.0.0.1:7100"));
    assert!(
        status.contains("the node is open (access.insecure)"),
        "{status}"
    );
}

#[test]
fn a_program_on_another_machine_needs_one_file_and_no_token_travels_in_clear() {
    let mut room = Room::new();
    init(&mut room, "a", "10.0.0.1", SMALL);
    fill(&mut room, "a");
    room.enter("a", "millrace token new shop --read --out ../f/shop.token");
    room.enter("a", "cp operator.token ca.pem ../e");
    let read = "millrace read --shard 0 --node 10.0.0.1:7100";
    let shop = format!("MILLRACE_TOKEN_FILE=shop.token {read}");
    assert!(room.enter("f", &shop).contains(RECORD));
    fails(room.shell("f", read), &["millrace token new"]);

    let operator = format!("{read} --timeout-ms 500 --token-file operator.token");
    fails(
        room.shell("e", &operator),
        &["the token was not sent", "--ca-file"],
    );
    assert!(
        room.enter("e", &format!("{operator} --ca-file ca.pem"))
            .contains(RECORD)
    );

    // Another cluster does not get the token.
    init(&mut room, "b", "10.0.0.2", SMALL);
    room.enter("b", WAIT);
    let other = shop.replace("10.0.0.1", "10.0.0.2") + " --timeout-ms 500";
    fails(room.shell("f", &other), &["certificate is refused"]);
}

#[test]
fn close_shows_who_lacks_a_token_and_then_closes_all_sites_for_good() {
    let mut room = Room::new();
    let open = "--set access.insecure=true --set tls.clients=accept";
    let ports = all_ports("10.0.0.1");
    room.enter(
        "a",
        &format!("millrace init --address 10.0.0.1:7100 {ports} {SMALL} {open}"),
    );
    room.enter("a", "printf 'append = true\\nread = true\\n' >>access.toml");
    room.enter("a", "millrace serve 2>log &");
    fill(&mut room, "a");
    let from_a = "10.0.0.1:7100 --token-file join.token --set cores.count=1";
    init(&mut room, "c", "10.0.0.3", &format!("--mirror-of {from_a}"));
    room.enter("a", "millrace star add 10.0.0.3:7100 --yes");
    assert!(room.enter("c", WAIT).contains("the node is open"));
    assert!(
        room.enter("a", "millrace close")
            .contains("every client has had")
    );

    room.enter("e", "kcat -b 10.0.0.1:9092 -C -e -t default");
    let follow = "millrace read --shard 0 --follow --node 10.0.0.3:7100 >seen 2>log &";
    room.enter("f", follow);
    let seen = room.folder("f").join("seen");
    crate::support::wait_until("a record", || {
        fs::metadata(&seen).is_ok_and(|it| it.len() > 0)
    });
    let shown = room.enter("a", "millrace close");
    let row = |host| {
        shown
            .lines()
            .rfind(|it| it.starts_with(host))
            .unwrap_or_default()
    };
    assert!(row("10.0.0.5").ends_with(" ago"), "{shown}");
    assert!(
        row("10.0.0.6").contains("a token  node 1 of cluster 2"),
        "{shown}"
    );
    fails(
        room.shell("a", "millrace close --yes"),
        &["nothing was changed", "--force"],
    );
    room.enter("a", "millrace close --yes --force");
    let reader = room.nodes.get_mut("f").unwrap();
    assert!(
        reader
            .wait(crate::support::PATIENCE)
            .is_some_and(|it| !it.success())
    );
    assert_closed(&mut room, "c", 4, &["f"]);

    room.nodes.remove("a");
    room.enter("a", "sed -i '/^insecure/d' millrace.toml");
    room.enter("a", "millrace serve 2>log &");
    assert_closed(&mut room, "a", 5, &["f"]);
    init(&mut room, "b", "10.0.0.2", &format!("--mirror-of {from_a}"));
    room.enter("a", "millrace star add 10.0.0.2:7100 --yes");
    assert_closed(&mut room, "b", 4, &["f"]);
}
