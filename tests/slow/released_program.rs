//! The last release's own program founds clusters and sends load, and this version takes over.
//!
//! `RELEASED_MILLRACE` names that program, and `scripts/released` builds it.

use crate::founding::{assert_takes_a_node_made_by_init, with_secret};
use crate::kafka;
use crate::packing::{SMALL, append_awaited, assert_holds, packed_files, wait_until_packed};
use crate::resize::rig::{Load, Rig};
use crate::room::{Room, printed};
use crate::runbooks::Runbook;
use crate::support::load;
use crate::support::machine::Machine;
use crate::support::payments::{self, Flow};
use crate::support::tables::{Table, small};
use crate::support::wait_until;
use crate::support::{
    Cluster, PATIENCE, assert_appended, fails, feed, finish, millrace, refuses, succeeds, text,
};
use lab::local::process::Process;
use millrace::ReaderConfig;
use millrace::blocking::Reader;
use millrace::wire::capability::Capabilities;
use serde_json::json;
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::sync::mpsc::Sender;
use std::thread::JoinHandle;
use std::time::Duration;

/// The released program with these arguments.
fn released(words: &str) -> Command {
    let program = std::env::var_os("RELEASED_MILLRACE")
        .expect("this test needs the last release; fix: RELEASED_MILLRACE=$(scripts/released)");
    let mut command = Command::new(program);
    command.args(words.split_whitespace());
    // It would take this variable for a mistyped key.
    command.env_remove(millrace::local::SYSTEM_CONFIG_VARIABLE);
    command
}

/// The released program's version, which must not be this one's.
fn released_version() -> String {
    let said = succeeds(released("--version"));
    let version = said.split_whitespace().nth(1).expect("a version");
    assert_ne!(version, env!("CARGO_PKG_VERSION"), "it is no older program");
    version.to_owned()
}

/// The same command line in the same folder, for the released program.
fn as_released(command: Command) -> Command {
    let mut older = released("");
    older.args(command.get_args());
    older.current_dir(command.get_current_dir().expect("a machine's folder"));
    older
}

fn start_released(cluster: &mut Cluster) {
    released_version();
    for node in cluster.ids() {
        let mut command = released("serve --config");
        command.arg(cluster.config(node));
        cluster.spawn(node, command);
    }
}

/// Starts the release on a cluster that was upgraded to it, and never finalized.
fn start_unfinalized(cluster: &mut Cluster) {
    start_released(cluster);
    let has_list = |node| cluster.status(node)["members"][0]["disk"].is_string();
    wait_until("the cluster is founded", || cluster.ids().all(has_list));
    cluster.stop_all();
    for node in cluster.ids() {
        fs::remove_file(cluster.data(node).join("node.toml")).unwrap();
    }
    start_released(cluster);
    assert!(
        cluster
            .ids()
            .all(|node| cluster.status(node)["finalized"] == json!([]))
    );
}

/// Restarts one node with this version, and waits until its cluster is healthy.
fn upgrade(cluster: &mut Cluster, node: usize) {
    cluster.stop(node);
    cluster.start_node(node);
    succeeds(cluster.command("status --wait 60"));
}

/// The nodes of the release take over what the first upgraded node has finalized.
#[test]
#[ignore = "scripts/check release runs it"]
fn a_set_that_was_never_finalized_is_upgraded_under_load() {
    let mut cluster = Cluster::by_hand(3).with(SMALL);
    start_unfinalized(&mut cluster);
    cluster.wait_until_led();
    let appends = load::Load::start(&cluster, "load", 3000);
    appends.wait_until_acks(1000);
    for node in [2, 1, 3] {
        upgrade(&mut cluster, node);
        appends.wait_until_resumed(load::now_ms());
        for other in cluster.ids() {
            let released = json!(Capabilities::RELEASED.names());
            assert_eq!(cluster.status(other)["finalized"], released, "node {other}");
        }
    }
    let run = appends.finish();
    cluster.wait_until_equal();
    cluster.stop_all();
    load::verify(&cluster, &run);
}

