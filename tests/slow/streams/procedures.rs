//! Streams in the manual's procedures: a larger pool, stars, resizing, replacing and backups.

use super::{loaded, timed};
use crate::resize::rig::{Load, Rig};
use crate::support::star::mirror;
use crate::support::streams::{rest_of, values};
use crate::support::{
    Cluster, copies, die_with_us, fails, finish, millrace, succeeds, text, wait_until,
};
use millrace::types::{BlockNo, Epoch};
use millrace::wire::checkpoint;
use millrace::{ReaderConfig, StreamInfo};
use std::collections::BTreeSet;
use std::io::Write;
use std::process::{Child, Stdio};
use std::time::Duration;

/// The tests use up to 15 logs at once. Each further log would slow every start and move.
const POOL: &str = "cluster.stream_shards = 16";
/// With the catalog and the three shards of `default`.
const LOGS: usize = 20;

/// Waits until every log of a secondary, also of its pool, is in this state.
#[track_caller]
fn wait_for_mirrors(cluster: &Cluster, state: &str) {
    let is_so =
        |log: &serde_json::Value| mirror(log)["state"] == state && log["star"]["can_vote"] == true;
    wait_until(state, || {
        cluster
            .ids()
            .map(|it| cluster.logs(it))
            .all(|logs| !logs.is_empty() && logs.iter().all(is_so))
    });
}

fn star_of(nodes: [usize; 2], settings: &str) -> [Cluster; 2] {
    let primary = Cluster::of_star(1, nodes[0], 3).with(settings).founded();
    primary.wait_until_equal();
    let secondary = primary.secondary(2, nodes[1]).with(settings).started();
    wait_until("the star", || {
        finish(primary.apply_command(&[&secondary]))
            .status
            .success()
    });
    wait_for_mirrors(&secondary, "replicating");
    [primary, secondary]
}

/// Round `number` of a stream: it has all earlier records, and its cursor is where it was.
#[track_caller]
fn use_stream(cluster: &Cluster, stream: &StreamInfo, number: u64) {
    let new = 100 * number..100 * (number + 1);
    cluster.fill(stream, new.clone());
    cluster.assert_reads(stream, &format!("new-{number}"), 0..new.end);
    cluster.assert_reads(stream, "old", new);
}

#[test]
fn released_data_gets_a_pool_under_load() {
    let set = Cluster::by_hand(3).shards(1);
    set.ids()
        .for_each(|it| copies::unpack(&format!("a330931/node-{it}"), &set.data(it)));
    let rig = Rig::of(set.started());
    let load = Load::start(&rig, 5_000);
    use_stream(&rig.cluster, &rig.cluster.create("orders", 16), 0);
    load.finish(&rig);
}

/// Node 3 hangs while logs are ordered, and dies. The create fails, and changes no stream.
fn lose_a_node_during_growth() -> (Rig, Load) {
    let (mut rig, load) = loaded(1);
    rig.cluster.node(3).freeze();
    let create = rig.command("stream create orders --shards 8 --timeout-ms 3000");
    fails(create, &["needs all its nodes once"]);
    rig.cluster.kill(3);
    assert_eq!(rig.cluster.streams().list().unwrap().len(), 1);
    rig.cluster
        .wait_until_status_says("new shards for streams have no leader");
    (rig, load)
}

#[test]
fn a_node_that_died_during_growth_catches_up() {
    let (mut rig, load) = lose_a_node_during_growth();
    rig.cluster.start_node(3);
    succeeds(rig.command("status --wait 60"));
    use_stream(&rig.cluster, &rig.cluster.create("orders", 8), 0);
    load.finish(&rig);
}

#[test]
fn a_node_that_died_during_growth_is_replaced() {
    let (mut rig, load) = lose_a_node_during_growth();
    rig.cluster.erase(3);
    rig.cluster.move_node(3);
    rig.cluster.start_node(3);
    succeeds(rig.cluster.command_on(3, "replace 3"));
    succeeds(rig.command("status --wait 60"));
    use_stream(&rig.cluster, &rig.cluster.create("orders", 8), 0);
    load.finish(&rig);
}

