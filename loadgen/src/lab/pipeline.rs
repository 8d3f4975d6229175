//! `loadgen pipeline`: measures what a request costs a node, and the gain from a second core.
//!
//! Single nodes get pipelined batches of one record. The sender repeats prepared frames, so it
//! leaves nearly all CPU time to the node. The nodes take short turns, so a slow moment of the
//! machine hits all of them. Read `bench/paired.rs` for the statistics.

use std::fmt::Write as _;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use millrace_client::transport::Stream;
use millrace_wire::body::{Append, AppendOk, Body};
use millrace_wire::limits::CONNECTION_REQUESTS;
use millrace_wire::record::{BatchBuilder, Record};
use millrace_wire::types::{BlockNo, Epoch, Level, LogId, Offset, OriginId, ShardId, whole};
use serde::Serialize;

use super::bench::paired::Ratio;
use super::cluster::Cluster;
use super::experiment::{Common, Outcome};
use super::{go_on, median};
use crate::Failure;
use crate::local::Setup;
use crate::net::{exchange, nodes};

/// The least gain from a second core that passes.
const GAIN_LEAST: f64 = 1.7;
/// Each shard has one connection, with as many requests in flight as a node takes.
const SHARDS: u16 = 8;
/// Requests in one write.
const BURST: usize = CONNECTION_REQUESTS / 2;
/// Prepared bursts. Correlation ids ascend through them, as those of a client do.
const BURSTS: usize = 16;
const SEGMENT_BYTES: u64 = 8 << 20;
/// Where a frame has its type.
const KIND_AT: usize = 4;
const TURN: Duration = Duration::from_millis(500);
/// Lets retention begin to reuse files.
const WARM_UP: Duration = Duration::from_secs(4);

/// Flags of `pipeline`.
#[derive(Args, Clone, Debug)]
pub struct PipelineArgs {
    #[command(flatten)]
    common: Common,
    /// A folder with the program millrace of another build, to compare with
    #[arg(long)]
    from: Option<PathBuf>,
    /// Rounds, in which each node has a turn of 0.5 s
    #[arg(long, default_value_t = 20, value_parser = whole(6_u32, 1_000))]
    rounds: u32,
    /// Bytes of a record
    #[arg(long, default_value_t = 100, value_parser = whole(1_u32, 1_024))]
    record_bytes: u32,
}

/// What one node did in one turn.
#[derive(Clone, Copy, Serialize)]
struct Turn {
    requests_per_s: f64,
    /// The node's CPU time for a request.
    cpu_ns: f64,
}

/// Runs the experiment. Returns whether the goal is met.
pub fn pipeline(args: &PipelineArgs) -> Result<bool, Failure> {
    let setup = |cores| Setup {
        nodes: 1,
        shards: Some(SHARDS),
        cores,
        settings: vec![
            format!("log.segment_bytes={SEGMENT_BYTES}"),
            "log.retention=fifo".to_owned(),
            format!("log.retention_bytes={}", 2 * SEGMENT_BYTES),
        ],
        ..Setup::default()
    };
    // Four nodes at most, whose logs have up to six files each.
    let written_bytes = 4 * u64::from(SHARDS) * 6 * SEGMENT_BYTES;
    args.common.run(&setup(1), written_bytes, |first| {
        let mut others = vec![Cluster::up(first.paths(), &setup(2))?];
        if let Some(from) = &args.from {
            let paths = first.paths().with_bin(from).checked()?;
            others.push(Cluster::up(&paths, &setup(1))?);
            others.push(Cluster::up(&paths, &setup(2))?);
        }
        let nodes = Vec::from_iter([&*first].into_iter().chain(&others));
        Ok(outcome(&measure(args, &nodes)?))
    })
}

/// The turns of each node.
fn measure(args: &PipelineArgs, nodes: &[&Cluster]) -> Result<Vec<Vec<Turn>>, Failure> {
    let loads = Vec::from_iter((0..SHARDS).map(|shard| Load::new(shard, args.record_bytes)));
    for node in nodes {
        take_turn(node, &loads, WARM_UP)?;
    }
    let mut turns = vec![Vec::new(); nodes.len()];
    for round in 0..args.rounds as usize {
        for index in (0..nodes.len()).map(|at| (at + round) % nodes.len()) {
            turns[index].push(take_turn(nodes[index], &loads, TURN)?);
        }
    }
    Ok(turns)
}

