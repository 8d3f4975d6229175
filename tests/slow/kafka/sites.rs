//! A Kafka group's offsets after a restore, a switch and a forced promotion.

use super::groups::commit;
use super::{consume, consume_in_group, kcat, numbered, produce, set_of};
use crate::support::{Cluster, succeeds, wait_until};

/// Two running sites of one node each.
pub fn star() -> [Cluster; 2] {
    let primary = set_of(1).for_star(1, 1).started();
    let secondary = primary.secondary(2, 1).with_kafka().started();
    primary.apply(&[&secondary]);
    [primary, secondary]
}

/// A site that has mirrored 100 records and a commit of 150, after its promotion and 200 new
/// records. Logs are mirrored apart, so a commit can overtake its records.
pub fn promoted_with_a_commit_past_the_end() -> Cluster {
    let [mut primary, secondary] = star();
    produce(&primary.brokers(), "orders", numbered(0..100));
    commit(&primary.brokers(), 150);
    let ends = |it: &Cluster| Vec::from_iter(it.logs(1).iter().map(|it| it["end_offset"].clone()));
    wait_until("all logs are mirrored", || {
        ends(&primary) == ends(&secondary)
    });
    primary.kill_all();
    secondary.promote();
    produce(&secondary.brokers(), "orders", numbered(1000..1200));
    secondary
}

#[test]
fn a_site_that_is_added_from_now_has_the_earlier_offsets() {
    let primary = set_of(1).for_star(1, 1).started();
    produce(&primary.brokers(), "orders", numbered(0..100));
    commit(&primary.brokers(), 100);
    let mut secondary = primary.secondary(2, 1).with_kafka().started();
    secondary.from = "now";
    primary.apply(&[&secondary]);
    produce(&primary.brokers(), "orders", numbered(100..110));
    primary.switch_to(&secondary);
    let mut logs = secondary.logs(1).into_iter();
    let groups = logs.find(|it| it["stream"]["name"] == "__kafka_groups");
    assert_eq!(groups.unwrap()["log_start_offset"], 0);
    // Without its offset, the group would begin at the end.
    let words = "-G billing -e -q -X auto.offset.reset=latest orders";
    let read = succeeds(kcat(&secondary.brokers(), words));
    assert_eq!(read, numbered(100..110));
}

#[test]
fn a_group_skips_no_new_record_after_a_forced_promotion() {
    let site = promoted_with_a_commit_past_the_end();
    assert_eq!(
        consume_in_group(&site.brokers(), "orders"),
        numbered(1000..1200)
    );
}

#[test]
fn a_secondary_sends_clients_to_the_primary() {
    let [primary, secondary] = star();
    produce(&secondary.brokers(), "orders", "tea\n");
    assert_eq!(succeeds(primary.command("read --stream orders")), "tea\n");
    assert_eq!(consume(&secondary.brokers(), "orders"), "tea\n");
}

#[test]
fn a_restored_backup_keeps_the_offsets() {
    let mut cluster = set_of(1).started();
    produce(&cluster.brokers(), "orders", numbered(0..5));
    assert_eq!(
        consume_in_group(&cluster.brokers(), "orders"),
        numbered(0..5)
    );
    produce(&cluster.brokers(), "orders", numbered(5..9));
    cluster.back_up();
    cluster.restore();
    assert_eq!(
        consume_in_group(&cluster.brokers(), "orders"),
        numbered(5..9)
    );
}
