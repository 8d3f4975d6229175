//! Resized clusters in a star, and clusters that begin with `cluster.copies`.

use super::rig::{Load, Rig};
use crate::support::{Cluster, fails, feed, finish, succeeds, text, wait_until};

const SHARDS: u16 = 6;

fn of_star(cluster: Cluster, settings: &str) -> Rig {
    let cluster = cluster.for_star(1, SHARDS).with(settings);
    Rig::finalized(cluster.started(), false)
}

fn add_secondary(primary: &Rig, nodes: usize, settings: &str) -> Rig {
    let cluster = primary.cluster.secondary(2, nodes).with(settings).started();
    succeeds(primary.cluster.apply_command(&[&cluster]));
    Rig::finalized(cluster, false)
}

/// Each shard's records and cursors, as node 1 finds them.
fn contents(rig: &Rig) -> Option<Vec<Vec<u8>>> {
    let reads = (0..SHARDS).map(|shard| format!("read --shard {shard}"));
    let run = |words: String| Some(finish(rig.command(&words))).filter(|it| it.status.success());
    let mut all: Vec<_> = reads
        .map(|it| Some(run(it)?.stdout))
        .collect::<Option<_>>()?;
    let table = String::from_utf8(run("cursor list".to_owned())?.stdout).unwrap();
    let columns = |line: &str| {
        line.split_whitespace()
            .take(3)
            .collect::<Vec<_>>()
            .join(" ")
    };
    all.extend(table.lines().map(|line| columns(line).into_bytes()));
    Some(all)
}

fn assert_equal(one: &Rig, other: &Rig) {
    wait_until("equal records and cursors", || {
        contents(one).is_some_and(|it| Some(it) == contents(other))
    });
}

fn await_success(rig: &Rig, words: &str) {
    wait_until(words, || {
        let output = finish(rig.command(words));
        if !output.status.success() {
            println!("{}{}", text(&output.stdout), text(&output.stderr));
            std::thread::sleep(std::time::Duration::from_millis(300));
        }
        output.status.success()
    });
}

fn restore_all(rig: &mut Rig, from: &Cluster) {
    let words = format!("restore --from {}", from.file("backup").display());
    for node in rig.cluster.ids() {
        let said = succeeds(rig.cluster.command_on(node, &words));
        assert!(said.contains("restore each other node"), "{said}");
    }
    rig.cluster.start_all();
}

#[test]
fn a_primary_of_six_passes_resize_switch_replace_backup_and_restore() {
    let mut primary = of_star(Cluster::new(3), "");
    let secondary = add_secondary(&primary, 3, "");
    let load = Load::start(&primary, 600);
    primary.add(3);
    primary.resize(&[1, 2, 3, 4, 5, 6], 3);
    load.finish(&primary);
    for shard in 0..SHARDS {
        succeeds(primary.command(&format!("cursor set job --shard {shard} --from 3")));
    }
    await_success(&primary, "star show");
    assert_equal(&primary, &secondary);
    fails(
        secondary.resizing(&[1, 2], 2, " --yes"),
        &["only the primary"],
    );

    await_success(&primary, "star switch 2 --yes");
    Load::start(&secondary, 600).finish(&secondary);
    assert_equal(&primary, &secondary);
    primary.cluster.kill(5);
    primary.cluster.erase(5);
    primary.cluster.move_node(5);
    primary.cluster.start_node(5);
    succeeds(primary.cluster.command_on(5, "replace 5"));
    await_success(&primary, "star show");
    await_success(&primary, "status");
    primary.cluster.back_up();

    await_success(&primary, "star switch 1 --yes");
    primary.assert_identical();
    assert_equal(&primary, &secondary);
    let mut restored = Rig::of(
        Cluster::by_hand(4)
            .for_star(1, SHARDS)
            .pool(crate::support::SMALL_POOL)
            .with("cluster.copies = 3"),
    );
    restored.cluster.join = restored.cluster.addresses();
    restore_all(&mut restored, &primary.cluster);
    assert_equal(&restored, &secondary);
    Load::start(&restored, 600).finish(&restored);
    restored.assert_identical();

    let load = Load::start(&primary, 600);
    primary.resize(&[1, 4, 6], 3);
    load.finish(&primary);
    await_success(&secondary, "star show");
    assert_equal(&primary, &secondary);
}

#[test]
fn a_new_cluster_spreads_its_copies_over_racks() {
    let mut cluster = Cluster::by_hand(6).shards(SHARDS);
    let entry = |node: usize| {
        let (address, rack) = (cluster.address(node), node % 3);
        format!("{{ id = {node}, address = {address:?}, rack = 'r{rack}' }}")
    };
    let nodes = Vec::from_iter(cluster.ids().map(entry)).join(", ");
    cluster.set(&format!("cluster = {{ copies = 3, nodes = [{nodes}] }}"));
    let mut rig = Rig::of(cluster.started());
    rig.has_racks = true;
    let load = Load::start(&rig, 600);
    await_success(&rig, "status");
    let plan = succeeds(rig.resizing(&[1, 2, 3, 4, 5, 6], 3, ""));
    assert!(plan.contains("move 0 of 18 copies"), "{plan}");
    assert!(plan.contains("holds 3 copies and leads 1 shard"), "{plan}");
    for node in [2, 5] {
        rig.cluster.kill(node);
    }
    load.finish(&rig);
    rig.cluster.erase(2);
    rig.cluster.start_node(2);
    rig.cluster.start_node(5);
    await_success(&rig, "status");
    assert!(succeeds(rig.command("scrub --now")).contains("this node holds no copy"));
    rig.assert_identical();
}

mod lengthy {
    use super::*;

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn clusters_with_fewer_copies_than_nodes_are_promoted_and_rejoin() {
        let mut primary = of_star(Cluster::by_hand(4), "cluster.copies = 3");
        let mut secondary = add_secondary(&primary, 4, "cluster.copies = 3");
        Load::start(&primary, 600).finish(&primary);
        await_success(&primary, "star show");
        assert_equal(&primary, &secondary);
        secondary.assert_identical();
        secondary.cluster.stop_all();
        let lost = feed(
            primary.command("append --shard 1"),
            "not mirrored\n".to_owned(),
        );
        assert!(lost.status.success(), "{lost:?}");
        primary.cluster.stop_all();

        secondary.cluster.start_node(1);
        secondary.cluster.start_node(2);
        fails(
            secondary.command("star promote --force --yes"),
            &["cluster 2"],
        );
        secondary.cluster.start_node(3);
        await_success(&secondary, "star promote --force --yes");
        secondary.cluster.start_node(4);
        Load::start(&secondary, 600).finish(&secondary);
        for node in primary.cluster.ids() {
            let words = format!("star rejoin --yes --node {}", secondary.cluster.address(1));
            let mut command = primary.cluster.command_on(node, &words);
            command
                .arg("--dump")
                .arg(primary.cluster.file(&format!("dump-{node}")));
            let said = succeeds(command);
            assert_eq!(
                said.contains("dump-"),
                said.contains("only this node's shards"),
                "{said}"
            );
        }
        primary.cluster.start_all();
        await_success(&primary, "star show");
        assert_equal(&primary, &secondary);
        await_success(&primary, "star switch 1 --yes");
        Load::start(&primary, 600).finish(&primary);
    }
}
