//! Compares threads and tasks that share one producer with those that have a producer each.

use std::time::Instant;

use loadgen::Failure;
use loadgen::net::nodes::raise_open_files;
use millrace_client::RecordRef;
use millrace_client::driver::{ClientError, ProducerConfig, blocking, tokio::Producer};

use super::{RECORDS, Rates, SHARDS, TURN, VALUE, compared, in_turns, on_threads};
use crate::cluster::Cluster;

const TASKS: u16 = 1000;

/// The rates of each comparison, and a line for each.
pub(super) fn measure(cluster: &Cluster, pairs: u32) -> Result<(Vec<Rates>, String), Failure> {
    let all = [
        ("two threads with send_many", threads(cluster, pairs, true)?),
        ("two threads with send_ref", threads(cluster, pairs, false)?),
        ("1,000 tasks that await each record", tasks(cluster, pairs)?),
    ];
    let described = |(who, rates)| {
        let (_, text) = compared(["a producer each", "one for all"], &rates);
        (rates, format!("{who}, {text}\n"))
    };
    Ok(all.into_iter().map(described).unzip())
}

fn threads(cluster: &Cluster, pairs: u32, is_bulk: bool) -> Result<Rates, Failure> {
    let config = ProducerConfig::new();
    let connect = || blocking::Producer::connect(cluster.seeds(), &config).map_err(Failure::failed);
    let producers = [connect()?, connect()?];
    let send = |producer: &blocking::Producer, until: Instant| {
        let mut records = 0;
        while Instant::now() < until {
            let mut values = std::iter::repeat_n(&VALUE, RECORDS);
            if is_bulk {
                producer.send_many(values)?;
            } else {
                values.try_for_each(|value| producer.send_ref(value).map(drop))?;
            }
            records += RECORDS;
        }
        producer.clone().finish().map(|()| records)
    };
    in_turns(pairs, |side| {
        let began = Instant::now();
        let records = on_threads(2, |thread| {
            let own = if side == 0 { thread.into() } else { 0 };
            send(&producers[own], began + TURN).map_err(Failure::failed)
        })?;
        Ok(records as f64 / began.elapsed().as_secs_f64())
    })
}

/// All tasks run on this thread.
fn tasks(cluster: &Cluster, pairs: u32) -> Result<Rates, Failure> {
    raise_open_files();
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().map_err(Failure::failed)?;
    let config = ProducerConfig::new();
    let connect = |_| runtime.block_on(Producer::connect(cluster.seeds(), &config));
    let producers: Result<Vec<_>, _> = (0..TASKS).map(connect).collect();
    let producers = producers.map_err(Failure::failed)?;
    let turn = |side| {
        let began = Instant::now();
        let start = |task: u16| {
            let own: usize = if side == 0 { task.into() } else { 0 };
            runtime.spawn(await_each(
                producers[own].clone(),
                task % SHARDS,
                began + TURN,
            ))
        };
        let mut records = 0;
        for task in Vec::from_iter((0..TASKS).map(start)) {
            let sent = runtime.block_on(task).map_err(Failure::failed)?;
            records += sent.map_err(Failure::failed)?;
        }
        Ok(records as f64 / began.elapsed().as_secs_f64())
    };
    // In their first turn, the producers connect to their leaders.
    turn(0)?;
    in_turns(pairs, turn)
}

async fn await_each(producer: Producer, shard: u16, until: Instant) -> Result<u64, ClientError> {
    let (record, mut records) = (RecordRef::new(&VALUE).shard(shard), 0);
    while Instant::now() < until {
        producer.send_ref(record).await?.await?;
        records += 1;
    }
    Ok(records)
}
