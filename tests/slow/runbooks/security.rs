//! The runbooks of `docs/operating/security.md` for the files that `init` has made.

use super::{Runbook, assert_works, cluster};
use crate::support::{assert_appended, feed, finish, succeeds, wait_until};
use std::fs;

#[test]
fn a_program_is_admitted() {
    let [a, b] = cluster();
    let mut book = Runbook::of("security.md", "What init sets up");
    book.set("NAME", "shop");
    let new = "millrace token new NAME --file access.toml --append --read --cursors";
    fs::write(a.file("shop.token"), succeeds(book.typed(&a, new))).unwrap();
    fs::copy(a.file("access.toml"), b.file("access.toml")).unwrap();
    let program = |words: &str| a.command(&format!("{words} --token-file shop.token"));
    for node in [&a, &b] {
        let read = format!("read --shard 0 --ca-file ca.pem --node {}", node.address);
        wait_until("the node knows the token", || {
            finish(program(&read)).status.success()
        });
    }
    assert_appended(&feed(program("append --shard 0"), "two\n"));
    let said = succeeds(program("read --shard 0 --cursor billing"));
    assert_eq!(said, "one\ntwo\n");
}

#[test]
fn the_secret_is_changed_in_three_rolling_restarts() {
    let mut machines = cluster::<2>();
    for machine in &machines {
        // The copy keeps the file's mode.
        fs::copy(machine.file("secret"), machine.file("new")).unwrap();
        fs::write(machine.file("new"), "n".repeat(32)).unwrap();
    }
    for names in [&["secret", "new"][..], &["new", "secret"], &["new"]] {
        for machine in &mut machines {
            let path = machine.file("millrace.toml");
            let mut config: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
            config["cluster"]["secret_file"] = names.to_vec().into();
            machine.stop();
            fs::write(&path, config.to_string()).unwrap();
            machine.start();
            succeeds(machine.command("status --wait 20"));
        }
    }
    assert_works(&machines[0]);
}
