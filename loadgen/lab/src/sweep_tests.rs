//! Tests of the grid, the choice and the modes, with made-up runs in place of clusters.

use clap::Parser;
use loadgen::measure::stats::Latency;

use super::*;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    args: SweepArgs,
}

fn args(flags: &[&str]) -> SweepArgs {
    Line::parse_from([&["sweep", "--work", "."], flags].concat()).args
}

#[test]
fn the_grid_is_every_combination() {
    assert_eq!(grid(&lists(&args(&[]), 2)), [Point::default()]);
    let flags = [
        "--cores",
        "1,2",
        "--write-depth",
        "1,4,8",
        "--batch-timeout",
        "10",
    ];
    let grid = grid(&lists(&args(&flags), 2));
    assert_eq!(grid.len(), 6);
    let expected = Point {
        cores: Some(2),
        batch_timeout_ms: Some(10),
        write_depth: Some(4),
        ..Point::default()
    };
    assert_eq!(grid[4], expected);
    assert_eq!(grid[4].text(), "cores 2, batch-timeout 10, write-depth 4");
}

#[test]
fn a_grid_that_takes_too_long_is_refused_before_anything_starts() {
    let flags = [
        "--cores",
        "1,2,3,4",
        "--write-depth",
        "1,2,4,8",
        "--limit-s",
        "60",
    ];
    let failure = sweep(&args(&flags)).expect_err("too long");
    let Failure::BadInput(text) = failure else {
        panic!("{failure:?}")
    };
    assert!(
        text.starts_with("--limit-s 60: 16 points take about 240 s"),
        "{text}"
    );
}

fn row(records_per_s: f64, p99: u64) -> Row {
    let latency_us = Latency {
        p99,
        ..Latency::default()
    };
    Row {
        point: Point::default(),
        report: Some(Report {
            records_per_s: Some(records_per_s),
            latency_us: Some(latency_us),
            ..Report::default()
        }),
        refused: String::new(),
    }
}

#[test]
fn the_fastest_point_is_within_the_bound() {
    let refused = Row {
        report: None,
        refused: "no".to_owned(),
        ..row(0.0, 0)
    };
    let rows = [
        row(5.0, 50_001),
        refused,
        row(3.0, 50_000),
        row(4.0, 20_000),
    ];
    assert_eq!(fastest(&rows, 50.0), Some(3));
    assert_eq!(fastest(&rows, 60.0), Some(0));
    assert_eq!(fastest(&rows, 10.0), None);
}

#[test]
fn a_search_has_its_own_lists_for_settings_that_no_flag_names() {
    let of = |flags: &[&str], cpus| lists(&args(&[&["--mode", "search"], flags].concat()), cpus);
    assert_eq!(of(&[], 2).map(|list| list.len()), [2, 3, 3, 2, 3]);
    assert_eq!(of(&[], 1)[0], [1]);
    assert_eq!(of(&[], 64)[0], [1, 2, 3]);
    assert_eq!(of(&["--shards", "16"], 64)[0], [1, 8, 16]);
    assert_eq!(of(&["--record-bytes", "16384"], 2)[1], [2, 7, 32]);
    assert_eq!(of(&["--record-bytes", "600000"], 2)[1], [1]);
    assert_eq!(of(&["--write-depth", "8,1,8"], 2)[4], [1, 8]);
    assert!(of(&["--set", "log.write_depth=4"], 2)[4].is_empty());
}

#[test]
fn a_search_of_a_tiny_grid_is_refused() {
    let flags = "--mode search --cores 1 --batch-records 10 --write-depth 1,8";
    let failure = sweep(&args(&flags.split(' ').collect::<Vec<_>>())).expect_err("too small");
    let Failure::BadInput(text) = failure else {
        panic!("{failure:?}")
    };
    assert!(text.contains("at least 16 points, not 12"), "{text}");
}

/// The rate of a made-up machine. It is highest for the point in `BEST`.
fn hill(point: Point) -> f64 {
    let fields = point.fields().into_iter().zip([2, 200, 4 << 20, 1, 8]);
    let misses = fields.filter(|((_, value), best)| *value != Some(*best));
    1e6 * 0.8_f64.powi(misses.count() as i32)
}

const BEST: &str = "
# For the configuration file of every node:
[cores]
count = 2
[log]
max_block_bytes = 4194304
batch_timeout_ms = 1
write_depth = 8

# Clients: send batches of 200 records.
";

/// Runs a mode on two CPUs. `rate` gets the number of earlier runs; none means the time is up.
fn outcome(mode: &str, rate: impl Fn(usize, Point) -> Option<f64>) -> (Outcome, Vec<Point>) {
    let (args, mut points) = (args(&["--mode", mode]), Vec::new());
    let lists = lists(&args, 2);
    let outcome = run_mode(&args, &lists, &mut |point| {
        let Some(rate) = rate(points.len(), point) else {
            return Ok(None);
        };
        points.push(point);
        Ok(Some(Row {
            point,
            ..row(rate, 1000)
        }))
    });
    assert!(points.len() <= planned_runs(&args, &lists).expect("a plan"));
    (outcome.expect("no run fails"), points)
}

#[test]
fn a_search_prints_the_best_settings_after_a_quarter_of_the_runs() {
    let (outcome, points) = outcome("search", |_, point| Some(hill(point)));
    assert_eq!(points.len(), 108 / 4);
    assert!(outcome.is_success);
    assert!(outcome.text.ends_with(BEST), "{}", outcome.text);
    assert_eq!(outcome.json["configuration"], BEST);
    assert_eq!(outcome.json["fastest"]["point"]["write_depth"], 8);
}

#[test]
fn a_lucky_run_of_the_grid_does_not_decide_the_comparison() {
    let lucky = |run, point| Some(if run == 27 { 2e6 } else { hill(point) });
    let (outcome, points) = outcome("compare", lucky);
    assert_eq!(
        outcome.json["grid"]["fastest"]["report"]["records_per_s"],
        2e6
    );
    let (fresh, theirs) = (&points[27 + 108..], points[27]);
    let ours = fresh[0];
    assert_eq!(fresh, [ours, theirs, theirs, ours].repeat(4));
    assert_eq!(outcome.json["comparison"]["share"], 1e6 / hill(theirs));
    assert!(outcome.is_success);
}

#[test]
fn a_comparison_fails_if_the_search_was_misled() {
    let misleading = |run, point| Some(hill(point).powi(if run < 27 { -1 } else { 1 }));
    let (outcome, _) = outcome("compare", misleading);
    let share = outcome.json["comparison"]["share"].as_f64();
    assert!(share.expect("a share") < GOAL);
    assert!(!outcome.is_success);
}

#[test]
fn the_time_limit_keeps_a_choice_but_fails_a_comparison() {
    let until = |runs| move |run, point| (run < runs).then(|| hill(point));
    assert!(outcome("search", until(5)).0.is_success);
    assert!(!outcome("search", until(0)).0.is_success);
    let (outcome, _) = outcome("compare", until(27 + 108 + 3));
    assert!(outcome.text.contains("raise --limit-s"), "{}", outcome.text);
    assert!(!outcome.is_success);
}
