//! The ways back to a working star: after new addresses, lost disks, and rival promotions.

use crate::support::http::get;
use crate::support::star::{plain_star, star};
use crate::support::{Cluster, fails, finish, succeeds, text, wait_until};
use std::fs;
use std::process::Command;

/// `star apply` with this file.
fn apply(cluster: &Cluster, file: &str) -> Command {
    fs::write(cluster.file("edited.toml"), file).unwrap();
    let mut command = cluster.operator();
    command.args(["star", "apply", "--yes"]);
    command.arg(cluster.file("edited.toml"));
    command
}

/// No other node can announce these addresses. The secondary is away while the primary moves.
#[test]
fn single_nodes_move_by_apply_and_star_join() {
    let [mut a, mut b] = star(1);
    a.append(0..10);
    let before = succeeds(b.command("star show --toml"));
    assert!(succeeds(apply(&a, &before)).contains("already as requested"));
    let mut file = before.clone();
    for cluster in [&mut b, &mut a] {
        let old = format!("{:?}", cluster.address(1));
        cluster.stop_all();
        cluster.move_node(1);
        file = file.replace(&old, &format!("{:?}", cluster.address(1)));
    }
    fails(a.command_on(1, "replace 1"), &["no other node"]);
    b.join = a.addresses();
    b.start_all();
    a.join = b.addresses();
    a.start_all();
    a.wait("appends", |shard| {
        shard["role"] == "leader" && shard["star"]["refuses"] == ""
    });
    assert!(succeeds(apply(&a, &file)).contains("node 1 moves from"));
    a.append(10..20);
    a.switch_to(&b);
    a.assert_holds(0..20);
    let file = file.replace("primary = 1", "primary = 2");
    assert_eq!(succeeds(a.command("star show --toml")), file);
    let listed = |file: &str| {
        file.lines()
            .find(|it| it.contains("address"))
            .unwrap()
            .to_owned()
    };
    let outdated = file.replace(&listed(&file), &listed(&before));
    fails(apply(&a, &outdated), &["does not answer", "--toml"]);
}

#[test]
fn no_fix_empties_the_secondary_of_a_founder_that_lost_its_disk() {
    let [mut a, mut b] = plain_star(1);
    a.append(0..10);
    b.assert_holds(0..10);
    a.kill_all();
    a.erase(1);
    a.found_again();
    a.finalize();
    let advice = ["lost its disks", "keep the secondaries' data"];
    fails(a.apply_command(&[&b]), &advice);
    fails(b.command("star promote --force --yes"), &advice);
    b.wait("the cause", |shard| {
        shard["star"]["mirror"].to_string().contains(advice[0])
    });
    // The mirror hears a leader, but of another log.
    let metrics = get(&b, 1, "/metrics").1;
    for unknown in [
        "millrace_mirror_lag_records{",
        "millrace_shard_behind_blocks{",
    ] {
        assert!(!metrics.contains(unknown), "{metrics}");
    }
    // The new logs reach the secondary's topology version.
    b.stop_all();
    a.apply(&[]);
    b.start_all();
    fails(a.apply_command(&[&b]), &["10 records", advice[1]]);

    a.kill_all();
    b.promote();
    a.erase(1);
    a.join = b.addresses();
    a.start_all();
    b.append(10..20);
    a.assert_holds(0..20);
}

/// Either command may be refused, or may win. Exactly the winner's must succeed.
#[test]
fn the_loser_of_two_promotions_names_the_winner() {
    let [mut a, b, c] = star(1);
    a.kill_all();
    let promote = |cluster: &Cluster| {
        cluster.wait_state("no_source");
        cluster.command("star promote --force --yes")
    };
    let commands = [promote(&b), promote(&c)];
    let runs = commands.map(|command| std::thread::spawn(|| finish(command)));
    let outputs = runs.map(|run| run.join().unwrap());
    let primary = |it: &Cluster| it.status(1)["star"]["primary"].as_u64().unwrap();
    wait_until("one primary", || primary(&b) == primary(&c));
    let winner = primary(&b);
    for (id, output) in (2..).zip(outputs) {
        let said = text(&output.stdout) + &text(&output.stderr);
        assert_eq!(output.status.success(), id == winner, "{said}");
        let names = [
            format!("cluster {winner} is the primary"),
            format!("the primary, cluster {winner}"),
        ];
        assert!(names.iter().any(|it| said.contains(it)), "{said}");
    }
}
