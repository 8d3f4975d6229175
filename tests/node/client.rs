//! The client's drivers against real nodes. Acked records can be read, restarts neither duplicate
//! nor lose records, and only clients decompress batches.
//!
//! The session logic has unit tests in `crates/client/src`. These tests add real sockets and
//! threads.

mod opening;

use crate::support::{Cluster, Node, PATIENCE, Place, finish, millrace, text};
use millrace::client::driver::blocking::{Client, Pending, Producer, Reader};
use millrace::client::driver::tokio as on_tokio;
use millrace::client::driver::{ClientError, Message, ProducerConfig, ReaderConfig};
use millrace::client::{Codec, Failure, NewRecord};
use millrace::types::{Level, ReadLevel};
use std::collections::{BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

struct One {
    _place: Place,
    config: PathBuf,
    node: Option<Node>,
    address: String,
}

impl One {
    fn start() -> One {
        One::with("")
    }

    /// With more settings of the section `[log]`.
    fn with(more: &str) -> One {
        let place = Place::new();
        let config = place.init(more);
        let address = place.address();
        let node = Some(Node::start(&config, &address));
        One {
            _place: place,
            config,
            node,
            address,
        }
    }

    fn restart(&mut self) {
        let node = self.node.take().expect("it runs");
        node.stop();
        self.node = Some(Node::start(&self.config, &self.address));
    }

    fn producer(&self, config: &ProducerConfig) -> Producer {
        Producer::connect([&self.address[..]], config).expect("the node answers")
    }

    fn reader(&self, config: ReaderConfig) -> Reader {
        Reader::connect([&self.address[..]], &config.at_seed()).expect("the node answers")
    }
}

fn all(reader: &mut Reader) -> Vec<Message> {
    std::iter::from_fn(|| reader.next_record().expect("the node serves reads")).collect()
}

fn values(messages: &[Message]) -> Vec<String> {
    let values = messages.iter();
    values
        .map(|message| String::from_utf8(message.value.clone()).unwrap())
        .collect()
}

/// At every ack level, the next local read from a node returns the record that this node acked.
#[test]
fn a_record_acked_on_a_node_is_read_there() {
    let one = One::start();
    let mut expected = Vec::new();
    let mut kept = one.reader(ReaderConfig::new(0).level(ReadLevel::Local));
    for round in 0..20 {
        for level in Level::ALL {
            let producer = one.producer(&ProducerConfig::new().level(level));
            let value = format!("{} {round}", level.name());
            let ack = producer
                .send(NewRecord::new(value.clone()).shard(0))
                .unwrap()
                .wait();
            let ack = ack.expect("it is acked");
            expected.push(value.clone());
            // By a new reader from there, and by one that stood at the end.
            let from = ReaderConfig::new(0)
                .level(ReadLevel::Local)
                .from_offset(ack.offset.0);
            assert_eq!(values(&all(&mut one.reader(from))), [&value[..]]);
            assert_eq!(values(&all(&mut kept)), [&value[..]]);
            if level == Level::Quorum {
                let committed = ReaderConfig::new(0).from_offset(ack.offset.0);
                assert_eq!(values(&all(&mut one.reader(committed))), [&value[..]]);
            }
        }
    }
    let mut whole = one.reader(ReaderConfig::new(0).level(ReadLevel::Local));
    assert_eq!(values(&all(&mut whole)), expected);
}

/// One reader and one producer live through restarts of their node: each record once, forward.
#[test]
fn a_reader_never_goes_back_over_a_restart() {
    let mut one = One::start();
    let producer = one.producer(&ProducerConfig::new());
    let mut reader = one.reader(ReaderConfig::new(0));
    let mut seen = Vec::new();
    for round in 0..3 {
        for number in 0..50 {
            let record = NewRecord::new(format!("{round} {number}")).shard(0);
            producer.send(record).expect("there is room");
        }
        producer.flush().unwrap();
        seen.extend(all(&mut reader));
        one.restart();
        seen.extend(all(&mut reader));
    }
    let offsets: Vec<u64> = seen.iter().map(|message| message.offset.0).collect();
    assert_eq!(offsets, (0..150).collect::<Vec<u64>>());
    let mut again = one.reader(ReaderConfig::new(0));
    assert_eq!(all(&mut again), seen);
}

#[test]
fn a_reader_begins_at_a_time() {
    let one = One::start();
    let producer = one.producer(&ProducerConfig::new().max_batch_records(3));
    for number in 0..20_u64 {
        let record = NewRecord::new(number.to_string()).timestamp_us(1000 * number);
        producer.send(record.shard(0)).unwrap();
    }
    producer.close().unwrap();
    let mut reader = one.reader(ReaderConfig::new(0).from_time_us(7001));
    let expected: Vec<String> = (8..20).map(|number| number.to_string()).collect();
    assert_eq!(values(&all(&mut reader)), expected);
}

/// A node whose blocks hold fewer records than the default says so, and batches are made to fit.
#[test]
fn batches_keep_to_the_clusters_number_of_records() {
    let one = One::with("max_block_records = 50\n");
    let producer = one.producer(&ProducerConfig::new().linger(Duration::from_secs(5)));
    assert_eq!(producer.cluster().max_batch_records, 50);
    let record = |number: u32| NewRecord::new(number.to_string()).shard(0);
    let sent: Vec<_> = (0..120)
        .map(|number| producer.send(record(number)).unwrap())
        .collect();
    producer.flush().unwrap();
    let batches: BTreeSet<u64> = sent
        .into_iter()
        .map(|one| one.wait().unwrap().batch.0)
        .collect();
    assert_eq!(batches, BTreeSet::from([0, 50, 100]));
}

/// More records than a tokio task may await before it must yield.
#[test]
fn the_blocking_client_works_inside_a_runtime() {
    let one = One::start();
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(async {
        let producer = one.producer(&ProducerConfig::new());
        let send = |_| producer.send(NewRecord::new("x").shard(0)).unwrap();
        let mut sent: Vec<Pending> = (0..500).map(send).collect();
        let last = sent.pop().unwrap();
        for pending in sent {
            pending.wait().unwrap();
        }
        producer.close().unwrap();
        assert!(last.poll().unwrap().is_ok() && last.poll().is_none());
        assert_eq!(all(&mut one.reader(ReaderConfig::new(0))).len(), 500);
    });
}

#[test]
fn client_types_keep_their_auto_traits() {
    fn check<T: Send + Sync + Unpin + std::panic::UnwindSafe + std::panic::RefUnwindSafe>() {}
    check::<(Client, Pending, Producer, Reader)>();
    check::<(ProducerConfig, ReaderConfig)>();
    check::<(on_tokio::Producer, on_tokio::Reader)>();
}

/// A producer that is let go with records on their way, and without waiting for one of them.
#[test]
fn a_dropped_producer_loses_nothing() {
    let one = One::start();
    let slow = ProducerConfig::new().linger(Duration::from_secs(1));
    let producer = one.producer(&slow);
    for number in 0..100 {
        producer
            .send(NewRecord::new(number.to_string()).shard(0))
            .unwrap();
    }
    drop(producer);
    let expected: Vec<String> = (0..200).map(|number| number.to_string()).collect();
    assert_eq!(
        values(&all(&mut one.reader(ReaderConfig::new(0)))),
        expected[..100]
    );

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.unwrap().block_on(async {
        let producer = on_tokio::Producer::connect([&one.address[..]], &slow)
            .await
            .unwrap();
        for number in 100..200 {
            let record = NewRecord::new(number.to_string()).shard(0);
            producer.send(record).await.unwrap();
        }
        drop(producer);
        let config = ReaderConfig::new(0).follow();
        let mut reader = on_tokio::Reader::connect([&one.address[..]], &config)
            .await
            .unwrap();
        let mut seen = Vec::new();
        while seen.len() < 200 {
            let next = tokio::time::timeout(PATIENCE, reader.next_record()).await;
            seen.extend(next.expect("it comes").unwrap());
        }
        assert_eq!(values(&seen), expected);
    });
}

#[test]
fn what_does_not_work_says_why_and_what_mends_it() {
    let one = One::start();
    let fails = |error: ClientError, words: &[&str]| {
        let text = error.to_string();
        for word in words.iter().chain(&["fix: "]) {
            assert!(text.contains(word), "no {word:?} in {text:?}");
        }
    };
    let soon = ProducerConfig::new().connect_timeout(Duration::from_millis(300));
    let nobody = format!("127.0.0.1:{}", crate::support::ports::reserve(1));
    let error = Producer::connect([&nobody[..]], &soon).expect_err("nobody is there");
    fails(error, &[&nobody, "refused"]);
    fails(Client::connect(&nobody).unwrap_err(), &[&nobody, "refused"]);
    let producer = one.producer(&ProducerConfig::new());
    let error = producer.send(NewRecord::new("x").shard(9)).unwrap_err();
    fails(error, &["shard 9"]);
    let error = producer
        .send(NewRecord::new(crate::support::noise(2 << 20)))
        .unwrap_err();
    fails(error, &["2097"]);
    let mut reader = one.reader(ReaderConfig::new(0).from_offset(5));
    fails(reader.next_batch().unwrap_err(), &["offset 5", "0 to 0"]);
    let none = ProducerConfig::new().max_batch_records(0);
    fails(
        Producer::connect([&one.address[..]], &none).err().unwrap(),
        &["max_batch_records"],
    );
    // A node that has gone away while the batch is on its way: nobody knows.
    let short = ProducerConfig::new().timeout(Duration::from_millis(500));
    let producer = one.producer(&short);
    drop(one);
    let error = producer
        .send(NewRecord::new("x").shard(0))
        .unwrap()
        .wait()
        .unwrap_err();
    let not_taken = matches!(error, ClientError::Failed(Failure::NotTaken { .. }));
    assert!(error.is_unknown() || not_taken, "{error}");
    fails(error, &[]);
}

/// Every node of a set is stopped and started under load: each record is acked, and there once.
#[test]
fn a_rolling_restart_costs_a_producer_no_record() {
    let mut set = Cluster::start(3);
    let is_well = |set: &Cluster| {
        let mut status = millrace();
        status.args([
            "status",
            "--wait",
            "60",
            "--node",
            &set.addresses().join(","),
        ]);
        let output = finish(status);
        assert!(output.status.success(), "{}", text(&output.stdout));
    };
    is_well(&set);
    let addresses: Vec<String> = set.addresses();
    let stops = Arc::new(AtomicBool::new(false));
    let load = {
        let (stops, addresses) = (Arc::clone(&stops), addresses.clone());
        std::thread::spawn(move || load(&addresses, &stops))
    };
    for node in 1..=3 {
        set.stop(node);
        set.start_node(node);
        is_well(&set);
    }
    stops.store(true, Ordering::Relaxed);
    let (sent, longest) = load.join().expect("every record is acked");
    println!("{sent} records, longest time without an ack {longest:?}");
    let mut read = 0;
    for shard in 0..3 {
        let mut reader = Reader::connect(addresses.clone(), &ReaderConfig::new(shard)).unwrap();
        let seen: Vec<u64> = values(&all(&mut reader))
            .iter()
            .map(|value| value.parse().unwrap())
            .collect();
        assert!(seen.is_sorted_by(|one, next| one < next), "shard {shard}");
        read += seen.len();
    }
    assert_eq!(read, sent);
}

/// Appends one record per millisecond to the shards in turn, until `stops` is set. Returns the
/// record count and the longest gap between acks.
fn load(addresses: &[String], stops: &AtomicBool) -> (usize, Duration) {
    let producer = Producer::connect(addresses.to_vec(), &ProducerConfig::new()).unwrap();
    let (mut sent, mut pending) = (0, VecDeque::new());
    let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
    while !stops.load(Ordering::Relaxed) || !pending.is_empty() {
        if !stops.load(Ordering::Relaxed) {
            let record = NewRecord::new(sent.to_string()).shard((sent % 3) as u16);
            pending.push_back(producer.send(record).expect("it is taken"));
            sent += 1;
        }
        while let Some(outcome) = pending.front().and_then(Pending::poll) {
            outcome.expect("it is acked");
            pending.pop_front();
            longest = longest.max(last.elapsed());
            last = Instant::now();
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    (sent, longest)
}

/// Behind a forwarded port the address in `cluster.nodes` leads nowhere.
#[test]
fn a_client_stays_at_the_address_that_answers() {
    let place = Place::new();
    let config = place.init("");
    let address = format!("127.0.0.1:{}", crate::support::ports::reserve(1));
    let mut command = millrace();
    command
        .args(["serve", "--address", &address, "--config"])
        .arg(config);
    let _node = Node::spawn(command, &address);
    let producer = Producer::connect([&address[..]], &ProducerConfig::new()).unwrap();
    let sent = producer.send(NewRecord::new("x").shard(0)).unwrap();
    sent.wait().expect("it is acked");
    for config in [ReaderConfig::new(0), ReaderConfig::new(0).at_seed()] {
        let mut reader = Reader::connect([&address[..]], &config).unwrap();
        assert_eq!(values(&all(&mut reader)), ["x"]);
    }
}

/// Block bytes that the leader of shard 0 has sent on each link, once all nodes are equal.
fn sent_bytes(set: &Cluster) -> Vec<u64> {
    set.wait_until_equal();
    let status = set.status(set.leader(0));
    let links = status["links"].as_array().expect("a list of links");
    let links = links.iter().filter(|link| link["shard"] == 0);
    links
        .map(|link| link["sent_bytes"].as_u64().unwrap())
        .collect()
}

fn json(number: usize) -> String {
    let (a, b) = (number * 7919 % 10_007, number * 104_729 % 999_983);
    format!(
        "{{\"sensor\": \"temperature-{}\", \"unit\": \"celsius\", \"reading\": {a}, \
         \"check\": {b}, \"site\": \"north hall\", \"quality\": \"good\"}}",
        number % 50
    )
}

/// The same records plain and compressed: the bytes on the links to the followers fall by the
/// payload's ratio, no node encodes a record, and every node gives back the same content.
#[test]
fn compressed_batches_cross_the_set_as_they_are() {
    const RECORDS: usize = 20_000;
    const BATCH: usize = 4000;
    let set = Cluster::start(3);
    let bodies: Vec<String> = (0..RECORDS).map(json).collect();
    let raw: usize = bodies.iter().map(|body| body.len() + 20).sum();
    let packed: usize = bodies
        .chunks(BATCH)
        .map(|batch| {
            zstd::bulk::compress(batch.concat().as_bytes(), 3)
                .unwrap()
                .len()
        })
        .sum();
    let ratio = raw as f64 / packed as f64;
    let mut before = sent_bytes(&set);
    let mut grown = Vec::new();
    for codec in [Codec::None, Codec::Zstd] {
        let config = ProducerConfig::new()
            .codec(codec)
            .linger(Duration::from_secs(1))
            .max_batch_records(BATCH as u32);
        let producer = Producer::connect(set.addresses(), &config).unwrap();
        let sent = bodies
            .iter()
            .map(|body| producer.send(NewRecord::new(&body[..]).shard(0)));
        for pending in sent.collect::<Result<Vec<_>, _>>().unwrap() {
            pending.wait().expect("it is acked by a majority");
        }
        producer.close().unwrap();
        let after = sent_bytes(&set);
        grown.push([after[0] - before[0], after[1] - before[1]]);
        before = after;
    }
    for (plain, small) in grown[0].iter().zip(&grown[1]) {
        let fell = *plain as f64 / *small as f64;
        println!("payload {raw} -> {packed} ({ratio:.1} x), link {plain} -> {small} ({fell:.1} x)");
        assert!(
            ratio > 3.0 && fell > 0.7 * ratio && fell < 1.5 * ratio,
            "{fell} of {ratio}"
        );
    }
    let expected: Vec<String> = [&bodies[..], &bodies[..]].concat();
    for node in set.ids().map(|node| set.node(node)) {
        assert_eq!(node.status()["counters"]["records_encoded"], 0);
        let config = ReaderConfig::new(0).at_seed();
        let mut reader = Reader::connect([&node.address[..]], &config).unwrap();
        assert_eq!(values(&all(&mut reader)), expected);
    }
}

/// Nothing of a transaction is in the log before its commit, and no other record lands inside it.
#[test]
fn a_transaction_is_appended_whole_or_not_at_all() {
    let mut one = One::with("max_block_records = 100\n");
    let producer = one.producer(&ProducerConfig::new().codec(Codec::Zstd));
    let of = |shard, count, record: NewRecord| {
        let mut transaction = producer.transaction(shard);
        (0..count).for_each(|_| transaction.push(record.clone()));
        transaction
    };
    drop(of(0, 2, NewRecord::new("dropped")));
    let half = vec![0; producer.cluster().max_batch_bytes as usize / 2];
    for (transaction, cause) in [
        (of(0, 2, NewRecord::new(half)), "link.max_batch_bytes"),
        (of(0, 101, NewRecord::new("many")), "at most"),
        (of(0, 0, NewRecord::new("none")), "at least one record"),
        (of(999, 1, NewRecord::new("nowhere")), "shard 999"),
        (of(0, 1, NewRecord::new("mixed").shard(1)), "another shard"),
    ] {
        let error = transaction.send().unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
    let mut transaction = of(0, 2, NewRecord::new("b"));
    producer.send(NewRecord::new("a").shard(0)).unwrap();
    transaction.push(NewRecord::new("c").key("key"));
    assert_eq!(transaction.commit().unwrap().offset.0, 1);

    let (address, config) = (one.address.clone(), ProducerConfig::new());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let task = runtime.spawn(async move {
        let producer = on_tokio::Producer::connect([address], &config).await?;
        let mut transaction = producer.transaction(0);
        transaction.push(NewRecord::new("d"));
        transaction.push(NewRecord::new("e"));
        transaction.commit().await
    });
    assert_eq!(runtime.block_on(task).unwrap().unwrap().offset.0, 4);

    producer.close().unwrap();
    one.restart();
    let mut reader = one.reader(ReaderConfig::new(0).level(ReadLevel::Local));
    let batches = std::iter::from_fn(|| reader.next_batch().unwrap());
    let batches: Vec<String> = batches
        .map(|batch| batch.records().map(|it| text(it.1.value)).collect())
        .collect();
    assert_eq!(batches, ["a", "bbc", "de"]);
    assert_eq!(
        Client::connect(&one.address).unwrap().topology().unwrap(),
        None
    );
}
