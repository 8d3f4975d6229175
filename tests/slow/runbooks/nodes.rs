//! The runbooks of `docs/operating/resize.md` and `docs/operating/replace.md`.

use super::{Runbook, assert_works, cluster};
use crate::support::machine::Machine;
use crate::support::succeeds;
use std::fs;

/// A running machine that has joined `founder` as the runbook says, which calls it `address`.
fn joined(book: &mut Runbook, founder: &Machine, address: &str) -> Machine {
    let mut machine = Machine::new();
    fs::copy(founder.file("join.token"), machine.file("join.token")).unwrap();
    book.set("10.0.0.1:7100", &founder.address);
    book.set(address, &machine.address);
    // The machines of a test share one host.
    book.set("init", format!("init {}", machine.own_settings()));
    let init = "millrace init --join 10.0.0.1:7100 --address";
    succeeds(book.typed(
        &machine,
        &format!("{init} {address} --token-file join.token"),
    ));
    machine.start_with(book.typed(&machine, "millrace serve 2>log &"));
    machine
}

#[test]
fn a_cluster_grows_and_shrinks() {
    let [a, _b, _c] = cluster();
    let mut book = Runbook::of("resize.md", "Grow");
    let d = joined(&mut book, &a, "10.0.0.4:7100");
    let said = succeeds(book.typed(&a, "millrace node add 10.0.0.4:7100"));
    assert!(said.starts_with("add node 4; move"), "{said}");

    let mut book = Runbook::of("resize.md", "The cluster as a file");
    succeeds(book.typed(&d, "millrace resize > cluster.toml"));
    let file = fs::read_to_string(d.file("cluster.toml")).unwrap();
    fs::write(
        d.file("cluster.toml"),
        file.replace("copies = 3", "copies = 2"),
    )
    .unwrap();
    succeeds(book.typed(&d, "millrace resize cluster.toml --yes"));

    let mut book = Runbook::of("resize.md", "Shrink");
    succeeds(book.typed(&a, "millrace node remove 4"));
    let list = succeeds(a.command("node list"));
    assert!(
        !list.contains(&d.address) && list.ends_with(": 2\n"),
        "{list}"
    );
    assert_works(&a);
}

#[test]
fn a_dead_node_is_replaced_by_one_with_a_new_id() {
    let [a, _b, mut c] = cluster();
    c.wipe();
    let e = Machine::joining(&a.invitation());
    succeeds(a.command(&format!("node replace 3 {}", e.address)));
    assert_works(&e);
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
