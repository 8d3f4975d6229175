//! `lab stall`: suspends a follower under load and measures the cost to the other nodes.
//!
//! There is one shard, so the suspended node leads nothing. The leader's memory may grow only by
//! the link's credit plus a margin. The link must report the stall within seconds, and the other
//! follower must carry the load. Once resumed, the follower must catch up to identical bytes. It is
//! resumed even if the experiment fails.

use std::fmt::Write as _;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use loadgen::Failure;
use loadgen::load::report::Report;
use loadgen::measure::progress::wall_us;
use loadgen::net::nodes::{NodeStatus, Process};
use loadgen::output::grouped;
use millrace_node::status_json::LinkState;
use millrace_wire::limits::INITIAL_CREDIT_BYTES;
use millrace_wire::types::whole;
use serde::Serialize;
use serde_json::json;

use super::cluster::Cluster;
use super::experiment::{Common, Outcome, checks_of};
use super::load::Load;
use super::{prove, rest, say};
use crate::disk::space;
use crate::local::Setup;

/// The node that leads the only shard, and the follower that is stopped.
const LEADER: u16 = 1;
const STOPPED: u16 = 3;

/// Bytes that the leader's memory may grow by besides the credit of the link.
pub(super) const MORE_BYTES: u64 = 16 << 20;
/// How long the link may still say that it replicates.
const REPORTED_WITHIN_S: u64 = 10;
/// Share of the rate before that is to be acked while the follower is stopped.
const RATE_SHARE: f64 = 0.8;
/// Seconds of load before the stop that count, and after the follower goes on.
const BEFORE_S: u64 = 10;
const AFTER_S: u64 = 10;
const WARMUP_S: u64 = 3;

/// Flags of `stall`.
#[derive(Args, Clone, Debug)]
pub struct StallArgs {
    #[command(flatten)]
    common: Common,
    /// Seconds that the follower is stopped
    #[arg(long, default_value_t = 60, value_parser = whole(12_u64, 3600))]
    seconds: u64,
    /// Records of 1 KiB a second
    #[arg(long, default_value_t = 50_000)]
    #[arg(value_parser = whole(100_u64, 1_000_000))]
    rate: u64,
    /// Bytes of the log that each node retains; older segments are trimmed [default: all]
    #[arg(long, value_parser = whole(256_u64 << 20, u64::MAX))]
    retention: Option<u64>,
}

/// One second of the stop.
#[derive(Clone, Debug, Serialize)]
struct Second {
    /// Since the stop.
    second: u64,
    /// Resident memory of the leader, bytes.
    rss: u64,
    /// Status of the link to the stopped follower.
    status: LinkState,
    /// Records that it lacks.
    lag_records: u64,
}

/// The observations of one stall.
#[derive(Clone, Debug, Serialize)]
struct Seen {
    /// Resident memory of the leader at the stop, bytes.
    rss_at_stop: u64,
    seconds: Vec<Second>,
    /// Acked records a second before the stop, and during it.
    rates: [f64; 2],
    /// The end of the warm-up, the stop and the resumption, milliseconds since 1970.
    #[serde(skip)]
    times_ms: [u64; 3],
    /// Whether every follower caught up after the load.
    settled: bool,
    /// Whether the files of all nodes hold every acked record.
    proven: bool,
}

/// Runs the experiment. Returns whether every check passed.
pub fn stall(args: &StallArgs) -> Result<bool, Failure> {
    let (setup, written_bytes) = args.setup();
    args.common.run(&setup, written_bytes, |cluster| {
        let running = args.load(cluster).start(cluster)?;
        let mut seen = args.suspend_follower(cluster)?;
        say("waiting for the load to end and for the followers to catch up");
        let report = running.finish()?;
        let acks = fs::read_to_string(acks_file(cluster)).map_err(Failure::failed)?;
        let times = seen.times_ms;
        seen.rates = [0, 1].map(|index| rate_between(&acks, times[index], times[index + 1]));
        seen.settled = report.settled;
        seen.proven = prove(cluster, &report)?;
        let failures = StallArgs::failures(&seen);
        let success = "a stopped follower costs its credit and nothing else";
        Ok(Outcome {
            text: args.text(&seen, &report),
            checks: checks_of(&failures, success),
            figures: json!({ "seen": seen, "report": report, "failures": failures }),
        })
    })
}

