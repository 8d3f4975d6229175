//! Programs that were written for the released client still compile and run.
//!
//! This file uses only the old paths. Its matches have no wildcard and its patterns no `..`, so a
//! new variant or field breaks the build. `released_api/` holds the released examples, unchanged.

#[allow(dead_code, reason = "`main` is not called")]
#[allow(unused_must_use, reason = "`close` returned nothing")]
#[rustfmt::skip]
mod blocking;
#[allow(dead_code, reason = "`main` is not called")]
#[rustfmt::skip]
mod consume_tokio;
#[allow(dead_code, reason = "`main` is not called")]
#[allow(unused_must_use, reason = "`close` returned nothing")]
#[rustfmt::skip]
mod produce_tokio;

use crate::support::{Cluster, PATIENCE};
use millrace::client::driver::blocking::{Client, Producer, Reader};
use millrace::client::driver::{Ack, ClientError, Message, ProducerConfig, ReaderConfig};
use millrace::client::{Codec, Failure, NewRecord, Start};
use millrace::types::{Level, Offset, ShardId};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

/// The modules that have moved keep their old paths.
#[allow(unused_imports, reason = "they only have to compile")]
use millrace::{
    bucket::Place,
    runtime::{backup, disk_check, identity, names, preflight, replace, restore, salvage, secret},
    snapshot::Board,
};

#[test]
fn the_released_examples_are_unchanged() {
    let crc = |text: &str| crc32fast::hash(text.as_bytes());
    assert_eq!(crc(include_str!("released_api/blocking.rs")), 0x4e3a2692);
    assert_eq!(
        crc(include_str!("released_api/consume_tokio.rs")),
        0x987c44eb
    );
    assert_eq!(
        crc(include_str!("released_api/produce_tokio.rs")),
        0x87970e60
    );
}

#[test]
fn the_released_examples_run() {
    let cluster = Cluster::start(1);
    let address = cluster.address(1);
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().unwrap();
    let produced = runtime.block_on(produce_tokio::produce(&address, 5));
    assert_eq!(produced.unwrap(), 5);
    let mut values = Vec::new();
    let consume = consume_tokio::consume(&address, 0, |message| {
        values.push(message.value);
        values.len() < 5
    });
    let consumed = runtime.block_on(async { tokio::time::timeout(PATIENCE, consume).await });
    consumed.unwrap().unwrap();
    assert_eq!(values[4], b"reading 4");
    let values = blocking::round_trip(&address, 2).unwrap();
    assert_eq!(values, [b"line 0", b"line 1"]);
}

fn describe_failure(failure: &Failure) -> String {
    match failure {
        Failure::Refused { code, details } => format!("refused {code:?} {details:?}"),
        Failure::NotTaken {
            code,
            details,
            problem,
        } => format!("{code:?} {details:?} {problem}"),
        Failure::Unknown => "unknown".to_owned(),
        Failure::TooLarge {
            bytes,
            most,
            is_own,
        } => format!("large {bytes} {most} {is_own}"),
        Failure::FieldTooLong => "long".to_owned(),
        Failure::NoSuchShard { shard, shards } => format!("shard {shard} of {shards}"),
        Failure::Stopped => "stopped".to_owned(),
        Failure::OtherCluster { known, found } => format!("cluster {known} {found}"),
        Failure::Truncated { last_common } => format!("truncated {last_common}"),
        Failure::OutOfRange { offset, start, end } => format!("{offset} outside {start}..{end}"),
        Failure::Damaged { offset, what } => format!("damaged {offset} {what}"),
    }
}

fn describe(error: ClientError) -> String {
    match error {
        ClientError::Failed(failure) => describe_failure(&failure),
        ClientError::NoNode {
            seeds,
            waited_ms,
            problem,
        } => format!("{seeds} {waited_ms} {problem}"),
        ClientError::Io(address, error) => format!("{address} {error}"),
        ClientError::Protocol(address, what) => format!("{address} {what}"),
        ClientError::Setting(key, rule, fix) => format!("{key}: {rule}: {fix}"),
    }
}

