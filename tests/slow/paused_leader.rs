//! A leader is paused while an operator raises its stream's limit, and resumes past the old one.

use crate::support::{Cluster, succeeds, wait_until};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

const OLD_LIMIT: Duration = Duration::from_secs(10);

fn pause_across_a_raise(set: &Cluster, stream: &str) {
    let limit_s = OLD_LIMIT.as_secs();
    succeeds(set.command(&format!(
        "stream create {stream} --shards 1 --retention-age {limit_s}s"
    )));
    let log = usize::from(set.streams().get(stream).unwrap().logs[0].unwrap());
    set.wait_until_equal();
    let first = set.logs(1)[log]["committed_offset"].as_u64();
    let began = Instant::now();
    set.fill_mib(stream, 3);
    let (leader, all_old_at) = (set.leader(log), Instant::now() + OLD_LIMIT);
    set.node(leader).signal(libc::SIGSTOP);
    let others = Vec::from_iter(set.ids().filter(|it| *it != leader));
    wait_until("other leaders", || {
        [1, log]
            .iter()
            .all(|log| others.iter().any(|it| set.leads(*it, *log)))
    });
    let mut raise = set.operator();
    raise.args([
        "stream",
        "set",
        stream,
        "--retention-age",
        "7d",
        "--yes",
        "--node",
        &set.address(others[0]),
    ]);
    succeeds(raise);
    // On a starved machine, the old limit may rightly have applied by now.
    let was_in_time = began.elapsed() < OLD_LIMIT;
    println!("{stream}: raised in time: {was_in_time}");
    sleep(all_old_at.saturating_duration_since(Instant::now()));
    set.node(leader).signal(libc::SIGCONT);
    set.wait_until_equal();
    for node in set.ids() {
        let start = set.logs(node)[log]["log_start_offset"].as_u64();
        assert!(
            start <= first || !was_in_time,
            "node {node} starts at {start:?}, not {first:?}"
        );
    }
    set.streams().delete(stream).unwrap();
}

mod counted {
    use super::*;
    use crate::support::counts::repeats;

    #[test]
    fn a_paused_leader_deletes_nothing_by_a_limit_that_was_raised() {
        let rounds = || {
            let set = Cluster::new(3)
                .shards(1)
                .with("log = { segment_bytes = 1048576, max_block_bytes = 65536 }")
                .started();
            (0..repeats(1, 10))
                .for_each(|round| pause_across_a_raise(&set, &format!("orders{round}")));
        };
        scope(|scope| (0..repeats(1, 5)).for_each(|_| drop(scope.spawn(rounds))));
    }
}
