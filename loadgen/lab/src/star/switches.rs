//! `lab star-switches`: many planned switches under load.
//!
//! The load shows lost and doubled records, and the time without an ack. It cannot show which
//! cluster sent an ack, because the new primary acks retries of the old primary's records. So
//! probes keep appending to every shard of both clusters, and never retry a record. Over all
//! shards, the probes' acks from two successive primaries must not overlap.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::thread;
use std::time::Duration;

use clap::Args;
use loadgen::Failure;
use loadgen::net::exchange;
use millrace_wire::body::{Append, Body};
use millrace_wire::record::{BatchBuilder, Record};
use millrace_wire::types::{Epoch, Level, LogId, OriginId, ShardId, whole};

use super::{Check, SIZE, SMALL_SEGMENTS, files_check, load, run};
use crate::chaos::{history::History, load::Setting, report::Acks};
use crate::disk::space;
use crate::{Paths, median, rest, say};

/// Pause between two appends of a probe.
const PROBE: Duration = Duration::from_millis(20);
/// Bounds on the time without an ack.
const MEDIAN_MS: f64 = 2_000.0;
const WORST_MS: f64 = 5_000.0;

/// Flags of `star-switches`.
#[derive(Args, Clone, Debug)]
pub struct SwitchesArgs {
    #[command(flatten)]
    paths: Paths,
    /// Planned switches
    #[arg(long, default_value_t = 100, value_parser = whole(1_u16, 1_000))]
    count: u16,
    /// Appends a second
    #[arg(long, default_value_t = 3_000, value_parser = whole(100_u64, 100_000))]
    rate: u64,
}

/// Runs the experiment. Returns whether every check passed.
pub fn switches(args: &SwitchesArgs) -> Result<bool, Failure> {
    let lasts_s = 2.0 * f64::from(args.count);
    let bytes = space::written(6, load::RECORD_BYTES, Some(args.rate as f64), lasts_s);
    run(&args.paths, &[SMALL_SEGMENTS], bytes, |nodes, star| {
        let (setting, clients) = load::start(star, args.rate)?;
        let mut probes = Vec::new();
        for cluster in star.addresses.chunks(SIZE.into()) {
            for shard in 0..SIZE {
                let (setting, cluster) = (setting.clone(), cluster.to_vec());
                probes.push(thread::spawn(move || probe(&setting, &cluster, shard)));
            }
        }
        rest(Duration::from_secs(1))?;
        let mut times_us = vec![setting.now_us()];
        for number in 1..=args.count {
            let (to, at_s) = (1 + number % 2, setting.start.elapsed().as_secs_f64());
            say(&format!("{at_s:>7.1} s  switch {number}, to cluster {to}"));
            star.switch(to)?;
            rest(Duration::from_millis(500))?;
            times_us.push(setting.now_us());
        }
        setting.end();
        let probes = probes.into_iter().map(thread::JoinHandle::join);
        let acks: Vec<_> = probes
            .flat_map(|acks| acks.expect("a panic ends the process"))
            .collect();
        let history = load::finish(nodes, star, &setting, clients)?;
        let verdict = load::verify(nodes, &history)?;
        say(verdict.text().trim_end());
        let mut checks = checks(&history, &times_us, args.rate);
        checks.push(one_writer(&acks, args.count.into()));
        checks.push(files_check(verdict.holds()));
        Ok(checks)
    })
}

/// Appends to one shard of one cluster, whatever its role. Returns the epoch and time of each ack.
fn probe(setting: &Setting, cluster: &[String], shard: u16) -> Vec<(Epoch, u64)> {
    let log = LogId {
        origin: OriginId(1),
        shard: ShardId(shard),
    };
    let mut batch = BatchBuilder::new();
    batch.push(&Record::new(0, b"probe"));
    let batch = batch.finish();
    let append = Body::Append(Append {
        level: Level::Quorum.number(),
        timeout_ms: 2_000,
    });
    let frame = [append.encode(0, log, batch.len()), batch].concat();
    let mut acks = Vec::new();
    let mut until_refused = || -> io::Result<()> {
        let mut stream = exchange::to_leader(cluster, log)?;
        while !setting.is_over() {
            stream.write_all(&frame)?;
            if let (Body::AppendOk(ok), _) = exchange::answer(&mut stream)? {
                acks.push((ok.epoch, setting.now_us()));
            }
            thread::sleep(PROBE);
        }
        Ok(())
    };
    while until_refused().is_err() && !setting.is_over() {
        thread::sleep(PROBE);
    }
    acks
}

/// Judges the load. `times_us` has the time of each order, then the end of the load.
fn checks(history: &History, times_us: &[u64], rate: u64) -> Vec<Check> {
    let lasted_us = times_us[times_us.len() - 1];
    let acks = Acks::of(history, SIZE, lasted_us);
    let gap_ms = |span: &[u64]| {
        let gaps = (0..SIZE).map(|shard| acks.longest_ms(shard, span[0], span[1]));
        gaps.max().unwrap_or(0) as f64
    };
    let gaps_ms: Vec<f64> = times_us.windows(2).map(gap_ms).collect();
    let (middle, worst) = (median(&gaps_ms), gaps_ms.into_iter().fold(0.0, f64::max));
    let [made, acked, ..] = history.counts();
    let reached = acked * 1_000_000 / lasted_us;
    vec![
        (
            acked == made && reached * 100 >= rate * 95,
            format!("{acked} of {made} appends acked, {reached} a second (asked: {rate})"),
        ),
        (
            middle <= MEDIAN_MS,
            format!("time without an ack, median: {middle:.0} ms (allowed: {MEDIAN_MS})"),
        ),
        (
            worst <= WORST_MS,
            format!("time without an ack, worst: {worst} ms (allowed: {WORST_MS})"),
        ),
    ]
}

/// Judges the probes' acks over `count` switches.
fn one_writer(acks: &[(Epoch, u64)], count: usize) -> Check {
    let mut spans = BTreeMap::new();
    for &(epoch, at_us) in acks {
        // The high half of an epoch holds the cluster's slot, and rises with each switch.
        let (first, last) = spans.entry(epoch.0 >> 16).or_insert((at_us, at_us));
        (*first, *last) = (at_us.min(*first), at_us.max(*last));
    }
    let pairs = spans.values().zip(spans.values().skip(1));
    let margins_us = pairs.map(|(old, new)| new.0 as i64 - old.1 as i64);
    let ordered = margins_us.clone().filter(|margin| *margin > 0).count();
    let text = format!(
        "the old primary's last ack came before the new one's first in {ordered} of {count} \
         switches, by at least {} ms",
        margins_us.min().unwrap_or(0) / 1000
    );
    (ordered == count && spans.len() == count + 1, text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::experiment::failed;

    #[test]
    fn overlapping_or_silent_primaries_fail() {
        let acks = |old_us| [(Epoch(1), 10), (Epoch(1 << 16), 30), (Epoch(2), old_us)];
        assert!(one_writer(&acks(20), 1).0);
        assert!(!one_writer(&acks(40), 1).0);
        assert!(!one_writer(&acks(20), 2).0);
    }

    #[test]
    fn long_gaps_and_a_low_rate_fail() {
        let history = load::history_of(&[(0, 0, 100), (1, 0, 100), (2, 0, 100)]);
        let judge = |end_ms: u64, rate| failed(&checks(&history, &[0, end_ms * 1000], rate));
        assert!(judge(1_000, 3).is_empty());
        assert_eq!(judge(1_000, 4), [0]);
        assert_eq!(judge(2_200, 0), [1]);
        assert_eq!(judge(5_200, 0), [1, 2]);
    }
}
