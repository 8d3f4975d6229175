//! Nodes that lack CPU or space, or whose appends outrun the scrub, go on and say so.

use crate::mount::Mount;
use crate::need_root;
use crate::packing::SMALL;
use crate::support::{Cluster, finish, succeeds, text, wait_until};
use millrace::NewRecord;
use std::fs::File;
use std::io::Write;
use std::thread::{scope, sleep};
use std::time::Duration;

/// Does `work`, while all nodes run for 20 ms and pause for 0.7 s.
fn starved<T: Send>(cluster: &Cluster, work: impl FnOnce() -> T + Send) -> T {
    scope(|threads| {
        let work = threads.spawn(work);
        while !work.is_finished() {
            cluster.signal_all(libc::SIGSTOP);
            for node in cluster.ids() {
                sleep(Duration::from_millis(220));
                cluster.node(node).signal(libc::SIGCONT);
                sleep(Duration::from_millis(20));
                cluster.node(node).signal(libc::SIGSTOP);
            }
        }
        cluster.signal_all(libc::SIGCONT);
        work.join().unwrap()
    })
}

#[test]
fn a_scrub_ends_beside_faster_appends_and_status_says_when() {
    let rates = "log.scrub_bytes_per_s = 1048576\nlog.scrub_interval_s = 2";
    let cluster = Cluster::new(2).shards(1).with(SMALL).with(rates).started();
    cluster.fill_mib("default", 8);
    cluster.wait_until_status_says("node 1: the scrub ends in about");
    cluster.wait_until_status_says("the scrub of node 1 has run for");
    let passes = || cluster.logs(1)[0]["counters"]["scrubs"].as_u64();
    let before = passes();
    wait_until("the end of the pass", || {
        cluster.fill_mib("default", 1);
        // This bounds the load, at four times the scrub's rate.
        sleep(Duration::from_millis(250));
        passes() > before
    });
}

#[test]
fn streams_are_read_changed_and_deleted_after_another_program_has_filled_the_disk() {
    need_root();
    let mount = Mount::ext4(64 << 20);
    let mut cluster = Cluster::new(1).shards(1).pool(3).with(SMALL);
    std::fs::create_dir(mount.directory.join("data")).unwrap();
    std::os::unix::fs::symlink(mount.directory.join("data"), cluster.data(1)).unwrap();
    cluster.start_all();
    let [orders, _] = ["orders", "junk"].map(|name| cluster.create(name, 1));
    cluster.fill(&orders, 0..100);
    cluster.fill_mib("junk", 12);
    let mut filler = File::create(mount.directory.join("filler")).unwrap();
    let mut fill = || {
        // A sync gives back what ext4 had reserved for delayed writes.
        for _ in 0..3 {
            while filler.write_all(&[1; 1024]).is_ok() {}
            filler.sync_all().unwrap();
        }
    };
    fill();
    succeeds(cluster.command("stream set orders --retention-age 7d --yes"));
    cluster.stop(1);
    fill();
    cluster.start_node(1);
    assert_eq!(
        succeeds(cluster.command("read --stream orders"))
            .lines()
            .count(),
        100
    );
    fill();
    succeeds(cluster.command("stream delete junk --yes"));
    cluster.fill(&orders, 100..200);
    cluster.assert_reads(&orders, "new", 0..200);
}

mod alone {
    use super::*;

    #[test]
    fn status_names_starved_nodes_until_they_have_cpu_again() {
        let cluster = Cluster::new(3).shards(1).pool(1).started();
        starved(&cluster, || {
            cluster.wait_until_status_says("keeps stalling")
        });
        cluster.wait_until_status_says("all is well");
    }
}

mod timed {
    use super::*;
    use std::time::Instant;

    /// How long the others take to replace a leader that hangs.
    fn failover(cluster: &Cluster) -> Duration {
        let (leader, began) = (cluster.leader(0), Instant::now());
        cluster.node(leader).signal(libc::SIGSTOP);
        wait_until("another leader", || {
            cluster.ids().any(|it| it != leader && cluster.leads(it, 0))
        });
        let took = began.elapsed();
        cluster.node(leader).signal(libc::SIGCONT);
        cluster.wait_until_equal();
        took
    }

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn starved_nodes_acknowledge_most_records_and_then_fail_over_as_before() {
        let cluster = Cluster::new(3).pool(3).started();
        cluster.create("orders", 3);
        println!(
            "failovers before: {:?}",
            [(); 3].map(|()| failover(&cluster))
        );
        let producer = cluster.producer_of("orders");
        let (acked, status) = starved(&cluster, || {
            let sent = Vec::from_iter((0..3000).map(|number| {
                sleep(Duration::from_millis(20));
                producer
                    .send(NewRecord::new("x").key(format!("{number}")))
                    .unwrap()
            }));
            let acked = sent.into_iter().filter_map(|it| it.wait().ok()).count();
            (acked, text(&finish(cluster.command("status")).stdout))
        });
        println!("{acked} of 3000 records are acknowledged\n{status}");
        assert!(acked >= 2400 && !status.contains("recover"));
        cluster.wait_until_status_says("all is well");
        let fastest = (0..3)
            .map(|_| failover(&cluster))
            .inspect(|it| println!("failover: {it:?}"));
        assert!(fastest.min() < Some(Duration::from_millis(2200)));
    }
}
