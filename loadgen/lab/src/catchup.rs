//! `lab catchup`: measures how much a full catch-up slows live appends.
//!
//! One shard gets a steady load at a fraction of its maximum rate. Windows alternate: one with all
//! nodes in sync, one in which an erased follower catches up. The verdict is the median ratio of
//! their p99 latencies. A window counts only if the follower is still behind at its end. Retention
//! keeps all catch-ups about equally long.

use std::fmt::Write as _;
use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use loadgen::Failure;
use loadgen::net::nodes::NodeStatus;
use loadgen::output::grouped;
use millrace_node::status_json::LinkState;
use millrace_wire::types::whole;
use serde::Serialize;

use super::cluster::Cluster;
use super::experiment::{Common, Outcome};
use super::load::Load;
use super::{go_on, median, say};
use crate::local::Setup;

/// The node that leads the only shard, and the one that is emptied.
const LEADER: u16 = 1;
const EMPTIED: u16 = 3;
/// What a catch-up may do to the p99 of appends.
const MOST_RATIO: f64 = 2.0;
/// Bytes of the log that are kept: more than a window's worth at any pace worth setting.
const KEPT_BYTES: u64 = 3 << 30;
/// How long the load fills the log, and shows what it can take.
const FILL_S: f64 = 15.0;
/// How long a catch-up may take.
const LONGEST: Duration = Duration::from_secs(300);

/// Flags of `catchup`.
#[derive(Args, Clone, Debug)]
pub struct CatchupArgs {
    #[command(flatten)]
    common: Common,
    /// Pairs of windows
    #[arg(long, default_value_t = 5, value_parser = whole(1_u64, 50))]
    pairs: u64,
    /// Seconds of a window
    #[arg(long, default_value_t = 10, value_parser = whole(3_u64, 600))]
    seconds: u64,
    /// Percent of the highest rate that the load runs at
    #[arg(long, default_value_t = 20, value_parser = whole(1_u64, 90))]
    percent: u64,
    /// Catch-up rate limit, bytes a second (link.catch_up_bytes_per_s); default: the node's
    #[arg(long)]
    pace: Option<u64>,
}

/// One pair of windows.
#[derive(Clone, Copy, Debug, Serialize)]
struct Pair {
    /// p99 of appends with all nodes up, milliseconds.
    alone_ms: f64,
    /// p99 of appends during a catch-up, milliseconds.
    beside_ms: f64,
    /// Bytes a second that the follower took in during the window.
    caught_bytes_per_s: f64,
    /// How long the whole catch-up took, seconds.
    took_s: f64,
}

/// Runs the experiment. Returns whether the median ratio is within the bound.
pub fn catchup(args: &CatchupArgs) -> Result<bool, Failure> {
    let mut settings = vec![
        "log.retention=\"fifo\"".to_owned(),
        format!("log.retention_bytes={KEPT_BYTES}"),
    ];
    settings.extend(
        args.pace
            .map(|pace| format!("link.catch_up_bytes_per_s={pace}")),
    );
    let setup = Setup {
        shards: Some(1),
        settings,
        ..Setup::default()
    };
    // The files of three nodes, and those that a follower had before.
    let written_bytes = 4 * KEPT_BYTES;
    (args.common).run(&setup, written_bytes, |cluster| measure(args, cluster))
}

fn measure(args: &CatchupArgs, cluster: &Cluster) -> Result<Outcome, Failure> {
    say("filling the log, as fast as it goes");
    let mut most = f64::INFINITY;
    while log_bytes(cluster)? < KEPT_BYTES * 9 / 10 {
        let report = load("max", FILL_S, 60).run(cluster)?;
        most = most.min(report.records_per_s.unwrap_or_default());
    }
    let rate = (most * args.percent as f64 / 100.0).max(100.0);
    let rate = format!("{rate:.0}");
    say(&format!(
        "{most:.0} records of 1 KiB a second at most; load: {rate}"
    ));
    let mut pairs = Vec::new();
    for number in 1..=args.pairs {
        let pair = pair(args, cluster, &rate)?;
        say(&line(number, &pair));
        pairs.push(pair);
    }
    let ratio = median(&Vec::from_iter(pairs.iter().map(Pair::ratio)));
    let text = format!(
        "at {} records of 1 KiB a second ({} percent of the maximum), a catch-up raises the p99 \
         {ratio:.2} times in the median (allowed: {MOST_RATIO}; a lower pace lowers it)",
        grouped(rate.parse().unwrap_or_default()),
        args.percent,
    );
    Ok(Outcome {
        text: table(&pairs),
        checks: vec![(ratio <= MOST_RATIO, text)],
        figures: serde_json::json!({ "rate": rate, "pairs": pairs, "median": ratio }),
    })
}

