//! Sends or reads records as `compare.py` does, with the blocking Rust client.
//!
//! Takes the nodes, the number of records and the call to use, and prints the seconds. A reader
//! gets the last records of shard 0. Each run uses one call, so callgrind can count its cost.

use millrace::blocking::{Cursors, Producer, Reader};
use millrace::{CursorsConfig, NewRecord, ProducerConfig, ReaderConfig, RecordRef, Result};
use std::hint::black_box;
use std::time::Instant;

const VALUE: [u8; 100] = [b'x'; 100];
const LIST: usize = 1000;
const USAGE: &str = "usage: compare NODES RECORDS send|send_ref|send_many|next_record|next_batch";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let [_, nodes, records, call] = &Vec::from_iter(std::env::args())[..] else {
        return Err(USAGE.into());
    };
    let (records, start) = (records.parse()?, Instant::now());
    match call.as_str() {
        "send" | "send_ref" | "send_many" => send(nodes, records, call)?,
        "next_record" | "next_batch" => read(nodes, records, call)?,
        _ => return Err(USAGE.into()),
    }
    println!("{}", start.elapsed().as_secs_f64());
    Ok(())
}

fn send(nodes: &str, records: usize, call: &str) -> Result<()> {
    let producer = Producer::connect(nodes, &ProducerConfig::new())?;
    let owned = |_| NewRecord::new(black_box(&VALUE[..])).shard(0);
    let borrowed = |_| RecordRef::new(black_box(&VALUE[..])).shard(0);
    let mut all = 0..records;
    match call {
        "send" => all.try_for_each(|it| producer.send(owned(it)).map(drop))?,
        "send_ref" => all.try_for_each(|it| producer.send_ref(borrowed(it)).map(drop))?,
        _ => {
            while !all.is_empty() {
                producer.send_many(all.by_ref().take(LIST).map(borrowed))?;
            }
        }
    }
    producer.finish()
}

fn read(nodes: &str, records: usize, call: &str) -> Result<()> {
    let log = Cursors::connect(nodes, &CursorsConfig::new())?.offsets(0)?;
    let config = ReaderConfig::new(0).from_offset(log.end.saturating_sub(records as u64));
    let (mut reader, mut bytes) = (Reader::connect(nodes, &config)?, 0);
    if call == "next_record" {
        while let Some(message) = reader.next_record()? {
            bytes += black_box(&message).value.len();
        }
    } else {
        while let Some(batch) = reader.next_batch()? {
            bytes += batch.records().map(|it| it.1.value.len()).sum::<usize>();
        }
    }
    assert_eq!(bytes, records * VALUE.len());
    Ok(())
}
