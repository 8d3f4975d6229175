//! What the commands, the probes and the metrics say about copies that are missing or moving.

use super::rig::{Load, Rig, SMALL_BLOCKS};
use crate::mount::Mount;
use crate::support::http::{get, order};
use crate::support::{Cluster, fails, finish, succeeds, text, wait_until};
use serde_json::json;
use std::fs::File;

fn wait_for_problem(rig: &Rig, kind: &str) {
    let row = format!("millrace_problems{{kind=\"{kind}\",severity=\"elsewhere\"}} 1");
    wait_until(&row, || get(&rig.cluster, 1, "/metrics").1.contains(&row));
}

#[test]
fn fewer_copies_never_keep_a_dead_one_for_a_live_one() {
    let mut rig = Rig::start(5, 5, "");
    rig.cluster.kill(5);
    rig.cluster.wait_until_led();
    fails(
        rig.resizing(&[1, 2, 3, 4, 5], 3, " --yes"),
        &["drop a live copy", "node 5"],
    );
    fails(rig.command("node remove 5"), &["--copies 4"]);
    succeeds(rig.command("node remove 5 --copies 3 --keep-secrets"));
    rig.status_says("all is well");
}

#[test]
fn missing_copies_and_the_last_majority_are_reported_everywhere() {
    let mut rig = Rig::start(5, 2, "");
    rig.resize(&[1, 2, 3, 4, 5], 3);
    // The first order of a command that is killed before its moves.
    let list = json!({ "copies": 5, "nodes": [], "remove": [] }).to_string();
    let ordered = order(&rig.cluster, rig.cluster.leader(0), "/resize/nodes", &list);
    assert_eq!(ordered.0, 200, "{ordered:?}");
    assert_eq!(
        rig.status_says("shards 0, 1: only 3 of 5 wanted copies"),
        Some(1)
    );
    wait_for_problem(&rig, "too_few_copies");

    let holder = rig.cluster.logs(1)[0]["roster"]["to"][2].as_u64().unwrap();
    rig.cluster.kill(holder as usize);
    rig.status_says("one more failure would stop shard");
    wait_for_problem(&rig, "no_copy_to_spare");
    for (name, copies) in [("wanted", 5), ("live", 2)] {
        let row = format!("shard_{name}_copies{{origin=\"7\",shard=\"0\"}} {copies}");
        wait_until(&row, || get(&rig.cluster, 1, "/metrics").1.contains(&row));
    }
}

#[test]
fn a_rack_with_most_copies_of_a_shard_is_reported() {
    let cluster = Cluster::by_hand(4);
    let nodes = cluster.ids().zip(["a", "b", "c", "a"]).map(|(id, rack)| {
        format!(
            "{{ id = {id}, address = {:?}, rack = {rack:?} }},",
            cluster.address(id)
        )
    });
    let settings = format!(
        "cluster = {{ copies = 3, nodes = [{}] }}",
        String::from_iter(nodes)
    );
    let mut rig = Rig::of(cluster.with(&settings).started());
    rig.status_says("the failure of rack a would stop shards 2, 3");
    wait_for_problem(&rig, "rack_holds_too_much");
    rig.has_racks = true;
    rig.resize(&[1, 2, 3, 4], 3);
    rig.status_says("all is well");
}

#[test]
fn a_long_move_pages_nobody() {
    let mut rig = Rig::start(
        3,
        1,
        &format!("link.catch_up_bytes_per_s = 1048576\n{SMALL_BLOCKS}"),
    );
    rig.fill(0, 64);
    rig.add(1);
    let command = rig.resizing(&[1, 2, 3, 4], 4, " --yes");
    let moving = std::thread::spawn(|| { command }.output().unwrap());
    wait_until("a follower would count as behind", || {
        rig.cluster.logs(4)[0]["behind"]["seconds"].as_f64() > Some(6.0)
    });
    let status = succeeds(rig.command("status"));
    assert!(
        status.contains("MiB left to move") && status.contains("all is well"),
        "{status}"
    );
    for node in rig.cluster.ids() {
        assert_eq!(get(&rig.cluster, node, "/healthz").0, 200);
        assert!(
            !get(&rig.cluster, node, "/status")
                .1
                .contains("lost its history")
        );
    }
    assert!(
        !get(&rig.cluster, 4, "/metrics")
            .1
            .contains(r#"shard_behind_seconds{origin="7",shard="0"}"#)
    );
    order(&rig.cluster, 4, "/catch-up/0", "");
    let output = moving.join().unwrap();
    assert!(
        output.status.success() && text(&output.stdout).contains(" left, about "),
        "{output:?}"
    );
}

#[test]
fn a_new_holders_full_disk_ends_the_wait_and_is_named() {
    let disk = Mount::ext4(256 << 20);
    let mut rig = Rig::start(
        1,
        1,
        &format!("link.catch_up_bytes_per_s = 1048576\n{SMALL_BLOCKS}"),
    );
    rig.fill(0, 96);
    rig.add(1);
    let restart = |rig: &mut Rig, segment_mib: u32| {
        let (data, bytes) = (disk.directory.join("data"), segment_mib << 20);
        rig.cluster.stop(2);
        let _ = std::fs::remove_dir_all(&data);
        rig.cluster.set_node(
            2,
            &format!("node.data_dir = {data:?}\nlog.segment_bytes = {bytes}"),
        );
        rig.cluster.start_node(2);
        wait_until("it knows its space", || {
            rig.cluster.status(2)["resources"].is_object()
        });
    };
    // The records would fit, but not the next file and four that wait to be packed.
    restart(&mut rig, 128);
    fails(
        rig.resizing(&[1, 2], 2, " --yes"),
        &["node 2 needs 768 MiB"],
    );
    restart(&mut rig, 4);

    let load = Load::start(&rig, 5000);
    let command = rig.resizing(&[1, 2], 2, " --yes --wait 4");
    let moving = std::thread::spawn(|| finish(command));
    rig.wait_until_only_shard_0_moves(&[1, 2]);
    let filler = File::create(disk.directory.join("filler")).unwrap();
    let free = rustix::fs::fstatvfs(&filler)
        .map(|it| it.f_bavail * it.f_frsize)
        .unwrap();
    // This fails if the node has taken the rest meanwhile.
    let _ = rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, free);
    order(&rig.cluster, 2, "/catch-up/0", "");
    let said = text(&moving.join().unwrap().stderr);
    assert!(
        said.contains("no progress") && said.contains("disk of node 2 is full"),
        "{said}"
    );
    rig.status_says("the move of shard 0 to node 2 is stuck");
    wait_for_problem(&rig, "move_stuck");
    load.finish(&rig);
}
