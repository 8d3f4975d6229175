//! A target that lists a record but cannot serve it.

use crate::forward::edge::{Edge, task, value};
use crate::forward::kit::proxy::Proxy;
use crate::forward::kit::store::Store;
use crate::support::wait_until;

/// A kill of the server leaves such records. It closes the connection instead of answering, as if
/// the line were broken.
#[test]
fn a_record_that_the_target_cannot_read_is_sent_again() {
    let mut store = Store::start();
    store.create_bucket("central");
    let proxy = Proxy::to(&store.address());
    proxy.fail_after_a_write();
    let edge = Edge::start("", &task("copy", &proxy.url(), &store, ""));
    edge.append("camera-1", [7]);
    wait_until("the record is written", || {
        store.records("central", "camera-1").len() == 1
    });
    store.stop();
    store.empty_blocks("central", "camera-1");
    store.restart();
    proxy.answer(0, 200, &[]);
    edge.run(&["forward", "resume", "copy"]);
    edge.append("camera-1", [8]);
    edge.wait_until_sent("copy", 2);
    let again = store.records("central", "camera-1/resent");
    assert_eq!(again.len(), 1);
    assert_eq!(again[0].value, value("camera-1", 7));
}