impl StallArgs {
    fn measured_s(&self) -> u64 {
        BEFORE_S + self.seconds + AFTER_S
    }

    /// The cluster, and the most bytes that its nodes write.
    fn setup(&self) -> (Setup, u64) {
        let lasts_s = (WARMUP_S + self.measured_s()) as f64;
        let mut written = space::written(3, 1024, Some(self.rate as f64), lasts_s);
        let mut setup = Setup {
            shards: Some(1),
            ..Setup::default()
        };
        if let Some(bytes) = self.retention {
            written = written.min(bytes.saturating_mul(3));
            setup.settings.push("log.retention=fifo".to_owned());
            setup.settings.push(format!("log.retention_bytes={bytes}"));
        }
        (setup, written)
    }

    fn load(&self, cluster: &Cluster) -> Load {
        let flags = format!("--record-bytes 1024 --rate {}", self.rate);
        let load = Load::new(&flags, WARMUP_S as f64, self.measured_s() as f64);
        load.flag(format!("--acks={}", acks_file(cluster).display()))
    }

    fn suspend_follower(&self, cluster: &Cluster) -> Result<Seen, Failure> {
        let began_ms = wall_ms() + WARMUP_S * 1000;
        rest(Duration::from_secs(WARMUP_S + BEFORE_S))?;
        let (leader, follower) = (cluster.pid(LEADER)?, cluster.pid(STOPPED)?);
        let rss_at_stop = rss(leader)?;
        let stopped = Stopped::stop(follower)?;
        let (stopped_ms, start) = (wall_ms(), Instant::now());
        say(&format!(
            "follower {STOPPED}, pid {follower}, is stopped for {} s",
            self.seconds
        ));
        let mut seconds = Vec::new();
        for second in 1..=self.seconds {
            let due = start + Duration::from_secs(second);
            rest(due.saturating_duration_since(Instant::now()))?;
            let row = sample(&cluster.address(LEADER), leader, second)?;
            say(&line(&row, rss_at_stop));
            seconds.push(row);
        }
        drop(stopped);
        say("follower resumed");
        Ok(Seen {
            rss_at_stop,
            seconds,
            rates: [0.0; 2],
            times_ms: [began_ms, stopped_ms, wall_ms()],
            settled: false,
            proven: false,
        })
    }

    /// One sentence for each failed check.
    fn failures(seen: &Seen) -> Vec<String> {
        let mut failures = Vec::new();
        let most = seen.rss_at_stop + INITIAL_CREDIT_BYTES + MORE_BYTES;
        if let Some(row) = seen.seconds.iter().find(|row| row.rss > most) {
            failures.push(format!(
            "after {} s the leader's memory is {} bytes, above {} (at the stop) + {} (credit) + {}",
            row.second,
            grouped(row.rss),
            grouped(seen.rss_at_stop),
            grouped(INITIAL_CREDIT_BYTES),
            grouped(MORE_BYTES)
        ));
        }
        let stalled = [LinkState::WaitingForCredit, LinkState::Disconnected];
        match seen
            .seconds
            .iter()
            .find(|row| stalled.contains(&row.status))
        {
            Some(row) if row.second <= REPORTED_WITHIN_S => {}
            found => {
                let when =
                    found.map_or("never".to_owned(), |row| format!("after {} s", row.second));
                let text = "the link says waiting_for_credit or disconnected";
                failures.push(format!("{text} {when}, not within {REPORTED_WITHIN_S} s"));
            }
        }
        let [before, during] = seen.rates;
        if during < RATE_SHARE * before || before <= 0.0 {
            failures.push(format!(
                "{} records/s were acked during the stop, {} before: below {RATE_SHARE}",
                grouped(during as u64),
                grouped(before as u64)
            ));
        }
        if !seen.settled {
            failures.push("a follower still lacked records a minute after the load".to_owned());
        }
        if !seen.proven {
            let text = "the files of the nodes do not hold what was acked, see above";
            failures.push(text.to_owned());
        }
        failures
    }

