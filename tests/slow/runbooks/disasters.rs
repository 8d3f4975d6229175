//! Lost machines and disks.

use super::kit::*;
use crate::crash_damage::damage::reboot;
use crate::support::copies;
use lab::local::process::Process;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::process::Stdio;

/// Kills `recover` as it announces its first step, then its second, and so on, until it ends.
fn recover_with_kills(at: &Machine, new: &[&Machine]) {
    let mut kills = 0;
    for step in ["cluster number", "is listed", "best copies", "for leaders"] {
        let mut command = at.command("recover --yes");
        command
            .args(new.iter().map(|it| &it.address))
            .stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        kills += usize::from(lines.any(|it| it.unwrap().contains(step)));
        child.kill().unwrap();
        child.wait().unwrap();
    }
    assert!(kills >= 3, "only {kills} steps were seen");
    let mut command = at.command("recover --yes");
    command.args(new.iter().map(|it| &it.address));
    assert!(succeeds(command).contains("recovered"));
}

#[test]
fn the_printed_fixes_lead_from_two_lost_machines_to_a_working_cluster() {
    let [a, mut b, mut c] = cluster();
    b.kill();
    c.kill();
    let status = status_with(&a, "millrace recover");
    let failed = feed(a.command("append --timeout-ms 2000"), "lost\n");
    assert!(text(&failed.stderr).contains("leader"), "{failed:?}");
    let plan = refused(
        a.shell(printed(&status, "millrace recover")),
        "orders/0",
        &[&a],
    );
    assert!(
        plan.contains("operator"),
        "it shows the valid tokens: {plan}"
    );
    let inits = plan.split('`').filter(|it| it.starts_with("millrace init"));
    let new = Vec::from_iter(inits.map(|it| made_by(it, &a)));
    let mut recover = printed(&plan, "millrace recover").to_owned();
    for machine in &new {
        recover = recover.replacen("HOST:PORT", &machine.address, 1);
    }
    succeeds(a.shell(&recover));
    assert_works(&new[1], "one\n");
}

#[test]
fn one_of_three_survives_kills_and_the_old_nodes_return() {
    let [a, mut b, mut c] = cluster();
    succeeds(b.command("token new shop --read --out shop.token"));
    b.stop();
    c.kill();
    let (e, f) = (with_id(&a, 2), with_id(&a, 3));
    recover_with_kills(&a, &[&e, &f]);
    assert_works(&f, "one\n");
    let before = copies::segments(&b.file("data/1-0"));
    for old in [&mut b, &mut c] {
        old.start();
        status_with(old, "was recovered without this node");
    }
    for old in [&b, &c] {
        assert!(
            !feed(old.command("append --timeout-ms 3000"), "lost\n")
                .status
                .success()
        );
        assert_eq!(
            succeeds(old.command("read --shard 0 --level local")),
            "one\n"
        );
    }
    let read = "read --shard 0 --level local --timeout-ms 1000 --token-file shop.token";
    assert!(!finish(b.command(read)).status.success());
    assert!(copies::segments(&b.file("data/1-0")) == before);
    assert_works(&a, "one\nmore\n");
}

#[test]
fn the_better_of_two_survivors_of_five_wins() {
    let [mut a, b, mut lost @ ..] = cluster::<5>();
    succeeds(a.command(&format!("node add {} --copies 5", b.address)));
    a.stop();
    append(&b, "two\n");
    wait_until_holds(&b, "one\ntwo\n");
    lost.iter_mut().for_each(Machine::kill);
    let status = status_with(&b, ": no leader");
    assert!(
        status
            .lines()
            .any(|it| it.contains("orders/0") && it.contains(": no leader")),
        "{status}"
    );
    a.start();
    let new = [3, 4].map(|id| with_id(&a, id));
    recover_with_kills(&a, &new.each_ref());
    wait_until_holds(&a, "one\ntwo\n");
    lost[2].start();
    status_with(&a, "start it with an empty one");
    lost[2].wipe();
    lost[2].start();
    assert_works(&lost[2], "one\ntwo\n");
}

#[test]
fn six_nodes_lose_two_of_a_shards_three_copies() {
    let mut machines = cluster::<6>();
    let lost = Vec::from_iter((1..6).filter(|it| holds(&machines[*it], 0)).take(2));
    lost.iter().for_each(|it| machines[*it].kill());
    status_with(&machines[0], "millrace recover");
    let new = Vec::from_iter(lost.iter().map(|it| with_id(&machines[0], it + 1)));
    recover_with_kills(&machines[0], &[&new[0], &new[1]]);
    assert_works(&new[0], "one\n");
}

