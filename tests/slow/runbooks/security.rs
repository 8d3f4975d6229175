//! The runbooks of `docs/operating/security.md` for the files that `init` has made.

use super::{Runbook, assert_works, cluster};
use crate::support::machine::Machine;
use crate::support::{finish, succeeds, wait_until};
use std::fs;
use std::process::Command;

fn copy(name: &str, from: &Machine, to: &Machine) {
    fs::copy(from.file(name), to.file(name)).unwrap();
}

/// Waits until the node of `machine` admits or refuses the token in the file `token` there.
fn wait_until_admits(machine: &Machine, token: &str, admits: bool) {
    let read = format!("read --shard 0 --token-file {token}");
    wait_until(&format!("{token} is admitted: {admits}"), || {
        finish(machine.command(&read)).status.success() == admits
    });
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

#[test]
fn a_leaked_token_is_replaced() {
    let [a, b] = cluster();
    let mut book = Runbook::of("../reference/access.md", "Access rules");
    book.set("NAME", "shop");
    book.set("FILE", "access.toml");
    book.set("new shop", "new shop --read");
    for file in ["old.token", "new.token"] {
        let token = succeeds(book.typed(&a, "millrace token new NAME --file FILE"));
        fs::write(a.file(file), token).unwrap();
        copy(file, &a, &b);
    }
    assert!(succeeds(book.typed(&a, "millrace token list --file FILE")).contains("shop"));
    copy("access.toml", &a, &b);
    wait_until_admits(&b, "old.token", true);

    succeeds(a.command("token revoke shop --file access.toml --from old.token"));
    wait_until("status fails for the node that was missed", || {
        !finish(book.typed(&a, "millrace status")).status.success()
    });
    copy("access.toml", &a, &b);
    for machine in [&a, &b] {
        wait_until_admits(machine, "old.token", false);
        wait_until_admits(machine, "new.token", true);
    }
    let mut book = Runbook::of("security.md", "When a key leaks");
    book.set("NAME", "shop");
    book.set("FILE", "new.token");
    succeeds(book.typed(&a, "millrace token revoke NAME --from FILE"));
    wait_until_admits(&b, "new.token", false);
    assert_works(&a);
}

#[test]
fn the_ca_is_changed_while_the_nodes_run() {
    let (machines, office) = (cluster::<2>(), Machine::new());
    let book = Runbook::of("../reference/tls.md", "A private CA in five commands");
    let mut shell = Command::new("bash");
    shell.args(["-ec", &book.block("new=")]);
    shell.current_dir(office.file(""));
    succeeds(shell);

    let read = |machine: &Machine| fs::read_to_string(machine.file("ca.pem")).unwrap();
    let both = read(&machines[0]) + &read(&office);
    for machine in &machines {
        fs::write(machine.file("ca.pem"), &both).unwrap();
        copy("node.key", &office, machine);
        copy("node.pem", &office, machine);
    }
    let mut book = Runbook::of("../reference/tls.md", "Renew certificates");
    let new_ca = office.file("ca.pem");
    book.set("--ca-file", format!("--ca-file {}", new_ca.display()));
    wait_until("all nodes have the new certificate", || {
        let status = book.typed(&machines[0], "millrace status --ca-file");
        finish(status).status.success()
    });
    for machine in &machines {
        copy("ca.pem", &office, machine);
        succeeds(book.typed(machine, "millrace check"));
    }
    assert_works(&machines[1]);
}
