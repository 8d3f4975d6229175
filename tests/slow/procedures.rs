//! The manual's procedures in a primary, in a secondary, and with two nodes.
//!
//! Each works, or is refused before it changes anything. `tests/procedures.toml` lists all pairs
//! with their tests.

use crate::support::star::star;
use crate::support::{
    Cluster, Network, append, assert_appended, copies, fails, finish, succeeds, text, wait_until,
};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::process::Command;

fn backup(cluster: &Cluster) -> Command {
    let mut command = cluster.command("backup");
    command.arg("--to").arg(cluster.file("backup"));
    command
}

fn restore(cluster: &Cluster, node: usize) -> Command {
    let mut command = cluster.command_on(node, "restore");
    command.arg("--from").arg(cluster.file("backup"));
    command
}

/// Changes a byte of the record with this offset in shard 0 of a stopped node.
fn damage(cluster: &Cluster, node: usize, offset: u64) {
    let (log, mark) = (
        if cluster.id == 7 { "7-0" } else { "1-0" },
        format!("<0:{offset}>"),
    );
    let (name, bytes) = cluster.segments(node, log).pop_first().unwrap();
    let at = bytes
        .windows(mark.len())
        .position(|it| it == mark.as_bytes());
    let path = cluster.data(node).join(log).join(name);
    let file = File::options().write(true).open(path).unwrap();
    file.write_all_at(b"!", at.unwrap() as u64).unwrap();
}

/// A star whose logs have 10 records before the first topology, and 10 after it.
fn filled_star(primary_nodes: usize, secondary_nodes: usize) -> [Cluster; 2] {
    filled_star_of(Cluster::new(primary_nodes), secondary_nodes)
}

fn filled_star_of(primary: Cluster, secondary_nodes: usize) -> [Cluster; 2] {
    let primary = primary.for_star(1, 1).founded();
    primary.append(0..10);
    let secondary = primary.secondary(2, secondary_nodes).started();
    primary.apply(&[&secondary]);
    primary.append(10..20);
    secondary.wait_level_with(&primary);
    [primary, secondary]
}

/// Starts a former primary of one node, which has lost its disk, as the manual says.
fn return_as_secondary(former: &mut Cluster, primary: &Cluster) {
    former.join = primary.addresses();
    former.set("cluster.join = false");
    former.start_all();
}

/// Both clusters hold all records, and each can lead.
fn assert_star_works(primary: &Cluster, secondary: &Cluster, end: u64) {
    primary.append(end..end + 10);
    secondary.wait_level_with(primary);
    primary.switch_to(secondary);
    secondary.append(end + 10..end + 20);
    primary.assert_holds(0..end + 20);
    secondary.assert_holds(0..end + 20);
}

#[test]
fn a_backup_from_a_node_that_is_behind_is_incomplete() {
    let mut set = Cluster::new(3).shards(1).started();
    set.append(0..100);
    set.wait_until_equal();
    set.stop(3);
    set.append(100..1000);
    set.kill_all();
    set.start_node(3);
    let output = finish(backup(&set));
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    assert_eq!(output.status.code(), Some(1), "{out}{err}");
    assert!(out.contains("offsets 0 to 100,"), "{out}");
    assert!(err.contains("no leader confirmed the end"), "{err}");

    set.start_node(1);
    set.wait_until_led();
    assert!(succeeds(backup(&set)).contains("offsets 0 to 1000,"));
}

#[test]
fn a_backup_from_a_deposed_leader_is_incomplete() {
    let mut set = Cluster::by_hand(3).shards(1);
    let network = Network::of(&mut set);
    // Node 1 never steps down by itself.
    set.set_node(1, "cluster.election_timeout_ms = 600000");
    set.set_node(1, "link.rpc_timeout_ms = 2000");
    set.start_all();
    set.append(0..100);
    network.cut_off_leader(&set, 1);
    wait_until("another node leads", || set.leads(2, 0) || set.leads(3, 0));
    let successor = if set.leads(2, 0) { 2 } else { 3 };
    assert_appended(&append(&set.address(successor), 0, "newer\n", &[]));
    [2, 3].into_iter().for_each(|node| set.kill(node));
    fails(backup(&set), &["no leader confirmed the end"]);
    assert!(set.leads(1, 0));
}

