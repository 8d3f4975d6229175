//! `lab star-wan`: the lag of a distant mirror, and its cost to the primary and the line.
//!
//! Each round loads a plain cluster, then the star, then a second plain cluster as a control.
//! A feed measures its lag from a block's append to the mirror's ack, so it includes the way back.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use loadgen::Failure;
use loadgen::load::report::Report;
use loadgen::net::exchange;
use millrace_node::status_json::Link;
use millrace_wire::types::whole;

use super::{Check, PATIENCE, Star, apart, files_check, run};
use crate::cluster::Cluster;
use crate::disk::space;
use crate::load::Load;
use crate::local::Setup;
use crate::{Paths, median, prove, rest, say};

const PRESET: &str = "link.preset=wan";
const LAG_MS: f64 = 60.0;
/// Batches make the backlog uneven. A smaller rise than this is not growth.
const NOISE_MS: f64 = 15.0;
const P99_TIMES: f64 = 1.2;
const BYTES_TIMES: f64 = 1.05;

/// Flags of `star-wan`.
#[derive(Args, Clone, Debug)]
pub struct WanArgs {
    #[command(flatten)]
    paths: Paths,
    /// Rounds of three turns
    #[arg(long, default_value_t = 15, value_parser = whole(1_u64, 100))]
    rounds: u64,
    /// Measured seconds of each turn
    #[arg(long, default_value_t = 4, value_parser = whole(2_u64, 3600))]
    seconds: u64,
    /// Records of 100 bytes a second
    #[arg(long, default_value_t = 20_000, value_parser = whole(1_000_u64, 1_000_000))]
    rate: u64,
    /// An existing folder on another disk for the secondary's files, such as /dev/shm
    #[arg(long)]
    secondary_dir: Option<PathBuf>,
}

#[derive(Default)]
struct Seen {
    /// The median lag of the slowest feed.
    lag_ms: f64,
    /// The feeds' backlog in milliseconds of load, in the first and last third of each turn.
    backlog_ms: [Vec<f64>; 2],
    /// The p99 of each round: alone, with the mirror, and the control.
    p99_ms: [Vec<f64>; 3],
    /// Both directions, heartbeats included.
    line_bytes: u64,
    log_bytes: u64,
}

/// Runs the experiment. Returns whether every check passed.
pub fn wan(args: &WanArgs) -> Result<bool, Failure> {
    let lasts_s = (args.rounds * (args.seconds + 1)) as f64;
    // A round writes 12 copies, and the plain clusters need their own first segments.
    let bytes = space::written(12, 100, Some(args.rate as f64), lasts_s) + (4 << 30);
    if let Some(dir) = args.secondary_dir.as_ref().filter(|dir| !dir.is_dir()) {
        return Err(Failure::BadInput(format!(
            "--secondary-dir {}: no such folder; name an existing one",
            dir.display()
        )));
    }
    // It is removed after the nodes have stopped.
    let mut secondary_files = None;
    run(&args.paths, &[PRESET], bytes, |nodes, star| {
        if let Some(dir) = &args.secondary_dir {
            secondary_files = Some(apart::move_secondary(nodes, dir)?);
            star.catch_up(PATIENCE)?;
        }
        let setup = Setup {
            settings: vec![PRESET.to_owned()],
            ..Setup::default()
        };
        let up = || Cluster::up(nodes.paths(), &setup);
        let (plain, second) = (up()?, up()?);
        apart::split_cpus(&[nodes, &plain, &second])?;
        let load = steady_load(args.rate, args.seconds);
        let (mut seen, mut last) = (Seen::default(), Report::default());
        let mut slow_turns = Vec::new();
        for round in 1..=args.rounds {
            let (alone, _) = turn(&load, &plain, args.rate)?;
            let (line_bytes, log_bytes) = (star.line.bytes(), written(star)?);
            let (mirrored, backlog) = turn(&load, nodes, args.rate)?;
            star.catch_up(PATIENCE)?;
            seen.line_bytes += star.line.bytes() - line_bytes;
            seen.log_bytes += written(star)? - log_bytes;
            let third = backlog.len().div_ceil(3);
            seen.backlog_ms[0].extend(&backlog[..third]);
            seen.backlog_ms[1].extend(&backlog[backlog.len() - third..]);
            let (control, _) = turn(&load, &second, args.rate)?;
            let p99 = [&alone, &mirrored, &control].map(|it| it.latency_ms(|all| all.p99));
            say(&format!(
                "round {round}: p99 alone, mirrored, control: {p99:.1?} ms"
            ));
            for (all, ms) in seen.p99_ms.iter_mut().zip(p99) {
                all.push(ms);
            }
            let turns = [&alone, &mirrored].map(|report| all_acked(report, args.rate));
            slow_turns.extend(turns.into_iter().filter(|(holds, _)| !holds));
            last = mirrored;
        }
        for feed in feeds(nodes)? {
            let p50_ms = feed.lag_percentiles_us.p50 as f64 / 1e3;
            seen.lag_ms = seen.lag_ms.max(p50_ms);
        }
        let mut checks = checks(&seen);
        checks.extend(slow_turns);
        checks.push(files_check(prove(nodes, &last)?));
        Ok(checks)
    })
}

