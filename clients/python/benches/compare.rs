//! Sends and reads records as `compare.py` does, with the blocking Rust client.
//!
//! Takes the nodes and the number of records. Prints the seconds for sending and for reading.

use millrace::blocking::{Producer, Reader};
use millrace::{NewRecord, ProducerConfig, ReaderConfig};
use std::time::Instant;

const VALUE: [u8; 100] = [b'x'; 100];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let [_, nodes, records] = &Vec::from_iter(std::env::args())[..] else {
        return Err("usage: compare NODES RECORDS".into());
    };
    let records: usize = records.parse()?;

    let start = Instant::now();
    let producer = Producer::connect(nodes, &ProducerConfig::new())?;
    let first = producer.send(NewRecord::new(VALUE).shard(0))?;
    for _ in 1..records {
        producer.send(NewRecord::new(VALUE).shard(0))?;
    }
    producer.finish()?;
    let send_s = start.elapsed().as_secs_f64();

    let start = Instant::now();
    let mut reader = Reader::connect(nodes, &ReaderConfig::at(&first.wait()?))?;
    let mut bytes = 0;
    while let Some(message) = reader.next_record()? {
        bytes += message.value.len();
    }
    assert_eq!(bytes, records * VALUE.len());
    println!("{send_s} {}", start.elapsed().as_secs_f64());
    Ok(())
}
