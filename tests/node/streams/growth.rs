//! Streams that gain shards while their clients run.

use crate::support::gateway::Gateway;
use crate::support::streams::{pooled, rest_of, values};
use crate::support::{Cluster, die_with_us, fails, succeeds, text, wait_until};
use millrace::blocking::{Cursors, Reader};
use millrace::{Begin, CursorSetting, CursorsConfig, NewRecord, ReaderConfig};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::Write;
use std::process::Stdio;
use std::time::Duration;

fn from_the_end() -> ReaderConfig {
    ReaderConfig::all().stream("orders").begin(Begin::End)
}

/// Reads until the reader has given just these values.
#[track_caller]
fn assert_gets(reader: &mut Reader, wanted: &BTreeSet<String>) {
    let mut found = BTreeSet::new();
    wait_until("all records come", || {
        let batch = reader.next_batch_within(Duration::from_millis(100));
        for (_, record) in batch.unwrap().iter().flat_map(|it| it.records()) {
            found.insert(text(record.value));
        }
        found.len() >= wanted.len()
    });
    assert_eq!(found, *wanted);
}

#[test]
fn running_clients_take_new_shards_and_no_group_skips_a_record() {
    let mut set = pooled(3, 6);
    let orders = set.create("orders", 2);
    let producer = set.producer_of("orders");
    let configs = [
        from_the_end(),
        from_the_end().cursor("audit"),
        from_the_end().group("billing"),
    ];
    let mut readers = configs.map(|it| set.reader(it.follow()));
    let mut stopped = set.reader(from_the_end().group("stopped"));
    assert!(rest_of(&mut stopped).is_empty());
    stopped.finish().unwrap();
    let mut early = producer.bulk();
    early.push(&NewRecord::new("early").key("early")).unwrap();

    set.kill(3);
    assert_eq!(set.streams().grow("orders", 5).unwrap().shards, 5);
    set.fill(&orders, 0..100);
    wait_until("the producer knows the new shards", || {
        producer.cluster().leaders.len() == 5
    });
    producer.send_bulk(&mut early).unwrap().wait().unwrap();
    let send = |value: String| producer.send(NewRecord::new(value.clone()).key(value));
    let sent = Vec::from_iter(values(&orders, 100..200).into_iter().map(send));
    let shards = sent.into_iter().map(|it| it.unwrap().wait().unwrap().shard);
    assert_eq!(BTreeSet::from_iter(shards).len(), 5);

    let mut all = values(&orders, 0..200);
    all.insert("early".to_owned());
    readers.iter_mut().for_each(|it| assert_gets(it, &all));
    assert_gets(&mut set.reader(from_the_end().group("stopped")), &all);
    assert!(rest_of(&mut set.reader(from_the_end().group("new"))).is_empty());
}

fn cursors(node: &Cluster) -> Cursors {
    let config = CursorsConfig::new().stream("orders");
    Cursors::connect(node.addresses(), &config.credentials(node.credentials())).unwrap()
}

#[test]
fn the_command_previews_refuses_and_extends_only_common_cursors() {
    let node = pooled(1, 4);
    node.create("orders", 2);
    let (cursors, day) = (cursors(&node), Duration::from_secs(86_400));
    for (shard, name) in [(0, "all"), (1, "all"), (0, "one")] {
        let marked = CursorSetting::end().trim_after(day);
        cursors.set(shard, name, marked).unwrap();
    }
    let grow = |words: &str| node.command(&format!("stream grow {words}"));
    let preview = text(&crate::support::finish(grow("orders --shards 3")).stdout);
    assert!(preview.contains("most keys would move"), "{preview}");
    fails(grow("other --shards 3 --yes"), &["does not exist"]);
    for (words, why) in [("orders", "cannot lose"), ("default", "keep their")] {
        let said = crate::support::finish(grow(&format!("{words} --shards 1 --yes")));
        assert!(text(&said.stderr).contains(why), "{said:?}");
    }
    for (rights, lacks) in [("", "NoStreamRight"), (" --read", "NoCursorRight")] {
        let new = format!("token new {lacks} --control{rights}");
        std::fs::write(node.file("token"), succeeds(node.command_on(1, &new))).unwrap();
        let mut command = grow("orders --shards 3 --yes");
        command.env("MILLRACE_TOKEN_FILE", node.file("token"));
        fails(command, &[lacks]);
    }
    assert_eq!(node.streams().get("orders").unwrap().logs.len(), 2);

    for _ in 0..2 {
        assert!(succeeds(grow("orders --shards 3 --yes")).contains("has 3 shards"));
    }
    wait_until("the new shard", || cursors.cluster().leaders.len() == 3);
    let found = cursors.list(2).unwrap();
    let found = found.iter().map(|it| (&*it.name, it.trim_after));
    assert_eq!(Vec::from_iter(found), [("all", Some(day))]);
    node.wait_until_tags_agree();
    node.wait_until_status_says("all is well");
}