/// The primary goes first, so the unfinalized mirrors of the release get every new format.
#[test]
#[ignore = "scripts/check release runs it"]
fn a_star_is_upgraded_node_by_node_under_load() {
    let mut primary = Cluster::by_hand(3).for_star(1, 2);
    start_released(&mut primary);
    primary.wait_until_led();
    let mut secondary = primary.secondary_by_hand(2, 3);
    start_unfinalized(&mut secondary);
    primary.apply(&[&secondary]);
    let appends = load::Load::start(&primary, "load", 3000);
    appends.wait_until_acks(1000);
    for cluster in [&mut primary, &mut secondary] {
        for node in cluster.ids() {
            upgrade(cluster, node);
            appends.wait_until_resumed(load::now_ms());
        }
    }
    let run = appends.finish();
    primary.wait_until_equal();
    secondary.wait_level_with(&primary);
    succeeds(primary.command("star show"));
    secondary.stop_all();
    primary.stop_all();
    load::verify(&primary, &run);
    load::verify(&secondary, &run);
}

#[test]
#[ignore = "scripts/check release runs it"]
fn a_cluster_made_by_init_is_upgraded_node_by_node() {
    let older = released_version();
    let mut machines = [(); 3].map(|()| Machine::new());
    let founds = format!("{} --set cluster.stream_shards=2", Machine::SMALL);
    let joins = machines[0].invitation();
    for (machine, flags) in machines.iter_mut().zip([&founds, &joins, &joins]) {
        succeeds(as_released(machine.init(flags)));
        machine.start_with(as_released(machine.command("serve")));
    }
    let [a, b, c] = &machines;
    for words in [
        &format!("node add {} {}", b.address, c.address),
        "stream create orders --shards 1",
    ] {
        succeeds(as_released(a.command(words)));
    }
    let append = "append --stream orders";
    assert_appended(&feed(as_released(a.command(append)), "0\n"));

    let mut book = Runbook::of("upgrades.md", "Upgrade");
    for (upgraded, machine) in (1..).zip(&mut machines) {
        machine.stop();
        machine.start();
        let said = succeeds(book.typed(machine, "millrace status --wait 60"));
        let count = |version: &str| said.matches(&format!(" {version} ")).count();
        let versions = [count(env!("CARGO_PKG_VERSION")), count(&older)];
        assert_eq!(versions, [upgraded, 3 - upgraded], "{said}");
        let record = format!("{upgraded}\n");
        assert_appended(&feed(as_released(machine.command(append)), record));
    }
    let [a, ..] = &machines;
    let mut book = Runbook::of("upgrades.md", "Finalize");
    succeeds(book.typed(a, "millrace finalize"));
    succeeds(book.typed(a, "millrace finalize --yes"));
    let read = "read --stream orders";
    assert_eq!(succeeds(a.command(read)), "0\n1\n2\n3\n");
    assert_eq!(succeeds(as_released(a.command(read))), "0\n1\n2\n3\n");
    succeeds(a.command("token new shop --read --out shop.token"));
    succeeds(as_released(
        a.command("read --stream orders --token-file shop.token"),
    ));
    // The release has made this join.token.
    let d = Machine::joining(&a.invitation());
    succeeds(a.command(&format!("node add {}", d.address)));
}

#[test]
#[ignore = "scripts/check release runs it"]
fn a_kafka_producer_and_a_group_run_through_an_upgrade() {
    let mut machines = [(); 3].map(|()| Machine::new());
    let founds = format!("{} --secure-clients {}", Machine::SMALL, payments::FLAGS);
    let joins = machines[0].invitation();
    for (machine, flags) in machines.iter_mut().zip([&founds, &joins, &joins]) {
        succeeds(as_released(machine.init(flags)));
        machine.start_with(as_released(machine.command("serve")));
    }
    let [a, b, c] = &machines;
    let add = format!("node add {} {}", b.address, c.address);
    succeeds(as_released(a.command(&add)));
    a.begin_payments();
    let flow = Flow::start(&|line| a.shell(line));
    for machine in &mut machines {
        machine.stop();
        machine.start();
        succeeds(machine.command("status --wait 60"));
        machine.assert_payments_go_on();
    }
    let [a, ..] = &machines;
    succeeds(a.command("finalize --yes"));
    a.assert_payments_go_on();
    flow.finish(&|line| a.shell(line));
}

/// Appends that go on until the sender is dropped. The thread returns their lines.
type Feed = (Sender<()>, JoinHandle<String>);