#[test]
fn a_backup_of_a_secondary_is_complete_only_if_the_primary_says_so() {
    let [mut a, mut b] = star(2);
    a.append(0..100);
    b.wait_level_with(&a);
    b.stop_all();
    a.append(100..200);
    a.kill_all();
    b.start_all();
    fails(backup(&b), &["no leader confirmed the end"]);
    a.start_all();
    a.wait_until_led();
    assert_eq!(succeeds(backup(&b)).matches("offsets 0 to 200,").count(), 2);

    // A removed cluster gets no further record, so it needs no primary.
    b.wait_level_with(&a);
    a.apply(&[]);
    b.wait_state("removed");
    a.kill_all();
    succeeds(backup(&b));
}

/// The founder has neither `[star]` nor `cluster.join`, and is founded again. Its logs are
/// shorter than the mirror's.
#[test]
fn a_primary_that_lost_its_disks_confirms_no_backup_of_a_secondary() {
    let [mut a, b] = filled_star_of(Cluster::by_hand(1), 1);
    a.kill_all();
    a.erase(1);
    a.found_again();
    a.append(0..1);
    fails(backup(&b), &["fewer than the backup"]);
}

#[test]
fn a_backup_of_a_mesh_needs_every_origin() {
    let mesh = Cluster::by_hand(3)
        .shards(1)
        .with("cluster.kind = \"mesh\"");
    let mut mesh = mesh.started();
    wait_until("a complete backup", || {
        finish(backup(&mesh)).status.success()
    });
    mesh.kill(3);
    fails(backup(&mesh), &["log 3-0: no leader confirmed the end"]);
}

/// The backup is from the cluster that became the primary by a switch.
#[test]
fn a_star_is_rebuilt_from_the_backup_of_its_primary() {
    let [mut a, mut b] = filled_star(1, 3);
    a.switch_to(&b);
    b.append(20..30);
    succeeds(backup(&b));
    b.append(30..40);
    a.kill_all();
    b.kill_all();
    a.erase(1);
    b.ids().for_each(|node| b.erase(node));
    b.join = b.addresses();
    succeeds(restore(&b, 1));
    b.start_node(1);
    b.start_node_with(2, "serve --new-member");
    b.append(30..35);
    b.start_node(3);
    b.finalize();
    return_as_secondary(&mut a, &b);
    b.apply(&[&a]);
    assert_star_works(&b, &a, 35);
}

/// The backup goes to the node that did not found the cluster.
#[test]
fn two_nodes_are_backed_up_and_restored() {
    let mut pair = Cluster::new(2).shards(2).started();
    pair.append(0..100);
    succeeds(backup(&pair));
    pair.kill_all();
    pair.ids().for_each(|node| pair.erase(node));
    let mut founding = restore(&pair, 2);
    founding.arg("--new-cluster");
    succeeds(founding);
    pair.start_all();
    succeeds(pair.command(&format!("node add {}", pair.address(1))));
    pair.append(100..110);
    pair.assert_holds(0..110);
}

/// The backup goes to the node that does not lead.
#[test]
fn two_hand_written_nodes_are_backed_up_and_restored() {
    let mut pair = Cluster::by_hand(2).shards(2).started();
    pair.append(0..100);
    succeeds(backup(&pair));
    pair.kill_all();
    pair.ids().for_each(|node| pair.erase(node));
    succeeds(restore(&pair, 2));
    pair.start_node(2);
    pair.start_node_with(1, "serve --new-member");
    pair.append(100..110);
    pair.assert_holds(0..110);
}

#[test]
fn salvage_in_a_primary_points_to_the_secondary() {
    let [mut a, b] = filled_star(1, 1);
    a.stop_all();
    damage(&a, 1, 15);
    let before = copies::files(&a.data(1));
    let salvage = a.command_on(1, "salvage --log 1-0 --yes");
    let fix = [
        "cluster 2 may hold",
        "star promote --force",
        "remove cluster.join",
    ];
    fails(salvage, &fix);
    copies::assert_unchanged(&a.data(1), &before);
    b.promote();
    a.erase(1);
    return_as_secondary(&mut a, &b);
    assert_star_works(&b, &a, 20);
}