#[test]
fn a_running_append_divides_its_keys_among_the_new_shards() {
    let node = pooled(1, 4);
    node.create("orders", 1);
    let mut command = node.command("append --stream orders --format json");
    die_with_us(command.stdin(Stdio::piped()).stdout(Stdio::null()));
    let (mut child, mut lines) = (command.spawn().unwrap(), 0);
    let mut send_until_found = |shard: u16| {
        wait_until("a line reaches the shard", || {
            lines += 1;
            let line = json!({ "key": lines.to_string(), "value": "tea" });
            writeln!(child.stdin.as_ref().unwrap(), "{line}").unwrap();
            !rest_of(&mut node.reader(ReaderConfig::new(shard).stream("orders"))).is_empty()
        });
    };
    send_until_found(0);
    node.streams().grow("orders", 2).unwrap();
    send_until_found(1);
    assert!(child.wait().unwrap().success());
    let all = rest_of(&mut node.reader(ReaderConfig::all().stream("orders")));
    assert_eq!(all.len(), lines);
}

#[test]
fn a_worker_keeps_its_token_and_a_read_its_connection_when_http_adds_shards() {
    let node = pooled(1, 4);
    let orders = node.create("orders", 1);
    let (gateway, path) = (Gateway::start(&node), "/v1/streams/orders");
    let http = &gateway.http;
    let receive = |last: &Value| {
        let body = json!({ "token": last["token"] }).to_string();
        let query = "groups/billing/receive?from=end&wait_s=1";
        http.post(&format!("{path}/{query}"), body).json(200)
    };
    let mut answer = receive(&Value::Null);
    wait_until("the group has its cursor", || {
        answer = receive(&answer);
        !cursors(&node).list(0).unwrap().is_empty()
    });
    node.fill(&orders, 0..1);
    std::thread::scope(|scope| {
        let follow = format!("{path}/records?follow=true&count=60");
        let reading = scope.spawn(move || http.get(&follow).records());
        wait_until("the read has begun", || http.metric("reads_open") > 0);
        let patch = |body: &str| http.send("PATCH", path, &[], body.as_bytes());
        patch(r#"{"shards": 3, "retention_age_s": 5}"#).refused(400, "send two");
        assert_eq!(patch(r#"{"shards": 3}"#).json(200)["shards"], 3);
        node.fill(&orders, 1..60);
        assert_eq!(reading.join().unwrap().len(), 60);
    });
    let mut found = BTreeSet::new();
    wait_until("the worker gets all records", || {
        answer = receive(&answer);
        let records = answer["records"].as_array().unwrap().iter();
        found.extend(records.map(|it| it["value"].as_str().unwrap().to_owned()));
        found == values(&orders, 0..60)
    });
    let token = succeeds(node.command_on(1, "token new app --append"));
    let app = http.with_token(token.trim());
    app.post(&format!("{path}/shards/2"), "tea\n").ok();
    http.send("PATCH", path, &[], br#"{"shards": 4}"#).ok();
    app.post(&format!("{path}/shards/3"), "tea\n").ok();
}