#[test]
fn two_lost_disks_take_one_command() {
    let mut machines = cluster::<3>();
    machines[..2].iter_mut().for_each(Machine::wipe);
    machines[..2].iter_mut().for_each(Machine::start);
    let status = status_with(&machines[2], "too many copies are empty");
    let recover = printed(&status, "millrace recover");
    assert!(succeeds(machines[2].shell(recover)).contains("pass --yes"));
    succeeds(machines[2].shell(&format!("{recover} --yes")));
    assert_works(&machines[0], "one\n");
}

#[test]
fn a_shard_without_a_copy_is_restored_or_given_up() {
    let [a, b] = cluster();
    succeeds(a.command(&format!("node add {} --copies 1", b.address)));
    let (mut lost, other) = if holds(&a, 0) { (a, b) } else { (b, a) };
    succeeds(lost.command("backup --to BACKUP"));
    for has_backup in [true, false] {
        lost.wipe();
        lost.start();
        status_with(&other, "millrace recover");
        let said = said(other.command("recover --yes"));
        if has_backup {
            lost.stop();
            succeeds(lost.shell(printed(&said, "millrace restore")));
            lost.start();
            assert_works(&other, "one\n");
        } else {
            succeeds(other.shell(printed(&said, "millrace recover")));
            succeeds(other.command("status --wait 30"));
            assert_eq!(succeeds(other.command("read --shard 0")), "");
        }
    }
}

#[test]
fn a_torn_write_and_a_lost_machine_need_only_a_replacement() {
    let mut machines = cluster::<3>();
    machines.iter_mut().for_each(Machine::kill);
    for machine in &mut machines[..2] {
        let log = machine.file("data/1-0");
        let (name, bytes) = copies::segments(&log).pop_last().unwrap();
        let end = bytes
            .iter()
            .rposition(|it| *it != 0)
            .unwrap()
            .next_multiple_of(4096);
        let file = fs::File::options()
            .write(true)
            .open(log.join(name))
            .unwrap();
        file.write_all_at(b"the start of a block", end as u64)
            .unwrap();
        reboot(&machine.file("data"));
        machine.start();
    }
    let [a, b, _] = &machines;
    let status = status_with(a, "may have acknowledged");
    let mut new_id = Machine::joining(&a.invitation());
    let replace = printed(&status, "millrace node replace");
    let refusal = refused(
        a.shell(&replace.replace("HOST:PORT", &new_id.address)),
        "--node-id 3",
        &[a, b],
    );
    new_id.stop();
    assert_eq!(
        printed(&refusal, "millrace init"),
        printed(&status, "millrace init")
    );
    let e = made_by(printed(&status, "millrace init"), a);
    succeeds(a.shell(&replace.replace("HOST:PORT", &e.address)));
    assert_works(&e, "one\n");
}

#[test]
fn a_moved_node_serves_clients_that_keep_their_ca() {
    let [mut a, b, c] = cluster();
    a.stop();
    let (path, address) = (
        a.file("millrace.toml"),
        a.address.replace("127.0.0.1", "127.0.0.9"),
    );
    fs::write(
        &path,
        fs::read_to_string(&path)
            .unwrap()
            .replace("127.0.0.1", "127.0.0.9"),
    )
    .unwrap();
    a.address = address;
    let checked = refused(a.command("check"), "does not name this node's host", &[&a]);
    refused(a.command("replace 1"), "init --renew", &[&b, &c]);
    succeeds(a.shell(printed(&checked, "millrace init")));
    a.start();
    assert!(succeeds(a.command("replace 1")).contains("2 nodes accept"));
    assert!(succeeds(b.command("status --wait 20")).contains(&a.address));
    assert_eq!(
        succeeds(b.command(&format!(
            "read --ca-file ca.pem --token-file operator.token --node {}",
            a.address
        ))),
        "one\n"
    );
    assert_works(&b, "one\n");
}

#[test]
fn the_printed_fixes_correct_a_mistyped_replacement() {
    let [a, b, mut c, d] = cluster();
    c.kill();
    status_with(&a, "millrace node replace 3");
    let mut e = with_id(&a, 3);
    let add = a.command(&format!("node add {}", e.address));
    let refusal = refused(add, "a node that is down", &[&a, &b, &d]);
    succeeds(a.shell(printed(&refusal, "millrace node")));
    succeeds(a.command("status --wait 30"));

    e.kill();
    let f = Machine::joining(&a.invitation());
    let wrong_id = a.command(&format!("node replace 2 {}", f.address));
    let refusal = refused(wrong_id, "node 3 does not", &[&a, &b, &d]);
    succeeds(a.shell(printed(&refusal, "millrace node")));

    // The newest member looks most like the new node of an interrupted run.
    let wrong_address = a.command(&format!("node replace 2 {}", f.address));
    let refusal = refused(wrong_address, "already", &[&a, &b, &d, &f]);
    succeeds(a.shell(printed(&refusal, "millrace node")));
    assert_works(&f, "one\n");
}