fn upgrade_by_the_changelog(room: &mut Room) {
    let upgrade = printed("../CHANGELOG.md", "### Upgrade an open cluster");
    assert_eq!(upgrade.len(), 3);
    for machine in ["a", "b", "c"] {
        fs::remove_file(room.folder(machine).join("millrace")).unwrap();
        room.nodes[machine].signal(libc::SIGTERM);
        room.nodes.get_mut(machine).unwrap().wait(PATIENCE).unwrap();
        refuses(
            room.shell(machine, "millrace serve"),
            &["insecure = true", "millrace close"],
        );
        for (_, line) in &upgrade {
            let line = line.replace("systemctl restart millrace", "millrace serve 2>log &");
            room.enter(
                machine,
                &line.replace("/etc/millrace/node.toml", "millrace.toml"),
            );
        }
    }
    assert!(
        room.enter("a", "millrace status")
            .contains("the node is open")
    );
}

#[test]
#[ignore = "scripts/check release runs it"]
fn an_open_cluster_is_upgraded_and_closed_under_load_by_the_changelog() {
    let mut room = Room::new();
    // A machine's own `millrace` comes first in its PATH. The clients on f keep the release.
    for machine in ["a", "b", "c", "f"] {
        let mut install = Command::new("install");
        install.arg(released("").get_program());
        install.arg(room.folder(machine).join("millrace"));
        succeeds(install);
    }
    room.follow("start/guide.md", "## Three machines");
    let nodes = "--node 10.0.0.1:7100,10.0.0.2:7100,10.0.0.3:7100";
    let append = |room: &Room, shard, environment| {
        room.feed(
            "f",
            &format!("env {environment} millrace append --shard {shard} {nodes}"),
        )
    };
    let mut loads = Vec::from_iter((1..4).map(|shard| (shard, append(&room, shard, ""))));
    let mut sent = Vec::new();
    let mut finish = |loads: Vec<(usize, Feed)>| {
        for (shard, (stop, load)) in loads {
            drop(stop);
            sent.push((shard, load.join().expect("no append fails")));
        }
    };

    upgrade_by_the_changelog(&mut room);
    for (machine, line) in printed("../CHANGELOG.md", "### Close it") {
        let said = room.enter(
            &machine,
            &line.replace("/etc/millrace/node.toml", "millrace.toml"),
        );
        if line.ends_with("millrace close") {
            assert!(said.contains("10.0.0.6  a token"), "{said}");
            fails(
                room.shell("a", "millrace close --yes"),
                &["would lose their access"],
            );
            room.enter("a", "cp shop.token ca.pem ../f");
            let files = "MILLRACE_TOKEN_FILE=shop.token MILLRACE_CA_FILE=ca.pem";
            let new = Vec::from_iter((4..7).map(|shard| (shard, append(&room, shard, files))));
            finish(std::mem::replace(&mut loads, new));
        }
    }
    fails(
        room.shell("e", &format!("millrace read {nodes}")),
        &["TlsRequired"],
    );
    room.nodes.remove("a");
    room.enter("a", "millrace serve 2>log &");
    room.enter("a", "millrace status --wait 60");
    finish(loads);
    for (shard, lines) in &sent {
        assert!(!lines.is_empty());
        assert_eq!(
            &room.enter("b", &format!("millrace read --shard {shard}")),
            lines
        );
    }
    let count: usize = sent.iter().map(|it| it.1.lines().count()).sum();
    println!("{count} appends, and none failed");
}