#[test]
fn the_pool_grows_while_shards_move_and_where_nodes_hold_only_some() {
    let (mut rig, load) = loaded(2);
    let orders = rig.cluster.create("orders", 2);
    use_stream(&rig.cluster, &orders, 0);
    rig.add(1);
    let streams = rig.cluster.streams();
    let growth = std::thread::spawn(move || {
        for shards in 3..=12 {
            wait_until("the growth", || streams.grow("orders", shards).is_ok());
        }
    });
    // It ends with an error if logs were added meanwhile.
    wait_until("the resize", || {
        finish(rig.resizing(&[1, 2, 3, 4], 3, " --yes"))
            .status
            .success()
    });
    growth.join().unwrap();
    use_stream(&rig.cluster, &orders, 1);
    let later = rig.cluster.create("later", 8);
    succeeds(rig.command("status --wait 60"));
    rig.cluster.kill(1);
    use_stream(&rig.cluster, &later, 0);
    rig.cluster.start_node(1);
    load.finish(&rig);
}

#[test]
fn streams_survive_replace_resize_backup_and_restore() {
    let (mut rig, load) = loaded(8);
    rig.cluster.fill(&rig.cluster.create("gone", 4), 0..100);
    rig.cluster.back_up();
    rig.cluster.streams().delete("gone").unwrap();
    let orders = rig.cluster.create("orders", 3);
    use_stream(&rig.cluster, &orders, 0);
    rig.cluster.kill(3);
    rig.cluster.erase(3);
    rig.cluster.move_node(3);
    rig.cluster.start_node(3);
    succeeds(rig.cluster.command_on(3, "replace 3"));
    use_stream(&rig.cluster, &orders, 1);
    rig.add(1);
    rig.resize(&[1, 3, 4], 3);
    rig.cluster.streams().grow("orders", 5).unwrap();
    use_stream(&rig.cluster, &orders, 2);
    load.finish(&rig);
    rig.cluster.back_up();
    assert!(rig.cluster.file("backup/deleted").is_dir());

    let restore = format!("restore --from {}", rig.cluster.file("backup").display());
    let node = Cluster::by_hand(1).shards(3);
    assert!(succeeds(node.command_on(1, &restore)).contains("stream repair"));
    let node = node.started();
    assert!(!succeeds(node.command("stream repair")).contains("gone"));
    use_stream(&node, &orders, 3);
}

#[test]
fn a_reader_at_a_secondary_takes_new_shards_which_outlive_a_switch() {
    let [primary, secondary] = star_of([1, 1], "cluster.stream_shards = 4");
    let orders = primary.create("orders", 1);
    primary.fill(&orders, 0..100);
    primary.assert_reads(&orders, "old", 0..100);
    wait_until("the stream is mirrored", || {
        succeeds(secondary.command("stream list")).contains("orders")
    });
    let mut reader = secondary.reader(ReaderConfig::all().stream("orders").follow());
    primary.streams().grow("orders", 4).unwrap();
    use_stream(&primary, &orders, 1);
    let mut found = BTreeSet::new();
    wait_until("the reader has all records", || {
        let batch = reader
            .next_batch_within(Duration::from_millis(100))
            .unwrap();
        let records = batch.iter().flat_map(|it| it.records());
        found.extend(records.map(|(_, it)| text(it.value)));
        found == values(&orders, 0..200)
    });
    wait_until("the switch", || {
        let switch = primary.command("star switch 2 --yes");
        finish(switch).status.success()
    });
    use_stream(&secondary, &orders, 2);
}

