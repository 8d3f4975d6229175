//! Every record reaches the target once, whatever its key, its shard and its time.

use super::edge::task;
use super::kit::api::Api;
use super::kit::proxy::Proxy;
use super::kit::store::Store;
use super::site::Site;
use crate::kafka::{free_address, produce};
use crate::support::{Cluster, copies, finish_within, text, wait_until, wait_up_to};
use loadgen::random::Random;
use millrace::client::NewRecord;
use millrace::client::driver::ProducerConfig;
use millrace::client::driver::blocking::Producer;
use millrace::forward::names::{entry_of, key_of};
use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

/// Values by entry and time.
type Contents = BTreeMap<(String, u64), String>;

fn record(key: impl Into<Vec<u8>>, time: u64, value: &str) -> NewRecord {
    NewRecord::new(value).key(key).timestamp_us(time)
}

/// What a target has. A record under `/resent` replaces the unfinished one in its entry.
fn contents(target: &Api) -> Contents {
    let mut contents = Contents::new();
    for entry in target.entries("central") {
        for stored in target.records("central", &entry) {
            let entry = entry.trim_end_matches("/resent").to_owned();
            let value = String::from_utf8_lossy(&stored.value).into_owned();
            contents.insert((entry, stored.time), value);
        }
    }
    contents
}

#[track_caller]
fn assert_arrive(target: &Api, expected: &Contents) {
    wait_up_to(Duration::from_secs(180), "all records arrive", || {
        std::thread::sleep(Duration::from_millis(500));
        // The first request that gets through makes the bucket.
        target.has_bucket("central") && contents(target).len() >= expected.len()
    });
    assert_eq!(&contents(target), expected);
}

/// Waits until the index is open, and until the target has all records of the log.
#[track_caller]
fn backfill(edge: &Cluster, node: usize, task: &str) {
    wait_until("the index is complete", || {
        let mut command = edge.operator();
        command.args(["forward", "backfill", task, "--node", &edge.address(node)]);
        let output = finish_within(Duration::from_secs(300), command);
        let said = text(&output.stderr);
        assert!(
            output.status.success() || said.contains("being rebuilt"),
            "{said}"
        );
        output.status.success()
    });
}

#[test]
fn an_upgrade_keeps_the_times_at_the_target_and_a_backfill_adds_the_rest() {
    let mut site = Site::new(1);
    site.edge.start_all();
    let log = [("a", 5), ("a", 5), ("a", 6), ("a.b", 5), ("", 5), ("a", 8)];
    let numbered = log.iter().zip(0..);
    site.send(numbered.map(|((key, time), number)| record(*key, *time, &number.to_string())));
    site.edge.stop(1);
    // Release 0.4 has sent the first record of each valid key and time.
    let central = Producer::connect(site.central.addresses(), &ProducerConfig::new()).unwrap();
    for (time, value) in [(5, "0"), (6, "2"), (8, "5")] {
        central
            .send(record("a", time, value))
            .unwrap()
            .wait()
            .unwrap();
    }
    copies::unpack("7a0d4cd/node-1/edge", &site.edge.file("old"));
    fs::copy(site.edge.file("old/index.redb"), site.path("index.redb")).unwrap();
    fs::remove_file(site.path("tasks.json")).unwrap();

    site.set_task("");
    site.edge.start_all();
    site.send([record("a", 5, "6"), record("a", 9, "7")]);
    let expected = [
        ("a", 5, "0"),
        ("a", 7, "1"),
        ("a", 6, "2"),
        ("a_x2Eb/_part-0", 5, "3"),
        ("_keyless/_part-0", 5, "4"),
        ("a", 8, "5"),
        ("a", 9, "6"),
        ("a", 10, "7"),
    ];
    let expected = expected.map(|(entry, time, value)| ((entry.into(), time), value.into()));
    for _ in ["after the upgrade", "after a later rebuild"] {
        backfill(&site.edge, 1, "copy");
        assert_arrive(&site.api(), &Contents::from(expected.clone()));
        site.edge.stop(1);
        site.lose_index();
        site.edge.start_all();
    }
}