#[test]
#[ignore = "scripts/check release runs it"]
fn a_rolling_restart_switches_the_kafka_port_on() {
    let mut machines = [(); 3].map(|()| Machine::new());
    let founds = format!("{} --set cluster.stream_shards=4", Machine::SMALL);
    let joins = machines[0].invitation();
    for (machine, flags) in machines.iter_mut().zip([&founds, &joins, &joins]) {
        succeeds(as_released(machine.init(flags)));
        machine.start_with(as_released(machine.command("serve")));
    }
    let [a, b, c] = &machines;
    for words in [
        &format!("node add {} {}", b.address, c.address),
        "stream create orders --shards 1",
    ] {
        succeeds(as_released(a.command(words)));
    }
    assert_appended(&feed(
        as_released(a.command("append --stream orders")),
        "old\n",
    ));

    let ports = [(); 3].map(|()| kafka::free_address());
    for (upgraded, (machine, port)) in (1..).zip(machines.iter_mut().zip(&ports)) {
        machine.stop();
        machine.start_with(machine.command(&format!("serve --set kafka.listen={port}")));
        let said = succeeds(machine.command("status --wait 60"));
        assert_eq!(
            said.matches("has no Kafka port").count(),
            3 - upgraded,
            "{said}"
        );
    }
    kafka::produce(&ports[0], "orders", "new\n");
    assert_eq!(kafka::consume(&ports[1], "orders"), "old\nnew\n");
    kafka::produce(&ports[2], "a.b", "tea\n");
    let read = |name| {
        succeeds(as_released(
            machines[0].command(&format!("read --stream {name}")),
        ))
    };
    assert_eq!(["orders", "a_-b"].map(read), ["old\nnew\n", "tea\n"]);

    let long = "n".repeat(100);
    let create = || machines[0].command(&format!("stream create {long}"));
    assert!(text(&finish(create()).stderr).contains("millrace finalize --yes"));
    succeeds(machines[0].command("finalize --yes"));
    succeeds(machines[0].command("stream delete a.b --yes"));
    succeeds(create());
    // The release writes the list without its details.
    succeeds(as_released(machines[0].command("stream create other")));
    assert!(succeeds(machines[0].command("stream list")).contains(&long));
}

#[test]
#[ignore = "scripts/check release runs it"]
fn an_upgraded_cluster_takes_a_node_made_by_init() {
    let mut cluster = with_secret();
    start_released(&mut cluster);
    assert_appended(&feed(cluster.command("append"), "one\n"));
    for node in cluster.ids() {
        cluster.stop(node);
        cluster.start_node(node);
        succeeds(cluster.command("status --wait 20"));
    }
    assert_takes_a_node_made_by_init(&cluster);
}

#[test]
#[ignore = "scripts/check release runs it"]
fn a_released_cluster_is_upgraded_and_grows_under_released_clients() {
    let mut cluster = Cluster::by_hand(3).shards(12);
    start_released(&mut cluster);
    let mut rig = Rig::finalized(cluster, false);
    let load = Load::start_with(&rig, 5000, || released(""));
    for node in 1..=3 {
        rig.cluster.stop(node);
        rig.cluster.start_node(node);
        succeeds(rig.command("status --wait 20"));
    }
    let mut rig = Rig::finalized(rig.cluster, false);
    rig.add(2);
    rig.resize(&[1, 2, 3, 4, 5], 3);
    let (records, _) = load.finish(&rig);
    assert!(records > 0);
    rig.assert_identical();
    let folder = rig.cluster.file("backup");
    let mut backup = released(&format!("backup --node {} --to", rig.cluster.address(5)));
    backup.arg(&folder);
    succeeds(backup);
    let mut verify = millrace();
    verify.args(["backup", "--verify"]).arg(&folder);
    succeeds(verify);
}

#[test]
#[ignore = "scripts/check release runs it"]
fn new_workers_share_a_group_with_a_released_one_at_released_nodes() {
    let mut cluster = Cluster::by_hand(3).shards(6);
    start_released(&mut cluster);
    let (nodes, printed) = (cluster.addresses().join(","), cluster.file("printed"));
    cluster.wait_until_led();
    succeeds(released(&format!("finalize --yes --node {nodes}")));
    let mut command = released(&format!("read --group billing --follow --node {nodes}"));
    let older = Process::start(command.stdout(fs::File::create(&printed).unwrap())).unwrap();
    let mut workers = Vec::from_iter(
        (0..2).map(|_| cluster.reader(ReaderConfig::all().group("billing").follow())),
    );
    let mut found = Vec::new();
    let mut work = |workers: &mut [Reader], shards: usize, records: usize| {
        wait_until("the shards are even, and all is handled", || {
            for worker in &mut *workers {
                let list = worker
                    .receive_within(Duration::from_millis(20))
                    .unwrap()
                    .unwrap();
                found.extend(list.iter().map(|(.., it)| crate::support::text(it.value)));
                worker.done().unwrap();
            }
            let lines = fs::read_to_string(&printed).unwrap();
            let all = BTreeSet::from_iter(lines.lines().chain(found.iter().map(String::as_str)));
            all.len() == records && workers.iter().all(|it| it.shards().len() == shards)
        })
    };
    work(&mut workers, 2, 0);
    cluster.append(0..100);
    work(&mut workers, 2, 600);
    assert_ne!(fs::read(&printed).unwrap(), b"");
    older.signal(libc::SIGKILL);
    cluster.append(100..200);
    work(&mut workers, 3, 1200);
    workers.pop().unwrap().finish().unwrap();
    cluster.kill(1);
    cluster.append(200..300);
    work(&mut workers, 6, 1800);
    workers.pop().unwrap().finish().unwrap();
    assert_eq!(BTreeSet::from_iter(&found).len(), found.len());
    assert_eq!(succeeds(cluster.command("read --group billing")), "");
}