#[test]
fn a_delete_frees_nodes_and_secondaries_that_return_later() {
    let [primary, mut secondary] = star_of(
        [3, 1],
        "cluster.stream_shards = 4\nlog.segment_bytes = 4194304",
    );
    let mut rig = Rig::of(primary);
    let load = Load::start(&rig, 5_000);
    let primary = &mut rig.cluster;
    primary.create("large", 4);
    // Eight segments in each shard.
    primary.fill_mib("large", 128);
    wait_until("all have it", || {
        primary.pool_bytes(3).min(secondary.pool_bytes(1)) > 128 << 20
    });
    primary.kill(3);
    secondary.kill(1);
    primary.fill_mib("large", 4);
    let is_free = |cluster: &Cluster, node| cluster.pool_bytes(node) < 4 << 20;
    primary.streams().delete("large").unwrap();
    timed("the running nodes are free", || {
        is_free(primary, 1) && is_free(primary, 2)
    });
    primary.start_node(3);
    timed("the returned node is free", || is_free(primary, 3));
    secondary.start_node(1);
    timed("the returned secondary is free", || is_free(&secondary, 1));
    wait_for_mirrors(&secondary, "replicating");
    load.finish(&rig);
}

#[test]
fn a_diverged_stream_is_reported_by_its_own_name_and_offsets() {
    let [mut old, mut new] = star_of([1, 1], "cluster.stream_shards = 1");
    old.fill(&old.create("gone", 1), 0..100);
    old.streams().delete("gone").unwrap();
    let orders = old.create("orders", 1);
    old.fill(&orders, 0..3);
    wait_for_values(&new, &orders, 3);
    new.kill(1);
    old.fill(&orders, 3..5);
    old.stop(1);
    new.start_node(1);
    new.promote();
    old.start_node(1);
    wait_until("a warning", || {
        text(&finish(old.command("read --stream orders")).stderr).contains("shard 0 at")
    });
    old.stop(1);
    let said = succeeds(old.rejoin_command(&new));
    assert!(
        said.contains("shard 0 of orders: records 3 up to 5 were"),
        "{said}"
    );
    let dump = std::fs::read_to_string(old.file("dump")).unwrap();
    assert_eq!(dump.matches(r#""stream":"orders""#).count(), 2, "{dump}");
}

#[test]
fn an_old_primary_rejoins_after_deletes_in_the_new_one() {
    let [mut old, mut new] = star_of([1, 1], "cluster.stream_shards = 3");
    let [ahead, level, kept] = ["ahead", "level", "kept"].map(|name| old.create(name, 1));
    for stream in [&ahead, &level, &kept] {
        old.fill(stream, 0..3);
        wait_for_values(&new, stream, 3);
    }
    new.kill(1);
    old.fill(&ahead, 3..4);
    old.fill(&ahead, 4..5);
    old.stop(1);
    new.start_node(1);
    new.promote();
    delete_and_trim(&new, "ahead");
    delete_and_trim(&new, "level");
    old.start_node(1);
    wait_for_advice(&old, 1, ahead.logs[0].unwrap(), "diverged");
    wait_for_advice(&old, 1, level.logs[0].unwrap(), "gap");
    old.stop(1);
    succeeds(old.rejoin_command(&new));
    let dump = std::fs::read_to_string(old.file("dump")).unwrap();
    assert!(values(&ahead, 3..5).iter().all(|it| dump.contains(it)));
    assert!(!dump.contains("kept"), "{dump}");
    old.start_node(1);
    wait_for_mirrors(&old, "replicating");
    wait_for_values(&old, &kept, 3);
}

#[test]
fn a_node_that_missed_a_promotion_and_a_delete_regains_its_vote() {
    let [mut old, mut new] = star_of([1, 3], "cluster.stream_shards = 1");
    old.fill(&old.create("gone", 1), 0..3);
    wait_until("the records", || {
        new.ids().all(|it| new.logs(it)[4]["committed_offset"] == 3)
    });
    new.kill(3);
    old.stop(1);
    new.promote();
    delete_and_trim(&new, "gone");
    // No log has a leader until node 3 votes.
    new.wait_until_equal();
    new.kill(1);
    new.start_node(3);
    wait_until("its vote", || {
        let votes =
            |it: &serde_json::Value| it["role"] != "mirror" && it["star"]["can_vote"] == true;
        new.logs(3).into_iter().filter(votes).count() == 5
    });
    use_stream(&new, &new.create("orders", 1), 0);
    assert_eq!(new.dump_kept("1-4").len(), 3);
}

#[track_caller]
fn rejoin(cluster: &Cluster, node: usize, primary: &Cluster) {
    let words = format!("star rejoin --yes --node {}", primary.address(1));
    succeeds(cluster.command_on(node, &words));
}

/// Deletes a stream of one shard, and waits until no running node has a block of it.
fn delete_and_trim(cluster: &Cluster, name: &str) {
    let log = usize::from(cluster.streams().get(name).unwrap().logs[0].unwrap());
    let field = |node, name: &str| cluster.logs(node)[log][name].as_u64();
    let end = field(1, "log_end");
    cluster.streams().delete(name).unwrap();
    wait_until("the trim", || {
        cluster
            .running()
            .into_iter()
            .all(|it| field(it, "log_start") >= end)
    });
}

/// Waits until a mirror is in this state, and points to `star rejoin`.
#[track_caller]
fn wait_for_advice(cluster: &Cluster, node: usize, log: u16, state: &str) {
    wait_until(state, || {
        let logs = cluster.logs(node);
        logs.get(usize::from(log)).map(mirror).is_some_and(|it| {
            it["state"] == state
                && it["cause"].to_string().contains("star rejoin")
                && it["cause_code"] == "needs_rejoin"
        })
    });
}

#[test]
fn a_log_that_a_promotion_caught_in_a_skip_can_rejoin() {
    let [mut old, new] = star_of([1, 1], "cluster.stream_shards = 1");
    old.stop(1);
    new.promote();
    // Only a mirror skips. A log that starts as the primary may open an epoch first.
    old.start_node(1);
    wait_until("it mirrors", || {
        let logs = old.logs(1);
        logs.get(4).is_some_and(|it| it["role"] == "mirror")
    });
    old.stop(1);
    // The skip has dropped all blocks, and leads past the end of the new primary's log.
    let log = old.data(1).join("1-4");
    let mut bytes = std::fs::read(log.join("checkpoint")).unwrap();
    let copies = bytes.chunks(4096).filter_map(checkpoint::read);
    let mut saved = copies.max_by_key(|it| it.sequence).unwrap();
    (saved.log_start.block, saved.log_start.prev_epoch) = (BlockNo(500), Epoch(1));
    (saved.scan_from, saved.high_watermark) = (BlockNo(500), BlockNo(500));
    bytes
        .chunks_mut(4096)
        .for_each(|it| checkpoint::write(it, &saved));
    std::fs::remove_dir_all(&log).unwrap();
    std::fs::create_dir(&log).unwrap();
    std::fs::write(log.join("checkpoint"), bytes).unwrap();
    old.start_node(1);
    wait_until("the report", || {
        old.logs(1)
            .get(4)
            .is_some_and(|it| mirror(it)["state"] == "diverged")
    });
    old.stop(1);
    assert!(succeeds(old.rejoin_command(&new)).contains("1-4-rejoin"));
    old.start_node(1);
    wait_for_mirrors(&old, "replicating");
}

#[track_caller]
fn wait_for_values(secondary: &Cluster, stream: &StreamInfo, count: u64) {
    wait_until("the mirrors", || {
        succeeds(secondary.command("stream list")).contains(&stream.name)
            && all_values(secondary, &stream.name) == values(stream, 0..count)
    });
}

fn all_values(cluster: &Cluster, stream: &str) -> BTreeSet<String> {
    let records = rest_of(&mut cluster.reader(ReaderConfig::all().stream(stream)));
    records.iter().map(|it| text(&it.value)).collect()
}

/// Sends 5,000 records a second to `default` for at most a minute, whatever becomes of them.
fn doomed_load(cluster: &Cluster) -> Child {
    let mut command = millrace();
    command.args(["append", "--node", &cluster.address(1)]);
    die_with_us(&mut command);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let (mut input, lines) = (
        child.stdin.take().unwrap(),
        format!("{:099}\n", 0).repeat(100),
    );
    std::thread::spawn(move || {
        (0..3_000).try_for_each(|_| {
            std::thread::sleep(Duration::from_millis(20));
            input.write_all(lines.as_bytes())
        })
    });
    child
}

/// Until a mirror holds the promotion, a trim at its source can still leave it at `gap`.
fn has_rejoined(log: &serde_json::Value) -> bool {
    mirror(log)["state"] == "replicating" && log["star"]["held"] == log["star"]["version"]
}

fn promote_by_force(nodes: usize, rounds: u64) {
    let [mut primary, mut secondary] = star_of([nodes; 2], POOL);
    primary.join = secondary.addresses();
    let kept = primary.create("kept", 3);
    for round in 0..rounds {
        let mut load = doomed_load(&primary);
        primary.fill(&primary.create("doomed", 4), 0..10);
        primary.fill(&kept, 100 * round..100 * (round + 1));
        let wanted = values(&kept, 0..100 * (round + 1));
        wait_for_values(&secondary, &kept, 100 * (round + 1));
        let orders = [
            "delete doomed --yes",
            "create a --shards 4",
            "create b --shards 4",
        ]
        .map(|words| {
            let mut command = primary.command(&format!("stream {words} --timeout-ms 2000"));
            command
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .unwrap()
        });
        std::thread::sleep(Duration::from_millis(5 + 40 * round / rounds));
        primary.kill_all();
        load.kill().and_then(|()| load.wait()).unwrap();
        wait_for_mirrors(&secondary, "no_source");
        secondary.promote();
        orders.into_iter().for_each(|mut it| drop(it.wait()));
        std::mem::swap(&mut primary, &mut secondary);
        assert_eq!(all_values(&primary, "kept"), wanted);
        let streams = primary.streams();
        for other in streams.list().unwrap()[1..]
            .iter()
            .filter(|it| it.id != kept.id)
        {
            streams.delete(&other.name).unwrap();
        }
        primary.wait_until_tags_agree();
        // As in the manual, the old primary first learns of the promotion.
        for node in 1..=nodes {
            secondary.start_node(node);
            wait_until("it is no primary", || {
                let logs = secondary.logs(node);
                logs.iter().filter(|it| it["role"] == "mirror").count() == LOGS
            });
            secondary.stop(node);
            rejoin(&secondary, node, &primary);
        }
        secondary.start_all();
        // As in the manual, a trim since then needs a second `rejoin`.
        wait_until("no gap", || {
            (1..=nodes).all(|node| {
                let logs = secondary.logs(node);
                if logs.iter().skip(4).any(|it| mirror(it)["state"] == "gap") {
                    secondary.stop(node);
                    rejoin(&secondary, node, &primary);
                    secondary.start_node(node);
                }
                logs.iter().filter(|it| has_rejoined(it)).count() == LOGS
            })
        });
        wait_for_mirrors(&secondary, "replicating");
    }
}

mod alone {
    use super::*;

    #[test]
    fn a_switched_star_gets_a_pool_under_load_and_switches_its_streams() {
        let [first, second] = star_of([3, 3], "cluster.stream_shards = 0");
        first.switch_to(&second);
        let rig = Rig::of(second);
        let load = Load::start(&rig, 5_000);
        let orders = rig.cluster.create("orders", 4);
        use_stream(&rig.cluster, &orders, 0);
        load.finish(&rig);
        wait_for_mirrors(&first, "replicating");
        wait_until("the switch", || {
            finish(rig.command("star switch 1 --yes")).status.success()
        });
        use_stream(&first, &orders, 1);
    }
}

mod counted {
    use super::*;
    use crate::support::counts::repeats;

    #[test]
    fn forced_promotions_keep_every_mirrored_record() {
        promote_by_force(1, repeats(4, 20));
    }

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn so_do_twenty_forced_promotions_of_sets() {
        promote_by_force(3, 20);
    }
}
