//! `lab reach`: measures the gateway, a shared producer, and what cursors cost a load.
//!
//! In each, two sides take short turns on one cluster, so a slow moment of the machine hits both.
//! Read `bench/paired.rs` for the statistics.

mod sharing;

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use loadgen::Failure;
use loadgen::net::nodes::Process;
use millrace_client::NewRecord;
use millrace_client::driver::blocking::{Cursors, Producer};
use millrace_client::driver::{CursorSetting, CursorsConfig, ProducerConfig};
use millrace_wire::types::whole;

use super::bench::paired::Ratio;
use super::child::Child;
use super::cluster::Cluster;
use super::experiment::{Check, Common, Outcome};
use super::load::Load;
use super::{go_on, median, rest};
use crate::local::Setup;
use crate::local::process::withhold_credentials;

/// The least share of the Rust client's rate that the gateway must reach.
const GATEWAY_LEAST: f64 = 0.5;
/// The most CPU seconds that the gateway may use for a million records.
const CPU_MOST_S: f64 = 0.6;
/// The least share of its rate that a load must keep beside the cursors.
const CURSORS_LEAST: f64 = 0.97;
const SHARDS: u16 = 3;
/// Bytes of each log that retention keeps.
const KEPT_BYTES: u64 = 256 << 20;
/// Threads that each wait for their request.
const SENDERS: u16 = 6;
const RECORDS: usize = 1000;
const VALUE: [u8; 100] = [b'x'; 100];
/// Cursors, and commits a second.
const CURSORS: u16 = 64;
const TURN: Duration = Duration::from_millis(500);
/// New nodes prepare their files first, and retention begins to trim.
const WARMUP: Duration = Duration::from_secs(6);

/// Flags of `reach`.
#[derive(Args, Clone, Debug)]
pub struct ReachArgs {
    #[command(flatten)]
    common: Common,
    /// Pairs of turns in each measurement, of 1 s each
    #[arg(long, default_value_t = 60, value_parser = whole(6_u32, 1_000))]
    pairs: u32,
    /// The folder of another build, whose gateway is the control instead of the Rust client
    #[arg(long)]
    from: Option<PathBuf>,
}

/// Runs the experiment. Returns whether the goals are met.
pub fn reach(args: &ReachArgs) -> Result<bool, Failure> {
    let setup = Setup {
        shards: Some(SHARDS),
        settings: vec![
            "log.retention=fifo".to_owned(),
            format!("log.retention_bytes={KEPT_BYTES}"),
        ],
        ..Setup::default()
    };
    let written_bytes = u64::from(setup.nodes * SHARDS) * KEPT_BYTES;
    args.common.run(&setup, written_bytes, |cluster| {
        let (gateway, cpu_s) = gateway(cluster, args.from.as_deref(), args.pairs)?;
        let (shared, text) = sharing::measure(cluster, args.pairs)?;
        let control = args
            .from
            .as_ref()
            .map_or("Rust transactions", |_| "other gateway");
        let cursors = cursors(cluster, args.pairs)?;
        let cpu = format!(
            "gateway's CPU seconds a million records: {cpu_s:.2}, goal at most {CPU_MOST_S}"
        );
        Ok(Outcome {
            text,
            checks: vec![
                reaches([control, "gateway"], &gateway, GATEWAY_LEAST),
                (cpu_s <= CPU_MOST_S, cpu),
                reaches(["load alone", "beside cursors"], &cursors, CURSORS_LEAST),
            ],
            figures: serde_json::json!({
                "gateway": gateway, "cpu_s": cpu_s, "cursors": cursors, "shared": shared
            }),
        })
    })
}

/// Records a second of the control and of the other side, in each pair of turns.
type Rates = Vec<[f64; 2]>;

fn in_turns(
    pairs: u32,
    mut turn: impl FnMut(usize) -> Result<f64, Failure>,
) -> Result<Rates, Failure> {
    let pair = |number: usize| {
        let mut rates = [0.0; 2];
        for side in [number % 2, 1 - number % 2] {
            go_on()?;
            rates[side] = turn(side)?;
        }
        Ok(rates)
    };
    (0..pairs as usize).map(pair).collect()
}

/// Whether the second side reaches this share of the first.
fn reaches(sides: [&str; 2], rates: &Rates, least: f64) -> Check {
    let (ratio, text) = compared(sides, rates);
    (ratio >= least, format!("{text}, goal at least {least}"))
}

/// The second side's rate as a share of the first's, and all figures as text.
fn compared([first, second]: [&str; 2], rates: &Rates) -> (f64, String) {
    let rate = |side: usize| median(&Vec::from_iter(rates.iter().map(|it| it[side])));
    let ratio = Ratio::of(&Vec::from_iter(rates.iter().map(|it| it[1] / it[0])));
    let text = format!(
        "records/s: {first} {:.0}, {second} {:.0}; ratio {:.3} ({})",
        rate(0),
        rate(1),
        ratio.estimate,
        ratio.range()
    );
    (ratio.estimate, text)
}

