//! The runbooks of `docs/operating/resize.md` and `docs/operating/replace.md`. `guide.rs` adds,
//! removes and replaces a node.

use super::{Runbook, assert_works, cluster};
use crate::support::machine::Machine;
use crate::support::succeeds;
use std::fs;

#[test]
fn the_copies_are_changed_in_the_clusters_file() {
    let [a, b] = cluster();
    let mut book = Runbook::of("resize.md", "The cluster as a file");
    succeeds(book.typed(&b, "millrace resize > cluster.toml"));
    let file = fs::read_to_string(b.file("cluster.toml")).unwrap();
    fs::write(
        b.file("cluster.toml"),
        file.replace("copies = 2", "copies = 1"),
    )
    .unwrap();
    succeeds(book.typed(&b, "millrace resize cluster.toml --yes"));
    let list = succeeds(a.command("node list"));
    assert!(list.ends_with(": 1\n"), "{list}");
    assert_works(&a);
}

#[test]
fn a_node_moves_with_its_disk() {
    let [a, _b, mut c] = cluster();
    c.stop();
    fs::copy(a.file("join.token"), c.file("join.token")).unwrap();
    c.address = c.address.replace("127.0.0.1", "127.0.0.9");
    let mut book = Runbook::of("replace.md", "Move a node with its disk");
    book.set("10.0.0.5:7100", &c.address);
    succeeds(book.typed(&c, "millrace init --renew --address 10.0.0.5:7100"));
    c.start_with(book.typed(&c, "millrace serve 2>log &"));
    succeeds(book.typed(&c, "millrace node replace 3 10.0.0.5:7100"));
    assert!(succeeds(a.command("status --wait 20")).contains(&c.address));
    assert_works(&c);
}

#[test]
fn a_new_machine_keeps_the_id_of_a_dead_node() {
    let [a, _b, mut c] = cluster();
    c.wipe();
    let e = Machine::joining(&format!("{} --node-id 3", a.invitation()));
    let mut book = Runbook::of("by-hand.md", "Replace a node");
    book.set("FILE", "millrace.toml");
    let said = succeeds(book.typed(&e, "millrace replace 3 --config FILE"));
    assert!(said.contains("node 3 has all records"), "{said}");
    assert_works(&e);
}
