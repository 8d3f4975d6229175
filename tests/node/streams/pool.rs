//! The pool grows by itself, as far as every node has room.

use crate::support::gateway::Gateway;
use crate::support::star::star;
use crate::support::streams::pooled;
use crate::support::{Cluster, fails, finish, succeeds, text, wait_until};
use millrace::{ErrorKind, Retention};

fn pools(cluster: &Cluster) -> Vec<u64> {
    let of = |node| cluster.status(node)["settings"]["stream_shards"].as_u64();
    Vec::from_iter(cluster.running().into_iter().map(|it| of(it).unwrap_or(0)))
}

#[test]
fn a_set_without_a_pool_gets_streams_and_keeps_them() {
    let mut set = Cluster::by_hand(3).with("cores.count = 2").started();
    let early = set.streams();
    assert_eq!(pools(&set), [0; 3]);
    let orders = set.create("orders", 5);
    set.fill(&orders, 0..100);
    wait_until("an idle client sees it", || early.get("orders").is_ok());
    early.grow("orders", 9).unwrap();
    set.fill(&orders, 100..200);
    set.kill_all();
    set.start_all();
    assert_eq!(pools(&set), [11; 3], "nine, and two to spare");
    set.assert_reads(&orders, "c", 0..200);
    let said = succeeds(set.command("status --wait 60")) + &set.log(1);
    assert!(said.contains("log=orders/8") && !said.contains("pool"));
}

#[test]
fn the_first_limit_of_default_brings_the_catalog() {
    let node = Cluster::new(1).pool(0).started();
    succeeds(node.command("stream set default --retention-bytes 1GiB --retention-age 7d --yes"));
    assert!(succeeds(node.command("stream list")).contains("7d, at most 1GiB"));
}

#[test]
fn without_a_node_only_the_spare_logs_are_left() {
    let mut set = pooled(3, 1);
    set.create("orders", 8);
    wait_until("the spares", || pools(&set) == [10; 3]);
    set.wait_until_equal();
    set.kill(3);
    set.wait_until_status_says("node 3");
    set.create("spare", 2);
    fails(
        set.command("stream create more"),
        &["every node", "node: 3"],
    );
    assert_eq!(
        (set.streams().list().unwrap().len(), pools(&set)),
        (3, vec![10; 2])
    );
    set.start_node(3);
    wait_until("the create", || {
        finish(set.command("stream create more")).status.success()
    });
}

#[test]
fn a_node_takes_the_largest_pool_that_it_hears_of() {
    let mut set = pooled(3, 1);
    set.stop(2);
    set.set_node(2, "cluster.stream_shards = 4");
    set.start_node(2);
    wait_until("the others follow", || pools(&set) == [4; 3]);
    let orders = set.create("orders", 4);
    set.fill(&orders, 0..100);
    set.kill(3);
    set.erase(3);
    set.start_node(3);
    wait_until("the empty node follows", || pools(&set) == [4; 3]);
    succeeds(set.command("status --wait 60"));
    set.kill(1);
    set.assert_reads(&orders, "c", 0..100);
}

#[test]
fn the_node_with_the_fewest_files_limits_all_and_still_starts() {
    let mut set = pooled(3, 1);
    set.stop(2);
    set.start_with_files(2, 400);
    succeeds(set.command("status --wait 60"));
    let refused = set
        .streams()
        .create("wide", 500, Retention::new())
        .unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::LogFull);
    let said = refused.to_string();
    assert!(
        said.contains("ulimit -Hn") && said.contains("node: 2"),
        "{said}"
    );
    let (gateway, body) = (Gateway::start(&set), br#"{"shards": 500}"#);
    let answer = gateway.http.send("PUT", "/v1/streams/wide", &[], body);
    assert_eq!(answer.json(409)["error"], "pool_full");
    assert_eq!(pools(&set), [1; 3]);

    let most = said.split("shards for streams: ").nth(1).unwrap();
    let most = most.split(|it: char| !it.is_ascii_digit()).next().unwrap();
    let wide = set.create("wide", most.parse().unwrap());
    set.fill(&wide, 0..1_000);
    set.stop(2);
    set.start_with_files(2, 400);
    succeeds(set.command("status --wait 60"));
    set.assert_reads(&wide, "c", 0..1_000);
}

#[test]
fn a_secondary_follows_also_after_it_was_down_and_a_star_has_a_limit() {
    let [first, mut second] = star(1);
    let orders = first.create("orders", 6);
    assert_eq!(pools(&second), pools(&first));
    second.stop(1);
    let later = first.create("later", 3);
    first.fill(&later, 0..100);
    second.start_node(1);
    wait_until("the switch", || {
        finish(first.command("star switch 2 --yes"))
            .status
            .success()
    });
    second.assert_reads(&later, "c", 0..100);
    second.streams().grow("orders", 12).unwrap();
    second.fill(&orders, 0..100);
    assert_eq!(pools(&first), pools(&second));
    let wide = finish(second.command("stream create wide --shards 1024"));
    assert!(text(&wide.stderr).contains("a star would have more than 1,024"));
}

#[test]
fn a_stream_gets_only_logs_that_the_secondaries_have_room_for() {
    let [first, mut second] = star(1);
    second.stop(1);
    second.start_with_files(1, 300);
    second.wait_level_with(&first);
    first.create("orders", 1);
    wait_until("the primary knows the room", || {
        let preview = finish(first.command("stream grow orders --shards 200"));
        text(&preview.stderr).contains("open files")
    });
    let create = first.command("stream create wide --shards 200");
    fails(create, &["open files"]);
    assert_eq!(first.streams().list().unwrap().len(), 2);
}