fn load(rate: &str, seconds: f64, settle_s: u64) -> Load {
    let flags = format!("--record-bytes 1024 --rate {rate} --settle {settle_s}");
    Load::new(&flags, 2.0, seconds)
}

fn pair(args: &CatchupArgs, cluster: &Cluster, rate: &str) -> Result<Pair, Failure> {
    let window = |settle_s| load(rate, args.seconds as f64, settle_s);
    let alone = window(60).run(cluster)?;
    let aside = cluster.restart_emptied(EMPTIED)?;
    let began = Instant::now();
    while lacks(cluster)?.is_none_or(|records| records == 0) {
        pause_or_time_out(began, "the erased follower is not catching up")?;
    }
    let before = held(cluster)?;
    let window_began = Instant::now();
    let beside = window(0).run(cluster)?;
    let (caught, lasted) = (held(cluster)? - before, window_began.elapsed());
    fs::remove_dir_all(&aside).map_err(Failure::failed)?;
    if lacks(cluster)? == Some(0) {
        let text = "the catch-up finished before the window ended: lower --pace or --seconds";
        return Err(Failure::failed(text));
    }
    while lacks(cluster)? != Some(0) {
        pause_or_time_out(began, "the catch-up did not finish in time")?;
    }
    Ok(Pair {
        alone_ms: alone.latency_ms(|latency| latency.p99),
        beside_ms: beside.latency_ms(|latency| latency.p99),
        caught_bytes_per_s: caught as f64 / lasted.as_secs_f64(),
        took_s: began.elapsed().as_secs_f64(),
    })
}

fn pause_or_time_out(began: Instant, what: &str) -> Result<(), Failure> {
    go_on()?;
    if began.elapsed() > LONGEST {
        return Err(Failure::failed(format!("{what} within {LONGEST:?}")));
    }
    thread::sleep(Duration::from_millis(200));
    Ok(())
}

/// Records that the emptied follower lacks, as the leader sees it; none while there is no link.
fn lacks(cluster: &Cluster) -> Result<Option<u64>, Failure> {
    let status = ask(cluster, LEADER)?;
    let links = status.links();
    let link = links.iter().find(|link| link.peer == u64::from(EMPTIED));
    let connected = link.filter(|link| link.status != LinkState::Disconnected);
    Ok(connected.map(|link| link.lag_records))
}

/// Bytes of blocks that the emptied follower took in on its connection.
fn held(cluster: &Cluster) -> Result<u64, Failure> {
    Ok(ask(cluster, EMPTIED)?.granted_used_bytes())
}

fn ask(cluster: &Cluster, node: u16) -> Result<NodeStatus, Failure> {
    NodeStatus::ask(&cluster.address(node)).map_err(Failure::failed)
}

/// Bytes of the leader's segment files.
fn log_bytes(cluster: &Cluster) -> Result<u64, Failure> {
    let mut bytes = 0;
    let logs = fs::read_dir(cluster.data_of(LEADER)).map_err(Failure::failed)?;
    for log in logs {
        let path = log.map_err(Failure::failed)?.path();
        if !path.join("checkpoint").is_file() {
            continue;
        }
        for file in fs::read_dir(&path).into_iter().flatten() {
            // A file may be trimmed meanwhile.
            bytes += file
                .and_then(|file| file.metadata())
                .map_or(0, |found| found.len());
        }
    }
    Ok(bytes)
}

impl Pair {
    fn ratio(&self) -> f64 {
        self.beside_ms / self.alone_ms.max(0.001)
    }
}

fn line(number: u64, pair: &Pair) -> String {
    format!(
        "{number:>4} {:>10.1} {:>10.1} {:>7.2} {:>12.1} {:>8.1}",
        pair.alone_ms,
        pair.beside_ms,
        pair.ratio(),
        pair.caught_bytes_per_s / 1e6,
        pair.took_s
    )
}

fn table(pairs: &[Pair]) -> String {
    let mut out = format!(
        "{:>4} {:>10} {:>10} {:>7} {:>12} {:>8}\n",
        "pair", "p99 ms", "beside ms", "ratio", "caught MB/s", "took s"
    );
    for (number, pair) in (1..).zip(pairs) {
        let _ = writeln!(out, "{}", line(number, pair));
    }
    out
}
