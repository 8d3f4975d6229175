//! `lab tokens`: measures what a flood of wrong tokens costs the other clients of a node.
//!
//! Each wrong token comes on a new connection. The flood shares the machine with the nodes, so the
//! control cannot be silence: the same flood goes to a bystander, a node without load. The flood
//! changes its target ten times a second, so a slow moment of the machine hits both sides. Read
//! `bench/paired.rs` for the statistics.

use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use loadgen::Failure;
use loadgen::net::exchange;
use millrace_client::Failure as ClientFailure;
use millrace_client::driver::blocking::Client;
use millrace_client::driver::{ClientError, Credentials};
use millrace_wire::body::Append;
use millrace_wire::body::Body;
use millrace_wire::code::Code;
use millrace_wire::record::{BatchBuilder, Record};
use millrace_wire::types::{Level, LogId, OriginId, ShardId, whole};

use super::bench::paired::Ratio;
use super::cluster::Cluster;
use super::experiment::{Common, Outcome};
use super::{go_on, median, rest};
use crate::disk::space;
use crate::local::Setup;

/// The largest factor on the p99 of other clients that passes.
const P99_MOST: f64 = 1.1;
/// Threads of the flood and of the clients. Each waits for its answer, so one would fall behind.
const FLOOD_THREADS: u32 = 32;
const CLIENTS: u32 = 4;
const APPENDS_PER_S: u32 = 1_000;
const TURN_MS: u128 = 100;
/// The turns of this many seconds make one pair of percentiles.
const PAIR_S: u32 = 2;
/// New nodes prepare their files first.
const CALM: Duration = Duration::from_secs(3);

/// Flags of `tokens`.
#[derive(Args, Clone, Debug)]
pub struct TokensArgs {
    #[command(flatten)]
    common: Common,
    /// Wrong tokens a second
    #[arg(long, default_value_t = 1_000, value_parser = whole(4_u32, 10_000))]
    rate: u32,
    /// Pairs of measurements, of 2 s each
    #[arg(long, default_value_t = 30, value_parser = whole(6_u32, 1_000))]
    pairs: u32,
    /// Whether each wrong token follows a TLS handshake
    #[arg(long, default_value = "no", value_parser = ["yes", "no"])]
    tls: String,
}

/// A cluster, and the credentials that it refuses.
struct Target<'a> {
    cluster: &'a Cluster,
    wrong: Credentials,
}

/// Runs the experiment. Returns whether the goal is met.
pub fn tokens(args: &TokensArgs) -> Result<bool, Failure> {
    let setup = |nodes| Setup {
        nodes,
        shards: Some(1),
        ..Setup::default()
    };
    let seconds = f64::from(args.pairs * PAIR_S);
    let written_bytes = space::written(3, 4096, Some(APPENDS_PER_S.into()), seconds);
    args.common.run(&setup(3), written_bytes, |loaded| {
        let bystander = Cluster::up(loaded.paths(), &setup(1))?;
        measure(args, &[target(args, &bystander)?, target(args, loaded)?])
    })
}

fn measure(args: &TokensArgs, targets: &[Target; 2]) -> Result<Outcome, Failure> {
    rest(CALM)?;
    let (began, seconds) = (Instant::now(), args.pairs * PAIR_S);
    let (appends, refused) = thread::scope(|scope| {
        let loaded = targets[1].cluster;
        let times = |rate, threads, index| times(began, seconds * rate, rate, threads, index);
        let floods = (0..FLOOD_THREADS).map(|index| times(args.rate, FLOOD_THREADS, index));
        let floods = floods.map(|times| scope.spawn(move || flood(targets, times)));
        let floods: Vec<_> = floods.collect();
        let clients = (0..CLIENTS).map(|index| times(APPENDS_PER_S, CLIENTS, index));
        let clients = clients.map(|times| scope.spawn(move || append(loaded, began, times)));
        (joined(clients.collect()), joined(floods))
    });
    let rate = refused?.len() as f64 / began.elapsed().as_secs_f64();
    let p99_ms = percentiles(&appends?, args.pairs);
    let pairs = p99_ms[0].iter().zip(&p99_ms[1]);
    let ratio = Ratio::of(&pairs.map(|(aside, at)| at / aside).collect::<Vec<_>>());
    let [aside, at] = p99_ms.each_ref().map(|all| median(all));
    let cost = format!(
        "p99 of other clients: {aside:.2} ms with the flood aside, {at:.2} ms at their node; \
         ratio {:.3} ({}), goal below {P99_MOST}",
        ratio.estimate,
        ratio.range(),
    );
    let refusals = format!(
        "{rate:.0} wrong tokens a second refused (asked: {})",
        args.rate
    );
    Ok(Outcome {
        text: String::new(),
        checks: vec![
            (rate >= 0.97 * f64::from(args.rate), refusals),
            (ratio.estimate < P99_MOST, cost),
        ],
        figures: serde_json::json!({ "p99_ms": p99_ms, "ratio": ratio, "tokens_per_s": rate }),
    })
}

