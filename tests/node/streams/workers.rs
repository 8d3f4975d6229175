//! Readers of all shards, alone and in groups.

use crate::support::gateway::Gateway;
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

#[test]
fn the_lag_of_a_group_counts_shards_without_its_cursor() {
    let node = pooled(1, 4);
    node.fill(&node.create("orders", 4), 0..100);
    let first = ReaderConfig::new(0).stream("orders").cursor("billing");
    let mut reader = node.reader(first);
    let unread = 100 - rest_of(&mut reader).len();
    reader.commit().unwrap();
    let gateway = Gateway::start(&node);
    // This worker attends, and takes no shard.
    let path = "/v1/streams/orders/groups/billing/receive?count=0";
    let token = serde_json::json!({"token": gateway.http.post(path, "{}").json(200)["token"]});
    let mut lag = None;
    wait_until("the group shows", || {
        gateway.http.post(path, token.to_string()).ok();
        let status = succeeds(node.command("status"));
        let row = status
            .lines()
            .skip_while(|it| !it.starts_with("group"))
            .nth(1);
        lag = row
            .and_then(|it| it.split(' ').next_back())
            .map(str::to_owned);
        lag.is_some()
    });
    assert_eq!(lag, Some(unread.to_string()));
    let cursors = succeeds(node.command("cursor list"));
    assert_eq!(cursors.matches("billing").count(), 1, "{cursors}");
}
