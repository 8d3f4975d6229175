//! Backups of a cluster with the Kafka port, and what a restore returns.

use super::{consume_in_group, numbered, produce, set_of, with_connection};
use crate::packing::SMALL;
use crate::support::machine::Machine;
use crate::support::{succeeds, wait_until};

#[test]
fn commits_that_were_trimmed_between_two_backups_are_no_loss() {
    let mut cluster = set_of(1).with(SMALL).started();
    let brokers = cluster.brokers();
    produce(&brokers, "orders", numbered(0..5));
    assert_eq!(consume_in_group(&brokers, "orders"), numbered(0..5));
    cluster.back_up();
    // 6 MB of commits, so that the coordinator rewrites its table, and trims.
    with_connection(
        &brokers,
        "wire.create(to, 'busy', 5)\n\
         for offset in range(300):\n \
         one = {'CommittedOffset': offset, 'CommittedMetadata': 'x' * 4000}\n \
         each = [one | {'PartitionIndex': it} for it in range(5)]\n \
         topics = [{'Name': 'busy', 'Partitions': each}]\n \
         wire.succeeding(lambda: to.ask('OffsetCommit', 8, GroupId='busy', Topics=topics))",
    );
    wait_until("the groups' log is trimmed", || {
        let mut logs = cluster.logs(1).into_iter();
        logs.any(|it| it["log_start_offset"].as_u64() > Some(100))
    });
    produce(&brokers, "orders", numbered(5..9));
    let folder = cluster.file("backup").display().to_string();
    let said = succeeds(cluster.command(&format!("backup --to {folder}")));
    assert!(!said.contains("missing"), "{said}");

    cluster.restore();
    let read = consume_in_group(&cluster.brokers(), "orders");
    assert_eq!(read, numbered(5..9));
    // No operator may delete a cursor of the groups' stream.
    let status = succeeds(cluster.command("status --wait 30"));
    assert!(!status.contains("restore-hold"), "{status}");
}

#[test]
fn a_restored_cluster_has_the_port_and_its_settings() {
    let settings = "--set kafka.auto_create_shards=0 --set kafka.retention_age_s=86400";
    let [old] = Machine::cluster(&format!("--kafka {settings}"));
    succeeds(old.command("status --wait 30"));
    succeeds(old.command("backup --to backup"));
    let from = format!("--from-backup {}", old.file("backup").display());
    let restore = |flags: &str| {
        let new = Machine::new();
        let said = succeeds(new.init(&format!("{from} {flags}")));
        let config = std::fs::read_to_string(new.file("millrace.toml")).unwrap();
        (said.contains("Kafka's clients connect to"), config)
    };
    for flags in ["", "--kafka"] {
        let (has_port, config) = restore(flags);
        let kept = ["auto_create_shards = 0", "retention_age_s = 86400"];
        assert!(
            has_port && kept.iter().all(|it| config.contains(it)),
            "{config}"
        );
    }
    assert!(!restore("--set kafka.listen=off").0);
}