fn target<'a>(args: &TokensArgs, cluster: &'a Cluster) -> Result<Target<'a>, Failure> {
    let base = match &args.tls[..] {
        "yes" => cluster.tls()?,
        _ => Credentials::default(),
    };
    let wrong = base.token("wrong").map_err(Failure::failed)?;
    Ok(Target { cluster, wrong })
}

/// Which target has its turn at this time after the beginning.
fn side_at(time: Duration) -> usize {
    (time.as_millis() / TURN_MS % 2) as usize
}

/// One thread's share of `count` events at `rate` a second. Sleeps until each is due, and then
/// yields the time after `began`.
fn times(
    began: Instant,
    count: u32,
    rate: u32,
    threads: u32,
    index: u32,
) -> impl Iterator<Item = Duration> {
    (index..count).step_by(threads as usize).map(move |number| {
        let due = Duration::from_secs(number.into()) / rate;
        thread::sleep(due.saturating_sub(began.elapsed()));
        began.elapsed()
    })
}

type Thread<'a, T> = thread::ScopedJoinHandle<'a, Result<Vec<T>, Failure>>;

fn joined<T>(threads: Vec<Thread<'_, T>>) -> Result<Vec<T>, Failure> {
    let mut all = Vec::new();
    for thread in threads {
        all.extend(thread.join().expect("a panic ends it")?);
    }
    Ok(all)
}

/// Sends a wrong token at each time. Returns the times.
fn flood(
    targets: &[Target; 2],
    times: impl Iterator<Item = Duration>,
) -> Result<Vec<Duration>, Failure> {
    // The flood stands for other machines, so it takes no CPU time that a node wants.
    // SAFETY: takes integers; on Linux, id 0 is the calling thread.
    unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, 19) };
    let send = |time| {
        go_on()?;
        let target = &targets[side_at(time)];
        match Client::connect_with(&target.cluster.addresses()[0], &target.wrong) {
            Err(ClientError::Failed(ClientFailure::Refused {
                code: Some(Code::WrongToken),
                ..
            })) => Ok(time),
            other => Err(Failure::Failed(format!("a wrong token got: {other:?}"))),
        }
    };
    times.map(send).collect()
}

/// Appends a record of 1 KiB at each time. Returns the times, and how long each append took.
fn append(
    cluster: &Cluster,
    began: Instant,
    times: impl Iterator<Item = Duration>,
) -> Result<Vec<[Duration; 2]>, Failure> {
    let (origin, shard) = (OriginId(1), ShardId(0));
    let (log, mut builder) = (LogId { origin, shard }, BatchBuilder::new());
    builder.push(&Record::new(1, &[7; 1024]));
    let append = Body::Append(Append {
        level: Level::Quorum.number(),
        timeout_ms: 2_000,
    });
    let frame = [append.encode(0, log, builder.len()), builder.finish()].concat();
    let mut stream = exchange::to_leader(cluster.addresses(), log).map_err(Failure::failed)?;
    let send = |time| {
        go_on()?;
        stream.write_all(&frame).map_err(Failure::failed)?;
        exchange::answer(&mut stream).map_err(Failure::failed)?;
        Ok([time, began.elapsed() - time])
    };
    times.map(send).collect()
}

/// For each side, the p99 of each pair in milliseconds.
fn percentiles(appends: &[[Duration; 2]], pairs: u32) -> [Vec<f64>; 2] {
    let mut all = [0, 1].map(|_| vec![Vec::new(); pairs as usize]);
    for [time, took] in appends {
        let pair = (time.as_secs() / u64::from(PAIR_S)).min(u64::from(pairs) - 1);
        all[side_at(*time)][pair as usize].push(took.as_secs_f64() * 1000.0);
    }
    let p99 = |mut ms: Vec<f64>| {
        ms.sort_by(f64::total_cmp);
        ms.get(ms.len() * 99 / 100).copied().unwrap_or(f64::NAN)
    };
    all.map(|side| side.into_iter().map(p99).collect())
}
