//! Lost disks and replaced machines, in the primary and the secondary of a star, and in a pair.

use crate::support::star::record;
use crate::support::{Cluster, fails, succeeds, wait_until};
use std::fs;
use std::time::Duration;

/// Follows `docs/operating/replace.md` for a new machine at a new address. Returns the command's
/// output.
fn replace(cluster: &mut Cluster, node: usize) -> String {
    cluster.kill(node);
    cluster.erase(node);
    cluster.move_node(node);
    cluster.start_node(node);
    let said = succeeds(cluster.command_on(node, &format!("replace {node}")));
    assert!(said.contains("has all records"), "{said}");
    cluster.list_new_address(node);
    said
}

/// Waits until every node of `at` lists exactly the current addresses of `cluster`.
#[track_caller]
fn wait_until_listed(cluster: &Cluster, at: &Cluster) {
    wait_until("the star lists the new addresses", || {
        at.running().into_iter().all(|node| {
            let star = at.status(node)["star"].to_string();
            let mut addresses = cluster.addresses().into_iter();
            addresses.all(|it| star.contains(&format!("{it:?}")))
        })
    });
}

fn two_clusters(nodes: usize, shards: u16) -> [Cluster; 2] {
    let mut a = Cluster::of_star(1, nodes, shards).founded();
    let b = a.secondary(2, nodes).started();
    a.apply(&[&b]);
    a.join = b.addresses();
    for cluster in [&a, &b] {
        cluster.wait("votes", |shard| shard["star"]["can_vote"] == true);
        let has_list = |node| cluster.status(node)["resize"]["cluster_number"].is_string();
        wait_until("the nodes have met", || cluster.ids().all(has_list));
    }
    [a, b]
}

/// Replaces every node under load, then switches there and back. The producer is given only the
/// first addresses, and no node's `star.join` is updated.
fn replace_all(nodes: usize) {
    let [mut a, mut b] = two_clusters(nodes, nodes as u16);
    let (producer, shards) = (a.producer(), a.shards);
    let (done, is_done) = std::sync::mpsc::channel::<()>();
    let load = std::thread::spawn(move || {
        let (mut sent, mut end) = (Vec::new(), 0);
        let pause = Duration::from_millis(50);
        while is_done.recv_timeout(pause) == Err(std::sync::mpsc::RecvTimeoutError::Timeout) {
            let send = |shard| (end, producer.send(record(shard, end)).unwrap());
            sent.extend((0..shards).map(send));
            end += 1;
        }
        for (offset, pending) in sent {
            assert_eq!(pending.wait().unwrap().offset.0, offset);
        }
        end
    });
    let await_appends = |cluster: &Cluster| {
        let logs = cluster.default_shards(1);
        let ends = logs.iter().map(|it| it["committed_offset"].as_u64());
        let before = ends.max().unwrap();
        cluster.wait("appends", |it| it["committed_offset"].as_u64() > before);
    };
    for node in (1..=nodes).rev() {
        for cluster in [&mut a, &mut b] {
            let said = replace(cluster, node);
            assert!(said.contains("the star lists node"), "{said}");
            await_appends(cluster);
        }
        wait_until_listed(&a, &b);
        wait_until_listed(&b, &a);
    }
    for (from, to) in [(&a, &b), (&b, &a)] {
        from.switch_to(to);
        await_appends(to);
    }
    drop(done);
    let end = load.join().unwrap();
    println!("{end} records of each shard are acknowledged, and none failed");
    b.wait_level_with(&a);
    for cluster in [&a, &b] {
        cluster.wait("the last record", |it| it["committed_offset"] == end);
    }
    a.kill_all();
    b.kill_all();
    for log in (0..shards).map(|shard| format!("1-{shard}")) {
        let original = a.segments(1, &log);
        assert!(!original.is_empty());
        for cluster in [&a, &b] {
            let is_equal = |node| cluster.segments(node, &log) == original;
            assert!(cluster.ids().all(is_equal), "{log} of {}", cluster.id);
        }
    }
}

#[test]
fn all_six_nodes_of_a_star_are_replaced_at_new_addresses_under_load() {
    replace_all(3);
}

#[test]
fn all_nodes_of_a_star_of_pairs_are_replaced_at_new_addresses_under_load() {
    replace_all(2);
}

/// The star cannot learn the address until the secondary is its primary.
#[test]
fn a_secondary_is_replaced_and_promoted_while_the_primary_is_dead() {
    let [mut a, mut b] = two_clusters(2, 1);
    a.append(0..10);
    b.assert_holds(0..10);
    a.kill_all();
    let said = replace(&mut b, 2);
    assert!(said.contains("warning: the star lists node 2"), "{said}");
    b.wait_state("no_source");
    let mut promote = b.operator();
    promote.args([
        "star",
        "promote",
        "--force",
        "--yes",
        "--node",
        &b.address(1),
    ]);
    succeeds(promote);
    wait_until_listed(&b, &b);
    b.append(10..20);
}

/// Stops both nodes, empties one, and starts both.
fn empty_one(pair: &mut Cluster, node: usize, end: u64) {
    pair.wait_until_equal();
    pair.stop_all();
    pair.erase(node);
    pair.start_all();
    pair.append(end - 10..end);
    pair.assert_holds(0..end);
}

#[test]
fn a_pair_heals_after_a_disk_change_while_both_nodes_were_stopped() {
    let mut alone = Cluster::of_star(1, 2, 2).started();
    alone.append(0..10);
    empty_one(&mut alone, 2, 20);

    let [mut a, mut b] = two_clusters(2, 2);
    a.append(0..10);
    empty_one(&mut a, 2, 20);
    a.switch_to(&b);
    empty_one(&mut b, 1, 30);
    a.assert_holds(0..30);
}

/// Neither command may send the operator to the other one.
#[test]
fn a_primary_that_leads_only_some_shards_must_be_stopped_before_a_promotion() {
    let [mut a, b] = two_clusters(2, 2);
    a.kill(2);
    fails(b.command("star promote --force"), &["stop all its nodes"]);
    fails(b.command("star switch 2"), &["stop all its nodes"]);
    a.kill(1);
    b.promote();
    b.append(0..10);
}

/// Two of three nodes have lost their history, so no leader can fill the new disk.
#[test]
fn replace_fails_while_the_new_node_lacks_records() {
    let mut set = Cluster::of_star(1, 3, 1).founded();
    set.append(0..10);
    set.wait_until_equal();
    set.stop_all();
    set.erase(3);
    fs::remove_file(set.data(1).join("1-0/checkpoint")).unwrap();
    set.start_all();
    let replace = set.command_on(3, "replace 3 --wait 1");
    fails(replace, &["does not have all records"]);
}

#[test]
fn a_pair_that_is_killed_right_after_its_first_start_heals() {
    for (delay_ms, is_star) in [(0, false), (300, false), (0, true), (300, true)] {
        let mut a = Cluster::by_hand(2).for_star(1, 2);
        let mut b = a.secondary(2, 2);
        let pairs = [&mut a, &mut b].into_iter();
        for pair in pairs.take(1 + usize::from(is_star)) {
            pair.start_all();
            std::thread::sleep(Duration::from_millis(delay_ms));
            pair.kill_all();
            pair.start_all();
        }
        a.append(0..10);
        if is_star {
            a.finalize();
            a.apply(&[&b]);
            a.switch_to(&b);
            b.append(10..20);
        }
    }
}
