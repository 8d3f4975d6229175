//! `lab star-stall`: suspends the whole secondary under load.
//!
//! Each node of the primary leads one shard, so it has one feed. Its memory may grow as much as for
//! a suspended follower in `../stall.rs`. The kernel's peak figure also covers the catch-up.

use std::time::{Duration, Instant};

use clap::Args;
use loadgen::Failure;
use loadgen::net::nodes::Process;
use millrace_wire::limits::INITIAL_CREDIT_BYTES;
use millrace_wire::types::whole;

use super::wan::{all_acked, steady_load};
use super::{Check, PATIENCE, files_check, nodes_of, run};
use crate::disk::space;
use crate::stall::{MORE_BYTES, Stopped, rss};
use crate::{Paths, prove, rest, say};

/// Seconds of load before the stop, and after it.
const AROUND_S: u64 = 10;

/// Flags of `star-stall`.
#[derive(Args, Clone, Debug)]
pub struct StarStallArgs {
    #[command(flatten)]
    paths: Paths,
    /// Seconds that the secondary is stopped
    #[arg(long, default_value_t = 600, value_parser = whole(1_u64, 3600))]
    seconds: u64,
    /// Records of 100 bytes a second
    #[arg(long, default_value_t = 50_000, value_parser = whole(1_000_u64, 1_000_000))]
    rate: u64,
}

/// Runs the experiment. Returns whether every check passed.
pub fn stall(args: &StarStallArgs) -> Result<bool, Failure> {
    let load = steady_load(args.rate, args.seconds + 2 * AROUND_S);
    let bytes = space::written(6, 100, Some(args.rate as f64), load.seconds);
    run(&args.paths, &[], bytes, |nodes, star| {
        let pids = |cluster| nodes_of(cluster).map(|node| nodes.pid(node));
        let primary = pids(1).collect::<Result<Vec<_>, _>>()?;
        let memory = || {
            primary
                .iter()
                .map(|pid| rss(*pid))
                .collect::<Result<Vec<_>, _>>()
        };
        let running = load.start(nodes)?;
        rest(Duration::from_secs(AROUND_S))?;
        let before = memory()?;
        let stopped = pids(2).map(|pid| Stopped::stop(pid?));
        let stopped = stopped.collect::<Result<Vec<_>, _>>()?;
        for second in (0..args.seconds).step_by(10) {
            let mib: Vec<u64> = memory()?.iter().map(|bytes| bytes >> 20).collect();
            say(&format!(
                "{second:>5} s stopped: the primary uses {mib:?} MiB"
            ));
            rest(Duration::from_secs(10.min(args.seconds - second)))?;
        }
        drop(stopped);
        let resumed = Instant::now();
        say("== secondary resumed; waiting for the load to end and the mirrors to catch up");
        let report = running.finish()?;
        let lag = match star.catch_up(PATIENCE + Duration::from_secs(args.seconds)) {
            Ok(_) => (
                true,
                format!("lag 0 within {:.0?} of resuming", resumed.elapsed()),
            ),
            Err(Failure::Failed(text) | Failure::BadInput(text)) => (false, text),
        };
        let peak = |pid: &u32| Process::read(*pid).map(|process| process.rss_max);
        let peaks: Result<Vec<u64>, _> = primary.iter().map(peak).collect();
        Ok(vec![
            bounded(&before, &peaks.map_err(Failure::failed)?),
            all_acked(&report, args.rate),
            lag,
            files_check(prove(nodes, &report)?),
        ])
    })
}

/// Judges the resident bytes of each node, before the stop and at their peak.
fn bounded(before: &[u64], peaks: &[u64]) -> Check {
    let grown = |(peak, before): (&u64, &u64)| peak.saturating_sub(*before).div_ceil(1 << 20);
    let grown: Vec<u64> = peaks.iter().zip(before).map(grown).collect();
    let most = (INITIAL_CREDIT_BYTES + MORE_BYTES) >> 20;
    let text = format!("the primary's nodes grew by {grown:?} MiB (allowed: {most})");
    (grown.iter().all(|mib| *mib <= most), text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use loadgen::load::report::Report;

    #[test]
    fn growing_memory_and_missing_acks_fail() {
        assert!(bounded(&[0, 10 << 20], &[0, 58 << 20]).0);
        assert!(!bounded(&[0, 10 << 20], &[0, 59 << 20]).0);
        let judge = |acked, rate, seconds| {
            let report = Report {
                appended: 1_000,
                acked,
                records_per_s: Some(rate),
                seconds,
                asked_s: 10.0,
                ..Report::default()
            };
            all_acked(&report, 100).0
        };
        assert!(judge(1_000, 100.0, 10.0));
        assert!(!judge(999, 100.0, 10.0));
        assert!(!judge(1_000, 90.0, 10.0));
        assert!(!judge(1_000, 100.0, 5.0), "the load ended early");
    }
}
