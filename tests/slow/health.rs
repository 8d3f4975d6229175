//! The probes of a node that stays in trouble for several seconds.

use crate::support::http::{fixed_on_node_1, get};
use crate::support::{Cluster, wait_until};
use std::time::Duration;

/// A node of a set reports itself unhealthy after a few seconds if it leads a log that cannot
/// commit, or follows a silent leader.
#[test]
fn a_node_that_cannot_commit_or_hears_no_leader_is_unwell() {
    let mut set = fixed_on_node_1(3).started();
    let well = |set: &Cluster, node| get(set, node, "/healthz") == (200, "ok\n".to_owned());
    wait_until("all are well", || set.ids().all(|node| well(&set, node)));
    set.kill(3);
    // Two of three are a majority, however long it takes.
    std::thread::sleep(Duration::from_secs(5));
    assert!(
        well(&set, 1) && well(&set, 2),
        "{:?}",
        get(&set, 1, "/healthz")
    );
    set.kill(2);
    wait_until("it cannot commit", || {
        let (code, body) = get(&set, 1, "/healthz");
        code == 503
            && body.starts_with("log 7-0 cannot commit: 1 of 3 nodes take blocks, it needs 2")
    });
    set.start_node(2);
    wait_until("well again", || well(&set, 1) && well(&set, 2));
    set.kill(1);
    wait_until("its leader is gone", || {
        let (code, body) = get(&set, 2, "/healthz");
        code == 503 && body.starts_with("log 7-0 follows node 1, which has not been heard for ")
    });
    // Clients should go elsewhere, and a restart of this node would help nobody.
    assert_eq!(get(&set, 2, "/readyz").0, 503);
    assert_eq!(get(&set, 2, "/livez"), (200, "ok\n".to_owned()));
}
