//! Commands take nodes and majorities from the node list. After `init` and `node add`, the
//! founder's configuration names only the founder, and each other one only itself and the founder.

use crate::support::machine::Machine;
use crate::support::{assert_appended, fails, feed, finish, refuses, succeeds, text};
use std::fs;

fn cluster<const N: usize>() -> [Machine; N] {
    let machines = Machine::cluster("");
    assert_appended(&feed(machines[0].command("append --shard 0"), "one\n"));
    machines
}

#[test]
fn replace_needs_a_majority_of_the_listed_nodes() {
    let [a, mut b, mut others @ ..] = cluster::<5>();
    b.wipe();
    others.iter_mut().for_each(Machine::kill);
    let output = finish(b.command("replace 2"));
    let said = text(&output.stdout) + &text(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(
        said.contains("1 other nodes answer, 3 are needed"),
        "{said}"
    );

    others.iter_mut().for_each(Machine::start);
    b.start();
    let said = succeeds(b.command("replace 2"));
    assert!(said.contains("4 nodes accept"), "{said}");
    assert!(said.contains("node 2 has all records"), "{said}");
    succeeds(a.command("status --wait 20"));
}

#[test]
fn the_founder_keeps_the_blocks_of_a_node_that_was_added() {
    let [mut a, _b, _c] = cluster();
    succeeds(a.command("status --wait 20"));
    a.stop();
    let resolve = "diverge resolve --log 1-0 --from 0 --yes --keep";
    refuses(a.command(&format!("{resolve} 4")), &["one of 1, 2, 3"]);
    succeeds(a.command(&format!("{resolve} 2")));
    a.start();
    succeeds(a.command("status --wait 20"));
    assert_eq!(succeeds(a.command("read --shard 0")), "one\n");
}

#[test]
fn a_founder_with_peers_does_not_start_without_its_secret() {
    let [mut a, _b] = cluster();
    a.stop();
    let path = a.file("millrace.toml");
    let file = fs::read_to_string(&path).unwrap();
    fs::write(&path, file.replace("secret_file", "# secret_file")).unwrap();
    fails(a.command("serve"), &["cluster.secret_file", "must prove"]);
}
