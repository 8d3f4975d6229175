//! Tests what a node says of the others, starting from the status of a released node.

use super::*;
use crate::status_json::tests::{primary, secondary as secondary_node};

fn lines(change: impl FnOnce(&mut Status)) -> Vec<String> {
    let mut status = Status {
        bucket: None,
        ..primary()
    };
    change(&mut status);
    find(&status).iter().map(Problem::to_string).collect()
}

#[test]
fn healthy_nodes_see_nothing_wrong() {
    assert_eq!(lines(|_| {}), [""; 0]);
    assert_eq!(find(&secondary_node()), []);
}

#[test]
fn a_peer_that_is_down_is_named_with_what_it_lacks() {
    let down = |records, matched| {
        lines(|status| {
            status.members[1].connected = false;
            status.links[0].status = LinkState::Disconnected;
            status.links[0].lag.records = records;
            status.links[0].matched = matched;
        })
    };
    let fix = "fix: start it, or see in its log why it ended; then `millrace status --node \
               127.0.0.1:33200`";
    for (records, lacks) in [
        (1, "1 record"),
        (999, "999 records"),
        (1234567, "1,234,567 records"),
    ] {
        let line = format!("node 2 is not connected; it lacks {lacks} or more; {fix}");
        assert_eq!(down(records, 6), [line]);
    }
    assert_eq!(down(103, 0), [format!("node 2 is not connected; {fix}")]);
}

#[test]
fn a_pause_is_resumed_where_it_began() {
    let paused = |cause: &str, code| {
        let mut found = lines(|status| {
            status.links[0].status = LinkState::Paused;
            status.links[0].cause = cause.to_owned();
            status.links[0].cause_code = Some(code);
        });
        found.remove(0)
    };
    assert!(paused("manual", CauseCode::PausedHere).ends_with("resume 2 --node 127.0.0.1:33100`"));
    assert!(
        paused("follower: manual", CauseCode::PausedThere)
            .ends_with("resume 1 --node 127.0.0.1:33200`")
    );
    assert_eq!(
        paused("follower: slow_disk", CauseCode::Other),
        "node 2 takes no records: follower: slow_disk"
    );
}

#[test]
fn a_secondary_must_be_fed_and_keep_up() {
    let unfed = lines(|status| status.feeds.clear());
    assert!(unfed[0].starts_with("cluster 2 does not mirror 1 log of this node; fix: "));
    let lagging = |seconds| {
        lines(|status| {
            status.feeds[0].lag.records = 1000;
            status.feeds[0].lag.seconds = Some(seconds);
        })
    };
    assert_eq!(lagging(LATE_S), [""; 0]);
    assert!(lagging(LATE_S + 1.0)[0].starts_with("cluster 2 lacks 1,000 records; fix: "));
}

#[test]
fn a_task_that_does_not_send_its_records_is_named() {
    let found = lines(|status| status.bucket = primary().bucket);
    assert!(found[0].starts_with("task copy is disconnected with 3 records pending; fix: "));
}
