//! Readers of all shards, alone and in groups.

use crate::support::gateway::Gateway;
use crate::support::streams::{pooled, rest_of, values};
use crate::support::{Cluster, finish, http, succeeds, text, wait_until};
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

/// The lag of a name as `cursor list`, the table of cursors in `status`, and the metrics sum it up.
fn lags(set: &Cluster, name: &str) -> [u64; 3] {
    let in_table = |words: &str| -> u64 {
        let said = text(&finish(set.command(words)).stdout);
        let rows = said.lines().map(|it| Vec::from_iter(it.split_whitespace()));
        rows.filter(|it| it.len() > 3 && it[0] == name && it[1].starts_with("orders/"))
            .map(|it| it[3].parse::<u64>().unwrap())
            .sum()
    };
    let pages = String::from_iter(set.ids().map(|it| http::get(set, it, "/metrics").1));
    let label = format!("name=\"{name}\"}} ");
    let samples = pages.lines().filter_map(|it| {
        let sample = it.strip_prefix("millrace_cursor_lag_records")?;
        sample.split_once(&label)?.1.parse::<u64>().ok()
    });
    [in_table("cursor list"), in_table("status"), samples.sum()]
}

/// Reads one shard of `orders` to its end, and returns the number of records.
fn read_shard(set: &Cluster, name: &str, shard: u16) -> u64 {
    let words = format!("read --stream orders --shard {shard} --cursor {name}");
    succeeds(set.command(&words)).lines().count() as u64
}

#[test]
fn the_lag_is_the_same_everywhere_for_any_choice_of_shards() {
    let set = pooled(3, 4);
    set.fill(&set.create("orders", 4), 0..100);
    for choice in 1..16_u16 {
        let name = format!("reader{choice}");
        let shards = (0..4).filter(|it| choice >> it & 1 == 1);
        let read: u64 = shards.clone().map(|it| read_shard(&set, &name, it)).sum();
        // A cursor of a single shard reads only that shard.
        let lag = if choice.count_ones() > 1 {
            100 - read
        } else {
            0
        };
        wait_until("all show the lag", || lags(&set, &name) == [lag; 3]);
        // `status` cuts a long table.
        for shard in shards {
            succeeds(set.command(&format!(
                "cursor delete {name} --stream orders --shard {shard}"
            )));
        }
    }
}

#[test]
fn the_lag_of_a_stopped_group_counts_shards_without_its_cursor() {
    let node = pooled(1, 4);
    node.fill(&node.create("orders", 4), 0..100);
    succeeds(node.command("read --stream orders --group billing"));
    let last = read_shard(&node, "other", 3);
    for shard in 0..3 {
        let words = format!("cursor delete billing --stream orders --shard {shard}");
        succeeds(node.command(&words));
    }
    wait_until("all show the lag", || {
        lags(&node, "billing") == [100 - last; 3]
    });
}

#[test]
fn the_lag_of_a_group_counts_shards_without_its_cursor() {
    let set = pooled(3, 4);
    set.fill(&set.create("orders", 4), 0..100);
    let unread = 100 - read_shard(&set, "billing", 0);
    let gateway = Gateway::start(&set);
    // This worker attends, and takes no shard.
    let path = "/v1/streams/orders/groups/billing/receive?count=0";
    let token = serde_json::json!({"token": gateway.http.post(path, "{}").json(200)["token"]});
    let row = ["billing", "orders", "1", &unread.to_string()];
    wait_until("all show the lag", || {
        gateway.http.post(path, token.to_string()).ok();
        let status = text(&finish(set.command("status")).stdout);
        status.lines().any(|it| it.split_whitespace().eq(row))
            && lags(&set, "billing") == [unread; 3]
    });
}