fn describe_settings(codec: Codec, level: Level, start: Start) -> String {
    let codec = match codec {
        Codec::None => "none",
        Codec::Zstd => "zstd",
        Codec::Auto => "auto",
    };
    let level = match level {
        Level::Local => "local",
        Level::Leader => "leader",
        Level::Quorum => "quorum",
    };
    match start {
        Start::First => format!("{codec} {level} first"),
        Start::Offset(Offset(offset)) => format!("{codec} {level} offset {offset}"),
        Start::Time(time_us) => format!("{codec} {level} time {time_us}"),
    }
}

/// An application's own record type.
struct Reading(u8);

impl From<Reading> for NewRecord {
    fn from(reading: Reading) -> NewRecord {
        NewRecord {
            shard: Some(ShardId(0)),
            timestamp_us: Some(5),
            key: b"key".to_vec(),
            labels: vec![(b"unit".to_vec(), b"C".to_vec())],
            value: vec![reading.0],
        }
    }
}

#[test]
fn released_types_can_be_matched_and_taken_apart() {
    let cluster = Cluster::start(1);
    let (codec, level, start) = (Codec::default(), Level::Quorum, Start::Offset(Offset(9)));
    assert_eq!(
        describe_settings(codec, level, start),
        "none quorum offset 9"
    );
    let config = ProducerConfig::new().codec(codec).level(level);
    let producer = Producer::connect(cluster.addresses(), &config).unwrap();
    let pending = producer.send(Reading(21).into()).unwrap();
    let Ack {
        shard,
        offset,
        batch,
    } = pending.wait().unwrap();
    assert_eq!((shard, offset, batch), (ShardId(0), Offset(0), Offset(0)));
    let refused = producer.send(NewRecord::new("").shard(4)).unwrap_err();
    assert_eq!(describe(refused), "shard 4 of 1");
    producer.flush().unwrap();
    producer.close().unwrap();

    let mut reader = Reader::connect(cluster.addresses(), &ReaderConfig::new(0)).unwrap();
    let message = reader.next_record().unwrap().unwrap();
    let Message {
        shard,
        offset,
        epoch,
        timestamp_us,
        key,
        labels,
        value,
    } = message;
    assert_eq!((shard, offset, epoch.0 > 0), (ShardId(0), Offset(0), true));
    let read = (Some(shard), Some(timestamp_us), key, labels, value);
    let NewRecord {
        shard,
        timestamp_us,
        key,
        labels,
        value,
    } = Reading(21).into();
    assert_eq!(read, (shard, timestamp_us, key, labels, value));
    reader.seek(start);
    assert_eq!(
        describe(reader.next_record().unwrap_err()),
        "9 outside 0..1"
    );
}

/// A parameter that became generic would break these calls.
#[test]
fn old_call_sites_still_infer_their_types() {
    fn connect(nodes: impl IntoIterator<Item = impl Into<String>>) -> Producer {
        Producer::connect(nodes, &Default::default()).unwrap()
    }
    fn is_shareable(_: &(impl Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + 'static)) {}

    let cluster = Cluster::start(1);
    let nodes = cluster.addresses();
    let producer = connect(nodes.iter().map(String::as_str));
    let ack = producer.send(Default::default()).unwrap().wait().unwrap();
    let config = Arc::new(ReaderConfig::new(0).from_offset(ack.offset.0));
    let mut reader = Reader::connect(&nodes, &config).unwrap();
    assert_eq!(reader.next_record().unwrap().unwrap().value, b"");
    is_shareable(&producer);
    is_shareable(&reader);
    let nowhere = Reader::connect::<&str>([], &config).err().unwrap();
    assert!(describe(nowhere).starts_with("seeds: there is no address"));
    assert_eq!(
        Client::connect(&nodes[0]).unwrap().cluster().leaders.len(),
        1
    );
}