fn take_turn(node: &Cluster, loads: &[Load], length: Duration) -> Result<Turn, Failure> {
    go_on()?;
    let connect = |load: &Load| exchange::to_leader(node.addresses(), load.log);
    let streams: io::Result<Vec<Stream>> = loads.iter().map(connect).collect();
    let (streams, pid) = (streams.map_err(Failure::failed)?, node.pid(1)?);
    let cpu_time = || nodes::cpu_time(pid).map_err(Failure::failed);
    let (began, cpu_before) = (Instant::now(), cpu_time()?);
    let requests: io::Result<usize> = thread::scope(|scope| {
        let pairs = loads.iter().zip(streams);
        let senders = pairs.map(|(load, to)| scope.spawn(move || load.send(to, began + length)));
        let senders = Vec::from_iter(senders).into_iter();
        senders.map(|it| it.join().expect("a panic ends it")).sum()
    });
    let requests = requests.map_err(Failure::failed)? as f64;
    Ok(Turn {
        requests_per_s: requests / began.elapsed().as_secs_f64(),
        cpu_ns: (cpu_time()? - cpu_before).as_nanos() as f64 / requests,
    })
}

/// The prepared frames of one shard.
struct Load {
    log: LogId,
    frames: Vec<u8>,
}

impl Load {
    fn new(shard: u16, record_bytes: u32) -> Load {
        let (origin, shard) = (OriginId(1), ShardId(shard));
        let (log, mut builder) = (LogId { origin, shard }, BatchBuilder::new());
        builder.push(&Record::new(1, &vec![7; record_bytes as usize]));
        let (batch, mut frames) = (builder.finish(), Vec::new());
        let append = Body::Append(Append {
            level: Level::Quorum.number(),
            timeout_ms: 10_000,
        });
        for correlation in 1..=(BURSTS * BURST) as u64 {
            append.encode_to(&mut frames, correlation, log, batch.len());
            frames.extend(&batch);
        }
        Load { log, frames }
    }

    /// Keeps two bursts in flight. Returns the number of acknowledged requests.
    fn send(&self, mut stream: Stream, until: Instant) -> io::Result<usize> {
        let ok = Body::AppendOk(AppendOk {
            base_offset: Offset(0),
            block: BlockNo(0),
            epoch: Epoch(0),
        });
        let answer_len = ok.encode(0, self.log, 0).len();
        let mut answers = vec![0; BURST * answer_len];
        let mut bursts = self.frames.chunks(self.frames.len() / BURSTS).cycle();
        let (mut sent, mut acked) = (0, 0);
        loop {
            while sent - acked < CONNECTION_REQUESTS && Instant::now() < until {
                stream.write_all(bursts.next().expect("a cycle has no end"))?;
                sent += BURST;
            }
            if acked == sent {
                return Ok(acked);
            }
            stream.read_exact(&mut answers)?;
            if answers
                .chunks(answer_len)
                .any(|it| it[KIND_AT] != ok.kind())
            {
                return Err(io::Error::other("the node refused an append"));
            }
            acked += BURST;
        }
    }
}

fn outcome(turns: &[Vec<Turn>]) -> Outcome {
    let names = ["1 core", "2 cores", "other, 1 core", "other, 2 cores"];
    let mut text = format!(
        "{:<16}{:>12}{:>16}\n",
        "node", "requests/s", "CPU ns/request"
    );
    for (name, turns) in names.iter().zip(turns) {
        let rate = median(&Vec::from_iter(turns.iter().map(|it| it.requests_per_s)));
        let cpu_ns = median(&Vec::from_iter(turns.iter().map(|it| it.cpu_ns)));
        let _ = writeln!(text, "{name:<16}{rate:>12.0}{cpu_ns:>16.0}");
    }
    let ratio = |one: usize, base: usize, of: fn(&Turn) -> f64| {
        let pairs = turns[one].iter().zip(&turns[base]);
        Ratio::of(&Vec::from_iter(pairs.map(|(one, base)| of(one) / of(base))))
    };
    let compared = [(1, 0), (0, 2), (3, 2)].into_iter();
    for (one, base) in compared.filter(|(_, base)| *base < turns.len()) {
        let rate = ratio(one, base, |it| it.requests_per_s);
        let cpu = ratio(one, base, |it| 1.0 / it.cpu_ns);
        let [rate, cpu] = [rate, cpu].map(|it| format!("{:.2} x ({})", it.estimate, it.range()));
        let (one, base) = (names[one], names[base]);
        let _ = writeln!(
            text,
            "{one} against {base}: {rate}; for each CPU second {cpu}"
        );
    }
    let gain = ratio(1, 0, |it| it.requests_per_s).estimate;
    let check = format!("two cores take {gain:.2} x the requests of one, goal {GAIN_LEAST}");
    Outcome {
        text,
        checks: vec![(gain >= GAIN_LEAST, check)],
        figures: serde_json::json!({ "nodes": names[..turns.len()], "turns": turns }),
    }
}
