//! `lab star`: a switch, a switch back and a forced promotion, all under one load.
//!
//! The files are verified twice. The first pass counts the acked records that are missing. The
//! second pass requires that the records named by `rejoin` are absent, and that all others are
//! present. Read `disaster.rs` next.

use std::time::Duration;

use clap::Args;
use loadgen::Failure;
use millrace_wire::types::whole;

use super::disaster::Tail;
use super::{SMALL_SEGMENTS, files_check, load, run};
use crate::disk::space;
use crate::{Paths, rest, say};

/// Flags of `star`.
#[derive(Args, Clone, Debug)]
pub struct TourArgs {
    #[command(flatten)]
    paths: Paths,
    /// Seconds of load between two steps
    #[arg(long, default_value_t = 3, value_parser = whole(1_u64, 600))]
    seconds: u64,
    /// Appends a second
    #[arg(long, default_value_t = 3_000, value_parser = whole(100_u64, 100_000))]
    rate: u64,
}

/// Runs the experiment. Returns whether every check passed.
pub fn tour(args: &TourArgs) -> Result<bool, Failure> {
    let lasts_s = (4 * args.seconds + 20) as f64;
    let bytes = space::written(6, load::RECORD_BYTES, Some(args.rate as f64), lasts_s);
    run(&args.paths, &[SMALL_SEGMENTS], bytes, |nodes, star| {
        let pause = || rest(Duration::from_secs(args.seconds));
        let (setting, clients) = load::start(star, args.rate)?;
        for to in [2, 1] {
            pause()?;
            say(&format!("== switching to cluster {to}"));
            star.switch(to)?;
        }
        pause()?;
        let tail = Tail::of_disaster(star, nodes, load::RUN, setting.start)?;
        pause()?;
        let mut history = load::finish(nodes, star, &setting, clients)?;
        let [made, acked, failed, unknown] = history.counts();
        say(&format!(
            "appends     {made}: acked {acked}, refused {failed}, unknown {unknown}"
        ));
        let all = load::verify(nodes, &history)?;
        let missing: Vec<u64> = all.nodes.iter().map(|node| node.totals.missing).collect();
        let lost = tail.write_off(&mut history);
        let kept = load::verify(nodes, &history)?;
        say((tail.line(lost) + &kept.text()).trim_end());
        let (doubled, compared) = (all.totals.duplicated, all.totals.compared_bytes);
        Ok(vec![
            (doubled == 0, format!("{doubled} records doubled")),
            (
                all.replicas_identical && compared > 0,
                format!("identical replicas across the clusters: {compared} bytes compared"),
            ),
            (
                lost > 0 && missing.iter().all(|count| *count == lost),
                format!("acked records missing on each node: {missing:?}; named by rejoin: {lost}"),
            ),
            files_check(kept.holds()),
        ])
    })
}
