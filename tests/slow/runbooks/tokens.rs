//! Tokens that are made and revoked once, for all nodes and sites.

use super::kit::*;
use millrace::Credentials;
use millrace::client::driver::blocking::Client;
use millrace::wire::body::SecretStep;
use millrace::wire::body::{NewSecret, Tokens};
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
fn a_removed_machine_loses_all_access() {
    let [a, b, _c, d] = cluster();
    let mut e = Machine::new();
    fs::copy(a.file("join.token"), e.file("join.token")).unwrap();
    succeeds(a.command("node remove 4"));
    let error = as_node(&d, &b).unwrap_err();
    assert!(error.contains("WrongSecret"), "{error}");
    as_node(&a, &b).unwrap();
    let delete = format!("stream delete orders --yes --node {}", b.address);
    refused(d.command(&delete), "revoked", &[&a, &b]);
    refused(
        d.command("token new back --control"),
        "was removed",
        &[&a, &b],
    );
    let init = format!("--join {} --token-file join.token", b.address);
    refused(
        e.init(&init),
        "`secret` and operator.token beside",
        &[&a, &b, &e],
    );
    for name in ["secret", "operator.token"] {
        fs::copy(b.file(name), e.file(name)).unwrap();
    }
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
    // The join token on the machine of the command is current.
    let f = Machine::new();
    fs::copy(a.file("join.token"), f.file("join.token")).unwrap();
    succeeds(f.init(&init));
}

/// Connects to the node of `to` with the secret that lies on the machine `from`.
fn as_node(from: &Machine, to: &Machine) -> Result<(), String> {
    let overrides = millrace::config::Overrides {
        file: Some(from.file("millrace.toml")),
        ..Default::default()
    };
    let config = millrace::config::load(&overrides, std::iter::empty()).unwrap();
    let secrets = millrace::runtime::secret::read(&config).unwrap();
    let security = millrace::security::Security::load(&config, secrets).unwrap();
    let credentials = millrace::security::member::credentials(&security.into());
    let connected = Client::connect_with(&to.address, &credentials);
    connected.map(drop).map_err(|it| it.to_string())
}

#[test]
fn two_sites_get_new_secrets_under_load_and_restart_with_them() {
    let mut machines = Vec::from(cluster::<2>());
    let secondary: [Machine; 1] = machines[0].second_site();
    machines.extend(secondary);
    let secrets =
        |it: &Machine| ["secret", "operator.token"].map(|name| fs::read(it.file(name)).ok());
    let (first, a) = (secrets(&machines[0]), &machines[0]);
    let credentials = Credentials::tls(a.file("ca.pem")).unwrap();
    let credentials = credentials.token_file(a.file("operator.token")).unwrap();
    let config = millrace::ProducerConfig::new().credentials(credentials);
    let producer = millrace::blocking::Producer::connect(&a.address, &config).unwrap();
    let mut book = super::Runbook::of("security.md", "Replace the secrets");
    let mut replace = book.typed(&machines[2], "millrace secrets replace");
    let mut replace = lab::local::process::Process::start(&mut replace).unwrap();
    let append = || {
        let sent = producer.send(millrace::NewRecord::new("x").shard(1));
        sent.and_then(|it| it.wait()).expect("no append fails");
    };
    wait_until("the command ends", || {
        append();
        replace.ended().is_some()
    });
    assert!(replace.ended().unwrap().success());
    append();
    let second = secrets(a);
    assert!(second[0] != first[0] && second[1] != first[1]);
    for machine in &mut machines {
        assert_eq!(secrets(machine), second);
        assert!(!admits(machine, &text(first[1].as_ref().unwrap())));
        machine.kill();
        machine.start();
        succeeds(machine.command("status --wait 30"));
    }
    assert_works(&machines[1], "one\n");
}

#[test]
fn a_change_of_the_secrets_that_has_stopped_is_finished_by_a_repeat() {
    let [a, mut b, mut c] = cluster();
    c.kill();
    refused(
        a.command("secrets replace"),
        "node 3 of cluster 1",
        &[&a, &b],
    );
    c.start();
    succeeds(a.command("status --wait 30"));
    // The last node cannot write this file, so only the others accept the new secret.
    fs::remove_file(c.file("operator.token")).unwrap();
    fs::create_dir(c.file("operator.token")).unwrap();
    refused(a.command("secrets replace"), "operator.token", &[&a, &b]);
    b.kill();
    b.start();
    assert_works(&b, "one\n");
    fs::remove_dir(c.file("operator.token")).unwrap();
    succeeds(b.command("secrets replace"));
    for machine in [&a, &b, &c] {
        assert!(!machine.file("data/secret-change.toml").exists());
        as_node(machine, &a).unwrap();
    }

    // From the machine that leaves, the removal works but is no success.
    let said = said(b.command("node remove 2 --copies 2"));
    assert!(said.contains("still has full access"), "{said}");
    succeeds(a.shell(printed(&said, "millrace secrets")));
    assert!(as_node(&b, &a).is_err());
}

#[test]
fn a_recovery_and_a_restore_work_after_the_operators_token_was_replaced() {
    let [mut a, mut b, mut c, d] = cluster();
    succeeds(a.command("node remove 4"));
    let mut new = [2, 3].map(|id| with_id(&a, id));
    new.iter_mut().for_each(Machine::kill);
    b.kill();
    c.kill();
    new.iter_mut().for_each(Machine::start);
    let addresses = format!("{} {}", new[0].address, new[1].address);
    succeeds(a.command(&format!("recover {addresses} --yes")));
    succeeds(a.command("backup --to backup"));

    a.wipe();
    new.iter_mut().for_each(Machine::wipe);
    succeeds(a.command("restore --from backup --new-cluster"));
    a.start();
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
    let entries = vec![Grant::default()];
    assert!(operator.tokens(Tokens { entries }).is_err());
    let (step, secret) = (SecretStep::Accept, [7; 32]);
    let refusal = operator.tokens(NewSecret { step, secret }).unwrap_err();
    assert!(refusal.to_string().contains("NotANode"), "{refusal}");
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
fn lost_rights_get_a_warning() {
    let [a] = cluster();
    succeeds(a.command("token new shop --file access.toml --append=orders"));
    let narrowed = said(a.command("token new shop --file access.toml --append=mail"));
    assert!(narrowed.contains("they had append=orders"), "{narrowed}");
}

mod lengthy {
    use super::*;

    #[test]
    #[ignore = "scripts/check long runs it"]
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
}