#[test]
fn a_label_update_finds_a_record_that_had_to_take_a_later_time() {
    let site = Site::start(1, "");
    site.send([(5, "first"), (5, "second"), (6, "third")].map(|it| record("a.b", it.0, it.1)));
    let update = |time| {
        let labels = record("a.b", time, "").label("seen", "yes");
        site.producer().update(labels).unwrap().wait().unwrap();
    };
    update(6);
    wait_until("the third record has the label", || {
        let stored = site.api().records("central", "a_x2Eb/_part-0");
        let seen = stored.iter().map(|it| it.labels.contains_key("seen"));
        seen.eq([false, false, true])
    });
    let read = site.run("read --entry a.b");
    assert_eq!(read, (0, "first\nsecond\nthird\n".to_owned()));

    assert_eq!(site.run("forward list").0, 0);
    update(99);
    site.edge
        .wait_until_status_says("a label update was not applied");
}

#[test]
fn a_record_without_a_free_time_is_an_error() {
    let site = Site::start(1, "mode = 'paused'");
    site.send(["kept", "left out"].map(|value| record("a", u64::MAX, value)));
    site.edge.wait_until_status_says("no free time");
    assert_eq!(site.page("/healthz").0, 503);
}

#[test]
fn racing_writes_over_http_store_one_record() {
    let mut site = Site::new(1);
    site.edge.start_all();
    let config = ProducerConfig::new().of_bucket_api();
    let api = Producer::connect(site.central.addresses(), &config).unwrap();
    for (time, value) in [(5, "won"), (5, "lost"), (6, "next")] {
        api.send(record("a", time, value)).unwrap().wait().unwrap();
    }
    let expected = [(5, "won"), (6, "next")].map(|it| (("a".into(), it.0), it.1.into()));
    assert_arrive(&site.api(), &Contents::from(expected));
}

/// Java's client hashes keys with murmur2, and all of Kafka's clients count milliseconds.
#[test]
fn records_from_kafkas_port_all_arrive() {
    let mut site = Site::around(Cluster::new(1).pool(8));
    site.edge = site.edge.shards(4);
    let broker = free_address();
    site.edge.set_node(1, &format!("kafka.listen = {broker:?}"));
    site.set_task("entries = ['camera-*', '!camera-7']");
    site.edge.start_all();
    wait_until("the Kafka port is open", || {
        site.edge.status(1)["kafka"]["listening"] == true
    });
    let lines = (0..1_000).map(|number| format!("camera-{}:{number}\n", number % 8));
    produce(
        &broker,
        "default -K: -X partitioner=murmur2",
        String::from_iter(lines),
    );
    wait_up_to(Duration::from_secs(180), "they arrive", || {
        site.task()["counts"]["delivered"] == 875
    });
    let arrived = contents(&site.api());
    assert!(arrived.keys().any(|(entry, _)| entry.contains("/_part-")));
    let arrived = arrived.iter();
    let arrived = arrived.map(|((entry, _), value)| format!("{}:{value}", key_of(entry)));
    let expected = (0..7).flat_map(|key| {
        let numbers = (key..1_000).step_by(8);
        numbers.map(move |number| format!("camera-{key}:{number}"))
    });
    assert_eq!(Vec::from_iter(arrived), Vec::from_iter(expected));
}

const SHARDS: u16 = 3;

fn random_key(random: &mut Random) -> Vec<u8> {
    let pieces: [&[u8]; 14] = [
        b"a", b"B", b"7", b"_", b"-", b"/", b".", b":", b"@", b" ", b"_x2E", b"/q", b"$meta",
        b"\xff",
    ];
    let count = if random.below(8) == 0 {
        200
    } else {
        1 + random.below(4)
    };
    (0..count)
        .flat_map(|_| random.pick(&pieces))
        .copied()
        .collect()
}

