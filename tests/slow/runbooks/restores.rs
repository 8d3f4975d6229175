//! Restores while the old cluster is still there, and who may read the files.

use super::kit::*;
use std::os::unix::fs::PermissionsExt;

#[test]
fn clients_refuse_old_nodes_beside_a_restored_one_in_any_order() {
    let [mut a, mut b, mut c] = cluster();
    succeeds(a.command("backup --to backup"));
    b.kill();
    c.kill();
    a.wipe();
    succeeds(a.command("restore --from backup --new-cluster"));
    [&mut a, &mut b, &mut c]
        .into_iter()
        .for_each(Machine::start);
    for order in [[&a, &b, &c], [&b, &c, &a], [&c, &a, &b]] {
        let append = format!(
            "append --node {}",
            order.map(|it| it.address.as_str()).join(",")
        );
        // A seed that is slow to answer is not waited for, and this machine may be busy.
        wait_until("the refusal", || {
            said(a.command(&append)).contains("two different clusters")
        });
    }
    status_with(&a, "where the cluster of this one's backup was");
    status_with(&b, "stop the old nodes");
    b.stop();
    c.stop();
    assert_works(&a, "one\n");
}

#[test]
fn a_drill_restores_a_star_with_new_secrets_and_stops_nothing() {
    let [a] = cluster();
    let [secondary] = a.second_site();
    succeeds(a.command("token new shop --read --out shop.token"));
    succeeds(a.command("stream set orders --retention-age 1d --yes"));
    succeeds(a.shell("umask 022; millrace backup --to backup"));
    let mut drill = Machine::new();
    let from = format!("--from-backup {}", a.file("backup").display());
    refused(
        drill.init(&format!("{from} --set cluster.shards=5")),
        "the logs of the backup",
        &[&a],
    );
    assert_eq!(fs::read_dir(drill.file("")).unwrap().count(), 0);
    assert!(
        succeeds(drill.init(&from)).contains("for all other clients, see `millrace token new`")
    );
    drill.start();
    let status = status_with(&drill, "if this is a drill");
    succeeds(drill.shell(printed(&status, "rm ")));
    let status = status_with(&drill, "trims nothing");
    succeeds(drill.shell(printed(&status, "millrace cursor delete")));
    let second = Machine::joining(&drill.invitation());
    succeeds(drill.command(&format!("node add {}", second.address)));
    assert_works(&second, "one\n");
    let read = format!("read --token-file {}", a.file("shop.token").display());
    refused(drill.command(&read), "unknown, revoked or expired", &[]);
    assert_works(&a, "one\n");
    wait_until_holds(&secondary, "one\nmore\n");
    for path in [
        a.file("data"),
        a.file("backup"),
        a.file("shop.token"),
        drill.file("data"),
    ] {
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o077,
            0,
            "{path:?}"
        );
    }
}

/// The log's own offsets are then ahead of the stream's.
#[test]
fn a_stream_in_a_reused_log_is_named_and_restored_on_each_holder() {
    let mut machines = cluster::<4>();
    let a = &machines[0];
    for record in ["old\n", "one\n"] {
        succeeds(a.command("stream delete orders --yes"));
        succeeds(a.command("stream create orders --shards 2 --retention-age 1d"));
        for shard in 0..2 {
            let append = a.command(&format!("append --stream orders --shard {shard}"));
            assert_appended(&feed(append, record));
        }
    }
    let backup = a.file("backup").display().to_string();
    succeeds(a.command(&format!("backup --to {backup}")));
    let verified = succeeds(a.command(&format!("backup --verify {backup}")));
    let scrubbed = succeeds(a.command("scrub"));
    for name in ["shard 0 of stream orders", "shard 1 of stream orders"] {
        assert!(
            verified
                .lines()
                .any(|it| it.starts_with(name) && it.ends_with("offsets 0 to 1, sound")),
            "{verified}"
        );
        assert!(scrubbed.contains(name), "{scrubbed}");
    }

    let is_lost = machines.each_ref().map(|it| holds(it, 3));
    for change in [Machine::wipe, Machine::start] {
        let lost = machines
            .iter_mut()
            .zip(is_lost)
            .filter(|(_, is_lost)| *is_lost);
        lost.for_each(|(machine, _)| change(machine));
    }
    let survivor = is_lost.iter().position(|it| !it).unwrap();
    status_with(&machines[survivor], "millrace recover");
    let fixes = said(machines[survivor].command("recover --yes"));
    let steps = Vec::from_iter(
        fixes
            .lines()
            .filter_map(|it| it.strip_prefix("  stop node ")),
    );
    assert_eq!(steps.len(), 2, "{fixes}");
    for step in steps {
        let machine = &mut machines[step[..1].parse::<usize>().unwrap() - 1];
        machine.stop();
        succeeds(machine.shell(&printed(step, "millrace restore").replace("BACKUP", &backup)));
        machine.start();
        wait_until("it has read its logs", || {
            !said(machine.command("status --json")).contains("recovering")
        });
    }
    succeeds(machines[survivor].command("status --wait 30"));
    for shard in 0..2 {
        let read = format!("read --stream orders --shard {shard} --level confirmed");
        assert_eq!(succeeds(machines[survivor].command(&read)), "one\n");
    }
}
