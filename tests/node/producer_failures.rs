//! A producer whose node is frozen: no failure stays silent, and every wait can be limited.

use crate::support::{Cluster, finish, text, wait_until};
use millrace::{ErrorKind, NewRecord, Producer, ProducerConfig, blocking};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

const BRIEFLY: Duration = Duration::from_millis(50);
/// Longer than any test, so that no record times out by itself.
const NEVER: Duration = Duration::from_secs(3600);

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Settings that count the records which `on_failure` gets, and that count.
fn counting(timeout: Duration) -> (ProducerConfig, impl Fn() -> usize) {
    let count = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&count);
    let config = ProducerConfig::new()
        .timeout(timeout)
        .on_failure(move |_, records| _ = count.fetch_add(records, Ordering::Relaxed));
    (config, move || counted.load(Ordering::Relaxed))
}

#[test]
fn each_failure_is_reported_once() {
    let cluster = Cluster::start(1);
    let (config, reported) = counting(Duration::from_millis(200));
    let producer = blocking::Producer::connect(cluster.address(1), &config).unwrap();
    cluster.node(1).freeze();
    let send = || producer.send("x".into()).unwrap();
    let (awaited, kept) = (send(), send());
    (0..1000).for_each(|_| drop(send()));
    wait_until("the dropped records are reported", || reported() == 1000);
    assert!(producer.flush().is_err());
    assert!(awaited.wait().is_err());
    assert_eq!(reported(), 1000);
    drop(kept);
    assert_eq!(reported(), 1001);
}

#[test]
fn flush_and_close_return_the_failures_that_no_pending_has_returned() {
    let cluster = Cluster::start(1);
    let (config, _) = counting(Duration::from_millis(200));
    let producer = blocking::Producer::connect(cluster.address(1), &config).unwrap();
    cluster.node(1).freeze();
    let send = || producer.send("x".into()).unwrap();
    let send_many = || producer.send_many(["a", "b"]).unwrap();

    let (one, many) = (send(), send_many());
    assert!(one.wait().is_err() && many.wait().is_err());
    producer.flush().expect("both failures were seen");

    let (seen, kept) = (send(), send());
    assert!(seen.wait().is_err());
    assert!(producer.flush().is_err(), "one record of the batch is left");
    assert!(kept.wait().is_err());
    producer.flush().expect("a failure is returned once");

    drop(send_many());
    assert!(producer.flush_within(NEVER));
    assert!(producer.clone().close().is_err());
    assert!(producer.finish().is_err(), "it knows all failures");
}

#[test]
fn flush_and_finish_take_a_limit() {
    let cluster = Cluster::start(1);
    let (config, reported) = counting(NEVER);
    let producer = blocking::Producer::connect(cluster.address(1), &config).unwrap();
    producer.send("stored".into()).unwrap();
    assert!(producer.flush_within(NEVER));
    let runtime = runtime();
    let on_tokio = runtime.block_on(Producer::connect(cluster.address(1), &config));
    let on_tokio = on_tokio.unwrap();

    cluster.node(1).freeze();
    producer.send("blocking".into()).unwrap();
    assert!(!producer.flush_within(BRIEFLY));
    assert_eq!((producer.held_records(), reported()), (1, 0));
    let error = producer.finish_within(BRIEFLY).unwrap_err();
    assert_eq!((error.kind(), reported()), (ErrorKind::UnknownOutcome, 1));
    runtime.block_on(async {
        let pending = on_tokio.send("tokio".into()).await.unwrap();
        assert!(!on_tokio.flush_within(BRIEFLY).await);
        assert!(on_tokio.finish_within(BRIEFLY).await.is_err());
        assert!(pending.await.is_err());
    });
    assert_eq!(reported(), 1);
}

#[test]
fn a_producer_that_outlives_its_runtime_fails_its_records() {
    let cluster = Cluster::start(1);
    let (config, reported) = counting(NEVER);
    let (first, second) = (runtime(), runtime());
    let producer = first.block_on(Producer::connect(cluster.address(1), &config));
    let producer = producer.unwrap();
    drop(second.block_on(producer.send("before".into())));
    drop(first);
    assert_eq!(reported(), 1);
    let after = second.block_on(async { producer.send("after".into()).await?.await });
    assert!(after.is_err());
}

/// The test runs itself as that program, to read its standard error.
#[test]
fn a_tokio_program_that_returns_early_says_so() {
    const NODE: &str = "EARLY_RETURN_NODE";
    if let Ok(node) = std::env::var(NODE) {
        return runtime().block_on(async {
            let config = ProducerConfig::new().linger(NEVER).timeout(NEVER);
            let producer = Producer::connect(node, &config).await.unwrap();
            for _ in 0..100 {
                producer.send(NewRecord::new("x")).await.unwrap();
            }
        });
    }
    let cluster = Cluster::start(1);
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.arg("a_tokio_program_that_returns_early_says_so");
    command.env(NODE, cluster.address(1));
    let said = text(&finish(command).stderr);
    let line = "millrace: no acknowledgement for 100 records: ";
    assert!(said.starts_with(line) && said.contains("finish"), "{said}");
}
