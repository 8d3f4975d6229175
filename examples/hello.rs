//! The first program of `docs/start/guide.md`: appends two records, then prints their shard.

use millrace::blocking::{Producer, Reader};
use millrace::{ProducerConfig, ReaderConfig, RecordRef};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let nodes = std::env::var("MILLRACE_NODES").unwrap_or("127.0.0.1:7100".to_owned());

    let producer = Producer::connect(&nodes, &ProducerConfig::new())?;
    let records = ["hello", "from Rust"].map(|text| RecordRef::new(text).shard(0));
    let acks = producer.send_many(records)?.wait()?;
    println!("stored at offset {}", acks[0].offset);
    producer.finish()?;

    let mut reader = Reader::connect(&nodes, &ReaderConfig::new(0))?;
    while let Some(message) = reader.next_record()? {
        let value = String::from_utf8_lossy(&message.value);
        println!("{}: {value}", message.offset);
    }
    Ok(())
}
