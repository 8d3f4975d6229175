//! Many sessions of one program that open connections with TLS at once.

use crate::support::Cluster;
use millrace::{Producer, ProducerConfig};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

#[test]
fn sessions_that_dial_a_hung_node_take_few_threads_and_block_no_other_node() {
    const SESSIONS: usize = 200;
    let set = Cluster::start(2);
    let config = ProducerConfig::new().credentials(set.credentials());
    let threads = Arc::new(AtomicUsize::new(0));
    let counter = threads.clone();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .on_thread_start(move || _ = counter.fetch_add(1, Ordering::Relaxed))
        .enable_all()
        .build()
        .unwrap();
    let connect = |node| {
        let (address, config) = (set.address(node), config.clone());
        runtime.spawn(async move { Producer::connect(address, &config).await.map(drop) })
    };
    set.node(2).freeze();
    let waiting = [2; SESSIONS].map(connect);
    runtime.block_on(connect(1)).unwrap().unwrap();
    // One address gets 64 threads.
    let threads = threads.load(Ordering::Relaxed);
    assert!(threads < SESSIONS / 2, "{threads} threads");
    set.node(2).signal(libc::SIGCONT);
    for session in waiting {
        runtime.block_on(session).unwrap().unwrap();
    }
}
