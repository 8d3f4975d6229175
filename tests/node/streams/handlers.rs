//! Handlers that fail or run side by side: `handled`, `pause`, and the example's two recipes.

#[allow(dead_code, reason = "the example has a main")]
#[path = "../../../examples/handlers.rs"]
mod example;

use crate::support::streams::{pooled, rest_of, values};
use crate::support::{Cluster, PATIENCE, text};
use millrace::blocking::Reader;
use millrace::types::{Offset, ShardId};
use millrace::{ErrorKind, ProducerConfig, ReaderConfig};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const ONLY: ShardId = ShardId(0);

fn worker() -> ReaderConfig {
    ReaderConfig::all().stream("orders").group("billing")
}

fn offsets(reader: &mut Reader) -> Vec<u64> {
    rest_of(reader).iter().map(|it| it.offset.0).collect()
}

fn on_tokio(work: impl Future<Output = ()>) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let limited = async { tokio::time::timeout(3 * PATIENCE, work).await };
    let runtime = runtime.enable_all().build().unwrap();
    runtime.block_on(limited).unwrap();
}

fn with_orders(shards: u16, count: u64) -> (Cluster, BTreeSet<String>) {
    let node = pooled(1, shards + 1);
    let orders = node.create("orders", shards);
    node.fill(&orders, 0..count);
    (node, values(&orders, 0..count))
}

#[test]
fn a_commit_stops_at_the_first_unhandled_record_and_only_those_come_again() {
    let (node, _) = with_orders(1, 10);
    let mut reader = node.reader(worker());
    let early = reader.handled(ONLY, Offset(0)).unwrap_err();
    assert_eq!(early.kind(), ErrorKind::InvalidInput);
    assert_eq!(offsets(&mut reader).len(), 10);
    for offset in [9, 0, 4, 1, 5, 7] {
        reader.handled(ONLY, Offset(offset)).unwrap();
    }
    reader.rewind();
    assert_eq!(offsets(&mut reader), [2, 3, 6, 8]);
    // These handlers end after the pause.
    reader.pause(ONLY, Duration::ZERO).unwrap();
    reader.handled(ONLY, Offset(3)).unwrap();
    reader.handled(ONLY, Offset(2)).unwrap();
    assert_eq!(offsets(&mut reader), [6, 8]);
    reader.finish().unwrap();
    assert_eq!(offsets(&mut node.reader(worker())), [6, 7, 8, 9]);
}

#[test]
fn a_shard_waits_a_window_ahead_of_a_stuck_record_while_the_others_go_on() {
    let (node, _) = with_orders(2, 30_000);
    let mut reader = node.reader(worker().follow().max_records(100));
    let mut counts = [0; 2];
    let mut work = |reader: &mut Reader, until: &dyn Fn([u64; 2]) -> bool| {
        let mut wait = PATIENCE;
        while let Some(records) = reader.receive_within(wait).unwrap() {
            for (shard, offset, _) in &records {
                counts[usize::from(shard.0)] += 1;
                if (shard, offset) != (ONLY, Offset(0)) {
                    reader.handled(shard, offset).unwrap();
                }
            }
            if records.is_empty() {
                break;
            } else if until(counts) {
                wait = Duration::from_millis(300);
            }
        }
        counts
    };
    let [stuck, other] = work(&mut reader, &|it| it[0] >= 10_000 && it[1] > 14_000);
    assert!((10_000..10_100).contains(&stuck) && other > 14_000);
    reader.handled(ONLY, Offset(0)).unwrap();
    let [first, second] = work(&mut reader, &|it| it[0] + it[1] >= 30_000);
    assert_eq!(first + second, 30_000);
}

#[test]
fn the_recipe_for_handlers_side_by_side_repeats_only_what_has_failed() {
    let (node, sent) = with_orders(4, 1_000);
    let (tried, handled) = (RefCell::new(BTreeSet::new()), Arc::new(Mutex::new(vec![])));
    on_tokio(async {
        let config = worker().follow().max_records(10);
        let reader = millrace::Reader::connect(node.addresses(), &config)
            .await
            .unwrap();
        let stopper = reader.stopper();
        let handle = |value: Vec<u8>| {
            let (handled, stopper) = (handled.clone(), stopper.clone());
            let number: u64 = text(&value).split(' ').nth(1).unwrap().parse().unwrap();
            let fails = tried.borrow_mut().insert(number) && number.is_multiple_of(25);
            async move {
                tokio::time::sleep(Duration::from_millis(number % 7)).await;
                if fails {
                    return Err(io::Error::other("once"));
                }
                let mut handled = handled.lock().unwrap();
                handled.push(text(&value));
                (handled.len() == 1_000).then(|| stopper.stop());
                Ok(())
            }
        };
        example::side_by_side(reader, handle).await.unwrap();
    });
    let mut handled = handled.lock().unwrap();
    handled.sort();
    assert!(handled.iter().eq(&sent));
    assert!(offsets(&mut node.reader(worker())).is_empty());
}

#[test]
fn the_recipe_of_three_tries_sets_a_bad_record_aside() {
    let (node, sent) = with_orders(4, 200);
    node.create("failed", 1);
    let (bad, mut tries) = (sent.first().unwrap(), BTreeMap::new());
    on_tokio(async {
        let (nodes, failed) = (node.addresses(), ProducerConfig::new().stream("failed"));
        let failed = millrace::Producer::connect(&nodes, &failed).await.unwrap();
        let reader = millrace::Reader::connect(&nodes, &worker()).await.unwrap();
        let handle = async |value: &[u8]| {
            *tries.entry(text(value)).or_insert(0) += 1;
            let is_sound = text(value) != *bad;
            is_sound.then_some(()).ok_or(io::Error::other("always"))
        };
        example::three_tries(reader, failed, handle).await.unwrap();
    });
    assert!(tries.keys().eq(&sent));
    assert_eq!((tries[bad], tries.values().sum::<u32>()), (3, 202));
    let aside = rest_of(&mut node.reader(ReaderConfig::all().stream("failed")));
    assert_eq!(
        Vec::from_iter(aside.iter().map(|it| text(&it.value))),
        [bad.as_str()]
    );
    assert!(offsets(&mut node.reader(worker())).is_empty());
}

#[test]
fn a_reader_at_an_ack_or_after_a_message_keeps_the_stream() {
    let (node, _) = with_orders(2, 10);
    let (producer, config) = (
        node.producer_of("orders"),
        ProducerConfig::new().stream("orders"),
    );
    let [ack, _] = ["one", "two"].map(|value| {
        let record = millrace::NewRecord::new(value).key("same");
        producer.send(record).unwrap().wait().unwrap()
    });
    let found = rest_of(&mut node.reader(config.reader_at(&ack)));
    assert_eq!([&found[0].value, &found[1].value], [b"one", b"two"]);
    assert_eq!(
        rest_of(&mut node.reader(worker().resume_after(&found[0]))),
        found[1..]
    );
}
