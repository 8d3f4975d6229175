//! Many records in one call, and borrowed records, against real nodes.

use crate::support::Cluster;
use millrace::blocking::{Producer, Reader};
use millrace::{ErrorKind, Message, NewRecord, ProducerConfig, ReaderConfig, RecordRef};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

fn connect(cluster: &Cluster, config: ProducerConfig) -> Producer {
    Producer::connect(cluster.addresses(), &config).unwrap()
}

fn read(cluster: &Cluster, shard: u16) -> Vec<Message> {
    let mut reader = Reader::connect(cluster.addresses(), &ReaderConfig::new(shard)).unwrap();
    std::iter::from_fn(|| reader.next_record().unwrap()).collect()
}

#[test]
fn threads_share_a_producer_and_each_ack_names_its_record() {
    let cluster = Cluster::new(1).shards(3).started();
    // Every bulk is larger than the buffer and than a batch.
    let config = ProducerConfig::new().max_held_bytes(9000);
    let producer = connect(&cluster, config.max_batch_bytes(8000));
    let send = |thread: usize| {
        let values = Vec::from_iter((0..2000).map(|it| format!("{it:04} of {thread}")));
        let mut pending = Vec::new();
        for some in values.chunks(500) {
            let records = some.iter().map(|value| match thread {
                0 => RecordRef::new(value),
                1 => RecordRef::new(value).shard(1),
                _ => RecordRef::new(value).key(&value[2..4]),
            });
            pending.push(producer.send_many(records).unwrap());
        }
        let acks = pending.into_iter().flat_map(|it| it.wait().unwrap());
        Vec::from_iter(acks.zip(values))
    };
    let sent = thread::scope(|scope| {
        let threads = [0, 1, 2].map(|thread| scope.spawn(move || send(thread)));
        threads.map(|it| it.join().unwrap())
    });
    assert_eq!(producer.held_records(), 0);
    let logs = [0, 1, 2].map(|shard| read(&cluster, shard));
    assert_eq!((logs.concat().len(), sent.concat().len()), (6000, 6000));
    for thread in sent {
        let mut last = [None; 3];
        for (ack, value) in thread {
            let shard = usize::from(ack.shard.0);
            let stored = &logs[shard][ack.offset.0 as usize];
            assert_eq!(stored.value, value.as_bytes());
            assert!(stored.key.is_empty() || crc32fast::hash(&stored.key) as usize % 3 == shard);
            assert!(last[shard].replace(ack.offset) < Some(ack.offset));
        }
    }
}

#[test]
fn keyed_records_keep_their_acks_and_get_rising_times_however_they_are_sent() {
    let cluster = Cluster::new(1).shards(3).started();
    let producer = connect(&cluster, ProducerConfig::new().max_batch_records(40));
    let values = Vec::from_iter((0..2000).map(|it| format!("{it:04}")));
    let mut records = values.iter().map(|it| RecordRef::new(it).key(&it[3..]));
    let (mut bulk, mut acks) = (producer.bulk(), Vec::new());
    for round in 0..12 {
        // 200 records overfill a batch, and one that names its shard is of another kind.
        for (index, record) in records.by_ref().take([7, 60, 200][round % 3]).enumerate() {
            bulk.push(if round >= 6 && index == 5 {
                record.shard(1)
            } else {
                record
            })
            .unwrap();
        }
        let pending = producer.send_bulk(&mut bulk).unwrap();
        let single = producer.send_ref(records.next().unwrap()).unwrap();
        let mut note = |first: millrace::Ack, count| {
            acks.extend((first.offset.0..).take(count).map(|at| (first.shard.0, at)))
        };
        if round % 2 == 0 {
            pending
                .wait()
                .unwrap()
                .into_iter()
                .for_each(|ack| note(ack, 1));
        } else {
            pending
                .into_parts()
                .for_each(|(count, it)| note(it.wait().unwrap(), count));
        }
        note(single.wait().unwrap(), 1);
    }
    let logs = [0, 1, 2].map(|shard| read(&cluster, shard));
    assert_eq!((acks.len(), logs.concat().len()), (1080, 1080));
    let mut last_us = [1_700_000_000_000_000; 10];
    for (index, (shard, offset)) in acks.into_iter().enumerate() {
        let stored = &logs[usize::from(shard)][offset as usize];
        assert_eq!(stored.value, values[index].as_bytes());
        assert!(
            std::mem::replace(&mut last_us[index % 10], stored.timestamp_us) < stored.timestamp_us
        );
    }
}