/// Appends random records, and adds them to `expected` by the manual's rule for times.
fn append_random(edge: &Cluster, keys: &[Vec<u8>], random: &mut Random, expected: &mut Contents) {
    let producer = Producer::connect(edge.addresses(), &ProducerConfig::new()).unwrap();
    let mut sent = Vec::new();
    for _ in 0..100 {
        let key = &keys[random.below(keys.len() as u64) as usize];
        let time = random.pick(&[0, 1_000, 1_800_000_000_000_000]) + random.below(4);
        // Records that are equal in everything are still two records.
        let value = random
            .pick(&[0, 0, expected.len() + sent.len()])
            .to_string();
        let mut new = record(key.clone(), time, &value);
        if random.below(3) == 0 {
            new = new.shard(random.below(SHARDS.into()) as u16);
        }
        sent.push((producer.send(new).unwrap(), key, time, value));
    }
    let mut log = BTreeMap::new();
    for (pending, key, time, value) in sent {
        let ack = pending.wait().unwrap();
        log.insert((ack.shard.0, ack.offset.0), (key, time, value));
    }
    for ((shard, _), (key, time, value)) in log {
        let entry = entry_of(key, shard, SHARDS).into_owned();
        let mut places = (time..u64::MAX).map(|time| (entry.clone(), time));
        let free = places.find(|place| !expected.contains_key(place));
        expected.insert(free.unwrap(), value);
    }
}

mod counted {
    use super::*;
    use crate::support::counts::{repeats, seed};

    /// Node 1 sends to a ReductStore. Nodes 1 and 2 both send to a millrace, so they must agree.
    #[test]
    fn random_keys_shards_times_and_outages_leave_every_record_once() {
        let mut random = Random::new(seed());
        let stores = [Store::start(), Store::start_millrace()];
        let lines = stores.each_ref().map(|store| Proxy::to(&store.address()));
        let to = |name, at: usize| task(name, &lines[at].url(), &stores[at], "capacity = 24");
        let mut edge = Cluster::new(3).shards(SHARDS);
        for (node, tasks) in [(1, to("far", 0) + &to("near", 1)), (2, to("near", 1))] {
            edge.set_node(node, "bucket = { name = 'edge', listen = 'off' }");
            edge.set_node(node, &tasks);
        }
        edge.start_all();
        let mut keys = Vec::from_iter((0..6).map(|_| random_key(&mut random)));
        // The last key spells out the entry of another one.
        let spelled = entry_of(b"a.b", 0, SHARDS);
        keys.extend(["", "plain", "a.b", &spelled].map(Vec::from));

        let mut expected = Contents::new();
        let first = random.below(4);
        for round in first..first + repeats(4, 24) {
            for line in &lines {
                line.refuse(random.below(2) == 0);
            }
            append_random(&edge, &keys, &mut random, &mut expected);
            let node = match round % 4 {
                0 => edge.leader(random.below(SHARDS.into()) as usize),
                _ => 1 + random.below(2) as usize,
            };
            if round % 4 == 1 {
                edge.stop(node);
            } else {
                edge.kill(node);
            }
            if round % 4 == 2 {
                for file in ["edge/index.redb", "edge/index.new"] {
                    // The node has only one of them.
                    let _ = fs::remove_file(edge.data(node).join(file));
                }
            }
            append_random(&edge, &keys, &mut random, &mut expected);
            edge.start_node(node);
        }
        lines.iter().for_each(|line| line.refuse(false));
        let targets = stores.each_ref().map(Store::api);
        targets.iter().for_each(|it| assert_arrive(it, &expected));

        for (node, task) in [(1, "far"), (1, "near"), (2, "near")] {
            backfill(&edge, node, task);
        }
        targets.iter().for_each(|it| assert_arrive(it, &expected));
        for node in [1, 2] {
            for task in edge.status(node)["bucket"]["tasks"].as_array().unwrap() {
                assert_eq!(task["counts"]["conflicts"], 0, "{task}");
                assert_eq!(task["lost"]["refused"], 0, "{task}");
            }
        }
    }
}
