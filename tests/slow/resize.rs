//! Clusters that change their size under load. Several cases were met by users of other systems.
//! The simulator has the faults inside a move: `tests/sim/scenarios/moves.rs`.

mod one_cluster;
mod plans;
mod redundancy;
mod refusals;
mod restores;
pub mod rig;
mod star;
mod timed;

use crate::support::{finish, succeeds, text, wait_until};
use rig::{Load, Rig, SMALL_BLOCKS};
use std::time::Duration;

#[test]
fn shrink_and_grow_keeps_files_identical() {
    let mut rig = Rig::by_hand(1, 4, "");
    let load = Load::start(&rig, 400);
    rig.add(2);
    let said = rig.resize(&[1, 2, 3], 3);
    assert!(
        said.contains("add nodes 2, 3; move 8 of 12 copies"),
        "{said}"
    );
    assert!(
        said.contains("cluster.join = true and cluster.shards = 4"),
        "{said}"
    );
    assert!(
        text(&finish(rig.command("status")).stdout).contains("could not find its cluster again")
    );
    rig.rejoin(1);
    rig.add(2);
    rig.resize(&[1, 2, 3, 4, 5], 3);
    rig.resize(&[1, 2, 3, 4, 5], 2);
    let said = rig.resize(&[1, 4, 5], 3);
    assert!(
        said.contains("done: each node holds 4 copies and leads 1 to 2 shards"),
        "{said}"
    );
    load.finish(&rig);
    rig.assert_identical();
    succeeds(rig.command("status"));
    rig.resize(&[1], 1);
    Load::start(&rig, 400).finish(&rig);
}

#[test]
fn a_node_without_a_copy_directs_readers_and_backups() {
    let mut rig = Rig::start(3, 4, "");
    let generated = crate::support::load::Load::start(&rig.cluster, "before", 2000);
    generated.wait_until_acks(100);
    let generated = generated.finish();
    let load = Load::start(&rig, 400);
    rig.add(1);
    let plan = succeeds(rig.resizing(&[1, 2, 3, 4], 3, ""));
    assert!(
        plan.contains("move 3 of 12 copies") && plan.contains("--yes"),
        "{plan}"
    );
    assert_eq!(
        rig.cluster.status(1)["members"].as_array().unwrap().len(),
        3
    );
    rig.resize(&[1, 2, 3, 4], 3);
    assert!(rig.resize(&[1, 2, 3, 4], 3).contains("move 0 of 12 copies"));
    load.finish(&rig);
    let file = succeeds(rig.command("resize"));
    assert!(
        file.starts_with("copies = 3\n") && file.contains("id = 4"),
        "{file}"
    );
    let idle = rig
        .cluster
        .roles(4)
        .iter()
        .position(|it| it == "idle")
        .unwrap();
    assert!(rig.cluster.segments(4, &format!("7-{idle}")).is_empty());
    let all = rig.read(idle, 1);
    assert!(!all.is_empty() && rig.read(idle, 4) == all);
    let backup = rig.cluster.file("backup");
    let output = finish(rig.command_at(4, &format!("backup --to {}", backup.display())));
    assert!(
        output.status.success() && output.stderr.is_empty(),
        "{output:?}"
    );

    rig.cluster.stop(4);
    succeeds(rig.cluster.command_on(4, "check"));
    rig.cluster.erase(4);
    rig.cluster.start_node(4);
    succeeds(rig.cluster.command_on(4, "replace 4"));
    rig.assert_identical();
    assert_eq!(
        rig.cluster.status(4)["finalized"],
        rig.cluster.status(1)["finalized"]
    );

    rig.cluster.stop_all();
    crate::support::load::verify(&rig.cluster, &generated);

    // The backup fills a cluster of another size.
    let other = crate::support::Cluster::by_hand(1).shards(4).pool(2);
    succeeds(other.command_on(1, &format!("restore --from {}", backup.display())));
    let other = other.started();
    other.wait_until_led();
    assert_eq!(
        succeeds(other.command(&format!("read --shard {idle}"))),
        all
    );
}

#[test]
fn wrong_address_costs_no_append() {
    let mut rig = Rig::start(1, 2, "");
    let before = succeeds(rig.command("resize"));
    let load = Load::start(&rig, 400);
    rig.add(1);
    rig.cluster.stop(2);
    let output = finish(rig.resizing(&[1, 2], 2, " --yes"));
    assert!(
        text(&output.stderr).contains("new node 2 does not answer"),
        "{output:?}"
    );
    assert_eq!(succeeds(rig.command("resize")), before);
    load.finish(&rig);
}

#[test]
fn removed_node_exits() {
    let mut rig = Rig::start(4, 2, "");
    rig.resize(&[1, 2, 3], 3);
    assert!(rig.cluster.log(4).contains("was removed from the cluster"));
    let again = finish(rig.cluster.command_on(4, "serve"));
    assert!(again.status.success() && text(&again.stderr).contains("was removed"));
    let kept = crate::support::copies::files(&rig.cluster.data(4)).into_keys();
    let kept = Vec::from_iter(kept.map(|it| it.file_name().unwrap().to_owned()));
    assert_eq!(kept, ["lock", "members.toml", "node.toml"]);
    let check = finish(rig.cluster.command_on(4, "check"));
    assert!(check.status.code() == Some(2) && text(&check.stdout).contains("was removed"));
    let output = finish(rig.resizing(&[1, 2, 3, 4], 3, " --yes"));
    assert!(
        text(&output.stderr).contains("never used again"),
        "{output:?}"
    );
}

