//! Readers of all shards, alone and in groups.

use crate::support::streams::{pooled, rest_of, values};
use crate::support::{Cluster, http, succeeds, text, wait_until};
use millrace::blocking::Reader;
use millrace::{ErrorKind, ReaderConfig};
use std::time::Duration;

#[test]
fn one_reader_gets_every_shard_in_order_across_an_election() {
    let mut set = Cluster::new(3).shards(12).started();
    set.append(0..100);
    let mut reader = set.reader(ReaderConfig::all().max_bytes(1).confirmed());
    let mut found = vec![reader.next_record().unwrap().unwrap()];
    set.kill(1);
    set.append(100..200);
    found.extend(rest_of(&mut reader));
    for shard in 0..12 {
        assert!(
            found
                .iter()
                .filter(|it| it.shard.0 == shard)
                .map(|it| it.offset.0)
                .eq(0..200)
        );
    }
}

#[test]
fn an_error_names_its_shard() {
    let node = Cluster::new(1).shards(2).started();
    let error = node
        .reader(ReaderConfig::all().resume_shard(1, 9, Default::default()))
        .next_record()
        .unwrap_err();
    assert_eq!(
        (error.kind(), error.shard().unwrap().0),
        (ErrorKind::OutOfRange, 1)
    );
}

/// iggy PR 2734
#[test]
fn clean_join_repeats_nothing() {
    let node = pooled(1, 4);
    let orders = node.create("orders", 4);
    let join = || {
        node.reader(
            ReaderConfig::all()
                .stream("orders")
                .group("billing")
                .follow(),
        )
    };
    let (mut workers, mut found, mut sent) = (Vec::<Reader>::new(), Vec::new(), 0);
    for count in [1, 2, 1] {
        workers.resize_with(count, join);
        wait_until("each worker has its share", || {
            node.fill(&orders, sent..sent + 20);
            sent += 20;
            // Each commit covers the records of the round before, so a join finds some open.
            for worker in &mut workers {
                worker.commit().unwrap();
                while let Some(batch) = worker.next_batch_within(Duration::from_millis(30)).unwrap()
                {
                    found.extend(batch.records().map(|(_, it)| text(it.value)));
                }
            }
            workers.iter().all(|it| it.shards().len() == 4 / count) && found.len() as u64 >= sent
        });
        workers.iter().for_each(|it| it.commit().unwrap());
    }
    found.sort();
    assert_eq!(found, Vec::from_iter(values(&orders, 0..sent)));
}

#[test]
fn status_and_metrics_show_a_group_on_default() {
    let node = Cluster::new(1).shards(2).founded();
    node.append(0..5);
    let _workers = [(); 3].map(|()| node.reader(ReaderConfig::all().group("billing")));
    wait_until("the group shows", || {
        let is_row = |line: &str| {
            line.split_whitespace()
                .eq(["billing", "default", "3", "10"])
        };
        let metric = r#"millrace_group_workers{stream="default",name="billing"} 3"#;
        succeeds(node.command("status")).lines().any(is_row)
            && http::get(&node, 1, "/metrics").1.contains(metric)
    });
}
