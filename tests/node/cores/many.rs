//! Nodes with many cores, which all run on one CPU here.

use crate::support::{Cluster, Node, Place, append, assert_appended, millrace, ports, read};
use crate::support::{need_two_cpus, wait_until};
use std::process::Command;

fn place_for(cores: u16) -> Place {
    Place {
        port: ports::reserve(cores),
        ..Place::new()
    }
}

/// Starts a node with so many cores and open files.
fn start(places: &[Place; 2], node: usize, cores: usize, files: u32) -> Node {
    let place = &places[node - 1];
    // SAFETY: the call has no arguments.
    let cpu = unsafe { libc::sched_getcpu() };
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -n \"$0\" && exec \"$@\"", &files.to_string()]);
    command
        .arg(millrace().get_program())
        .args(["serve", "--config"]);
    command.arg(place.write_config(node as u32, ""));
    command.args(["--set", "cluster.shards=1"]);
    for (id, place) in (1..).zip(places) {
        command.args(["--nodes", &format!("{id}={}", place.address())]);
    }
    command.args(["--set", &format!("cores.cpus={:?}", vec![cpu; cores])]);
    crate::support::die_with_us(&mut command);
    Node::spawn(command, &place.address())
}

#[test]
#[ignore = "scripts/check runs it"]
fn core_0_has_seats_beside_a_peer_with_many_cores() {
    let places = [16, 4].map(place_for);
    let large = start(&places, 1, 16, 1024);
    // This leaves each core 24 descriptors for connections, 11 of them for guests.
    let small = start(&places, 2, 4, 243);
    wait_until("every core of the peer has dialed", || {
        small.status()["counters"]["connections_open"].as_u64() > Some(16)
    });
    assert_appended(&append(&large.address, 0, "tea\n", &[]));
    assert_eq!(read(&small.address, 0, 1), b"tea\n");
    let problems = small.status()["problems"].to_string();
    assert!(!problems.contains("seats_taken"), "{problems}");
}

#[test]
fn a_stream_spreads_over_all_cores_although_one_has_more_shards() {
    need_two_cpus();
    let single = Cluster::new(1).pool(8).with("cores.count = 2").started();
    single.wait_until_equal();
    let cores_of_new = |name, shards| {
        let logs = single.create(name, shards).logs;
        Vec::from_iter(logs.into_iter().flatten().map(|log| log % 2))
    };
    // Core 0 has `default`, and gets one more shard.
    assert_eq!(cores_of_new("a", 1), [1]);
    assert_eq!(cores_of_new("b", 1), [0]);
    single.streams().delete("a").unwrap();
    assert_eq!(cores_of_new("c", 2), [1, 0]);
}