/// No node dials the one with the highest id after its removal, so it must ask by itself.
#[test]
fn dead_node_is_removed() {
    let mut rig = Rig::start(3, 3, "");
    let load = Load::start(&rig, 300);
    rig.cluster.kill(3);
    rig.add(1);
    rig.cluster.wait_until_led();
    rig.resize(&[1, 2, 4], 3);
    load.finish(&rig);
    succeeds(rig.command("status"));
    let returned = finish(rig.cluster.command_on(3, "serve"));
    assert!(returned.status.success() && text(&returned.stderr).contains("was removed"));
}

#[test]
fn sleeper_learns_new_nodes() {
    let mut rig = Rig::start(3, 3, "");
    rig.cluster.stop(3);
    let load = Load::start(&rig, 300);
    rig.add(2);
    rig.resize(&[1, 2, 3, 4, 5], 5);
    rig.resize(&[2, 3, 4, 5], 4);
    rig.cluster.start_node(3);
    // Its majority of the four nodes needs a new node's vote.
    wait_until("the sleeper leads again", || {
        finish(rig.command("promote 0 3")).status.success() && rig.cluster.leads(3, 0)
    });
    load.finish(&rig);
    rig.assert_identical();
}

#[test]
fn all_hosts_can_be_renamed() {
    let mut rig = Rig::by_hand(3, 3, "");
    rig.add(1);
    rig.resize(&[1, 2, 3, 4], 3);
    Load::start(&rig, 300).finish(&rig);
    rig.cluster.stop_all();
    for node in 1..=4 {
        rig.cluster.list_all(node);
        rig.cluster.move_node(node);
    }
    for (from, to) in (0..16).map(|pair| (1 + pair / 4, 1 + pair % 4)) {
        let address = rig.cluster.address(to);
        rig.cluster.route(from, to, &address);
    }
    rig.cluster.start_all();
    Load::start(&rig, 300).finish(&rig);
    rig.assert_identical();
}

/// The only copy of a shard is lost. Its node starts that shard again, on the operator's word.
#[test]
fn a_lost_shard_starts_again_only_when_it_is_named() {
    let mut rig = Rig::start(3, 3, "");
    rig.resize(&[1, 2, 3], 1);
    let shard = rig
        .cluster
        .roles(2)
        .iter()
        .position(|it| it == "leader")
        .unwrap();
    rig.cluster.stop(2);
    std::fs::remove_dir_all(rig.cluster.data(2).join(format!("7-{shard}"))).unwrap();
    let plain = finish(rig.cluster.command_on(2, "serve --new-member"));
    assert!(text(&plain.stderr).contains("name shards"), "{plain:?}");
    rig.cluster.start_node(2);
    rig.cluster
        .wait_until_logged(2, &format!("--shard {shard}`, or see `millrace recover`"));
    rig.cluster.stop(2);
    rig.cluster
        .start_node_with(2, &format!("serve --new-member={shard}"));
    Load::start(&rig, 300).finish(&rig);
}

#[test]
fn one_move_gets_the_whole_rate() {
    let mut rig = Rig::start(
        1,
        8,
        &format!("link.catch_up_bytes_per_s = 4194304\n{SMALL_BLOCKS}"),
    );
    rig.fill(0, 24);
    rig.add(1);
    let mut command = rig.resizing(&[1, 2], 2, " --yes");
    let mut running = command.stdout(std::process::Stdio::null()).spawn().unwrap();
    wait_until("shard 0 has the node's rate", || {
        rig.cluster.logs(2)[0]["catch_up"]["bytes_per_s"] == 4 << 20
    });
    let status = text(&finish(rig.command("status")).stdout);
    assert!(
        status.contains("shard 0: 1 -> 1,2  copying to node 2, "),
        "{status}"
    );
    assert!(running.wait().unwrap().success());
}

/// Kills random nodes or the command during moves, with TLS and access rules.
fn kills_during_moves(kills: u64) {
    let mut rig = Rig::secured(3, 6);
    let load = Load::start(&rig, 600);
    rig.add(2);
    let mut random = std::process::id() as u64;
    let mut draw = |below: u64| {
        random = random
            .wrapping_mul(6364136223846793005)
            .wrapping_add(1442695040888963407);
        (random >> 33) % below
    };
    let nodes = [1, 2, 3, 4, 5];
    for kill in 0..kills {
        let mut command = rig.resizing(&nodes, 3 + 2 * (kill as usize % 2), " --yes");
        let mut running = command.stdout(std::process::Stdio::null()).spawn().unwrap();
        std::thread::sleep(Duration::from_millis(100 + draw(900)));
        let victim = draw(6) as usize;
        if victim > 0 {
            rig.cluster.kill(victim);
            std::thread::sleep(Duration::from_millis(draw(300)));
            rig.cluster.start_node(victim);
        }
        // It may have ended already.
        let _ = running.kill();
        running.wait().unwrap();
    }
    rig.resize(&[1, 3, 4, 5], 3);
    load.finish(&rig);
    rig.assert_identical();
}

#[test]
fn a_few_kills_during_moves_lose_nothing() {
    kills_during_moves(4);
}

mod counted {
    use super::*;

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn a_hundred_kills_during_moves_lose_nothing() {
        kills_during_moves(100);
    }
}
