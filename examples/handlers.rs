//! Two workers whose handlers may fail. One runs them side by side. The other keeps the order, and
//! sets a record aside after three tries. They need the streams `orders` and `failed`.
//!
//! ```text
//! cargo run --release --example handlers -- 127.0.0.1:7100 side-by-side
//! cargo run --release --example handlers -- 127.0.0.1:7100 three-tries
//! ```

use millrace::{NewRecord, Producer, ProducerConfig, Reader, ReaderConfig};
use std::collections::{HashMap, HashSet};
use std::io;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

type Error = Box<dyn std::error::Error>;

/// Runs about 50 handlers at once, until the reader is stopped. A failed record comes again.
pub async fn side_by_side<Work>(
    mut reader: Reader,
    handle: impl Fn(Vec<u8>) -> Work,
) -> Result<(), Error>
where
    Work: Future<Output = io::Result<()>> + Send + 'static,
{
    let (mut tasks, mut running, mut failing) = (JoinSet::new(), HashSet::new(), HashSet::new());
    let (moment, mut is_stopped) = (Duration::from_millis(100), false);
    while !is_stopped {
        // The timeout lets the loop report the handlers that have ended. It loses no record.
        if let Ok(received) = timeout(moment, reader.receive()).await {
            let records = received?;
            is_stopped = records.is_none();
            for (shard, offset, record) in &records.unwrap_or_default() {
                // A pause also gives back the records whose handlers still run.
                if running.insert((shard, offset)) {
                    let work = handle(record.value.to_vec());
                    tasks.spawn(async move { (shard, offset, work.await) });
                }
            }
        }
        while let Some(ended) = match tasks.len() {
            ..50 if !is_stopped => tasks.try_join_next(),
            _ => tasks.join_next().await,
        } {
            let (shard, offset, outcome) = ended?;
            running.remove(&(shard, offset));
            if let Err(error) = outcome {
                eprintln!("record {shard}:{offset}: {error}");
                let is_first = failing.insert((shard, offset));
                reader.pause(shard, if is_first { moment } else { 10 * moment })?;
            } else {
                failing.remove(&(shard, offset));
                reader.handled(shard, offset)?;
            }
        }
    }
    Ok(reader.finish().await?)
}

/// Handles each shard in order. After three failures, it appends the record to `failed`.
pub async fn three_tries(
    mut reader: Reader,
    failed: Producer,
    mut handle: impl AsyncFnMut(&[u8]) -> io::Result<()>,
) -> Result<(), Error> {
    let mut failures = HashMap::new();
    while let Some(records) = reader.receive().await? {
        let mut paused = HashSet::new();
        for (shard, offset, record) in &records {
            if paused.contains(&shard) {
                continue;
            }
            if let Err(error) = handle(record.value).await {
                eprintln!("record {shard}:{offset}: {error}");
                let count = failures.entry((shard, offset)).or_insert(0);
                *count += 1;
                if *count < 3 {
                    reader.pause(shard, Duration::from_secs(1))?;
                    paused.insert(shard);
                    continue;
                }
                let mut copy = NewRecord::new(record.value).key(record.key);
                for (name, value) in record.labels() {
                    copy = copy.label(name, value);
                }
                failed.send(copy).await?.await?;
            }
            failures.remove(&(shard, offset));
            reader.done_through(shard, offset)?;
        }
    }
    Ok(reader.finish().await?)
}

/// It fails for a value that is not text.
async fn print(value: Vec<u8>) -> io::Result<()> {
    println!("{}", String::from_utf8(value).map_err(io::Error::other)?);
    Ok(())
}

async fn run(nodes: &str, kind: &str) -> Result<(), Error> {
    let config = ReaderConfig::all().stream("orders").group(kind).follow();
    if kind == "side-by-side" {
        let reader = Reader::connect(nodes, &config.max_records(10)).await?;
        return side_by_side(reader, print).await;
    }
    let failed = Producer::connect(nodes, &ProducerConfig::new().stream("failed")).await?;
    let reader = Reader::connect(nodes, &config).await?;
    three_tries(reader, failed, async |value| print(value.to_vec()).await).await
}

fn main() -> Result<(), Error> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let (nodes, kind) = match &arguments[..] {
        [nodes, kind] if kind == "side-by-side" || kind == "three-tries" => (nodes, kind),
        _ => return Err("usage: handlers NODES side-by-side|three-tries".into()),
    };
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build()?.block_on(run(nodes, kind))
}
