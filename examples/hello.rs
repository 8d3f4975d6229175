//! The first program of `docs/start/guide.md`: appends a record, then prints its shard.

use millrace::blocking::{Producer, Reader};
use millrace::{NewRecord, ProducerConfig, ReaderConfig};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let nodes = std::env::var("MILLRACE_NODES").unwrap_or("127.0.0.1:7100".to_owned());

    let producer = Producer::connect(&nodes, &ProducerConfig::new())?;
    let pending = producer.send(NewRecord::new("hello from Rust").shard(0))?;
    let ack = pending.wait()?;
    println!("stored at offset {}", ack.offset);
    producer.finish()?;

    let mut reader = Reader::connect(&nodes, &ReaderConfig::new(0))?;
    while let Some(message) = reader.next_record()? {
        let value = String::from_utf8_lossy(&message.value);
        println!("{}: {value}", message.offset);
    }
    Ok(())
}
