//! Tasks send other streams than `default`, and the bucket's API serves one.

use super::edge::task;
use super::kit::store::Store;
use crate::kafka::produce;
use crate::support::{Cluster, assert_appended, feed, finish, http, succeeds, text, wait_until};
use millrace::forward::names::key_of;
use std::collections::BTreeSet;

/// Waits until the target has exactly these values below a prefix, each once and under its key.
#[track_caller]
fn assert_arrive(store: &Store, prefix: &str, expected: &BTreeSet<String>) {
    let arrived = || {
        let entries = store.entries("central").into_iter();
        let own = entries.filter(|it| it.starts_with(prefix));
        let records = own.flat_map(|entry| {
            let values = store.records("central", &entry).into_iter();
            values.map(move |it| (key_of(&entry[prefix.len()..]).into_owned(), text(&it.value)))
        });
        Vec::from_iter(records)
    };
    wait_until("all records arrive", || arrived().len() >= expected.len());
    let (keys, mut values): (Vec<_>, Vec<_>) = arrived().into_iter().unzip();
    assert_eq!(keys, values);
    values.sort();
    assert_eq!(values, Vec::from_iter(expected.iter().cloned()));
}

#[test]
fn a_stream_and_a_topic_arrive_through_growth_a_kill_and_a_delete() {
    use crate::support::streams::values;
    let store = Store::start();
    store.create_bucket("central");
    let mut edge = Cluster::new(1).with_kafka();
    edge.set("bucket = { name = 'edge', listen = 'off' }");
    let of = |name, stream| {
        let more = format!("stream = '{stream}'\nprefix = '{name}'");
        task(name, &store.url(), &store, &more)
    };
    edge.set(&(of("native", "orders") + &of("kafka", "clicks.v1")));
    edge.start_all();
    edge.wait_until_status_says("stream clicks.v1 does not exist");
    succeeds(edge.command("status --wait 60"));
    // The stream's logs then count other offsets than its clients.
    edge.fill(&edge.create("earlier", 2), 0..50);
    edge.streams().delete("earlier").unwrap();

    let orders = edge.create("orders", 2);
    edge.fill(&orders, 0..20);
    produce(&edge.brokers(), "clicks.v1 -K :", "a:a\nb.c:b.c\n");
    assert_arrive(&store, "native/", &values(&orders, 0..20));
    assert_arrive(&store, "kafka/", &["a", "b.c"].map(str::to_owned).into());

    succeeds(edge.command("forward pause native"));
    edge.fill(&orders, 20..30);
    edge.streams().grow("orders", 5).unwrap();
    edge.fill(&orders, 30..50);
    edge.kill(1);
    edge.start_node(1);
    let mut all = values(&orders, 0..50);
    assert_arrive(&store, "native/", &all);

    let sum = |name: &str| -> u64 {
        let page = http::get(&edge, 1, "/metrics").1;
        let samples = page.lines().filter(|it| it.starts_with(name));
        samples
            .filter_map(|it| it.rsplit(' ').next()?.parse::<u64>().ok())
            .sum()
    };
    wait_until("no queue", || sum("millrace_forward_pending_records") == 0);
    succeeds(edge.command("forward pause native"));
    edge.fill(&orders, 50..53);
    wait_until("a queue", || sum("millrace_forward_pending_records") == 3);
    edge.streams().delete("orders").unwrap();
    wait_until("the loss", || sum("millrace_bucket_removed_records") == 3);
    succeeds(edge.command("forward resume native"));
    let again = edge.create("orders", 3);
    edge.fill(&again, 0..20);
    all.extend(values(&again, 0..20));
    assert_arrive(&store, "native/", &all);
    wait_until("all is well", || {
        text(&finish(edge.command("status")).stdout).contains("all is well")
    });
}

#[test]
fn the_api_serves_the_buckets_stream_to_those_with_its_rights() {
    let (mut node, listen) = (Cluster::new(1), crate::kafka::free_address());
    node.set(&format!(
        "bucket = {{ name = 'edge', stream = 'orders', listen = '{listen}' }}"
    ));
    node.start_all();
    node.create("orders", 2);
    let token = |rights: &str, name| {
        let made = succeeds(node.command_on(1, &format!("token new {name} {rights}")));
        format!("Bearer {}", made.trim())
    };
    let own = token("--append=orders --read=orders", "own");
    let other = token("--append=default --read=default", "other");
    let ask = |method: &str, token: &str, time: u64, body: &str| {
        let line = format!("{method} /api/v1/b/edge/cam?ts={time}");
        http::send(&listen, &line, &format!("authorization: {token}\r\n"), body)
    };
    wait_until("a write", || ask("POST", &own, 5, "first").0 == 200);
    assert_eq!(
        [ask("POST", &other, 6, "x").0, ask("GET", &other, 5, "").0],
        [403; 2]
    );
    node.streams().grow("orders", 7).unwrap();
    wait_until("a write", || {
        [200, 409].contains(&ask("POST", &own, 7, "second").0)
    });
    // The index is opened again for the new shards.
    wait_until("a read", || ask("GET", &own, 5, "").1 == "first");
    assert_appended(&feed(
        node.command("append --stream orders --key cam"),
        "third\n",
    ));
    wait_until("the entry", || {
        text(&finish(node.command("read --entry cam")).stdout) == "first\nsecond\nthird\n"
    });
    assert_eq!(succeeds(node.command("read")), "");
}

/// With a capacity of 64, most records wait in the log instead of a queue.
#[test]
fn a_task_that_lags_behind_cleanings_sends_the_newest_record_of_each_key() {
    use crate::support::tables::{Table, small};
    let store = Store::start();
    store.create_bucket("central");
    let mut edge = small(Cluster::new(1));
    edge.set("bucket = { name = 'edge', listen = 'off' }");
    let of = |name, capacity| {
        let more = format!("stream = 'prices'\nprefix = '{name}'\ncapacity = {capacity}");
        task(name, &store.url(), &store, &more)
    };
    edge.set(&(of("queued", 100_000) + &of("waiting", 64)));
    edge.start_all();
    let mut table = Table::create(&edge, "prices");
    table.write(&edge, [0]);
    for name in ["queued", "waiting"] {
        wait_until(&format!("{name} sends"), || {
            store.entries("central").contains(&format!("{name}/0"))
        });
        succeeds(edge.command(&format!("forward pause {name}")));
    }
    table.write(&edge, (0..10).cycle().take(1_000));
    table.write_until_cleaned(&edge, 8..10, 2);
    table.append_raw(&edge, &millrace::wire::batch::hidden(1_000, &[]));
    for name in ["queued", "waiting"] {
        succeeds(edge.command(&format!("forward resume {name}")));
        for (key, value) in &table.values {
            wait_until(&format!("{name} sends the last value of {key}"), || {
                let entry = format!("{name}/{key}");
                let is_there = store.entries("central").contains(&entry);
                let last = is_there.then(|| store.records("central", &entry).pop());
                last.flatten().is_some_and(|it| text(&it.value) == *value)
            });
        }
    }
    wait_until("the index has passed the hidden offsets", || {
        let page = http::get(&edge, 1, "/metrics").1;
        let mut lags = page
            .lines()
            .filter(|it| it.starts_with("millrace_bucket_index_lag"));
        lags.clone().count() > 0 && lags.all(|it| it.ends_with(" 0"))
    });
}