/// Records of 100 bytes at a fixed rate, after one second of warm-up.
pub(super) fn steady_load(rate: u64, seconds: u64) -> Load {
    Load::new(
        &format!("--rate {rate} --connections 6"),
        1.0,
        seconds as f64,
    )
}

/// Whether a [`steady_load`] sent its records on time and got an ack for each.
pub(super) fn all_acked(report: &Report, rate: u64) -> Check {
    let (acked, sent) = (report.acked, report.appended);
    let reached = report.records_per_s.unwrap_or(0.0);
    let is_whole = report.seconds >= 0.95 * report.asked_s && reached >= 0.95 * rate as f64;
    let text = format!("{acked} of {sent} records acked, {reached:.0} a second (asked: {rate})");
    (acked == sent && is_whole, text)
}

/// Runs the load and samples the backlog. Plain clusters are asked too, for a fair comparison.
fn turn(load: &Load, nodes: &Cluster, rate: u64) -> Result<(Report, Vec<f64>), Failure> {
    let running = load.start(nodes)?;
    rest(Duration::from_secs_f64(load.warmup_s))?;
    let (start, mut backlog_ms) = (Instant::now(), Vec::new());
    while start.elapsed().as_secs_f64() < load.seconds {
        let records: u64 = feeds(nodes)?.iter().map(|feed| feed.lag.records).sum();
        backlog_ms.push(1e3 * records as f64 / rate as f64);
        rest(Duration::from_millis(500))?;
    }
    Ok((running.finish()?, backlog_ms))
}

fn feeds(nodes: &Cluster) -> Result<Vec<Link>, Failure> {
    let mut feeds = Vec::new();
    for address in nodes.addresses() {
        let status = exchange::status(address).map_err(Failure::failed)?;
        feeds.extend(status.feeds);
    }
    Ok(feeds)
}

/// Bytes of one copy of all logs.
fn written(star: &Star) -> Result<u64, Failure> {
    let status = star.status(1)?;
    let logs = status.shards.iter();
    Ok(logs.map(|log| log.counters.bytes_written).sum())
}

fn checks(seen: &Seen) -> Vec<Check> {
    let [early, late] = seen.backlog_ms.each_ref().map(|all| median(all));
    let [alone, mirrored, control] = seen.p99_ms.each_ref().map(|all| median(all));
    let (lag, line, log) = (seen.lag_ms, seen.line_bytes, seen.log_bytes);
    let (slower, more) = (mirrored / alone, line as f64 / log as f64);
    vec![
        (
            lag > 0.0 && lag <= LAG_MS,
            format!("lag p50 of the slowest feed: {lag:.1} ms (allowed: {LAG_MS})"),
        ),
        (
            late <= early + NOISE_MS,
            format!(
                "backlog: {early:.0} ms of load early in a turn, {late:.0} ms late (allowed: \
                 {NOISE_MS} more)"
            ),
        ),
        (
            slower <= P99_TIMES,
            format!(
                "p99 of appends: {mirrored:.1} ms with a mirror, {alone:.1} ms without: \
                 {slower:.2} x (allowed: {P99_TIMES}); control: {:.2} x",
                control / alone
            ),
        ),
        (
            line > 0 && more <= BYTES_TIMES,
            format!("{line} bytes on the line, {log} of log: {more:.3} x (allowed: {BYTES_TIMES})"),
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::experiment::failed;

    #[test]
    fn each_bound_fails_alone_and_missing_figures_fail() {
        let judge = |lag_ms, late_ms, p99_ms, line_bytes| {
            failed(&checks(&Seen {
                lag_ms,
                backlog_ms: [vec![45.0], vec![late_ms]],
                p99_ms: [vec![10.0], vec![p99_ms], vec![20.0]],
                line_bytes,
                log_bytes: 100,
            }))
        };
        assert!(judge(60.0, 50.0, 12.0, 105).is_empty());
        assert_eq!(judge(61.0, 50.0, 12.0, 105), [0]);
        assert_eq!(judge(60.0, 61.0, 12.0, 105), [1]);
        assert_eq!(judge(60.0, 50.0, 12.1, 105), [2]);
        assert_eq!(judge(60.0, 50.0, 12.0, 106), [3]);
        assert_eq!(failed(&checks(&Seen::default())), [0, 2, 3]);
    }
}
