//! Types the manual's commands for several machines, as an ordinary user.

use crate::room::{MACHINES, Room, ip, namespace};
use crate::support::payments::Flow;
use crate::support::{succeeds, wait_until};

#[test]
fn three_machines_take_nine_commands_and_each_change_three() {
    let mut room = Room::new();
    let said = room.found_with_kafka(64);
    assert_eq!((said.len(), &said[8][..]), (9, "1\n2\n3\n"));
    assert!(
        said[6].contains("holds 12 copies and leads 4 shards"),
        "{}",
        said[6]
    );
    let said = room.follow("start/guide.md", "### A program on another machine");
    assert_eq!(said[1], "1\n2\n3\n");
    let streams = room.enter("a", "millrace stream list");
    let [report] = &room.follow("start/guide.md", "### Load it")[..] else {
        panic!("the guide loads the cluster with one command");
    };
    assert!(
        report.contains("\nlimit  ") && report.lines().count() <= 20,
        "{report}"
    );
    assert_eq!(room.enter("a", "millrace stream list"), streams);
    room.begin_payments();
    let flow = Flow::with_own_token(&|line| room.shell("a", line));
    let loads = Vec::from_iter((1..12).map(|shard| room.load(shard)));

    let said = room.follow("operating/resize.md", "## Grow");
    assert!(
        said.len() == 3 && said[2].starts_with("add node 4; move"),
        "{said:?}"
    );
    assert_eq!(room.follow("operating/resize.md", "## Shrink").len(), 1);
    wait_until("node 4 ends", || {
        room.nodes.get_mut("d").unwrap().ended().is_some()
    });
    assert!(!room.enter("a", "millrace node list").contains("10.0.0.4"));
    room.nodes["c"].signal(libc::SIGKILL);
    assert_eq!(room.follow("operating/replace.md", "## Runbook").len(), 3);

    for ((stop, load), shard) in loads.into_iter().zip(1..) {
        drop(stop);
        let sent = load.join().unwrap();
        assert!(!sent.is_empty());
        assert_eq!(
            room.enter("e", &format!("millrace read --shard {shard}")),
            sent
        );
    }
    assert!(
        room.enter("b", "millrace status --wait 20")
            .contains("all is well")
    );
    flow.finish(&|line| room.shell("e", line));
    room.assert_payments_go_on("e");
}

#[test]
fn two_lost_machines_take_five_commands() {
    let mut room = Room::under_load();
    let flow = Flow::start(&|line| room.shell("a", line));
    let acked = room.next_ack();
    room.wait_until_holds("a", &acked);
    room.lose("b");
    room.lose("c");
    assert_eq!(room.follow("operating/recover.md", "## Runbook").len(), 5);
    room.next_ack();
    room.wait_until_holds("e", &acked);
    room.enter("d", "millrace status --wait 30");
    flow.finish_after_loss(&|line| room.shell("d", line));
    room.assert_payments_go_on("d");
}

#[test]
fn a_second_site_takes_seven_commands_and_a_revocation_one() {
    let mut room = Room::under_load();
    assert_eq!(
        room.follow("operating/star.md", "## Add a secondary").len(),
        7
    );
    room.wait_until_holds("f", &room.next_ack());
    room.enter("f", "millrace status --wait 30");
    room.assert_payments_go_on("f");
    assert!(room.follow("operating/security.md", "## Tokens")[1].contains("append=orders"));
    // As with `sudo`: the node's secret belongs to another user.
    let mut as_root = ip(&format!("netns exec {}", namespace("a")));
    as_root
        .arg(crate::support::millrace().get_program())
        .args(["token", "list"])
        .current_dir(room.folder("a"));
    assert!(succeeds(as_root).contains("operator"));
    for machine in MACHINES {
        crate::support::fails(
            room.shell(machine, "millrace stream list --token-file ../a/shop.token"),
            &["revoked"],
        );
    }
}

#[test]
fn a_restore_on_three_new_machines_takes_eight_commands() {
    let mut room = Room::under_load();
    let acked = room.next_ack();
    room.enter("a", "millrace backup --to /backup/millrace");
    ["a", "b", "c"].into_iter().for_each(|it| room.lose(it));
    assert_eq!(room.follow("operating/backup.md", "## Restore").len(), 8);
    room.wait_until_holds("f", &acked);
    room.enter("e", "millrace status --wait 30");
    room.assert_payments_go_on("e");
}
