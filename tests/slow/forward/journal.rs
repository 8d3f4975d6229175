//! A killed ReductStore forgets records that it has acknowledged.

use crate::forward::edge::{Edge, assert_has, task, wait_for_whole};
use crate::forward::kit::store::Store;
use crate::support::wait_until;

/// Sends `sent` records, lets the target forget them, and appends `more` while it is down.
fn forget(settings: &str, sent: u64, more: u64) {
    let mut store = Store::start_as(false);
    store.create_bucket("central");
    // It must not save its journal by chance.
    store.restart_with(&[("RS_ENGINE_COMPACTION_INTERVAL", "0")]);
    let edge = Edge::start("", &task("copy", &store.url(), &store, settings));
    for last in (100..=sent).step_by(100) {
        edge.append("camera-1", last - 99..=last);
        edge.wait_until_sent("copy", last);
    }
    store.kill();
    store.tear_journals("central", "camera-1");
    let last = sent + more;
    edge.append("camera-1", sent + 1..=last);
    wait_until("the node misses the target", || {
        edge.task("copy")["status"] == "disconnected"
    });
    store.restart();
    wait_until("the target drops its journal", || {
        store.dropped_journals() > 0
    });
    edge.wait_until_sent("copy", last);
    wait_for_whole(&store, "camera-1", last);
    assert_has(&store, "camera-1", 1..=last);
}

/// Together they are more than a block of the target holds, so its blocks overlap in time.
#[test]
fn records_that_a_killed_target_forgets_are_sent_again() {
    forget("", 1_000, 100);
}

#[test]
fn forgotten_records_wait_for_room_in_a_full_queue() {
    forget("capacity = 128", 300, 128);
}
