//! `loadgen reconnect`: breaks links a thousand times under load and checks that no credit is lost.
//!
//! The nodes connect through a proxy (`proxy.rs`), which closes one data connection after another.
//! When the load has ended and all followers have caught up, `accounts.rs` compares the credit
//! counters at both ends of each link.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use clap::Args;
use millrace_wire::types::whole;
use serde::Serialize;

use super::accounts::{self, Account};
use super::cluster::Cluster;
use super::disturbance::Disturbance;
use super::experiment::Common;
use super::load::{Load, Running};
use super::{rest, say};
use crate::Failure;
use crate::disk::space;
use crate::load::report::Report;
use crate::local::Setup;
use crate::output::grouped;

/// The longest reconnect backoff. With the default of one second, a link would be down most of the
/// time.
const BACKOFF: &str = "link.retry_backoff_ms=50";

/// Appends a second that are asked for, and that have to be acked.
const RATE: u64 = 6_000;
const RATE_LEAST: f64 = 5_000.0;
/// The longest time that a shard may go without an ack.
const GAP_MS: u64 = 5_000;
const WARMUP_S: u64 = 2;
/// How much longer than planned the cuts may take.
const PATIENCE: u32 = 3;

/// Flags of `reconnect`.
#[derive(Args, Clone, Debug)]
pub struct ReconnectArgs {
    /// The flags of all experiments.
    #[command(flatten)]
    pub common: Common,
    /// Connections to cut
    #[arg(long, default_value_t = 1_000)]
    #[arg(value_parser = whole(1_u32, 100_000))]
    cuts: u32,
    /// Milliseconds from one cut to the next
    #[arg(long, default_value_t = 40, value_parser = whole(1_u64, 10_000))]
    every_ms: u64,
}

/// The observations of one run.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Seen {
    cuts: u64,
    asked: u64,
    accounts: Vec<Account>,
    /// Acked appends a second.
    rate: f64,
    /// By shard: the longest time without an ack, milliseconds.
    gaps_ms: Vec<u64>,
}

impl ReconnectArgs {
    /// The planned time of the cuts, and a margin.
    fn measured_s(&self) -> u64 {
        u64::from(self.cuts) * self.every_ms / 1000 + 3
    }
}

impl Disturbance for ReconnectArgs {
    type Seen = Seen;
    const SUCCESS: &str = "all credit counters agree and every acked record is there";

    fn setup(&self) -> (Setup, u64) {
        let setup = Setup {
            shards: Some(3),
            settings: vec![BACKOFF.to_owned()],
            proxy_delay: Some(Duration::ZERO),
            ..Setup::default()
        };
        let lasts_s = (WARMUP_S + self.measured_s()) as f64;
        // A record alone in its batch takes a few hundred bytes, and a block at least a page.
        (setup, space::written(3, 4096, Some(RATE as f64), lasts_s))
    }

    fn load(&self, _: &Cluster) -> Load {
        // Up to 64 appends a connection wait while a shard has no follower.
        let flags = format!("--batch-records 1 --rate {RATE} --in-flight 64");
        Load::new(&flags, WARMUP_S as f64, self.measured_s() as f64)
    }

    fn act(&self, cluster: &Cluster, load: &mut Running) -> Result<Seen, Failure> {
        let proxy = cluster.proxy.as_ref().expect("the setup has a proxy");
        rest(Duration::from_secs(WARMUP_S))?;
        let step = Duration::from_millis(self.every_ms);
        let until = Instant::now() + step * self.cuts * PATIENCE;
        let (mut cuts, asked) = (0, u64::from(self.cuts));
        while cuts < asked && Instant::now() < until && !load.has_ended()? {
            rest(step)?;
            if proxy.cut_oldest() {
                cuts += 1;
                if cuts % 100 == 0 {
                    say(&format!("{cuts} of {asked} connections cut"));
                }
            }
        }
        Ok(Seen {
            cuts,
            asked,
            ..Seen::default()
        })
    }

    fn probe(cluster: &Cluster, report: &Report, seen: &mut Seen) -> Result<(), Failure> {
        seen.accounts = accounts::all(cluster.addresses())?;
        seen.rate = report.rates()[0];
        seen.gaps_ms = report.shards.iter().map(|shard| shard.gap_max_ms).collect();
        Ok(())
    }

    fn failures(seen: &Seen) -> Vec<String> {
        let mut failures: Vec<String> = seen.accounts.iter().filter_map(Account::failure).collect();
        if seen.cuts < seen.asked {
            failures.push(format!(
                "{} of {} connections were cut",
                seen.cuts, seen.asked
            ));
        }
        let connections: u64 = seen
            .accounts
            .iter()
            .map(|account| account.connections)
            .sum();
        let expected = seen.cuts + seen.accounts.len() as u64;
        if connections < expected || seen.accounts.is_empty() {
            let links = seen.accounts.len();
            failures.push(format!(
            "{connections} connections of {links} links, {expected} are needed: a new one after \
             each cut"
        ));
        }
        if seen.rate < RATE_LEAST {
            failures.push(format!(
                "{} appends/s were acked, {RATE_LEAST} are needed",
                seen.rate
            ));
        }
        for (shard, gap) in seen.gaps_ms.iter().enumerate() {
            if *gap >= GAP_MS {
                failures.push(format!("shard {shard} was without an ack for {gap} ms"));
            }
        }
        failures
    }

    fn text(&self, seen: &Seen, report: &Report) -> String {
        let mut out = accounts::table(&seen.accounts);
        let gaps: Vec<_> = seen.gaps_ms.iter().map(|gap| format!("{gap} ms")).collect();
        let _ = writeln!(
            out,
            "{} connections cut; {} appends/s acked; longest time without an ack by shard: {}; \
             unknown {}, failed {}; p99 {:.1} ms",
            grouped(seen.cuts),
            grouped(seen.rate as u64),
            gaps.join(", "),
            report.unknown,
            report.failed,
            report.latency_ms(|latency| latency.p99)
        );
        out
    }
}

#[cfg(test)]
#[path = "reconnect_tests.rs"]
mod tests;