    fn text(&self, seen: &Seen, report: &Report) -> String {
        let mut out = format!(
            "{:>6} {:>12} {:>12}  {:<20} {:>14}\n",
            "s", "leader MB", "since stop", "link", "lag records"
        );
        for row in &seen.seconds {
            let _ = writeln!(out, "{}", line(row, seen.rss_at_stop));
        }
        let grown = seen
            .seconds
            .iter()
            .map(|row| row.rss.saturating_sub(seen.rss_at_stop));
        let [before, during] = seen.rates;
        let _ = writeln!(
            out,
            "{} s stopped at {} records of 1 KiB a second: the leader grew by {:.1} MB at most \
         (allowed: {:.1}); acked {} records/s before, {} meanwhile ({:.0} percent); p99 {:.1} ms; \
         {}",
            self.seconds,
            grouped(self.rate),
            grown.max().unwrap_or(0) as f64 / 1e6,
            (INITIAL_CREDIT_BYTES + MORE_BYTES) as f64 / 1e6,
            grouped(before as u64),
            grouped(during as u64),
            100.0 * during / before.max(1.0),
            report.latency_ms(|latency| latency.p99),
            if report.settled {
                "lag 0 at the end"
            } else {
                "LAG AT THE END"
            }
        );
        out
    }
}

fn acks_file(cluster: &Cluster) -> PathBuf {
    cluster.dir().join("run.acks")
}

/// A suspended process. Dropping the value resumes it.
pub(super) struct Stopped(u32);

impl Stopped {
    pub(super) fn stop(pid: u32) -> Result<Stopped, Failure> {
        signal(pid, libc::SIGSTOP)?;
        Ok(Stopped(pid))
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        // An error means that it is gone.
        let _ = signal(self.0, libc::SIGCONT);
    }
}

fn signal(pid: u32, number: libc::c_int) -> Result<(), Failure> {
    // SAFETY: the pid is that of a node started for this experiment.
    let result = unsafe { libc::kill(pid as libc::pid_t, number) };
    if result == 0 {
        return Ok(());
    }
    Err(Failure::failed(io::Error::last_os_error()))
}

fn sample(address: &str, leader: u32, second: u64) -> Result<Second, Failure> {
    let status = NodeStatus::ask(address).map_err(Failure::failed)?;
    let links = status.links();
    let link = links.iter().find(|link| link.peer == u64::from(STOPPED));
    let link = link.ok_or_else(|| Failure::failed("the leader shows no link to the follower"))?;
    Ok(Second {
        second,
        rss: rss(leader)?,
        status: link.status.clone(),
        lag_records: link.lag_records,
    })
}

pub(super) fn rss(pid: u32) -> Result<u64, Failure> {
    let process = Process::read(pid).map_err(Failure::failed)?;
    Ok(process.rss)
}

fn line(row: &Second, rss_at_stop: u64) -> String {
    format!(
        "{:>6} {:>12.1} {:>+12.1}  {:<20} {:>14}",
        row.second,
        row.rss as f64 / 1e6,
        row.rss as f64 / 1e6 - rss_at_stop as f64 / 1e6,
        row.status,
        grouped(row.lag_records)
    )
}

/// Acked records a second between two times, from the lines of `--acks`.
fn rate_between(text: &str, from_ms: u64, to_ms: u64) -> f64 {
    let line = |line: &str| {
        let mut numbers = line.split(' ').map(|number| number.parse::<u64>().ok());
        let at = numbers.next()??;
        Some((at, numbers.flatten().sum::<u64>()))
    };
    let within = text.lines().filter_map(line);
    let mut within = within.filter(|(at, _)| (from_ms..=to_ms).contains(at));
    let Some(first) = within.next() else {
        return 0.0;
    };
    let last = within.next_back().unwrap_or(first);
    let seconds = (last.0 - first.0) as f64 / 1000.0;
    if seconds > 0.0 {
        (last.1 - first.1) as f64 / seconds
    } else {
        0.0
    }
}

fn wall_ms() -> u64 {
    wall_us() / 1000
}

#[cfg(test)]
#[path = "stall_tests.rs"]
mod tests;