/// The truncation removes the block with the topology too.
#[test]
fn salvage_in_a_primary_works_despite_secondaries() {
    let [mut a, mut b] = filled_star(1, 1);
    a.stop_all();
    b.stop_all();
    damage(&a, 1, 0);
    succeeds(a.command_on(1, "salvage --log 1-0 --yes --despite-secondaries"));
    b.erase(1);
    a.start_all();
    b.start_all();
    assert_star_works(&a, &b, 0);
}

#[test]
fn salvage_in_a_secondary_copies_the_rest_again() {
    let [a, mut b] = filled_star(1, 1);
    b.stop_all();
    damage(&b, 1, 0);
    succeeds(b.command_on(1, "salvage --log 1-0 --yes"));
    b.start_all();
    assert_star_works(&a, &b, 20);
}

#[test]
fn salvage_with_two_nodes_loses_nothing() {
    let mut pair = Cluster::new(2).shards(1).started();
    pair.append(0..10);
    pair.append(10..20);
    pair.wait_until_equal();
    pair.stop_all();
    damage(&pair, 1, 0);
    succeeds(pair.command_on(1, "salvage --log 7-0 --yes"));
    pair.start_all();
    pair.append(20..30);
    pair.assert_holds(0..30);
}

#[test]
fn diverge_resolve_works_in_a_primary_and_in_a_secondary() {
    let [mut a, mut b] = filled_star(3, 2);
    for cluster in [&mut a, &mut b] {
        cluster.stop(2);
        succeeds(cluster.command_on(2, "diverge resolve --log 1-0 --from 0 --keep 1 --yes"));
        cluster.start_node(2);
        cluster.assert_holds(0..20);
        wait_until("all copies agree", || {
            finish(cluster.command("diverge show")).status.success()
        });
    }
    assert_star_works(&a, &b, 20);
}

#[test]
fn diverge_show_does_not_pass_what_it_could_not_compare() {
    let says = |cluster: &Cluster, words: &str| {
        wait_until(words, || {
            let output = finish(cluster.command("diverge show"));
            output.status.code() == Some(1) && text(&output.stdout).contains(words)
        });
    };
    let [mut a, b] = filled_star(2, 1);
    succeeds(a.command("link pause 2"));
    says(&a, "was not compared with node 2");
    a.stop(1);
    says(&a, "none of these nodes leads it");
    says(&b, "mirror is no_source");
}

#[test]
fn two_nodes_in_a_primary_and_a_secondary_switch_on_compact_records() {
    let [a, b] = filled_star(2, 2);
    for cluster in [&b, &a] {
        wait_until("finalize", || {
            let output = finish(cluster.command("finalize --compact-records --yes"));
            output.status.success()
        });
        let said = succeeds(cluster.command("finalize"));
        assert!(said.contains("nothing is left to do"), "{said}");
    }
    assert_star_works(&a, &b, 20);
}

#[test]
fn two_nodes_trim_alike_and_one_that_was_away_follows() {
    let fifo = "log = { retention = \"fifo\", retention_bytes = 4194304 }";
    let mut pair = Cluster::of_star(1, 2, 1).with(fifo).started();
    pair.append(0..10);
    pair.stop(2);
    let lines = crate::support::lines(0, 150_000);
    let output = crate::support::append(
        &pair.address(1),
        0,
        lines,
        &["--level", "leader", "--codec", "none"],
    );
    crate::support::assert_appended(&output);
    assert_eq!(
        pair.shard()["log_start"],
        0,
        "nothing uncommitted is trimmed"
    );
    pair.start_node(2);
    wait_until("both have trimmed", || {
        let starts = [1, 2].map(|node| pair.status(node)["shards"][0]["log_start"].take());
        starts[0] != 0 && starts[0] == starts[1]
    });
    pair.wait_until_equal();
}

#[test]
fn scrub_now_fails_for_a_log_that_it_did_not_read() {
    let mut set = Cluster::start(3);
    succeeds(set.command("scrub --now"));
    set.stop(3);
    assert_eq!(finish(set.command("scrub --now")).status.code(), Some(1));
}

#[test]
fn promote_fails_if_the_node_does_not_take_over() {
    let set = Cluster::new(3).shards(1).started();
    set.wait_until_equal();
    let other = set.leader(0) % 3 + 1;
    set.node(other).signal(libc::SIGSTOP);
    let output = finish(set.command(&format!("promote 0 {other}")));
    set.node(other).signal(libc::SIGCONT);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
}
