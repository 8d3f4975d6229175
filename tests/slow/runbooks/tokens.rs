//! Tokens that are made and revoked once, for all nodes and sites.

use super::kit::*;
use millrace::Credentials;
use millrace::client::driver::blocking::Client;
use millrace::wire::grants::Grant;
use std::time::Duration;

fn connect(machine: &Machine, token: &str) -> Result<Client, millrace::Error> {
    let credentials = Credentials::tls(machine.file("ca.pem")).unwrap();
    Client::connect_with(&machine.address, &credentials.token(token).unwrap())
}

fn admits(machine: &Machine, token: &str) -> bool {
    match connect(machine, token) {
        Err(error) => {
            assert!(error.to_string().contains("token"), "{error}");
            false
        }
        Ok(_) => true,
    }
}

/// Makes 15 tokens, and revokes 10 of them. Returns each with whether it should work.
fn change_tokens(worker: usize, configs: &[std::path::PathBuf]) -> Vec<(String, bool)> {
    let until_done = |turn: usize, words: String| {
        let mut printed = String::new();
        wait_until(&words, || {
            let mut command = crate::support::millrace();
            command
                .args(words.split(' '))
                .arg("--config")
                .arg(&configs[(worker + turn) % configs.len()]);
            let output = finish(command);
            printed = text(&output.stdout);
            output.status.success()
        });
        printed
    };
    let change = |turn| {
        let token = until_done(turn, format!("token new w{worker}-{turn} --read"));
        if turn % 3 > 0 {
            until_done(turn + 3, format!("token revoke w{worker}-{turn}"));
        }
        (token, turn % 3 == 0)
    };
    (0..15).map(change).collect()
}

#[test]
fn two_sites_keep_200_changes_under_kills_a_switch_and_a_promotion() {
    let primary = cluster::<3>();
    let secondary: [Machine; 3] = primary[0].second_site();
    let mut all = Vec::from_iter(primary.into_iter().chain(secondary));
    let configs = &Vec::from_iter(all.iter().map(|it| it.file("millrace.toml")));
    let tokens = std::thread::scope(|scope| {
        let workers =
            Vec::from_iter((0..8).map(|it| scope.spawn(move || change_tokens(it, configs))));
        for kill in (0..200).take_while(|_| !workers.iter().all(|it| it.is_finished())) {
            all[kill * 5 % 6].kill();
            all[kill * 5 % 6].start();
            std::thread::sleep(Duration::from_secs(2));
        }
        Vec::from_iter(workers.into_iter().flat_map(|it| it.join().unwrap()))
    });
    let check = |machines: &[Machine]| {
        for (token, works) in &tokens {
            assert!(machines.iter().all(|it| admits(it, token) == *works));
        }
    };
    status_with(&all[0], "all is well");
    succeeds(all[0].command("star switch 2 --yes"));
    check(&all);
    status_with(&all[3], "all is well");
    all.iter_mut().for_each(Machine::kill);
    all[..3].iter_mut().for_each(Machine::start);
    wait_until("the promotion", || {
        finish(all[0].command("star promote --force --yes"))
            .status
            .success()
    });
    check(&all[..3]);
}

#[test]
fn a_removed_machines_token_opens_nothing_after_the_printed_commands() {
    let [a, b, _c, d] = cluster();
    follow(&a, &said(a.command("node remove 4")), 3);
    let delete = format!("stream delete orders --yes --node {}", b.address);
    refused(d.command(&delete), "revoked", &[&a, &b]);
    refused(
        d.command("token new back --control"),
        "was removed",
        &[&a, &b],
    );
    let mut e = Machine::new();
    let init = format!("--join {} --token-file join.token", b.address);
    fs::copy(a.file("join.token"), e.file("join.token")).unwrap();
    refused(
        e.init(&init),
        "put the current operator.token beside",
        &[&a, &b, &e],
    );
    fs::copy(a.file("operator.token"), e.file("operator.token")).unwrap();
    refused(
        e.init(&format!("{init} --node-id 4")),
        "was removed",
        &[&a, &e],
    );
    succeeds(e.init(&init));
    e.start();
    assert!(!admits(
        &e,
        &fs::read_to_string(d.file("operator.token")).unwrap()
    ));
    succeeds(a.command(&format!("node add {}", e.address)));
    assert_works(&e, "one\n");
}

#[test]
fn a_recovery_and_a_restore_work_after_the_operators_token_was_replaced() {
    let [mut a, mut b, mut c, d] = cluster();
    let mut new = [2, 3].map(|id| with_id(&a, id));
    new.iter_mut().for_each(Machine::kill);
    follow(&a, &said(a.command("node remove 4")), 3);
    b.kill();
    c.kill();
    new.iter_mut().for_each(Machine::start);
    let addresses = format!("{} {}", new[0].address, new[1].address);
    succeeds(a.command(&format!("recover {addresses} --yes")));
    succeeds(a.command("backup --to backup"));

    a.wipe();
    new.iter_mut().for_each(Machine::wipe);
    let restored = succeeds(a.command("restore --from backup --new-cluster"));
    a.start();
    follow(&a, &restored, 2);
    // Their files name the lost machines, and only the lost node list had overruled that.
    new.iter_mut().for_each(Machine::start);
    succeeds(a.command(&format!("node add {addresses}")));
    assert_works(&a, "one\n");
    assert!(!admits(
        &a,
        &fs::read_to_string(d.file("operator.token")).unwrap()
    ));
}

#[test]
fn revoke_fails_until_every_node_has_it() {
    let [a, b, mut c] = cluster();
    let [shop, kept] =
        ["shop", "kept"].map(|it| succeeds(a.command(&format!("token new {it} --status"))));
    let mut open = connect(&b, &shop).unwrap();
    c.kill();
    crate::support::fails(a.command("token revoke shop"), &["node 3 of cluster 1"]);
    assert!(open.status().is_err());
    fs::write(c.file("data/grants.toml"), "damaged").unwrap();
    refused(c.command("serve"), "remove this file", &[&c]);
    fs::remove_file(c.file("data/grants.toml")).unwrap();
    c.start();
    wait_until("the node has the tokens", || admits(&c, &kept));
    assert!(!admits(&c, &shop));
    succeeds(c.command("token revoke shop"));
    let brief = succeeds(a.command("token new brief --status --expires 1s"));
    wait_until("it expires", || !admits(&b, &brief));
    let list = succeeds(b.command("token list"));
    assert!(
        list.contains("kept") && !list.contains("shop") && !list.contains("brief"),
        "{list}"
    );
}

#[test]
fn neither_the_operator_nor_the_copy_of_a_site_can_add_tokens() {
    let [a] = cluster();
    let [_secondary] = a.second_site();
    let mut operator = connect(&a, &fs::read_to_string(a.file("operator.token")).unwrap()).unwrap();
    assert!(operator.tokens(vec![Grant::default()]).is_err());
    let flags = a.invitation().replace("--join", "--mirror-of");
    let copy = Machine::joining(&format!("{flags} --set cluster.id=2"));
    status_with(&copy, "is a secondary");
    refused(
        copy.command("token new drill --read"),
        "has not stored the change",
        &[&a],
    );
}

#[test]
fn a_token_in_clear_and_lost_rights_get_a_warning() {
    let [a] = cluster();
    let status = format!("status --node {} --token-file operator.token", a.address);
    assert!(said(a.command(&status)).contains("without TLS; fix: pass --ca-file"));
    succeeds(a.command("token new shop --file access.toml --append=orders"));
    let narrowed = said(a.command("token new shop --file access.toml --append=mail"));
    assert!(narrowed.contains("they had append=orders"), "{narrowed}");
}
