//! A backup over its life: it stays bounded, outlives damage, and a restore of it trims nothing.
//!
//! Each record names its stream, shard and offset, so the tests know what to expect of any output.

mod damage;
mod hold;
mod keep;

use crate::packing::SMALL;
use crate::support::streams::rest_of;
use crate::support::{Cluster, text};
use millrace::{NewRecord, ReaderConfig};
use std::ops::Range;

/// A stream and a shard of it.
type Shard<'a> = (&'a str, u16);

/// Bytes of a large record. A segment holds about 30 of them.
const LARGE: usize = 30_000;

/// Segments of 1 MiB, one shard in `default`, and three logs for streams.
fn small(cluster: Cluster) -> Cluster {
    cluster.shards(1).pool(3).with(SMALL)
}

fn name_of((stream, shard): Shard<'_>, offset: u64) -> String {
    format!("<<<<{stream}/{shard}/{offset}>")
}

/// Appends records of about so many bytes, each in a block of its own.
fn append(cluster: &Cluster, shard: Shard<'_>, offsets: Range<u64>, bytes: usize) {
    let producer = cluster.producer_of(shard.0);
    for offset in offsets {
        let record = NewRecord::new(name_of(shard, offset) + &".".repeat(bytes)).shard(shard.1);
        assert_eq!(
            producer.send(record).unwrap().wait().unwrap().offset.0,
            offset
        );
    }
}

/// Reads a shard, checks each record, and returns their offsets.
#[track_caller]
fn offsets(cluster: &Cluster, shard: Shard<'_>) -> Range<u64> {
    let config = ReaderConfig::new(shard.1).stream(shard.0).confirmed();
    let records = rest_of(&mut cluster.reader(config));
    let first = records.first().map_or(0, |it| it.offset.0);
    for (offset, record) in (first..).zip(&records) {
        assert!(
            text(&record.value).starts_with(&name_of(shard, offset)),
            "{shard:?} at {offset}"
        );
    }
    first..first + records.len() as u64
}

/// The first offset of a stream's shard 0, at the running node that has trimmed most.
fn start_of(cluster: &Cluster, stream: &str) -> Option<u64> {
    let log = cluster.streams().get(stream).unwrap().logs[0].unwrap();
    let start = |node| cluster.logs(node).get(usize::from(log))?["log_start_offset"].as_u64();
    cluster.running().into_iter().filter_map(start).max()
}