#[test]
fn every_way_to_send_keeps_the_order_in_a_spawned_task() {
    let cluster = Cluster::start(1);
    let nodes = cluster.addresses();
    let program = async move {
        let producer = millrace::Producer::connect(nodes, &ProducerConfig::new()).await?;
        producer.send_ref("a").await?;
        let texts = ["b".to_owned(), "c".to_owned()];
        let keyed = texts.iter().map(|text| RecordRef::new(text).key("k"));
        producer.send_many(keyed).await?;
        producer.send_many(&[NewRecord::new("d")]).await?;
        let mut bulk = producer.bulk();
        bulk.push(RecordRef::new(b"e").labels(&[(b"unit", b"C")]))?;
        let acks = producer.send_bulk(&mut bulk).await?.await?;
        assert_eq!((acks.len(), acks[0].offset.0), (1, 4));
        assert_eq!(producer.send_bulk(&mut bulk).await?.await?, []);
        producer.finish().await
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(runtime.spawn(program)).unwrap().unwrap();
    let log = read(&cluster, 0);
    assert_eq!(Vec::from_iter(log.iter().map(|it| it.value[0])), b"abcde");
    assert!(log[1].timestamp_us < log[2].timestamp_us);
    assert_eq!(log[4].labels, [(b"unit".to_vec(), b"C".to_vec())]);
}

#[test]
fn a_refused_bulk_sends_nothing() {
    let (cluster, other) = (Cluster::start(1), Cluster::new(1).shards(2).started());
    let producer = connect(&cluster, ProducerConfig::new().max_batch_bytes(1000));
    let good = RecordRef::new("good");
    let refusal = |bad| producer.send_many([good, bad]).unwrap_err().kind();
    assert_eq!(refusal(good.shard(1)), ErrorKind::NotFound);
    assert_eq!(refusal(good.value(&[0; 1000])), ErrorKind::TooLarge);
    for (maker, kind) in [
        (&cluster, ErrorKind::TooLarge),
        (&other, ErrorKind::InvalidInput),
    ] {
        let mut bulk = connect(maker, ProducerConfig::new()).bulk();
        bulk.push(good).and(bulk.push(&[0; 1000])).unwrap();
        assert_eq!(producer.send_bulk(&mut bulk).unwrap_err().kind(), kind);
        assert_eq!(bulk.len(), 2);
    }
    producer.finish().unwrap();
    assert_eq!(read(&cluster, 0), []);
}

#[test]
fn a_bulk_that_may_be_stored_in_part_is_unknown_and_no_failure_is_silent() {
    let cluster = Cluster::start(1);
    let (report, reports) = mpsc::channel();
    let config = ProducerConfig::new()
        .max_batch_records(10)
        .max_in_flight(1)
        .on_failure(move |error, count| _ = report.send((error.kind(), count)));
    let reported = || reports.try_iter().map(|(_, count)| count).sum::<usize>();
    let producer = connect(&cluster, config);
    producer.send_ref("first").unwrap().wait().unwrap();
    cluster.node(1).freeze();
    let send = || producer.send_many(["x"; 30]).unwrap();
    let (begun, unsent, split) = (send(), send(), send());
    drop(send());
    assert_eq!(producer.held_records(), 120);
    assert!(producer.finish_within(Duration::ZERO).is_err());
    assert_eq!(reported(), 30);
    assert_eq!(unsent.wait().unwrap_err().kind(), ErrorKind::Unavailable);
    let parts = split.into_parts().map(|it| (it.0, it.1.wait().is_err()));
    assert_eq!(Vec::from_iter(parts), [(10, true); 3]);
    assert_eq!(reported(), 0);
    // One batch is in flight, and two are certainly not in the log.
    assert_eq!(begun.wait().unwrap_err().kind(), ErrorKind::UnknownOutcome);
    let causes = Vec::from_iter(reports.try_iter());
    assert_eq!(causes, [(ErrorKind::Unavailable, 10); 2]);
}
