//! Dense parts beside a star, a resize, forwarding, Kafka's port and an upgrade.

use super::dense::LONG_SEGMENTS;
use super::{Busy, SHARDS, value};
use crate::forward::site::Site;
use crate::kafka::consume;
use crate::resize::rig::Rig;
use crate::support::wait_until;
use std::fs;
use std::os::unix::fs::MetadataExt;

#[test]
fn a_late_secondary_gets_the_blocks_of_a_dense_part_and_makes_its_own() {
    let mut busy = Busy::start(Busy::of(1).for_star(1, SHARDS).with(LONG_SEGMENTS));
    busy.fill_dense_part();
    let secondary = busy.cluster.secondary(2, 1).with("log.journal = 'on'");
    let secondary = secondary.with(LONG_SEGMENTS).started();
    busy.cluster.apply(&[&secondary]);
    let dense = secondary.data(1).join(busy.log());
    wait_until("a dense part at the secondary", || {
        busy.append(10);
        dense.join("00000000000000000000.dense").exists()
    });
    secondary.wait_level_with(&busy.cluster);
    busy.cluster.switch_to(&secondary);
    busy.producer = secondary.producer();
    let _old_primary = std::mem::replace(&mut busy.cluster, secondary);
    busy.append(10);
    busy.assert_holds_all();
}

#[test]
fn new_nodes_copy_the_blocks_of_a_dense_part() {
    let mut busy = Busy::start(Busy::of(1).with(LONG_SEGMENTS));
    busy.fill_dense_part();
    let mut rig = Rig::of(busy.cluster);
    rig.add(2);
    rig.resize(&[1, 2, 3], 3);
    busy.cluster = rig.cluster;
    busy.append(10);
    busy.assert_holds_all();
}

#[test]
fn the_kafka_port_reads_a_dense_part_after_a_restart() {
    let mut busy = Busy::start(Busy::of(1).with(LONG_SEGMENTS).with_kafka());
    busy.fill_dense_part();
    busy.cluster.kill_all();
    busy.cluster.start_all();
    let sent = String::from_iter((0..busy.rounds).map(|round| value(0, round) + "\n"));
    assert_eq!(consume(&busy.cluster.brokers(), "default -p 0"), sent);
}

#[test]
fn a_backfill_forwards_the_records_of_a_dense_part() {
    let mut site = Site::around(Busy::of(1).with(LONG_SEGMENTS));
    site.edge.start_all();
    let (dense, mut last) = (site.edge.data(1).join("7-0/00000000000000000000.dense"), 0);
    wait_until("a dense part", || {
        last += 1;
        site.append("camera", [last]);
        dense.exists()
    });
    site.edge.stop_all();
    site.lose_index();
    site.set_task("");
    site.edge.start_all();
    wait_until("the backfill", || site.run("forward backfill copy").0 == 0);
    site.assert_arrive("camera", 1..=last);
}

#[test]
fn the_disk_that_a_shard_takes_includes_its_dense_part() {
    let mut busy = Busy::start(Busy::of(1).with(LONG_SEGMENTS));
    busy.fill_dense_part();
    wait_until("the status agrees with the files", || {
        let files = [busy.files("seg"), busy.files("dense")].concat();
        let sizes = files.iter().flat_map(fs::metadata);
        let taken: u64 = sizes.map(|it| 512 * it.blocks()).sum();
        let said = busy.cluster.shard()["size"]["disk_bytes"].as_u64().unwrap();
        said.abs_diff(taken) <= 4096
    });
}

#[test]
fn a_node_makes_no_dense_part_until_its_cluster_is_finalized() {
    let mut cluster = Busy::of(1).with(LONG_SEGMENTS).started();
    cluster.wait_until_led();
    cluster.stop_all();
    let identity = cluster.data(1).join("node.toml");
    let sealed = fs::read_to_string(&identity).unwrap();
    let (_, keys) = sealed.split_once('\n').unwrap();
    let older = keys.replace(", \"dense_segments\"", "");
    assert_ne!(older, keys);
    fs::write(&identity, millrace::wire::sealed::write(&older)).unwrap();

    let mut busy = Busy::start(cluster);
    busy.crowd();
    wait_until("the write-back", || busy.is_written_back());
    assert!(busy.files("dense").is_empty());
    busy.cluster.finalize();
    busy.fill_dense_part();
    busy.assert_holds_all();
}
