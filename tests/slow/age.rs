//! Clusters that have grown old: full tables, and settings that have changed.
//!
//! `scripts/chaos --age` passes the limits that take minutes.

use crate::packing::{SMALL, append_awaited, assert_holds, packed_files, wait_until_packed};
use crate::support::streams::{pooled, rest_of};
use crate::support::{Cluster, succeeds, wait_until};
use millrace::{NewRecord, ReaderConfig};
use std::fs;

const LARGER: &str = "log.segment_bytes = 4194304";

/// Six segments of awaited records. Packed, they take a tenth of their limit.
fn far_below_its_limit(mut cluster: Cluster) -> Cluster {
    cluster.set(SMALL);
    cluster.start_all();
    succeeds(
        cluster.command("stream set default --retention-bytes 8MiB --retention-age none --yes"),
    );
    append_awaited(&cluster, 0..1500);
    cluster.wait("packing", |log| log["size"]["unpacked_segments"] == 0);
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
    succeeds(
        cluster.command("stream set default --retention-bytes 8MiB --retention-age none --yes"),
    );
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
    let primary = far_below_its_limit(Cluster::of_star(1, 1, 1).pool(1));
    let secondary = primary.secondary(2, 1).with(SMALL).with(LARGER).started();
    primary.apply(&[&secondary]);
    secondary.wait_level_with(&primary);
    primary.switch_to(&secondary);
    append_awaited(&secondary, 1500..1510);
    primary.wait_level_with(&secondary);
    assert_holds(&primary, 1510);
    assert_holds(&secondary, 1510);
}

/// A token that only reads cannot learn that the cluster packs, so its backup keeps the padding.
#[test]
fn a_restore_of_a_padded_backup_removes_no_record() {
    let mut cluster = far_below_its_limit(Cluster::new(1).shards(1).pool(1));
    append_awaited(&cluster, 1500..4000);
    let (token, backup) = (cluster.file("reader.token"), cluster.file("backup"));
    let rules = cluster.config(1).with_file_name("access.toml");
    fs::write(
        &token,
        succeeds(cluster.command_on(1, "token new reader --read")),
    )
    .unwrap();
    let open = fs::read_to_string(&rules).unwrap();
    fs::write(&rules, open.replace("status = true\n#", "#")).unwrap();
    wait_until("a backup with padding", || {
        _ = fs::remove_dir_all(&backup);
        let mut command = cluster.command("backup");
        command
            .arg("--token-file")
            .arg(&token)
            .arg("--to")
            .arg(&backup);
        succeeds(command);
        packed_files(&backup) == 0
    });
    fs::write(&rules, open).unwrap();
    cluster.restore();
    succeeds(cluster.command("cursor delete restore-hold"));
    append_awaited(&cluster, 4000..4010);
    wait_until_packed(&cluster);
    assert_holds(&cluster, 4010);
}

#[test]
fn an_age_limit_empties_a_quiet_stream() {
    let cluster = pooled(3, 1);
    let stream = cluster.create("orders", 1);
    succeeds(cluster.command("stream set orders --retention-age 1s --yes"));
    cluster.fill(&stream, 0..100);
    let log = usize::from(stream.logs[0].unwrap());
    wait_until("no node has a record", || {
        cluster
            .ids()
            .all(|node| cluster.logs(node)[log]["log_start_offset"] == 100)
    });
    succeeds(cluster.command("stream set orders --retention-age 1d --yes"));
    cluster.fill(&stream, 100..110);
    cluster.assert_reads(&stream, "new", 100..110);
}

/// Blocks of 16 KiB hold 16 cursors and fewer than 100 producers.
const TINY: &str = "log.max_block_bytes = 16384\nlink.max_batch_bytes = 16000";

#[test]
fn status_warns_of_a_log_that_forgets_its_producers() {
    let cluster = Cluster::new(1).shards(1).with(TINY).started();
    let warns = || succeeds(cluster.command("status --wait 20")).contains("forgets its producers");
    assert!(!warns());
    wait_until("the warning", || {
        for _ in 0..100 {
            let producer = cluster.producer_of("default");
            producer.send(NewRecord::new("x")).unwrap().wait().unwrap();
        }
        warns()
    });
}

#[test]
fn smaller_blocks_drop_no_cursor() {
    let mut cluster = Cluster::new(1).shards(1).started();
    for number in 0..20 {
        succeeds(cluster.command(&format!("cursor set reader{number} --shard 0 --from start")));
    }
    cluster.stop_all();
    cluster.set(TINY);
    cluster.start_node(1);
    cluster.wait_until_logged(1, "set log.max_block_bytes to at least 20480");
    cluster.kill_all();
    cluster.set("log.max_block_bytes = 20480");
    cluster.start_all();
    cluster.wait("all cursors", |log| {
        log["cursors"].as_array().map(Vec::len) == Some(20)
    });
}

mod chaos {
    use crate::chaos::chaos;

    /// A hundredth of `--age` passes no product limit, but has each check of the full run.
    #[test]
    fn an_aged_cluster_returns_every_record_everywhere() {
        let said = chaos(&["--age", "--percent", "1"]);
        let holds = |text: &str| {
            assert!(
                said.contains(&format!("\nholds       {text}")),
                "no `{text}`"
            )
        };
        holds("leader changes of the catalog: 30 of 30 ");
        holds("nodes replaced, and others restarted: 2 of 2 ");
        holds("memory in MiB: ");
        holds("descriptors without segments: ");
        for place in ["primary", "mirror", "restored"] {
            for reader in ["reader", "cursor", "group"] {
                holds(&format!("{place}, a {reader}: all "));
            }
        }
    }
}