#[test]
fn the_printed_fixes_lead_to_a_second_site_that_can_take_over() {
    let [mut a] = cluster();
    let b = Machine::joining(&a.invitation().replace("--join", "--mirror-of"));
    let refusal = refused(a.command("star show"), "not part of a star", &[&a]);
    let add = printed(&refusal, "millrace star add").replace("HOST:PORT", &b.address);
    succeeds(a.shell(&add));
    succeeds(b.command("status --wait 30"));
    wait_until_holds(&b, "one\n");
    a.kill();
    let promoted = succeeds(b.command("star promote --force --yes"));
    assert!(
        promoted.contains("\norders/0 ") && !promoted.contains("(free)"),
        "{promoted}"
    );
    append(&b, "two\n");
    b.assert_payments_go_on();
}

#[test]
fn a_blank_node_on_the_same_machine_does_not_expel_a_node_that_restarts() {
    let [a, mut b, c] = cluster();
    b.stop();
    let _mistyped = with_id(&a, 2);
    wait_until("a member refuses it", || {
        fs::read_to_string(c.file("log"))
            .unwrap()
            .contains("NotReplaced")
    });
    b.start();
    assert_works(&b, "one\n");
}

mod lengthy {
    use super::*;

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn a_killed_node_add_is_repeated_although_a_list_is_damaged() {
        for (damaged, after_ms) in [
            (1, 0),
            (0, 0),
            (0, 400),
            (2, 400),
            (0, 550),
            (1, 700),
            (0, 900),
        ] {
            let [founder] = cluster();
            let [b, c] = [(); 2].map(|()| Machine::joining(&founder.invitation()));
            let add = format!("node add {} {}", b.address, c.address);
            let mut machines = [founder, b, c];
            let adding = Process::start(machines[0].command(&add).stdout(Stdio::null())).unwrap();
            // Any moment will do. These spread over the command's steps.
            std::thread::sleep(std::time::Duration::from_millis(after_ms));
            adding.signal(libc::SIGKILL);
            machines[damaged].kill();
            fs::write(machines[damaged].file("data/members.toml"), "damaged").unwrap();
            machines[damaged].start();
            succeeds(machines[0].command(&add));
            assert_works(&machines[2], "one\n");
        }
    }

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn a_secondary_is_mended_and_its_primary_points_to_it() {
        let [a, mut b, mut c] = cluster();
        let [d, mut e, mut f] = a.second_site();
        let with_id = |id| {
            Machine::joining(&format!(
                "{} --node-id {id}",
                a.invitation().replace(&a.address, &d.address)
            ))
        };
        f.kill();
        let mut g = with_id(f.id());
        succeeds(d.command(&format!("node replace {} {}", f.id(), g.address)));
        e.kill();
        g.kill();
        let new = [e.id(), g.id()].map(with_id);
        succeeds(d.command(&format!(
            "recover {} {} --yes",
            new[0].address, new[1].address
        )));
        append(&a, "two\n");
        wait_until_holds(&new[1], "one\ntwo\n");
        wait_until("the star is well", || {
            finish(a.command("star show")).status.success()
        });
        for machine in [&mut b, &mut c] {
            machine.kill();
        }
        status_with(&a, "no leader");
        let refusal = refused(
            a.command("recover --yes"),
            "a secondary may hold more",
            &[&a, &d],
        );
        let mut a = a;
        a.stop();
        succeeds(a.shell(&format!(
            "{} --yes",
            printed(&refusal, "millrace star promote")
        )));
        assert_works(&d, "one\ntwo\n");
        // The former primary comes back as a secondary.
        let site = [&a, &b, &c].map(|it| it.address.as_str()).join(",");
        let flags = a.invitation().replace(
            &format!("--join {}", a.address),
            &format!("--mirror-of {}", d.address),
        );
        for machine in [&mut a, &mut b, &mut c] {
            succeeds(machine.init(&format!("{flags} --site {site} --config new/millrace.toml")));
            machine.start_with(machine.command("serve --config new/millrace.toml"));
        }
        wait_until_holds(&b, "one\ntwo\nmore\n");
        wait_until("the star is well", || {
            finish(d.command("star show")).status.success()
        });
    }
}