#[test]
#[ignore = "scripts/check release runs it"]
fn the_release_opens_what_this_version_wrote_and_packed() {
    let mut cluster = Cluster::by_hand(3).shards(1).with(SMALL);
    start_unfinalized(&mut cluster);
    append_awaited(&cluster, 0..600);
    let mut backup = released(&format!("backup --node {} --to", cluster.address(1)));
    backup.arg(cluster.file("backup"));
    succeeds(backup);
    cluster.stop_all();
    // This version writes the whole log of node 3.
    fs::remove_dir_all(cluster.data(3).join("7-0")).unwrap();
    cluster.start_all();
    append_awaited(&cluster, 600..1300);
    cluster.wait_until_equal();
    wait_until_packed(&cluster);
    cluster.kill_all();
    start_released(&mut cluster);
    assert_holds(&cluster, 1300);
    cluster.stop_all();
    cluster.start_all();
    cluster.wait_until_equal();
    cluster.back_up();
    assert_eq!(packed_files(&cluster.file("backup")), 5);
    cluster.restore();
    assert_holds(&cluster, 1300);
}

#[test]
#[ignore = "scripts/check release runs it"]
fn a_log_that_the_release_took_past_1024_epochs_reads_whole() {
    let mut cluster = Cluster::by_hand(3).shards(1);
    start_released(&mut cluster);
    // Several answers long, so that the reader names the epoch of its last batch.
    cluster.fill_mib("default", 8);
    while cluster.logs(1)[0]["epoch"].as_u64() < Some(1060) {
        let next = cluster.leader(0) % 3 + 1;
        crate::support::finish(cluster.command(&format!("promote 0 {next}")));
    }
    let read = |cluster: &Cluster| {
        let mut reader = cluster.reader(millrace::ReaderConfig::new(0).confirmed());
        std::iter::from_fn(|| reader.next_record().ok()?).count()
    };
    println!("the release reads {} of 256 records", read(&cluster));
    cluster.stop_all();
    cluster.start_all();
    assert_eq!(read(&cluster), 256);
}

#[test]
#[ignore = "scripts/check release runs it"]
fn an_upgrade_removes_no_record_from_a_log_at_its_limit() {
    let fifo = "log = { retention = 'fifo', retention_bytes = 6000000 }";
    let mut cluster = Cluster::by_hand(3).shards(1).with(SMALL).with(fifo);
    start_unfinalized(&mut cluster);
    for _ in 0..4 {
        cluster.fill_mib("default", 2);
        append_awaited(&cluster, 0..600);
    }
    cluster.wait_until_equal();
    let start = |cluster: &Cluster| {
        append_awaited(cluster, 0..1);
        cluster.wait_until_equal();
        cluster.logs(cluster.leader(0))[0]["log_start_offset"]
            .as_u64()
            .unwrap()
    };
    let before = start(&cluster);
    assert!(before > 0);
    cluster.stop_all();
    cluster.start_all();
    assert_eq!(start(&cluster), before);
    cluster.wait("packing", |log| log["size"]["unpacked_segments"] == 0);
    assert_eq!(start(&cluster), before);
}

#[test]
#[ignore = "scripts/check release runs it"]
fn a_released_reader_stops_with_an_error_where_it_would_miss_keys() {
    let node = small(Cluster::by_hand(1)).founded();
    let mut table = Table::create(&node, "prices");
    let read = || {
        let words = format!("read --stream prices --nodes {}", node.address(1));
        finish(released(&words))
    };
    table.write(&node, 0..10);
    assert!(read().status.success());
    table.append_raw(&node, &millrace::wire::batch::hidden(1_000, b""));
    table.write(&node, 10..20);
    let stopped = read();
    assert!(!stopped.status.success() && text(&stopped.stdout).lines().count() <= 10);
    table.write_until_cleaned(&node, 0..5, 1);
    let stopped = read();
    assert!(!stopped.status.success() && stopped.stdout.is_empty());
}
