//! Other programs on the log: HTTP clients, a log shipper, competing writers, consumers that die.

mod consumers;
mod counter;
mod generated_clients;
mod http;
mod proxy;
mod sharing;
mod strangers;

use crate::support::{Cluster, finish, wait_until};

/// Two finalized clusters of three nodes, with one shard.
fn star_of_sets() -> [Cluster; 2] {
    let primary = Cluster::of_star(1, 3, 1).founded();
    let secondary = primary.secondary(2, 3).started();
    primary.apply(&[&secondary]);
    wait_until("finalize", || {
        finish(secondary.command("finalize --yes")).status.success()
    });
    [primary, secondary]
}

/// Kills the leader of shard 0, and starts it again once another node leads.
fn kill_the_leader(set: &mut Cluster) {
    let leader = set.leader(0);
    set.kill(leader);
    set.leader(0);
    set.start_node(leader);
}
