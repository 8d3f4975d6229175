//! The rates of the scrub and of a catch-up are budgets of the node, shared across its cores.
//! The submodules test the budgets that clients share.

mod http;
mod native;

use crate::support::http::{led_by_node_1, order};
use crate::support::{Cluster, PATIENCE, append, assert_appended, wait_until};
use serde_json::Value;
use std::io::Write;
use std::net::TcpStream;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

const MIB: u64 = 1 << 20;

fn set() -> Cluster {
    let set = led_by_node_1(3).shards(8);
    set.with("cores.count = 2")
}

/// Opens a connection, and sends the start of a request.
fn begin(address: &str, start: &[u8]) -> TcpStream {
    millrace::runtime::preflight::raise_open_files().unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(start).unwrap();
    stream
}

/// Sends so many bytes a second on each connection, until the result is dropped.
fn trickle(mut streams: Vec<TcpStream>, bytes_per_s: usize) -> mpsc::Sender<()> {
    let (guard, dropped) = mpsc::channel();
    let piece = vec![b'x'; bytes_per_s / 10];
    streams
        .iter()
        .for_each(|it| it.set_nonblocking(true).unwrap());
    std::thread::spawn(move || {
        while dropped.recv_timeout(Duration::from_millis(100)) == Err(RecvTimeoutError::Timeout) {
            // The server may have closed the connection, or stopped reading it.
            streams.iter_mut().for_each(|it| drop(it.write(&piece)));
        }
    });
    guard
}

fn fill(set: &Cluster, shard: usize, mib: usize) {
    let input = format!("{}\n", "x".repeat(1023)).repeat(mib << 10);
    assert_appended(&append(&set.address(1), shard, input, &[]));
}

#[test]
fn all_logs_together_scrub_at_the_nodes_rate() {
    const RATE: u64 = 8 * MIB;
    let set = set().with(&format!("log.scrub_bytes_per_s = {RATE}"));
    let set = set.started();
    set.wait_until_equal();
    (0..8).for_each(|shard| fill(&set, shard, 1));
    set.wait_until_equal();
    let began = Instant::now();
    assert_eq!(order(&set, 1, "/scrub/now", "").0, 200);
    let total = |name: &str| -> u64 {
        let of = |log: &Value| log["counters"][name].as_u64().unwrap();
        set.default_shards(1).iter().map(of).sum()
    };
    wait_until("every log is scrubbed", || total("scrubs") == 8);
    let (took, bytes) = (began.elapsed(), total("scrub_bytes"));
    println!("scrubbed {bytes} bytes in {took:?}");
    assert!(bytes >= 8 * MIB);
    // The reads of the checkpoints are free.
    assert!((bytes - MIB) as f64 <= RATE as f64 * took.as_secs_f64());
}

#[test]
fn no_log_scrubs_before_the_rate_has_paid_for_the_read() {
    // At this rate the first read is due after 17 minutes.
    let set = Cluster::new(2)
        .with("log.scrub_bytes_per_s = 1024")
        .started();
    set.wait_until_equal();
    assert_eq!(order(&set, 1, "/scrub/now", "").0, 200);
    // A read that started at once has ended by the time that this write has.
    assert_appended(&append(&set.address(1), 0, "a", &[]));
    for log in set.default_shards(1) {
        assert_eq!(log["damage"]["running"]["bytes"], 0);
    }
}

#[test]
fn the_logs_that_lag_share_the_catch_up_rate() {
    const RATE: u64 = 8 << 10;
    let set = set().with(&format!("link.catch_up_bytes_per_s = {RATE}"));
    let mut set = set.started();
    set.wait_until_equal();
    let mut expected = [RATE.div_ceil(set.logs(3).len() as u64); 8];
    // Nodes 1 and 2 lead these shards, and node 3 has them on different cores.
    for shard in [0, 1] {
        set.stop(3);
        fill(&set, shard, 6);
        set.start_node(3);
        expected[..=shard].fill(RATE / (shard as u64 + 1));
        wait_until(&format!("the shares are {expected:?}"), || {
            let has_share = |log: &&Value| {
                let shard = log["shard"].as_u64().unwrap() as usize;
                log["catch_up"]["bytes_per_s"] == expected[shard]
            };
            set.default_shards(3).iter().filter(has_share).count() == 8
        });
    }
}
