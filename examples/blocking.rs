//! Appends and reads without an async runtime: for tools and tests.
//!
//! ```text
//! cargo run --release --example blocking -- 127.0.0.1:7200
//! ```

use millrace::blocking::{Producer, Reader};
use millrace::{Codec, Error, Level, NewRecord, ProducerConfig};

/// Appends compressed records to shard 0 and reads them back. Returns their values.
pub fn round_trip(address: &str, count: u32) -> Result<Vec<Vec<u8>>, Error> {
    // Nodes store the batch as it is sent; only clients compress and decompress.
    let config = ProducerConfig::new()
        .codec(Codec::Zstd)
        .level(Level::Quorum);
    let producer = Producer::connect(address, &config)?;
    let mut first = None;
    for number in 0..count {
        let record = NewRecord::new(format!("line {number}"))
            .shard(0)
            .label("source", "example");
        let pending = producer.send(record)?;
        first.get_or_insert(pending);
    }
    // Waits for all records, and fails if any of them failed.
    producer.finish()?;
    let Some(first) = first else {
        return Ok(Vec::new());
    };

    // Committed records of shard 0, from the first one that was appended above to the end.
    let mut reader = Reader::connect(address, &config.reader_at(&first.wait()?))?;
    let mut values = Vec::new();
    while let Some(message) = reader.next_record()? {
        values.push(message.value);
    }
    Ok(values)
}

fn main() -> Result<(), Error> {
    let address = std::env::args()
        .nth(1)
        .unwrap_or("127.0.0.1:7200".to_owned());
    for value in round_trip(&address, 10)? {
        println!("{}", String::from_utf8_lossy(&value));
    }
    Ok(())
}
