//! Clusters that have grown old: more leaders than any table holds, and settings that have changed.

use crate::packing::{SMALL, append_awaited, assert_holds, wait_until_packed};
use crate::support::streams::{pooled, rest_of};
use crate::support::{Cluster, succeeds, wait_until};
use millrace::ReaderConfig;
use std::fs;

const LARGER: &str = "log.segment_bytes = 4194304";

/// Six segments of awaited records. Packed, they take a tenth of their limit.
fn far_below_its_limit(mut cluster: Cluster) -> Cluster {
    cluster.set(SMALL);
    cluster.start_all();
    succeeds(cluster.command("stream set default --retention-bytes 8MiB --yes"));
    append_awaited(&cluster, 0..1500);
    wait_until_packed(&cluster);
    cluster
}

fn counted_bytes(cluster: &Cluster, node: usize) -> u64 {
    let size = &cluster.logs(node)[0]["size"];
    size["record_bytes"].as_u64().unwrap() + size["bookkeeping_bytes"].as_u64().unwrap()
}

fn lead_with_node_1(cluster: &Cluster) {
    cluster.wait_until_equal();
    succeeds(cluster.command("promote 0 1"));
    wait_until("both nodes count the same", || {
        counted_bytes(cluster, 1) == counted_bytes(cluster, 2)
    });
}

#[test]
fn a_new_disk_with_larger_segments_removes_no_record() {
    let mut cluster = far_below_its_limit(Cluster::new(3).shards(1).pool(1));
    cluster.stop(1);
    cluster.erase(1);
    cluster.set_node(1, LARGER);
    cluster.start_node(1);
    lead_with_node_1(&cluster);
    append_awaited(&cluster, 1500..1510);
    wait_until_packed(&cluster);
    assert_holds(&cluster, 1510);
}

/// Such segments are not packed, so without its summary the node must read where they end.
#[test]
fn a_restart_with_larger_segments_removes_no_large_block() {
    let mut cluster = Cluster::new(3).shards(1).pool(1).with(SMALL).started();
    succeeds(cluster.command("stream set default --retention-bytes 8MiB --yes"));
    cluster.fill_mib("default", 5);
    cluster.stop(1);
    fs::remove_dir_all(cluster.data(1).join("summaries")).unwrap();
    cluster.set_node(1, LARGER);
    cluster.start_node(1);
    lead_with_node_1(&cluster);
    cluster.fill_mib("default", 1);
    let mut reader = cluster.reader(ReaderConfig::new(0).confirmed());
    assert_eq!(rest_of(&mut reader).len(), 6 * 32);
    cluster.fill_mib("default", 4);
    cluster.wait("the limit applies", |log| log["log_start_offset"] != 0);
}

#[test]
fn a_switch_to_a_site_with_larger_segments_removes_no_record() {
    let primary = far_below_its_limit(Cluster::of_star(7, 1, 1).pool(1));
    let secondary = primary.secondary(8, 1).with(LARGER).started();
    primary.apply(&[&secondary]);
    secondary.wait_level_with(&primary);
    primary.switch_to(&secondary);
    append_awaited(&secondary, 1500..1510);
    primary.wait_level_with(&secondary);
    assert_holds(&primary, 1510);
    assert_holds(&secondary, 1510);
}

mod counted {
    use super::*;

    /// A follower, a cursor and a backup sleep through the changes.
    #[test]
    #[ignore = "scripts/check long runs it"]
    fn all_records_are_read_after_1060_leaders() {
        let mut cluster = pooled(3, 1);
        let stream = cluster.create("orders", 1);
        cluster.fill(&stream, 0..100);
        cluster.assert_reads(&stream, "sleeper", 0..100);
        cluster.back_up();
        cluster.stop(3);
        cluster.fill(&stream, 100..50_000);
        let epoch = |log: &serde_json::Value| log["epoch"].as_u64().unwrap();
        for change in 0..1060 {
            succeeds(cluster.command(&format!("promote 0 {} --stream orders", 1 + change % 2)));
        }
        assert!(cluster.logs(1).iter().map(epoch).max() > Some(1050));
        cluster.start_node(3);
        cluster.wait_until_equal();
        cluster.assert_reads(&stream, "sleeper", 100..50_000);
        cluster.assert_reads(&stream, "new", 0..50_000);
        cluster.back_up();
        cluster.restore();
        cluster.assert_reads(&stream, "restored", 0..50_000);
    }
}
