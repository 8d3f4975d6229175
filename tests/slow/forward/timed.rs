//! The pace of forwarding. Senders have a low priority, so it holds only on an idle machine.

use crate::forward::edge::{Edge, task};
use crate::forward::kit::store::Store;
use crate::support::wait_until;
use std::time::{Duration, Instant};

const SECOND: Duration = Duration::from_secs(1);

/// Time to catch up = backlog / (rate of sending - rate of arrival).
#[test]
#[ignore = "scripts/check long runs it"]
fn a_backlog_is_gone_when_it_should_be() {
    const BYTES: usize = 1_000;
    let mut store = Store::start();
    store.create_bucket("central");
    store.stop();
    let pace = format!("max_bytes_per_s = {}", 200 * BYTES);
    let edge = Edge::start("", &task("copy", &store.url(), &store, &pace));
    let producer = edge.producer();
    let send = |time: u64| {
        let record = millrace::client::NewRecord::new(vec![7; BYTES]);
        producer
            .send(record.key("camera-1").timestamp_us(time))
            .unwrap()
    };
    let sent: Vec<_> = (1..=6_000).map(send).collect();
    assert!(sent.into_iter().all(|sent| sent.wait().is_ok()));
    wait_until("all are queued", || edge.task("copy")["pending"] == 6_000);
    store.restart();
    edge.run(&["forward", "resume", "copy"]);
    let (began, mut time) = (Instant::now(), 6_000);
    let mut looked = Instant::now();
    while began.elapsed() < 120 * SECOND {
        time += 1;
        drop(send(time));
        let due = SECOND * (time - 6_000) as u32 / 100;
        std::thread::sleep(due.saturating_sub(began.elapsed()));
        if looked.elapsed() > SECOND {
            looked = Instant::now();
            if edge.task("copy")["pending"].as_u64() < Some(100) {
                break;
            }
        }
    }
    let seconds = began.elapsed().as_secs_f64();
    eprintln!("backlog 6000, 200/s out, 100/s in: {seconds:.1} s, computed 60 s");
    assert!((54.0..=66.0).contains(&seconds));
}