/// Runs `work` on so many threads, and adds up what they return.
fn on_threads(
    count: u16,
    work: impl Fn(u16) -> Result<usize, Failure> + Sync,
) -> Result<usize, Failure> {
    thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> = (0..count).map(|it| scope.spawn(move || work(it))).collect();
        threads
            .into_iter()
            .map(|it| it.join().expect("a panic ends it"))
            .sum()
    })
}

/// Starts the gateway of a build.
fn start(cluster: &Cluster, bin: &Path, address: &str, name: &str) -> Result<Child, Failure> {
    let mut command = Command::new(bin.join("millrace"));
    command.args([
        "gateway",
        "--listen",
        address,
        "--node",
        &cluster.seeds().join(","),
    ]);
    withhold_credentials(&mut command);
    Child::start(&mut command, cluster.dir(), name, Duration::ZERO)
}

/// The rates, and the gateway's CPU seconds for a million records.
fn gateway(cluster: &Cluster, other: Option<&Path>, pairs: u32) -> Result<(Rates, f64), Failure> {
    let own = cluster.spare_address();
    let second = own.replace("127.0.0.1", "127.0.0.2");
    let process = start(cluster, &cluster.paths().bin, &own, "gateway")?;
    let control = other.map(|bin| start(cluster, bin, &second, "other-gateway"));
    let _control = control.transpose()?;
    let addresses = [other.map(|_| &second), Some(&own)];
    let producer = Producer::connect(cluster.seeds(), &ProducerConfig::new());
    let producer = producer.map_err(Failure::failed)?;
    let body = [&VALUE[..], b"\n"].concat().repeat(RECORDS);
    let send = |address: Option<&String>, sender: u16, until: Instant| {
        let (shard, mut records) = (sender % SHARDS, 0);
        let stream = address.map(TcpStream::connect).transpose();
        let mut stream = stream.map_err(Failure::failed)?.map(BufReader::new);
        while Instant::now() < until {
            if let Some(stream) = &mut stream {
                post(stream, shard, &body).map_err(Failure::failed)?;
            } else {
                let mut transaction = producer.transaction(shard);
                (0..RECORDS).for_each(|_| transaction.push(NewRecord::new(&VALUE[..])));
                transaction.commit().map_err(Failure::failed)?;
            }
            records += RECORDS;
        }
        Ok(records)
    };
    let until = Instant::now() + WARMUP;
    on_threads(SENDERS, |sender| send(None, sender, until))?;
    let mut posted = 0;
    let rates = in_turns(pairs, |side| {
        let began = Instant::now();
        let records = on_threads(SENDERS, |sender| {
            send(addresses[side], sender, began + TURN)
        })?;
        posted += side * records;
        Ok(records as f64 / began.elapsed().as_secs_f64())
    })?;
    let cpu_s = Process::read(process.pid()).map_err(Failure::failed)?.cpu_s;
    Ok((rates, cpu_s / posted as f64 * 1e6))
}

/// Fails unless all lines of the body are acknowledged.
fn post(stream: &mut BufReader<TcpStream>, shard: u16, body: &[u8]) -> io::Result<()> {
    let len = body.len();
    let head = format!(
        "POST /v1/shards/{shard} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {len}\r\n\r\n"
    );
    stream
        .get_mut()
        .write_all(&[head.as_bytes(), body].concat())?;
    // The body of every answer is one line of JSON.
    let mut lines = stream.by_ref().lines();
    let answer = lines.find(|line| !line.as_ref().is_ok_and(|it| !it.starts_with('{')));
    match answer.transpose()?.unwrap_or_default() {
        answer
            if answer.starts_with("{\"shard\"") && answer.ends_with(&format!(":{RECORDS}}}")) =>
        {
            Ok(())
        }
        answer => Err(io::Error::other(format!("the gateway answers `{answer}`"))),
    }
}

/// The rates of one full load. In every other turn the cursors move to the end, evenly spread.
fn cursors(cluster: &Cluster, pairs: u32) -> Result<Rates, Failure> {
    let cursors = Cursors::connect(cluster.seeds(), &CursorsConfig::new());
    let cursors = cursors.map_err(Failure::failed)?;
    let load = Load::new("", 0.0, 2.0 * f64::from(pairs) + 60.0);
    let mut running = load.start(cluster)?;
    rest(WARMUP)?;
    let committed = || {
        let ends =
            (0..SHARDS).map(|shard| Ok(cursors.offsets(shard).map_err(Failure::failed)?.end));
        Ok::<_, Failure>((ends.sum::<Result<u64, Failure>>()?, Instant::now()))
    };
    let mut half = 0;
    let rates = in_turns(pairs, |side| {
        let (before, began) = committed()?;
        half = (half + side as u16) % 2;
        on_threads(CURSORS / 2, |thread| {
            thread::sleep(TURN * thread.into() / u32::from(CURSORS / 2));
            let number = 2 * thread + half;
            if side == 1 {
                let name = format!("reader-{number}");
                cursors
                    .set(number % SHARDS, &name, CursorSetting::end())
                    .map_err(Failure::failed)?;
            }
            Ok(0)
        })?;
        let (after, ended) = committed()?;
        Ok((after - before) as f64 / (ended - began).as_secs_f64())
    })?;
    if running.has_ended()? {
        running.finish()?;
        return Err(Failure::failed("the load ended early"));
    }
    Ok(rates)
}
